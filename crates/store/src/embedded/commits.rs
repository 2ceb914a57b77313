//! Numbers the commits of a store, so that a node can tell that its store has gone back in time.
//!
//! A number alone wouldn't do, because a store that was restored from a snapshot uses the numbers
//! of the lost commits again. So the store keeps the last commit of each process that has written.

use std::collections::HashMap;

use parking_lot::Mutex;
use redb::{Database, ReadableDatabase, ReadableTable, WriteTransaction};
use uuid::Uuid;

use super::{DatabaseFailure, EmbeddedStore, METADATA};

/// The key of a process in [`METADATA`] is this, followed by its ID.
const KEY_PREFIX: &str = "last commit of ";
/// The maximum number of processes that are remembered. The earliest is evicted.
const MAX_PROCESSES: usize = 256;

pub(super) struct Commits {
    process: Uuid,
    /// The number of the last commit of each process.
    last: Mutex<HashMap<Uuid, u64>>,
}

impl Commits {
    pub fn read(database: &Database) -> Result<Self, DatabaseFailure> {
        let mut last = HashMap::new();
        for entry in database.begin_read()?.open_table(METADATA)?.iter()? {
            let (key, number) = entry?;
            let process = key.value().strip_prefix(KEY_PREFIX);
            if let Some(process) = process.and_then(|id| id.parse().ok()) {
                last.insert(process, number.value());
            }
        }

        Ok(Self {
            process: Uuid::new_v4(),
            last: Mutex::new(last),
        })
    }

    /// Gives a transaction the next number. Pass that to [`Self::confirm`] after the commit.
    pub fn number(&self, write: &WriteTransaction) -> Result<u64, DatabaseFailure> {
        let (mut last, mut metadata) = (self.last.lock(), write.open_table(METADATA)?);
        let number = last.values().max().map_or(1, |latest| latest + 1);
        metadata.insert(key(self.process).as_str(), number)?;

        if last.len() > MAX_PROCESSES
            && let Some((&earliest, _)) = last.iter().min_by_key(|(_, number)| **number)
        {
            last.remove(&earliest);
            metadata.remove(key(earliest).as_str())?;
        }
        Ok(number)
    }

    pub fn confirm(&self, number: u64) {
        self.last.lock().insert(self.process, number);
    }
}

fn key(process: Uuid) -> String {
    format!("{KEY_PREFIX}{process}")
}

impl EmbeddedStore {
    /// The process that has made the last commit, and the number of that commit.
    pub fn last_commit(&self) -> Option<(Uuid, u64)> {
        let last = self.commits.last.lock();
        let (process, number) = last.iter().max_by_key(|(_, number)| **number)?;
        Some((*process, *number))
    }

    /// Whether the store has a commit that [`Self::last_commit`] has once returned. That is assumed
    /// for those of evicted processes.
    pub fn has_commit(&self, process: Uuid, number: u64) -> bool {
        let last = self.commits.last.lock();
        match last.get(&process) {
            Some(latest) => number <= *latest,
            None => last.len() >= MAX_PROCESSES && last.values().all(|kept| number < *kept),
        }
    }
}
