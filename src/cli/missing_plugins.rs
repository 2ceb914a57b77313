//! The options for files with plugins that Troop doesn't have.

use std::collections::BTreeSet;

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
