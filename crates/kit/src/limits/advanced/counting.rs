//! Counts requests in the windows of all limits.

use std::sync::Arc;
use std::time::Instant;

use ::redis::Pipeline;
use troop_plugin::Services;
use troop_runtime::services::counters::{CounterKey, Counters, Moment, Period};
use troop_runtime::services::quota::{LimitWindow, Quota, QuotaAction, QuotaOutcome};
use troop_runtime::services::redis::{RedisClient, RedisError};
use troop_runtime::services::redis_counters::{
    FirstRequest, RedisCounter, SyncedCounters, count_and_read, read,
};

use super::{AdvancedLimit, LimitUsage};
use crate::limits::shared::{OWNER_TIMEOUT, decide, proportion, time_left};
use crate::limits::store::CounterStore;
use crate::limits::window::RateWindow;
use crate::limits::{CounterScope, Identifier};

/// Counts requests in the windows of all limits. A request can count as several.
pub struct LimitCounters {
    limits: Vec<AdvancedLimit>,
    is_sliding: bool,
    /// Whether rejected requests count.
    has_penalty: bool,
    plugin: &'static str,
    scope: CounterScope,
    store: CounterStore,
    /// Also used while the store is unavailable.
    local: Arc<Counters>,
}

/// Where and how requests are counted.
pub struct CountingOptions<'a> {
    pub plugin: &'static str,
    pub namespace: &'a str,
    pub store: CounterStore,
    pub is_sliding: bool,
    /// Whether rejected requests count.
    pub has_penalty: bool,
}

/// Where a request was counted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum CountedIn {
    Store,
    /// The store is local or was unavailable.
    Node,
}

/// The requests in one window and in the previous one, without the current request.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct WindowCounts {
    current: i64,
    previous: i64,
}

/// A request while it is counted with all nodes of the cluster. Dropping it returns what it has
/// spent, so a client that disconnects while it waits for an owner pays nothing.
struct ClusterRequest<'a> {
    quota: &'a dyn Quota,
    client: &'a str,
    cost: i64,
    now: Moment,
    /// Whether the request counts even if it is rejected.
    has_penalty: bool,
    /// Whether `quota` is only this node's share, of which no other node has reserved anything.
    is_alone: bool,
    /// Until when it waits for owners.
    end: Option<Instant>,
    /// The windows in which it has spent its cost.
    spent: Vec<CounterKey>,
}

impl<'a> ClusterRequest<'a> {
    fn new(
        quota: &'a dyn Quota,
        client: &'a str,
        cost: i64,
        now: Moment,
        has_penalty: bool,
    ) -> Self {
        Self {
            quota,
            client,
            cost,
            now,
            has_penalty,
            is_alone: false,
            end: None,
            spent: Vec::new(),
        }
    }
}

impl Drop for ClusterRequest<'_> {
    fn drop(&mut self) {
        for key in &self.spent {
            self.quota.refund(*key, self.cost);
        }
    }
}

impl LimitCounters {
    pub(super) fn limits(&self) -> &[AdvancedLimit] {
        &self.limits
    }

    pub fn new(limits: Vec<AdvancedLimit>, options: CountingOptions, services: &Services) -> Self {
        Self {
            limits,
            is_sliding: options.is_sliding,
            has_penalty: options.has_penalty,
            plugin: options.plugin,
            scope: CounterScope::named(options.plugin, options.namespace).registered(services),
            store: options.store,
            local: Arc::clone(&services.counters),
        }
    }

    /// See [`AdvancedLimits::take`](super::AdvancedLimits::take). A request over a limit only
    /// gets a penalty if this attempt `is_last`.
    pub async fn take(
        &self,
        client: &str,
        cost: i64,
        now: Moment,
        is_last: bool,
    ) -> (Vec<LimitUsage>, CountedIn) {
        let (mut nodes, mut place) = (1, CountedIn::Store);
        let has_penalty = self.has_penalty && is_last;
        let counted = match &self.store {
            CounterStore::Local(_) => None,
            CounterStore::Cluster(services) => match services.quota.get() {
                Some(quota) => {
                    let request = ClusterRequest::new(&**quota, client, cost, now, has_penalty);
                    let mut counted = self.take_from_cluster(request).await;
                    if counted.is_none() {
                        quota.note_local_count();
                        (nodes, place) = (quota.nodes(), CountedIn::Node);

                        if let Some(share) = quota.fallback() {
                            let mut request =
                                ClusterRequest::new(&*share, client, cost, now, has_penalty);
                            request.is_alone = true;
                            counted = self.take_from_cluster(request).await;
                        }
                    }
                    counted
                }
                None => None,
            },
            CounterStore::Redis {
                redis,
                synced: None,
            } => {
                let counted = self.take_from_redis(&**redis, client, cost, now, has_penalty);
                counted.await.ok()
            }
            CounterStore::Redis {
                synced: Some(synced),
                ..
            } => {
                let counted = self.take_synced(synced, client, cost, now, has_penalty);
                Some(counted.await)
            }
        };
        let ((counts, is_allowed), place) = match counted {
            Some(counted) => (counted, place),
            None => (
                self.take_locally(client, cost, now, nodes, has_penalty),
                CountedIn::Node,
            ),
        };
        let limits = self.limits.iter().zip(counts);
        let usages =
            limits.map(|(limit, counts)| self.usage(*limit, counts, cost, is_allowed, now));
        (usages.collect(), place)
    }

