//! Puts known versions of rows in place of others: to revert a change, and for several requests
//! that were planned before they are made.

use std::collections::HashSet;
use std::sync::Arc;

use schema::OnDelete;

use super::change::PlannedCatalog;
use super::delete::{check_lists, children};
use super::history::{ChangedRow, equivalent, same};
use super::plan::CatalogDraft;
use super::{Edit, Row, WriteError};

impl CatalogDraft<'_> {
    /// Replaces each row by its version after the change. Fails if one of them has neither that
    /// version nor the one before, or if this would delete others. With `force`, overwrites and
    /// deletes them. Issued rows, such as tokens, are always deleted with their parent.
    pub fn exact(
        &mut self,
        mut rows: Vec<ChangedRow>,
        force: bool,
        planned: Option<PlannedCatalog>,
    ) -> Result<(), WriteError> {
        rows.retain(|row| !same(self.present(row), row.after.as_deref()));
        let changed: Vec<_> = rows
            .iter()
            .filter(|row| !force && self.has_conflict(row))
            .map(|row| (row.entity, row.id))
            .collect();
        if !changed.is_empty() {
            return Err(WriteError::changed(&changed));
        }
        let written = rows.iter().filter_map(|row| row.after.as_ref());
        if planned.is_some_and(|planned| planned.apply_to(&mut self.catalog)) {
            self.edits.extend(written.cloned().map(Edit::Put));
        } else {
            // remove old values first, so that rows can exchange them
            for row in &rows {
                self.catalog.remove(row.entity, &row.id);
            }
            for row in written {
                self.check_unique(row.schema, row.id, &row.indexed())?;
                self.put(Arc::clone(row));
            }
        }
        for row in rows.iter().filter(|row| row.after.is_none()) {
            self.delete_referring(row, force)?;
            self.edits.push(Edit::Remove(row.entity, row.id));
        }
        for row in rows.iter().filter_map(|row| row.after.as_ref()) {
            if row.has_parents() {
                self.check_parents(row.schema, &row.indexed())?;
            }
        }
        Ok(())
    }

    fn has_conflict(&self, row: &ChangedRow) -> bool {
        let present = self.present(row);
        !equivalent(present, row.before.as_deref()) && !equivalent(present, row.after.as_deref())
    }

    fn present(&self, row: &ChangedRow) -> Option<&Row> {
        let present = self.catalog.get_including_expired(row.entity.name, &row.id);
        present.map(|row| &**row)
    }

    /// Deletes the rows that reference a deleted one.
    fn delete_referring(&mut self, row: &ChangedRow, force: bool) -> Result<(), WriteError> {
        check_lists(&self.catalog, row.entity, row.id)?;
        let mut referring = Vec::new();
        for child in self.catalog.referring_to(row.entity, row.id) {
            referring.push((child.schema, child.id));
        }
        if referring.is_empty() {
            return Ok(());
        }
        let kept: HashSet<&str> = children(row.entity)
            .filter(|(.., on_delete)| *on_delete == OnDelete::Restrict)
            .map(|(child, ..)| child.name)
            .collect();
        if let Some((child, id)) = referring
            .iter()
            .find(|(child, _)| kept.contains(child.name))
        {
            let name = self.catalog.get(child.name, id).and_then(|row| row.name());
            let mut error = WriteError::still_referenced(child.name, row.entity.name);
            error.message = format!(
                "{}; first delete {} {}, or revert the change that added the reference",
                error.message,
                child.name,
                name.unwrap_or_else(|| id.to_string())
            );
            return Err(error);
        }
        let configured = referring.iter().filter(|(child, _)| !child.issued);
        let configured: Vec<_> = configured.copied().collect();
        if !force && !configured.is_empty() {
            return Err(WriteError::changed(&configured));
        }
        for (child, id) in referring {
            if self
                .catalog
                .get_including_expired(child.name, &id)
                .is_some()
            {
                self.delete(child, id)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use schema::{EntitySchema, json};
    use troop_plugin::entities;
    use uuid::Uuid;

    use super::*;
    use crate::{Catalog, Change, Schemas};

    fn entity(name: &str) -> &'static EntitySchema {
        entities::entity(name).expect("an entity")
    }

    fn row(name: &str, id: u128, fields: schema::Value) -> Arc<Row> {
        let mut body = fields.as_object().cloned().expect("an object");
        body.insert("id".to_owned(), Uuid::from_u128(id).to_string().into());
        Arc::new(Row::new(entity(name), Uuid::from_u128(id), &body))
    }

    fn consumer(id: u128, name: &str) -> Arc<Row> {
        row("consumers", id, json!({"username": name}))
    }

    fn changed(before: Option<Arc<Row>>, after: Option<Arc<Row>>) -> ChangedRow {
        let row = before.as_ref().or(after.as_ref()).expect("a row");
        ChangedRow {
            entity: row.schema,
            id: row.id,
            before,
            after,
            missed: false,
        }
    }

    fn plan(catalog: &Catalog, rows: Vec<ChangedRow>, force: bool) -> Result<Catalog, WriteError> {
        let change = Change::Exact {
            rows,
            force,
            planned: None,
        };
        let plan = catalog.plan(change, &Schemas::bare().context())?;
        Ok(plan.next)
    }

    #[test]
    fn rows_exchange_their_names() {
        let present = Catalog::of([consumer(1, "a"), consumer(2, "b")]);
        let rows = vec![
            changed(Some(consumer(1, "a")), Some(consumer(1, "b"))),
            changed(Some(consumer(2, "b")), Some(consumer(2, "a"))),
        ];
        let next = plan(&present, rows, false).expect("a plan");
        let found = next.find("consumers", "username", "a").expect("a row");
        assert_eq!(found.id, Uuid::from_u128(2));
    }

    #[test]
    fn a_row_that_was_changed_is_only_replaced_by_force() {
        let present = Catalog::of([consumer(1, "later")]);
        let rows = vec![changed(Some(consumer(1, "b")), Some(consumer(1, "a")))];
        let error = plan(&present, rows.clone(), false)
            .err()
            .expect("a conflict");
        assert_eq!(error.status(), 409);
        assert!(error.changed_rows().is_some());
        let next = plan(&present, rows, true).expect("a plan");
        assert!(next.find("consumers", "username", "a").is_some());
    }

    #[test]
    fn a_row_that_a_revert_has_restored_is_no_conflict() {
        let [first, second, restored] = [("a", 1), ("b", 2), ("b", 9)]
            .map(|(name, at)| row("consumers", 1, json!({"username": name, "updated_at": at})));
        let rows = vec![changed(Some(second), Some(first))];
        let next = plan(&Catalog::of([restored]), rows, false).expect("a plan");
        assert!(next.find("consumers", "username", "a").is_some());
    }

    #[test]
    fn rows_that_were_added_later_are_only_deleted_by_force() {
        let owner = json!({"id": Uuid::from_u128(1)});
        let key = row(
            "keyauth_credentials",
            2,
            json!({"key": "k", "consumer": owner}),
        );
        let present = Catalog::of([consumer(1, "a"), key]);
        let rows = vec![changed(Some(consumer(1, "a")), None)];
        let error = plan(&present, rows.clone(), false)
            .err()
            .expect("a conflict");
        assert_eq!(error.status(), 409);
        assert!(plan(&present, rows, true).expect("a plan").is_empty());
    }

    fn key_of(consumer: u128) -> Arc<Row> {
        let owner = json!({"id": Uuid::from_u128(consumer)});
        row(
            "keyauth_credentials",
            9,
            json!({"key": "k", "consumer": owner}),
        )
    }

    /// Plans `own` with one consumer, and makes it after `others`. Returns draft and result.
    fn overtaken(own: Edit, others: Edit) -> Result<(Arc<Catalog>, Catalog), WriteError> {
        let before = Arc::new(Catalog::of([consumer(1, "a")]));
        let (draft, present) = (Arc::new(before.edited(&[own])), before.edited(&[others]));
        let rows = ChangedRow::between(&before, &draft);
        let change = Change::planned(rows, before, Arc::clone(&draft));
        let plan = present.plan(change, &Schemas::bare().context())?;
        assert_eq!(plan.edits.len(), 1);
        Ok((draft, plan.next))
    }

    #[test]
    fn planned_rows_are_not_indexed_again() {
        let (draft, next) = overtaken(Edit::Put(consumer(2, "b")), Edit::Put(key_of(1))).unwrap();
        assert!(next.same_rows(&draft, "consumers"));
        assert_eq!(next.len("keyauth_credentials"), 1);
    }

    #[test]
    fn planned_rows_keep_those_of_others() {
        let [own, others] = [consumer(2, "b"), consumer(3, "c")].map(Edit::Put);
        assert_eq!(overtaken(own, others).unwrap().1.len("consumers"), 3);
    }

    #[test]
    fn planned_rows_are_checked_against_those_of_others() {
        let deletion = || Edit::Remove(entity("consumers"), Uuid::from_u128(1));
        for (own, others, status) in [
            (
                Edit::Put(consumer(2, "b")),
                Edit::Put(consumer(3, "b")),
                409,
            ),
            (Edit::Put(key_of(1)), deletion(), 400),
            (deletion(), Edit::Put(key_of(1)), 409),
        ] {
            let error = overtaken(own, others).err().expect("a conflict");
            assert_eq!(error.status(), status);
        }
    }
}
