//! Divides a change of the configuration into steps, after each of which it is safe to serve.
//!
//! Usually all steps are written at once. They matter when a change is too large for that, and when
//! the authority rejects a part of it. A route and its plugins are one step, and so are a consumer
//! and its credentials. What they rely on is written before them, and deleted after them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use troop_catalog::history::ChangedRow;
use troop_catalog::{Catalog, Edit};
use uuid::Uuid;

use crate::{ObjectRef, owner_of};

/// Rows that only change together.
pub struct WriteStep {
    pub rows: Vec<ChangedRow>,
}

impl WriteStep {
    /// The object whose rows this step writes. Returns `None` if it only deletes.
    pub fn owner(&self) -> Option<ObjectRef> {
        self.rows
            .iter()
            .find_map(|row| owner_of(row.after.as_ref()?))
    }
}

/// The order of steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WritePhase {
    /// Services, upstreams and certificates, their plugins, and global plugins.
    WriteShared,
    WriteConsumers,
    WriteRoutes,
    DeleteRoutesAndConsumers,
    DeleteShared,
}

/// The steps of these edits, which must have parents before their children, and deletions last.
pub fn steps(edits: &[Edit], present: &Catalog) -> Vec<WriteStep> {
    let deletions = edits.iter().filter(|edit| matches!(edit, Edit::Remove(..)));
    let deleted: HashSet<Uuid> = deletions.map(Edit::id).collect();
    let mut groups = RowGroups::default();
    let mut rows = Vec::with_capacity(edits.len());

    for edit in edits {
        let row = ChangedRow {
            entity: edit.entity(),
            id: edit.id(),
            before: present.get(edit.entity().name, &edit.id()).cloned(),
            after: match edit {
                Edit::Put(row) => Some(Arc::clone(row)),
                Edit::Remove(..) => None,
            },
            missed: false,
        };

        let mut parents = Vec::from_iter(row.versions().flat_map(|version| version.parents()));
        parents.push((row.entity.name, row.id));
        let find = |wanted: &str| parents.iter().find(|(entity, _)| *entity == wanted);
        let anchor = find("routes").or_else(|| find("consumers")).copied();

        if let Some((_, anchor)) = anchor {
            groups.join(row.id, anchor);
        } else if row.after.is_none() {
            // If a service can't be deleted because somebody's route uses it, it keeps its plugins.
            for (_, parent) in parents
                .iter()
                .filter(|(_, parent)| deleted.contains(parent))
            {
                groups.join(row.id, *parent);
            }
        }
        // A row can only take a name or a key in the step in which another gives it up.
        for holder in row
            .after
            .iter()
            .flat_map(|after| present.all_conflicting(after))
        {
            groups.join(row.id, holder.id);
        }

        let phase = match (&row.after, anchor) {
            (Some(_), None) => WritePhase::WriteShared,
            (Some(_), Some(("consumers", _))) => WritePhase::WriteConsumers,
            (Some(_), Some(_)) => WritePhase::WriteRoutes,
            (None, Some(_)) => WritePhase::DeleteRoutesAndConsumers,
            (None, None) => WritePhase::DeleteShared,
        };
        rows.push((phase, row));
    }

    // A step has the place of the last row that it writes, or else of the last that it deletes.
    let mut steps: HashMap<Uuid, ((bool, WritePhase, usize), Vec<ChangedRow>)> = HashMap::new();
    for (position, (phase, row)) in rows.into_iter().enumerate() {
        let place = (row.after.is_some(), phase, position);
        let step = steps
            .entry(groups.root(row.id))
            .or_insert((place, Vec::new()));
        step.0 = step.0.max(place);
        step.1.push(row);
    }
    let mut steps = Vec::from_iter(steps.into_values());
    steps.sort_unstable_by_key(|((_, phase, position), _)| (*phase, *position));
    Vec::from_iter(steps.into_iter().map(|(_, rows)| WriteStep { rows }))
}

/// Puts steps into batches of at most `max_rows` rows. A larger step is a batch by itself.
pub fn batches(steps: &[WriteStep], max_rows: usize) -> Vec<&[WriteStep]> {
    let mut batches = Vec::new();
    let (mut start, mut rows) = (0, 0);
    for (at, step) in steps.iter().enumerate() {
        if at > start && rows + step.rows.len() > max_rows {
            batches.push(&steps[start..at]);
            (start, rows) = (at, 0);
        }
        rows += step.rows.len();
    }
    if start < steps.len() {
        batches.push(&steps[start..]);
    }
    batches
}

/// Disjoint sets of IDs. Each ID leads to another of its set, except for the set's root.
#[derive(Default)]
struct RowGroups(HashMap<Uuid, Uuid>);

impl RowGroups {
    fn root(&self, mut id: Uuid) -> Uuid {
        while let Some(next) = self.0.get(&id) {
            id = *next;
        }
        id
    }

    fn join(&mut self, one: Uuid, other: Uuid) {
        let (one, other) = (self.root(one), self.root(other));
        if one != other {
            self.0.insert(one, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use troop_catalog::Row;
    use troop_plugin::entities;

    use super::*;

    fn row(entity: &str, id: u128, mut fields: Value) -> Arc<Row> {
        let id = Uuid::from_u128(id);
        fields["id"] = json!(id);
        let schema = entities::entity(entity).expect("an entity");
        Arc::new(Row::new(schema, id, fields.as_object().expect("an object")))
    }

    fn parent(id: u128) -> Value {
        json!({"id": Uuid::from_u128(id)})
    }

    /// A service with two routes. The service and the first route have a plugin.
    fn application() -> Vec<Arc<Row>> {
        vec![
            row("services", 1, json!({"name": "web"})),
            row("routes", 2, json!({"service": parent(1)})),
            row("routes", 3, json!({"service": parent(1)})),
            row(
                "plugins",
                4,
                json!({"name": "key-auth", "route": parent(2)}),
            ),
            row("plugins", 5, json!({"name": "acl", "service": parent(1)})),
        ]
    }

    fn ids(steps: &[WriteStep]) -> Vec<Vec<u128>> {
        let of_step =
            |step: &WriteStep| Vec::from_iter(step.rows.iter().map(|row| row.id.as_u128()));
        steps.iter().map(of_step).collect()
    }

    #[test]
    fn a_route_appears_with_its_plugins_and_after_those_of_its_service() {
        let edits = Vec::from_iter(application().into_iter().map(Edit::Put));
        let steps = steps(&edits, &Catalog::default());
        assert_eq!(ids(&steps), [vec![1], vec![5], vec![3], vec![2, 4]]);

        let sizes = Vec::from_iter(batches(&steps, 2).iter().map(|batch| batch.len()));
        assert_eq!(sizes, [2, 1, 1]);
    }

    #[test]
    fn a_service_keeps_its_plugins_until_it_is_deleted() {
        let rows = application();
        let edits = Vec::from_iter(
            rows.iter()
                .rev()
                .map(|row| Edit::Remove(row.schema, row.id)),
        );
        let steps = steps(&edits, &Catalog::of(rows));
        assert_eq!(ids(&steps), [vec![3], vec![4, 2], vec![5, 1]]);
    }

    #[test]
    fn a_plugin_replaces_one_of_its_kind_in_one_step() {
        let rows = application();
        let successor = row("plugins", 6, json!({"name": "acl", "service": parent(1)}));
        let edits = [
            Edit::Put(successor),
            Edit::Remove(rows[4].schema, rows[4].id),
        ];
        assert_eq!(ids(&steps(&edits, &Catalog::of(rows))), [[6, 5]]);
    }
}
