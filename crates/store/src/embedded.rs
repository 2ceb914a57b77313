//! The embedded store: a redb file in `<prefix>/data`.
//!
//! Commits are durable and atomic. Rows have a checksum and the file contains their number, so that
//! damage is detected instead of serving an incomplete configuration.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;
use redb::{Builder, Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use troop_catalog::text::some_fields;
use troop_catalog::versions::unknown_entity;
use troop_catalog::{Edit, Row, StoredChange};
use troop_plugin::entities;
use uuid::Uuid;
use xxhash_rust::xxh3::Xxh3;

use self::commits::Commits;
use self::format::check_format;
use self::history::{ChangeInProgress, EncodedChange, HistoryRetention, former};
use super::{
    Encryption, EncryptionError, HistoryLimits, Store, StoreError, StoreHealth, StoredRows,
};

mod audit;
mod bulk;
mod commits;
mod conflicts;
mod encrypt_again;
mod followed;
mod format;
mod history;
mod inspect;
pub(crate) mod journal;
mod lost_rows;
pub mod position;
mod read_history;
pub mod records;
pub(crate) mod revocations;
mod usage;
mod windows;

pub use format::FORMAT;
pub use history::recorded_at;
pub use inspect::InspectedStore;

/// (entity, ID) to the encoded row.
const ROWS: TableDefinition<(&str, u128), &[u8]> = TableDefinition::new("rows");
/// Metadata of the file: `format`, `rows`.
const METADATA: TableDefinition<&str, u64> = TableDefinition::new("facts");

/// The file's name in `data`.
const FILE: &str = "troop.redb";
/// Size of the file's cache in bytes. Small, as rows are only read once.
/// Each thread that writes can keep this much resident, and the system caches the file too.
const CACHE: usize = 1 << 20;
/// Checksum and expiry time, before a row's text.
const ENVELOPE: usize = 16;

/// The embedded store.
pub struct EmbeddedStore {
    path: PathBuf,
    /// `None` after a disk error, until the file is reopened.
    database: Mutex<Option<Database>>,
    health: Arc<StoreHealth>,
    history: HistoryRetention,
    commits: Commits,
    encryption: Encryption,
    /// Held until the store is released, so that no other process can open it.
    lock: Mutex<Option<Flock<File>>>,
}

impl EmbeddedStore {
    /// Opens or creates the store of a prefix.
    pub fn open(prefix: &Path) -> Result<Self, StoreError> {
        let directory = prefix.join("data");
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)
            .map_err(StoreError::io(&directory))?;
        let lock = lock(&directory)?;
        let path = directory.join(FILE);
        if !path.try_exists().map_err(StoreError::io(&directory))? {
            create(&path)?;
        }
        let database = open(&path)?;
        let commits = guarded(&path, || Commits::read(&database))?;
        let health = Arc::new(StoreHealth::of(&path).map_err(StoreError::io(&directory))?);
        let store = Self {
            path,
            database: Mutex::new(Some(database)),
            health,
            history: HistoryRetention::default(),
            commits,
            encryption: Encryption::default(),
            lock: Mutex::new(Some(lock)),
        };

        // A node must be able to start with a full disk.
        if let Err(error) = store.with(format::remove_digest) {
            tracing::warn!(%error, "cannot remove outdated metadata from the store");
        }
        Ok(store)
    }

    /// Sets the keys. Must be called before data is loaded or saved.
    pub fn encrypted_with(mut self, encryption: Encryption) -> Self {
        self.encryption = encryption;
        self
    }

    /// Closes the file, so that it doesn't look as if the node had crashed. Later calls reopen it.
    pub fn close(&self) {
        *self.database.lock() = None;
    }

    /// Closes and unlocks the file for good, so that another process can open it. Later calls fail
    /// with [`StoreError::InUse`].
    pub fn release(&self) {
        let mut database = self.database.lock();
        *database = None;
        *self.lock.lock() = None;
    }

    pub fn is_released(&self) -> bool {
        self.lock.lock().is_none()
    }

    /// Whether a prefix has a store.
    pub fn exists(prefix: &Path) -> bool {
        prefix.join("data").join(FILE).is_file()
    }

    /// The file, for messages.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Limits the history of changes. Until then, all of it is kept.
    pub fn limit_history(&self, limits: HistoryLimits) {
        self.history.set(limits);
    }

    /// What [`Self::limit_history`] has set.
    pub fn history_limits(&self) -> HistoryLimits {
        self.history.get()
    }

    /// Deletes a batch of expired changes, and of audit log entries from before `oldest_entry`, in
    /// milliseconds since the Unix epoch. Returns whether there were any, so that more may be left.
    pub fn delete_expired(&self, oldest_entry: u64) -> Result<bool, StoreError> {
        // not `write`: a transaction that is dropped doesn't show that the disk works
        self.with(|database| {
            let write = begin_write(database)?;
            let had_changes = history::delete_expired(&write, &self.history)?;
            let had_entries = audit::delete_expired(&write, oldest_entry)?;
            if had_changes || had_entries {
                write.commit()?;
            }
            Ok(had_changes || had_entries)
        })
    }

    /// The state of the store.
    pub fn health(&self) -> Arc<StoreHealth> {
        Arc::clone(&self.health)
    }

    /// Runs `work` on the file. Reopens it after an error, as redb then rejects further writes.
    /// This restores the last complete commit.
    fn with<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, DatabaseFailure>,
    ) -> Result<T, StoreError> {
        let mut slot = self.database.lock();
        let database = self.reopened(&mut slot)?;
        let done = guarded(&self.path, || work(database));
        if done.is_err() {
            *slot = None;
        }
        done
    }

    /// The same for writes.
    fn write<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, DatabaseFailure>,
    ) -> Result<T, StoreError> {
        // a deleted file stays open and accepts writes
        self.health
            .record_result(self.health.check_file().and_then(|()| self.with(work)))
    }

    fn reopened<'a>(&self, slot: &'a mut Option<Database>) -> Result<&'a Database, StoreError> {
        let opened = match slot.take() {
            Some(database) => database,
            None if self.is_released() => {
                let path = self.path.clone();
                return Err(StoreError::InUse { path });
            }
            None => open(&self.path)?,
        };
        Ok(slot.insert(opened))
    }
}

