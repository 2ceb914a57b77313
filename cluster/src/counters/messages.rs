//! What nodes tell each other about counters. All messages that wait for a node travel in one
//! frame.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use troop_ratelimit::{TakeRequest, TakeResponse, Window};

use super::table::CounterCopy;
use crate::id::NodeId;
use crate::wire::MAX_MESSAGE;

/// How a node sees the cluster. It is sent whenever it changes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct NodeStatus {
    /// This changes whenever frames between the two nodes may have been lost.
    pub session: u64,
    /// The receiver's session, as the sender knows it.
    pub known_session: Option<u64>,
    /// The nodes to which the sender can pass frames on.
    pub neighbors: BTreeSet<NodeId>,
    /// The members that have stopped normally.
    pub stopped: BTreeSet<NodeId>,
    pub is_leaving: bool,
    pub is_without_proxy: bool,
    /// A hash of the serving nodes, once these have all counters of the sender.
    pub handed_over: Option<u64>,
}

/// Types are encoded by position, so new ones are added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Message {
    Status(NodeStatus),
    /// Asks for the receiver's status, which may have been lost.
    GetStatus,
    /// Asks the owner to decide a request, and to count up to `batch` more in advance.
    Take {
        number: u64,
        request: TakeRequest,
        batch: i64,
    },
    /// Asks the owner to add a cost or a refund.
    Adjust {
        number: u64,
        window: Window,
        amount: i64,
    },
    Response(Response),
    Copy(CounterCopy),
    /// Asks for all that the receiver knows about these windows of a client: its counters, its
    /// adjustments, and the rest of its batch.
    Fetch(Vec<Window>),
    /// Asks for `Confirmed`, which shows that the messages before it have been handled.
    Confirm(u64),
    Confirmed(u64),
}

/// The response to `Take` or `Adjust`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Response {
    pub number: u64,
    /// The decision about a `Take`. Without one, its sender should ask again.
    pub decision: Option<TakeResponse>,
    /// What the owner has added to each window, including any batch.
    pub counted: i64,
    /// The counters that have changed.
    pub copies: Vec<CounterCopy>,
}

/// Two nodes without a connection send their frames through a third.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum FrameRoute {
    Direct,
    PassOnTo(NodeId),
    PassedOnFrom(NodeId),
}

pub(super) fn append(value: &impl Encode, bytes: &mut Vec<u8>) {
    bincode::encode_into_std_write(value, bytes, bincode::config::standard())
        .expect("encoding into a vector cannot fail");
}

/// Takes a value from the front. Returns `None` if the bytes don't begin with one.
pub(super) fn take<T: Decode<()>>(bytes: &mut &[u8]) -> Option<T> {
    let config = bincode::config::standard().with_limit::<MAX_MESSAGE>();
    let (value, length) = bincode::decode_from_slice(bytes, config).ok()?;
    *bytes = &bytes[length..];
    Some(value)
}

/// A frame is its route, followed by encoded messages.
pub(super) fn frame(route: FrameRoute, messages: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(messages.len() + size_of::<FrameRoute>());
    append(&route, &mut frame);
    frame.extend_from_slice(messages);
    frame
}
