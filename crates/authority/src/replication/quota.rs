//! The workers' side of limits that a cluster shares.
//!
//! The request of a slow client is passed to the rate-limit actor, which lets its owner count it.
//! For other clients, the actor publishes this node's allowance for each window here. A request
//! that fits the allowance only changes an atomic. Any other sends [`AllowanceNeeded`].

mod recent;

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use actix::Message;
use cluster::lease::{
    CountQuestion, CountVerdict, Decision, Grant, QuotaWindow, WindowId, WindowLabel,
};
use cluster::{LeaseHandle, LeaseQuestion, LeaseReply, LeaseStats};
use parking_lot::RwLock;
use tokio::sync::oneshot;
use troop_base::census::FollowerCensus;
use troop_base::log_throttle::LogThrottle;
use troop_runtime::services::counters::{CounterKey, KeyHasher, Moment};
use troop_runtime::services::mailbox::Mailbox;
use troop_runtime::services::quota::{
    CountFuture, CountOutcome, LimitWindow, Quota, QuotaAction, QuotaFuture, QuotaOutcome,
};

use recent::{ClientSpeeds, UsedUpWindows};

/// Number of shards: enough to avoid contention.
const SHARDS: usize = 64;
/// Pause before a request asks again, while the actor's mailbox is full or the actor is restarting.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(5);

type GrantShard = HashMap<CounterKey, Arc<Grant>, BuildHasherDefault<KeyHasher>>;

/// Asks the rate-limit actor to decide a request that the node's allowance doesn't cover.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AllowanceNeeded {
    /// Whose window it is.
    pub label: WindowLabel,
    pub key: CounterKey,
    pub window: QuotaWindow,
    pub question: LeaseQuestion,
    pub reply_to: oneshot::Sender<LeaseReply>,
}

/// The allowances of this node, by the plugins' keys.
pub struct SharedLimits {
    pub actor: Mailbox<AllowanceNeeded>,
    leases: LeaseHandle,
    speeds: ClientSpeeds,
    used_up: UsedUpWindows,
    grants: Box<[RwLock<GrantShard>]>,
    locally_counted: AtomicU64,
    followers: AtomicUsize,
    owner_timeouts: LogThrottle,
    too_many_windows: LogThrottle,
}

/// Statistics about shared limits on this node.
pub struct LimitStats {
    pub leases: LeaseStats,
    /// Requests that were only counted on this node, because an owner had not responded.
    pub locally_counted: u64,
}

impl SharedLimits {
    pub fn new(leases: LeaseHandle) -> Self {
        let grants = (0..SHARDS).map(|_| RwLock::default()).collect();
        Self {
            actor: Mailbox::default(),
            leases,
            speeds: ClientSpeeds::default(),
            used_up: UsedUpWindows::default(),
            grants,
            locally_counted: AtomicU64::new(0),
            followers: AtomicUsize::new(0),
            owner_timeouts: LogThrottle::default(),
            too_many_windows: LogThrottle::default(),
        }
    }

    fn shard(&self, key: CounterKey) -> &RwLock<GrantShard> {
        &self.grants[key.shard_of(SHARDS)]
    }

    /// Lets the workers spend from this allowance. Only the actor calls this.
    pub fn publish(&self, key: CounterKey, grant: Arc<Grant>) {
        let shard = self.shard(key);
        let is_same = |published| Arc::ptr_eq(published, &grant);
        if shard.read().get(&key).is_some_and(is_same) {
            return;
        }

        let mut shard = shard.write();
        if shard.len() == shard.capacity() {
            // Before a shard grows, it drops the allowances that the leases have evicted.
            shard.retain(|_, grant| Arc::strong_count(grant) > 1);
            let room = shard.len() / 4;
            shard.reserve(room);
        }
        shard.insert(key, grant);
    }

