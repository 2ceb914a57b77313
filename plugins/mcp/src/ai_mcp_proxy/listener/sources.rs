//! The routes whose tools a listener serves.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ahash::AHashMap;
use arc_swap::ArcSwapOption;
use troop_model::PluginRow;
use troop_plugin::inner::{self, PluginRoute, RouteHandle};
use troop_plugin::{ConfigView, Exchange, Plugin};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::cache::ServerList;
use crate::ai_mcp_proxy::AiMcpProxy;
use crate::ai_mcp_proxy::config::{DEFAULT_TIMEOUT, ProxyMode, plain_name};
use crate::ai_mcp_proxy::policy::{Policy, Rules};
use crate::ai_mcp_proxy::watch::RouteWatch;
use crate::kit::error::{RpcError, RpcResult};
use crate::kit::list::Primitive;

/// An MCP server, or a route with REST tools.
pub struct Source {
    /// Names it in sessions and handles, on all nodes.
    pub key: u64,
    /// The same as text, before the IDs of its questions and events.
    pub id_prefix: Arc<str>,
    /// Changes if cached sessions and lists may be those of another server.
    pub revision: u64,
    /// That of its service.
    pub name: String,
    prefix: String,
    pub route: RouteHandle,
    /// The plugin of a service runs on all its routes.
    pub on_other_routes: Vec<Self>,
    pub policy: Arc<Policy>,
    pub watch: Arc<RouteWatch>,
    /// The timeout for sessions, lists and REST tools.
    pub timeout: Duration,
    /// How long a server's call can be silent, if `server.timeout` isn't at its default. The
    /// service's `read_timeout` applies in any case.
    pub call_timeout: Option<Duration>,
    pub forwards_headers: bool,
    /// `None` for an MCP server.
    pub rest_tools: Option<Arc<ServerList>>,
}

/// Remembers the sources of a plugin's routes until the configuration changes.
#[derive(Default)]
pub struct SourceTable(ArcSwapOption<SourcesByRoute>);

struct SourcesByRoute {
    configuration: Weak<dyn ConfigView>,
    routes: AHashMap<Uuid, Arc<[Arc<Source>]>>,
}

impl SourceTable {
    /// The sources of the request's route.
    pub fn get(&self, policy: &Policy, x: &Exchange) -> RpcResult<Arc<[Arc<Source>]>> {
        if let Some(known) = &*self.0.load()
            && std::ptr::addr_eq(known.configuration.as_ptr(), Arc::as_ptr(&x.configuration))
        {
            return known.get(x);
        }

        let all = inner::sender(x)?.routes_with(x, AiMcpProxy::NAME);
        let routes = all.iter().filter(|(_, instance)| instance.id == policy.id);
        let routes =
            routes.map(|route| (route.0.route.id, of(route, &all, &*x.configuration).into()));
        let found = Arc::new(SourcesByRoute {
            configuration: Arc::downgrade(&x.configuration),
            routes: routes.collect(),
        });
        self.0.store(Some(Arc::clone(&found)));
        found.get(x)
    }
}

impl SourcesByRoute {
    fn get(&self, x: &Exchange) -> RpcResult<Arc<[Arc<Source>]>> {
        let sources = x
            .route
            .as_ref()
            .and_then(|route| self.routes.get(&route.id));
        sources
            .cloned()
            .ok_or_else(|| RpcError::new(500, "The listener has no route"))
    }
}

pub fn policy_of(route: &PluginRoute) -> Option<&Arc<Policy>> {
    Some(&route.1.plugin::<AiMcpProxy>()?.policy)
}

