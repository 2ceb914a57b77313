//! Makes room in a full table. The plugin with the most windows gives way, starting with those that
//! have counted the least.

use std::collections::HashMap;

use troop_base::eviction::{self, EvictionCandidate};

use super::table::Position;
use super::{Leases, MAX_COUNTERS, MAX_WINDOWS, QuotaWindow, WindowId};

/// The windows that give way together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WindowGroup {
    Plugin(u32),
    /// Without a label, only the amount and the window's length tell plugins apart.
    Unlabeled(u64, u64),
}

impl Leases {
    /// Sets the maximum number of counters. Leases and ledgers take far more memory, so they have
    /// a lower maximum, which grows in proportion beyond the default.
    pub fn set_max_counters(&mut self, max: usize) {
        self.max_counters = max.max(1);
        let in_proportion = max.saturating_mul(MAX_WINDOWS) / MAX_COUNTERS;
        self.max_windows = in_proportion.max(MAX_WINDOWS).min(self.max_counters);
    }

    fn candidate(
        &self,
        window: &QuotaWindow,
        weight: i64,
    ) -> EvictionCandidate<WindowId, WindowGroup> {
        let group = match self.placement.labels.get(&window.id) {
            Some(label) => WindowGroup::Plugin(label.group),
            None => WindowGroup::Unlabeled(window.limit, window.end.saturating_sub(window.start)),
        };
        EvictionCandidate {
            key: window.id,
            group,
            weight,
        }
    }

    /// Drops some of the counters of slow clients, unless enough room was found in other ways.
    pub(super) fn evict_counters(&mut self) {
        // With less room than this, the table would have to be searched again too soon.
        if self.counters.len() + self.max_counters / 64 < self.max_counters {
            return;
        }

        let excess = eviction::excess(self.counters.len(), self.max_counters);
        let dropped = self.counters.evict(excess);
        self.stats.overflow += dropped.len() as u64;
        tracing::warn!(
            dropped = dropped.len(),
            cluster_max_counters = self.max_counters,
            "too many rate-limit counters; dropping the least used"
        );

        self.changed_all(dropped);
        self.limit_unsaved();
    }

    /// Drops some of the windows that this node uses. Their owners still have their counts.
    pub(super) fn evict_leases(&mut self, now: u64) {
        self.sweep(|window| window.is_over(now));

        let idle = self.held.values().filter(|lease| lease.waiting.is_empty());
        let candidates = idle.map(|lease| match lease.request {
            Some(_) => self.candidate(&lease.window, i64::MAX),
            None => self.candidate(&lease.window, lease.used()),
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
            self.candidate(&ledger.window, weight)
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

    /// Counts and logs the windows that were dropped, and plans to delete them from the disk.
    fn finish_eviction(&mut self, windows: &[QuotaWindow]) {
        self.stats.overflow += windows.len() as u64;
        self.changed_all(windows.iter().map(Position::of));
        self.limit_unsaved();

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
