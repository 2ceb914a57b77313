//! Whether a route can take requests away from another one. Used for users who may only change some
//! of the routes.

use troop_model::Route;
use troop_model::route_regex::RequiredTexts;

use crate::router::RouterFlavor;
use crate::router::entry::{IndexedRoute, expand};
use crate::router::pattern::{HostPattern, RouteHost};

/// Protocols of routes that get no HTTP requests.
const STREAMS: [&str; 4] = ["tcp", "tls", "tls_passthrough", "udp"];

/// Whether `route` can get requests that `other` would get without it. This is assumed if their
/// conditions can't be compared, such as expressions.
///
/// A route for all paths and hosts only gets what others leave, so nothing is taken away from it.
/// `owns_hosts` says that the hosts of `route` are its owner's. Routes for all hosts then only keep
/// their own paths there.
pub fn takes_requests(route: &Route, owns_hosts: bool, other: &Route) -> bool {
    if is_stream(route)
        || is_stream(other)
        || is_for_the_rest(other)
        || !share_methods(route, other)
        || !share_hosts(route, other)
        || !share_paths(route, owns_hosts, other)
    {
        return false;
    }
    route.expression.is_some()
        || other.expression.is_some()
        || [
            RouterFlavor::Traditional,
            RouterFlavor::TraditionalCompatible,
        ]
        .into_iter()
        .any(|flavor| precedes(route, other, flavor))
}

/// Whether `wider` has this host, and matches all requests to it that `route` matches. If their
/// conditions can't be compared, they must be equal.
pub fn includes_on_host(wider: &Route, route: &Route, host: &str) -> bool {
    let mut hosts = wider.hosts.iter().flatten();
    let has_host = hosts.any(|own| own.eq_ignore_ascii_case(host));

    let includes_path = |path: &String| {
        let mut paths = wider.paths.iter().flatten();
        paths.any(|own| own == "/" || !own.starts_with('~') && path.starts_with(own.as_str()))
    };
    let has_paths = wider.paths.iter().flatten().next().is_none()
        || wider.paths == route.paths
        || prefixes(route).iter().all(includes_path);

    let (allowed, wanted) = (methods(wider), methods(route));
    let has_methods = allowed.is_empty()
        || !wanted.is_empty() && wanted.iter().all(|method| allowed.contains(method));
    let has_headers =
        wider.headers.iter().flatten().next().is_none() || wider.headers == route.headers;
    let has_snis =
        wider.snis.as_ref().is_none_or(|snis| snis.is_empty()) || wider.snis == route.snis;

    has_host && has_paths && has_methods && has_headers && has_snis
}

/// Whether a route is limited to hosts of which one can have this name.
pub fn has_host(route: &Route, name: &HostPattern) -> bool {
    hosts(route).iter().any(|host| host.overlaps(name))
}

fn is_stream(route: &Route) -> bool {
    let mut protocols = route.protocols.iter();
    protocols.any(|protocol| STREAMS.contains(&protocol.as_str()))
}

fn is_for_the_rest(route: &Route) -> bool {
    let has_snis = route.snis.as_ref().is_some_and(|snis| !snis.is_empty());
    route.paths.iter().flatten().all(|path| path == "/")
        && hosts(route).is_empty()
        && methods(route).is_empty()
        && route.headers.iter().flatten().next().is_none()
        && !has_snis
        && route.expression.is_none()
}

/// Whether the first route has precedence for some path, or the same priority.
fn precedes(route: &Route, other: &Route, flavor: RouterFlavor) -> bool {
    let [own, others] = [route, other].map(|route| {
        let mut entries = Vec::new();
        expand(0, route, flavor, &mut entries);
        entries
    });
    own.iter().any(|own| {
        let mut others = others.iter();
        others.any(|other| own.priority >= other.priority && share_prefix(own, other))
    })
}

fn share_prefix(entry: &IndexedRoute, other: &IndexedRoute) -> bool {
    let mut own = entry.prefixes();
    own.any(|own| {
        let mut others = other.prefixes();
        others.any(|other| own.starts_with(other) || other.starts_with(own))
    })
}

fn share_paths(route: &Route, owns_hosts: bool, other: &Route) -> bool {
    let has_own_hosts = owns_hosts && !hosts(route).is_empty() && hosts(other).is_empty();
    let others = prefixes(other);
    prefixes(route).iter().any(|own| {
        let mut others = others.iter();
        others.any(|other| own.starts_with(other) || !has_own_hosts && other.starts_with(own))
    })
}

fn share_methods(route: &Route, other: &Route) -> bool {
    let (own, others) = (methods(route), methods(other));
    own.is_empty() || others.is_empty() || own.iter().any(|method| others.contains(method))
}

fn share_hosts(route: &Route, other: &Route) -> bool {
    let (own, others) = (hosts(route), hosts(other));
    own.is_empty() || others.is_empty() || own.iter().any(|host| has_host(other, host))
}

