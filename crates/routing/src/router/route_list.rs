//! The routes with the same host and path prefix, in the order of their precedence.
//!
//! Building the [`Shortlist`] of thousands of routes takes milliseconds. So a long list keeps its
//! older routes as they are, and a change only rebuilds a short second list of recent ones. The two
//! are merged once enough changes have come together.

use std::cmp::Ordering;
use std::sync::Arc;

use ahash::AHashSet;

use crate::router::RouterInput;
use crate::router::shortlist::{Requirement, Shortlist};

/// A list of up to this many routes is rebuilt for each change.
const MAX_REBUILT: usize = 32;

pub trait ListedRoute {
    /// The route with precedence is less.
    fn order(&self, other: &Self) -> Ordering;

    fn requirement(&self) -> Requirement;
}

/// Routes are identified by their addresses, so a changed route is removed and added.
pub struct RouteList<T> {
    recent: SortedRoutes<T>,
    older: Option<Box<OlderRoutes<T>>>,
}

struct SortedRoutes<T> {
    routes: Box<[Arc<T>]>,
    shortlist: Shortlist,
}

struct OlderRoutes<T> {
    sorted: Arc<SortedRoutes<T>>,
    /// The addresses of the routes in `sorted` that no longer exist.
    removed: AHashSet<usize>,
}

/// What is added to a list and removed from it. A route that is in both is removed.
pub struct ListChange<'a, T> {
    added: Vec<&'a Arc<T>>,
    removed: AHashSet<usize>,
}

fn address<T>(route: &Arc<T>) -> usize {
    Arc::as_ptr(route).addr()
}

impl<T> Default for ListChange<'_, T> {
    fn default() -> Self {
        Self {
            added: Vec::new(),
            removed: AHashSet::new(),
        }
    }
}

impl<'a, T> ListChange<'a, T> {
    pub fn add(&mut self, route: &'a Arc<T>) {
        // A route may have several patterns with the same prefix, or a host twice.
        if self.added.last().map(|last| address(last)) != Some(address(route)) {
            self.added.push(route);
        }
    }

    pub fn remove(&mut self, route: &Arc<T>) {
        self.removed.insert(address(route));
    }
}

impl<T: ListedRoute> SortedRoutes<T> {
    fn new(mut routes: Vec<Arc<T>>) -> Self {
        routes.sort_by(|a, b| a.order(b));
        Self {
            shortlist: Shortlist::of(&routes, |route| route.requirement()),
            routes: routes.into(),
        }
    }
}

impl<T> OlderRoutes<T> {
    fn remaining(&self) -> impl Iterator<Item = &Arc<T>> {
        let routes = self.sorted.routes.iter();
        routes.filter(|route| !self.removed.contains(&address(route)))
    }
}

impl<T: ListedRoute> RouteList<T> {
    /// The list after a change, unless it is empty.
    pub fn changed(before: Option<&Self>, change: ListChange<'_, T>) -> Option<Self> {
        let ListChange { added, removed } = change;
        let were_recent = before.iter().flat_map(|list| &list.recent.routes);
        let (gone, mut recent): (Vec<_>, Vec<_>) = (were_recent.chain(added).cloned())
            .partition(|route| removed.contains(&address(route)));

        // The other removed routes are among the older ones.
        let mut removed = removed;
        for route in &gone {
            removed.remove(&address(route));
        }
        let older = before.and_then(|list| list.older.as_ref());
        let older = older.map(|older| OlderRoutes {
            sorted: Arc::clone(&older.sorted),
            removed: older.removed.union(&removed).copied().collect(),
        });

        // Merging after the square root of the length in changes needs the least work overall.
        if let Some(older) = older {
            if recent.len() + older.removed.len() <= older.sorted.routes.len().isqrt() {
                return Some(Self {
                    recent: SortedRoutes::new(recent),
                    older: Some(Box::new(older)),
                });
            }
            recent.extend(older.remaining().cloned());
        }
        (!recent.is_empty()).then(|| Self::new(recent))
    }

    fn new(routes: Vec<Arc<T>>) -> Self {
        let sorted = SortedRoutes::new(routes);
        if sorted.routes.len() <= MAX_REBUILT {
            return Self {
                recent: sorted,
                older: None,
            };
        }

        let older = OlderRoutes {
            sorted: Arc::new(sorted),
            removed: AHashSet::new(),
        };
        Self {
            recent: SortedRoutes::new(Vec::new()),
            older: Some(Box::new(older)),
        }
    }

    /// The route that has precedence over all others.
    pub fn first(&self) -> &T {
        let older = self.older.iter().flat_map(|older| older.remaining().next());
        let first = older.chain(self.recent.routes.first());
        first.min_by(|a, b| a.order(b)).expect("a list isn't empty")
    }

    /// Passes the routes that may match to `is_done`, in one or two runs. Each run is in the order
    /// of precedence, and ends when `is_done` returns true.
    #[inline]
    pub fn search<'a>(&'a self, query: &RouterInput<'_>, mut is_done: impl FnMut(&'a T) -> bool) {
        let older = self.older.iter();
        let older = older.map(|older| (&*older.sorted, Some(&older.removed)));

        for (sorted, removed) in older.chain([(&self.recent, None)]) {
            for at in sorted.shortlist.candidates(query) {
                let route = &sorted.routes[at];
                let is_removed = removed.is_some_and(|removed| removed.contains(&address(route)));
                if !is_removed && is_done(route) {
                    break;
                }
            }
        }
    }
}