/// The sources of a route, by name. Unless it is a `listener`, that is only the route itself.
pub fn of(
    own: &PluginRoute,
    all: &[PluginRoute],
    configuration: &(dyn ConfigView + 'static),
) -> Vec<Arc<Source>> {
    let Some(listener) = policy_of(own) else {
        return Vec::new();
    };
    if listener.config.mode != ProxyMode::Listener {
        return vec![Arc::new(Source::new(&own.0, listener, listener))];
    }
    let tagged = all.iter().filter_map(|route| {
        let (policy, wanted) = (policy_of(route)?, listener.config.server.tag.as_ref()?);
        let row = configuration.get::<PluginRow>(policy.id)?;
        let mode = policy.config.mode;
        let is_source = mode.has_rest_tools() || mode == ProxyMode::UpstreamServer;
        let has_tag = row.tags.as_ref()?.iter().any(|tag| tag.0 == *wanted);
        (is_source && has_tag).then(|| Source::new(&route.0, policy, listener))
    });
    let mut sources = Vec::from_iter(tagged);
    sources.sort_by_cached_key(|source| {
        let route = &source.route.route;
        (source.name.clone(), route.name.clone(), route.id)
    });
    let mut distinct = Vec::<Source>::new();
    for mut source in sources {
        match distinct.iter_mut().find(|first| first.key == source.key) {
            Some(first) => {
                source.watch = Arc::clone(&first.watch);
                first.on_other_routes.push(source);
            }
            None => distinct.push(source),
        }
    }
    distinct.into_iter().map(Arc::new).collect()
}

impl Source {
    fn new(route: &RouteHandle, policy: &Arc<Policy>, listener: &Policy) -> Self {
        let (own, outer) = (&policy.config.server, &listener.config.server);
        let service = route.service.as_deref();
        let id = service.map_or(route.route.id, |service| service.id);
        let name = service
            .and_then(|service| service.name.as_deref())
            .or(route.route.name.as_deref());
        let name = name.map_or_else(|| id.to_string()[..8].to_owned(), str::to_owned);
        let key = xxh3_64(&[policy.id.into_bytes(), id.into_bytes()].concat());
        let address = service.map(|service| (&service.host, service.port, &service.path));
        let revision = format!("{key} {address:?} {:?}", own.upstream_protocol_version);
        let is_rest = policy.config.mode.has_rest_tools();
        let keeps_names = is_rest
            || policy.id == listener.id
            || own.preserve_upstream_tool_names
            || outer.preserve_upstream_tool_names;
        let timeout = if own.timeout == f64::from(DEFAULT_TIMEOUT) {
            outer.timeout
        } else {
            own.timeout
        };
        Self {
            key,
            id_prefix: format!("{key:016x}.").into(),
            revision: xxh3_64(revision.as_bytes()),
            prefix: if keeps_names {
                String::new()
            } else {
                plain_name(&name) + "_"
            },
            name,
            route: route.clone(),
            on_other_routes: Vec::new(),
            policy: Arc::clone(policy),
            watch: policy.watches.route(route.route.id),
            timeout: Duration::from_millis(timeout as u64),
            call_timeout: (timeout != f64::from(DEFAULT_TIMEOUT))
                .then(|| Duration::from_millis(timeout as u64)),
            forwards_headers: own.forward_client_headers && outer.forward_client_headers,
            rest_tools: is_rest.then(|| Arc::new(ServerList::of_rest_tools(policy))),
        }
    }

    /// What clients see before its names.
    pub fn prefix(&self, primitive: Primitive) -> &str {
        if primitive == Primitive::Resources {
            ""
        } else {
            &self.prefix
        }
    }

    /// Its rules for one of its own names, unless they are those of the listener anyway.
    pub fn rules<'a>(
        &'a self,
        listener: &'a Policy,
        primitive: Primitive,
        name: &'a str,
    ) -> Option<Rules<'a>> {
        if self.policy.id == listener.id {
            return None;
        }
        let mut rules = self.policy.rules(primitive, name).behind(listener);
        rules.is_checked_again = self.route.is_guarded;
        Some(rules)
    }

    /// Whether it has a tool with this name of its own. `None` if this node can't tell yet.
    pub fn has_tool(&self, name: &str) -> Option<bool> {
        match &self.rest_tools {
            Some(tools) => Some(tools.entries.contains_key(name)),
            None => self.watch.has_tool(name),
        }
    }

    /// Whether clients may see one of its tools under this name.
    pub fn may_offer(&self, shown: &str) -> bool {
        let name = shown.strip_prefix(self.prefix.as_str());
        name.is_some_and(|name| self.has_tool(name) != Some(false))
    }

    /// The ACLs that match no tool, but were evidently meant for the one that clients see as
    /// `shown`: the listener's without the prefix, and the source's with it. They apply in addition
    /// to the others, so that such a slip opens nothing.
    pub fn misnamed_acls<'a>(
        &'a self,
        listener: &'a Policy,
        all: &[Arc<Self>],
        primitive: Primitive,
        shown: &'a str,
    ) -> [Option<Rules<'a>>; 2] {
        let prefix = self.prefix(primitive);
        if prefix.is_empty() || !(listener.has_acls || self.policy.has_acls) {
            return [None, None];
        }

        let name = &shown[prefix.len()..];
        let of_listener = listener.rules(primitive, name);
        let lacks_prefix =
            of_listener.own_acl().is_some() && !all.iter().any(|source| source.may_offer(name));

        let of_source = self.policy.rules(primitive, shown).behind(listener);
        let has_prefix = of_source.own_acl().is_some() && self.has_tool(shown) != Some(true);

        [
            lacks_prefix.then_some(of_listener),
            has_prefix.then_some(of_source),
        ]
    }
}

/// A route's first path that is no regular expression.
pub fn plain_path(route: &troop_model::Route) -> &str {
    let mut paths = route.paths.iter().flatten();
    paths
        .find(|path| path.starts_with('/'))
        .map_or("/", String::as_str)
}

/// A route's first host without a wildcard.
pub fn plain_host(route: &troop_model::Route) -> Option<&str> {
    route
        .hosts
        .iter()
        .flatten()
        .map(String::as_str)
        .find(|host| !host.contains('*'))
}
