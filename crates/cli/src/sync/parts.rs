//! Divides the differences of a sync into units that can be separate changes.
//!
//! Any mix of old and new routes or plugins can let the wrong clients in. So they change at once,
//! and a sync fails rather than dividing them, unless it only adds routes. Those are added in the
//! order of their precedence, so that none gets the requests of a route that is still missing.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schema::Value;
use troop_catalog::{Catalog, Row};
use troop_declarative::diff::RowDifference;
use troop_model::{PluginRow, Route, Service};
use troop_routing::router::RouterFlavor;
use troop_routing::router::precedence::steps_for_adding;
use troop_snapshot::references::named_entities;
use uuid::Uuid;

/// The entities that decide what a consumer may do.
const RULES: [&str; 3] = ["acls", "consumer_group_consumers", "plugins"];

/// The stages of a sync, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SyncStage {
    /// Adds what no request can use yet, and new consumers with their rules.
    #[default]
    Prepare,
    /// Routes, and everything that isn't known to be safe in another stage.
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
    /// Orders the units of a stage: new routes by their steps, others by their first differences.
    first: usize,
}

/// Sorts the differences by their positions.
pub fn ordered<'a>(
    found: &'a [RowDifference],
    present: &Catalog,
    flavor: RouterFlavor,
) -> Vec<(SyncPosition, &'a RowDifference)> {
    let staged = Vec::from_iter(stages(found, present).into_iter().zip(found));
    let new_route = |difference: &RowDifference| {
        let route = owner(difference.row(), "routes")?;
        let is_new = matches!(difference, RowDifference::Created(_));
        (is_new && present.get("routes", &route).is_none()).then_some(route)
    };
    let mut routing = staged
        .iter()
        .filter(|(stage, _)| *stage == SyncStage::Routing);
    let only_adds_routes = routing.all(|(_, each)| new_route(each).is_some());
    let steps = if only_adds_routes {
        steps_of_routes(found, flavor)
    } else {
        HashMap::new()
    };
    let rules = found
        .iter()
        .map(RowDifference::row)
        .filter(|row| RULES.contains(&row.schema.name));
    let with_changed_rules: HashSet<_> = rules.filter_map(|row| owner(row, "consumers")).collect();

    let (mut firsts, mut ordered) = (HashMap::new(), Vec::new());
    for (at, (stage, difference)) in staged.into_iter().enumerate() {
        // the rules of new consumers refer to other new rows
        let is_late = stage == SyncStage::Prepare && owner(difference.row(), "consumers").is_some();
        let at = if is_late { found.len() + at } else { at };
        let unit = match stage {
            SyncStage::CleanUp => None,
            SyncStage::Routing if only_adds_routes => new_route(difference),
            SyncStage::Routing => Some(Uuid::nil()),
            SyncStage::Prepare | SyncStage::Consumers => {
                owner(difference.row(), "consumers").filter(|id| with_changed_rules.contains(id))
            }
        };
        let step = unit.filter(|_| stage == SyncStage::Routing);
        let first = match step.and_then(|route| steps.get(&route)) {
            Some(step) => *step,
            None => unit.map_or(at, |id| *firsts.entry((stage, id)).or_insert(at)),
        };
        ordered.push((SyncPosition { stage, first }, difference));
    }
    ordered.sort_by_key(|(position, _)| *position);
    ordered
}

/// The step in which each new route is added, by its ID.
fn steps_of_routes(found: &[RowDifference], flavor: RouterFlavor) -> HashMap<Uuid, usize> {
    let rows = found.iter().map(RowDifference::row);
    let rows = rows.filter(|row| row.schema.name == "routes");
    let routes: Vec<Arc<Route>> = rows.filter_map(|row| row.typed()).collect();
    let ids = routes.iter().map(|route| route.id);
    ids.zip(steps_for_adding(&routes, flavor)).collect()
}

/// The stage of each difference.
fn stages(found: &[RowDifference], present: &Catalog) -> Vec<SyncStage> {
    let rules = StageRules::new(found, present);
    // the stages of new rows; parents come before their children
    let mut created = HashMap::new();
    let stages = found.iter().map(|difference| {
        let row = difference.row();
        let parents = row.parents().into_iter();
        let earliest = parents
            .filter_map(|parent| created.get(&parent).copied())
            .max();
        let stage = rules.stage(difference).max(earliest.unwrap_or_default());
        if matches!(difference, RowDifference::Created(_)) {
            created.insert((row.schema.name, row.id), stage);
        }
        stage
    });
    stages.collect()
}

