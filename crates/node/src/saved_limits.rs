//! Keeps the counts of `policy: cluster` across restarts of a single node with the embedded store.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use troop_plugin::Services;
use troop_runtime::services::disk_cache::DiskCache;

use troop_actors::database_limits::DatabaseLimits;

const KEY: &str = "rate limits";
/// Large files are saved less often. A crash loses the counts since the last save.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
const WINDOWS_PER_SECOND: usize = 2_000;
/// How long a node that stops waits for its disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The copy on disk. It only has hashes of the clients' identifiers.
pub struct SavedLimits {
    limits: Arc<DatabaseLimits>,
    disk: DiskCache,
    /// Locked while the copy is written.
    is_failing: Mutex<bool>,
}

impl SavedLimits {
    /// Loads the counts for the plugins, and starts saving them.
    pub async fn start(services: &Services) -> Arc<Self> {
        let disk = services.disk_cache.clone();
        let limits = Arc::new(DatabaseLimits::alone(
            disk.load(KEY).await.unwrap_or_default(),
        ));
        let _ = services.quota.set(Arc::clone(&limits) as Arc<_>);
        let saved = Arc::new(Self {
            limits,
            disk,
            is_failing: Mutex::new(false),
        });
        let own = Arc::clone(&saved);
        actix_rt::spawn(async move {
            let mut written = 0;
            loop {
                let interval = Duration::from_secs((written / WINDOWS_PER_SECOND) as u64);
                sleep(interval.clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
                written = own.save().await;
            }
        });
        saved
    }

    pub fn limits(&self) -> Arc<DatabaseLimits> {
        Arc::clone(&self.limits)
    }

    /// Call this after the last request.
    pub async fn finish(&self) {
        if timeout(STOP_TIMEOUT, self.save()).await.is_err() {
            tracing::warn!("timed out saving the counts of rate limits");
        }
    }

    /// Returns the number of windows that it had to write.
    async fn save(&self) -> usize {
        let mut is_failing = self.is_failing.lock().await;
        let now = SystemTime::now().into();
        let has_added = self.limits.take_has_added();
        if self.limits.take_used(now).is_empty() && !has_added && !*is_failing {
            return 0;
        }
        let counts = self.limits.all_counts(now);
        let result = self.disk.save(KEY, &counts).await;
        if let (Err(error), false) = (&result, *is_failing) {
            tracing::warn!(%error, "cannot save the counts of rate limits; will retry");
        }
        *is_failing = result.is_err();
        counts.len()
    }
}
