//! Decides whether this version can use a file. See `docs/internals/formats.md`.

use std::path::Path;

use redb::{MultimapTableHandle, ReadableDatabase, ReadableTable, TableHandle};
use troop_catalog::versions::ADDITIVE;

use super::{
    DatabaseFailure, METADATA, ROWS, audit, conflicts, guarded, history, position, records, usage,
    windows,
};
use crate::StoreError;

/// The version of the encoding of all tables.
pub const FORMAT: u32 = 1;

pub(super) fn check_format(
    database: &impl ReadableDatabase,
    path: &Path,
) -> Result<(), StoreError> {
    let format = guarded(path, || {
        let facts = database.begin_read()?.open_table(METADATA)?;
        Ok(facts.get("format")?.map(|format| format.value()))
    })?;
    match format {
        Some(format) if format == u64::from(FORMAT) => guarded(path, || check_tables(database)),
        Some(found) => Err(StoreError::Newer {
            path: path.to_owned(),
            found: u32::try_from(found).unwrap_or(u32::MAX),
            known: FORMAT,
        }),
        None => Err(StoreError::Damaged {
            path: path.to_owned(),
            reason: "it has no format version".to_owned(),
        }),
    }
}

fn check_tables(database: &impl ReadableDatabase) -> Result<(), DatabaseFailure> {
    let read = database.begin_read()?;
    let mut names = Vec::from_iter(read.list_tables()?.map(|table| table.name().to_owned()));
    names.extend(
        read.list_multimap_tables()?
            .map(|table| table.name().to_owned()),
    );
    names.retain(|name| !is_known(name) && !name.ends_with(ADDITIVE));
    match names.first() {
        Some(name) => Err(DatabaseFailure::Unsupported(format!(
            "unknown table {name}"
        ))),
        None => Ok(()),
    }
}

fn is_known(table: &str) -> bool {
    [
        ROWS.name(),
        METADATA.name(),
        audit::AUDIT.name(),
        audit::OWNERS.name(),
        audit::BY_OWNER.name(),
        audit::USAGE.name(),
        conflicts::CONFLICTS.name(),
        history::CHANGES.name(),
        history::CHANGED_ROWS.name(),
        history::CHANGE_IDS.name(),
        history::CHANGES_OF_ROWS.name(),
        position::COPY.name(),
        records::RECORDS.name(),
        records::PREVIOUS_RECORDS.name(),
        records::MEMORY.name(),
        usage::USES.name(),
        windows::WINDOWS.name(),
    ]
    .contains(&table)
}
