//! Changed defaults about what upstreams, logs and viewers get to see.

use std::collections::HashMap;
use std::sync::Arc;

use schema::field::PrivateContent;
use serde_json::Value;
use troop_lua::template::reads_header_by_underscores;
use troop_model::{PluginRow, Route};
use troop_plugin::forwarded::claims_identity;
use troop_plugin::log_secrets::LogSecrets;
use troop_plugin::registry;
use troop_routing::router::ambiguous_paths::AmbiguousPaths;
use troop_snapshot::RouteEntry;

use super::{ChangedDefault, Gateway};

const REQUEST_TRANSFORMERS: [&str; 2] = ["request-transformer", "request-transformer-advanced"];
const RESPONSE_TRANSFORMERS: [&str; 2] = ["response-transformer", "response-transformer-advanced"];
/// The plugins whose records have the headers that the upstream gets.
const LOGS: [&str; 6] = [
    "file-log", "http-log", "loggly", "syslog", "tcp-log", "udp-log",
];

pub(super) const DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        name: "encoded-paths",
        behavior: "A path such as /api%2Fadmin gets 400 if /api/admin has other plugins than /api.",
        step: "If clients send such paths, and the upstream doesn't decode them, set \
            ambiguous_paths = allow.",
        affected: guarded_below_other_routes,
    },
    ChangedDefault {
        name: "claimed-identity",
        behavior: "A client's X-Consumer-*, X-Credential-* and X-Authenticated-* headers are \
            removed before a route is chosen.",
        step: "Add the gateway that sends them to trusted_ips, or use another header.",
        affected: reading_claimed_identity,
    },
    ChangedDefault {
        name: "guarded-json-fields",
        behavior: "A rule for a field of a JSON request also covers its name in another case, the \
            objects of an array, and JSON that is sent as another type.",
        step: "If Admin and admin are different fields, name both in the rule or schema. Have \
            clients send JSON as application/json.",
        affected: guarding_request_fields,
    },
    ChangedDefault {
        name: "hidden-response-fields",
        behavior: "Fields are also removed and replaced in the objects of an array, and jq also \
            changes types such as application/vnd.api+json.",
        step: "Check that no client needs these fields.",
        affected: hiding_response_fields,
    },
    ChangedDefault {
        name: "headers-in-templates",
        behavior: "In a template, headers.x_user only reads X-User.",
        step: "If the header's name has underscores, write headers[\"x_user\"].",
        affected: |gateway| enabled_plugins(gateway, has_underscored_header),
    },
    ChangedDefault {
        name: "added-values-in-logs",
        behavior: "The values that plugins add for the upstream are REDACTED in logs.",
        step: "Rotate the secrets among them, as earlier logs have them. Log the others with \
            custom_fields_by_lua.",
        affected: adding_logged_values,
    },
    ChangedDefault {
        name: "hidden-from-viewers",
        behavior: "Viewers don't see Lua code, nor the values that plugins add for the upstream.",
        step: "Give those who need them the role read-only.",
        affected: hidden_from_viewers,
    },
];

fn enabled_plugins(gateway: &Gateway<'_>, condition: impl Fn(&PluginRow) -> bool) -> Vec<String> {
    let is_affected = |plugin: Arc<PluginRow>| plugin.enabled && condition(&plugin);
    gateway.entities_where("plugins", |row| row.typed().is_some_and(is_affected))
}

/// The routes whose paths, with an encoded slash, would match a route without their plugins.
fn guarded_below_other_routes(gateway: &Gateway<'_>) -> Vec<String> {
    if gateway.settings.ambiguous_paths != AmbiguousPaths::RejectTraversal {
        return Vec::new();
    }

    let snapshot = gateway.snapshot;
    let rows = snapshot.catalog.rows("routes");
    let mut by_path = HashMap::<&str, Vec<&RouteEntry>>::new();
    for entry in rows.filter_map(|row| snapshot.route(row.id)) {
        for path in entry.route.paths.iter().flatten() {
            by_path.entry(path).or_default().push(entry);
        }
    }

    let is_below_other = |entry: &RouteEntry, path: &str| {
        let last_slash = path.rfind('/').unwrap_or(0);
        let outer = (1..=last_slash).filter_map(|end| by_path.get(path.get(..end)?));
        outer.flatten().any(|outer| {
            let hosts = [*outer, entry].map(|each| each.route.hosts.as_ref());
            let may_share_host = match hosts {
                [Some(outer), Some(inner)] => outer.iter().any(|host| inner.contains(host)),
                _ => true,
            };
            may_share_host && !outer.plan.includes_guards(&entry.plan)
        })
    };
    gateway.entities_where("routes", |row| {
        snapshot.route(row.id).is_some_and(|entry| {
            let mut paths = entry.route.paths.iter().flatten();
            paths.any(|path| is_below_other(entry, path.trim_start_matches('~')))
        })
    })
}

