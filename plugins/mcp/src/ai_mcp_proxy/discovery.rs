//! Finds the sources of a route among all routes that have this plugin.

use std::collections::HashSet;
use std::sync::Arc;

use troop_http::syntax::same_variable;
use troop_model::{PluginRow, Service};
use troop_plugin::ConfigView;
use troop_plugin::inner::{PluginRoute, RouteHandle};

use super::AiMcpProxy;
use super::config::{PLUGIN_NAME, ProxyMode};
use super::listener::credentials::{asks_for_credentials, has_own_rules};
use super::listener::sources::Source;
use super::other_plugins::{PluginScope, credential_headers, login_of};
use super::policy::Policy;

pub fn policy_of(route: &PluginRoute) -> Option<&Arc<Policy>> {
    Some(&route.1.plugin::<AiMcpProxy>()?.policy)
}

/// The sources of a route, by name. Unless it is a `listener`, that is only the route itself.
pub fn sources_of(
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

    // Disabled sources count too, as clients still send what is meant for them.
    let declared = declared_sources(listener, configuration);
    assign_token(&own.0, &declared, configuration, &mut sources);
    assign_credential_headers(&declared, configuration, &mut sources);

    // A service's plugin runs on each of its routes, but the service is one source.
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

/// The plugins of a listener's sources, including disabled ones.
fn declared_sources(
    listener: &Policy,
    configuration: &(dyn ConfigView + 'static),
) -> Vec<Arc<PluginRow>> {
    let Some(wanted) = &listener.config.server.tag else {
        return Vec::new();
    };

    let mut rows = configuration.all::<PluginRow>();
    rows.retain(|row| {
        let mut tags = row.tags.iter().flat_map(|tags| tags.iter());
        row.name == PLUGIN_NAME
            && tags.any(|tag| tag.0 == *wanted)
            && !matches!(
                row.config["mode"].as_str(),
                Some("listener" | "passthrough-listener")
            )
    });
    rows
}

/// Decides which sources get the token that the listener's route passes on.
fn assign_token(
    listener: &RouteHandle,
    declared: &[Arc<PluginRow>],
    configuration: &(dyn ConfigView + 'static),
    sources: &mut [Source],
) {
    let choice =
        |row: &Arc<PluginRow>| row.config["server"]["forward_client_credentials"].as_bool();
    let has_named_sources = declared.iter().any(|row| choice(row) == Some(true));
    let audience = servers_in_audience(listener, configuration, sources);

    // Sources that decline the token don't count. One global plugin can stand for several sources.
    let undecided = declared.iter().filter(|row| choice(row).is_none());
    let willing = sources.iter().filter(|source| source.gets_listeners_token);
    let willing: HashSet<u64> = willing.map(|source| source.key).collect();
    let has_several = undecided.count() > 1 || willing.len() > 1;

    for source in sources {
        source.gets_listeners_token &= match &audience {
            _ if has_named_sources => asks_for_credentials(&source.policy),
            Some(servers) => servers.contains(&source.name),
            None => !has_several,
        };
        tracing::debug!(
            route = %listener.route.id,
            source = source.name,
            gets_token = source.gets_listeners_token,
            "decided whether an MCP source gets its listener's token"
        );
    }
}

/// The servers for which the listener exchanges its token. `None` if it isn't for certain ones.
///
/// An audience is a server's if it is the name of any service, so it stays that server's when the
/// service is no longer a source. Any other audience, and the listener's own service, name none.
fn servers_in_audience(
    listener: &RouteHandle,
    configuration: &(dyn ConfigView + 'static),
    sources: &[Source],
) -> Option<Vec<String>> {
    let audience = exchanged_audience(listener, configuration);
    let listeners_service = listener.service.as_ref().map(|service| service.id);

    // A source without a named service has the name of its route.
    let names_server = |name: &String| {
        let service = configuration.find::<Service>("name", name);
        service.is_some_and(|service| Some(service.id) != listeners_service)
            || sources.iter().any(|source| source.name == *name)
    };
    (!audience.is_empty() && audience.iter().all(names_server)).then_some(audience)
}

/// Tells each source in which headers only the others expect a credential.
fn assign_credential_headers(
    declared: &[Arc<PluginRow>],
    configuration: &(dyn ConfigView + 'static),
    sources: &mut [Source],
) {
    let declared: Vec<PluginScope> = declared
        .iter()
        .map(|row| PluginScope::of(row).with_service_of_route(configuration))
        .collect();

    let rows = configuration.all::<PluginRow>();
    let mut expected = Vec::new();
    for row in rows.iter().filter(|row| row.enabled) {
        let names = credential_headers(row).into_iter();
        let names = names.filter(|name| !has_own_rules(name));
        let scope = PluginScope::of(row).with_service_of_route(configuration);
        if declared.iter().any(|source| source.overlaps(&scope)) {
            expected.extend(names.map(|name| (name, scope)));
        }
    }

    for source in sources {
        let is_own = |name: &str| {
            expected.iter().any(|(other, scope)| {
                same_variable(name.as_bytes(), other.as_bytes()) && scope.covers(&source.route)
            })
        };
        let names = expected.iter().map(|(name, _)| *name);
        let foreign = names.filter(|name| !is_own(name)).map(str::to_owned);
        source.foreign_credentials = foreign.collect();
    }
}

/// The audience that `ai-mcp-oauth2` on a route requests. It is empty without a token exchange.
fn exchanged_audience(
    route: &RouteHandle,
    configuration: &(dyn ConfigView + 'static),
) -> Vec<String> {
    let login = login_of(route, configuration);
    let exchange = login.as_ref().map(|login| &login.config["token_exchange"]);
    let Some(exchange) = exchange.filter(|exchange| exchange["enabled"] == true) else {
        return Vec::new();
    };

    let names = exchange["request"]["audience"]
        .as_array()
        .into_iter()
        .flatten();
    names
        .filter_map(|name| name.as_str().map(str::to_owned))
        .collect()
}
