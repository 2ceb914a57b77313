//! Returns unused quota when the node stops, so that it does not count as used.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::{
    LeaseAction, LeaseMessage, Leases, MAX_TOTALS, WindowId, WindowTotals, others,
    owner_and_successor,
};
use crate::id::NodeId;

impl Leases {
    /// Stops using, granting and accepting quota, and returns the unused part.
    pub fn leave(&mut self, now: u64) -> Vec<LeaseAction> {
        self.leaving = Some(HashSet::new());
        self.requested.clear();
        // also notify nodes that own none of its windows
        for node in others(&self.live, self.node).collect::<Vec<_>>() {
            self.send_leave(node, Vec::new());
        }
        self.return_quota(self.known_windows(), now);
        std::mem::take(&mut self.actions)
    }

    /// Whether all returned quota was confirmed.
    pub fn has_left(&self) -> bool {
        self.leaving.as_ref().is_some_and(HashSet::is_empty)
    }

    fn known_windows(&self) -> HashSet<WindowId> {
        self.held
            .keys()
            .chain(self.ledgers.keys())
            .copied()
            .collect()
    }

    /// The other live nodes that aren't stopping.
    pub(super) fn staying(&self) -> BTreeSet<NodeId> {
        let others = others(&self.live, self.node);
        others
            .filter(|node| !self.departed.contains_key(node))
            .collect()
    }

    /// Returns quota again if it went to a node that is stopping too. `before` are the nodes that
    /// were [`staying`](Self::staying).
    pub(super) fn redirect_returns(&mut self, before: &BTreeSet<NodeId>, now: u64) {
        let staying = self.staying();
        if self.leaving.is_some() && !staying.is_empty() && staying != *before {
            let mut windows = self.known_windows();
            windows.retain(|id| {
                let place = self.placement.place(*id);
                owner_and_successor(place, before).0 != owner_and_successor(place, &staying).0
            });
            self.return_quota(windows, now);
        }
    }

    /// Gives up the unused quota of a window, and returns all totals that this node knows.
    fn final_totals(&mut self, id: WindowId) -> Option<WindowTotals> {
        let owned = self.owners(id).0 == Some(self.node);
        let ledger = self.ledgers.get(&id);
        let Some(lease) = self.held.get_mut(&id) else {
            return ledger.map(|ledger| (ledger.window, ledger.rows()));
        };
        lease.request = None;
        lease.refund();
        if let Some(ledger) = ledger.filter(|_| owned) {
            // without a portion that it granted to itself, but that was not confirmed
            let own = ledger.row(self.node).filter(|_| lease.unreported.is_none());
            let unconfirmed = own.map_or(0, |own| own.granted.saturating_sub(lease.totals.granted));
            lease.totals.granted = lease.totals.granted.saturating_add(unconfirmed);
            lease.totals.returned = lease.totals.returned.saturating_add(unconfirmed);
        }

        let rows = match ledger {
            Some(ledger) => ledger.rows_with(self.node, lease.totals),
            None => vec![(self.node, lease.totals)],
        };
        let window = lease.window;
        self.changed(&window);
        Some((window, rows))
    }

    /// Returns quota to the next owners of these windows.
    pub(super) fn return_quota(&mut self, windows: impl IntoIterator<Item = WindowId>, now: u64) {
        let mut next = self.staying();
        if next.is_empty() {
            // all nodes are stopping, and save the totals for their next start
            next.extend(others(&self.live, self.node));
        }
        let mut returned: HashMap<NodeId, Vec<WindowTotals>> = HashMap::new();
        for id in windows {
            if let Some((window, rows)) = self.final_totals(id)
                && !window.is_over(now)
                && let Some(to) = owner_and_successor(self.placement.place(id), &next).0
            {
                returned.entry(to).or_default().push((window, rows));
            }
        }
        for (to, windows) in returned {
            for windows in windows.chunks(MAX_TOTALS) {
                self.send_leave(to, windows.to_vec());
            }
        }
    }

    pub(super) fn send_leave(&mut self, to: NodeId, windows: Vec<WindowTotals>) {
        self.numbers += 1;
        self.leaving.get_or_insert_default().insert(self.numbers);
        self.actions.push(LeaseAction::Send {
            to,
            message: LeaseMessage::Leave {
                number: self.numbers,
                windows,
            },
        });
    }

    pub(super) fn handle_leave_ack(&mut self, number: u64) {
        if let Some(leaving) = &mut self.leaving {
            leaving.remove(&number);
        }
    }
}
