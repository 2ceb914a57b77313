//! Finds changes that let clients without a credential past a route, because some of its requests
//! go to another route from then on: in a split by weight, or in a release with `canary`.

use std::collections::HashSet;
use std::sync::Arc;

use troop_catalog::{Catalog, Edit, Plan, Row};
use troop_model::{PluginRow, Route};
use troop_plugin::registry;
use troop_routing::router::normal_form::ConditionsKey;

use crate::analysis::access_change::is_enabled;
use crate::analysis::access_model::AccessModel;
use crate::weighted_routes::{SplitKey, has_weight, weight_of};

/// A route that needs a credential, and a route without any authentication that starts to get some
/// of its requests. It doesn't count if those requests were let in before.
pub fn find<'a>(before: &Catalog, plan: &'a Plan) -> Option<[&'a Arc<Row>; 2]> {
    let after = &plan.next;
    let edits = plan.edits.iter();
    let changed: HashSet<_> = edits
        .filter_map(|edit| shared_conditions(edit, after))
        .collect();
    if changed.is_empty() {
        return None;
    }

    let (old, new) = (AccessModel::of(before), AccessModel::of(after));
    let conditions = |row: &Row| row.typed::<Route>().map(|route| ConditionsKey::of(&route));
    let (mut guarded, mut open) = (Vec::new(), Vec::new());
    for row in after.rows("routes") {
        let Some(key) = conditions(row).filter(|key| changed.contains(key)) else {
            continue;
        };

        let (guards, former) = (new.guards(row), before.get("routes", &row.id));
        if guards.is_open() {
            open.push((key, row));
        } else if guards.needs_credential()
            && former.is_none_or(|former| old.guards(former).needs_credential())
        {
            guarded.push((key, row));
        }
    }

    let is_new = |row: &Row| before.get("routes", &row.id).is_none();
    for (key, from) in guarded {
        for (_, to) in open.iter().filter(|(other, _)| *other == key) {
            let pair = [from, *to];
            let was_let_in = passes_requests(pair, before) || (is_new(from) && !is_new(to));
            if passes_requests(pair, after) && !was_let_in {
                return Some(pair);
            }
        }
    }
    None
}

/// The conditions of the route that an edit is about, if that route shares its requests.
fn shared_conditions(edit: &Edit, catalog: &Catalog) -> Option<ConditionsKey> {
    let Edit::Put(row) = edit else {
        return None;
    };
    let route: Arc<Route> = match row.schema.name {
        "routes" => row.typed()?,
        "plugins" => {
            let id = registry::shared_route(row.typed::<PluginRow>()?.as_ref())?;
            catalog.get("routes", &id)?.typed()?
        }
        _ => return None,
    };
    (has_weight(&route) || has_release(&route, catalog)).then(|| ConditionsKey::of(&route))
}

/// Whether the second route gets a share of the first one's requests in this configuration.
fn passes_requests(pair: [&Arc<Row>; 2], catalog: &Catalog) -> bool {
    let routes = pair.map(|row| {
        let row = catalog.get("routes", &row.id)?;
        row.typed::<Route>().filter(|_| is_enabled(row, catalog))
    });
    let [Some(from), Some(to)] = routes else {
        return false;
    };

    let is_split = weight_of(&to) > Some(0) && SplitKey::of(&from) == SplitKey::of(&to);
    let is_release = (has_release(&from, catalog) || has_release(&to, catalog))
        && ConditionsKey::of(&from) == ConditionsKey::of(&to);
    is_split || is_release
}

/// Whether a plugin divides requests between this route and another with the same conditions.
fn has_release(route: &Route, catalog: &Catalog) -> bool {
    let rows = catalog.children("plugins", "route", route.id);
    rows.filter_map(|row| row.typed::<PluginRow>())
        .any(|plugin| plugin.enabled && registry::shared_route(&plugin).is_some())
}
