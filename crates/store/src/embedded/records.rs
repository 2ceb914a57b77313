//! Saves the records of a cluster node in their wire format. They also contain deletions and
//! entities that are not in effect.

use std::time::SystemTime;

use redb::{ReadableDatabase, ReadableTable, TableDefinition, TableError};
use troop_base::clock::local_unix_time;
use troop_catalog::history::AppliedChange;

use super::bulk::insert_all;
use super::history::{HistoryOrder, restart, save_applied};
use super::{DatabaseFailure, EmbeddedStore, METADATA, ROWS, begin_write, checksum};
use crate::{Encryption, StoreError};

/// (kind, ID) to checksum and record.
pub(super) const RECORDS: TableDefinition<(&str, &str), &[u8]> = TableDefinition::new("records");
/// The same for previous versions that may be needed again.
pub(super) const PREVIOUS_RECORDS: TableDefinition<(&str, &str), &[u8]> =
    TableDefinition::new("before");
/// Size of a checksum, in bytes.
const SUM: usize = 8;
/// Additional data, under `meta`.
pub(super) const MEMORY: TableDefinition<&str, &[u8]> = TableDefinition::new("memory");
const META: &str = "meta";
/// Metadata: 1 if the file's former rows were converted to records.
pub(super) const CLUSTERED: &str = "clustered";
/// Metadata: the number that identifies the last start.
const GENERATION: &str = "generation";

/// The key of a record: kind and ID.
pub type RecordName<'a> = (&'a str, &'a str);

/// The changes that records belong to.
#[derive(Debug, Default)]
pub struct RecordHistory {
    pub changes: Vec<AppliedChange>,
    /// Whether records have disappeared without a change that this node knows of.
    pub gap: bool,
}

/// A record to save.
pub trait StoredRecord {
    fn name(&self) -> RecordName<'_>;

    /// Appends the encoded record.
    fn write(&self, bytes: &mut Vec<u8>);
}

impl EmbeddedStore {
    /// Whether the configuration is saved as records instead of rows.
    pub fn is_clustered(&self) -> Result<bool, StoreError> {
        Ok(self.fact(CLUSTERED)? == 1)
    }

    /// Fails if the configuration is not saved as rows.
    pub fn not_clustered(self) -> Result<Self, StoreError> {
        if self.is_clustered()? {
            Err(StoreError::OfACluster { path: self.path })
        } else {
            Ok(self)
        }
    }

    /// Deletes the rows. From now on, the records are the configuration.
    pub fn become_clustered(&self) -> Result<(), StoreError> {
        self.write(|database| {
            let write = begin_write(database)?;
            {
                let mut facts = write.open_table(METADATA)?;
                facts.insert(CLUSTERED, 1)?;
                facts.insert("rows", 0)?;
                write.open_table(ROWS)?.retain(|_, _| false)?;
            }
            // the cluster's history says nothing about the rows that the node had before
            restart(&write)?;
            Ok(write.commit()?)
        })
    }

    /// Loads all records by calling `take`, with `false` for previous versions. Returns the
    /// additional data.
    pub fn load_records(&self, take: impl FnMut(&[u8], bool)) -> Result<Vec<u8>, StoreError> {
        self.with(|database| load(database, &self.encryption, take))
    }

    /// Atomically saves and deletes records, and saves the additional data. `before` contains
    /// previous versions to save or delete, and `history` the changes that this is part of.
    pub fn commit_records<'a, K: StoredRecord + 'a>(
        &self,
        put: &[K],
        removed: impl IntoIterator<Item = RecordName<'a>>,
        before: impl IntoIterator<Item = (RecordName<'a>, Option<&'a K>)>,
        meta: &[u8],
        history: &RecordHistory,
    ) -> Result<(), StoreError> {
        self.write(|database| {
            let write = begin_write(database)?;
            {
                let mut records = write.open_table(RECORDS)?;
                let mut put = Vec::from_iter(put);
                // so that a page is complete before it leaves the cache
                put.sort_by(|a, b| a.name().cmp(&b.name()));
                let entries = put
                    .into_iter()
                    .map(|record| (record.name(), wrap(record, &self.encryption)));
                insert_all(&mut records, entries)?;

                for name in removed {
                    records.remove(name)?;
                }

                let mut kept = write.open_table(PREVIOUS_RECORDS)?;
                for (name, before) in before {
                    match before {
                        Some(record) => drop(kept.insert(name, &*wrap(record, &self.encryption))?),
                        None => drop(kept.remove(name)?),
                    }
                }
                write.open_table(MEMORY)?.insert(META, meta)?;
            }
            if history.gap {
                restart(&write)?;
            }
            save_applied(
                &write,
                &history.changes,
                HistoryOrder::Joined,
                &self.history,
                &self.encryption,
            )?;
            Ok(write.commit()?)
        })
    }