impl EmbeddedStore {
    /// Saves changes, after `first` in the same transaction.
    fn save(
        &self,
        database: &Database,
        changes: &[StoredChange],
        order: history::HistoryOrder,
        first: impl FnOnce(&WriteTransaction) -> Result<(), DatabaseFailure>,
    ) -> Result<(), DatabaseFailure> {
        let write = begin_write(database)?;
        first(&write)?;
        let mut past = Vec::with_capacity(changes.len());
        {
            let mut rows = write.open_table(ROWS)?;
            let mut facts = write.open_table(METADATA)?;
            let mut count = facts.get("rows")?.map_or(0, |count| count.value());
            for change in changes {
                let mut saved = ChangeInProgress::new(&change.origin);
                // In the order of the file, so that a page is complete before it leaves the cache.
                // The edits of one row keep their order.
                let mut edits = Vec::from_iter(change.edits.iter().enumerate());
                edits.sort_by_key(|(_, edit)| (edit.entity().name, edit.id()));
                let mut encoded = BTreeMap::new();
                for (nth, edit) in edits {
                    let (entity, id) = (edit.entity().name, edit.id().as_u128());
                    let (before, after) = match edit {
                        Edit::Put(row) => {
                            let after = wrap(row, &self.encryption);
                            let before = former(rows.insert((entity, id), after.as_slice())?);
                            count += u64::from(before.is_none());
                            (before, Some(after))
                        }
                        Edit::Remove(..) => {
                            let before = former(rows.remove((entity, id))?);
                            count -= u64::from(before.is_some());
                            (before, None)
                        }
                    };
                    if saved.is_some() {
                        let row = EncodedChange {
                            entity,
                            id,
                            before,
                            after,
                            missed: false,
                        };
                        encoded.insert(nth, row);
                    }
                }
                if let Some(saved) = &mut saved {
                    encoded.into_values().for_each(|row| saved.add(row));
                }
                past.extend(saved);
            }
            facts.insert("rows", count)?;
        }
        history::save(&write, past, order, &self.history, &self.encryption)?;
        Ok(write.commit()?)
    }
}

impl Store for EmbeddedStore {
    fn load(&self) -> Result<StoredRows, StoreError> {
        self.with(|database| load(database, &self.encryption))
    }

    fn commit(&self, changes: &[StoredChange]) -> Result<(), StoreError> {
        let order = history::HistoryOrder::AsSaved;
        self.write(|database| {
            let mut number = 0;
            self.save(database, changes, order, |write| {
                number = self.commits.number(write)?;
                Ok(())
            })?;
            self.commits.confirm(number);
            Ok(())
        })
    }

