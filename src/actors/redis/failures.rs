//! Counts and logs failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::services::redis::{RedisError, RedisResult};

/// Minimum time between two log messages about the same servers.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The failures of a connection or a cluster.
pub struct FailureLog {
    /// Names the servers in the log.
    pub name: String,
    /// The node's counter.
    total: Arc<AtomicU64>,
    unlogged: Mutex<UnloggedFailures>,
}

/// Failures that were not logged yet.
#[derive(Default)]
struct UnloggedFailures {
    last: Option<Instant>,
    failed_commands: u64,
}

impl FailureLog {
    pub fn new(name: String, total: Arc<AtomicU64>) -> Self {
        Self {
            name,
            total,
            unlogged: Mutex::default(),
        }
    }

    /// Counts a failure. Logs it unless there was a message recently.
    pub fn record(&self, error: &RedisError) {
        self.total.fetch_add(1, Ordering::Relaxed);
        self.unlogged.lock().failed_commands += 1;
        self.log(error);
    }

    /// Records the first failure of a batch.
    pub fn record_first(&self, results: &[RedisResult]) {
        if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
            self.record(error);
        }
    }

    /// Logs a failure that isn't one of a command, unless there was a message recently.
    pub fn log(&self, error: &RedisError) {
        let mut unlogged = self.unlogged.lock();
        if unlogged
            .last
            .is_some_and(|last| last.elapsed() < LOG_INTERVAL)
        {
            return;
        }
        let failed_commands = std::mem::take(&mut unlogged.failed_commands);
        unlogged.last = Some(Instant::now());
        drop(unlogged);
        match error {
            _ if error.is_login() => {
                tracing::error!(redis = %self.name, %error, failed_commands, "redis rejected the \
                    username or password")
            }
            RedisError::Unavailable(reason) => {
                tracing::warn!(redis = %self.name, error = %reason, failed_commands, "cannot \
                    connect to redis")
            }
            RedisError::ConnectionLost(reason) => {
                tracing::warn!(redis = %self.name, error = %reason, failed_commands, "redis \
                    connection lost")
            }
            _ => {
                tracing::warn!(redis = %self.name, %error, failed_commands, "redis command failed")
            }
        }
    }
}
