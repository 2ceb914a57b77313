//! On a follower: decides the requests that no member has decided.
//!
//! What is left of a limit is divided among all nodes that proxy. What this node allows of its
//! share becomes a charge, so a member adds it to the shared count later.

use std::collections::HashMap;
use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::sync::Notify;
use troop_runtime::services::counters::{CounterKey, Moment};
use troop_runtime::services::quota::{LimitWindow, Quota, QuotaAction, QuotaFuture, QuotaOutcome};

use super::messages::{MAX_BATCH, MAX_COST, NamedWindow};
use super::now;
use super::used::{MAX_WINDOWS, UsedQuotas};
use super::windows::{KnownWindow, KnownWindows};

/// The cost for a window. It can be negative.
pub(super) type Charge = (NamedWindow, i64);

/// The costs that no member has got yet.
pub(super) struct WaitingCharges {
    by_name: Mutex<HashMap<u128, Charge>>,
    /// Wakes the task that sends them.
    pub added: Notify,
    pub lost: IntCounter,
}

impl WaitingCharges {
    pub fn add(&self, window: NamedWindow, cost: i64) {
        self.put_back(window, cost);
        self.added.notify_one();
    }

    /// Adds a charge that can wait for the next attempt.
    pub fn put_back(&self, window: NamedWindow, cost: i64) {
        let mut waiting = self.by_name.lock();
        if waiting.len() >= MAX_WINDOWS && !waiting.contains_key(&window.name) {
            return self.lost.inc();
        }

        let (_, sum) = waiting.entry(window.name).or_insert((window, 0));
        *sum = sum.saturating_add(cost).clamp(-MAX_COST, MAX_COST);
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.lock().is_empty()
    }

    pub fn all(&self) -> Vec<Charge> {
        self.by_name.lock().values().copied().collect()
    }

    /// Removes and returns up to `max` charges.
    pub fn take(&self, max: usize) -> Vec<Charge> {
        let mut waiting = self.by_name.lock();
        let taken = waiting.extract_if(|_, _| true).take(max);
        let taken = taken.map(|(_, charge)| charge).collect();

        if waiting.is_empty() {
            waiting.shrink_to(MAX_BATCH);
        } else {
            self.added.notify_one();
        }
        taken
    }
}

/// This follower's share of all limits.
pub(super) struct LocalShare {
    pub used: Mutex<UsedQuotas>,
    pub charges: WaitingCharges,
    /// The number of nodes that proxy, as it was last known.
    pub nodes: AtomicUsize,
    /// The windows that were decided here, with what is left of the share.
    windows: KnownWindows,
}

impl LocalShare {
    pub fn new(
        used: UsedQuotas,
        charges: Vec<Charge>,
        nodes: usize,
        lost_costs: IntCounter,
    ) -> Self {
        let charges = charges.into_iter().map(|charge| (charge.0.name, charge));

        Self {
            used: Mutex::new(used),
            charges: WaitingCharges {
                by_name: Mutex::new(charges.collect()),
                added: Notify::new(),
                lost: lost_costs,
            },
            nodes: AtomicUsize::new(nodes),
            windows: KnownWindows::default(),
        }
    }

    /// What is left of the whole limit at most.
    pub fn rest(&self, window: &NamedWindow) -> i64 {
        let (used, alone) = self.used.lock().used(window);
        window.whole().saturating_sub(used.saturating_add(alone))
    }

    pub fn drop_ended(&self) {
        let Moment(now) = now();
        self.used.lock().drop_ended(now);
        let mut charges = self.charges.by_name.lock();
        charges.retain(|_, (window, _)| window.until > now);
    }

    fn decide(&self, key: CounterKey, window: NamedWindow, action: QuotaAction) -> QuotaOutcome {
        let (asked_at, nodes) = (now(), self.nodes().max(1) as i64);
        let mut table = self.used.lock();
        let (used, alone) = table.used(&window);

        // A sliding limit subtracts the previous window from the share, so only this node's part of
        // that window counts.
        let rest = window.whole().saturating_sub(used);
        let share = match action {
            QuotaAction::Count { .. } => window.whole().saturating_sub(used / nodes),
            _ => (rest / nodes).max(rest.min(1)),
        };

        let mut left = share.saturating_sub(alone);
        let is_allowed = left >= action.needed();
        if let (true, QuotaAction::Spend(cost)) = (is_allowed, action) {
            left -= cost;
            table.add_alone(window, cost, asked_at.0);
            self.charges.add(window, cost);
        }
        drop(table);

        tracing::debug!(?action, is_allowed, rest, left, "decided a limit alone");
        self.windows
            .set(key, KnownWindow::new(window, left, asked_at));
        if is_allowed {
            QuotaOutcome::Left(left)
        } else {
            QuotaOutcome::UsedUp(left)
        }
    }
}

impl Quota for LocalShare {
    fn attempt(&self, _: CounterKey, _: u64, _: QuotaAction, _: Moment) -> QuotaOutcome {
        QuotaOutcome::Unknown
    }

    fn request(
        &self,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        _: Duration,
    ) -> QuotaFuture<'_> {
        let window = NamedWindow::new(window, key.group(), None);
        Box::pin(ready(self.decide(key, window, action)))
    }

    fn request_for(
        &self,
        client: u32,
        key: CounterKey,
        window: LimitWindow,
        action: QuotaAction,
        _: Duration,
    ) -> QuotaFuture<'_> {
        let window = NamedWindow::new(window, key.group(), Some(client));
        Box::pin(ready(self.decide(key, window, action)))
    }

    fn refund(&self, key: CounterKey, cost: i64) {
        self.charge(key, cost.saturating_neg());
    }

    fn left(&self, key: CounterKey) -> Option<i64> {
        self.windows.get(key).map(|known| known.left)
    }

    fn charge(&self, key: CounterKey, cost: i64) {
        let Some(KnownWindow { window, .. }) = self.windows.charge(key, cost) else {
            return self.charges.lost.inc();
        };

        self.used.lock().add_alone(window, cost, now().0);
        self.charges.add(window, cost);
    }

    fn nodes(&self) -> usize {
        self.nodes.load(Ordering::Relaxed)
    }

    fn note_local_count(&self) {}
}