    /// Adds `amount` to the cost of a request that was counted `at` this time, regardless of the
    /// limits. It may be negative. Never waits.
    pub fn correct(&self, client: &str, amount: i64, at: Moment, place: CountedIn) {
        if let (CountedIn::Store, CounterStore::Redis { redis, synced }) = (place, &self.store) {
            let [windows, _] = self.redis_counters(client, at);
            return match synced {
                Some(synced) => synced.add(&windows, amount),
                None => add_in_redis(&**redis, &windows, amount),
            };
        }

        let quota = self.quota().and_then(|quota| match place {
            CountedIn::Store => Some(Arc::clone(quota)),
            CountedIn::Node => quota.fallback(),
        });
        for limit in &self.limits {
            let window = RateWindow::at(at, limit.length);
            let key = self.key(client, window);
            match &quota {
                // unlike a refund, this reaches the owner, so that other nodes can use it
                Some(quota) => quota.charge(key, amount),
                None => self
                    .local
                    .add_to(key, window.period(), amount, window.expiry()),
            }
        }
    }

    /// What a client has used of the first limit. `None` if the store is unavailable.
    pub async fn used(&self, client: &str, now: Moment) -> Option<f64> {
        self.used_of(*self.limits.first()?, client, now).await
    }

    /// The same for any of the limits.
    pub(super) async fn used_of(
        &self,
        limit: AdvancedLimit,
        client: &str,
        now: Moment,
    ) -> Option<f64> {
        let window = RateWindow::at(now, limit.length);
        let current = self.count(client, limit, window).await?;
        let previous = match self.is_sliding {
            true => self.count(client, limit, window.previous()).await?,
            false => 0,
        };
        Some(current as f64 + self.previous(limit, WindowCounts { current, previous }, now))
    }

    /// The count of a window, without the quota that nodes only hold.
    async fn count(&self, client: &str, limit: AdvancedLimit, window: RateWindow) -> Option<i64> {
        if let CounterStore::Redis { redis, .. } = &self.store {
            let prefix = self.scope.redis_key(self.plugin, &Identifier::Text(client));
            let counter = redis_counter(&prefix, window, window.period());
            let counts = read(&**redis, [&counter].into_iter()).await.ok()?;
            return counts.first().copied();
        }
        let (key, whole) = (self.key(client, window), limit.limit.ceil() as u64);
        let Some(quota) = self.quota() else {
            return Some(self.local.read(key, window.expiry())[window.period() as usize]);
        };
        let shared = self.shared_window(client, window, whole);
        let count = QuotaAction::Count { since: Moment(0) };
        match quota.request(key, shared, count, OWNER_TIMEOUT).await {
            QuotaOutcome::Left(left) | QuotaOutcome::UsedUp(left) => Some(whole as i64 - left),
            QuotaOutcome::Unknown | QuotaOutcome::TooManyWindows => None,
        }
    }

    fn quota(&self) -> Option<&Arc<dyn Quota>> {
        match &self.store {
            CounterStore::Cluster(services) => services.quota.get(),
            CounterStore::Local(_) | CounterStore::Redis { .. } => None,
        }
    }

    fn usage(
        &self,
        limit: AdvancedLimit,
        counts: WindowCounts,
        cost: i64,
        is_allowed: bool,
        now: Moment,
    ) -> LimitUsage {
        let window = RateWindow::at(now, limit.length);
        let is_exceeded = !self.has_room(limit, counts, cost, now);
        let this = if is_allowed { cost } else { 0 };
        let used = self.previous(limit, counts, now) + (counts.current + this) as f64;
        let penalty = if self.has_penalty { cost } else { 0 };
        let reset = if is_exceeded {
            let previous = self.is_sliding.then_some(counts.previous as f64);
            let current = (counts.current + penalty) as f64;
            // until there is room for one request and the rest of the cost
            window.wait(now, limit.limit - (cost - 1) as f64, previous, current)
        } else {
            window.end().0.saturating_sub(now.0) as f64 / 1000.0
        };
        LimitUsage {
            limit: limit.limit,
            remaining: (limit.limit - used).floor().max(0.0),
            is_exceeded,
            reset,
        }
    }

