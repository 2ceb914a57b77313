//! The keeper connects waiting requests with the leases.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use cluster::id::NodeId;
use cluster::lease::{Decision, LeaseMessage, QuotaWindow, WindowId, owner_and_successor};
use cluster::{LeaseHandle, LeaseKeeper, LeaseQuestion, LeaseReply};
use tokio::sync::oneshot;

const NODE: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

/// A node, and the peer that owns its window. The peer only runs when the test says so.
struct Asking {
    keeper: LeaseKeeper,
    peer: LeaseKeeper,
    window: QuotaWindow,
}

impl Asking {
    fn new() -> Self {
        let to_node = Arc::new(OnceLock::<LeaseHandle>::new());
        let node = Arc::clone(&to_node);
        let mut peer = LeaseKeeper::new(PEER, move |_, packet| {
            node.wait().received_packet(PEER, packet);
        });
        let to_peer = peer.handle();
        let mut keeper = LeaseKeeper::new(NODE, move |_, packet| {
            to_peer.received_packet(NODE, packet);
        });
        to_node.get_or_init(|| keeper.handle());

        let both = BTreeSet::from([NODE, PEER]);
        for handle in [keeper.handle(), peer.handle()] {
            handle.members(both.clone(), both.clone());
        }
        wait_for("the nodes settle", || {
            keeper.advance();
            peer.advance();
            keeper.is_at_rest() && peer.is_at_rest()
        });

        let mut ids = (1..100).map(WindowId);
        let id = ids.find(|id| owner_and_successor(*id, &both).0 == Some(PEER));
        let window = QuotaWindow {
            id: id.expect("a window of the peer"),
            limit: 5,
            // The owner asks nobody about a window that begins after the nodes have met.
            start: u64::MAX / 2,
            end: u64::MAX,
        };
        Self {
            keeper,
            peer,
            window,
        }
    }

    fn spend(&mut self) -> oneshot::Receiver<LeaseReply> {
        let (reply_to, reply) = oneshot::channel();
        self.keeper
            .decide(&self.window, LeaseQuestion::Spend(1), reply_to);
        reply
    }

    fn wait_until_at_rest(&mut self) {
        wait_for("the node stops asking", || {
            self.keeper.advance();
            self.keeper.is_at_rest()
        });
    }

    fn grant_one(&mut self) {
        self.peer.advance();
        self.keeper.advance();
    }
}

fn wait_for(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out until {what}");
        std::thread::sleep(LeaseKeeper::TICK);
    }
}

#[test]
fn a_waiting_request_gets_the_decision() {
    let mut node = Asking::new();
    assert!(node.keeper.is_at_rest());

    let mut reply = node.spend();
    assert!(reply.try_recv().is_err() && !node.keeper.is_at_rest());

    node.grant_one();
    let (decision, grant) = reply.try_recv().expect("a reply").accept();
    assert_eq!(decision, Decision::Allowed);
    assert_eq!(grant.expect("a grant").left(), 4);
    assert_eq!(node.keeper.handle().stats().waited, 1);
}

#[test]
fn the_next_request_gets_the_quota_of_a_canceled_one() {
    for is_canceled_first in [true, false] {
        let mut node = Asking::new();
        let mut reply = node.spend();
        if is_canceled_first {
            reply.close();
            node.wait_until_at_rest();
        }
        node.grant_one();
        drop(reply);
        assert!(!node.keeper.has_waiting_requests());
        assert!(node.keeper.is_at_rest());

        let next = node.spend().try_recv().expect("a reply");
        assert_eq!(next.accept().0, Decision::Allowed);
        assert!(node.spend().try_recv().is_err(), "there was only one");
    }
}

#[test]
fn a_flood_of_messages_does_not_hide_a_change_of_members() {
    let mut node = Asking::new();
    let handle = node.keeper.handle();
    for number in 0..20_000 {
        handle.received(PEER, LeaseMessage::LeaveAck { number });
    }
    for nodes in 3..=5 {
        handle.members(BTreeSet::new(), (1..=nodes).map(NodeId).collect());
    }

    node.keeper.advance();
    assert_eq!(handle.nodes(), 5);
}
