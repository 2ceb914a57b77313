//! Finds entries by host and path prefix, so that a request only checks few of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ahash::AHashMap;
use troop_base::flat_map::{FlatMap, Keyed};
use troop_http::host;
use troop_model::captures::Captures;

use crate::router::entry::{IndexedRoute, Paths, RoutePriority};
use crate::router::pattern::HostPattern;
use crate::router::route_list::{ListChange, ListedRoute, RouteList};
use crate::router::{RouteMatch, RouterInput};

/// The index of entries. Cheap to clone.
#[derive(Clone, Default)]
pub struct RouteIndex {
    /// Entries by host.
    exact: FlatMap<HostRoutes>,
    /// Entries by the rest of a host with a wildcard.
    suffixes: FlatMap<HostRoutes>,
    prefixes: FlatMap<HostRoutes>,
    /// Entries for all hosts.
    any: PathIndex,
}

/// The entries of one host.
#[derive(Clone)]
struct HostRoutes {
    name: Arc<str>,
    bucket: PathIndex,
}

/// Entries by path prefix.
#[derive(Clone, Default)]
struct PathIndex {
    branches: FlatMap<Branch>,
    /// Lengths of the prefixes, with the number of prefixes, in descending order.
    lengths: Arc<[(usize, usize)]>,
}

/// The entries of one path prefix. The first fields are all that most requests need, so that they
/// only have one cache miss.
#[derive(Clone)]
#[repr(C)]
struct Branch {
    /// Of the first entry.
    priority: RoutePriority,
    route_index: u32,
    /// Whether the first entry matches all requests.
    matches_all: bool,
    /// Length of the prefix; the maximum also stands for longer ones.
    length: u8,
    start: [u8; INLINE],
    more: Arc<BranchRoutes>,
}

/// The part of a prefix that is stored here.
const INLINE: usize = 26;

struct BranchRoutes {
    prefix: Box<str>,
    entries: RouteList<IndexedRoute>,
}

/// The best match so far.
struct BestMatch<'a> {
    branch: &'a Branch,
    /// `None` stands for the first entry of a branch, if that matches all requests.
    entry: Option<&'a IndexedRoute>,
    priority: RoutePriority,
}

/// The changes of one host, by path prefix.
type HostChanges<'a> = AHashMap<&'a str, ListChange<'a, IndexedRoute>>;

/// Entries that are added to a host (`true`) or removed from it.
type HostEdits<'a> = Vec<(&'a Arc<IndexedRoute>, bool)>;

/// Buckets after their edits, by the bucket before and the edits. The hosts of a route often have
/// the same entries and then share one bucket: a route can have thousands of hosts.
type EditedIndexes = AHashMap<
    (
        Option<*const (usize, usize)>,
        Vec<(*const IndexedRoute, bool)>,
    ),
    PathIndex,
>;

