//! Stores the quota of long windows, so that limits survive a restart of all nodes.

use super::{Leases, QuotaWindow, WindowId, WindowTotals};

/// Minimum length of stored windows, in milliseconds. Shorter ones end soon after a restart.
const MIN_STORED: u64 = 3_600_000;

/// Encodes the totals of a window for storage.
pub fn encode_totals(totals: &WindowTotals) -> Vec<u8> {
    bincode::encode_to_vec(totals, bincode::config::standard())
        .expect("encoding into a vector cannot fail")
}

/// Decodes stored totals; `None` if they have another format.
pub fn decode_totals(bytes: &[u8]) -> Option<WindowTotals> {
    let config = bincode::config::standard().with_limit::<{ 64 * 1024 }>();
    bincode::decode_from_slice(bytes, config)
        .ok()
        .map(|(totals, _)| totals)
}

impl Leases {
    /// Restores stored totals. `complete` is true if the node had stopped normally and stored all
    /// of them.
    pub fn restore(&mut self, totals: Vec<WindowTotals>, complete: bool, now: u64) {
        for (window, rows) in totals {
            self.update_totals(window, rows, now);
        }
        self.unsaved.clear();
        self.fully_restored = complete;
    }

    /// Marks a window as changed.
    pub(super) fn changed(&mut self, window: &QuotaWindow) {
        if window.end.saturating_sub(window.start) >= MIN_STORED {
            self.unsaved.insert(window.id);
        }
    }

    /// Whether there are changes to store.
    pub fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Takes the totals of changed windows, at most `max`. Quota that this node still holds counts
    /// as used, because requests can use it before the node crashes.
    pub fn take_unsaved(&mut self, max: usize, now: u64) -> Vec<WindowTotals> {
        let mut unsaved = std::mem::take(&mut self.unsaved).into_iter();
        let taken: Vec<WindowId> = unsaved.by_ref().take(max).collect();
        self.unsaved.extend(unsaved);
        taken
            .into_iter()
            .filter_map(|id| self.totals_of(id))
            .filter(|(window, _)| !window.is_over(now))
            .collect()
    }

    /// Marks these windows as changed again, because storing them has failed.
    pub fn restore_unsaved(&mut self, totals: &[WindowTotals]) {
        self.unsaved
            .extend(totals.iter().map(|(window, _)| window.id));
    }

    fn totals_of(&self, id: WindowId) -> Option<WindowTotals> {
        let ledger = self.ledgers.get(&id);
        let Some(lease) = self.held.get(&id) else {
            return ledger.map(|ledger| (ledger.window, ledger.rows()));
        };

        let own = lease.totals.plus(lease.unreported.unwrap_or_default());
        let rows = match ledger {
            Some(ledger) => ledger.rows_with(self.node, own),
            None => vec![(self.node, own)],
        };
        Some((lease.window, rows))
    }
}
