//! Decides whether this version can use a file. See `docs/internals/formats.md`.

use std::path::Path;

use redb::{Database, MultimapTableHandle, ReadableDatabase, ReadableTable, TableHandle};
use troop_catalog::versions::ADDITIVE;

use super::{
    DatabaseFailure, METADATA, ROWS, audit, begin_write, conflicts, guarded, history, position,
    records, usage, windows,
};
use crate::StoreError;

/// The version of the encoding of all tables.
pub const FORMAT: u32 = 1;

/// Metadata: a checksum of all rows, which only versions up to 0.4.0 keep up to date.
const DIGEST: &str = "digest";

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

/// Removes [`DIGEST`]. After a rollback, an outdated one would make the node conclude that its
/// history lacks changes. A missing one is simply computed again.
pub(super) fn remove_digest(database: &Database) -> Result<(), DatabaseFailure> {
    let metadata = database.begin_read()?.open_table(METADATA)?;
    if metadata.get(DIGEST)?.is_none() {
        return Ok(());
    }

    let write = begin_write(database)?;
    write.open_table(METADATA)?.remove(DIGEST)?;
    Ok(write.commit()?)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EmbeddedStore;

    #[test]
    fn a_rollback_finds_no_outdated_digest() {
        let prefix = tempfile::tempdir().expect("a folder");
        let store = EmbeddedStore::open(prefix.path()).expect("a store");
        let written = store.with(|database| {
            let write = begin_write(database)?;
            write.open_table(METADATA)?.insert(DIGEST, 7)?;
            Ok(write.commit()?)
        });
        written.expect("a commit");
        drop(store);

        let store = EmbeddedStore::open(prefix.path()).expect("a store");
        let has_digest = store.with(|database| {
            let metadata = database.begin_read()?.open_table(METADATA)?;
            Ok(metadata.get(DIGEST)?.is_some())
        });
        assert!(!has_digest.expect("readable metadata"));
    }
}
