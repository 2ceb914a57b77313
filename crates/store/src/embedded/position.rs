//! A copy of a database that several nodes share, with the version that it contains.

use redb::{ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};
use serde::{Deserialize, Serialize};
use troop_catalog::StoredChange;
use troop_catalog::history::AppliedChange;
use uuid::Uuid;

use super::lost_rows::LOST_ROWS;
use super::{
    DatabaseFailure, EmbeddedStore, METADATA, ROWS, begin_write, history, journal, revocations,
};
use crate::StoreError;

/// Under `position`: the position as JSON.
pub(super) const COPY: TableDefinition<&str, &[u8]> = TableDefinition::new("copy");
const POSITION: &str = "position";

/// A version of a shared database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Distinguishes databases.
    pub database: Uuid,
    /// Number of changes so far.
    pub version: i64,
    /// The commit that contains the last change.
    pub commit: Uuid,
}

/// Past changes of a shared database.
#[derive(Clone, Default)]
pub struct SharedHistory {
    /// From the oldest to the newest.
    pub changes: Vec<AppliedChange>,
    /// Since when the database's history is complete, in milliseconds since the Unix epoch.
    pub since: u64,
    /// Whether they replace the history of the copy. Otherwise, they continue it.
    pub replaces: bool,
}

impl EmbeddedStore {
    /// The version that the file contains; `None` if it is not a copy.
    pub fn position(&self) -> Result<Option<Position>, StoreError> {
        self.with(|database| match database.begin_read()?.open_table(COPY) {
            Err(TableError::TableDoesNotExist(_)) => Ok(None),
            Err(error) => Err(error.into()),
            Ok(copy) => {
                let position = copy.get(POSITION)?;
                Ok(position.and_then(|position| serde_json::from_slice(position.value()).ok()))
            }
        })
    }

    /// Makes the file count as no copy, so that a node replaces its rows by those of any database.
    pub fn forget_position(&self) -> Result<(), StoreError> {
        self.write(|database| {
            let write = begin_write(database)?;
            write.open_table(COPY)?.remove(POSITION)?;
            write.delete_table(LOST_ROWS)?;
            Ok(write.commit()?)
        })
    }

    /// Saves changes, which lead to this version. With `history`, they contain all rows, and
    /// others are deleted.
    pub fn commit_copy(
        &self,
        changes: &[StoredChange],
        history: Option<&SharedHistory>,
        position: Position,
    ) -> Result<(), StoreError> {
        self.write(|database| {
            self.save(database, changes, history::HistoryOrder::ByTime, |write| {
                revocations::record(write, changes, history)?;
                if let Some(shared) = history {
                    clear(write)?;
                    history::save_shared(write, shared, &self.history, &self.encryption)?;
                }
                journal::append(write, changes, history, position)?;
                let position = serde_json::to_vec(&position).expect("a position has a text");
                write
                    .open_table(COPY)?
                    .insert(POSITION, position.as_slice())?;
                Ok(())
            })
        })
    }
}

/// Deletes all rows.
fn clear(write: &WriteTransaction) -> Result<(), DatabaseFailure> {
    write.open_table(ROWS)?.retain(|_, _| false)?;
    write.open_table(METADATA)?.insert("rows", 0)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use schema::json;
    use troop_catalog::{Edit, Row};
    use troop_plugin::entities;

    use super::*;
    use crate::Store;

    fn change(ids: std::ops::Range<u128>) -> StoredChange {
        let entity = entities::entity("consumers").expect("an entity");
        let row = |id| {
            let fields = json!({"id": Uuid::from_u128(id)});
            let fields = fields.as_object().expect("an object");
            Edit::Put(Arc::new(Row::new(entity, Uuid::from_u128(id), fields)))
        };
        StoredChange {
            origin: "{}".into(),
            edits: ids.map(row).collect(),
        }
    }

    #[test]
    fn a_copy_has_a_version() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = EmbeddedStore::open(directory.path()).expect("a new store");
        assert_eq!(store.position().expect("none"), None);
        let mut position = Position {
            database: Uuid::from_u128(7),
            version: 1,
            commit: Uuid::from_u128(8),
        };
        let saved = store.commit_copy(&[change(0..3)], None, position);
        saved.expect("a commit");
        position.version = 2;
        let saved = store.commit_copy(&[change(3..5)], Some(&SharedHistory::default()), position);
        saved.expect("a commit");
        drop(store);
        let store = EmbeddedStore::open(directory.path()).expect("the store");
        assert_eq!(store.position().expect("a position"), Some(position));
        assert_eq!(store.load().expect("rows").rows.len(), 2);
    }
}