/// Prefixes of all paths that match.
fn prefixes(route: &Route) -> Vec<String> {
    let prefix = |path: &String| match path.strip_prefix('~') {
        Some(pattern) => RequiredTexts::of(pattern).prefix,
        None => path.clone(),
    };
    let mut prefixes: Vec<String> = route.paths.iter().flatten().map(prefix).collect();
    if prefixes.is_empty() {
        prefixes.push(String::new());
    }
    prefixes
}

fn methods(route: &Route) -> &[String] {
    let methods = route.methods.as_ref().map(|methods| methods.as_slice());
    methods.unwrap_or_default()
}

fn hosts(route: &Route) -> Vec<HostPattern> {
    let hosts = route.hosts.iter().flatten();
    hosts.map(|host| RouteHost::parse(host).name).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::router::tests::route;

    fn takes(own: Value, other: Value) -> bool {
        takes_requests(&route("own", own), true, &route("other", other))
    }

    #[test]
    fn a_host_that_is_not_owned_takes_the_requests_of_routes_for_all_hosts() {
        let pay = route("pay", json!({"paths": ["/pay"]}));
        for (own, expected) in [
            (json!({"hosts": ["api.test"]}), true),
            (json!({"hosts": ["*.test"], "paths": ["/"]}), true),
            (json!({"hosts": ["api.test"], "paths": ["/p"]}), true),
            (json!({"hosts": ["api.test"], "paths": ["/own"]}), false),
        ] {
            let takes = takes_requests(&route("own", own.clone()), false, &pay);
            assert_eq!(takes, expected, "{own}");
        }
    }

    #[test]
    fn a_route_only_includes_those_with_the_same_or_narrower_conditions() {
        let new = json!({"hosts": ["a.test"], "paths": ["/api"], "methods": ["GET"]});
        for (wider, expected) in [
            (new.clone(), true),
            (json!({"hosts": ["A.test", "b.test"]}), true),
            (json!({"hosts": ["a.test"], "paths": ["/a"]}), true),
            (json!({"hosts": ["b.test"]}), false),
            (json!({"hosts": ["a.test"], "paths": ["/api/own"]}), false),
            (json!({"hosts": ["a.test"], "paths": ["~/a$"]}), false),
            (json!({"hosts": ["a.test"], "methods": ["PUT"]}), false),
            (json!({"hosts": ["a.test"], "headers": {"a": ["b"]}}), false),
        ] {
            let (given, new) = (route("given", wider.clone()), route("new", new.clone()));
            assert_eq!(
                includes_on_host(&given, &new, "a.test"),
                expected,
                "{wider}"
            );
        }
    }

    #[test]
    fn the_same_and_more_specific_conditions_take_requests() {
        let pay = json!({"paths": ["/pay"]});
        for own in [
            json!({"paths": ["/pay"]}),
            json!({"paths": ["/own", "/pay/admin"]}),
            json!({"paths": ["~/pay/\\d+$"]}),
            json!({"paths": ["~/(own|pay)"]}),
            json!({"paths": ["/"], "methods": ["GET"]}),
            json!({"hosts": ["own.test"], "paths": ["/pay/admin"]}),
        ] {
            assert!(takes(own.clone(), pay.clone()), "{own}");
        }
        let host = json!({"hosts": ["pay.test"]});
        for own in [
            json!({"hosts": ["PAY.test:80"]}),
            json!({"hosts": ["pay.test"], "paths": ["/x"]}),
            json!({"paths": ["/"], "headers": {"accept": ["~*.*"]}}),
        ] {
            assert!(takes(own.clone(), host.clone()), "{own}");
        }
        let wildcard = json!({"hosts": ["*.pay.test"]});
        assert!(takes(json!({"hosts": ["a.pay.test"]}), wildcard));
    }

    #[test]
    fn other_conditions_take_none() {
        for (own, other) in [
            (json!({"paths": ["/own"]}), json!({"paths": ["/pay"]})),
            (json!({"paths": ["/"]}), json!({"paths": ["/pay"]})),
            (json!({"paths": ["/own/a"]}), json!({"paths": ["/"]})),
            (
                json!({"hosts": ["own.test"], "paths": ["/"]}),
                json!({"paths": ["/pay"]}),
            ),
            (
                json!({"hosts": ["own.test"], "paths": ["/pay"]}),
                json!({"hosts": ["pay.test"], "paths": ["/pay"]}),
            ),
            (
                json!({"paths": ["/pay"], "methods": ["GET"]}),
                json!({"paths": ["/pay"], "methods": ["POST"]}),
            ),
            (
                json!({"paths": ["/pay"]}),
                json!({"hosts": ["pay.test"], "paths": ["/pay"]}),
            ),
        ] {
            assert!(!takes(own.clone(), other), "{own}");
        }
    }
}
