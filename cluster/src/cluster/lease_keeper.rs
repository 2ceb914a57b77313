//! Runs the protocol of [`crate::lease`] with real time, messages and storage. It has no task of
//! its own: in a gateway, the rate-limit actor calls it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::leases::{LeaseEvent, lock};
use super::quota_log::QuotaWriter;
use super::{LeaseHandle, LeaseStats, Storage};
use crate::id::NodeId;
use crate::lease::{Decision, Grant, LeaseAction, LeaseMessage, Leases, QuotaWindow};
use crate::mesh::wall_millis;

/// How long a stopping node waits for others to confirm the quota that it returns.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// What a request wants of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseQuestion {
    /// Uses this much quota, or none if less is left.
    Spend(u64),
    /// Makes sure that the node has some quota, without using it.
    Check,
    /// Finds out how much all nodes have used. The result is [`Grant::last_count`].
    Count,
}

/// The response to a [`LeaseQuestion`]. If it is dropped without being accepted, as when the client
/// has disconnected, the quota that was spent for it is available again.
#[derive(Debug)]
pub struct LeaseReply {
    decision: Decision,
    /// There is no grant if the decision is [`Decision::Full`].
    grant: Option<Arc<Grant>>,
    spent: u64,
}

impl LeaseReply {
    /// Returns the decision, and the grant of its window.
    pub fn accept(mut self) -> (Decision, Option<Arc<Grant>>) {
        (self.decision, self.grant.take())
    }
}

impl Drop for LeaseReply {
    fn drop(&mut self) {
        if let Some(grant) = self.grant.as_ref().filter(|_| self.spent > 0) {
            grant.refund(self.spent);
        }
    }
}

/// A request without a decision.
struct OpenQuestion {
    grant: Option<Arc<Grant>>,
    reply_to: oneshot::Sender<LeaseReply>,
}

impl OpenQuestion {
    fn reply(self, decision: Decision, spent: u64) {
        // If the request is gone, dropping the reply returns its quota.
        let _ = self.reply_to.send(LeaseReply {
            decision,
            grant: self.grant,
            spent,
        });
    }
}

/// Holds a [`LeaseKeeper`], so that the counts outlive a panic of the actor that runs it.
#[derive(Clone)]
pub struct KeeperCell(Arc<Mutex<LeaseKeeper>>);

impl KeeperCell {
    pub fn new(keeper: LeaseKeeper) -> Self {
        Self(Arc::new(Mutex::new(keeper)))
    }

    /// This never waits, as only one actor calls it.
    pub fn lock(&self) -> MutexGuard<'_, LeaseKeeper> {
        lock(&self.0)
    }
}

/// The leases of a node, and the requests that wait for them.
pub struct LeaseKeeper {
    leases: Leases,
    handle: LeaseHandle,
    /// Sends a message to another node. It may be lost.
    post: Box<dyn Fn(NodeId, LeaseMessage) + Send>,
    writer: Option<QuotaWriter>,
    /// The requests that wait for an owner, by their tickets.
    waiting: HashMap<u64, OpenQuestion>,
    tickets: u64,
    waited: u64,
    /// How far the cluster's time is ahead of this machine's clock, in milliseconds.
    clock_offset: i64,
    next_tick: Instant,
    leaving_since: Option<Instant>,
}

impl LeaseKeeper {
    /// How often [`Self::advance`] must be called while the keeper isn't at rest.
    pub const TICK: Duration = Duration::from_millis(20);

    /// Creates the leases of a node. It is alone until [`LeaseHandle::members`] is called.
    pub fn new(node: NodeId, post: impl Fn(NodeId, LeaseMessage) + Send + 'static) -> Self {
        Self {
            leases: Leases::new(node, rand::random(), wall_millis()),
            handle: LeaseHandle::default(),
            post: Box::new(post),
            writer: None,
            waiting: HashMap::new(),
            tickets: 0,
            waited: 0,
            clock_offset: 0,
            next_tick: Instant::now(),
            leaving_since: None,
        }
    }

    /// Continues with the counters in this storage, and saves changes there.
    pub(super) async fn use_storage(&mut self, storage: Arc<dyn Storage>) {
        match storage.load_quota().await {
            Ok((totals, complete)) => self.leases.restore(totals, complete, wall_millis()),
            Err(error) => tracing::error!(
                error,
                "cannot read saved rate-limit counters; relying on other nodes"
            ),
        }
        self.writer = Some(QuotaWriter::new(storage));
    }

    pub fn handle(&self) -> LeaseHandle {
        self.handle.clone()
    }

    /// The grant of a window, from which requests can spend without asking. `None` if there are too
    /// many windows.
    pub fn grant(&mut self, window: &QuotaWindow) -> Option<Arc<Grant>> {
        self.leases.grant(window, self.now())
    }

