//! Decides which plugins a node accepts. A control plane judges them for its data planes.

use std::sync::Arc;

use schema::Violations;
use troop_catalog::vault::{Vaults, process_variable};
use troop_catalog::{Row, Schemas};
use troop_model::PluginRow;
use troop_plugin::Services;
use troop_plugin::registry::properties;
use troop_settings::Settings;
use troop_settings::value::Role;
use troop_snapshot::instance::check_global;

use crate::check::secret_errors;

/// Makes the schemas of a control plane reject the plugins that its data planes couldn't run.
pub fn for_data_planes(schemas: Schemas, settings: &Settings) -> Schemas {
    if !has_only_read_only_proxies(settings) {
        return schemas;
    }
    Schemas {
        check_plugin: Arc::new(|row, _| check_for_data_planes(row)),
        ..schemas
    }
}

/// The same for a running node, which also rejects a global plugin that it can't create.
pub fn for_running_node(schemas: Schemas, settings: &Settings, services: Arc<Services>) -> Schemas {
    let schemas = for_data_planes(schemas, settings);
    let check_first = Arc::clone(&schemas.check_plugin);
    let is_control_plane = settings.role == Role::ControlPlane;

    Schemas {
        check_plugin: Arc::new(move |row, catalog| {
            check_first(row, catalog)?;

            // Data planes resolve references themselves, and may have secrets that this node lacks.
            let vaults = Vaults::of(catalog, &process_variable);
            if is_control_plane && !secret_errors(row, &vaults).is_empty() {
                return Ok(());
            }
            check_global(row, catalog, &services)
        }),
        ..schemas
    }
}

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
