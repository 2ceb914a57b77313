//! All entities: those of the gateway, from [`troop_model`], and those of plugins.

use std::sync::LazyLock;

use schema::check::at;
use schema::{EntitySchema, EntityType, Object, RecordSchema};
use troop_model::TaggedEntity;

use crate::registry::{PLUGINS, grows_since_creation, plugin};

/// All entities, parents before children.
pub static ENTITIES: LazyLock<Vec<&'static EntitySchema>> = LazyLock::new(|| {
    let mut all = Vec::from_iter(troop_model::entities());
    let of_plugins = PLUGINS.iter().flat_map(|plugin| plugin.entities);
    for entity in of_plugins.map(|entity| entity()) {
        // A custom plugin that wraps an included one has the same entities.
        if !all.iter().any(|known| std::ptr::eq(*known, entity)) {
            all.push(entity);
        }
    }
    all
});

/// The entity with this collection name, such as `services`.
pub fn entity(name: &str) -> Option<&'static EntitySchema> {
    ENTITIES.iter().copied().find(|e| e.name == name)
}

/// The schema with this name: of an entity, or of something that the Admin API lists although it
/// has no rows.
pub fn schema_named(name: &str) -> Option<&'static EntitySchema> {
    entity(name).or_else(|| Some(TaggedEntity::entity()).filter(|tags| tags.name == name))
}

/// Whether the plugin with this name is written in Lua by a user.
pub fn is_custom_plugin(name: &str) -> bool {
    plugin(name).is_some_and(|found| found.is_custom())
}

/// The schema of `config` in the row of a plugin or vault that is part of this program.
pub fn built_in_config(entity: &EntitySchema, row: &Object) -> Option<&'static RecordSchema> {
    let name = row.get("name")?.as_str()?;
    match entity.name {
        "plugins" => Some((plugin(name).filter(|found| !found.is_custom())?.config)()),
        "vaults" => troop_model::vault(name)?.config,
        _ => None,
    }
}

/// Adjusts the configuration in the row of a custom plugin to its current schema.
pub fn adjust_custom_plugin(row: &mut Object) {
    let custom = at(row, "name").as_str().and_then(plugin);
    if let (Some(custom), Some(config)) = (custom, row.get_mut("config")) {
        custom.adjust(config);
    }
}

/// Sets `created_at` of a plugin whose release grows from it, when it replaces another version of
/// the row. A release that was already growing continues. Any other starts with this change.
pub fn set_release_start(row: &mut Object, before: &Object) {
    if grows_since_creation(row) {
        let start = match grows_since_creation(before) {
            true => at(before, "created_at").clone(),
            false => at(row, "updated_at").clone(),
        };
        row.insert("created_at".to_owned(), start);
    }
}