impl RouteIndex {
    /// Adds and removes entries. Takes all at once, because each changed branch is rewritten and
    /// thousands of routes may have the same host and path.
    pub fn edit(&mut self, added: &[Arc<IndexedRoute>], removed: &[Arc<IndexedRoute>]) {
        let mut any = HostEdits::new();
        let mut named: [AHashMap<&str, HostEdits<'_>>; 3] = Default::default();
        for (entry, comes) in added
            .iter()
            .map(|entry| (entry, true))
            .chain(removed.iter().map(|entry| (entry, false)))
        {
            if entry.hosts.is_empty() {
                any.push((entry, comes));
            }
            for host in entry.hosts.iter() {
                let (table, name) = match &host.name {
                    HostPattern::Exact(name) => (0, name),
                    HostPattern::Suffix(name) => (1, name),
                    HostPattern::Prefix(name) => (2, name),
                };
                named[table].entry(name).or_default().push((entry, comes));
            }
        }
        self.any.edit(&any);
        let mut edited = AHashMap::new();
        for (table, hosts) in [&mut self.exact, &mut self.suffixes, &mut self.prefixes]
            .into_iter()
            .zip(named)
        {
            for (name, edits) in hosts {
                let before = table.get(name).map(|named| &named.bucket);
                let bucket = PathIndex::edited(before, edits, &mut edited);
                if bucket.branches.is_empty() {
                    table.remove(name);
                } else if let Some(named) = table.get_mut(name) {
                    named.bucket = bucket;
                } else {
                    let named = HostRoutes {
                        name: name.into(),
                        bucket,
                    };
                    table.insert(name, named);
                }
            }
        }
    }

    pub fn find(&self, query: &RouterInput<'_>) -> Option<RouteMatch> {
        let mut best = None;
        if self.exact.is_empty() && self.suffixes.is_empty() && self.prefixes.is_empty() {
            self.any.find_best(query, "", &mut best);
        } else {
            self.look_by_host(query, &mut best);
        }
        let best: BestMatch<'_> = best?;
        let Some(entry) = best.entry else {
            return Some(RouteMatch {
                route_index: best.branch.route_index as usize,
                prefix: best.branch.prefix(),
                captures: Captures::default(),
            });
        };
        let (prefix, captures) = match entry.captures(query.path) {
            Some((length, captures)) => (Some(length), captures),
            // the search took too many steps
            None if matches!(entry.paths, Paths::Patterns(_)) => return None,
            None => (best.branch.prefix(), Captures::default()),
        };
        Some(RouteMatch {
            route_index: entry.route_index,
            prefix,
            captures,
        })
    }

    fn look_by_host<'a>(&'a self, query: &RouterInput<'_>, best: &mut Option<BestMatch<'a>>) {
        let host = &*host::parts(query.host()).0;
        if let Some(named) = self.exact.get(host) {
            named.bucket.find_best(query, host, best);
        }
        if !self.suffixes.is_empty() {
            for (at, _) in host.match_indices('.') {
                if let Some(named) = self.suffixes.get(&host[at..]) {
                    named.bucket.find_best(query, host, best);
                }
            }
        }
        if !self.prefixes.is_empty() {
            for (at, _) in host.match_indices('.') {
                if let Some(named) = self.prefixes.get(&host[..=at]) {
                    named.bucket.find_best(query, host, best);
                }
            }
        }
        self.any.find_best(query, host, best);
    }
}

impl Keyed<str> for HostRoutes {
    fn has_key(&self, name: &str) -> bool {
        *self.name == *name
    }
}

impl Keyed<str> for Branch {
    fn has_key(&self, prefix: &str) -> bool {
        match self.start.get(..prefix.len()) {
            Some(start) => usize::from(self.length) == prefix.len() && start == prefix.as_bytes(),
            None => *self.more.prefix == *prefix,
        }
    }
}

impl Branch {
    fn new(prefix: &str, entries: RouteList<IndexedRoute>) -> Self {
        let first = entries.first();
        let mut start = [0; INLINE];
        let length = prefix.len().min(INLINE);
        start[..length].copy_from_slice(&prefix.as_bytes()[..length]);
        Self {
            priority: first.priority,
            route_index: first.route_index as u32,
            matches_all: first.matches_all(),
            length: u8::try_from(prefix.len()).unwrap_or(u8::MAX),
            start,
            more: Arc::new(BranchRoutes {
                prefix: prefix.into(),
                entries,
            }),
        }
    }

    /// Length of the route's path; `None` if it has none.
    fn prefix(&self) -> Option<usize> {
        let length = if self.length == u8::MAX {
            self.more.prefix.len()
        } else {
            self.length.into()
        };
        (length > 0).then_some(length)
    }
}

impl<'a> BestMatch<'a> {
    fn entry(&self) -> &'a IndexedRoute {
        self.entry
            .unwrap_or_else(|| self.branch.more.entries.first())
    }

    /// Whether it has precedence over an entry with this priority.
    fn precedes<'e>(
        &self,
        priority: RoutePriority,
        entry: impl FnOnce() -> &'e IndexedRoute,
    ) -> bool {
        self.priority > priority || self.priority == priority && self.entry().order(entry()).is_le()
    }
}

