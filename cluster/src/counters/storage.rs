//! Stores the counts of long windows, so that limits survive a restart of all nodes.
//!
//! A stored window has three parts, of which version 0.2.0 only has the first:
//!
//! 1. The window, and rows with what was leased to each node. Leases ended with version 0.4.0.
//! 2. Its group and its client, which is 0 if that isn't known.
//! 3. Its count.

use troop_ratelimit::Window;

use super::CounterNode;
use super::count::{Count, Totals};
use super::messages::{append, take};
use super::table::{CounterCopy, Position};
use crate::id::NodeId;

/// Rows with these IDs have the sums of all leases of a window, including those without a row.
const SUM_LEASED: NodeId = NodeId(u128::MAX - 1);
const SUM_RETURNED: NodeId = NodeId(u128::MAX - 2);
/// The row with this ID repeats the totals of the count.
const COUNTED: NodeId = NodeId(u128::MAX - 4);

/// A window's ID, limit, start and end, and its rows.
type StoredLeases = ((u128, u64, u64, u64), Vec<(NodeId, Totals)>);

/// The end of a window, its ID, and what to store for it. Without bytes, it is deleted.
pub type StoredWindow = (u64, u128, Vec<u8>);

/// The disk of a node. Its methods may block.
pub trait CounterDisk: Send + Sync {
    /// Passes each stored window to `restore`. Returns whether the last save was `complete`.
    fn load(&self, restore: &mut dyn FnMut(&[u8])) -> std::io::Result<bool>;

    /// Replaces these windows, and deletes those that ended before `now`. `complete` says that the
    /// node is stopping, and has nothing more to save.
    fn save(&self, windows: &[StoredWindow], now: u64, complete: bool) -> std::io::Result<()>;
}

/// Windows that were taken for storing, in case that fails.
#[derive(Debug)]
pub struct TakenWindows(Vec<Position>);

fn encode(CounterCopy { window, count }: CounterCopy) -> Vec<u8> {
    let head = (window.id, window.limit, window.start, window.end);
    let leases: StoredLeases = (head, vec![(COUNTED, count.totals())]);

    let mut bytes = Vec::new();
    let label = (window.group, window.client.unwrap_or(0));
    append(&(leases, label, count), &mut bytes);
    bytes
}

fn decode(mut bytes: &[u8]) -> Option<CounterCopy> {
    let ((id, limit, start, end), mut rows): StoredLeases = take(&mut bytes)?;
    let rest: Option<((u32, u32), Count)> = take(&mut bytes);
    if rest.is_some() {
        rows.retain(|(node, _)| *node != COUNTED);
    }
    let ((group, client), mut count) = rest.unwrap_or_default();

    // What was leased and not returned counts as used. The two rows with sums have them in both
    // fields, and the other rows add up to the same.
    rows.retain(|(node, _)| ![SUM_LEASED, SUM_RETURNED].contains(node));
    let leases = rows.into_iter().map(|(_, totals)| totals);
    count.add_leases(leases.fold(Totals::default(), Totals::plus));

    let window = Window {
        id,
        group,
        client: Some(client).filter(|client| *client != 0),
        limit,
        start,
        end,
    };
    Some(CounterCopy { window, count })
}

impl CounterNode {
    /// Restores a stored window. Returns false if it has another format.
    pub fn restore(&mut self, bytes: &[u8], now: u64) -> bool {
        let Some(CounterCopy { window, count }) = decode(bytes) else {
            return false;
        };

        if window.end > now && count != Count::default() {
            self.events.overflow += self.table.evict_if_crowded(self.table.max_len);
            self.table.entry(&window, self.epoch).count.merge(&count);
            self.table.unsaved.remove(&Position::of(&window));
        }
        true
    }

    /// Whether there are changes to store.
    pub fn has_unsaved(&self) -> bool {
        !self.table.unsaved.is_empty()
    }

    /// Takes up to `max` changed windows. They are neighbors on the disk, and the next call
    /// continues after them.
    pub fn take_unsaved(&mut self, max: usize, now: u64) -> (Vec<StoredWindow>, TakenWindows) {
        let taken = self.table.take_unsaved(max, now);
        let stored = taken.iter().map(|at| {
            let copy = self.table.get(*at).map(|counter| counter.copy(*at));
            let used = copy.filter(|copy| copy.count != Count::default());
            (at.end, at.id, used.map(encode).unwrap_or_default())
        });
        (stored.collect(), TakenWindows(taken))
    }

    /// Marks these windows as changed again, because storing them has failed.
    pub fn restore_unsaved(&mut self, taken: TakenWindows) {
        self.table.unsaved.extend(taken.0);
    }
}
