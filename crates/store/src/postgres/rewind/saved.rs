//! The lost changes that a node keeps until somebody applies or discards them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use troop_catalog::history::{ChangedRow, equivalent};
use troop_catalog::{Edit, Row, StoredChange};

use super::merge::{self, RowName};
use super::notes::{OriginNotes, discard_mark};
use crate::{EmbeddedStore, StoreError};

/// Lost rows, in memory and on disk. Only the holder of the store's session changes them.
pub struct SavedLosses {
    pub store: Arc<EmbeddedStore>,
    rows: Mutex<HashMap<RowName, ChangedRow>>,
}

impl SavedLosses {
    pub fn new(store: Arc<EmbeddedStore>) -> Self {
        Self {
            store,
            rows: Mutex::default(),
        }
    }

    /// Reads those of the node's last run.
    pub fn load(&self) -> Result<(), StoreError> {
        let rows = self.store.load_lost_rows()?.into_iter();
        *self.rows.lock() = rows.map(|row| (merge::name(&row), row)).collect();
        Ok(())
    }

    /// Those that haven't expired, revocations first.
    pub fn list(&self) -> Vec<ChangedRow> {
        let rows = Vec::from_iter(self.rows.lock().values().cloned());
        let mut rows = Vec::from_iter(rows.into_iter().filter_map(merge::unexpired));
        merge::sort_by_urgency(&mut rows);
        rows
    }

    /// Adds rows, which are on disk when this returns.
    pub fn add(&self, mut rows: Vec<ChangedRow>) -> Result<(), StoreError> {
        if rows.is_empty() {
            return Ok(());
        }

        // If the database goes back a second time, what the first has lost is still the later
        // version, unless the row was changed in between. Even then, a deletion stays.
        for row in &mut rows {
            if let Some(earlier) = self.rows.lock().get(&merge::name(row))
                && (earlier.after.is_none()
                    || equivalent(earlier.before.as_deref(), row.after.as_deref()))
            {
                row.after.clone_from(&earlier.after);
            }
        }

        self.store.save_lost_rows(&rows, &[])?;
        let named = rows.into_iter().map(|row| (merge::name(&row), row));
        self.rows.lock().extend(named);
        Ok(())
    }

    /// Forgets the rows that these changes of the database apply, delete or discard.
    pub fn settle(&self, changes: &[StoredChange]) {
        let rows = self.rows.lock();
        if rows.is_empty() {
            return;
        }

        let mut settled = Vec::new();
        for edit in changes.iter().flat_map(|change| &change.edits) {
            let name = (edit.entity().name, edit.id());
            let is_settled = rows.get(&name).is_some_and(|lost| match edit {
                Edit::Put(row) => equivalent(Some(&**row), lost.after.as_deref()),
                Edit::Remove(..) => true,
            });
            settled.extend(is_settled.then_some(name));
        }

        let notes = changes.iter().map(|change| OriginNotes::of(&change.origin));
        let marks: HashSet<u64> = notes.flat_map(|notes| notes.discards).collect();
        if !marks.is_empty() {
            let all = rows.values();
            let discarded = all.filter(|row| marks.contains(&discard_mark(row)));
            settled.extend(discarded.map(merge::name));
        }

        drop(rows);
        self.forget(&settled);
    }

    /// The same for all rows of the database. It also forgets what has expired.
    pub fn settle_all<'a>(&self, database: impl Iterator<Item = &'a Arc<Row>>) {
        let mut unseen = self.rows.lock().clone();
        if unseen.is_empty() {
            return;
        }

        let has_expired = |lost: &ChangedRow| lost.versions().all(|version| version.expired());
        let mut settled = Vec::new();
        for row in database {
            if let Some(lost) = unseen.remove(&(row.schema.name, row.id))
                && (has_expired(&lost) || equivalent(Some(&**row), lost.after.as_deref()))
            {
                settled.push(merge::name(&lost));
            }
        }

        // The database lacks these, which only leaves something to do for those that were new.
        let absent = unseen.values();
        let absent = absent
            .filter(|lost| lost.before.is_some() || lost.after.is_none() || has_expired(lost));
        settled.extend(absent.map(merge::name));
        self.forget(&settled);
    }

    fn forget(&self, names: &[RowName]) {
        if names.is_empty() {
            return;
        }
        // After an upgrade, the next process keeps the file.
        if !self.store.is_released()
            && let Err(error) = self.store.save_lost_rows(&[], names)
        {
            tracing::warn!(%error, "cannot delete lost changes that are no longer needed; they \
                may be listed again after a restart");
        }

        let mut rows = self.rows.lock();
        for name in names {
            rows.remove(name);
        }
        tracing::info!(
            settled = names.len(),
            left = rows.len(),
            "lost changes were applied, discarded or made needless"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::merge::differences;
    use super::super::merge::tests::{consumer, ids, key};
    use super::super::notes::discarding;
    use super::*;
    use crate::Encryption;

    fn open(directory: &tempfile::TempDir, secrets: &[&str]) -> SavedLosses {
        let secrets = Vec::from_iter(secrets.iter().map(ToString::to_string));
        let store = EmbeddedStore::open(directory.path()).expect("a store");
        let store = store.encrypted_with(Encryption::new(&secrets, true));
        let saved = SavedLosses::new(Arc::new(store));
        saved.load().expect("the saved rows");
        saved
    }

    #[test]
    fn lost_rows_are_encrypted_and_survive_a_new_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let saved = open(&directory, &["old"]);
        let rows = differences(&[key(2, "a-new-secret")], &[key(3, "a-revoked-secret")]);
        saved.add(rows).expect("a commit");
        let file = std::fs::read(saved.store.path()).expect("the file");
        assert!(!file.windows(7).any(|part| part == b"-secret"));
        drop(saved);

        let renewed = open(&directory, &["new", "old"]).store.encrypt_again();
        assert_eq!(renewed.expect("encrypted"), 2);
        assert_eq!(ids(&open(&directory, &["new"]).list()), [2, 3]);
    }

    #[test]
    fn a_row_stays_until_it_is_applied_deleted_or_discarded() {
        let directory = tempfile::tempdir().expect("a directory");
        let saved = open(&directory, &["key"]);
        let own = [1, 2, 3, 4].map(|id| consumer(id, "lost"));
        let rows = differences(&own, &[]);
        saved.add(rows.clone()).expect("a commit");

        let edits = vec![
            Edit::Put(consumer(1, "lost")),
            Edit::Put(consumer(2, "different")),
            Edit::Remove(own[2].schema, own[2].id),
        ];
        let origin = "{}".into();
        saved.settle(&[StoredChange { origin, edits }]);
        assert_eq!(ids(&saved.list()), [2, 4]);

        saved.settle(&discarding([discard_mark(&rows[3])]));
        drop(saved);
        assert_eq!(ids(&open(&directory, &["key"]).list()), [2]);
    }

    #[test]
    fn a_revocation_survives_a_second_restore_and_the_discarding_of_an_earlier_change() {
        let directory = tempfile::tempdir().expect("a directory");
        let saved = open(&directory, &["key"]);
        let (oldest, older) = ([key(2, "oldest")], [key(2, "older")]);
        saved.add(differences(&[], &older)).expect("a commit");

        let edit = differences(&older, &oldest);
        saved.add(edit.clone()).expect("a commit");
        saved.settle_all(oldest.iter());
        saved.settle(&discarding(edit.iter().map(discard_mark)));
        assert!(saved.list()[0].after.is_none());
    }
}
