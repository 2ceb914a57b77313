//! Saves the changes that a shared database has lost, until somebody applies or discards them.

use redb::{ReadableDatabase, ReadableTable, TableDefinition, TableError};
use troop_catalog::history::ChangedRow;
use troop_plugin::entities;
use uuid::Uuid;

use super::history::{DecodedChange, EncodedChange, decoded};
use super::{EmbeddedStore, begin_write};
use crate::{Encryption, StoreError};

/// (entity, ID) to the row without and with the lost changes, encoded as in the history.
pub(super) const LOST_ROWS: TableDefinition<(&str, u128), &[u8]> =
    TableDefinition::new("lost_rows_additive");

impl EmbeddedStore {
    /// The saved rows. Those that can't be read are logged, and stay in the file.
    pub(crate) fn load_lost_rows(&self) -> Result<Vec<ChangedRow>, StoreError> {
        self.with(|database| {
            let mut rows = Vec::new();
            let table = match database.begin_read()?.open_table(LOST_ROWS) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(rows),
                table => table?,
            };
            for entry in table.iter()? {
                let (name, bytes) = entry?;
                let (entity, id) = name.value();
                match decode(bytes.value(), &self.encryption) {
                    Some(row) => rows.push(row),
                    None => tracing::error!(
                        entity,
                        id = %Uuid::from_u128(id),
                        "cannot read a change that the database has lost; it is damaged, or needs \
                         another encryption key or a later version"
                    ),
                }
            }
            Ok(rows)
        })
    }

    /// Saves rows, and deletes those with the given entity and ID.
    pub(crate) fn save_lost_rows(
        &self,
        rows: &[ChangedRow],
        deleted: &[(&str, Uuid)],
    ) -> Result<(), StoreError> {
        self.write(|database| {
            let write = begin_write(database)?;
            {
                let mut table = write.open_table(LOST_ROWS)?;
                for row in rows {
                    let bytes = EncodedChange::of(row, &self.encryption).encode();
                    table.insert((row.entity.name, row.id.as_u128()), bytes.as_slice())?;
                }
                for (entity, id) in deleted {
                    table.remove((*entity, id.as_u128()))?;
                }
            }
            Ok(write.commit()?)
        })
    }
}

fn decode(bytes: &[u8], keys: &Encryption) -> Option<ChangedRow> {
    let change = DecodedChange::decode(bytes)?;
    let [before, after] = [change.before, change.after].map(|bytes| {
        let row = decoded(change.entity, change.id, bytes, keys).ok()?;
        (row.is_some() == bytes.is_some()).then_some(row)
    });
    Some(ChangedRow {
        entity: entities::entity(change.entity)?,
        id: Uuid::from_u128(change.id),
        before: before?,
        after: after?,
        missed: change.missed,
    })
}