/// The routes and plugins that choose or identify clients by such a header.
fn reading_claimed_identity(gateway: &Gateway<'_>) -> Vec<String> {
    let is_claim = |name: &str| claims_identity(name.as_bytes());
    let matches_claim = |route: Arc<Route>| {
        let headers = route.headers.iter().flat_map(|headers| headers.keys());
        headers.map(|name| &**name).any(is_claim)
    };

    let mut affected =
        gateway.entities_where("routes", |row| row.typed().is_some_and(matches_claim));
    affected.extend(enabled_plugins(gateway, |plugin| {
        let lists = ["key_names", "header_names"].map(|name| plugin.config[name].as_array());
        let names = lists.into_iter().flatten().flatten();
        names.filter_map(Value::as_str).any(is_claim)
    }));
    affected
}

fn has_entries(config: &Value, operations: &[&str], part: &str) -> bool {
    let mut lists = operations.iter().map(|name| config[*name][part].as_array());
    lists.any(|list| list.is_some_and(|list| !list.is_empty()))
}

fn guarding_request_fields(gateway: &Gateway<'_>) -> Vec<String> {
    enabled_plugins(gateway, |PluginRow { name, config, .. }| {
        match name.as_str() {
            "jq" => config["request_jq_program"].is_string(),
            "oas-validation" => config["validate_request_body"] != false,
            // Kong's own format rejects all fields that it doesn't name.
            "request-validator" => config["body_schema"].is_string() && config["version"] != "kong",
            name => {
                REQUEST_TRANSFORMERS.contains(&name)
                    && has_entries(config, &["remove", "rename", "replace"], "body")
            }
        }
    })
}

fn hiding_response_fields(gateway: &Gateway<'_>) -> Vec<String> {
    enabled_plugins(gateway, |PluginRow { name, config, .. }| {
        match name.as_str() {
            "jq" => config["response_jq_program"].is_string(),
            name => {
                RESPONSE_TRANSFORMERS.contains(&name)
                    && has_entries(config, &["remove", "replace"], "json")
            }
        }
    })
}

fn has_underscored_header(plugin: &PluginRow) -> bool {
    registry::plugin(&plugin.name).is_some_and(|descriptor| {
        let mut templates = (descriptor.templates)(&plugin.config).texts.into_iter();
        templates.any(reads_header_by_underscores)
    })
}

fn adding_logged_values(gateway: &Gateway<'_>) -> Vec<String> {
    if gateway.plugins_where(&LOGS, |_| true).is_empty() {
        return Vec::new();
    }
    enabled_plugins(gateway, adds_values)
}

/// A reference to a vault has a colon, so it counts like `name:value`.
fn adds_values(plugin: &PluginRow) -> bool {
    registry::plugin(&plugin.name).is_some_and(|descriptor| {
        let config = &plugin.config;
        LogSecrets::of_plugin((descriptor.config)(), config, config).has_names()
    })
}

fn has_code(plugin: &PluginRow) -> bool {
    let mut has_code = false;
    if let Some(descriptor) = registry::plugin(&plugin.name) {
        (descriptor.config)().walk(&plugin.config, "", &mut |field, _, value| {
            let is_set = !value.is_null() && value.as_array().is_none_or(|list| !list.is_empty());
            has_code |= is_set && field.private == Some(PrivateContent::Code);
        });
    }
    has_code
}

fn hidden_from_viewers(gateway: &Gateway<'_>) -> Vec<String> {
    let catalog = &gateway.snapshot.catalog;
    if catalog.rows("rbac_users").next().is_none() {
        return Vec::new();
    }
    enabled_plugins(gateway, |plugin| adds_values(plugin) || has_code(plugin))
}
