//! Applies Kong's changes to Troop's configuration. Does no I/O.
//!
//! A row that can't be applied gets no new record, so each later comparison tries it again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schema::{EntitySchema, json};
use troop_catalog::history::ChangedRow;
use troop_catalog::{Catalog, Change, Edit, Row, RowKey, Schemas, WriteError};
use troop_declarative::match_existing::label;
use troop_store::postgres::kong::GoneRow;
use troop_store::postgres::takeover::RowRecord;
use uuid::Uuid;

use super::blockers::Blocker;
use super::differences::KongDifferences;
use super::findings::{Findings, add_consequence, row_loss};
use super::incoming::IncomingRow;

/// Troop's configuration with Kong's changes.
pub struct Merged {
    pub catalog: Catalog,
    pub records: Vec<RowRecord>,
    /// The records to delete.
    pub forgotten: Vec<(&'static str, Uuid)>,
}

type EntityKey = (&'static EntitySchema, Uuid);

/// While it is at work, its catalog can have rows whose parents are missing.
struct Merge<'a> {
    before: &'a Catalog,
    schemas: &'a Schemas,
    findings: &'a mut Findings,
    merged: Merged,
    /// Troop's entities that have the name of a row of Kong, by the ID of that row.
    namesakes: HashMap<Uuid, Uuid>,
    /// Those rows, and the rows below them.
    provisional: HashSet<Uuid>,
    /// The rows whose loss isn't accepted.
    lost: HashSet<Uuid>,
    /// The entities that were taken out for good, and that others may still refer to.
    removed: Vec<EntityKey>,
}

/// Applies what can be applied, and adds the rest to `findings`.
pub fn apply(
    before: &Catalog,
    mut differences: KongDifferences,
    schemas: &Schemas,
    findings: &mut Findings,
) -> Merged {
    let mut merge = Merge {
        before,
        schemas,
        findings,
        merged: Merged {
            catalog: before.clone(),
            records: Vec::new(),
            forgotten: Vec::new(),
        },
        namesakes: HashMap::new(),
        provisional: HashSet::new(),
        lost: HashSet::new(),
        removed: Vec::new(),
    };

    let mut moved = Vec::new();
    for table in &mut differences.tables {
        table.incoming = merge.set_aside(std::mem::take(&mut table.incoming), &mut moved);
    }

    // Deletions come first, as new rows may have the names of deleted ones. They don't affect rows
    // that Kong has moved to another parent.
    let mut unmoved = without(before, moved);
    for table in differences.tables.iter().rev() {
        for gone in &table.gone {
            merge.delete(table.entity, gone, &mut unmoved);
        }
    }

    for table in differences.tables {
        merge.put(table.incoming);
    }
    Merged {
        catalog: without(&merge.merged.catalog, merge.removed),
        ..merge.merged
    }
}

/// A catalog without these entities, and without all that depend on them.
fn without(catalog: &Catalog, mut keys: Vec<EntityKey>) -> Catalog {
    let mut removals = Vec::new();
    while let Some((entity, id)) = keys.pop() {
        removals.push(Edit::Remove(entity, id));
        let children = catalog.referring_to(entity, id);
        keys.extend(children.map(|child| (child.schema, child.id)));
    }
    catalog.edited(&removals)
}

/// The edits that turn one version of the configuration into another.
pub fn edits(before: &Catalog, after: &Catalog) -> Vec<Edit> {
    let rows = ChangedRow::between(before, after).into_iter();
    let edits = rows.filter_map(|row| match (row.before, row.after) {
        (Some(old), Some(new)) if old.same_content(&new) => None,
        (_, Some(new)) => Some(Edit::Put(new)),
        (_, None) => Some(Edit::Remove(row.entity, row.id)),
    });
    edits.collect()
}

/// Makes a change in a consistent catalog, or leaves that as it is. Returns the edits.
pub fn make(
    catalog: &mut Catalog,
    change: Change,
    schemas: &Schemas,
) -> Result<Vec<Edit>, WriteError> {
    let plan = catalog.plan(change, &schemas.context())?;
    *catalog = plan.next;
    Ok(plan.edits)
}

pub fn deletion(entity: &'static EntitySchema, id: Uuid) -> Change {
    Change::Delete {
        entity,
        key: RowKey::Id(id),
        scope: None,
    }
}

impl Merge<'_> {
    /// Returns the rows that have something to apply, and adds those that get other parents to
    /// `moved`. Their present versions are taken out of the catalog, so that rows can exchange
    /// their names.
    fn set_aside(
        &mut self,
        mut incoming: Vec<IncomingRow>,
        moved: &mut Vec<EntityKey>,
    ) -> Vec<IncomingRow> {
        // An entity that has a record and doesn't exist was deleted or used up in Troop.
        let before = self.before;
        let settled = incoming.extract_if(.., |new| {
            let is_missing = || before.get(new.record.entity, &new.record.id).is_none();
            new.has_recorded_content() || new.recorded.is_some() && is_missing()
        });
        self.merged.records.extend(settled.map(|row| row.record));

        let mut removals = Vec::new();
        for new in &incoming {
            if let Some(old) = self.present(&new.row) {
                removals.push(Edit::Remove(old.schema, old.id));
                moved.extend((old.parents() != new.row.parents()).then_some((old.schema, old.id)));
            }
        }
        self.edit(&removals);
        incoming
    }