    fn name(&self) -> &'static str {
        "embedded"
    }
}

fn lock(directory: &Path) -> Result<Flock<File>, StoreError> {
    let path = directory.join("lock");
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path);
    let file = file.map_err(StoreError::io(&path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        Errno::EWOULDBLOCK => StoreError::InUse {
            path: directory.to_owned(),
        },
        errno => StoreError::Io {
            path,
            source: errno.into(),
        },
    })
}

/// Creates an empty store under a temporary name and renames it, so that there is never an
/// incomplete file.
fn create(path: &Path) -> Result<(), StoreError> {
    let new = path.with_extension("new");
    match std::fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(StoreError::io(path)(error));
        }
        _ => {}
    }
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&new)
        .map_err(StoreError::io(path))?;
    let database = Builder::new()
        .set_cache_size(CACHE)
        .create(&new)
        .map_err(|error| explain(path, error.into()))?;
    guarded(path, || {
        let write = begin_write(&database)?;
        write.open_table(ROWS)?;
        let mut facts = write.open_table(METADATA)?;
        facts.insert("format", u64::from(FORMAT))?;
        facts.insert("rows", 0)?;
        drop(facts);
        history::restart(&write)?;
        Ok(write.commit()?)
    })?;
    drop(database);
    std::fs::rename(&new, path).map_err(StoreError::io(path))?;
    let directory = path.parent().unwrap_or(path);
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(StoreError::io(path))
}

/// Takes access to the file away from other users, if this one may do that. On a volume that
/// another user ID has written, the node itself only has access through the group.
fn make_private(path: &Path) -> io::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    if mode & 0o077 == 0 {
        return Ok(());
    }

    match std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(
                path = %path.display(),
                mode = format!("{:o}", mode & 0o777),
                "the store belongs to another user, so its permissions stay as they are"
            );
            Ok(())
        }
        result => result,
    }
}

fn open(path: &Path) -> Result<Database, StoreError> {
    if path.metadata().map_err(StoreError::io(path))?.len() == 0 {
        return Err(StoreError::Damaged {
            path: path.to_owned(),
            reason: "the file is empty".to_owned(),
        });
    }
    make_private(path).map_err(StoreError::io(path))?;
    let database = guarded(path, || {
        Ok(Builder::new()
            .set_cache_size(CACHE)
            .set_check_integrity_on_open(true)
            .open(path)?)
    })?;
    check_format(&database, path)?;
    Ok(database)
}

/// Begins a transaction that commits in two phases. With one, redb would take a damaged last commit
/// for an unfinished one after a crash, and silently use the one before.
fn begin_write(database: &Database) -> Result<WriteTransaction, DatabaseFailure> {
    let mut write = database.begin_write()?;
    write.set_two_phase_commit(true);
    Ok(write)
}

fn load(
    database: &impl ReadableDatabase,
    encryption: &Encryption,
) -> Result<StoredRows, DatabaseFailure> {
    let read = database.begin_read()?;
    let stated = read
        .open_table(METADATA)?
        .get("rows")?
        .map_or(0, |rows| rows.value());
    let mut loaded = StoredRows::default();
    let mut found = 0;
    for entry in read.open_table(ROWS)?.iter()? {
        let (key, value) = entry?;
        found += 1;
        let (entity, id) = key.value();
        let row = unwrap(entity, id, value.value(), encryption)?;
        let row = row.map_err(DatabaseFailure::Unsupported)?;
        if let Some(what) = row.unsupported() {
            return Err(DatabaseFailure::Unsupported(what));
        }
        loaded.rows.push(Arc::new(row));
    }
    if found != stated {
        return Err(DatabaseFailure::Damaged(format!(
            "expected {stated} rows, found {found}"
        )));
    }
    Ok(loaded)
}

/// Encodes a row: checksum, expiry time (0 for none), text, which can be encrypted.
fn wrap(row: &Row, encryption: &Encryption) -> Vec<u8> {
    let end = row.expires().unwrap_or(0).to_le_bytes();
    encode(row.schema.name, row.id, end, &encryption.seal(row))
}

