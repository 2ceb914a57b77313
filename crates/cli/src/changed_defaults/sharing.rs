//! Changed defaults about what users, teams and environments share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use troop_model::{Consumer, PluginRow, is_derived_id};
use troop_plugin::ConfigView;
use troop_settings::Database;
use troop_snapshot::RouteEntry;

use super::{ChangedDefault, Gateway};

const MCP: &str = "ai-mcp-proxy";

const CACHES: [&str; 3] = [
    "proxy-cache",
    "proxy-cache-advanced",
    "graphql-proxy-cache-advanced",
];

/// The plugins that can give a request a header with a new value each time.
const SETTING_HEADERS: [&str; 7] = [
    "forward-auth",
    "opa",
    "post-function",
    "pre-function",
    "request-callout",
    "request-transformer",
    "request-transformer-advanced",
];

pub(super) const DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        name: "cached-plugin-headers",
        behavior: "Headers that plugins set are part of the cache key.",
        step: "If such a header differs between requests that may share a response, add it to \
               ignore_headers of the cache on these routes.",
        affected: routes_that_cache_after_setting_headers,
    },
    ChangedDefault {
        name: "team-consumers",
        behavior: "A team's consumers only pass the routes of that team.",
        step: "If they use these routes, add an acl that allows them and the other clients.",
        affected: routes_closed_to_a_team,
    },
    ChangedDefault {
        name: "sealed-conversations",
        behavior: "The IDs of the Responses API only work for the consumer that has got them.",
        step: "Set seal_conversations to false if consumers share conversations, or use their \
               IDs at the provider.",
        affected: proxies_that_start_to_seal,
    },
    ChangedDefault {
        name: "mcp-listener-token",
        behavior: "An MCP listener with several sources only gives its token to those that ask.",
        step: "If the route of these listeners passes on or adds Authorization, set \
               server.forward_client_credentials on the sources that need it.",
        affected: listeners_whose_sources_do_not_ask,
    },
    ChangedDefault {
        name: "mcp-session-secret",
        behavior: "An ID that is derived from names is no secret. With database = off, each node \
                   encrypts MCP sessions with a key of its own instead.",
        step: "Set server.session.client.secrets to a long random value.",
        affected: listeners_without_a_secret,
    },
    ChangedDefault {
        name: "redis-keys-by-name",
        behavior: "With database = off, the keys in Redis start with cluster_name.",
        step: "Give the nodes that share limits the same name. Their counts start again once.",
        affected: |gateway| {
            let settings = gateway.settings;
            let is_named = settings.database == Database::Off
                && !settings.is_follower()
                && settings.cluster_name.is_some();
            is_named
                .then(|| "cluster_name".to_owned())
                .into_iter()
                .collect()
        },
    },
];

fn routes_where(gateway: &Gateway<'_>, condition: impl Fn(&RouteEntry) -> bool) -> Vec<String> {
    gateway.entities_where("routes", |row| {
        let entry = gateway.snapshot.route(row.id);
        entry.is_some_and(|entry| condition(entry))
    })
}

fn runs_any(entry: &RouteEntry, names: &[&str]) -> bool {
    let mut plugins = entry.plan.plugins.iter();
    plugins.any(|plugin| names.contains(&plugin.name))
}

fn routes_that_cache_after_setting_headers(gateway: &Gateway<'_>) -> Vec<String> {
    routes_where(gateway, |entry| {
        runs_any(entry, &CACHES) && runs_any(entry, &SETTING_HEADERS)
    })
}

fn routes_closed_to_a_team(gateway: &Gateway<'_>) -> Vec<String> {
    let snapshot = gateway.snapshot;
    let configuration: &dyn ConfigView = snapshot;

    // One consumer stands for all that have the same owners.
    let consumers = configuration.all::<Consumer>();
    let mut by_owners = BTreeMap::new();
    for consumer in &consumers {
        let owners: BTreeSet<&str> = snapshot.teams().owners(consumer.tags.as_ref()).collect();
        by_owners.insert(owners, consumer);
    }

    routes_where(gateway, |entry| {
        let mut consumers = by_owners.values();
        entry.authenticates() && consumers.any(|own| snapshot.excludes_team_of(own, entry))
    })
}

fn proxies_that_start_to_seal(gateway: &Gateway<'_>) -> Vec<String> {
    gateway.plugins_where(&["ai-proxy", "ai-proxy-advanced"], |plugin| {
        let config = &plugin.config;
        let targets = config["targets"].as_array().into_iter().flatten();
        let mut targets = targets.chain([config]);
        config["seal_conversations"] != false
            && targets.any(|target| target["route_type"] == "llm/v1/responses")
    })
}

fn listeners_whose_sources_do_not_ask(gateway: &Gateway<'_>) -> Vec<String> {
    let configuration: &dyn ConfigView = gateway.snapshot;
    let plugins = configuration.all::<PluginRow>();

    gateway.plugins_where(&[MCP], |listener| {
        let is_source = |plugin: &&Arc<PluginRow>| {
            let mut tags = plugin.tags.iter().flat_map(|tags| tags.iter());
            plugin.name == MCP
                && !has_sessions(plugin)
                && tags.any(|tag| listener.config["server"]["tag"] == tag.0.as_str())
        };
        let sources = plugins.iter().filter(is_source);
        let mut choices =
            sources.map(|source| &source.config["server"]["forward_client_credentials"]);
        listener.config["mode"] == "listener"
            && choices.clone().filter(|choice| choice.is_null()).count() > 1
            && choices.all(|choice| *choice != true)
    })
}

fn listeners_without_a_secret(gateway: &Gateway<'_>) -> Vec<String> {
    gateway.plugins_where(&[MCP], |plugin| {
        let secrets = &plugin.config["server"]["session"]["client"]["secrets"];
        has_sessions(plugin) && secrets.is_null() && is_derived_id(plugin.id)
    })
}

fn has_sessions(plugin: &PluginRow) -> bool {
    let mode = plugin.config["mode"].as_str();
    matches!(mode, Some("listener" | "passthrough-listener"))
}
