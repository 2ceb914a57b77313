//! Keeps a control plane from accepting plugins that its data planes couldn't run.

use schema::Violations;
use troop_catalog::Row;
use troop_model::PluginRow;
use troop_plugin::registry::properties;
use troop_settings::Settings;
use troop_settings::value::Role;

/// Whether all proxies that this node manages are read-only. Other nodes that accept read-only
/// followers can serve the same routes themselves, so they reject no plugin.
pub fn has_only_read_only_proxies(settings: &Settings) -> bool {
    settings.role == Role::ControlPlane && settings.cluster_follower_secret.is_empty()
}

/// Fails if a plugin is enabled, and must store what clients cause.
pub fn check_for_data_planes(row: &Row) -> Result<(), Violations> {
    let Some(plugin) = row.typed::<PluginRow>().filter(|plugin| plugin.enabled) else {
        return Ok(());
    };

    match properties(&plugin.name).why_not_read_only(&plugin.config) {
        Some(reason) => Err(Violations::entity(reason)),
        None => Ok(()),
    }
}
