//! How much clients have used of their limits, as far as this node has heard.
//!
//! In an outage, a node divides what is left according to this table. A member has a second one,
//! from which it tells its followers about the clients that other followers serve.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use troop_base::eviction::{self, EvictionCandidate};

use crate::Window;

/// A count is news when the rest of its limit has changed by one part in this many. So most clients
/// need no entry, a window is announced a few hundred times at most, and a small rest is exact.
const PRECISION: i64 = 32;
/// The maximum number of windows that are searched for one page.
const MAX_SEARCHED: usize = 4_096;
/// How often the windows that have ended are dropped, in milliseconds.
const SWEEP_INTERVAL: u64 = 60_000;

/// How much all nodes had used of a window. Followers save it as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct KnownCount {
    pub window: Window,
    pub used: i64,
    /// When that was, in milliseconds since the Unix epoch.
    pub at: u64,
}

#[derive(Clone, Copy)]
struct TableEntry {
    count: KnownCount,
    /// What this node has allowed by itself since then, if it has had to decide alone.
    alone: Option<i64>,
    /// The count that was last reported as news.
    announced: i64,
}

impl TableEntry {
    fn total(&self) -> i64 {
        self.count.used.saturating_add(self.alone.unwrap_or(0))
    }

    /// Returns whether the count has changed noticeably since this last returned true.
    fn take_news(&mut self) -> bool {
        let limit = self.count.window.rest(0);
        let used = self.count.used.clamp(0, limit);
        let change = (used - self.announced).abs();

        let is_news = change > 0 && change.saturating_mul(PRECISION) >= limit - self.announced;
        if is_news {
            self.announced = used;
        }
        is_news
    }
}

#[derive(Default)]
pub struct KnownCounts {
    entries: BTreeMap<u128, TableEntry>,
    /// Whether a long window has changed since [`Self::take_changed`] was called.
    has_changed: bool,
    swept_at: u64,
}

impl KnownCounts {
    /// The maximum number of windows in a table.
    pub const MAX_WINDOWS: usize = 65_536;

    /// What all nodes were last known to have used, and what this one has allowed alone since.
    pub fn used(&self, window: &Window) -> (i64, i64) {
        let entry = self.entries.get(&window.id);
        entry.map_or((0, 0), |entry| (entry.count.used, entry.alone.unwrap_or(0)))
    }

    /// Whether this node has decided a request alone since it last got the count of this window.
    pub fn is_decided_alone(&self, window: &Window) -> bool {
        let entry = self.entries.get(&window.id);
        entry.is_some_and(|entry| entry.alone.is_some())
    }

    pub fn get(&self, id: u128) -> Option<KnownCount> {
        self.entries.get(&id).map(|entry| entry.count)
    }

    /// Notes a count, unless a higher and later one is known. Returns whether it is news.
    pub fn note(&mut self, count: KnownCount) -> bool {
        let (mut entry, is_known) = self.entry(count.window);
        if entry.total() > count.used && entry.count.at > count.at {
            return false;
        }

        (entry.count, entry.alone) = (count, None);
        let is_news = entry.take_news();
        if is_news || is_known {
            self.insert(entry);
        }
        is_news
    }

    /// Notes that at least this much is used. Unlike a new count, that renews no share.
    pub fn raise(&mut self, window: Window, used: i64) {
        let (mut entry, _) = self.entry(window);
        if used > entry.count.used {
            entry.count.used = used;
            self.insert(entry);
        }
    }

    /// Adds a correction of a cost. Returns whether the count is news.
    pub fn add(&mut self, window: Window, amount: i64, now: u64) -> bool {
        let (entry, _) = self.entry(window);
        if entry.alone.is_some() {
            self.add_alone(window, amount, now);
            return false;
        }

        self.note(KnownCount {
            window,
            used: entry.count.used.saturating_add(amount),
            at: now.max(entry.count.at),
        })
    }

    /// Adds a cost that this node has allowed by itself.
    pub fn add_alone(&mut self, window: Window, amount: i64, now: u64) {
        let (mut entry, _) = self.entry(window);
        entry.alone = Some(entry.alone.unwrap_or(0).saturating_add(amount));
        entry.count.at = now.max(entry.count.at);
        self.insert(entry);
    }

    /// A copy of a window's entry, and whether the table has it.
    fn entry(&self, window: Window) -> (TableEntry, bool) {
        let known = self.entries.get(&window.id).copied();
        let (used, at) = (0, 0);
        let empty = TableEntry {
            count: KnownCount { window, used, at },
            alone: None,
            announced: 0,
        };
        (known.unwrap_or(empty), known.is_some())
    }

