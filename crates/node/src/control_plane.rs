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

/// Makes the schemas of a running node reject a global plugin that it can't create, and those of a
/// control plane the plugins that its data planes couldn't run.
pub fn with_checks(schemas: Schemas, settings: &Settings, services: Arc<Services>) -> Schemas {
    let is_control_plane = settings.role == Role::ControlPlane;
    let is_read_only = has_only_read_only_proxies(settings);

    Schemas {
        check_plugin: Arc::new(move |row, catalog| {
            if is_read_only {
                check_for_data_planes(row)?;
            }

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

/// Describes each of these rows that the data planes of a node with these settings couldn't run.
pub fn unfit_for_data_planes<'a>(
    rows: impl IntoIterator<Item = &'a Arc<Row>>,
    settings: &Settings,
) -> Vec<String> {
    if !has_only_read_only_proxies(settings) {
        return Vec::new();
    }

    let plugins = rows.into_iter().filter(|row| row.schema.name == "plugins");
    let problems = plugins.filter_map(|row| {
        let violations = check_for_data_planes(row).err()?;
        Some(format!("{row:?}: {}", violations.texts().join("; ")))
    });
    problems.collect()
}

/// Whether all proxies that this node manages are read-only. Other nodes that accept read-only
/// followers can serve the same routes themselves, so they reject no plugin.
fn has_only_read_only_proxies(settings: &Settings) -> bool {
    settings.role == Role::ControlPlane && settings.cluster_follower_secret.is_empty()
}

/// Fails if a plugin is enabled, and must store what clients cause.
fn check_for_data_planes(row: &Row) -> Result<(), Violations> {
    let Some(plugin) = row.typed::<PluginRow>().filter(|plugin| plugin.enabled) else {
        return Ok(());
    };

    match properties(&plugin.name).why_not_read_only(&plugin.config) {
        Some(reason) => Err(Violations::entity(reason)),
        None => Ok(()),
    }
}