    /// Asks the actor until it replies.
    async fn ask(
        &self,
        label: WindowLabel,
        key: CounterKey,
        window: QuotaWindow,
        action: QuotaAction,
    ) -> LeaseReply {
        let question = match action {
            QuotaAction::Spend(cost) => LeaseQuestion::Spend(cost.unsigned_abs()),
            QuotaAction::Check => LeaseQuestion::Check,
            QuotaAction::Count { .. } => LeaseQuestion::Count,
        };

        loop {
            let (reply_to, reply) = oneshot::channel();
            self.actor.notify(AllowanceNeeded {
                label,
                key,
                window,
                question,
                reply_to,
            });
            if let Ok(reply) = reply.await {
                return reply;
            }

            // The message was dropped, so nothing has been counted for it.
            tracing::debug!(window = %window.id, "the rate-limit actor is busy; asking again");
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
    }

    /// Deletes expired windows.
    pub fn sweep(&self) {
        let now = Moment::from(SystemTime::now());
        for shard in &self.grants {
            let mut shard = shard.write();
            shard.retain(|_, grant| grant.window.end > now.0);
            if shard.capacity() > 64 && shard.len() * 4 < shard.capacity() {
                shard.shrink_to_fit();
            }
        }
    }

    pub fn stats(&self) -> LimitStats {
        LimitStats {
            leases: self.leases.stats(),
            locally_counted: self.locally_counted.load(Ordering::Relaxed),
        }
    }

    /// The outcome of a request that the owner hasn't decided in time. A limit that it had reported
    /// as used up stays so. Otherwise, the client would get this node's share on top of it.
    fn without_owner(
        &self,
        key: CounterKey,
        window: &LimitWindow,
        action: QuotaAction,
    ) -> QuotaOutcome {
        let unknown = self.undecided(Decision::Unanswered);
        if matches!(action, QuotaAction::Count { .. }) {
            return unknown;
        }

        match self.last_known(key, window) {
            Some(left) if left < action.needed() => QuotaOutcome::UsedUp(left),
            _ => unknown,
        }
    }

    /// What was left of a window when its owner last said so, if this node remembers.
    fn last_known(&self, key: CounterKey, window: &LimitWindow) -> Option<i64> {
        match self.used_up.contains(window) {
            true => Some(0),
            false => self.left(key),
        }
    }

    /// Like [`Self::without_owner`], for all windows of a slow client.
    fn count_without_owner(&self, windows: &[(CounterKey, LimitWindow)]) -> CountOutcome {
        self.undecided(Decision::Unanswered);

        let left = Vec::from_iter(windows.iter().map(|(key, window)| {
            let whole = i64::try_from(window.limit).unwrap_or(i64::MAX);
            self.last_known(*key, window).unwrap_or(whole)
        }));
        match left.iter().any(|left| *left < 1) {
            true => CountOutcome::Rejected(left),
            false => CountOutcome::Unknown,
        }
    }

    /// Decides a request that the allowance doesn't cover.
    async fn request_lease(
        &self,
        label: WindowLabel,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        timeout: Duration,
    ) -> QuotaOutcome {
        let reply = self.ask(label, key, quota_window(window), action);
        let Ok(reply) = tokio::time::timeout(timeout, reply).await else {
            return self.without_owner(key, &window, action);
        };
        let (decision, Some(grant)) = reply.accept() else {
            return self.undecided(Decision::Full);
        };

        match decision {
            Decision::Allowed if matches!(action, QuotaAction::Count { .. }) => {
                last_count(&grant, Moment(0))
            }
            Decision::Allowed => {
                QuotaOutcome::Left(grant.left().max(if action == QuotaAction::Check {
                    1
                } else {
                    0
                }))
            }
            Decision::Rejected => QuotaOutcome::UsedUp(grant.left().min(action.needed() - 1)),
            Decision::Wait | Decision::Unanswered => self.without_owner(key, &window, action),
            Decision::Full => self.undecided(decision),
        }
    }

    /// Counts and logs a request that was neither allowed nor rejected.
    fn undecided(&self, decision: Decision) -> QuotaOutcome {
        if decision == Decision::Full {
            if let Some(others) = self.too_many_windows.allow() {
                tracing::warn!(
                    others,
                    "too many shared rate-limit counters; new ones are local to this node"
                );
            }
            return QuotaOutcome::TooManyWindows;
        }

        self.leases.note_unanswered();
        if let Some(others) = self.owner_timeouts.allow() {
            tracing::warn!(others, "the node that owns a rate limit does not respond");
        }
        QuotaOutcome::Unknown
    }
}

fn quota_window(window: LimitWindow) -> QuotaWindow {
    QuotaWindow {
        id: WindowId(window.name),
        limit: window.limit,
        start: window.since.0,
        end: window.until.0,
    }
}

fn client_label(key: CounterKey, client: u32) -> WindowLabel {
    // A label with 0 would say that the window has no client.
    WindowLabel {
        group: key.group(),
        client: client.max(1),
    }
}

fn last_count(grant: &Grant, since: Moment) -> QuotaOutcome {
    let limit = i64::try_from(grant.window.limit).unwrap_or(i64::MAX);
    match grant.last_count(since.0) {
        Some(count) if count < limit => QuotaOutcome::Left(limit - count),
        Some(count) => QuotaOutcome::UsedUp(limit - count),
        None => QuotaOutcome::Unknown,
    }
}

impl Quota for SharedLimits {
    fn attempt(
        &self,
        key: CounterKey,
        limit: u64,
        action: QuotaAction,
        now: Moment,
    ) -> QuotaOutcome {
        let shard = self.shard(key).read();
        let Some(grant) = shard.get(&key).filter(|grant| grant.window.limit == limit) else {
            return QuotaOutcome::Unknown;
        };
        let spent = match action {
            QuotaAction::Spend(cost) => grant.try_spend(cost.unsigned_abs()),
            QuotaAction::Check => grant.has(1).then_some(false),
            QuotaAction::Count { since } => return last_count(grant, since),
        };
        let left = grant.left();
        match spent {
            Some(false) => QuotaOutcome::Left(left),
            Some(true) => {
                self.leases.settle(grant);
                QuotaOutcome::Left(left)
            }
            None if grant.is_used_up(now.0) => QuotaOutcome::UsedUp(left.min(action.needed() - 1)),
            None => QuotaOutcome::Unknown,
        }
    }

