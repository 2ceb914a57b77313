//! Changed defaults about which clients a restriction admits.

use std::collections::HashSet;
use std::sync::Arc;

use serde_json::Value;
use troop_model::PluginRow;
use troop_snapshot::authentication::identification;

use super::{ChangedDefault, Gateway};

pub(super) const DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        name: "token-audience",
        behavior: "Without audience_required or scopes_required, openid-connect only accepts \
            access tokens that name one of its client_id.",
        step: "List your audiences in config.audience_required, or set config.accept_any_audience.",
        affected: |gateway| gateway.plugins_where(&["openid-connect"], lacks_audience),
    },
    ChangedDefault {
        name: "bound-tokens",
        behavior: "A token that is bound to a client certificate needs that certificate.",
        step: "If your provider binds tokens, add tls-handshake-modifier, or set \
            config.ignore_certificate_binding where TLS ends earlier.",
        affected: plugins_that_check_bindings,
    },
    ChangedDefault {
        name: "group-strings",
        behavior: "A claim of groups or roles that is a string is one name.",
        step: "If your provider separates groups with spaces, make it send a list.",
        affected: plugins_that_read_groups,
    },
    ChangedDefault {
        name: "early-termination",
        behavior: "A request-termination with an error status runs before plugins that respond or \
            call other servers, such as redirect, aws-lambda and the caches.",
        step: "If the other plugin is meant to respond, remove the termination from its route.",
        affected: |gateway| early_rejections(gateway, "request-termination"),
    },
    ChangedDefault {
        name: "denied-groups",
        behavior: "The deny list of acl covers ACL groups, consumer groups and the groups of an \
            identity provider.",
        step: "If groups of different kinds share a name by accident, rename one.",
        affected: wider_deny_lists,
    },
    ChangedDefault {
        name: "tool-deny-lists",
        behavior: "The acl of an MCP tool adds to default_acl if it only has deny.",
        step: "If more callers are meant to use the tool, give it an allow list.",
        affected: |gateway| gateway.plugins_where(&["ai-mcp-proxy"], has_tool_that_only_denies),
    },
    ChangedDefault {
        name: "unlisted-resources",
        behavior: "An MCP listener only reads a resource that no list or template has if it is the \
            page of an app, or if the same node has given the caller a link to it.",
        step: "If callers need more, set config.server.read_unlisted_resources to true.",
        affected: |gateway| {
            gateway.plugins_where(&["ai-mcp-proxy"], |plugin| {
                let choice = &plugin.config["server"]["read_unlisted_resources"];
                plugin.config["mode"] == "listener" && choice.is_null()
            })
        },
    },
    ChangedDefault {
        name: "cors-credentials",
        behavior: "cors only allows credentials for the origins that it lists.",
        step: "List the origins in config.origins, or write the regex .* for all.",
        affected: |gateway| gateway.plugins_where(&["cors"], has_credentials_for_all),
    },
    ChangedDefault {
        name: "cors-filter-first",
        behavior: "On a route with cors-filter, cors writes no headers.",
        step: "List all origins of the route in its cors-filter.",
        affected: routes_with_two_cors_plugins,
    },
    ChangedDefault {
        name: "missing-secrets",
        behavior: "kong.vault.get fails the request if the secret is missing.",
        step: "Read optional secrets with pcall.",
        affected: |gateway| {
            gateway.entities_where("plugins", |row| {
                !row.is_disabled() && row.text().contains("kong.vault.get(")
            })
        },
    },
];

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn has_elements(list: &Value) -> bool {
    elements(list).next().is_some()
}

/// Whether a plugin for OAuth accepts access tokens that clients have from the provider.
fn takes_tokens(plugin: &PluginRow) -> bool {
    let methods = &plugin.config["auth_methods"];
    let mut names = elements(methods).filter_map(Value::as_str);
    methods.is_null() || names.any(|name| matches!(name, "bearer" | "introspection" | "userinfo"))
}

fn lacks_audience(plugin: &PluginRow) -> bool {
    let config = &plugin.config;
    takes_tokens(plugin)
        && !has_elements(&config["audience_required"])
        && !has_elements(&config["scopes_required"])
        && config["accept_any_audience"].is_null()
}

fn plugins_that_check_bindings(gateway: &Gateway<'_>) -> Vec<String> {
    let names = ["openid-connect", "ai-mcp-oauth2", "oauth2-introspection"];
    gateway.plugins_where(&names, |plugin| {
        takes_tokens(plugin) && plugin.config["ignore_certificate_binding"].is_null()
    })
}

fn plugins_that_read_groups(gateway: &Gateway<'_>) -> Vec<String> {
    let options = [
        "groups_required",
        "roles_required",
        "authenticated_groups_claim",
        "consumer_groups_claim",
    ];
    gateway.plugins_where(&["openid-connect", "ai-mcp-oauth2"], |plugin| {
        options
            .iter()
            .any(|name| has_elements(&plugin.config[name]))
    })
}

/// The plugins with this name that run before another one, although their priority is lower.
pub(super) fn early_rejections(gateway: &Gateway<'_>, name: &str) -> Vec<String> {
    let routes = gateway.snapshot.served_routes();
    let turns = routes.flat_map(|entry| &entry.plan.plugins);
    let early: HashSet<_> = turns
        .filter(|turn| turn.is_early_turn && turn.name == name)
        .flat_map(|turn| turn.instances())
        .filter(|instance| instance.rejects_early)
        .map(|instance| instance.id)
        .collect();
    gateway.entities_where("plugins", |row| early.contains(&row.id))
}

fn wider_deny_lists(gateway: &Gateway<'_>) -> Vec<String> {
    let catalog = &gateway.snapshot.catalog;
    let mut plugins = catalog.rows("plugins").filter_map(|row| row.typed());
    let has_provided_groups =
        plugins.any(|plugin: Arc<PluginRow>| identification(&plugin).provides_groups);

    gateway.plugins_where(&["acl"], |plugin| {
        let config = &plugin.config;
        let is_new_consumer_group = |name: &str| {
            config["include_consumer_groups"] != true
                && catalog.find("consumer_groups", "name", name).is_some()
        };
        let mut denied = elements(&config["deny"]).filter_map(Value::as_str);
        denied.any(|name| {
            has_provided_groups
                || config["always_use_authenticated_groups"] == true
                || is_new_consumer_group(name)
        })
    })
}

fn has_tool_that_only_denies(plugin: &PluginRow) -> bool {
    let mut defaults = elements(&plugin.config["default_acl"]);
    let mut acls = elements(&plugin.config["tools"]).map(|tool| &tool["acl"]);
    defaults.any(|default| default["scope"] == "tools")
        && acls.any(|acl| acl["allow"].is_null() && !acl["deny"].is_null())
}

fn has_credentials_for_all(plugin: &PluginRow) -> bool {
    let origins = &plugin.config["origins"];
    plugin.config["credentials"] == true
        && (!has_elements(origins) || elements(origins).any(|origin| origin == "*"))
}

fn routes_with_two_cors_plugins(gateway: &Gateway<'_>) -> Vec<String> {
    let routes = gateway.snapshot.served_routes().filter(|entry| {
        let has = |name: &str| entry.plan.plugins.iter().any(|slot| slot.name == name);
        has("cors") && has("cors-filter")
    });
    let ids: HashSet<_> = routes.map(|entry| entry.route.id).collect();
    gateway.entities_where("routes", |row| ids.contains(&row.id))
}
