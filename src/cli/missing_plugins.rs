//! The options for files with plugins that Troop doesn't have.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::args::WithoutPlugins;
use super::print_error;
use crate::catalog::{Catalog, Schemas};
use crate::declarative::Document;
use crate::declarative::missing_plugins::{accepting, is_missing, plugin_name};
use crate::declarative::present::label;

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

/// The plugins that a node has, but this machine doesn't. `root` is its response to `GET /`.
pub fn only_on_node(root: &Value) -> Vec<String> {
    let available = root["plugins"]["available_on_server"].as_object();
    let names = available.into_iter().flat_map(|all| all.keys());
    names.filter(|name| is_missing(name)).cloned().collect()
}

/// The error for a document that uses plugins of [`only_on_node`]. Leaving these out would delete
/// them from the node.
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
            "the gateway has these plugins, but this machine lacks their files: {names}. Copy \
             their folders to DIR/kong/plugins/, and set TROOP_PLUGINS=bundled,{names} and \
             TROOP_LUA_PACKAGE_PATH='DIR/?.lua'"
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