    fn request(
        &self,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        timeout: Duration,
    ) -> QuotaFuture<'_> {
        let label = WindowLabel {
            group: key.group(),
            client: 0,
        };
        Box::pin(self.request_lease(label, key, window, action, timeout))
    }

    fn request_for(
        &self,
        client: u32,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        timeout: Duration,
    ) -> QuotaFuture<'_> {
        Box::pin(self.request_lease(client_label(key, client), key, window, action, timeout))
    }

    fn is_slow(&self, key: CounterKey, now: Moment) -> bool {
        !self.speeds.note_request(key, now)
    }

    fn count<'a>(
        &'a self,
        client: u32,
        windows: &'a [(CounterKey, LimitWindow)],
        timeout: Duration,
    ) -> CountFuture<'a> {
        Box::pin(async move {
            let Some((key, _)) = windows.first() else {
                return CountOutcome::Counted(Vec::new());
            };
            let reply = self.leases.ask_owner(CountQuestion {
                label: client_label(*key, client),
                windows: windows.iter().map(|(_, it)| quota_window(*it)).collect(),
            });
            let Ok(Ok(verdict)) = tokio::time::timeout(timeout, reply).await else {
                return self.count_without_owner(windows);
            };

            if let CountVerdict::Counted(left) | CountVerdict::Rejected(left) = &verdict {
                for ((_, window), left) in windows.iter().zip(left) {
                    self.used_up.set(window, *left < 1);
                }
            }
            match verdict {
                CountVerdict::Counted(left) => CountOutcome::Counted(left),
                CountVerdict::Rejected(left) => CountOutcome::Rejected(left),
                CountVerdict::UseLeases => CountOutcome::SpendEach,
                CountVerdict::Undecided => self.count_without_owner(windows),
            }
        })
    }

    fn refund(&self, key: CounterKey, cost: i64) {
        if let Some(grant) = self.shard(key).read().get(&key) {
            grant.refund(cost.unsigned_abs());
        }
    }

    fn left(&self, key: CounterKey) -> Option<i64> {
        self.shard(key).read().get(&key).map(|grant| grant.left())
    }

    fn charge(&self, key: CounterKey, cost: i64) {
        if let Some(grant) = self.shard(key).read().get(&key)
            && grant.charge(cost)
        {
            self.leases.settle(grant);
        }
    }

    fn nodes(&self) -> usize {
        self.leases.nodes() + self.followers.load(Ordering::Relaxed)
    }

    fn set_followers(&self, count: usize) {
        self.followers.store(count, Ordering::Relaxed);
    }

    fn set_census(&self, census: FollowerCensus) {
        self.leases.set_census(census);
    }

    fn last_overflow(&self) -> Option<Moment> {
        self.leases.last_overflow().map(Moment)
    }

    fn note_local_count(&self) {
        self.locally_counted.fetch_add(1, Ordering::Relaxed);
    }
}