    /// The requests of the previous window that a sliding window still covers.
    fn previous(&self, limit: AdvancedLimit, counts: WindowCounts, now: Moment) -> f64 {
        if self.is_sliding {
            counts.previous as f64 * RateWindow::at(now, limit.length).previous_share(now)
        } else {
            0.0
        }
    }

    /// Whether another request of this cost is within the limit.
    fn has_room(&self, limit: AdvancedLimit, counts: WindowCounts, cost: i64, now: Moment) -> bool {
        (counts.current + cost) as f64 <= self.room(limit, counts, now)
    }

    /// How many requests the current window may have.
    fn room(&self, limit: AdvancedLimit, counts: WindowCounts, now: Moment) -> f64 {
        let previous = self.previous(limit, counts, now);
        // rounding errors must not cost a request
        (limit.limit - previous + 1e-9).floor().max(0.0)
    }

    fn key(&self, client: &str, window: RateWindow) -> CounterKey {
        let key = self.scope.key(
            &Identifier::Text(client),
            itoa::Buffer::new().format(window.length),
        );
        key.within(window.period(), window.start)
    }

    /// Counts on this node, which allows its proportion of the limits if there are several `nodes`.
    fn take_locally(
        &self,
        client: &str,
        cost: i64,
        now: Moment,
        nodes: usize,
        has_penalty: bool,
    ) -> (Vec<WindowCounts>, bool) {
        let counters = &self.local;
        let mut counts = Vec::with_capacity(self.limits.len());
        let mut taken = Vec::with_capacity(self.limits.len());
        for limit in &self.limits {
            let window = RateWindow::at(now, limit.length);
            let mut found = WindowCounts::default();
            if self.is_sliding {
                let previous = window.previous();
                let all = counters.read(self.key(client, previous), previous.expiry());
                found.previous = all[previous.period() as usize];
            }
            let (key, period) = (self.key(client, window), window.period());
            let mut limits = [None; 6];
            // the rest of the limit belongs to other nodes
            if nodes > 1 {
                found.current = (limit.limit - proportion(limit.limit, nodes)) as i64;
            }
            limits[period as usize] =
                Some((self.room(*limit, found, now) - found.current as f64).max(0.0));
            let result = counters.spend(key, &limits, cost, window.expiry());
            found.current += result.before[period as usize];
            counts.push(found);
            taken.push((key, period, window.expiry(), result.counted));
        }
        let is_allowed = taken.iter().all(|(.., counted)| *counted);
        if !is_allowed {
            // all windows count a rejected request, or none
            for (key, period, expiry, counted) in taken {
                match counted {
                    true if !has_penalty => counters.add_to(key, period, -cost, expiry),
                    false if has_penalty => counters.add_to(key, period, cost, expiry),
                    _ => {}
                }
            }
        }
        (counts, is_allowed)
    }

    /// The counters of all windows in Redis, and of the previous ones.
    fn redis_counters(&self, client: &str, now: Moment) -> [Vec<RedisCounter>; 2] {
        let (mut current, mut previous) = (Vec::new(), Vec::new());
        let prefix = self.scope.redis_key(self.plugin, &Identifier::Text(client));
        for (limit, period) in self.limits.iter().zip(Period::ALL) {
            let window = RateWindow::at(now, limit.length);
            current.push(redis_counter(&prefix, window, period));
            if self.is_sliding {
                previous.push(redis_counter(&prefix, window.previous(), period));
            }
        }
        [current, previous]
    }

    async fn take_from_redis(
        &self,
        redis: &dyn RedisClient,
        client: &str,
        cost: i64,
        now: Moment,
        has_penalty: bool,
    ) -> Result<(Vec<WindowCounts>, bool), RedisError> {
        let [windows, previous] = self.redis_counters(client, now);
        let (current, previous) = count_and_read(redis, &windows, cost, &previous).await?;
        let counts = together(&current, &previous);
        let is_allowed = self.all_have_room(&counts, cost, now);
        if !is_allowed && !has_penalty {
            add_in_redis(redis, &windows, -cost);
        }
        Ok((counts, is_allowed))
    }

    async fn take_synced(
        &self,
        synced: &SyncedCounters,
        client: &str,
        cost: i64,
        now: Moment,
        has_penalty: bool,
    ) -> (Vec<WindowCounts>, bool) {
        let [windows, previous] = self.redis_counters(client, now);
        let previous = synced.read(&previous).await;
        let mut limits = [None; 6];
        for (at, limit) in self.limits.iter().enumerate() {
            let counts = WindowCounts {
                current: 0,
                previous: previous.get(at).copied().unwrap_or_default(),
            };
            limits[at] = Some(self.room(*limit, counts, now));
        }
        let mode = FirstRequest::Included;
        let taken = synced.spend(&windows, &limits, cost, mode).await;
        if !taken.counted && has_penalty {
            let unlimited = limits.map(|limit| limit.map(|_| f64::INFINITY));
            synced.spend(&windows, &unlimited, cost, mode).await;
        }
        let current = &taken.before[..windows.len()];
        (together(current, &previous), taken.counted)
    }

