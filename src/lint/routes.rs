//! Routes that never get a request, because others come first; routes that everybody can use
//! without limits; upstreams without targets; services whose protocol is not supported.

use std::collections::BTreeSet;
use std::sync::Arc;

use uuid::Uuid;

use super::{FindingLevel, Linter};
use crate::declarative::present::label;
use crate::http::path::normalize;
use crate::http::{Method, Request};
use crate::model::{Route, Service};
use crate::plugin::Exchange;
use crate::plugin::exchange::{ClientInfo, ClientTls, RequestId};
use crate::plugins::plugin;
use crate::services::config_view::EmptyConfig;

/// Stands for any text that no other route names.
const ANY: &str = "lint-q7x";
/// Maximum number of requests to try for each route. Routes that need more aren't checked.
const MAX_PROBES: usize = 256;

impl Linter<'_> {
    pub(super) fn unreachable_routes(&mut self) {
        let snapshot = self.snapshot;
        for entry in snapshot.served_routes() {
            if unmarked_pattern(&entry.route).is_some() {
                // has a finding of its own
                continue;
            }
            let shares = entry.plan.plugins.iter().any(|planned| {
                plugin(planned.name).is_some_and(|descriptor| descriptor.shares_route)
            });
            let Some(probes) = probes(&entry.route).filter(|_| !shares) else {
                continue;
            };
            let mut others = BTreeSet::<Uuid>::new();
            let is_reached = probes.iter().any(|probe| {
                let found = snapshot.find_route(probe).map(|found| found.entry.route.id);
                others.extend(found.filter(|id| *id != entry.route.id));
                found == Some(entry.route.id)
            });
            let Some(row) = snapshot.catalog.get("routes", &entry.route.id) else {
                continue;
            };
            if is_reached {
                continue;
            }
            let others = others
                .iter()
                .filter_map(|id| snapshot.catalog.get("routes", id));
            let others: Vec<_> = others.map(|row| label(row, &snapshot.catalog)).collect();
            let reason = match others.is_empty() {
                true => "no request can match its conditions".to_owned(),
                false => format!("its requests go to {}", others.join(" and ")),
            };
            let fix = "delete it, or make its conditions more specific than those of the others";
            self.add(
                (FindingLevel::Error, "unreachable-route"),
                row,
                ["never gets a request", &reason, fix],
            );
        }
    }

    pub(super) fn unmarked_patterns(&mut self) {
        let snapshot = self.snapshot;
        for entry in snapshot.served_routes() {
            let row = snapshot.catalog.get("routes", &entry.route.id);
            let Some((row, path)) = row.zip(unmarked_pattern(&entry.route)) else {
                continue;
            };
            // the path of a request ends before a question mark
            let level = match path.contains('?') {
                true => FindingLevel::Error,
                false => FindingLevel::Warning,
            };
            self.add(
                (level, "regex-without-tilde"),
                row,
                [
                    &format!("has the path '{path}', which looks like a regular expression"),
                    "since format 3.0, paths that don't start with ~ are matched literally",
                    &format!("add ~ before it: '~{path}'"),
                ],
            );
        }
    }

    pub(super) fn open_routes(&mut self) {
        let snapshot = self.snapshot;
        let open = self.routes_where(|entry, plugins| {
            snapshot.access(Some(entry), plugins).is_public && plugins.rate_limit().is_none()
        });
        for row in open {
            self.add(
                (FindingLevel::Warning, "open-route"),
                row,
                [
                    "is open to everybody, without a limit",
                    "a single client can use up the capacity of its service",
                    "add an authentication plugin such as key-auth, or rate-limiting",
                ],
            );
        }
    }

    pub(super) fn upstreams_without_targets(&mut self) {
        let catalog = &self.snapshot.catalog;
        for service in catalog.rows("services") {
            let body = service.object();
            let host = body.get("host").and_then(|host| host.as_str());
            let upstream = host.and_then(|host| catalog.find("upstreams", "name", host));
            let Some(upstream) = upstream else { continue };
            let mut targets = catalog.children("targets", "upstream", upstream.id);
            if targets.all(|target| target.object().get("weight").is_some_and(|w| *w == 0)) {
                let reason = format!("requests to {} get 503", label(service, catalog));
                let fix = "add a target with a weight above 0";
                self.add(
                    (FindingLevel::Error, "no-targets"),
                    upstream,
                    ["has no targets", &reason, fix],
                );
            }
        }
    }

    pub(super) fn unsupported_protocols(&mut self) {
        let catalog = &self.snapshot.catalog;
        for row in catalog.rows("services") {
            let Some(service) = row.typed::<Service>() else {
                continue;
            };
            if let Some(reason) = service.unsupported() {
                let problem = format!("has the protocol {}", service.protocol);
                let fix = "let clients connect to the server directly, and delete the service";
                self.add(
                    (FindingLevel::Error, "unsupported-protocol"),
                    row,
                    [&problem, reason, fix],
                );
            }
        }
    }
}

