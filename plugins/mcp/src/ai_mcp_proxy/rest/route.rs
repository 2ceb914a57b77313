//! The route, method and path of a REST tool.

use std::cmp::Reverse;

use troop_http::percent;
use troop_model::Route;

use super::RestTool;
use crate::ai_mcp_proxy::listener::sources::{Source, plain_path};
use crate::kit::list::template_match;

impl RestTool {
    /// Of the routes of a service's plugin, the first that fits best.
    pub fn choose_route<'a>(&self, source: &'a Source) -> &'a Source {
        let all = std::iter::once(source).chain(&source.on_other_routes);
        let best = all.min_by_key(|source| {
            let route: &Route = &source.route.route;
            let method = self.method_on(route);
            let has_method = route
                .methods
                .as_ref()
                .is_none_or(|all| all.is_empty() || all.iter().any(|own| own == method));
            let host = self.config.host.as_ref();
            let has_host = route.hosts.iter().flatten().any(|own| Some(own) == host);
            let path = self.config.path.as_deref();
            let prefix = path.and_then(|path| prefix_length(route, path));
            Reverse((prefix.is_some(), has_method, has_host, prefix))
        });
        best.unwrap_or(source)
    }

    pub(super) fn method_on<'a>(&'a self, route: &'a Route) -> &'a str {
        let only = route
            .methods
            .as_ref()
            .filter(|all| all.len() == 1)
            .and_then(|all| all.first());
        self.config
            .method
            .as_ref()
            .or(only)
            .map_or("GET", String::as_str)
    }

    pub(super) fn path_on(&self, route: &Route) -> String {
        match &self.config.path {
            Some(path) => full_path(route, path),
            None => plain_path(route).to_owned(),
        }
    }

    /// Whether arguments have made `/orders/export` of `/orders/{id}`. That would bypass the rights
    /// and limits of another tool, or reach an operation that isn't offered at all.
    pub(super) fn leads_to_other_operation(&self, path: &str, source: &Source) -> bool {
        let route: &Route = &source.route.route;
        let path = ComparablePath::new(path);
        let own = ComparablePath::new(&self.path_on(route));

        let tools = source.policy.tools.values();
        let of_tools = tools
            .filter_map(|tool| tool.rest.as_ref())
            .filter(|tool| tool.method_on(route) == self.method_on(route))
            .map(|tool| tool.path_on(route));
        let excluded = self.config.excluded_paths.iter().flatten();
        let excluded = excluded.map(|other| full_path(route, other));

        of_tools.chain(excluded).any(|other| {
            let other = ComparablePath::new(&other);
            other.includes(&path) && !other.includes(&own)
        })
    }
}

/// The length of the route's path that `path` starts with. Of a regular expression, only its
/// literal start is compared.
fn prefix_length(route: &Route, path: &str) -> Option<usize> {
    if !path.starts_with('/') {
        return None;
    }

    let lengths = route.paths.iter().flatten().filter_map(|own| {
        if let Some(pattern) = own.strip_prefix('~') {
            let pairs = pattern.trim_start_matches('^').bytes().zip(path.bytes());
            return Some(pairs.take_while(|(a, b)| a == b).count());
        }
        let rest = path.strip_prefix(own.trim_end_matches('/'))?;
        (rest.is_empty() || rest.starts_with('/')).then_some(own.len())
    });
    lengths.max()
}

/// `deck file openapi2mcp` writes the paths of the API, without that of the route.
fn full_path(route: &Route, path: &str) -> String {
    if prefix_length(route, path).is_some() {
        return path.to_owned();
    }
    let prefix = plain_path(route).trim_end_matches('/');
    format!("{prefix}/{}", path.trim_start_matches('/'))
}

/// A path as lenient servers route it. It can have placeholders such as `{id}`.
pub struct ComparablePath {
    text: String,
    slashes: usize,
}

impl ComparablePath {
    pub fn new(path: &str) -> Self {
        let decoded = percent::decode(path.trim_end_matches('/').as_bytes());
        let text = String::from_utf8_lossy(&decoded).to_lowercase();
        Self {
            slashes: text.matches('/').count(),
            text,
        }
    }

    /// Whether `other` is this path, with any values for its placeholders.
    fn includes(&self, other: &Self) -> bool {
        self.slashes == other.slashes && template_match(&self.text, &other.text).is_some()
    }

    /// Whether some values for the placeholders could make this path match `other`, but not all.
    pub fn may_lead_to(&self, other: &Self) -> bool {
        let mut segments = self.text.split('/').zip(other.text.split('/'));
        self.slashes == other.slashes
            && self.text.contains('{')
            && segments.all(|(a, b)| a == b || a.contains('{') || b.contains('{'))
            && !other.includes(self)
    }
}
