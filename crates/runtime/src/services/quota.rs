//! Limits shared by a cluster's nodes (`policy = cluster`).
//!
//! Each node has a portion of each limit, from which most requests are counted locally. If it is
//! used up, the request asks the node that owns the window. Implemented by `actors::replication`
//! with the cluster's leases. Plugins use it through `kit::limits::shared`.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use troop_base::census::FollowerCensus;

use crate::services::counters::{CounterKey, Moment};

static WINDOW_OFFSET: AtomicI64 = AtomicI64::new(0);

/// Shifts each [`Moment`] by this many milliseconds, so that a follower has its member's windows.
/// The expiry of clients' credentials doesn't follow, as the member's clock may be the wrong one.
pub fn set_window_offset(millis: i64) {
    WINDOW_OFFSET.store(millis, Ordering::Relaxed);
}

pub(super) fn window_offset() -> i64 {
    WINDOW_OFFSET.load(Ordering::Relaxed)
}

/// A window of a limit. Its name is the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitWindow {
    pub name: u128,
    pub limit: u64,
    pub since: Moment,
    pub until: Moment,
}

/// What to do with a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaAction {
    /// Count a request with this cost, which is at least 1. Counts nothing if less is left.
    Spend(i64),
    /// Check whether anything is left.
    Check,
    /// Find out what is left of the whole limit, without what nodes have only reserved.
    /// [`Quota::attempt`] returns the last result unless it is from before `since`, and
    /// [`Quota::request`] gets a new one.
    Count { since: Moment },
}

impl QuotaAction {
    /// With less quota than this, the result is [`QuotaOutcome::UsedUp`].
    pub fn needed(self) -> i64 {
        match self {
            Self::Spend(cost) => cost,
            Self::Check | Self::Count { .. } => 1,
        }
    }
}

/// The result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaOutcome {
    /// The known remaining quota, after the request. At least 1 for `Check`.
    Left(i64),
    /// The remaining quota, which is too small. Negative if the limit was exceeded.
    UsedUp(i64),
    /// The owner must be asked, or has not responded.
    Unknown,
    /// There are too many windows, so this one is only counted locally.
    TooManyWindows,
}

pub type QuotaFuture<'a> = Pin<Box<dyn Future<Output = QuotaOutcome> + Send + 'a>>;

/// The result of [`Quota::count`]. Its numbers say what is left of each window afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CountOutcome {
    Counted(Vec<i64>),
    Rejected(Vec<i64>),
    /// Nothing was counted, and the request must spend from each window in turn.
    SpendEach,
    /// The owner has not responded.
    Unknown,
}

pub type CountFuture<'a> = Pin<Box<dyn Future<Output = CountOutcome> + Send + 'a>>;

/// The limits shared by nodes, as seen by this node.
pub trait Quota: Send + Sync {
    /// Uses this node's portion of the window with this key, if the limit has not changed. Never
    /// waits.
    fn attempt(
        &self,
        key: CounterKey,
        limit: u64,
        action: QuotaAction,
        now: Moment,
    ) -> QuotaOutcome;

    /// Like `attempt`, but asks the owner if necessary. Afterwards, [`Quota::attempt`] finds the
    /// window under `key`.
    fn request(
        &self,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        timeout: Duration,
    ) -> QuotaFuture<'_>;

    /// Like [`Quota::request`], for a window that [`Quota::count`] may be used with too. `client`
    /// is a hash that is the same for all windows of the client, on all nodes.
    fn request_for(
        &self,
        _client: u32,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        timeout: Duration,
    ) -> QuotaFuture<'_> {
        self.request(key, window, action, timeout)
    }

    /// Notes a request of the client with this key. Returns whether it sends so few that
    /// [`Quota::count`] is cheaper than keeping portions for it.
    fn is_slow(&self, _key: CounterKey, _now: Moment) -> bool {
        false
    }

    /// Lets the client's owner count a request in all of these windows, or in none.
    fn count<'a>(
        &'a self,
        _client: u32,
        _windows: &'a [(CounterKey, LimitWindow)],
        _timeout: Duration,
    ) -> CountFuture<'a> {
        Box::pin(async { CountOutcome::SpendEach })
    }

    /// Returns the cost of a counted request.
    fn refund(&self, key: CounterKey, cost: i64);

    /// The known remaining quota, if this node has used the window.
    fn left(&self, key: CounterKey) -> Option<i64>;

    /// Counts `cost`, even if the limit is exceeded. The window must be known on this node. A
    /// negative value returns quota.
    fn charge(&self, key: CounterKey, cost: i64);

    /// Number of members, live or not, and of their followers.
    fn nodes(&self) -> usize;

    /// Notes that a request was only counted on this node, because the owner has not responded.
    fn note_local_count(&self);

    /// Decides the requests that no other node has decided in time. It allows this node's share of
    /// what is left, and adds that to the shared counts later. Without one, plugins count a share
    /// of the whole limit in their local counters.
    #[doc(hidden)]
    fn fallback(&self) -> Option<Arc<dyn Quota>> {
        None
    }

    /// Why this node can't exchange counts with its database, if that has been so for a while.
    fn exchange_problem(&self) -> Option<String> {
        None
    }

    /// When windows were last dropped before their end, because there were too many.
    fn last_overflow(&self) -> Option<Moment> {
        None
    }

    /// For how long this node has already waited in vain for another one to decide its requests.
    #[doc(hidden)]
    fn undecided_for(&self) -> Duration {
        Duration::ZERO
    }

    /// Notes how many followers count with this node and the other members.
    #[doc(hidden)]
    fn set_followers(&self, _count: usize) {}

    /// Notes which followers are cut off, so that their share of each limit is held back.
    #[doc(hidden)]
    fn set_census(&self, _census: FollowerCensus) {}

    /// Whether there can be other nodes.
    fn is_shared(&self) -> bool {
        true
    }
}
