//! Finds the deletion of a `canary` that would give all requests to the new version.
//!
//! Without the plugin, the oldest of the routes with the same conditions gets the requests. If that
//! is the plugin's own route, deleting the plugin would do the opposite of aborting the release.

use std::sync::Arc;

use troop_catalog::{Catalog, Edit, Plan, Row};
use troop_model::{PluginRow, Route};
use troop_plugin::registry;
use troop_routing::router::normal_form::ConditionsKey;

use crate::analysis::access_change::is_enabled;

/// The route of a deleted plugin, and a route whose requests it would take.
pub fn find<'a>(before: &Catalog, plan: &'a Plan) -> Option<[&'a Arc<Row>; 2]> {
    let after = &plan.next;
    plan.edits.iter().find_map(|edit| {
        let Edit::Remove(entity, id) = edit else {
            return None;
        };
        if entity.name != "plugins" {
            return None;
        }

        let deleted = before.get("plugins", id)?.typed::<PluginRow>()?;
        let new = after.get("routes", &registry::shared_route(&deleted)?)?;
        Some([new, displaced_route(new, after)?])
    })
}

/// The route that loses its requests to this one, unless another plugin decides between them.
fn displaced_route<'a>(row: &Row, catalog: &'a Catalog) -> Option<&'a Arc<Row>> {
    let route = row.typed::<Route>().filter(|_| is_enabled(row, catalog))?;
    let conditions = ConditionsKey::of(&route);

    let mut displaced = None;
    for other_row in catalog.rows("routes") {
        let other = other_row.typed::<Route>();
        let Some(other) = other.filter(|other| ConditionsKey::of(other) == conditions) else {
            continue;
        };
        if !is_enabled(other_row, catalog) {
            continue;
        }

        // Between routes of the same second, the IDs decide, which nobody has chosen for that.
        if other.created_at < route.created_at || is_shared(&other, catalog) {
            return None;
        }
        if other.id != route.id {
            displaced = Some(other_row);
        }
    }
    displaced
}

fn is_shared(route: &Route, catalog: &Catalog) -> bool {
    let rows = catalog.children("plugins", "route", route.id);
    rows.filter_map(|row| row.typed::<PluginRow>())
        .any(|plugin| registry::shared_route(&plugin).is_some())
}