impl PathIndex {
    /// Sets `best` to the first matching entry, if it has precedence.
    fn find_best<'a>(
        &'a self,
        query: &RouterInput<'_>,
        host: &str,
        best: &mut Option<BestMatch<'a>>,
    ) {
        for (length, _) in self.lengths.iter() {
            let Some(start) = query.path.get(..*length) else {
                continue;
            };
            let Some(branch) = self.branches.get(start) else {
                continue;
            };
            if best
                .as_ref()
                .is_some_and(|best| best.precedes(branch.priority, || branch.more.entries.first()))
            {
                continue;
            }
            if branch.matches_all {
                *best = Some(BestMatch {
                    branch,
                    entry: None,
                    priority: branch.priority,
                });
                continue;
            }
            branch.more.entries.search(query, |entry| {
                if best
                    .as_ref()
                    .is_some_and(|best| best.precedes(entry.priority, || entry))
                {
                    return true;
                }
                let is_match = entry.matches_path(query.path) && entry.matches(query, host);
                if is_match {
                    *best = Some(BestMatch {
                        branch,
                        entry: Some(entry),
                        priority: entry.priority,
                    });
                }
                is_match
            });
        }
    }

    /// The bucket after these edits.
    fn edited(before: Option<&Self>, edits: HostEdits<'_>, edited: &mut EditedIndexes) -> Self {
        // each edit creates new lengths, so buckets with the same ones are equal
        let identity = before.map(|bucket| bucket.lengths.as_ptr());
        let pointers = edits
            .iter()
            .map(|(entry, comes)| (Arc::as_ptr(entry), *comes));
        let same = edited.entry((identity, pointers.collect()));
        let bucket = same.or_insert_with(|| {
            let mut bucket = before.cloned().unwrap_or_default();
            bucket.edit(&edits);
            bucket
        });
        bucket.clone()
    }

    fn edit(&mut self, edits: &HostEdits<'_>) {
        let mut changes = HostChanges::default();
        for (entry, comes) in edits {
            add_change(&mut changes, entry, *comes);
        }
        let mut lengths: BTreeMap<usize, usize> = self.lengths.iter().copied().collect();
        for (prefix, change) in changes {
            let before = self.branches.get(prefix).map(|branch| &branch.more.entries);
            let entries = RouteList::changed(before, change);

            let count = lengths.entry(prefix.len()).or_default();
            *count = *count + usize::from(entries.is_some()) - usize::from(before.is_some());
            match entries {
                Some(entries) => self.branches.insert(prefix, Branch::new(prefix, entries)),
                None => self.branches.remove(prefix),
            };
        }
        self.lengths = lengths
            .into_iter()
            .rev()
            .filter(|(_, count)| *count > 0)
            .collect();
    }
}

/// Adds an entry to the changes of all its branches.
fn add_change<'a>(changes: &mut HostChanges<'a>, entry: &'a Arc<IndexedRoute>, comes: bool) {
    for prefix in entry.prefixes() {
        let change = changes.entry(prefix).or_default();
        if comes {
            change.add(entry);
        } else {
            change.remove(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::RouterFlavor;
    use crate::router::entry::expand;
    use crate::router::tests::route;

    fn entries(route_index: usize, hosts: &[&str]) -> Vec<Arc<IndexedRoute>> {
        let route = route(
            "r",
            serde_json::json!({"hosts": hosts, "paths": ["/a", "/b"]}),
        );
        let mut entries = Vec::new();
        expand(route_index, &route, RouterFlavor::Traditional, &mut entries);
        entries.into_iter().map(Arc::new).collect()
    }

    fn same_bucket(index: &RouteIndex, one: &str, other: &str) -> bool {
        let [one, other] =
            [one, other].map(|host| &index.exact.get(host).expect("an indexed host").bucket);
        Arc::ptr_eq(&one.lengths, &other.lengths)
    }

    #[test]
    fn hosts_with_the_same_routes_share_a_bucket() {
        let mut index = RouteIndex::default();
        let first = entries(0, &["a.test", "b.test", "c.test"]);
        index.edit(&first, &[]);
        assert!(same_bucket(&index, "a.test", "b.test"));
        let second = entries(1, &["b.test", "c.test"]);
        index.edit(&second, &[]);
        assert!(!same_bucket(&index, "a.test", "b.test"));
        assert!(same_bucket(&index, "b.test", "c.test"));
        index.edit(&[], &first);
        assert!(index.exact.get("a.test").is_none());
        assert!(same_bucket(&index, "b.test", "c.test"));
    }
}
