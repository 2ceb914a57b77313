//! Finds the plugins that need a row, although they don't belong to it.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::Arc;

use schema::EntityType;
use uuid::Uuid;

use crate::catalog::{Catalog, Row};
use crate::model::{PluginRow, Target, Upstream};
use crate::snapshot::references::named_entities;

/// No plugin names these, so their changes are no reason to read all plugins.
const NEVER_NAMED: [&str; 3] = ["plugins", "routes", "services"];

/// The plugins of a configuration, by what they need.
pub struct DependentPlugins<'a> {
    catalog: &'a Catalog,
    /// By the [`key`] of what their configuration names. It may no longer exist.
    by_name: OnceCell<HashMap<(&'static str, String), Vec<&'a Row>>>,
}

impl<'a> DependentPlugins<'a> {
    pub fn new(catalog: &'a Catalog) -> Self {
        Self {
            catalog,
            by_name: OnceCell::new(),
        }
    }

    /// The plugins that name this version of a row, or the upstream of a target. For a vault, those
    /// that have secrets in it.
    pub fn of(&self, row: &Row) -> Vec<&'a Row> {
        let entity = row.schema.name;
        if NEVER_NAMED.contains(&entity) {
            return Vec::new();
        }
        if entity == "vaults" {
            let start = format!("{{vault://{}/", row.name().unwrap_or_default());
            let plugins = self.catalog.rows(PluginRow::entity().name).map(Arc::as_ref);
            let plugins = plugins.filter(|plugin: &&Row| plugin.text().contains(&start));
            return plugins.collect();
        }
        if entity == Target::entity().name {
            let parents = row.parents().into_iter();
            let upstreams = parents.filter_map(|(entity, id)| self.catalog.get(entity, &id));
            return upstreams.flat_map(|upstream| self.of(upstream)).collect();
        }
        let by_name = self.by_name.get_or_init(|| by_name(self.catalog));
        let (id, fields) = (row.id.to_string(), row.object());
        let name = (row.schema.endpoint_key).and_then(|field| fields.get(field)?.as_str());
        let names = name.into_iter().chain([id.as_str()]);
        let plugins = names.filter_map(|name| by_name.get(&key(entity, name)));
        plugins.flatten().copied().collect()
    }
}

fn by_name(catalog: &Catalog) -> HashMap<(&'static str, String), Vec<&Row>> {
    let mut found = HashMap::<_, Vec<&Row>>::new();
    for plugin in catalog.rows(PluginRow::entity().name) {
        let named = named_entities(plugin);
        if named.is_empty() || plugin.typed::<PluginRow>().is_some_and(|row| !row.enabled) {
            continue;
        }
        for (entity, name) in named {
            found.entry(key(entity, &name)).or_default().push(plugin);
        }
    }
    found
}

/// A normalized form of an ID or host name, for lookups.
fn key(entity: &'static str, name: &str) -> (&'static str, String) {
    let name = match Uuid::try_parse(name) {
        Ok(id) => id.to_string(),
        Err(_) if entity == Upstream::entity().name => name.to_ascii_lowercase(),
        Err(_) => name.to_owned(),
    };
    (entity, name)
}
