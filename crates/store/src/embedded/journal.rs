//! Which changes of a shared database a copy contains. If the database goes back in time, this
//! tells the changes that it has lost from those that it has got since.

use redb::{ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};
use troop_catalog::{StoredChange, row};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::position::{Position, SharedHistory};
use super::{DatabaseFailure, EmbeddedStore, METADATA, begin_write};
use crate::StoreError;

/// A version of the database, to the other fields of its [`JournalEntry`].
const JOURNAL: TableDefinition<i64, (u128, u64, bool)> = TableDefinition::new("journal_additive");
/// Metadata: identifies the database's tables, as they were when the copy got its last change.
const TABLES: &str = "copy_tables";
/// Number of versions in the journal. The database's log has as many.
const KEPT: i64 = 10_000;

/// A version that the copy has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JournalEntry {
    pub version: i64,
    /// The [`change_mark`] of a change, or else the ID of the version's commit.
    pub mark: u128,
    /// When a change was made, or else when the node got this version. In milliseconds since the
    /// Unix epoch.
    pub at: u64,
    /// False if the node has read all entities instead of the changes that have led to them.
    pub is_change: bool,
}

/// Identifies a change. A database that has gone back in time uses its version for another one.
pub(crate) fn change_mark(version: i64, origin: &str) -> u128 {
    xxh3_128_with_seed(origin.as_bytes(), version.cast_unsigned())
}

/// The part of an origin that the journal needs.
#[derive(serde::Deserialize)]
struct OriginTime {
    at: u64,
}

/// Records the changes that lead to `position`. With `history`, the first of them stands for all
/// entities.
pub(super) fn append(
    write: &WriteTransaction,
    changes: &[StoredChange],
    history: Option<&SharedHistory>,
    position: Position,
) -> Result<(), DatabaseFailure> {
    let mut journal = write.open_table(JOURNAL)?;
    let now = row::now();
    let changes = &changes[usize::from(history.is_some()).min(changes.len())..];
    let start = position.version - changes.len() as i64;

    // An earlier version of Troop may have changed the copy without the journal.
    let last = journal.last()?.map(|(version, _)| version.value());
    let is_continued = match history {
        Some(history) => !history.replaces,
        None => last == Some(start),
    };
    if !is_continued {
        journal.retain(|_, _| false)?;
    }
    if !is_continued || last != Some(start) {
        let commit = match changes.is_empty() {
            true => position.commit.as_u128(),
            false => 0,
        };
        journal.insert(start, (commit, now, false))?;
    }

    for (version, change) in (start + 1..).zip(changes) {
        let made = serde_json::from_str::<OriginTime>(&change.origin);
        let at = made.map_or(now, |origin| origin.at.min(now));
        journal.insert(version, (change_mark(version, &change.origin), at, true))?;
    }
    journal.retain_in(..position.version - KEPT, |_, _| false)?;
    Ok(())
}

impl EmbeddedStore {
    /// The latest versions that the copy has had, oldest first.
    pub(crate) fn journal(&self) -> Result<Vec<JournalEntry>, StoreError> {
        self.with(|database| {
            let mut entries = Vec::new();
            let journal = match database.begin_read()?.open_table(JOURNAL) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(entries),
                journal => journal?,
            };
            for entry in journal.iter()? {
                let (version, fields) = entry?;
                let (mark, at, is_change) = fields.value();
                entries.push(JournalEntry {
                    version: version.value(),
                    mark,
                    at,
                    is_change,
                });
            }
            Ok(entries)
        })
    }

    /// What [`Self::save_tables_id`] has saved.
    pub(crate) fn tables_id(&self) -> Result<Option<u64>, StoreError> {
        self.with(|database| {
            let facts = database.begin_read()?.open_table(METADATA)?;
            Ok(facts.get(TABLES)?.map(|id| id.value()))
        })
    }

    /// Records which tables the copy's last change came from.
    pub(crate) fn save_tables_id(&self, id: u64) -> Result<(), StoreError> {
        self.write(|database| {
            let write = begin_write(database)?;
            write.open_table(METADATA)?.insert(TABLES, id)?;
            Ok(write.commit()?)
        })
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Saves this number of changes, which lead to a version. Returns the journal's versions, and
    /// whether each is a change.
    fn save(
        store: &EmbeddedStore,
        (count, version): (usize, i64),
        history: Option<&SharedHistory>,
    ) -> Vec<(i64, bool)> {
        let change = StoredChange {
            origin: r#"{"source":"plugin","at":5}"#.into(),
            edits: Vec::new(),
        };
        let position = Position {
            database: Uuid::from_u128(1),
            version,
            commit: Uuid::from_u128(2),
        };
        let saved = store.commit_copy(&vec![change; count], history, position);
        saved.expect("a commit");
        let journal = store.journal().expect("the journal").into_iter();
        Vec::from_iter(journal.map(|entry| (entry.version, entry.is_change)))
    }

    #[test]
    fn the_journal_only_has_versions_that_have_led_to_the_copy() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = EmbeddedStore::open(directory.path()).expect("a new store");
        let continued = SharedHistory::default();
        let replaced = SharedHistory {
            replaces: true,
            ..SharedHistory::default()
        };

        assert_eq!(save(&store, (1, 3), Some(&replaced)), [(3, false)]);
        assert_eq!(save(&store, (0, 3), None), [(3, false)]);
        assert_eq!(save(&store, (1, 4), None), [(3, false), (4, true)]);
        assert_eq!(store.journal().expect("the journal")[1].at, 5);
        let after_large_change = save(&store, (1, 9), Some(&continued));
        assert_eq!(after_large_change, [(3, false), (4, true), (9, false)]);

        // The database has gone back in time.
        assert_eq!(save(&store, (1, 4), Some(&replaced)), [(4, false)]);
        // The copy has changed without the journal.
        assert_eq!(save(&store, (1, 8), None), [(7, false), (8, true)]);
    }

    #[test]
    fn old_versions_are_forgotten() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = EmbeddedStore::open(directory.path()).expect("a new store");
        save(&store, (2, 2), None);
        let journal = save(&store, (1, KEPT + 2), Some(&SharedHistory::default()));
        assert_eq!(journal, [(2, true), (KEPT + 2, false)]);
    }
}