/// Decides which differences can be applied before or after the routes change.
struct StageRules<'a> {
    present: &'a Catalog,
    /// The hosts of the present services. An upstream with such a name gets requests.
    hosts: HashSet<String>,
    /// Consumers and groups that plugins know by name, and that change with them.
    named: HashSet<Uuid>,
    /// The names in the `allow` lists of new and changed plugins.
    allowed: HashSet<String>,
    /// The names in their `deny` lists.
    denied: HashSet<String>,
    /// The names of new and changed consumer groups.
    group_names: HashMap<Uuid, String>,
    /// The rows that the sync deletes.
    deleted: HashSet<(&'static str, Uuid)>,
}

impl<'a> StageRules<'a> {
    fn new(found: &[RowDifference], present: &'a Catalog) -> Self {
        let services = present
            .rows("services")
            .filter_map(|row| row.typed::<Service>());
        let mut named = anonymous_consumers(found, present);
        let groups = found
            .iter()
            .filter(|each| each.row().schema.name == "consumer_groups");
        for group in groups {
            // it takes the name of another one
            for holder in present.all_conflicting(group.row()) {
                named.extend([holder.id, group.row().id]);
            }
        }
        let mut rules = Self {
            present,
            hosts: services.map(|service| service.host.to_string()).collect(),
            named,
            allowed: HashSet::new(),
            denied: HashSet::new(),
            group_names: HashMap::new(),
            deleted: HashSet::new(),
        };
        for difference in found {
            rules.note(difference);
        }
        rules
    }

    fn note(&mut self, difference: &RowDifference) {
        let row = difference.row();
        match (row.schema.name, difference) {
            (entity, RowDifference::Deleted(_)) => {
                self.deleted.insert((entity, row.id));
            }
            ("consumer_groups", _) => self
                .group_names
                .extend(row.name().map(|name| (row.id, name))),
            ("plugins", _) => {
                if let Some(plugin) = row.typed::<PluginRow>() {
                    add_listed_names(&plugin.config, "allow", &mut self.allowed);
                    add_listed_names(&plugin.config, "deny", &mut self.denied);
                }
            }
            _ => {}
        }
    }

    fn stage(&self, difference: &RowDifference) -> SyncStage {
        let row = difference.row();
        let entity = row.schema.name;
        let is_created = matches!(difference, RowDifference::Created(_));
        let has_consumer = entity != "consumers" && owner(row, "consumers").is_some();
        if has_consumer && !RULES.contains(&entity) {
            // a credential
            return SyncStage::Consumers;
        }
        if is_created && self.is_unused(row) {
            return SyncStage::Prepare;
        }
        if self.is_needed_by_plugins(difference) {
            return SyncStage::Routing;
        }
        let moves = difference
            .versions()
            .any(|each| each.parents() != row.parents());
        if moves
            || self.is_named(row)
            || self.has_new(row, "routes")
            || self.has_new(row, "services")
        {
            return SyncStage::Routing;
        }
        match (entity, difference) {
            _ if has_consumer => SyncStage::Consumers,
            // A group's restrictions stay until its members have moved to another group.
            ("plugins", RowDifference::Deleted(_)) if self.ends_with_its_group(row) => {
                SyncStage::CleanUp
            }
            ("consumers", RowDifference::Updated { .. }) => SyncStage::Consumers,
            // consumers and their credentials refer to these
            ("consumers" | "consumer_groups" | "ca_certificates", RowDifference::Deleted(_)) => {
                SyncStage::CleanUp
            }
            _ => SyncStage::Routing,
        }
    }

    /// Whether changed plugins would admit a consumer by mistake until this difference is applied:
    /// it joins a group that they deny, or leaves one that they allow.
    fn is_needed_by_plugins(&self, difference: &RowDifference) -> bool {
        let (left, joined) = match difference {
            RowDifference::Created(row) => (None, Some(row)),
            RowDifference::Updated { before, after, .. } => (Some(before), Some(after)),
            RowDifference::Deleted(row) => (Some(row), None),
        };
        let [left, joined] = [left, joined].map(|row| self.group_of(row?));

        left != joined
            && (left.is_some_and(|group| self.allowed.contains(&group))
                || joined.is_some_and(|group| self.denied.contains(&group)))
    }

    /// The name of the group, if the row makes a consumer a member of one.
    fn group_of(&self, row: &Row) -> Option<String> {
        match row.schema.name {
            "acls" => Some(row.object().get("group")?.as_str()?.to_owned()),
            "consumer_group_consumers" => {
                let id = owner(row, "consumer_groups")?;
                let changed = self.group_names.get(&id).cloned();
                changed.or_else(|| self.present.get("consumer_groups", &id)?.name())
            }
            _ => None,
        }
    }

