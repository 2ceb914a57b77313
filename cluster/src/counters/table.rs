//! The counters that a node owns or keeps a copy of, which take about 120 bytes each.
//!
//! They are kept in trees, which grow without a pause and can be walked in steps. Windows of the
//! same time share a tree, so ended ones are dropped without a search.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Bound::{Excluded, Unbounded};

use bincode::{Decode, Encode};
use troop_base::eviction;
use troop_ratelimit::Window;

use super::count::Count;

/// How long a window is remembered after its end, in milliseconds, because clocks differ.
pub(super) const WINDOW_GRACE: u64 = 1_000;

/// Identifies a counter. Positions have the order in which the table is walked and stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub end: u64,
    pub start: u64,
    pub id: u128,
}

impl Position {
    pub fn of(window: &Window) -> Self {
        Self {
            end: window.end,
            start: window.start,
            id: window.id,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Counter {
    limit: u64,
    group: u32,
    pub client: Option<u32>,
    pub count: Count,
    /// A hash of the connections to the nodes that have got the current count.
    pub shared_with: u32,
    /// The following fields were set in this epoch, and mean nothing in a later one.
    pub epoch: u32,
    /// Whether all nodes that might know more have been asked.
    pub is_checked: bool,
    /// Whether the rest was divided, and at which count. An `Option` would take more memory.
    is_divided: bool,
    divided_at: i64,
}

impl Counter {
    pub fn window(&self, at: Position) -> Window {
        Window {
            id: at.id,
            group: self.group,
            client: self.client,
            limit: self.limit,
            start: at.start,
            end: at.end,
        }
    }

    pub fn copy(&self, at: Position) -> CounterCopy {
        CounterCopy {
            window: self.window(at),
            count: self.count.clone(),
        }
    }

    /// What was used when this was first called in the current epoch.
    pub fn used_before_outage(&mut self) -> i64 {
        if !std::mem::replace(&mut self.is_divided, true) {
            self.divided_at = self.count.used();
        }
        self.divided_at
    }
}

/// A counter as it is sent to another node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct CounterCopy {
    pub window: Window,
    pub count: Count,
}

#[derive(Debug, Default)]
pub(super) struct CounterTable {
    /// The key is the end and the start of the windows.
    spans: BTreeMap<(u64, u64), BTreeMap<u128, Counter>>,
    len: usize,
    pub max_len: usize,
    /// The long windows with changes that are not stored yet.
    pub unsaved: BTreeSet<Position>,
    last_saved: Position,
}

impl CounterTable {
    pub fn new(max_len: usize) -> Self {
        Self {
            max_len,
            ..Self::default()
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Copies for all nodes must not crowd out the counts that only two nodes have.
    pub fn has_room_to_announce(&self) -> bool {
        self.len < self.max_len / 8
    }

    pub fn get(&self, at: Position) -> Option<&Counter> {
        self.spans.get(&(at.end, at.start))?.get(&at.id)
    }

    pub fn copy(&self, window: &Window) -> Option<CounterCopy> {
        let at = Position::of(window);
        self.get(at).map(|counter| counter.copy(at))
    }

    /// What was counted in this window, which is nothing if it has no counter.
    pub fn used(&self, window: &Window) -> i64 {
        let counter = self.get(Position::of(window));
        counter.map_or(0, |counter| counter.count.used())
    }

    pub fn is_checked(&self, window: &Window, epoch: u32) -> bool {
        let counter = self.get(Position::of(window));
        counter.is_some_and(|counter| counter.epoch == epoch && counter.is_checked)
    }

    /// Finds or creates a counter that is about to change.
    pub fn entry(&mut self, window: &Window, epoch: u32) -> &mut Counter {
        if window.is_long() {
            self.unsaved.insert(Position::of(window));
        }

        let span = self.spans.entry((window.end, window.start)).or_default();
        let counter = span.entry(window.id).or_insert_with(|| {
            self.len += 1;
            Counter::default()
        });

        counter.limit = window.limit;
        if window.client.is_some() || counter.client.is_none() {
            (counter.group, counter.client) = (window.group, window.client);
        }
        if counter.epoch != epoch {
            (counter.epoch, counter.is_checked, counter.is_divided) = (epoch, false, false);
        }
        counter
    }

    /// Takes up to `max` changed windows, beginning after those of the last call.
    pub fn take_unsaved(&mut self, max: usize, now: u64) -> Vec<Position> {
        let first_current = Position {
            end: now,
            ..Position::default()
        };
        self.unsaved = self.unsaved.split_off(&first_current);

        let following = self.unsaved.range((Excluded(self.last_saved), Unbounded));
        let in_turn = following.chain(self.unsaved.range(..=self.last_saved));
        let taken: Vec<Position> = in_turn.take(max).copied().collect();
        for at in &taken {
            self.unsaved.remove(at);
            self.last_saved = *at;
        }
        taken
    }

    /// The counters that follow this position.
    pub fn after(&mut self, last: Position) -> impl Iterator<Item = (Position, &mut Counter)> {
        let spans = self.spans.range_mut((last.end, last.start)..);
        spans.flat_map(move |(&(end, start), counters)| {
            let from = if (end, start) == (last.end, last.start) {
                Excluded(last.id)
            } else {
                Unbounded
            };
            let following = counters.range_mut((from, Unbounded));
            following.map(move |(&id, counter)| (Position { end, start, id }, counter))
        })
    }

    pub fn drop_ended(&mut self, now: u64) {
        while let Some(span) = self.spans.first_entry()
            && span.key().0.saturating_add(WINDOW_GRACE) < now
        {
            self.len -= span.remove().len();
        }
    }

    /// Drops the chosen counters, also from the disk. Returns their number.
    pub fn drop_if(&mut self, mut is_chosen: impl FnMut(&Counter) -> bool) -> u64 {
        let before = self.len;
        for (&(end, start), counters) in &mut self.spans {
            for (id, counter) in counters.extract_if(.., |_, counter| is_chosen(counter)) {
                self.len -= 1;

                // A flood must not grow the list of changes faster than it is stored. A dropped
                // window then stays on the disk until it ends.
                let at = Position { end, start, id };
                if counter.window(at).is_long() && self.unsaved.len() < self.max_len {
                    self.unsaved.insert(at);
                } else {
                    self.unsaved.remove(&at);
                }
            }
        }
        (before - self.len) as u64
    }

    /// Frees a part of the table if it has this many counters. Returns how many were evicted.
    ///
    /// It follows the rule of [`troop_base::eviction`], but works with numbers of counters, because
    /// a sorted list of them would take half as much memory as the table.
    pub fn evict_if_crowded(&mut self, crowded_at: usize) -> u64 {
        if self.len < crowded_at {
            return 0;
        }

        let excess = eviction::excess(self.len, self.max_len);
        tracing::warn!(
            dropped = excess,
            cluster_max_counters = self.max_len,
            "too many rate-limit counters; dropping the least used"
        );

        let kind = |counter: &Counter| (counter.group, counter.count.used());
        let mut kinds = BTreeMap::<(u32, i64), usize>::new();
        for counter in self.spans.values().flat_map(BTreeMap::values) {
            *kinds.entry(kind(counter)).or_default() += 1;
        }

        let mut sizes = BTreeMap::<u32, usize>::new();
        for ((group, _), number) in &kinds {
            *sizes.entry(*group).or_default() += number;
        }

        // Each counter to drop is charged to the group that is then the largest.
        let mut largest: BinaryHeap<(usize, u32)> =
            sizes.iter().map(|(group, size)| (*size, *group)).collect();
        let mut losses = BTreeMap::<u32, usize>::new();
        for _ in 0..excess.min(self.len) {
            if let Some(mut top) = largest.peek_mut() {
                top.0 -= 1;
                *losses.entry(top.1).or_default() += 1;
            }
        }

        // The kinds of a group are sorted by their counts, so its loss goes to the lowest ones.
        for ((group, _), number) in &mut kinds {
            let loss = losses.entry(*group).or_default();
            *number = (*number).min(*loss);
            *loss -= *number;
        }

        self.drop_if(|counter| {
            let to_drop = kinds.entry(kind(counter)).or_default();
            std::mem::replace(to_drop, to_drop.saturating_sub(1)) > 0
        })
    }
}
