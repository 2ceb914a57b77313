//! Saves the configuration to disk.

pub mod embedded;
mod encryption;
mod health;
mod memory;
pub mod postgres;

#[cfg(test)]
use troop_bundled as _;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use troop_catalog::{Catalog, Row, StoredChange};

pub use embedded::EmbeddedStore;
pub use embedded::records::{RecordHistory, RecordName, StoredRecord};
pub use encryption::{Encryption, EncryptionError};
pub use health::StoreHealth;
pub use memory::MemoryStore;
use postgres::{NewChanges, PostgresError};

/// How much of the history of changes to keep.
#[derive(Clone, Copy, Debug)]
pub struct HistoryLimits {
    /// In milliseconds.
    pub age: u64,
    pub bytes: u64,
}

/// Saves the configuration. Calls block, so they need a blocking thread.
pub trait Store: Send + Sync + 'static {
    /// Loads all rows. Called once, at the start.
    fn load(&self) -> Result<StoredRows, StoreError>;

    /// Saves changes atomically, together with their origin. Contains those that are made at the
    /// same time, to reduce disk writes.
    fn commit(&self, changes: &[StoredChange]) -> Result<(), StoreError>;

    /// Name of the store in logs and in `GET /`.
    fn name(&self) -> &'static str;

    /// Whether several nodes use the store.
    fn is_shared(&self) -> bool {
        false
    }

    /// Waits until what this node has is in effect on the others that use the store.
    fn wait_for_others(&self, _limit: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Called before changes are planned. A store that several nodes share is locked until
    /// [`Store::end`], and returns what the others have changed. Call [`Store::accept`] when this
    /// is in effect.
    fn begin(&self) -> Result<Option<NewChanges>, StoreError> {
        Ok(None)
    }

    /// What other nodes have changed, without a lock.
    fn follow(&self) -> Result<Option<NewChanges>, StoreError> {
        Ok(None)
    }

    /// Records that changes of other nodes are in effect.
    fn accept(&self, _: &NewChanges) {}

    /// Unlocks the store after `begin`.
    fn end(&self) {}
}

/// What was loaded from a store.
#[derive(Default)]
pub struct StoredRows {
    pub rows: Vec<Arc<Row>>,
}

/// Why a store cannot be used. Each message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(
        "cannot use {path}: {source}; check that the directory exists, has space left and belongs \
            to the user that runs troop"
    )]
    Io {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(
        "{path} is in use: another troop is running with this prefix; stop it or choose another \
            prefix"
    )]
    InUse { path: PathBuf },
    /// The node is stopping, or another operation has failed and reported why.
    #[error("{path} was closed while it was being read")]
    Closed { path: PathBuf },
    #[error(
        "{path} is encrypted with the key {id}, which is missing; add it to encryption_keys, also \
            if another key comes first"
    )]
    MissingKey { path: PathBuf, id: String },
    #[error(
        "{path} is damaged or not a store of troop ({reason}); restore it from a backup, or move \
            it away to start with an empty configuration, or with that of PostgreSQL or the cluster"
    )]
    Damaged { path: PathBuf, reason: String },
    #[error(
        "{path} belongs to a cluster node and can only be read while that runs with cluster = on. \
         For a single node, choose another prefix and import an export of a running node"
    )]
    OfACluster { path: PathBuf },
    #[error(
        "{path} was deleted or replaced while the node is running, so changes cannot be stored; \
         save the configuration with `troop config db_export FILE`, then run `troop stop`, \
         `troop config db_import FILE` and `troop start`, each with this node's -c and -p"
    )]
    Deleted { path: PathBuf },
    #[error(
        "{path} was written by a later version of troop (format {found}, this version reads \
            {known}); run that version or a later one"
    )]
    Newer {
        path: PathBuf,
        found: u32,
        known: u32,
    },
    #[error(
        "{path} needs a later version of troop ({what}); run that version, or remove this with it \
            before you go back"
    )]
    Unsupported { path: PathBuf, what: String },
    #[error(transparent)]
    Postgres(#[from] PostgresError),
}

impl StoreError {
    /// Converts errors of a file or directory.
    fn io(path: &Path) -> impl Fn(std::io::Error) -> Self {
        move |source| Self::Io {
            path: path.to_owned(),
            source,
        }
    }
}

/// Loads the configuration from a store.
pub fn load(store: &dyn Store) -> Result<Catalog, StoreError> {
    Ok(Catalog::of(store.load()?.rows))
}