fn encode(entity: &str, id: Uuid, end: [u8; 8], text: &str) -> Vec<u8> {
    let sum = checksum(entity, id.as_u128(), &end, text.as_bytes());
    let mut out = Vec::with_capacity(ENVELOPE + text.len());
    out.extend(sum.to_le_bytes());
    out.extend(end);
    out.extend(text.as_bytes());
    out
}

/// Decodes a row. The inner error means that the row is undamaged, but not supported by this
/// version.
fn unwrap(
    entity: &str,
    id: u128,
    bytes: &[u8],
    encryption: &Encryption,
) -> Result<Result<Row, String>, DatabaseFailure> {
    let Some((end, text)) = checked(entity, id, bytes) else {
        return Err(DatabaseFailure::Damaged(format!(
            "{entity} {} does not match its checksum",
            Uuid::from_u128(id)
        )));
    };
    let id = Uuid::from_u128(id);
    let Some(schema) = entities::entity(entity) else {
        return Ok(Err(unknown_entity(entity, id)));
    };
    let Ok(text) = std::str::from_utf8(text) else {
        return Ok(Err(format!("{entity} {id}: not a text")));
    };
    let text = encryption.open(entity, id, text)?;
    if some_fields(&text, |_| false).is_none() {
        return Ok(Err(format!("{entity} {id}: not a JSON object")));
    }
    let end = Some(u64::from_le_bytes(*end)).filter(|end| *end != 0);
    let row = Row::from_text(schema, id, text.as_ref().into());
    Ok(Ok(row.expiring(end).completed()))
}

/// The expiry time and the text of a row; `None` if it is damaged.
fn checked<'a>(entity: &str, id: u128, bytes: &'a [u8]) -> Option<(&'a [u8; 8], &'a [u8])> {
    let (sum, rest) = bytes.split_first_chunk::<8>()?;
    let (end, text) = rest.split_first_chunk::<8>()?;
    (checksum(entity, id, end, text) == u64::from_le_bytes(*sum)).then_some((end, text))
}

fn checksum(entity: &str, id: u128, end: &[u8], text: &[u8]) -> u64 {
    let mut sum = Xxh3::new();
    for part in [entity.as_bytes(), &id.to_le_bytes(), end, text] {
        sum.update(part);
    }
    sum.digest()
}

/// The kinds of redb's errors.
enum DatabaseFailure {
    Redb(Box<redb::Error>),
    Damaged(String),
    /// What needs a later version.
    Unsupported(String),
    /// The ID of the key.
    MissingKey(String),
}

impl From<EncryptionError> for DatabaseFailure {
    fn from(error: EncryptionError) -> Self {
        match error {
            EncryptionError::MissingKey(id) => Self::MissingKey(id),
            error @ EncryptionError::Damaged => Self::Damaged(error.to_string()),
        }
    }
}

impl<E: Into<redb::Error>> From<E> for DatabaseFailure {
    fn from(error: E) -> Self {
        Self::Redb(Box::new(error.into()))
    }
}

/// Runs `work` on the file. Converts panics of redb, caused by a damaged file, to errors.
fn guarded<T>(
    path: &Path,
    work: impl FnOnce() -> Result<T, DatabaseFailure>,
) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(DatabaseFailure::Redb(error))) => Err(explain(path, *error)),
        Ok(Err(DatabaseFailure::MissingKey(id))) => Err(StoreError::MissingKey {
            path: path.to_owned(),
            id,
        }),
        Ok(Err(DatabaseFailure::Damaged(reason))) => Err(StoreError::Damaged {
            path: path.to_owned(),
            reason,
        }),
        Ok(Err(DatabaseFailure::Unsupported(what))) => Err(StoreError::Unsupported {
            path: path.to_owned(),
            what,
        }),
        Err(_) => Err(StoreError::Damaged {
            path: path.to_owned(),
            reason: "its structure is damaged".to_owned(),
        }),
    }
}

fn explain(path: &Path, error: redb::Error) -> StoreError {
    let path = path.to_owned();
    match error {
        redb::Error::DatabaseAlreadyOpen => StoreError::InUse { path },
        redb::Error::DatabaseClosed => StoreError::Closed { path },
        redb::Error::Io(source)
            if source.kind() != io::ErrorKind::InvalidData
                && source.kind() != io::ErrorKind::UnexpectedEof =>
        {
            StoreError::Io { path, source }
        }
        error => StoreError::Damaged {
            path,
            reason: error.to_string(),
        },
    }
}

#[cfg(test)]
mod tests;
