//! A persistent sorted set of rows. Rows contain their IDs, so it needs little more than a pointer
//! for each: a fifth of the memory of a map from IDs to rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use uuid::Uuid;

use super::Row;

/// Maximum number of rows in a run. A change copies one run.
const MAX_RUN: usize = 48;

/// Rows, sorted by a group, such as their parent, and then by ID. A clone is cheap and does not
/// change.
#[derive(Clone, Default)]
pub(super) struct SortedRows<G: Copy + Ord = ()> {
    /// Each run has the rows after the previous key, up to its own. None is empty.
    runs: OrdMap<(G, Uuid), RowRun<G>>,
    len: usize,
}

type RowRun<G> = Arc<Vec<(G, Arc<Row>)>>;

impl<G: Copy + Ord> SortedRows<G> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<Row>> {
        let entries = self.runs.values().flat_map(|run| run.iter());
        entries.map(|(_, row)| row)
    }

    /// The rows of a group, starting at an ID.
    pub fn starting_at(&self, group: G, id: Uuid) -> impl Iterator<Item = &Arc<Row>> {
        let mut runs = self
            .runs
            .range::<_, (G, Uuid)>((group, id)..)
            .map(|(_, run)| run.as_slice());
        let first = runs.next().unwrap_or_default();
        let (Ok(start) | Err(start)) = search(first, group, id);
        let entries = first[start..].iter().chain(runs.flatten());
        entries.map_while(move |(own, row)| (*own == group).then_some(row))
    }

    /// Inserts a row, or replaces the one with the same group and ID.
    pub fn insert(&mut self, group: G, row: Arc<Row>) {
        let key = (group, row.id);
        let end = self.end_of_run(key).unwrap_or_else(|| self.extend_to(key));
        let run = Arc::make_mut(self.runs.get_mut(&end).expect("the run was just found"));
        match search(run.as_slice(), group, row.id) {
            Ok(at) => run[at].1 = row,
            Err(at) => {
                // the allocator rounds up, so this rarely moves the run
                run.reserve_exact(1);
                run.insert(at, (group, row));
                self.len += 1;
            }
        }
        if run.len() == MAX_RUN {
            let (group, row) = &run[MAX_RUN / 2 - 1];
            let middle = (*group, row.id);
            // both halves are copied, as shrinking in place often frees nothing
            let upper = run.split_off(MAX_RUN / 2);
            let mut lower = Vec::with_capacity(run.len());
            lower.append(run);
            *run = upper;
            self.runs.insert(middle, Arc::new(lower));
        }
    }

    pub fn remove(&mut self, group: G, id: Uuid) -> Option<Arc<Row>> {
        let end = self.end_of_run((group, id))?;
        let run = self.runs.get_mut(&end)?;
        let at = search(run.as_slice(), group, id).ok()?;
        let (_, row) = Arc::make_mut(run).remove(at);
        if run.is_empty() {
            self.runs.remove(&end);
        }
        self.len -= 1;
        Some(row)
    }

    /// The key of the run that a row belongs in.
    fn end_of_run(&self, key: (G, Uuid)) -> Option<(G, Uuid)> {
        self.runs.get_next(&key).map(|(end, _)| *end)
    }

    /// Lets the last run end at a later key, and returns that.
    fn extend_to(&mut self, key: (G, Uuid)) -> (G, Uuid) {
        let last = self.runs.get_max().map(|(end, _)| *end);
        let run = last.and_then(|end| self.runs.remove(&end));
        self.runs.insert(key, run.unwrap_or_default());
        key
    }
}

impl SortedRows {
    /// The IDs whose rows differ from another version, in order, with their current rows. Reads
    /// only the runs that have changed.
    pub fn changes<'a>(&'a self, since: &Self) -> Vec<(Uuid, Option<&'a Arc<Row>>)> {
        let (mut before, mut now) = (BTreeMap::new(), Vec::new());
        for change in since.runs.diff(&self.runs) {
            let (old, new) = match change {
                DiffItem::Add(_, new) => (None, Some(new)),
                DiffItem::Update { old, new } => (Some(old.1), Some(new.1)),
                DiffItem::Remove(_, old) => (Some(old), None),
            };
            for (_, row) in old.into_iter().flat_map(|run| run.iter()) {
                before.insert(row.id, row);
            }
            for (_, row) in new.into_iter().flat_map(|run| run.iter()) {
                now.push((row.id, Some(row)));
            }
        }
        now.retain(|(id, row)| before.remove(id) != *row);
        now.extend(before.into_keys().map(|id| (id, None)));
        now.sort_by_key(|(id, _)| *id);
        now
    }
}

/// Where a row is in a run, or else where it would be inserted. Reads no rows of other groups.
fn search<G: Copy + Ord>(run: &[(G, Arc<Row>)], group: G, id: Uuid) -> Result<usize, usize> {
    run.binary_search_by(|(own, row)| own.cmp(&group).then_with(|| row.id.cmp(&id)))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use schema::EntityType;
    use troop_model::Consumer;

    use super::*;

    fn row(id: Uuid) -> Arc<Row> {
        Arc::new(Row::from_text(Consumer::entity(), id, "{}".into()))
    }

    #[test]
    fn it_has_the_rows_and_changes_of_a_map() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut rows, mut model) = (SortedRows::<()>::default(), BTreeMap::new());
        let rounds = [(3_000, 0.9), (3, 0.5), (100, 0.5), (9_000, 0.0), (5, 1.0)];
        for (steps, puts) in rounds.repeat(3) {
            let (rows_before, model_before) = (rows.clone(), model.clone());
            for _ in 0..steps {
                let id = Uuid::from_u128(random.random_range(0..2_000));
                if random.random_bool(puts) {
                    let new = row(id);
                    rows.insert((), Arc::clone(&new));
                    model.insert(id, new);
                } else {
                    assert_eq!(rows.remove((), id), model.remove(&id));
                }
            }
            assert_eq!(rows.len(), model.len());
            assert!(rows.values().eq(model.values()));
            assert!(rows_before.values().eq(model_before.values()));
            let ids = (0..2_000).map(Uuid::from_u128);
            let changed = ids.filter(|id| model.get(id) != model_before.get(id));
            let expected = Vec::from_iter(changed.map(|id| (id, model.get(&id))));
            assert_eq!(rows.changes(&rows_before), expected);
        }
    }

    #[test]
    fn a_group_is_read_from_any_id() {
        let mut rows = SortedRows::<u128>::default();
        for id in 0..300 {
            rows.insert(id % 3, row(Uuid::from_u128(id)));
        }
        for group in 0..4 {
            for from in 0..=300 {
                let found = rows.starting_at(group, Uuid::from_u128(from));
                let expected = (from..300).filter(|id| id % 3 == group);
                assert!(found.map(|row| row.id.as_u128()).eq(expected));
            }
        }
    }
}
