//! Rejects the requests that a loss is about, if it turns up after the takeover.
//!
//! A blocker is a plugin that no node has, so that every node responds with 503 where it applies.
//! Each comparison computes all blockers anew, and so they go away with their cause.

use std::collections::BTreeMap;
use std::sync::Arc;

use schema::{EntityType, Object, json};
use troop_catalog::{Catalog, Change, Row, Schemas, row};
use troop_declarative::missing_plugins::plugin_name;
use troop_model::PluginRow;
use troop_plugin::{ALL_PROTOCOLS, registry};
use troop_store::postgres::kong::MEMBERSHIPS;
use uuid::Uuid;

use super::incoming::valid_row;
use super::merge::{deletion, make};

/// The name of the plugin, and the tag of the routes that only exist for it.
const NAME: &str = "not-taken-over";
/// The fields that decide which requests a route gets. Routes for gRPC need their `strip_path`.
const MATCHING: &[&str] = &[
    "created_at",
    "destinations",
    "expression",
    "headers",
    "hosts",
    "methods",
    "paths",
    "priority",
    "protocols",
    "regex_priority",
    "snis",
    "sources",
    "strip_path",
];

/// Requests to reject.
pub enum Blocker {
    /// Those that a plugin with these parents applies to. Without any, these are all requests.
    Scope(Vec<(&'static str, Uuid)>),
    /// Those that match a route of Kong, which would otherwise reach a more general route.
    Route(Arc<Row>),
}

impl Blocker {
    /// The requests that Kong may restrict with a row that Troop can't store. `is_present` says
    /// whether Troop has an earlier version of it.
    pub fn for_row(row: &Arc<Row>, is_present: bool) -> Vec<Self> {
        let itself = Self::Scope(vec![(row.schema.name, row.id)]);
        match row.schema.name {
            "routes" => vec![itself, Self::Route(Arc::clone(row))],
            "services" | "consumers" => vec![itself],
            "plugins" if can_reject(row) => vec![Self::Scope(row.parents())],
            "plugins" => Vec::new(),
            // A credential's earlier secret may be revoked, and a group may be on a list to deny.
            entity if is_present || entity == "acls" || entity == MEMBERSHIPS => {
                let parents = row.parents().into_iter();
                let consumer = parents.filter(|(entity, _)| *entity == "consumers");
                consumer.map(|parent| Self::Scope(vec![parent])).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// Whether the row of a plugin may make Kong reject requests.
pub fn can_reject(plugin: &Row) -> bool {
    let known = plugin_name(plugin).and_then(|name| registry::plugin(&name));
    !plugin.is_disabled() && known.is_none_or(|known| known.can_reject())
}

/// Whether a row was created by [`replace`].
pub fn is_blocker(row: &Row) -> bool {
    if !row.text().contains(NAME) {
        return false;
    }
    match row.schema.name {
        "plugins" => plugin_name(row).as_deref() == Some(NAME),
        "routes" => row.object().get("tags") == Some(&json!([NAME])),
        _ => false,
    }
}

/// Makes `blockers` the only ones in a configuration.
pub fn replace(catalog: &mut Catalog, blockers: &[Blocker], schemas: &Schemas) {
    let (mut routes, mut plugins) = (BTreeMap::new(), BTreeMap::new());
    for blocker in blockers {
        let plugin = match blocker {
            Blocker::Scope(scope) => plugin(scope),
            Blocker::Route(of_kong) => {
                let Some(route) = route(of_kong, schemas) else {
                    tracing::debug!(route = ?of_kong, "cannot tell which requests a route gets");
                    continue;
                };
                let plugin = plugin(&[("routes", route.id)]);
                routes.insert(route.id, route);
                plugin
            }
        };
        plugins.insert(plugin.id, plugin);
    }

    let present = catalog.rows("plugins").chain(catalog.rows("routes"));
    let outdated = present.filter(|row| {
        is_blocker(row) && !routes.contains_key(&row.id) && !plugins.contains_key(&row.id)
    });
    let mut changes = Vec::from_iter(outdated.map(|row| deletion(row.schema, row.id)));

    // A plugin that exists keeps its times, unless somebody has disabled it.
    plugins.retain(|id, _| {
        catalog
            .get("plugins", id)
            .is_none_or(|row| row.is_disabled())
    });
    let rows = routes.into_values().chain(plugins.into_values());
    changes.extend(rows.map(|row| Change::Import(vec![row])));

    for change in changes {
        // This fails if Troop lacks the route, service or consumer, which then has no requests.
        if let Err(error) = make(catalog, change, schemas) {
            tracing::debug!(reason = %error.message, "a loss needs no blocker");
        }
    }
}

fn plugin(scope: &[(&'static str, Uuid)]) -> Arc<Row> {
    let entity = PluginRow::entity();
    let id = scope.iter().fold(derived_id(Uuid::nil()), |id, parent| {
        Uuid::new_v5(&id, parent.1.as_bytes())
    });
    let now = row::now() / 1000;

    let mut body = Object::new();
    for (field, parent) in entity.record.foreign_keys() {
        let found = scope.iter().find(|(entity, _)| *entity == parent);
        let key = found.map(|(_, id)| json!({"id": id}));
        body.insert(field.name.to_owned(), key.unwrap_or_default());
    }
    for (field, value) in [
        ("id", json!(id)),
        ("created_at", json!(now)),
        ("updated_at", json!(now)),
        ("name", json!(NAME)),
        ("instance_name", json!(null)),
        ("config", json!({})),
        ("protocols", json!(ALL_PROTOCOLS)),
        ("enabled", json!(true)),
        ("tags", json!(null)),
    ] {
        body.insert(field.to_owned(), value);
    }
    Arc::new(Row::new(entity, id, &body))
}

/// A route without a service that matches the same requests. `None` if Troop can't match them.
fn route(of_kong: &Row, schemas: &Schemas) -> Option<Arc<Row>> {
    let id = derived_id(of_kong.id);
    let mut fields = of_kong.object();
    fields.retain(|name, _| MATCHING.contains(&name.as_str()));
    fields.insert("id".to_owned(), json!(id));
    fields.insert("tags".to_owned(), json!([NAME]));
    valid_row(of_kong.schema, id, &fields, None, schemas).ok()
}

fn derived_id(from: Uuid) -> Uuid {
    Uuid::new_v5(&from, NAME.as_bytes())
}