    /// A number that is greater than all previous ones. It follows the clock, so that a disk that
    /// is restored from a snapshot doesn't repeat the numbers that were used after the snapshot.
    pub fn next_generation(&self) -> Result<u64, StoreError> {
        let millis = local_unix_time(SystemTime::now()).as_millis() as u64;
        let next = millis.max(self.fact(GENERATION)? + 1);
        self.write(|database| {
            let write = begin_write(database)?;
            write.open_table(METADATA)?.insert(GENERATION, next)?;
            Ok(write.commit()?)
        })?;
        Ok(next)
    }

    fn fact(&self, name: &str) -> Result<u64, StoreError> {
        self.with(|database| {
            Ok(database
                .begin_read()?
                .open_table(METADATA)?
                .get(name)?
                .map_or(0, |fact| fact.value()))
        })
    }
}

/// See [`EmbeddedStore::load_records`].
pub(super) fn load(
    database: &impl ReadableDatabase,
    encryption: &Encryption,
    mut take: impl FnMut(&[u8], bool),
) -> Result<Vec<u8>, DatabaseFailure> {
    let read = database.begin_read()?;
    for (table, counts) in [(RECORDS, true), (PREVIOUS_RECORDS, false)] {
        match read.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => continue,
            Err(error) => return Err(error.into()),
            Ok(records) => {
                for entry in records.iter()? {
                    let (key, value) = entry?;
                    let (name, bytes) = (key.value(), unwrap(key.value(), value.value())?);
                    let bytes = encryption.open_bytes(aad(name), bytes)?;
                    take(&bytes, counts);
                }
            }
        }
    }
    match read.open_table(MEMORY) {
        Err(TableError::TableDoesNotExist(_)) => Ok(Vec::new()),
        memory => Ok(memory?
            .get(META)?
            .map_or_else(Vec::new, |meta| meta.value().to_vec())),
    }
}

fn sum((kind, id): RecordName<'_>, record: &[u8]) -> u64 {
    checksum(kind, 0, id.as_bytes(), record)
}

fn aad<'a>((kind, id): RecordName<'a>) -> (&'a str, &'a [u8]) {
    (kind, id.as_bytes())
}

/// Encodes a record with its checksum.
fn wrap(record: &impl StoredRecord, encryption: &Encryption) -> Vec<u8> {
    let (name, mut bytes) = (record.name(), Vec::new());
    record.write(&mut bytes);
    with_sum(name, &encryption.seal_bytes(aad(name), bytes.into()))
}

fn with_sum(name: RecordName<'_>, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(SUM + bytes.len());
    out.extend(sum(name, bytes).to_le_bytes());
    out.extend(bytes);
    out
}

/// A record as the current keys require it; `None` if it is already saved like that.
pub(super) fn renewed(
    name: RecordName<'_>,
    bytes: &[u8],
    encryption: &Encryption,
) -> Result<Option<Vec<u8>>, DatabaseFailure> {
    let saved = unwrap(name, bytes)?;
    if encryption.is_current(saved) {
        return Ok(None);
    }
    let record = encryption.open_bytes(aad(name), saved)?;
    let sealed = encryption.seal_bytes(aad(name), record);
    Ok(Some(with_sum(name, &sealed)))
}

pub(super) fn unwrap<'a>(
    name: RecordName<'_>,
    bytes: &'a [u8],
) -> Result<&'a [u8], DatabaseFailure> {
    match bytes.split_first_chunk::<SUM>() {
        Some((stated, record)) if sum(name, record) == u64::from_le_bytes(*stated) => Ok(record),
        _ => Err(DatabaseFailure::Damaged(format!(
            "the record of {} {} does not match its checksum",
            name.0, name.1
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestService(&'static str);

    impl StoredRecord for TestService {
        fn name(&self) -> RecordName<'_> {
            ("services", self.0)
        }

        fn write(&self, bytes: &mut Vec<u8>) {
            bytes.extend(self.0.as_bytes());
        }
    }

    fn loaded(store: &EmbeddedStore) -> (Vec<Vec<u8>>, Vec<u8>) {
        let mut records = Vec::new();
        let meta = store
            .load_records(|record, counts| records.extend(counts.then(|| record.to_vec())))
            .expect("records");
        (records, meta)
    }

    #[test]
    fn records_and_what_is_kept_beside_them_survive() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = EmbeddedStore::open(directory.path()).expect("a new store");
        assert_eq!(loaded(&store), (vec![], vec![]));
        store
            .commit_records(
                &[TestService("a"), TestService("b")],
                [],
                [(("services", "b"), Some(&TestService("b")))],
                &[7],
                &RecordHistory::default(),
            )
            .expect("a commit");
        store
            .commit_records(
                &[] as &[TestService],
                [("services", "a")],
                [],
                &[8],
                &RecordHistory::default(),
            )
            .expect("a commit");
        let first = store.next_generation().expect("a number");
        store.become_clustered().expect("a commit");
        drop(store);
        let store = EmbeddedStore::open(directory.path()).expect("the store");
        assert_eq!(loaded(&store), (vec![b"b".to_vec()], vec![8]));
        assert!(store.next_generation().expect("a number") > first);
        assert!(matches!(
            store.not_clustered(),
            Err(StoreError::OfACluster { .. })
        ));
    }
}
