//! Carries the frames of [`crate::counters`] over the mesh. A frame travels as a query that needs
//! no result.

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::cluster::ClusterCounters;
use crate::id::NodeId;
use crate::mesh::{MeshEvent, MeshSender};
use crate::wire::Message;

/// No other query has this ticket.
const TICKET: u64 = 0;
/// A version with another layout of frames needs another topic.
const TOPIC: &str = "counters";

pub(in crate::cluster) fn send(sender: &MeshSender, to: NodeId, body: Vec<u8>, is_reply: bool) {
    let query = Message::Query {
        ticket: TICKET,
        topic: TOPIC.to_owned(),
        body,
    };
    if is_reply {
        sender.reply(to, &query);
    } else {
        sender.message(to, &query);
    }
}

/// Passes frames to the counters, and returns the mesh's other events. Frames bypass the driver, as
/// requests wait for them.
pub(super) fn connect(
    counters: Arc<ClusterCounters>,
    mut events: mpsc::Receiver<MeshEvent>,
) -> mpsc::Receiver<MeshEvent> {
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
                } if topic == TOPIC => counters.received(from, body),
                other => drop(to_driver.send(other).await),
            }
        }
    });
    other_events
}