    fn insert(&mut self, entry: TableEntry) {
        let KnownCount { window, at, .. } = entry.count;
        let is_full =
            self.entries.len() >= Self::MAX_WINDOWS && !self.entries.contains_key(&window.id);
        if is_full || at > self.swept_at.saturating_add(SWEEP_INTERVAL) {
            self.drop_ended(at);
        }
        if is_full {
            self.evict();
        }

        self.has_changed |= window.is_long();
        self.entries.insert(window.id, entry);
    }

    /// The limit with the most windows loses those of which the smallest part is used.
    fn evict(&mut self) {
        let candidates = self.entries.iter().map(|(id, entry)| EvictionCandidate {
            key: *id,
            group: entry.count.window.group,
            weight: entry.total().saturating_mul(1_000) / entry.count.window.rest(0).max(1),
        });
        let excess = eviction::excess(self.entries.len(), Self::MAX_WINDOWS);
        for id in eviction::choose(candidates, excess) {
            self.entries.remove(&id);
        }
    }

    pub fn drop_ended(&mut self, now: u64) {
        self.swept_at = now;
        self.entries.retain(|_, entry| entry.count.window.end > now);
    }

    /// Up to `max` counts that have changed `since` then, beginning with the ID `first`. Also
    /// returns the ID with which the next page begins, if there is one.
    pub fn page(&self, first: u128, since: u64, max: usize) -> (Vec<KnownCount>, Option<u128>) {
        let mut counts = Vec::new();
        for (searched, (id, entry)) in self.entries.range(first..).enumerate() {
            if searched == MAX_SEARCHED || counts.len() == max {
                return (counts, Some(*id));
            }
            if entry.count.at >= since {
                counts.push(entry.count);
            }
        }
        (counts, None)
    }

    /// Returns whether a long window has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// The long windows, each with what was allowed alone.
    pub fn to_saved(&self) -> Vec<(KnownCount, i64)> {
        let all = self.entries.values();
        all.filter(|entry| entry.count.window.is_long())
            .map(|entry| (entry.count, entry.alone.unwrap_or(0)))
            .collect()
    }

    pub fn restore(&mut self, saved: Vec<(KnownCount, i64)>) {
        for (count, alone) in saved {
            self.raise(count.window, count.used);
            self.add_alone(count.window, alone, count.at);
        }
        self.has_changed = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::tests::window;

    fn count(id: u128, limit: u64, used: i64, at: u64) -> KnownCount {
        let window = window(id, limit);
        KnownCount { window, used, at }
    }

    #[test]
    fn a_window_is_rarely_news_but_its_last_requests_always_are() {
        let mut table = KnownCounts::default();
        let counts = (1..=100_100).filter(|used| table.note(count(1, 100_000, *used, 0)));
        let news: Vec<i64> = counts.collect();

        assert!(news.len() < 300, "{}", news.len());
        assert_eq!(news[0], 3_125);
        assert!(news.ends_with(&[99_998, 99_999, 100_000]));
    }

    #[test]
    fn a_late_announcement_lowers_no_count_but_a_refund_does() {
        let (mut table, first) = (KnownCounts::default(), count(1, 100, 50, 10));
        table.note(first);
        table.add_alone(first.window, 20, 30);

        table.note(count(1, 100, 60, 20));
        assert_eq!(table.used(&first.window), (50, 20));
        table.note(count(1, 100, 40, 40));
        assert_eq!(table.used(&first.window), (40, 0));
    }

    #[test]
    fn a_flood_of_clients_displaces_no_used_up_window() {
        let (mut table, used_up) = (KnownCounts::default(), count(0, 10, 10, 0));
        table.note(used_up);
        for id in 1..=KnownCounts::MAX_WINDOWS as u128 {
            table.note(count(id, 10, 1, 1));
        }

        assert!(table.entries.len() <= KnownCounts::MAX_WINDOWS);
        assert_eq!(table.used(&used_up.window), (10, 0));
    }

    #[test]
    fn pages_have_each_recent_window_once() {
        let mut table = KnownCounts::default();
        for id in 0..10_000 {
            table.note(count(id, 10, 5, u64::from(id >= 9_000)));
        }

        let (mut ids, mut next) = (Vec::new(), Some(0));
        while let Some(first) = next {
            let counts;
            (counts, next) = table.page(first, 1, 200);
            ids.extend(counts.iter().map(|count| count.window.id));
        }
        assert!(ids.into_iter().eq(9_000..10_000));
    }
}
