//! Carries the frames of [`LimitSharing`](crate::lease::LimitSharing) over the mesh.
//!
//! A frame travels as a query, because nodes of earlier versions decline a query that they don't
//! know. That tells the sender their version, whereas a new type of message would raise an alert.

use tokio::sync::mpsc;

use crate::cluster::LeaseHandle;
use crate::mesh::{MeshEvent, MeshSender};
use crate::wire::Message;

/// No other query has this ticket.
const TICKET: u64 = 0;
/// A version with another layout of frames needs another topic.
const TOPIC: &str = "limits";

/// Connects the limits with the mesh, and returns its other events. Frames bypass the driver, as
/// requests wait for them.
pub(super) fn connect(
    leases: LeaseHandle,
    sender: MeshSender,
    mut events: mpsc::Receiver<MeshEvent>,
) -> mpsc::Receiver<MeshEvent> {
    leases.use_frames(Box::new(move |to, body| {
        let (ticket, topic) = (TICKET, TOPIC.to_owned());
        sender.message(
            to,
            &Message::Query {
                ticket,
                topic,
                body,
            },
        );
    }));

    let (to_driver, other_events) = mpsc::channel(events.max_capacity());
    tokio::spawn(async move {
        loop {
            let event = tokio::select! {
                biased;
                Some(event) = events.recv() => event,
                () = to_driver.closed() => return,
            };

            match event {
                MeshEvent::Message {
                    from,
                    message:
                        Message::Query {
                            ticket: TICKET,
                            topic,
                            body,
                        },
                    ..
                } if topic == TOPIC => leases.received_frame(from, body),
                MeshEvent::Message {
                    from,
                    message: Message::QueryResult { ticket: TICKET, .. },
                    ..
                } => leases.declined(from),
                other => drop(to_driver.send(other).await),
            }
        }
    });
    other_events
}
