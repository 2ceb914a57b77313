//! What the exchange of counts has stored so far, and what it still has to store.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use uuid::Uuid;

use super::OpenCount;

/// A process is behind if the database may lack counts that are older than this.
const MAX_LAG: Duration = Duration::from_secs(1);
/// For how long exchanges must fail before that is reported.
const MIN_FAILURE: Duration = Duration::from_secs(5);
/// How long [`CountExchange::flush`] waits for the database.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Rows of `troop_counters`, by the process that has counted them. A row has all that its process
/// has counted in a window, so storing it again adds nothing.
pub type CountsByProcess = HashMap<Uuid, Vec<OpenCount>>;

/// The state of one process's exchange with the database.
pub struct CountExchange {
    /// The ID in the rows of this process. An earlier one on this machine counts as another node.
    pub(super) process: Uuid,
    /// What this node's earlier processes couldn't store.
    pub(super) earlier: Mutex<CountsByProcess>,
    /// The database has all that was counted before this time.
    pub(super) stored_until: Mutex<Instant>,
    /// When the last exchange began that has succeeded, or has found the database unavailable.
    pub(super) attempted: watch::Sender<Instant>,
    /// Since when all exchanges have failed, and why the last one has.
    pub(super) failure: Mutex<Option<(Instant, String)>>,
}

impl Default for CountExchange {
    fn default() -> Self {
        Self {
            process: Uuid::new_v4(),
            earlier: Mutex::default(),
            stored_until: Mutex::new(Instant::now()),
            attempted: watch::Sender::new(Instant::now()),
            failure: Mutex::default(),
        }
    }
}

impl CountExchange {
    /// Whether the database may lack more than the counts of the last second.
    pub fn is_behind(&self) -> bool {
        self.stored_until.lock().elapsed() > MAX_LAG
    }

    /// Why counts can't be exchanged, if that has been so for a while.
    pub fn problem(&self) -> Option<String> {
        let (since, reason) = self.failure.lock().clone()?;
        (since.elapsed() >= MIN_FAILURE).then_some(reason)
    }

    pub(super) fn note_failure(&self, reason: String) {
        let mut failure = self.failure.lock();
        let since = failure.take().map_or_else(Instant::now, |(since, _)| since);
        *failure = Some((since, reason));
    }

    /// The rows that the database may lack. `own` are those of this process.
    pub fn unsent(&self, own: Vec<OpenCount>) -> CountsByProcess {
        let mut unsent = self.earlier.lock().clone();
        if self.is_behind() && !own.is_empty() {
            unsent.insert(self.process, own);
        }
        unsent
    }

    /// Stores the rows of earlier processes with the next exchange that succeeds.
    pub fn add_earlier(&self, unsent: CountsByProcess) {
        self.earlier.lock().extend(unsent);
    }

    /// Waits until the database has all counts so far, or has turned out to be unavailable.
    pub async fn flush(&self) {
        let (now, mut attempts) = (Instant::now(), self.attempted.subscribe());
        let _ = timeout(FLUSH_TIMEOUT, attempts.wait_for(|began| *began >= now)).await;

        let is_stored = *self.stored_until.lock() >= now;
        tracing::debug!(is_stored, "flushed the counts of rate limits");
    }
}
