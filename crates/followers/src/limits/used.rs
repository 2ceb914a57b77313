//! How much clients have used of their limits, as far as this node has heard.
//!
//! A follower without a member divides what is left according to this table. A member has one too,
//! from which it tells its followers about the clients that other followers serve.

use std::collections::BTreeMap;

use troop_base::eviction::{self, EvictionCandidate};

use super::messages::{MAX_QUOTAS, NamedWindow, QuotaPage, QuotaPageRequest, UsedQuota};

/// The maximum number of windows in a table.
pub(super) const MAX_WINDOWS: usize = 65_536;
/// A count is news when the rest of its limit has changed by one part in this many. So most clients
/// need no entry, a window is announced a few hundred times at most, and a small rest is exact.
const PRECISION: i64 = 32;
/// The maximum number of windows that are searched for one page.
const MAX_SEARCHED: usize = 4_096;

#[derive(Clone, Copy)]
struct TableEntry {
    quota: UsedQuota,
    /// What this follower has allowed by itself since then.
    alone: i64,
    /// The count that was last reported as news.
    announced: i64,
}

impl TableEntry {
    fn new(window: NamedWindow) -> Self {
        let (used, at) = (0, 0);
        Self {
            quota: UsedQuota { window, used, at },
            alone: 0,
            announced: 0,
        }
    }

    fn total(&self) -> i64 {
        self.quota.used.saturating_add(self.alone)
    }

    /// Returns whether the count has changed noticeably since this last returned true.
    fn take_news(&mut self) -> bool {
        let limit = self.quota.window.whole();
        let used = self.quota.used.clamp(0, limit);
        let change = (used - self.announced).abs();

        let is_news = change > 0 && change.saturating_mul(PRECISION) >= limit - self.announced;
        if is_news {
            self.announced = used;
        }
        is_news
    }
}

#[derive(Default)]
pub(super) struct UsedQuotas {
    entries: BTreeMap<u128, TableEntry>,
    /// Whether a long window has changed since [`Self::take_changed`] has returned them.
    has_changed: bool,
}

impl UsedQuotas {
    /// What all nodes were last known to have used, and what this one has allowed alone since.
    pub fn used(&self, window: &NamedWindow) -> (i64, i64) {
        let entry = self.entries.get(&window.name);
        entry.map_or((0, 0), |entry| (entry.quota.used, entry.alone))
    }

    pub fn get(&self, name: u128) -> Option<UsedQuota> {
        self.entries.get(&name).map(|entry| entry.quota)
    }

    /// Notes a count, unless a higher and later one is known. Returns whether it is news.
    pub fn note(&mut self, quota: UsedQuota) -> bool {
        let known = self.entries.get(&quota.window.name).copied();
        if known.is_some_and(|known| known.total() > quota.used && known.quota.at > quota.at) {
            return false;
        }

        let mut entry = known.unwrap_or_else(|| TableEntry::new(quota.window));
        (entry.quota, entry.alone) = (quota, 0);
        let is_news = entry.take_news();
        if is_news || known.is_some() {
            self.insert(entry);
        }
        is_news
    }

    /// Adds a cost to a known count, or else notes the `estimate`, which includes that cost.
    /// Returns whether the count is news.
    pub fn add(&mut self, cost: i64, estimate: UsedQuota) -> bool {
        let Some(mut entry) = self.entries.get(&estimate.window.name).copied() else {
            return self.note(estimate);
        };

        (entry.quota.used, entry.quota.at) = (entry.quota.used.saturating_add(cost), estimate.at);
        let is_news = entry.take_news();
        self.insert(entry);
        is_news
    }

    /// Adds a cost that this follower has allowed by itself.
    pub fn add_alone(&mut self, window: NamedWindow, cost: i64, now: u64) {
        let known = self.entries.get(&window.name).copied();
        let mut entry = known.unwrap_or_else(|| TableEntry::new(window));
        (entry.alone, entry.quota.at) = (entry.alone.saturating_add(cost), now);
        self.insert(entry);
    }

    fn insert(&mut self, entry: TableEntry) {
        let window = entry.quota.window;
        if self.entries.len() >= MAX_WINDOWS && !self.entries.contains_key(&window.name) {
            self.make_room(entry.quota.at);
        }

        self.has_changed |= window.is_long();
        self.entries.insert(window.name, entry);
    }

