//! Passes news about leases to their [`LeaseKeeper`](super::LeaseKeeper), and shows what it
//! publishes. Nothing here decides anything, or waits for the keeper.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, oneshot, watch};
use troop_base::census::FollowerCensus;

use crate::id::NodeId;
use crate::lease::{CountQuestion, CountVerdict, Grant, LeaseCounters, LeaseMessage, LimitPacket};
use crate::mesh::wall_millis;

/// Maximum number of waiting events above which messages of other nodes are dropped. The protocol
/// makes up for lost messages.
const MAX_EVENTS: usize = 16_384;

/// See [`crate::lease`]. Cheap to clone.
#[derive(Clone, Default)]
pub struct LeaseHandle(Arc<LeaseState>);

#[derive(Default)]
struct LeaseState {
    news: Mutex<LeaseNews>,
    woken: Notify,
    stats: Mutex<LeaseStats>,
    nodes: AtomicUsize,
    unanswered: AtomicU64,
    last_overflow: Mutex<Option<u64>>,
    has_counts: watch::Sender<bool>,
    has_stopped: AtomicBool,
}

/// What has happened since the keeper last looked. It waits here, and not in the mailbox of an
/// actor, because counted costs and changes of membership must survive a restart of that actor.
#[derive(Default)]
pub(super) struct LeaseNews {
    /// The grants that run low or were overspent. Each is listed once.
    pub unsettled: Vec<Arc<Grant>>,
    pub events: Vec<LeaseEvent>,
    pub questions: Vec<(CountQuestion, oneshot::Sender<CountVerdict>)>,
    pub census: Option<FollowerCensus>,
    /// How far the cluster's time is ahead of this machine's clock, in milliseconds.
    pub clock_offset: Option<i64>,
    pub joined: Option<u64>,
    pub is_serving: bool,
    pub is_leaving: bool,
}

/// News whose order matters.
pub(super) enum LeaseEvent {
    Received {
        from: NodeId,
        packet: LimitPacket,
    },
    Members {
        live: BTreeSet<NodeId>,
        members: BTreeSet<NodeId>,
    },
}

/// Statistics about shared limits on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseStats {
    pub leases: LeaseCounters,
    /// Windows used by this node, and those owned by it.
    pub held: usize,
    pub owned: usize,
    /// Requests that waited for an owner.
    pub waited: u64,
    /// Requests that got no decision in time.
    pub unanswered: u64,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LeaseHandle {
    fn tell(&self, add: impl FnOnce(&mut LeaseNews)) {
        add(&mut lock(&self.0.news));
        self.0.woken.notify_one();
    }

    /// Must be called when [`Grant::try_spend`] or [`Grant::charge`] asks for it.
    pub fn settle(&self, grant: &Arc<Grant>) {
        if grant.mark_unsettled() {
            self.tell(|news| news.unsettled.push(Arc::clone(grant)));
        }
    }

    /// Passes on a message from another node.
    pub fn received(&self, from: NodeId, message: LeaseMessage) {
        self.received_packet(from, LimitPacket::Message(message));
    }

    /// Passes on what the keeper of another node has sent.
    pub fn received_packet(&self, from: NodeId, packet: LimitPacket) {
        self.tell(|news| {
            if news.events.len() < MAX_EVENTS {
                news.events.push(LeaseEvent::Received { from, packet });
            } else {
                tracing::debug!(%from, "dropped a message about quota: too many are waiting");
            }
        });
    }

    /// Asks a client's owner to count a request. There is no verdict if too many are waiting. The
    /// caller is responsible for the timeout, and gives up by dropping the receiver.
    pub fn ask_owner(&self, question: CountQuestion) -> oneshot::Receiver<CountVerdict> {
        let (reply_to, reply) = oneshot::channel();
        self.tell(|news| {
            if news.questions.len() < MAX_EVENTS {
                news.questions.push((question, reply_to));
            }
        });
        reply
    }

    /// Updates what this node knows about followers.
    pub fn set_census(&self, census: FollowerCensus) {
        self.tell(|news| news.census = Some(census));
    }

    /// Updates the live nodes and the members.
    pub fn members(&self, live: BTreeSet<NodeId>, members: BTreeSet<NodeId>) {
        self.tell(|news| {
            // Only an earlier update can be beyond the maximum, and this one replaces it.
            news.events.truncate(MAX_EVENTS);
            news.events.push(LeaseEvent::Members { live, members });
        });
    }

    /// Sets when this node became a member, in milliseconds since 1970.
    pub fn joined(&self, at: u64) {
        self.tell(|news| news.joined = Some(at));
    }

    /// Sets how far this machine's clock is behind the cluster's time, in milliseconds. All windows
    /// are in the cluster's time.
    pub fn correct_clock(&self, behind: i64) {
        // The keeper reads its news before it does anything, so it needn't be woken.
        lock(&self.0.news).clock_offset = Some(behind);
    }

    /// Tells the keeper that the node has its configuration, and so has met its peers.
    pub(super) fn start_serving(&self) {
        self.tell(|news| news.is_serving = true);
    }

    /// Whether the node has got the counts of its peers since its start, or has stopped waiting for
    /// them. If it were cut off before, it would give exhausted clients a new share.
    pub fn has_counts(&self) -> bool {
        *self.0.has_counts.borrow()
    }

    /// Returns when [`Self::has_counts`] is true.
    pub async fn wait_for_counts(&self) {
        // This can't fail, as `self` has the sender.
        let _ = self.0.has_counts.subscribe().wait_for(|has| *has).await;
    }

    /// Tells the keeper to return all unused quota and save the counters, as the node is stopping.
    pub fn leave(&self) {
        self.tell(|news| news.is_leaving = true);
    }

    /// Whether the keeper has done what [`Self::leave`] asks for.
    pub fn has_stopped(&self) -> bool {
        self.0.has_stopped.load(Ordering::Acquire)
    }

    /// Returns when there may be news. Only whoever runs the keeper may wait for this.
    pub async fn woken(&self) {
        self.0.woken.notified().await;
    }

    /// Number of members, live or not.
    pub fn nodes(&self) -> usize {
        self.0.nodes.load(Ordering::Relaxed).max(1)
    }

    /// Counts a request that got no decision in time.
    pub fn note_unanswered(&self) {
        self.0.unanswered.fetch_add(1, Ordering::Relaxed);
    }

    pub fn stats(&self) -> LeaseStats {
        LeaseStats {
            unanswered: self.0.unanswered.load(Ordering::Relaxed),
            ..*lock(&self.0.stats)
        }
    }

    /// When windows were last dropped to make room, in milliseconds since 1970.
    pub fn last_overflow(&self) -> Option<u64> {
        *lock(&self.0.last_overflow)
    }

    pub(super) fn take_news(&self) -> LeaseNews {
        std::mem::take(&mut lock(&self.0.news))
    }

    pub(super) fn publish(&self, stats: LeaseStats, nodes: usize) {
        let before = std::mem::replace(&mut *lock(&self.0.stats), stats);
        if stats.leases.overflow > before.leases.overflow {
            *lock(&self.0.last_overflow) = Some(wall_millis());
        }

        self.0.nodes.store(nodes, Ordering::Relaxed);
    }

    pub(super) fn set_has_counts(&self) {
        self.0.has_counts.send_replace(true);
    }

    pub(super) fn set_stopped(&self) {
        self.0.has_stopped.store(true, Ordering::Release);
    }
}
