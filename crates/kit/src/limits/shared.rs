//! Limits shared by a cluster's nodes (`policy = cluster`): counts requests with a [`Quota`].
//!
//! A request waits for the owners of its windows for at most [`OWNER_TIMEOUT`].

use std::time::{Duration, Instant};

use troop_runtime::services::counters::{
    CounterKey, Counters, Moment, Period, Periods, TakeResult,
};
use troop_runtime::services::quota::{CountOutcome, LimitWindow, Quota, QuotaAction, QuotaOutcome};

use crate::limits::{CounterScope, Identifier};

/// Maximum time that a request waits for the owners of all its windows.
pub const OWNER_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum limit. Larger numbers in configurations are not exact.
const MAX_LIMIT: f64 = 9_007_199_254_740_992.0;

/// An owner has not responded in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnerTimeout;

/// The limits of one identifier.
pub struct ClusterLimits<'a> {
    pub scope: &'a CounterScope,
    pub identifier: &'a Identifier<'a>,
    /// Distinguishes several limits of a plugin.
    pub name: &'a str,
}

/// Rounds up to whole requests.
fn round_up(limit: f64) -> u64 {
    limit.ceil().clamp(0.0, MAX_LIMIT) as u64
}

/// How many requests were counted if `left` are left of the limit.
fn counted(limit: f64, left: i64) -> i64 {
    (round_up(limit) as i64).saturating_sub(left)
}

/// Uses this node's portion of a window, or else asks the owner. All questions of a request
/// together wait until `end`, which the first one sets.
pub async fn decide(
    quota: &dyn Quota,
    key: CounterKey,
    limit: u64,
    action: QuotaAction,
    now: Moment,
    end: &mut Option<Instant>,
    window: impl FnOnce() -> LimitWindow,
) -> QuotaOutcome {
    match quota.attempt(key, limit, action, now) {
        QuotaOutcome::Unknown => quota.request(key, window(), action, time_left(end)).await,
        known => known,
    }
}

/// How long a request may still wait for owners. The first call sets `end`.
pub fn time_left(end: &mut Option<Instant>) -> Duration {
    let now = Instant::now();
    end.get_or_insert(now + OWNER_TIMEOUT)
        .saturating_duration_since(now)
}

