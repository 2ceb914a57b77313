//! Finds the copies of a plugin on the routes of a split, so that they share their counters.
//!
//! The copy on the oldest route owns the counters. So its counts stay where they are when a second
//! route joins it. Plugins with different configurations aren't copies: a low limit that protects
//! one backend must not be used up by the requests of another.

use std::collections::HashMap;
use std::sync::Arc;

use ahash::AHashMap;
use serde_json::Value;
use troop_catalog::Catalog;
use troop_model::reserved_tags::WEIGHT;
use troop_model::{PluginRow, Route, derived_option};
use troop_plugin::Services;
use troop_plugin::registry::plugin;
use troop_runtime::services::counter_owners::{CounterOwner, CounterOwners};
use uuid::Uuid;

use crate::weighted_routes::SplitKey;

/// The routes that have a weight, by their IDs. Those of disabled services are included, so that
/// disabling a service doesn't move counters.
#[derive(Default)]
pub(crate) struct SplitCounters(AHashMap<Uuid, (SplitKey, Arc<Route>)>);

impl SplitCounters {
    /// Publishes the owners of counters. Returns the IDs of the plugins that have another one now.
    pub fn update(&mut self, last: &Catalog, catalog: &Catalog, services: &Services) -> Vec<Uuid> {
        if catalog.same_rows(last, "routes") && catalog.same_rows(last, "plugins") {
            return Vec::new();
        }

        for (id, row) in catalog.changes(last, "routes") {
            self.0.remove(&id);
            if let Some(row) = row.filter(|row| row.text().contains(WEIGHT.start))
                && let Some(route) = row.typed::<Route>()
                && let Some(split) = SplitKey::of(&route)
            {
                self.0.insert(id, (split, route));
            }
        }

        let owners = self.owners(catalog, services.node.has_database);
        let changed = CounterOwners::of(services).replace(owners);
        if !changed.is_empty() {
            tracing::debug!(plugins = ?changed, "a split has changed whose counters plugins use");
        }
        changed
    }

    fn owners(&self, catalog: &Catalog, has_database: bool) -> HashMap<Uuid, CounterOwner> {
        // All nodes must choose the same owner. Without a database, they differ in when they have
        // created a route.
        let mut routes = Vec::from_iter(self.0.values());
        routes.sort_by_key(|&(_, route)| {
            let created_at = has_database.then_some(route.created_at);
            (created_at, route.name.as_deref(), route.id)
        });

        let mut originals = AHashMap::new();
        let mut owners = HashMap::new();
        for (split, route) in routes {
            let rows = catalog.children("plugins", "route", route.id);
            for row in rows.filter_map(|row| row.typed::<PluginRow>()) {
                let clients = (row.consumer, row.consumer_group);
                let identity = (split, row.name.clone(), clients, chosen_options(&row));
                let own = CounterOwner::new(row.id, Some(route.id), row.service.map(|key| key.id));

                let original = *originals.entry(identity).or_insert(own);
                if original != own {
                    owners.insert(row.id, original);
                }
            }
        }
        owners
    }
}

/// A plugin's options in the order of its schema, without those that were derived from its ID.
fn chosen_options(row: &PluginRow) -> Vec<Value> {
    let Some(descriptor) = plugin(&row.name) else {
        return Vec::new();
    };

    let mut options = Vec::new();
    for field in &(descriptor.config)().fields {
        let value = &row.config[field.name];
        let is_derived =
            field.derived && *value == derived_option(row.id, &format!("/{}", field.name));
        options.push(if is_derived {
            Value::Null
        } else {
            value.clone()
        });
    }
    options
}