/// A path of a route that looks like a regular expression, but doesn't start with `~`.
fn unmarked_pattern(route: &Route) -> Option<&String> {
    let signs = ["(?", ".*", ".+", "\\", "[^", "]+", "]*", "]{", "|"];
    route.paths.iter().flatten().find(|path| {
        !path.starts_with('~')
            && (path.ends_with('$') || signs.iter().any(|sign| path.contains(sign)))
    })
}

/// Requests that represent everything that a route matches. `None` if this isn't known, because it
/// has regular expressions, an expression, or too many combinations.
fn probes(route: &Route) -> Option<Vec<Exchange>> {
    if route.expression.is_some() {
        return None;
    }
    let paths = route.paths.as_deref().unwrap_or_default();
    let headers: Vec<_> = route.headers.iter().flatten().collect();
    let has_patterns = paths.iter().any(|path| path.starts_with('~'))
        || headers
            .iter()
            .any(|(_, values)| values.iter().any(|value| value.starts_with("~*")));
    let is_http = route
        .protocols
        .iter()
        .any(|protocol| matches!(protocol.as_str(), "http" | "https" | "grpc" | "grpcs"));
    if has_patterns || !is_http {
        return None;
    }
    let mut targets = Vec::new();
    for path in paths {
        let separator = if path.ends_with('/') { "" } else { "/" };
        targets.extend([path.clone(), format!("{path}{separator}{ANY}")]);
    }
    if targets.is_empty() {
        targets.push(format!("/{ANY}"));
    }
    let mut hosts: Vec<String> = route
        .hosts
        .iter()
        .flatten()
        .map(|h| h.replace('*', ANY))
        .collect();
    if hosts.is_empty() {
        hosts.push(format!("{ANY}.invalid"));
    }
    let mut methods: Vec<&str> = route
        .methods
        .iter()
        .flat_map(|m| m.iter())
        .map(|m| &**m)
        .collect();
    if methods.is_empty() {
        methods.push("LINT");
    }
    let snis = route.snis.iter().flat_map(|names| names.iter());
    let mut names: Vec<_> = snis.map(Some).collect();
    if names.is_empty() {
        names.push(None);
    }
    let choices = [targets.len(), hosts.len(), methods.len(), names.len()];
    let choices = choices.into_iter();
    let choices = choices.chain(headers.iter().map(|(_, values)| values.len().max(1)));
    let combinations = choices.fold(1, usize::saturating_mul);
    if combinations > MAX_PROBES {
        return None;
    }
    let mut probes = Vec::new();
    for mut combination in 0..combinations {
        let mut request = Request {
            method: Method::parse(choose(&methods, &mut combination)?),
            target: choose(&targets, &mut combination)?.clone(),
            ..Request::default()
        };
        let host = choose(&hosts, &mut combination)?;
        request.headers.append("Host", host);
        for (name, values) in &headers {
            let value = choose(values, &mut combination);
            request
                .headers
                .append(name, value.map_or("", |value| value));
        }
        let mut client = ClientInfo::default();
        if let Some(name) = choose(&names, &mut combination)? {
            client.scheme = "https";
            client.tls = Some(Arc::new(ClientTls {
                sni: Some(name.replace('*', ANY)),
                ..ClientTls::default()
            }));
        }
        let id = RequestId([b'0'; 32]);
        let mut x = Exchange::new(request, client, Arc::new(EmptyConfig), id);
        x.path = normalize(x.request.raw_path()).into_owned();
        probes.push(x);
    }
    Some(probes)
}

/// Takes the next choice from the number of a combination, like a digit.
fn choose<'a, T>(options: &'a [T], combination: &mut usize) -> Option<&'a T> {
    let chosen = options.get(combination.checked_rem(options.len())?);
    *combination /= options.len();
    chosen
}