impl ClusterLimits<'_> {
    fn key(&self) -> CounterKey {
        self.scope.key(self.identifier, self.name)
    }

    /// The hash by which all nodes find the owner of this client's windows.
    fn client(&self) -> u32 {
        self.scope
            .shared_name(self.identifier, self.name, Period::Second, Moment(0)) as u32
    }

    /// The window of this period. Its name is the same on all nodes.
    fn window(&self, period: Period, limit: f64, now: Moment) -> LimitWindow {
        let (since, until) = (now.start(period), now.end(period));
        let name = self
            .scope
            .shared_name(self.identifier, self.name, period, since);
        LimitWindow {
            name,
            limit: round_up(limit),
            since,
            until,
        }
    }

    async fn decide(
        &self,
        quota: &dyn Quota,
        key: CounterKey,
        of: (Period, f64),
        action: QuotaAction,
        now: Moment,
        end: &mut Option<Instant>,
    ) -> QuotaOutcome {
        let (period, limit) = of;
        let key = key.within(period, now.start(period));
        match quota.attempt(key, round_up(limit), action, now) {
            QuotaOutcome::Unknown => {
                let (window, timeout) = (self.window(period, limit, now), time_left(end));
                quota
                    .request_for(self.client(), key, window, action, timeout)
                    .await
            }
            known => known,
        }
    }

    /// Decides all windows with one question. Returns `None` if each must be decided in turn.
    async fn count_at_owner(
        &self,
        quota: &dyn Quota,
        key: CounterKey,
        limits: &Periods<Option<f64>>,
        now: Moment,
        timeout: Duration,
    ) -> Result<Option<TakeResult>, OwnerTimeout> {
        let windows = Vec::from_iter(limited_periods(limits).map(|(period, limit)| {
            let window = self.window(period, limit, now);
            (key.within(period, window.since), window)
        }));
        let (left, is_counted) = match quota.count(self.client(), &windows, timeout).await {
            CountOutcome::Counted(left) => (left, true),
            CountOutcome::Rejected(left) => (left, false),
            CountOutcome::SpendEach => return Ok(None),
            _ => return Err(OwnerTimeout),
        };

        let mut before = [0; 6];
        for ((period, limit), left) in limited_periods(limits).zip(left) {
            before[period as usize] = counted(limit, left) - i64::from(is_counted);
        }
        Ok(Some(TakeResult {
            before,
            counted: is_counted,
        }))
    }

    /// Counts a request in all windows that have a limit, or in none if a limit is reached.
    pub async fn take(
        &self,
        quota: &dyn Quota,
        local: &Counters,
        limits: &Periods<Option<f64>>,
        now: Moment,
    ) -> Result<TakeResult, OwnerTimeout> {
        let (key, mut end) = (self.key(), None);
        if quota.is_slow(key, now) {
            let asking = self.count_at_owner(quota, key, limits, now, time_left(&mut end));
            if let Some(taken) = asking.await? {
                return Ok(taken);
            }
        }

        let mut taken = TakeResult {
            before: [0; 6],
            counted: true,
        };
        for period in Period::ALL {
            let Some(limit) = limits[period as usize] else {
                continue;
            };
            let left = match self
                .decide(
                    quota,
                    key,
                    (period, limit),
                    QuotaAction::Spend(1),
                    now,
                    &mut end,
                )
                .await
            {
                QuotaOutcome::Left(left) => {
                    taken.before[period as usize] = counted(limit, left) - 1;
                    continue;
                }
                QuotaOutcome::UsedUp(left) => left,
                missed => {
                    self.refund(quota, key, limits, period, now);
                    return match missed {
                        QuotaOutcome::TooManyWindows => {
                            Ok(self.take_locally(quota, local, limits, now))
                        }
                        _ => Err(OwnerTimeout),
                    };
                }
            };
            self.refund(quota, key, limits, period, now);
            taken.counted = false;
            taken.before[period as usize] = counted(limit, left);
            for longer in Period::ALL.into_iter().skip(period as usize + 1) {
                let Some(limit) = limits[longer as usize] else {
                    continue;
                };
                let left = quota.left(key.within(longer, now.start(longer)));
                taken.before[longer as usize] = left.map_or(0, |left| counted(limit, left));
            }
            break;
        }
        Ok(taken)
    }

    /// Counts a request only on this node, against the node's proportion of the limits.
    pub fn take_locally(
        &self,
        quota: &dyn Quota,
        local: &Counters,
        limits: &Periods<Option<f64>>,
        now: Moment,
    ) -> TakeResult {
        let shares = divided(limits, quota.nodes());
        let mut taken = local.take(self.key(), &shares, now);
        for period in Period::ALL {
            if let (Some(limit), Some(share)) = (limits[period as usize], shares[period as usize]) {
                // the rest of the limit belongs to other nodes
                taken.before[period as usize] += round_up(limit) as i64 - round_up(share) as i64;
            }
        }
        taken
    }

    /// Reverts the counts of all windows that are shorter than `limited_period`.
    fn refund(
        &self,
        quota: &dyn Quota,
        key: CounterKey,
        limits: &Periods<Option<f64>>,
        limited_period: Period,
        now: Moment,
    ) {
        for shorter in Period::ALL
            .into_iter()
            .take(limited_period as usize)
            .filter(|shorter| limits[*shorter as usize].is_some())
        {
            quota.refund(key.within(shorter, now.start(shorter)), 1);
        }
    }

    /// The count of a window, without the quota that nodes only hold. `None` if its owner doesn't
    /// respond.
    #[doc(hidden)]
    pub async fn used(&self, quota: &dyn Quota, of: (Period, f64), now: Moment) -> Option<i64> {
        let (period, limit) = of;
        let key = self.key().within(period, now.start(period));
        let window = self.window(period, limit, now);
        let count = QuotaAction::Count { since: Moment(0) };
        let asking = quota.request_for(self.client(), key, window, count, OWNER_TIMEOUT);
        match asking.await {
            QuotaOutcome::Left(left) | QuotaOutcome::UsedUp(left) => Some(counted(limit, left)),
            QuotaOutcome::Unknown | QuotaOutcome::TooManyWindows => None,
        }
    }

    /// The known count of a window; at least the limit if nothing is left. `None` if the window is
    /// only counted locally.
    pub async fn counted(
        &self,
        quota: &dyn Quota,
        of: (Period, f64),
        now: Moment,
        end: &mut Option<Instant>,
    ) -> Result<Option<i64>, OwnerTimeout> {
        let limit = round_up(of.1) as i64;
        match self
            .decide(quota, self.key(), of, QuotaAction::Check, now, end)
            .await
        {
            QuotaOutcome::Left(left) | QuotaOutcome::UsedUp(left) => {
                Ok(Some(limit.saturating_sub(left)))
            }
            QuotaOutcome::Unknown => Err(OwnerTimeout),
            QuotaOutcome::TooManyWindows => Ok(None),
        }
    }
}

