//! Makes room in a full table. The limit with the most windows gives way, starting with those that
//! have counted the least.

use std::collections::HashMap;

use troop_base::eviction::{self, EvictionCandidate};

use super::{Leases, QuotaWindow, WindowId};

/// Neither messages nor stored counters name a plugin, so limits are told apart by their amount and
/// by the length of their windows.
fn candidate(window: &QuotaWindow, weight: i64) -> EvictionCandidate<WindowId, (u64, u64)> {
    EvictionCandidate {
        key: window.id,
        group: (window.limit, window.end.saturating_sub(window.start)),
        weight,
    }
}

impl Leases {
    /// Drops some of the windows that this node uses. Their owners still have their counts.
    pub(super) fn evict_leases(&mut self, now: u64) {
        self.sweep(|window| window.is_over(now));

        let idle = self.held.values().filter(|lease| lease.waiting.is_empty());
        let candidates = idle.map(|lease| match lease.request {
            Some(_) => candidate(&lease.window, i64::MAX),
            None => candidate(&lease.window, lease.used()),
        });
        let excess = eviction::excess(self.held.len(), self.max_windows);
        let chosen = eviction::choose(candidates, excess);

        // Quota that isn't returned would count as used. The initial share stays counted, because
        // the node takes it again if the client comes back.
        for id in &chosen {
            if let Some(lease) = self.held.get_mut(id) {
                let before = lease.totals;
                lease.refund_above(lease.window.initial_share(self.members.len()));
                if lease.totals != before {
                    self.to_report.insert(*id);
                }
            }
        }
        self.report_all_totals(now);

        let dropped = chosen.iter().filter_map(|id| self.held.remove(id));
        let windows = Vec::from_iter(dropped.map(|lease| lease.window));
        self.finish_eviction(&windows);
    }

    /// Drops some of the counts that this node has as an owner or a successor.
    pub(super) fn evict_ledgers(&mut self, now: u64) {
        self.sweep(|window| window.is_over(now));

        let candidates = self.ledgers.values().map(|ledger| {
            let weight = match ledger.requests.is_empty() {
                true => ledger.outstanding(&self.members),
                false => i64::MAX,
            };
            candidate(&ledger.window, weight)
        });
        let excess = eviction::excess(self.ledgers.len(), self.max_windows);
        let chosen = eviction::choose(candidates, excess);
        if !chosen.is_empty() {
            self.evicted_at = now;
        }

        let dropped = chosen.iter().filter_map(|id| self.ledgers.remove(id));
        let windows = Vec::from_iter(dropped.map(|ledger| ledger.window));
        self.finish_eviction(&windows);
    }

    /// Counts and logs the windows that were dropped, and no longer plans to store them.
    fn finish_eviction(&mut self, windows: &[QuotaWindow]) {
        self.stats.overflow += windows.len() as u64;
        self.unsaved
            .retain(|id| self.held.contains_key(id) || self.ledgers.contains_key(id));

        let mut by_limit = HashMap::<u64, usize>::new();
        for window in windows {
            *by_limit.entry(window.limit).or_default() += 1;
        }
        if let Some((limit, dropped)) = by_limit.into_iter().max_by_key(|(_, dropped)| *dropped) {
            tracing::warn!(
                limit,
                dropped,
                "too many rate-limit counters; dropping the least used"
            );
        }
    }
}
