//! The keeper connects waiting requests with the leases.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster::id::NodeId;
use cluster::lease::{
    Decision, LeaseMessage, QuotaTotals, QuotaWindow, WindowId, owner_and_successor,
};
use cluster::{LeaseKeeper, LeaseQuestion, LeaseReply};
use tokio::sync::oneshot;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic")
}

const PEER: NodeId = NodeId(2);

/// A node whose peer owns the window, and the messages that the node has sent.
struct Asking {
    keeper: LeaseKeeper,
    window: QuotaWindow,
    sent: Arc<Mutex<Vec<LeaseMessage>>>,
}

impl Asking {
    fn new() -> Self {
        let sent: Arc<Mutex<Vec<LeaseMessage>>> = Arc::default();
        let post = Arc::clone(&sent);
        let mut keeper = LeaseKeeper::new(NodeId(1), move |_, sent| lock(&post).push(sent));
        let both = BTreeSet::from([NodeId(1), PEER]);
        keeper.handle().members(both.clone(), both.clone());
        keeper.advance();

        let mut ids = (1..100).map(WindowId);
        let id = ids.find(|id| owner_and_successor(*id, &both).0 == Some(PEER));
        let window = QuotaWindow {
            id: id.expect("a window of the peer"),
            limit: 5,
            start: 0,
            end: u64::MAX,
        };
        Self {
            keeper,
            window,
            sent,
        }
    }

    fn spend(&mut self) -> oneshot::Receiver<LeaseReply> {
        let (reply_to, reply) = oneshot::channel();
        self.keeper
            .decide(&self.window, LeaseQuestion::Spend(1), reply_to);
        reply
    }

    fn wait_until_at_rest(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !self.keeper.is_at_rest() {
            assert!(Instant::now() < deadline, "the node keeps asking");
            std::thread::sleep(LeaseKeeper::TICK);
            self.keeper.advance();
        }
    }

    fn grant_one(&mut self) {
        let Some(LeaseMessage::Request { number, .. }) = lock(&self.sent).pop() else {
            panic!("the node hasn't asked")
        };
        let grant = LeaseMessage::Grant {
            number,
            id: self.window.id,
            amount: 1,
            left: 4,
            outstanding: 1,
            totals: QuotaTotals::default(),
        };
        self.keeper.handle().received(PEER, grant);
        self.keeper.advance();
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
