//! Which routes compete for requests, for commands that copy routes to another gateway.
//!
//! Regular expressions are only compared by their literal prefixes, and expressions not at all. So
//! routes may be said to compete although no request matches both.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use troop_model::Route;

use crate::router::RouterFlavor;
use crate::router::entry::{IndexedRoute, expand};
use crate::router::expressions::RouteOrder;
use crate::router::pattern::HostPattern;
use crate::router::route_list::ListedRoute;

/// What decides between a route and others with the same priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TieBreakers {
    pub created_at: bool,
    pub id: bool,
}

/// For each route, the fields on which it depends which requests it gets.
pub fn tie_breakers(routes: &[Arc<Route>], flavor: RouterFlavor) -> Vec<TieBreakers> {
    let mut found = vec![TieBreakers::default(); routes.len()];
    for_each_overlap(&entries(routes, flavor), |first, second| {
        if first.priority == second.priority {
            found[first.route_index].created_at = true;
            found[second.route_index].created_at = true;
        }
    });

    let mut by_rank = HashMap::<_, Vec<usize>>::new();
    for (index, route) in routes.iter().enumerate() {
        for rank in ranks(route) {
            by_rank.entry(rank).or_default().push(index);
        }
    }
    let tied = by_rank
        .into_values()
        .filter(|same| same.first() != same.last());
    for index in tied.flatten() {
        found[index].id = true;
        found[index].created_at = routes[index].listeners.is_some();
    }
    found
}

/// For each route, the step in which to add it so that it never gets a request that belongs to
/// another of these routes. Routes with the same step must be added together.
pub fn steps_for_adding(routes: &[Arc<Route>], flavor: RouterFlavor) -> Vec<usize> {
    // Expression routes have precedence over others.
    let mut expressions: Vec<usize> = (0..routes.len())
        .filter(|index| routes[*index].is_http() && routes[*index].expression.is_some())
        .collect();
    expressions.sort_by_cached_key(|index| Reverse(RouteOrder::of(&routes[*index])));
    let entries = entries(routes, flavor);
    let others = entries.iter().map(|entry| entry.route_index);

    // Routes for streams all stay in step 0, as their precedence depends on the connection.
    let mut steps = vec![0; routes.len()];
    for (step, index) in (1..).zip(expressions.into_iter().chain(others)) {
        if steps[index] == 0 {
            steps[index] = step;
        }
    }

    // A route that wins with one path can lose with another, and must then wait for the winner.
    let mut has_changed = true;
    while has_changed {
        has_changed = false;
        for_each_overlap(&entries, |winner, loser| {
            if steps[loser.route_index] < steps[winner.route_index] {
                steps[loser.route_index] = steps[winner.route_index];
                has_changed = true;
            }
        });
    }
    steps
}

/// What routes have in common if their IDs decide between them.
#[derive(PartialEq, Eq, Hash)]
enum Rank<'a> {
    Expression { is_http: bool, priority: u64 },
    Stream(Option<&'a String>, Option<u16>),
}

/// An expression route has one rank, and a route for streams one for each server name and port.
fn ranks(route: &Route) -> Vec<Rank<'_>> {
    let (is_http, priority) = (route.is_http(), route.priority);
    if route.expression.is_some() {
        return vec![Rank::Expression { is_http, priority }];
    }
    if is_http {
        return Vec::new();
    }

    let names = route.snis.iter().flat_map(|names| names.iter());
    let destinations = route.destinations.iter().flat_map(|ends| ends.iter());
    let ports = or_any(destinations.map(|destination| destination.port));
    let mut ranks = Vec::new();
    for name in or_any(names.map(Some)) {
        ranks.extend(ports.iter().map(|port| Rank::Stream(name, *port)));
    }
    ranks
}

/// The values of a condition, or `None` for any value if it is empty.
fn or_any<T>(values: impl Iterator<Item = Option<T>>) -> Vec<Option<T>> {
    let values: Vec<_> = values.collect();
    if values.is_empty() {
        vec![None]
    } else {
        values
    }
}

/// The entries of the HTTP routes without an expression, in the order of their precedence.
fn entries(routes: &[Arc<Route>], flavor: RouterFlavor) -> Vec<IndexedRoute> {
    let mut entries = Vec::new();
    for (index, route) in routes.iter().enumerate() {
        if route.is_http() && route.expression.is_none() {
            expand(index, route, flavor, &mut entries);
        }
    }
    entries.sort_by(IndexedRoute::order);
    entries
}

