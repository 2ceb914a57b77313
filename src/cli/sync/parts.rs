//! Orders the differences of a sync that takes several changes, so that no route is in effect
//! without its plugins, and no credential without its consumer's groups.

use std::collections::{BTreeMap, HashMap};

use uuid::Uuid;

use crate::catalog::{Catalog, Row};
use crate::declarative::diff::RowDifference;

/// The entities that put consumers into groups.
const GROUPS: [&str; 2] = ["acls", "consumer_group_consumers"];

/// The stages of a sync, in their order. Each is one change if the node accepts that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SyncStage {
    /// What the rest refers to, such as upstreams, certificates and consumers.
    Prepare,
    /// Services, routes and plugins.
    Routing,
    /// What belongs to consumers.
    Credentials,
    /// The remaining deletions.
    CleanUp,
}

/// When a difference is applied. Those with the same position are never separated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncPosition {
    stage: SyncStage,
    /// Global plugins are added before the rest of their stage, and removed after it.
    delay: i8,
    /// The index of the first difference of the same service or consumer.
    first: usize,
    step: SyncStep,
}

impl SyncPosition {
    /// How much two positions have in common, if they can be separated.
    pub fn closeness(self, other: Self) -> Option<(bool, bool)> {
        (self != other).then_some((self.stage == other.stage, self.first == other.first))
    }
}

/// The order within a service or consumer that is too large for one change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SyncStep {
    /// By the index of the difference.
    Add(usize),
    /// A route and its plugins, by the index of their first difference.
    Route(usize),
    Remove(usize),
    /// A consumer's new credentials come after the changes of its groups.
    Credential(usize),
}

/// Sorts the differences by their positions.
pub fn ordered<'a>(
    found: &'a [RowDifference],
    present: &Catalog,
) -> Vec<(SyncPosition, &'a RowDifference)> {
    let mut related = RelatedRows::default();
    for route in present.rows("routes") {
        related.join_parents(route, &["services"]);
    }
    for difference in found {
        let owners: &[&str] = match stage(difference) {
            SyncStage::Routing => &["services", "routes"],
            SyncStage::Credentials => &["consumers"],
            SyncStage::Prepare | SyncStage::CleanUp => continue,
        };
        for row in versions(difference).into_iter().flatten() {
            related.join_parents(row, owners);
        }
    }
    let group = |difference: &RowDifference| (stage(difference), related.root(difference.row().id));
    let (mut groups, mut routes) = (BTreeMap::new(), HashMap::new());
    for (at, difference) in found.iter().enumerate() {
        let (_, of_group) = groups.entry(group(difference)).or_insert((at, 0));
        *of_group = delay(difference).unwrap_or(*of_group);
    }
    let mut ordered = Vec::new();
    for (at, difference) in found.iter().enumerate() {
        let (stage, (first, delay)) = (stage(difference), groups[&group(difference)]);
        let step = match route_of(difference.row()) {
            Some(route) => SyncStep::Route(*routes.entry(route).or_insert(at)),
            None if removes(difference) => SyncStep::Remove(at),
            None if stage == SyncStage::Credentials
                && !GROUPS.contains(&difference.row().schema.name) =>
            {
                SyncStep::Credential(at)
            }
            None => SyncStep::Add(at),
        };
        ordered.push((
            SyncPosition {
                stage,
                delay,
                first,
                step,
            },
            difference,
        ));
    }
    ordered.sort_by_key(|(position, _)| *position);
    ordered
}

fn stage(difference: &RowDifference) -> SyncStage {
    let entity = difference.row().schema;
    let refers_to = |parent| entity.record.foreign_keys().any(|(_, to)| to == parent);
    match (entity.name, difference) {
        ("services" | "routes" | "plugins", _) => SyncStage::Routing,
        _ if refers_to("consumers") => SyncStage::Credentials,
        _ if refers_to("services") || refers_to("routes") => SyncStage::Routing,
        (_, RowDifference::Deleted(_)) => SyncStage::CleanUp,
        _ => SyncStage::Prepare,
    }
}

fn route_of(row: &Row) -> Option<Uuid> {
    let mut all = row.parents().into_iter().chain([(row.schema.name, row.id)]);
    all.find_map(|(entity, id)| (entity == "routes").then_some(id))
}

fn removes(difference: &RowDifference) -> bool {
    let [_, after] = versions(difference);
    after.is_none_or(|row| row.schema.name == "plugins" && row.is_disabled())
}

fn delay(difference: &RowDifference) -> Option<i8> {
    let is_global =
        |row: &Row| row.schema.name == "plugins" && row.parents().is_empty() && !row.is_disabled();
    match versions(difference).map(|row| row.is_some_and(is_global)) {
        [_, true] => Some(-1),
        [true, false] => Some(1),
        [false, false] => None,
    }
}

/// The row before and after.
fn versions(difference: &RowDifference) -> [Option<&Row>; 2] {
    match difference {
        RowDifference::Created(row) => [None, Some(row)],
        RowDifference::Updated { before, after, .. } => [Some(before), Some(after)],
        RowDifference::Deleted(row) => [Some(row), None],
    }
}

/// Disjoint sets of rows. Each ID leads to another one of its set, up to the set's root.
#[derive(Default)]
struct RelatedRows(HashMap<Uuid, Uuid>);

impl RelatedRows {
    fn root(&self, mut id: Uuid) -> Uuid {
        while let Some(next) = self.0.get(&id) {
            id = *next;
        }
        id
    }

    fn join_parents(&mut self, row: &Row, entities: &[&str]) {
        for (entity, parent) in row.parents() {
            let (own, other) = (self.root(row.id), self.root(parent));
            if own != other && entities.contains(&entity) {
                self.0.insert(own, other);
            }
        }
    }
}
