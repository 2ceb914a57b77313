//! Keeps the order of routes that have the same priority, from a dump to a sync.
//!
//! The older route wins such a tie, so a dump has `created_at` for these routes, and a sync
//! applies it.

use std::collections::HashMap;
use std::sync::Arc;

use schema::{Object, Value};
use troop_catalog::{Catalog, Row};
use troop_declarative::diff::{FieldDifference, RowDifference};
use troop_model::Route;
use troop_routing::router::RouterFlavor;
use troop_routing::router::precedence::tie_breakers;
use uuid::Uuid;

pub const CREATED_AT: &str = "created_at";

/// The fields that a dump needs for the order of routes, by the routes' IDs.
pub fn dumped_fields(catalog: &Catalog, flavor: RouterFlavor) -> HashMap<Uuid, Object> {
    let rows = catalog.rows("routes");
    let mut routes: Vec<Arc<Route>> = rows.filter_map(|row| row.typed()).collect();
    routes.sort_by_cached_key(|route| seniority(route, route.created_at));

    let (mut dumped, mut next_time) = (HashMap::new(), i64::MAX);
    for (route, breakers) in routes.iter().zip(tie_breakers(&routes, flavor)).rev() {
        let mut fields = Object::new();
        if breakers.created_at {
            // IDs decide within a second, but a dump has none. So each route gets its own second.
            next_time = route.created_at.min(next_time - 1);
            fields.insert(CREATED_AT.to_owned(), next_time.into());
        }
        if breakers.id {
            fields.insert("id".to_owned(), route.id.to_string().into());
        }
        dumped.insert(route.id, fields);
    }
    dumped
}

/// Adds differences in `created_at`, if the routes for which the file has it would otherwise end up
/// in another order than the file's.
pub fn add_differences(found: &mut Vec<RowDifference>, desired: &[Arc<Row>], present: &Catalog) {
    let dated = desired.iter().filter(|row| is_dated(row));
    let mut routes: Vec<_> = dated
        .filter_map(|row| Some((row, row.typed::<Route>()?)))
        .collect();
    routes.sort_by_cached_key(|(_, route)| seniority(route, route.created_at));

    let present_time = |route: &Route| {
        let stored = present.get("routes", &route.id);
        let stored = stored.and_then(|row| row.typed::<Route>());
        stored.map_or(route.created_at, |stored| stored.created_at)
    };
    if routes.is_sorted_by_key(|(_, route)| seniority(route, present_time(route))) {
        return;
    }

    let updated = found.iter().enumerate().filter_map(|(position, each)| {
        let is_route = each.row().schema.name == "routes";
        is_route.then_some((each.row().id, position))
    });
    let positions: HashMap<Uuid, usize> = updated.collect();

    for (row, route) in routes {
        let time = present_time(&route);
        let Some(before) = present
            .get("routes", &row.id)
            .filter(|_| time != route.created_at)
        else {
            continue;
        };
        let field = FieldDifference {
            path: CREATED_AT.to_owned(),
            before: time.into(),
            after: route.created_at.into(),
        };
        match positions.get(&row.id).map(|position| &mut found[*position]) {
            Some(RowDifference::Updated { fields, .. }) => fields.push(field),
            _ => found.push(RowDifference::Updated {
                before: Arc::clone(before),
                after: Arc::clone(row),
                fields: vec![field],
            }),
        }
    }
}

/// The `created_at` to send with a route. Without it, the node uses the current time, so that a
/// changed route would lose its requests to a newer one.
pub fn sent_time(difference: &RowDifference) -> Option<Value> {
    let row = match difference {
        RowDifference::Created(row) if is_dated(row) => row,
        RowDifference::Updated {
            before,
            after,
            fields,
        } if after.schema.name == "routes" => {
            let is_reordered = fields.iter().any(|field| field.path == CREATED_AT);
            if is_reordered { after } else { before }
        }
        _ => return None,
    };
    row.object().remove(CREATED_AT)
}

/// Whether a row of a file is a route whose `created_at` is written there.
fn is_dated(row: &Row) -> bool {
    row.schema.name == "routes" && !row.is_automatic(CREATED_AT)
}

/// Sorts routes with the same priority as the router does. On a listener, names come before IDs.
fn seniority(route: &Route, created_at: i64) -> (i64, Option<String>, Uuid) {
    let name = route.name.as_ref().filter(|_| route.listeners.is_some());
    (
        created_at,
        name.map(|name| name.replace('.', "\0")),
        route.id,
    )
}
