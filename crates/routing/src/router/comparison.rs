//! Explains why routes don't get a request.

use std::borrow::Cow;
use std::fmt;

use troop_http::host;
use troop_model::Route;
use troop_model::listen::Transport;

use crate::router::entry::{IndexedRoute, expand};
use crate::router::route_list::ListedRoute;
use crate::router::{Router, RouterInput};

/// Why a route doesn't get a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    Path,
    Host,
    Method,
    MissingHeader(String),
    HeaderValue(String),
    ServerName,
    Protocol,
    Source,
    Destination,
    Expression,
    /// The route matches, but another one has precedence.
    Precedence(&'static str),
}

impl Mismatch {
    /// Its name in the Admin API.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Path => "path",
            Self::Host => "host",
            Self::Method => "method",
            Self::MissingHeader(_) | Self::HeaderValue(_) => "header",
            Self::ServerName => "sni",
            Self::Protocol => "protocol",
            Self::Source => "source",
            Self::Destination => "destination",
            Self::Expression => "expression",
            Self::Precedence(_) => "precedence",
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path => f.write_str("different path"),
            Self::Host => f.write_str("different host"),
            Self::Method => f.write_str("different method"),
            Self::MissingHeader(name) => write!(f, "missing header {name}"),
            Self::HeaderValue(name) => write!(f, "different value of header {name}"),
            Self::ServerName => f.write_str("different TLS server name"),
            Self::Protocol => f.write_str("different protocol"),
            Self::Source => f.write_str("different source"),
            Self::Destination => f.write_str("different destination"),
            Self::Expression => f.write_str("expression doesn't match"),
            Self::Precedence(why) => write!(f, "matches too, but {why}"),
        }
    }
}

/// Compares a request with routes that don't get it.
pub struct RouteComparison<'a> {
    router: &'a Router,
    query: &'a RouterInput<'a>,
    host: Cow<'a, str>,
    /// The numbers of the expression routes that match.
    expressions: Vec<usize>,
    /// What matched the request; `None` if nothing or an expression did.
    selected: Option<IndexedRoute>,
}

impl<'a> RouteComparison<'a> {
    /// `selected` is the route that gets the request.
    pub fn new(router: &'a Router, query: &'a RouterInput<'a>, selected: Option<&Route>) -> Self {
        let mut comparison = Self {
            router,
            query,
            host: host::parts(query.host()).0,
            expressions: router.expressions.matching(query),
            selected: None,
        };
        comparison.selected = selected
            .filter(|route| route.expression.is_none())
            .and_then(|route| comparison.matching_entry(route).ok());
        comparison
    }

    /// Why this route doesn't get the request.
    pub fn mismatches(&self, route_index: usize, route: &Route) -> Vec<Mismatch> {
        if let Some(transport) = Transport::of(self.query.scheme) {
            let streams = &self.router.streams[transport as usize];
            return match transport.reaches(route) {
                true => streams.mismatches(transport, self.query, route_index, route),
                false => vec![Mismatch::Protocol],
            };
        }
        if route.expression.is_some() {
            return vec![if self.expressions.contains(&route_index) {
                Mismatch::Precedence("has a lower priority")
            } else {
                Mismatch::Expression
            }];
        }
        let entry = match self.matching_entry(route) {
            Ok(entry) => entry,
            Err(mismatches) => return mismatches,
        };
        vec![Mismatch::Precedence(match &self.selected {
            Some(selected) => entry.disadvantage(selected),
            None => "routes with an expression come first",
        })]
    }

    /// Whether this route matches too, with the same priority as the selected one.
    pub fn is_tied(&self, route: &Route) -> bool {
        let pair = self.matching_entry(route).ok().zip(self.selected.as_ref());
        pair.is_some_and(|(entry, selected)| entry.priority == selected.priority)
    }