    /// Whether a plugin's consumer group is deleted, and its route or service isn't.
    fn ends_with_its_group(&self, plugin: &Row) -> bool {
        let parents = plugin.parents().into_iter();
        let deleted = parents.filter(|parent| self.deleted.contains(parent));
        deleted.map(|(entity, _)| entity).eq(["consumer_groups"])
    }

    /// Whether a new row changes nothing for the present routes and consumers.
    fn is_unused(&self, row: &Row) -> bool {
        if self.has_new(row, "routes") {
            return false;
        }
        if self.present.len("routes") == 0 {
            return true;
        }
        match row.schema.name {
            _ if self.is_named(row) => false,
            "upstreams" => {
                self.present.all_conflicting(row).is_empty()
                    && row.name().is_none_or(|name| !self.hosts.contains(&name))
            }
            "certificates" | "ca_certificates" | "consumer_groups" | "key_sets" => true,
            _ => {
                self.has_new(row, "consumers")
                    || self.has_new(row, "upstreams")
                    || self.has_new(row, "services") && owner(row, "routes").is_none()
            }
        }
    }

    fn is_named(&self, row: &Row) -> bool {
        let owners = ["consumers", "consumer_groups"].map(|entity| owner(row, entity));
        owners.iter().flatten().any(|id| self.named.contains(id))
    }

    /// Whether the row is, or belongs to, a row of this entity that doesn't exist yet.
    fn has_new(&self, row: &Row, entity: &'static str) -> bool {
        owner(row, entity).is_some_and(|id| self.present.get(entity, &id).is_none())
    }
}

/// Adds the texts of all lists with this name in a plugin's configuration, at any depth.
fn add_listed_names(config: &Value, list: &str, names: &mut HashSet<String>) {
    let listed = config[list].as_array().into_iter().flatten();
    names.extend(listed.filter_map(Value::as_str).map(str::to_owned));

    let fields = config
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.values());
    for nested in fields.chain(config.as_array().into_iter().flatten()) {
        add_listed_names(nested, list, names);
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
    use serde_json::json;
    use troop_catalog::Schemas;
    use troop_declarative::diff::{Ownership, differences};
    use troop_plugin::entities::entity;

    use super::*;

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
        let ordered = ordered(&found, &Catalog::default(), RouterFlavor::default());
        let units = ordered.chunk_by(|one, other| one.0 == other.0);
        let ids =
            units.map(|unit| Vec::from_iter(unit.iter().map(|(_, each)| each.row().id.as_u128())));
        assert_eq!(Vec::from_iter(ids), [vec![1, 3], vec![2]]);
    }

    #[test]
    fn nothing_that_routes_use_changes_apart_from_them() {
        let row = |name, id, mut fields: Value| {
            let id = Uuid::from_u128(id);
            fields["id"] = json!(id);
            Arc::new(Row::new(
                entity(name).unwrap(),
                id,
                fields.as_object().unwrap(),
            ))
        };
        let to = |id| json!({"id": Uuid::from_u128(id)});
        // the same names with other IDs
        let version = |at: u128| {
            vec![
                row("routes", 1, json!({"paths": ["/"]})),
                row(
                    "plugins",
                    2,
                    json!({"name": "key-auth", "config": {"anonymous": "guest"}}),
                ),
                row("upstreams", 3, json!({"name": "kept"})),
                row("consumers", 4, json!({"username": "eve"})),
                row(
                    "targets",
                    at,
                    json!({"upstream": to(3), "target": format!("a.test:{at}")}),
                ),
                row("upstreams", at + 1, json!({"name": "replaced"})),
                row(
                    "targets",
                    at + 2,
                    json!({"upstream": to(at + 1), "target": "a.test:80"}),
                ),
                row("consumers", at + 3, json!({"username": "guest"})),
                row(
                    "plugins",
                    at + 4,
                    json!({"name": "request-termination", "consumer": to(at + 3)}),
                ),
                row("consumer_groups", at + 5, json!({"name": "banned"})),
                row(
                    "consumer_group_consumers",
                    at + 6,
                    json!({"consumer": to(4), "consumer_group": to(at + 5)}),
                ),
            ]
        };
        let (present, schemas) = (Catalog::of(version(10)), Schemas::bare());
        let found = differences(
            &present,
            &version(20),
            Ownership { tags: &[] },
            &schemas.context(),
        );
        let ordered = ordered(&found, &present, RouterFlavor::default());
        assert_eq!(ordered.len(), 14);
        assert_eq!(ordered.chunk_by(|one, other| one.0 == other.0).count(), 1);
    }
}
