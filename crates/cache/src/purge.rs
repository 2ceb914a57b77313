//! Asks the cache's actor to purge responses.

use std::sync::Arc;
use std::time::Duration;

use actix::Message;
use parking_lot::{Condvar, Mutex};

use crate::memory::PurgedResponses;
use crate::{Cache, CacheKey, MemoryCache};

/// How long to wait for the actor.
const TIMEOUT: Duration = Duration::from_millis(100);

/// Deletes one response or all of them, while the sender waits.
#[derive(Clone, Message)]
#[rtype(result = "()")]
pub struct Purge {
    key: Option<CacheKey>,
    progress: Arc<PurgeProgress>,
}

#[derive(Default)]
struct PurgeProgress {
    is_done: Mutex<bool>,
    changed: Condvar,
}

impl Purge {
    /// Only the first call has an effect, so an actor that is late spares newer responses. Returns
    /// the responses if all were deleted, as freeing them takes time.
    pub fn apply(&self, memory: &MemoryCache) -> Option<PurgedResponses> {
        let mut is_done = self.progress.is_done.lock();
        if *is_done {
            return None;
        }
        let purged = match &self.key {
            Some(key) => {
                memory.purge(key);
                None
            }
            None => Some(memory.purge_all()),
        };
        *is_done = true;
        self.progress.changed.notify_one();
        purged
    }
}

impl Cache {
    /// Blocks until the response with this key is deleted, or all responses. If the actor is busy
    /// or not running, this thread deletes them.
    pub(super) fn purge(&self, key: Option<CacheKey>) {
        let progress = Arc::default();
        let purge = Purge { key, progress };
        if self.purges.notify(purge.clone()) {
            let PurgeProgress { is_done, changed } = &*purge.progress;
            changed.wait_while_for(&mut is_done.lock(), |is_done| !*is_done, TIMEOUT);
        }
        purge.apply(&self.memory);
    }
}