    /// The part of a route that the request matches.
    fn matching_entry(&self, route: &Route) -> Result<IndexedRoute, Vec<Mismatch>> {
        let mut entries = Vec::new();
        expand(0, route, self.router.flavor, &mut entries);
        // all conditions except for the path are the same
        let mut mismatches = entries
            .first()
            .map_or_else(Vec::new, |entry| entry.mismatches(self.query, &self.host));
        let path = self.query.path;
        let by_path = entries
            .into_iter()
            .filter(|entry| {
                entry.prefixes().any(|prefix| path.starts_with(prefix)) && entry.matches_path(path)
            })
            .min_by(IndexedRoute::order);
        match by_path {
            Some(entry) if mismatches.is_empty() => Ok(entry),
            Some(_) => Err(mismatches),
            None => {
                mismatches.insert(0, Mismatch::Path);
                Err(mismatches)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, SocketAddr};

    use serde_json::json;
    use troop_http::Headers;

    use super::*;
    use crate::router::tests::route;
    use crate::router::{RouterBuilder, RouterFlavor};

    /// Why each route doesn't get `POST /v2/checkout/confirm` at shop.test; the first one does.
    fn mismatches(routes: &[serde_json::Value]) -> Vec<String> {
        let routes: Vec<_> = routes
            .iter()
            .map(|fields| route("r", fields.clone()))
            .collect();
        let mut builder = RouterBuilder::new(RouterFlavor::TraditionalCompatible);
        for (index, route) in routes.iter().enumerate() {
            builder.set(index, Some(route));
        }
        let router = builder.router();
        let mut headers = Headers::new();
        headers.append("Host", "shop.test");
        headers.append("X-Version", "1");
        let localhost = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let query = RouterInput {
            method: "POST",
            path: "/v2/checkout/confirm",
            query: None,
            headers: &headers,
            scheme: "http",
            sni: None,
            tls: false,
            source: SocketAddr::new(localhost, 5000),
            destination: (localhost, 8000),
        };
        let found = router.find(&query).expect("a route");
        assert_eq!(found.route_index, 0, "the first route gets the request");
        let comparison = RouteComparison::new(&router, &query, Some(&routes[0]));
        let others = routes.iter().enumerate().skip(1);
        others
            .map(|(index, route)| {
                let mismatches = comparison.mismatches(index, route);
                let texts: Vec<_> = mismatches.iter().map(ToString::to_string).collect();
                texts.join(", ")
            })
            .collect()
    }

    #[test]
    fn each_condition_that_fails_is_named() {
        let found = mismatches(&[
            json!({"paths": ["/v2/checkout"], "hosts": ["shop.test"], "methods": ["POST"]}),
            json!({"paths": ["/v3"], "hosts": ["a.test"]}),
            json!({"paths": ["/v2"], "methods": ["GET"]}),
            json!({"paths": ["/v2"], "headers": {"x-beta": ["1"]}}),
            json!({"paths": ["/v2"], "headers": {"x-version": ["2"]}}),
            json!({"expression": "http.path == \"/other\""}),
        ]);
        assert_eq!(
            found,
            [
                "different path, different host",
                "different method",
                "missing header x-beta",
                "different value of header x-version",
                "expression doesn't match",
            ]
        );
    }

    #[test]
    fn routes_that_match_too_say_why_they_come_later() {
        let found = mismatches(&[
            json!({"paths": ["/v2/checkout"], "hosts": ["shop.test"]}),
            json!({"paths": ["/v2/checkout"]}),
            json!({"paths": ["/v2/checkout"], "hosts": ["*.test"]}),
            json!({"paths": ["/v2"], "hosts": ["shop.test"]}),
            json!({"paths": ["/v2/checkout"], "hosts": ["shop.test"], "created_at": 9}),
            json!({"paths": ["/v2/checkout"], "hosts": ["shop.test"],
                "id": "ffffffff-ffff-ffff-ffff-ffffffffffff"}),
        ]);
        assert_eq!(
            found,
            [
                "matches too, but has fewer kinds of conditions",
                "matches too, but has no exact host",
                "matches too, but has a shorter path",
                "matches too, but was created later",
                "matches too, but was created in the same second and has a higher ID",
            ]
        );
    }

    #[test]
    fn expressions_come_before_other_routes() {
        let found = mismatches(&[
            json!({"expression": "http.path ^= \"/v2\"", "priority": 2}),
            json!({"expression": "http.method == \"POST\"", "priority": 1}),
            json!({"paths": ["/v2/checkout"]}),
        ]);
        assert_eq!(
            found,
            [
                "matches too, but has a lower priority",
                "matches too, but routes with an expression come first",
            ]
        );
    }
}
