//! How a ledger's rows are sent and stored once it has folded those of former members.
//!
//! Each node folds rows by itself, so one copy of a ledger may have a row that another has folded.
//! Their folded amounts can't be compared, but the sums of the whole window can: these only
//! increase, and folding doesn't change them. So a copy carries those sums.
//!
//! They travel as rows with reserved IDs. No node has such an ID, because these aren't valid UUIDs.

use super::QuotaTotals;
use crate::id::NodeId;

/// These two rows each have one of the sums in both fields, so they add nothing to a sum of rows.
const SUM_GRANTED: NodeId = NodeId(u128::MAX - 1);
const SUM_RETURNED: NodeId = NodeId(u128::MAX - 2);
/// This row has the folded amount. With it, the rows add up to the count.
const FOLDED: NodeId = NodeId(u128::MAX - 3);
/// This row has what owners have counted without leases. It isn't part of the sums.
pub(super) const COUNTED: NodeId = NodeId(u128::MAX - 4);

pub(super) const RESERVED_IDS: [NodeId; 4] = [SUM_GRANTED, SUM_RETURNED, FOLDED, COUNTED];

/// Adds or raises the row of what was counted without leases.
pub(super) fn add_counted(rows: &mut Vec<(NodeId, QuotaTotals)>, counted: QuotaTotals) {
    let counted = take_counted(rows).at_least(counted);
    if counted != QuotaTotals::default() {
        rows.insert(0, (COUNTED, counted));
    }
}

/// Removes that row, and returns its totals.
pub(super) fn take_counted(rows: &mut Vec<(NodeId, QuotaTotals)>) -> QuotaTotals {
    let at = rows.iter().position(|(node, _)| *node == COUNTED);
    at.map_or_else(QuotaTotals::default, |at| rows.remove(at).1)
}

fn sum_of(rows: &[(NodeId, QuotaTotals)]) -> QuotaTotals {
    let totals = rows.iter().map(|(_, totals)| *totals);
    totals.fold(QuotaTotals::default(), QuotaTotals::plus)
}

/// Adds the reserved rows to those of the nodes, if anything was folded.
pub(super) fn add_sum(rows: &mut Vec<(NodeId, QuotaTotals)>, folded: QuotaTotals) {
    if folded == QuotaTotals::default() {
        return;
    }

    let sum = sum_of(rows).plus(folded);
    let neutral = |amount| QuotaTotals {
        granted: amount,
        returned: amount,
    };

    let reserved = [
        (SUM_GRANTED, neutral(sum.granted)),
        (SUM_RETURNED, neutral(sum.returned)),
        (FOLDED, folded),
    ];
    rows.splice(..0, reserved);
}

/// Removes the reserved rows, and returns the sum of the whole window.
pub(super) fn take_sum(rows: &mut Vec<(NodeId, QuotaTotals)>) -> QuotaTotals {
    let amount_of = |id| {
        let row = rows.iter().find(|(node, _)| *node == id);
        row.map(|(_, totals)| totals.granted)
    };
    let stated = match (amount_of(SUM_GRANTED), amount_of(SUM_RETURNED)) {
        (Some(granted), Some(returned)) => QuotaTotals { granted, returned },
        _ => QuotaTotals::default(),
    };

    rows.retain(|(node, _)| !RESERVED_IDS.contains(node));
    stated.at_least(sum_of(rows))
}