    /// Replies at once if this node can decide, and otherwise when the window's owner has
    /// responded. The caller is responsible for the timeout, and gives up by dropping the receiver.
    pub fn decide(
        &mut self,
        window: &QuotaWindow,
        question: LeaseQuestion,
        reply_to: oneshot::Sender<LeaseReply>,
    ) {
        self.tickets += 1;
        let (ticket, now) = (self.tickets, self.now());
        let (decision, actions) = match question {
            LeaseQuestion::Spend(cost) => self.leases.spend(ticket, window, cost, false, now),
            LeaseQuestion::Check => self.leases.spend(ticket, window, 1, true, now),
            LeaseQuestion::Count => self.leases.count(ticket, window, now),
        };
        tracing::debug!(window = %window.id, ?question, ?decision, "a request needs quota");

        self.waited += u64::from(decision == Decision::Wait);
        self.execute(actions);

        let grant = self.leases.existing_grant(window.id);
        let open = OpenQuestion { grant, reply_to };
        match (decision, question) {
            (Decision::Wait, _) => drop(self.waiting.insert(ticket, open)),
            (Decision::Allowed, LeaseQuestion::Spend(cost)) => open.reply(decision, cost),
            _ => open.reply(decision, 0),
        }
    }

    /// Reads the news, and does the work that is due. Call it before each decision, after
    /// [`LeaseHandle::woken`], and at least twice a second.
    pub fn advance(&mut self) {
        self.read_news();

        if self.next_tick <= Instant::now() {
            self.next_tick = Instant::now() + Self::TICK;
            self.forget_abandoned();
            let actions = self.leases.tick(self.now());
            self.execute(actions);
            self.save();
        }
    }

    /// Whether nothing needs a call of [`Self::advance`] in every [`Self::TICK`].
    pub fn is_at_rest(&self) -> bool {
        let has_unsaved = self.writer.is_some() && self.leases.has_unsaved();
        let is_busy = has_unsaved || self.leaving_since.is_some() || !self.leases.is_at_rest();
        !is_busy || self.handle.has_stopped()
    }

    /// The cluster's time, in milliseconds since 1970.
    fn now(&self) -> u64 {
        wall_millis().saturating_add_signed(self.clock_offset)
    }

    fn read_news(&mut self) {
        let news = self.handle.take_news();
        if let Some(offset) = news.clock_offset {
            self.leases.clock_corrected(offset - self.clock_offset);
            self.clock_offset = offset;
        }
        if let Some(at) = news.joined {
            self.leases.joined(at);
        }

        // Costs come first, so that responses to other nodes include them.
        let now = self.now();
        for grant in news.unsettled {
            let actions = self.leases.settle(&grant, now);
            self.execute(actions);
        }

        for event in news.events {
            let actions = match event {
                LeaseEvent::Received { from, message } => self.leases.received(from, message, now),
                LeaseEvent::Members { live, members } => self.leases.members(live, members, now),
            };
            self.execute(actions);
        }

        if news.is_leaving {
            self.leaving_since = Some(Instant::now());
            let actions = self.leases.leave(now);
            self.execute(actions);
        }
    }

    /// Stops asking owners on behalf of requests that have timed out or were canceled.
    fn forget_abandoned(&mut self) {
        for (ticket, open) in self.waiting.extract_if(|_, open| open.reply_to.is_closed()) {
            if let Some(grant) = open.grant {
                self.leases.give_up(grant.window.id, ticket);
            }
        }
    }

    fn save(&mut self) {
        // The final counters include what other nodes return until this one has left.
        let has_left = self
            .leaving_since
            .is_some_and(|since| self.leases.has_left() || since.elapsed() >= LEAVE_TIMEOUT);
        let now = self.now();
        let writer = self.writer.as_mut();

        if has_left {
            if writer.is_none_or(|writer| writer.close(&mut self.leases, now)) {
                self.handle.set_stopped();
            }
        } else if let Some(writer) = writer {
            writer.write_changes(&mut self.leases, now);
        }
    }

    fn execute(&mut self, actions: Vec<LeaseAction>) {
        // Whoever sees the effect of an action also finds it in the metrics.
        let (held, owned) = self.leases.windows();
        let stats = LeaseStats {
            leases: self.leases.stats(),
            held,
            owned,
            waited: self.waited,
            ..LeaseStats::default()
        };
        self.handle.publish(stats, self.leases.nodes());

        for action in actions {
            match action {
                LeaseAction::Send { to, message } => (self.post)(to, message),
                LeaseAction::Decide {
                    ticket,
                    id,
                    spent,
                    allowed,
                } => {
                    tracing::debug!(window = %id, allowed, "decided a waiting request");
                    let decision = match allowed {
                        true => Decision::Allowed,
                        false => Decision::Rejected,
                    };
                    if let Some(open) = self.waiting.remove(&ticket) {
                        open.reply(decision, spent);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::lease::{QuotaTotals, WindowId, owner_and_successor};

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
                end: wall_millis() + 3_600_000,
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
                node.keeper.forget_abandoned();
            }
            node.grant_one();
            drop(reply);
            assert!(node.keeper.waiting.is_empty());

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
}