/// The periods that have a limit, each with that limit.
fn limited_periods(limits: &Periods<Option<f64>>) -> impl Iterator<Item = (Period, f64)> {
    let periods = Period::ALL.into_iter();
    periods.filter_map(|period| Some((period, limits[period as usize]?)))
}

/// This node's share of limits that are counted locally.
fn divided(limits: &Periods<Option<f64>>, nodes: usize) -> Periods<Option<f64>> {
    limits.map(|limit| limit.map(|limit| proportion(limit, nodes)))
}

/// What a node allows while it counts by itself.
pub fn proportion(limit: f64, nodes: usize) -> f64 {
    (limit / nodes.max(1) as f64).floor().max(1.0)
}

#[cfg(test)]
mod tests {
    use troop_plugin::testing::{env, run};
    use troop_runtime::services::quota::QuotaFuture;

    use super::*;

    /// A node of three that has too many windows to keep, or whose owners are away.
    struct FakeQuota(QuotaOutcome);

    impl Quota for FakeQuota {
        fn attempt(&self, _: CounterKey, _: u64, _: QuotaAction, _: Moment) -> QuotaOutcome {
            QuotaOutcome::Unknown
        }

        fn request(
            &self,
            _: CounterKey,
            _: LimitWindow,
            _: QuotaAction,
            timeout: Duration,
        ) -> QuotaFuture<'_> {
            assert!(timeout <= OWNER_TIMEOUT);
            Box::pin(async { self.0 })
        }

        fn refund(&self, _: CounterKey, _: i64) {}

        fn left(&self, _: CounterKey) -> Option<i64> {
            None
        }

        fn charge(&self, _: CounterKey, _: i64) {}

        fn nodes(&self) -> usize {
            3
        }

        fn note_local_count(&self) {}
    }

    fn take(outcome: QuotaOutcome, limit: f64, times: usize) -> Result<usize, OwnerTimeout> {
        let (local, scope) = (
            Counters::default(),
            CounterScope::of("rate-limiting", &env()),
        );
        let whose = ClusterLimits {
            scope: &scope,
            identifier: &Identifier::Text("a"),
            name: "",
        };
        let limits = [None, Some(limit), None, None, None, None];
        let taken = (0..times)
            .map(|_| run(whose.take(&FakeQuota(outcome), &local, &limits, Moment(90_000))));
        let taken: Vec<TakeResult> = taken.collect::<Result<_, _>>()?;
        Ok(taken.iter().filter(|taken| taken.counted).count())
    }

    #[test]
    fn a_node_that_counts_by_itself_allows_its_part() {
        assert_eq!(take(QuotaOutcome::TooManyWindows, 30.0, 40), Ok(10));
        assert_eq!(take(QuotaOutcome::TooManyWindows, 2.0, 40), Ok(1));
        assert_eq!(take(QuotaOutcome::Unknown, 30.0, 1), Err(OwnerTimeout));
    }

    #[test]
    fn windows_have_names_of_their_own() {
        let env = env();
        let scopes =
            ["rate-limiting", "response-ratelimiting"].map(|plugin| CounterScope::of(plugin, &env));
        let identifiers = [
            Identifier::Text("a"),
            Identifier::Text("ab"),
            Identifier::Id(uuid::Uuid::nil()),
        ];
        let mut names = std::collections::HashSet::new();
        for scope in &scopes {
            for identifier in &identifiers {
                for name in ["", "b", "ab"] {
                    let whose = ClusterLimits {
                        scope,
                        identifier,
                        name,
                    };
                    for (period, at) in [
                        (Period::Minute, 0),
                        (Period::Minute, 60_000),
                        (Period::Hour, 0),
                        (Period::Month, 0),
                    ] {
                        let window = whose.window(period, 1.5, Moment(at));
                        assert!(
                            names.insert(window.name),
                            "{period:?} {identifier:?} {name}"
                        );
                        assert_eq!((window.limit, window.since), (2, Moment(at)));
                        assert!(window.until > window.since);
                        assert_eq!(
                            whose.window(period, 9.0, Moment(at + 59_999)).name,
                            window.name
                        );
                    }
                }
            }
        }
    }
}
