//! The released paths in `troop::entities`.

pub use troop_plugin::entities::{
    ENTITIES, adjust_custom_plugin, built_in_config, entity, is_custom_plugin, schema_named,
    set_release_start,
};