    fn all_have_room(&self, counts: &[WindowCounts], cost: i64, now: Moment) -> bool {
        let mut limits = self.limits.iter().zip(counts);
        limits.all(|(limit, counts)| self.has_room(*limit, *counts, cost, now))
    }

    /// Counts with all nodes of the cluster. `None` if an owner doesn't respond in time.
    async fn take_from_cluster(
        &self,
        mut request: ClusterRequest<'_>,
    ) -> Option<(Vec<WindowCounts>, bool)> {
        let mut counts = Vec::with_capacity(self.limits.len());
        for limit in &self.limits {
            counts.push(self.count_in_cluster(*limit, &mut request).await?);
        }

        let is_allowed = self.all_have_room(&counts, request.cost, request.now);
        if is_allowed || request.has_penalty {
            // The cost stays counted.
            request.spent.clear();
        }
        Some((counts, is_allowed))
    }

    /// Spends the whole cost in the current window of a limit, if possible, so that concurrent
    /// requests see it. Returns the counts before that.
    async fn count_in_cluster(
        &self,
        limit: AdvancedLimit,
        request: &mut ClusterRequest<'_>,
    ) -> Option<WindowCounts> {
        let ClusterRequest {
            quota,
            client,
            cost,
            now,
            ..
        } = *request;
        let (end, whole) = (&mut request.end, limit.limit.ceil() as u64);
        let used = |outcome| match outcome {
            QuotaOutcome::Left(left) | QuotaOutcome::UsedUp(left) => Some(whole as i64 - left),
            QuotaOutcome::Unknown | QuotaOutcome::TooManyWindows => None,
        };
        let window = RateWindow::at(now, limit.length);
        let mut counts = WindowCounts::default();
        if self.is_sliding {
            let key = self.key(client, window.previous());
            let shared = || self.shared_window(client, window.previous(), whole);
            // a count from when it was the current window may be too low
            let count = QuotaAction::Count {
                since: window.start,
            };
            counts.previous = used(decide(quota, key, whole, count, now, end, shared).await)?;
        }
        let key = self.key(client, window);
        let shared = || self.shared_window(client, window, whole);
        let spend = QuotaAction::Spend(cost);
        let outcome = decide(quota, key, whole, spend, now, end, shared).await;
        counts.current = used(outcome)?;
        if matches!(outcome, QuotaOutcome::UsedUp(_)) {
            if request.has_penalty {
                quota.charge(key, cost);
            }
            return Some(counts);
        }
        request.spent.push(key);
        let has_room = |used: i64| {
            let current = used - cost;
            self.has_room(limit, WindowCounts { current, ..counts }, cost, now)
        };
        // `counts.current` includes quota that other nodes have only reserved, so it may be too
        // high. An earlier exact count can only be too low.
        let count = QuotaAction::Count { since: Moment(0) };
        let earlier_count = || used(quota.attempt(key, whole, count, now));
        let is_undecided = !has_room(counts.current) && earlier_count().is_none_or(has_room);
        if is_undecided && !request.is_alone {
            let exact = quota.request(key, shared(), count, time_left(end));
            counts.current = used(exact.await).unwrap_or(counts.current);
        }
        counts.current -= cost;
        Some(counts)
    }

    fn shared_window(&self, client: &str, window: RateWindow, limit: u64) -> LimitWindow {
        let (client, length) = (Identifier::Text(client), window.length.to_string());
        LimitWindow {
            name: self
                .scope
                .shared_name(&client, &length, window.period(), window.start),
            limit,
            since: window.start,
            until: window.expiry(),
        }
    }
}

/// Changes counters without waiting for Redis.
fn add_in_redis(redis: &dyn RedisClient, windows: &[RedisCounter], amount: i64) {
    let mut commands = Pipeline::new();
    for window in windows {
        commands.add_command(window.increment_command(amount));
    }
    redis.enqueue(commands);
}

/// `period` is only the position of the limit.
fn redis_counter(prefix: &str, window: RateWindow, period: Period) -> RedisCounter {
    RedisCounter {
        key: format!("{prefix}:{}:{}", window.start.0, window.length),
        period,
        end: window.end(),
        lifetime: (2 * window.length).div_ceil(1000),
    }
}

/// `previous` is empty for fixed windows.
fn together(current: &[i64], previous: &[i64]) -> Vec<WindowCounts> {
    let previous = previous.iter().copied().chain(std::iter::repeat(0));
    let counts = current.iter().zip(previous);
    counts
        .map(|(current, previous)| WindowCounts {
            current: *current,
            previous,
        })
        .collect()
}
