//! Divides the differences of a sync into units that can be separate changes.
//!
//! Any mix of old and new routes or plugins can let the wrong clients in. So they change at once,
//! and a sync fails rather than dividing them, unless it only adds routes.

use std::collections::{HashMap, HashSet};

use uuid::Uuid;

use crate::admin::access::reach::named_entities;
use crate::catalog::{Catalog, Row};
use crate::declarative::diff::RowDifference;

/// The entities that decide what a consumer may do.
const RULES: [&str; 3] = ["acls", "consumer_group_consumers", "plugins"];

/// The stages of a sync, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SyncStage {
    /// What the rest refers to, and what no request can use yet.
    #[default]
    Prepare,
    /// Routes, and what applies to them.
    Routing,
    /// The credentials, groups and plugins of consumers.
    Consumers,
    /// Deletes what no request can use any more.
    CleanUp,
}

/// When a difference is applied. Those with the same position are one unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncPosition {
    pub stage: SyncStage,
    /// The index of the unit's first difference.
    first: usize,
}

/// Sorts the differences by their positions.
pub fn ordered<'a>(
    found: &'a [RowDifference],
    present: &Catalog,
) -> Vec<(SyncPosition, &'a RowDifference)> {
    let anonymous = anonymous_consumers(found, present);
    let staged = Vec::from_iter(
        found
            .iter()
            .map(|each| (stage(each, present, &anonymous), each)),
    );
    let new_route = |difference: &RowDifference| {
        let route = owner(difference.row(), "routes")?;
        let is_new = matches!(difference, RowDifference::Created(_));
        (is_new && present.get("routes", &route).is_none()).then_some(route)
    };
    let mut routing = staged
        .iter()
        .filter(|(stage, _)| *stage == SyncStage::Routing);
    let only_adds_routes = routing.all(|(_, each)| new_route(each).is_some());
    let rules = found
        .iter()
        .map(RowDifference::row)
        .filter(|row| RULES.contains(&row.schema.name));
    let with_changed_rules: HashSet<_> = rules.filter_map(|row| owner(row, "consumers")).collect();

    let (mut firsts, mut ordered) = (HashMap::new(), Vec::new());
    for (at, (stage, difference)) in staged.into_iter().enumerate() {
        let unit = match stage {
            SyncStage::Prepare | SyncStage::CleanUp => None,
            SyncStage::Routing if only_adds_routes => new_route(difference),
            SyncStage::Routing => Some(Uuid::nil()),
            SyncStage::Consumers => {
                owner(difference.row(), "consumers").filter(|id| with_changed_rules.contains(id))
            }
        };
        let first = unit.map_or(at, |id| *firsts.entry((stage, id)).or_insert(at));
        ordered.push((SyncPosition { stage, first }, difference));
    }
    ordered.sort_by_key(|(position, _)| *position);
    ordered
}

fn stage(difference: &RowDifference, present: &Catalog, anonymous: &HashSet<Uuid>) -> SyncStage {
    let row = difference.row();
    let entity = row.schema.name;
    let (route, service) = (owner(row, "routes"), owner(row, "services"));
    let is_new = |entity, id: Option<Uuid>| id.is_some_and(|id| present.get(entity, &id).is_none());
    let affects_routes = match owner(row, "consumers").filter(|_| entity != "consumers") {
        Some(consumer) => {
            let moves = difference
                .versions()
                .any(|each| each.parents() != row.parents());
            let has_new_place = moves || is_new("routes", route) || is_new("services", service);
            if !RULES.contains(&entity) || !has_new_place && !anonymous.contains(&consumer) {
                return SyncStage::Consumers;
            }
            true
        }
        None => {
            // services and plugins refer to upstreams, groups and anonymous consumers by name
            let is_renamed = difference.versions().any(|each| each.name() != row.name())
                && (entity != "consumers" || anonymous.contains(&row.id));
            is_renamed || entity == "plugins" || route.or(service).is_some()
        }
    };
    let has_no_route_yet =
        route.is_none() && (present.len("routes") == 0 || is_new("services", service));
    match difference {
        RowDifference::Created(_) if has_no_route_yet => SyncStage::Prepare,
        _ if affects_routes => SyncStage::Routing,
        RowDifference::Deleted(_) => SyncStage::CleanUp,
        _ => SyncStage::Prepare,
    }
}

/// The consumers that plugins use for requests without a credential, before or after the sync.
fn anonymous_consumers(found: &[RowDifference], present: &Catalog) -> HashSet<Uuid> {
    let rows = |entity: &'static str| {
        let changed = found.iter().map(RowDifference::row);
        present
            .rows(entity)
            .chain(changed.filter(move |row| row.schema.name == entity))
    };
    let named: HashSet<_> = rows("plugins")
        .flat_map(|row| named_entities(row))
        .collect();
    let anonymous = rows("consumers").filter(|row| {
        let mut names = row.name().into_iter().chain([row.id.to_string()]);
        names.any(|name| named.contains(&("consumers", name)))
    });
    anonymous.map(|row| row.id).collect()
}

/// The ID of the row or of its parent, whichever is of this entity.
fn owner(row: &Row, entity: &str) -> Option<Uuid> {
    let mut all = row.parents().into_iter().chain([(row.schema.name, row.id)]);
    all.find_map(|(name, id)| (name == entity).then_some(id))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::entities::entity;

    #[test]
    fn a_new_route_comes_with_its_plugins_for_single_consumers() {
        let created = |name, id, fields: Value| {
            let (schema, fields) = (entity(name).unwrap(), fields.as_object().unwrap());
            RowDifference::Created(Arc::new(Row::new(schema, Uuid::from_u128(id), fields)))
        };
        let to = |id| json!({"id": Uuid::from_u128(id)});
        let ban = json!({"name": "request-termination", "route": to(1), "consumer": to(9)});
        let found = [
            created("routes", 1, json!({})),
            created("routes", 2, json!({})),
            created("plugins", 3, ban),
        ];
        let ordered = ordered(&found, &Catalog::default());
        let units = ordered.chunk_by(|one, other| one.0 == other.0);
        let ids =
            units.map(|unit| Vec::from_iter(unit.iter().map(|(_, each)| each.row().id.as_u128())));
        assert_eq!(Vec::from_iter(ids), [vec![1, 3], vec![2]]);
    }
}