/// Calls `visit` at least once for any two entries of different routes that may match the same
/// request. The entry that comes first in `entries` is the first argument.
fn for_each_overlap(entries: &[IndexedRoute], mut visit: impl FnMut(&IndexedRoute, &IndexedRoute)) {
    // The index keeps thousands of routes from being compared with each other.
    let mut index = HashMap::<&str, HashMap<Option<&str>, Vec<usize>>>::new();
    for (position, entry) in entries.iter().enumerate() {
        for prefix in entry.prefixes() {
            let by_host = index.entry(prefix).or_default();
            for host in exact_hosts(entry) {
                by_host.entry(host).or_default().push(position);
            }
        }
    }

    for (position, entry) in entries.iter().enumerate() {
        let hosts = exact_hosts(entry);
        let starts = entry
            .prefixes()
            .flat_map(|prefix| (0..=prefix.len()).filter_map(|end| prefix.get(..end)));

        let mut candidates: Vec<usize> = Vec::new();
        for by_host in starts.filter_map(|start| index.get(start)) {
            if hosts.contains(&None) {
                candidates.extend(by_host.values().flatten());
            } else {
                let keys = hosts.iter().chain([&None]);
                candidates.extend(keys.filter_map(|host| by_host.get(host)).flatten());
            }
        }

        for candidate in candidates {
            let other = &entries[candidate];
            if other.route_index != entry.route_index && entry.shares_requests(other) {
                let (first, second) = (position.min(candidate), position.max(candidate));
                visit(&entries[first], &entries[second]);
            }
        }
    }
}

/// The hosts of an entry, with `None` for a wildcard or for any host.
fn exact_hosts(entry: &IndexedRoute) -> Vec<Option<&str>> {
    or_any(entry.hosts.iter().map(|host| match &host.name {
        HostPattern::Exact(name) => Some(name.as_str()),
        HostPattern::Prefix(_) | HostPattern::Suffix(_) => None,
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::router::tests::route;

    fn routes(conditions: &[Value]) -> Vec<Arc<Route>> {
        let routes = conditions.iter().map(|each| route("r", each.clone()));
        routes.collect()
    }

    #[test]
    fn only_routes_that_share_requests_and_a_priority_are_tied() {
        let path = |path: &str| json!({"paths": [path]});
        let host = |host: &str| json!({"hosts": [host]});
        let method = |method: &str| json!({"methods": [method]});
        let header = |name: &str, value: &str| json!({"headers": {name: [value]}});

        for (one, other, is_tied) in [
            (path("/a"), path("/a"), true),
            (path("~/x/admin.*"), path("~/x/.*"), true),
            (host("*.a.test"), host("*.test"), true),
            (path("/a"), method("GET"), false),
            (header("a", "1"), header("b", "2"), true),
            (path("/a"), path("/b"), false),
            (path("/a"), path("/a/b"), false),
            (path("~/a/.*"), path("~/b/.*"), false),
            (host("a.test"), host("b.test"), false),
            (method("GET"), method("PUT"), false),
            (header("a", "1"), header("a", "2"), false),
        ] {
            let routes = routes(&[one.clone(), other.clone()]);
            for found in tie_breakers(&routes, RouterFlavor::default()) {
                assert_eq!(
                    (found.created_at, found.id),
                    (is_tied, false),
                    "{one} {other}"
                );
            }
        }
    }

    #[test]
    fn ids_decide_between_expressions_and_between_streams() {
        let expression =
            |priority: u64| json!({"expression": r#"http.path ^= "/""#, "priority": priority});
        let stream = |port: u16| json!({"protocols": ["tcp"], "destinations": [{"port": port}]});
        let routes = routes(&[[1, 1, 2].map(expression), [1, 1, 2].map(stream)].concat());

        let found = tie_breakers(&routes, RouterFlavor::Expressions);
        let needs_id: Vec<bool> = found.iter().map(|found| found.id).collect();
        assert_eq!(needs_id, [true, true, false, true, true, false]);
    }

    #[test]
    fn no_route_is_added_before_one_that_takes_its_requests() {
        let paths = [
            json!(["/"]),
            json!(["/a/admin"]),
            json!(["/a", "/b/very/long"]),
            json!(["/b", "/a/admin/open"]),
            json!(["/c/other"]),
        ];
        let routes = routes(&paths.map(|paths| json!({"paths": paths})));

        // The three in the middle take requests from each other.
        let steps = steps_for_adding(&routes, RouterFlavor::default());
        assert!(steps[1] == steps[2] && steps[2] == steps[3], "{steps:?}");
        assert!(steps[0] > steps[1] && steps[0] > steps[4], "{steps:?}");
        assert_ne!(steps[1], steps[4]);
    }
}