    /// Deletes an entity if `unmoved` allows that, and there too.
    fn delete(&mut self, entity: &'static EntitySchema, gone: &GoneRow, unmoved: &mut Catalog) {
        let id = gone.id;

        // An entity expires by itself, unless it was given more time in Troop.
        if !gone.has_expired {
            match make(unmoved, deletion(entity, id), self.schemas) {
                Ok(edits) => {
                    self.removed.push((entity, id));
                    let removed = edits.iter().map(|edit| (edit.entity(), edit.id()));
                    self.removed.extend(removed);
                    self.edit(&edits);
                    self.edit(&[Edit::Remove(entity, id)]);
                }
                Err(error) => {
                    let problem = format!("was deleted, but Troop needs it: {}", error.message);
                    if let Some(row) = self.before.get(entity.name, &id) {
                        self.findings.add(row_loss(row, &problem));
                    }
                    return;
                }
            }
        }
        self.merged.forgotten.push((entity.name, id));
    }

    /// Stores the rows of one entity.
    fn put(&mut self, incoming: Vec<IncomingRow>) {
        let mut set_aside = Vec::new();
        for mut new in incoming {
            if let Some(row) = self.storable(&mut new) {
                let Some(holder) = self.merged.catalog.conflicting(&row) else {
                    self.store(row, new);
                    continue;
                };
                self.report_conflict(&row, &holder);
            }
            set_aside.extend(self.present(&new.row));
        }

        // The earlier version of a row that is left out stays, unless another row has its name now.
        for old in set_aside {
            match self.merged.catalog.conflicting(&old) {
                None => self.edit(&[Edit::Put(old)]),
                Some(_) => self.removed.push((old.schema, old.id)),
            }
        }
    }

    /// A row below a namesake gets no record. If the namesake is deleted to make room for Kong's
    /// entity, that must not arrive without its plugins.
    fn store(&mut self, mut row: Arc<Row>, new: IncomingRow) {
        let is_provisional = |(_, parent): &(&str, Uuid)| self.provisional.contains(parent);
        if !self.provisional.is_empty() && new.row.parents().iter().any(is_provisional) {
            self.provisional.insert(row.id);
            let unchanged = self.present(&row).filter(|old| are_twins(old, &row));
            row = unchanged.unwrap_or(row);
        } else {
            self.merged.records.push(new.record);
        }
        self.edit(&[Edit::Put(row)]);
    }

    /// The row to store for a row of Kong. `None` if it is left out.
    fn storable(&mut self, incoming: &mut IncomingRow) -> Option<Arc<Row>> {
        let mut is_accepted = true;
        for mut finding in incoming.findings.drain(..) {
            add_consequence(&mut finding.loss, &incoming.row, &self.merged.catalog);
            is_accepted &= self.findings.add(finding);
        }
        let present = self.present(&incoming.row);
        if !is_accepted {
            self.block(&self.with_namesakes(Arc::clone(&incoming.row)));
            return None;
        }
        if !incoming.is_valid {
            return None;
        }

        let row = self.with_namesakes(match &present {
            Some(present) => incoming.applied_to(present, self.schemas),
            None => Arc::clone(&incoming.row),
        });
        let catalog = &self.merged.catalog;
        let mut parents = row.parents().into_iter();
        let Some((_, parent)) = parents.find(|(entity, id)| catalog.get(entity, id).is_none())
        else {
            return Some(row);
        };

        // A new row shares the fate of its parent, which Troop has deleted or left out.
        tracing::debug!(?row, %parent, "a row of Kong belongs to an entity that Troop lacks");
        let is_moved = present.is_some();
        let problem = format!("now belongs to {parent}, which Troop doesn't have");
        if self.lost.contains(&parent) || is_moved && !self.findings.add(row_loss(&row, &problem)) {
            self.block(&row);
        }
        None
    }

    /// Reports a row that has a unique value of another one. The value may be a secret.
    fn report_conflict(&mut self, row: &Arc<Row>, holder: &Row) {
        let (other, id) = (label(holder, &self.merged.catalog), holder.id);
        let problem = format!("is a duplicate of the {other} with the ID {id}; delete one of them");
        let is_accepted = self.findings.add(row_loss(row, &problem));

        // Tools such as decK create the same entity twice if they reach both Kong and Troop.
        self.namesakes.insert(row.id, holder.id);
        self.provisional.insert(row.id);
        if !is_accepted && !are_twins(row, holder) {
            self.block(row);
        }
    }

    /// Attaches a plugin or route to Troop's namesake of a parent that Kong has created too, as the
    /// namesake gets its requests. Credentials never move to another consumer.
    fn with_namesakes(&self, row: Arc<Row>) -> Arc<Row> {
        if self.namesakes.is_empty() || !matches!(row.schema.name, "plugins" | "routes") {
            return row;
        }
        let mut body = row.object();
        for (field, _) in row.schema.record.foreign_keys() {
            let parent = body.get(field.name).and_then(|key| key["id"].as_str());
            let parent = parent.and_then(|id| Uuid::try_parse(id).ok());
            if let Some(namesake) = parent.and_then(|id| self.namesakes.get(&id)) {
                body.insert(field.name.to_owned(), json!({"id": namesake}));
            }
        }
        Arc::new(Row::new(row.schema, row.id, &body))
    }

    fn block(&mut self, row: &Arc<Row>) {
        self.lost.insert(row.id);
        let blockers = Blocker::for_row(row, self.present(row).is_some());
        self.findings.blockers.extend(blockers);
    }

    fn present(&self, row: &Row) -> Option<Arc<Row>> {
        self.before.get(row.schema.name, &row.id).cloned()
    }

    fn edit(&mut self, edits: &[Edit]) {
        self.merged.catalog = self.merged.catalog.edited(edits);
    }
}

/// Whether two rows only differ in their IDs, times and tags.
fn are_twins(first: &Row, second: &Row) -> bool {
    let (one, other) = (first.object(), second.object());
    let mut fields = first.schema.record.fields.iter();
    fields.all(|field| {
        let is_incidental = field.timestamp || matches!(field.name, "id" | "tags");
        is_incidental || one.get(field.name) == other.get(field.name)
    })
}
