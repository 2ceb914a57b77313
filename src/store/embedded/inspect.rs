//! Checks whether a store can be opened, without changing it.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use parking_lot::Mutex;
use redb::{
    BackendError, Builder, DatabaseError, ReadableDatabase, ReadableTable, StorageBackend,
    TableError,
};

use super::records::{self, CLUSTERED, PREVIOUS_RECORDS, RECORDS};
use super::{
    CACHE, DatabaseFailure, Embedded, FILE, METADATA, ROWS, check_format, checked, guarded, load,
};
use crate::store::{Encryption, StoreError};

impl Embedded {
    /// Fails like [`Embedded::open`] and loading would. `clustered` is true for cluster nodes. A
    /// missing store is valid.
    pub fn inspect(
        prefix: &Path,
        clustered: bool,
        encryption: &Encryption,
    ) -> Result<(), StoreError> {
        let directory = prefix.join("data");
        let path = directory.join(FILE);
        for path in [&directory.join("lock"), &path] {
            match OpenOptions::new().write(true).open(path) {
                Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                    return Err(StoreError::Io {
                        path: path.clone(),
                        source,
                    });
                }
                _ => {}
            }
        }
        match path.metadata() {
            Err(_) => return Ok(()),
            Ok(file) if file.len() == 0 => {
                return Err(StoreError::Damaged {
                    path,
                    reason: "the file is empty".to_owned(),
                });
            }
            Ok(_) => {}
        }
        let mut builder = Builder::new();
        builder
            .set_cache_size(CACHE)
            .set_check_integrity_on_open(true);
        let opened = guarded(&path, || match builder.open_read_only(&path) {
            Err(DatabaseError::RepairAborted) => Ok(None),
            opened => Ok(Some(opened?)),
        })?;
        if let Some(database) = opened {
            return check_contents(&database, &path, clustered, encryption);
        }
        // the file was not closed, so it can only be read after a repair
        let overlay = Overlay::of(&path).map_err(StoreError::io(&path))?;
        let database = guarded(&path, || Ok(builder.create_with_backend(overlay)?))?;
        check_contents(&database, &path, clustered, encryption)
    }

    /// IDs of the keys without which the configuration can't be loaded.
    pub fn keys_in_use(&self) -> Result<BTreeSet<String>, StoreError> {
        self.with(keys_in_use)
    }
}

fn check_contents(
    database: &impl ReadableDatabase,
    path: &Path,
    clustered: bool,
    encryption: &Encryption,
) -> Result<(), StoreError> {
    check_format(database, path)?;
    let kept_as_records = guarded(path, || {
        let facts = database.begin_read()?.open_table(METADATA)?;
        Ok(facts.get(CLUSTERED)?.is_some_and(|fact| fact.value() == 1))
    })?;
    let path = path.to_owned();
    match (kept_as_records, clustered) {
        (true, true) => match encryption.missing(guarded(&path, || keys_in_use(database))?) {
            Some(id) => Err(StoreError::MissingKey { path, id }),
            None => Ok(()),
        },
        (true, false) => Err(StoreError::OfACluster { path }),
        (false, _) => guarded(&path, || load(database, encryption)).map(drop),
    }
}

fn keys_in_use(database: &impl ReadableDatabase) -> Result<BTreeSet<String>, DatabaseFailure> {
    let (read, mut keys) = (database.begin_read()?, BTreeSet::new());
    for entry in read.open_table(ROWS)?.iter()? {
        let (key, value) = entry?;
        let (entity, id) = key.value();
        let row = checked(entity, id, value.value());
        let text = row.and_then(|(_, text)| std::str::from_utf8(text).ok());
        keys.extend(text.and_then(Encryption::key_of_text));
    }
    for table in [RECORDS, PREVIOUS_RECORDS] {
        let saved = match read.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => continue,
            saved => saved?,
        };
        for entry in saved.iter()? {
            let (name, record) = entry?;
            let record = records::unwrap(name.value(), record.value())?;
            keys.extend(Encryption::key_of(record));
        }
    }
    Ok(keys)
}

/// A file whose changes are only kept in memory.
#[derive(Debug)]
struct Overlay {
    file: File,
    changes: Mutex<OverlayChanges>,
}

#[derive(Debug)]
struct OverlayChanges {
    length: u64,
    /// How many bytes of the file were never truncated.
    kept: u64,
    /// Offsets and data, the oldest first.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Overlay {
    fn of(path: &Path) -> std::io::Result<Self> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let changes = Mutex::new(OverlayChanges {
            length,
            kept: length,
            writes: Vec::new(),
        });
        Ok(Self { file, changes })
    }
}

/// The number of bytes from `start` to `end`, between 0 and `maximum`.
fn distance(start: u64, end: u64, maximum: usize) -> usize {
    usize::try_from(end.saturating_sub(start)).map_or(maximum, |bytes| bytes.min(maximum))
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let (changes, size) = (self.changes.lock(), out.len());
        if distance(offset, changes.length, size) < size {
            return Err(BackendError::Io(std::io::ErrorKind::UnexpectedEof.into()));
        }
        let (in_file, added) = out.split_at_mut(distance(offset, changes.kept, size));
        self.file.read_exact_at(in_file, offset)?;
        added.fill(0);
        for (start, data) in &changes.writes {
            let source = &data[distance(*start, offset, data.len())..];
            let target = &mut out[distance(offset, *start, size)..];
            let common = source.len().min(target.len());
            target[..common].copy_from_slice(&source[..common]);
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let changes = &mut *self.changes.lock();
        changes.length = length;
        changes.kept = changes.kept.min(length);
        for (start, data) in &mut changes.writes {
            data.truncate(distance(*start, length, data.len()));
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.changes.lock().writes.push((offset, data.to_vec()));
        Ok(())
    }
}
