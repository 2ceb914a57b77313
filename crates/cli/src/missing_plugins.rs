//! The options for files with plugins that Troop doesn't have.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use troop_catalog::{Catalog, Schemas};
use troop_declarative::Document;
use troop_declarative::missing_plugins::{accepting, is_missing, plugin_name};
use troop_lua::custom_plugin::described_schema;

use super::args::WithoutPlugins;
use super::connection::NodeConnection;
use super::output::label;
use super::print_error;

/// How commands leave out plugins. Their names follow.
pub const LEAVE_OUT: &str = "add --without-plugins ";

impl WithoutPlugins {
    /// Schemas that also leave out these plugins.
    pub fn added_to(&self, schemas: &Schemas) -> Schemas {
        let mut schemas = schemas.clone();
        schemas
            .without_plugins
            .extend_from_slice(&self.without_plugins);
        schemas
    }
}

/// Schemas that accept the missing plugins that an import has left in a node's configuration, so
/// that files can describe it. `root` is the node's response to `GET /`.
pub fn accepting_kept(schemas: &Schemas, catalog: &Catalog, root: &Value) -> Schemas {
    let available = &root["plugins"]["available_on_server"];
    let names = catalog.rows("plugins").filter_map(|row| plugin_name(row));
    let mut kept: BTreeSet<String> = names.collect();
    kept.retain(|name| is_missing(name) && available[name].is_null());
    accepting(schemas, move |name| kept.contains(name))
}

/// Adds the schemas of the plugins that a node has, but this machine doesn't. Returns the names of
/// those whose schema can't be read. `root` is the node's response to `GET /`.
pub fn add_from_node(
    schemas: &mut Schemas,
    connection: &NodeConnection,
    root: &Value,
) -> anyhow::Result<Vec<String>> {
    let available = root["plugins"]["available_on_server"].as_object();
    let names = available.into_iter().flat_map(|all| all.keys());
    let (mut read, mut unreadable) = (HashMap::new(), Vec::new());
    for name in names.filter(|name| is_missing(name)) {
        let path = format!("/schemas/plugins/{name}");
        let described = connection.call("GET", &path, "")?.json(&path).ok();
        match described.and_then(|described| described_schema(name, &described).ok()) {
            Some(subschema) => drop(read.insert(name.clone(), subschema)),
            None => unreadable.push(name.clone()),
        }
    }
    let known = Arc::clone(&schemas.find_subschema);
    schemas.find_subschema = Arc::new(move |entity, name| match read.get(name) {
        Some(subschema) if entity == "plugins" => Some(subschema.clone()),
        _ => known(entity, name),
    });
    Ok(unreadable)
}

/// The error for a document that uses plugins whose schema [`add_from_node`] can't read. Leaving
/// these out would delete them from the node.
pub fn lacking_files(
    only_on_node: &[String],
    schemas: &Schemas,
    load: impl FnOnce(&Schemas),
) -> Option<String> {
    // collected while loading, as a document with other errors has no rows
    let used = Arc::new(Mutex::new(BTreeSet::new()));
    let (found, names) = (Arc::clone(&used), only_on_node.to_vec());
    load(&accepting(schemas, move |name| {
        let is_lacking = names.iter().any(|own| own == name);
        if is_lacking {
            found.lock().insert(name.to_owned());
        }
        is_lacking
    }));
    let used = std::mem::take(&mut *used.lock());
    let names = Vec::from_iter(used).join(",");
    (!names.is_empty()).then(|| {
        format!(
            "cannot read the schemas of these plugins from the gateway: {names}. Get permission \
             for /schemas/plugins/*, or copy their folders to DIR/kong/plugins/ and set \
             TROOP_PLUGINS=bundled,{names} and TROOP_LUA_PACKAGE_PATH='DIR/?.lua'"
        )
    })
}

/// Prints what it means that missing plugins are imported.
pub fn print_kept(document: &Document) {
    let catalog = Catalog::of(document.rows.clone());
    for row in &document.rows {
        if let Some(name) = plugin_name(row).filter(|name| is_missing(name))
            && !row.is_disabled()
        {
            print_error(&format!(
                "{}: missing; requests to which it applies are rejected until you delete it. If \
                    you don't need it, {LEAVE_OUT}{name}",
                label(row, &catalog)
            ));
        }
    }
}