    /// The limit with the most windows loses those of which the smallest part is used.
    fn make_room(&mut self, now: u64) {
        self.drop_ended(now);

        let candidates = self.entries.iter().map(|(name, entry)| EvictionCandidate {
            key: *name,
            group: entry.quota.window.group,
            weight: entry.total().saturating_mul(1_000) / entry.quota.window.whole().max(1),
        });
        let excess = eviction::excess(self.entries.len(), MAX_WINDOWS);
        for name in eviction::choose(candidates, excess) {
            self.entries.remove(&name);
        }
    }

    pub fn drop_ended(&mut self, now: u64) {
        let entries = &mut self.entries;
        entries.retain(|_, entry| entry.quota.window.until > now);
    }

    pub fn page(&self, request: QuotaPageRequest) -> QuotaPage {
        let mut page = QuotaPage::default();
        for (searched, (name, entry)) in self.entries.range(request.first..).enumerate() {
            if searched == MAX_SEARCHED || page.quotas.len() == MAX_QUOTAS {
                page.next = Some(*name);
                break;
            }
            if entry.quota.at >= request.since {
                page.quotas.push(entry.quota);
            }
        }
        page
    }

    /// Returns whether a long window has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// The long windows, each with what was allowed alone.
    pub fn to_saved(&self) -> Vec<(UsedQuota, i64)> {
        let all = self.entries.values();
        all.filter(|entry| entry.quota.window.is_long())
            .map(|entry| (entry.quota, entry.alone))
            .collect()
    }

    pub fn from_saved(saved: Vec<(UsedQuota, i64)>) -> Self {
        let mut table = Self::default();
        for (quota, alone) in saved {
            table.note(quota);
            table.add_alone(quota.window, alone, quota.at);
        }
        table.has_changed = false;
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(name: u128, limit: u64, used: i64, at: u64) -> UsedQuota {
        let window = NamedWindow {
            name,
            group: 1,
            client: None,
            limit,
            since: 0,
            until: u64::MAX,
        };
        UsedQuota { window, used, at }
    }

    #[test]
    fn a_window_is_rarely_news_but_its_last_requests_always_are() {
        let mut table = UsedQuotas::default();
        let counts = (1..=100_100).filter(|used| table.note(quota(1, 100_000, *used, 0)));
        let news: Vec<i64> = counts.collect();

        assert!(news.len() < 300, "{}", news.len());
        assert_eq!(news[0], 3_125);
        assert!(news.ends_with(&[99_998, 99_999, 100_000]));
    }

    #[test]
    fn a_late_announcement_lowers_no_count_but_a_refund_does() {
        let (mut table, first) = (UsedQuotas::default(), quota(1, 100, 50, 10));
        table.note(first);
        table.add_alone(first.window, 20, 30);

        table.note(quota(1, 100, 60, 20));
        assert_eq!(table.used(&first.window), (50, 20));
        table.note(quota(1, 100, 40, 40));
        assert_eq!(table.used(&first.window), (40, 0));
    }

    #[test]
    fn a_flood_of_clients_displaces_no_used_up_window() {
        let (mut table, used_up) = (UsedQuotas::default(), quota(0, 10, 10, 0));
        table.note(used_up);
        for name in 1..=MAX_WINDOWS as u128 {
            table.note(quota(name, 10, 1, 1));
        }

        assert!(table.entries.len() <= MAX_WINDOWS);
        assert_eq!(table.used(&used_up.window), (10, 0));
    }

    #[test]
    fn pages_have_each_recent_window_once() {
        let mut table = UsedQuotas::default();
        for name in 0..10_000 {
            table.note(quota(name, 10, 5, u64::from(name >= 9_000)));
        }

        let (mut names, mut next) = (Vec::new(), Some(0));
        while let Some(first) = next {
            let page = table.page(QuotaPageRequest { since: 1, first });
            names.extend(page.quotas.iter().map(|quota| quota.window.name));
            next = page.next;
        }
        assert!(names.into_iter().eq(9_000..10_000));
    }
}
