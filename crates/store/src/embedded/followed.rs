//! A follower's copy of its members' configuration.

use redb::{ReadableDatabase, ReadableTable, TableError};
use troop_catalog::{Edit, StoredChange};

use super::position::COPY;
use super::{EmbeddedStore, history};
use crate::StoreError;

/// The key of the follower's note in [`COPY`].
const NOTE: &str = "follower";
/// The history leaves out changes of this origin. The members have it.
const ORIGIN: &str = r#"{"source":"copy"}"#;

impl EmbeddedStore {
    /// What was last saved with the rows. `None` if no configuration was ever saved.
    pub fn follower_note(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.with(|database| match database.begin_read()?.open_table(COPY) {
            Err(TableError::TableDoesNotExist(_)) => Ok(None),
            Err(error) => Err(error.into()),
            Ok(copy) => Ok(copy.get(NOTE)?.map(|note| note.value().to_vec())),
        })
    }

    /// Saves changed rows together with a note about the result. The note isn't encrypted.
    pub fn commit_followed(&self, edits: Vec<Edit>, note: &[u8]) -> Result<(), StoreError> {
        let origin = ORIGIN.into();
        let changes = [StoredChange { origin, edits }];

        self.write(|database| {
            self.save(
                database,
                &changes,
                history::HistoryOrder::AsSaved,
                |write| {
                    write.open_table(COPY)?.insert(NOTE, note)?;
                    Ok(())
                },
            )
        })
    }
}
