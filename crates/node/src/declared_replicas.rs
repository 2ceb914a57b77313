//! Finds what would differ between nodes that load the same declarative file.

use std::cell::LazyCell;
use std::sync::Arc;

use troop_catalog::{Catalog, Row};
use troop_declarative::match_existing::label_in_file;
use troop_plugin::registry::grows_since_creation;

/// A message for each such plugin among the rows of a file.
pub fn problems(rows: &[Arc<Row>]) -> Vec<String> {
    let catalog = LazyCell::new(|| Catalog::of(rows.iter().cloned()));
    let plugins = rows.iter().filter(|row| row.schema.name == "plugins");
    let found = plugins.filter_map(|row| Some((row, problem(row)?)));
    found
        .map(|(row, problem)| format!("{}: {problem}", label_in_file(row, &catalog)))
        .collect()
}

fn problem(plugin: &Row) -> Option<&'static str> {
    if plugin.is_disabled() {
        return None;
    }

    // Other plugins only need their generated secrets for some of their features.
    let body = plugin.object();
    let is_session = body.get("name").is_some_and(|name| name == "session");
    if is_session && !plugin.generated_secrets().is_empty() {
        return Some(
            "each node with this cluster_name would generate its own secret, and reject the \
             sessions of the others; set config.secret to a long random value",
        );
    }

    (plugin.is_automatic("created_at") && grows_since_creation(&body)).then_some(
        "each new node with this cluster_name would start the release again; set config.start to \
         a Unix time, such as the output of `date +%s`",
    )
}
