//! Sample requests, to find out which route gets the requests that another one matches.

use std::sync::Arc;

use regex_syntax::hir::{Class, Hir, HirKind};
use troop_http::path::normalize;
use troop_http::{Method, Request};
use troop_model::Route;
use troop_plugin::exchange::{ClientInfo, ClientTls, RequestId};
use troop_plugin::{EmptyConfig, Exchange};

/// Without `OPTIONS`, which often has a route of its own.
pub const COMMON_METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];
/// Stands for any text that no other route names.
const ANY: &str = "lint-q7x";
/// Maximum number of requests to try for each route. Routes that need more aren't checked.
const MAX_PROBES: usize = 256;
/// Maximum length of a repetition in the example for a regular expression, in bytes.
const MAX_REPEATED: usize = 1024;

/// A request that a route matches.
pub struct SampleRequest {
    pub exchange: Exchange,
    /// Which of the route's paths, methods and hosts it uses: `the path '/a'`.
    pub conditions: Vec<String>,
}

/// Requests that represent everything that a route matches. `None` if this isn't known, because it
/// has regular expressions, an expression, listeners, or too many combinations.
pub fn probes(route: &Route) -> Option<Vec<SampleRequest>> {
    with_paths(route, route.paths.as_deref().unwrap_or_default())
}

/// Like [`probes`], with one example for each path that is a regular expression. These requests
/// don't represent everything that the route matches, and it may not match all of them.
pub fn examples(route: &Route) -> Option<Vec<SampleRequest>> {
    let paths = route.paths.iter().flatten();
    let paths = paths.filter_map(|path| match path.strip_prefix('~') {
        Some(pattern) => example(&regex_syntax::parse(pattern).ok()?),
        None => Some(path.clone()),
    });
    with_paths(route, &Vec::from_iter(paths))
}

/// A text that a regular expression matches, if its assertions hold.
fn example(part: &Hir) -> Option<String> {
    match part.kind() {
        HirKind::Empty | HirKind::Look(_) => Some(String::new()),
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok(),
        HirKind::Class(Class::Bytes(_)) => None,
        HirKind::Class(Class::Unicode(class)) => {
            let mut letters = ('a'..='z').chain('0'..='9').chain('!'..='~');
            let found = letters.find(|letter| {
                class
                    .iter()
                    .any(|range| (range.start()..=range.end()).contains(letter))
            });
            found.map(String::from)
        }
        HirKind::Repetition(repeated) => {
            let (text, times) = (example(&repeated.sub)?, repeated.min.max(1) as usize);
            (text.len().saturating_mul(times) <= MAX_REPEATED).then(|| text.repeat(times))
        }
        HirKind::Capture(capture) => example(&capture.sub),
        HirKind::Concat(parts) => parts.iter().map(example).collect(),
        HirKind::Alternation(parts) => parts.iter().find_map(example),
    }
}

fn with_paths(route: &Route, paths: &[String]) -> Option<Vec<SampleRequest>> {
    if route.expression.is_some() || route.listeners.is_some() {
        return None;
    }
    let headers: Vec<_> = route.headers.iter().flatten().collect();
    let has_patterns = paths.iter().any(|path| path.starts_with('~'))
        || headers
            .iter()
            .any(|(_, values)| values.iter().any(|value| value.starts_with("~*")));
    if has_patterns || !route.is_http() {
        return None;
    }
    let mut targets = Vec::new();
    for path in paths {
        let separator = if path.ends_with('/') { "" } else { "/" };
        let below = format!("{path}{separator}{ANY}");
        targets.extend([(path.clone(), Some(path)), (below, Some(path))]);
    }
    if targets.is_empty() {
        targets.push((format!("/{ANY}"), None));
    }
    let mut hosts: Vec<_> = route.hosts.iter().flatten().map(Some).collect();
    if hosts.is_empty() {
        hosts.push(None);
    }
    let mut methods: Vec<Option<&str>> = route
        .methods
        .iter()
        .flat_map(|m| m.iter())
        .map(|m| Some(&**m))
        .collect();
    if methods.is_empty() {
        methods.push(None);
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
        let method = *choose(&methods, &mut combination)?;
        let (target, path) = choose(&targets, &mut combination)?.clone();
        let host = *choose(&hosts, &mut combination)?;
        let conditions = [
            path.map(|path| format!("the path '{path}'")),
            method.map(|method| format!("the method {method}")),
            host.map(|host| format!("the host '{host}'")),
        ];
        let mut request = Request {
            method: Method::parse(method.unwrap_or("LINT")),
            target,
            ..Request::default()
        };
        let host = host.map_or_else(|| format!("{ANY}.invalid"), |host| host.replace('*', ANY));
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
        probes.push(SampleRequest {
            exchange: x,
            conditions: conditions.into_iter().flatten().collect(),
        });
    }
    Some(probes)
}

/// Takes the next choice from the number of a combination, like a digit.
fn choose<'a, T>(options: &'a [T], combination: &mut usize) -> Option<&'a T> {
    let chosen = options.get(combination.checked_rem(options.len())?);
    *combination /= options.len();
    chosen
}
