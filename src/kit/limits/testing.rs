//! For tests of rate-limiting plugins.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::services::counters::{CounterKey, Moment};
use crate::services::quota::{LimitWindow, Quota, QuotaAction, QuotaFuture, QuotaOutcome};

/// The counters of a cluster whose nodes reserve nothing.
#[derive(Default)]
pub struct ExactQuota(Mutex<HashMap<CounterKey, i64>>);

impl Quota for ExactQuota {
    fn attempt(&self, key: CounterKey, limit: u64, action: QuotaAction, _: Moment) -> QuotaOutcome {
        let mut counts = self.0.lock();
        let count = counts.entry(key).or_default();
        let left = limit as i64 - *count;
        match action {
            _ if left <= 0 => QuotaOutcome::UsedUp(left),
            QuotaAction::Check | QuotaAction::Count { .. } => QuotaOutcome::Left(left),
            QuotaAction::Spend => {
                *count += 1;
                QuotaOutcome::Left(left - 1)
            }
        }
    }

    fn request(
        &self,
        _: CounterKey,
        _: LimitWindow,
        _: QuotaAction,
        _: Duration,
    ) -> QuotaFuture<'_> {
        unreachable!("all windows are known")
    }

    fn refund(&self, key: CounterKey) {
        self.charge(key, -1);
    }

    fn left(&self, _: CounterKey) -> Option<i64> {
        None
    }

    fn charge(&self, key: CounterKey, cost: i64) {
        *self.0.lock().entry(key).or_default() += cost;
    }

    fn nodes(&self) -> usize {
        2
    }

    fn note_local_count(&self) {}
}
