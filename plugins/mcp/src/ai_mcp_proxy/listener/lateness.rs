//! What a node knows about the late responses of a server: see [`super::gather`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Maximum number of requests to one server that continue in the background. Others are canceled.
const MAX_IN_BACKGROUND: usize = 16;

pub struct Lateness {
    /// When the last slow success has started, and how long it has taken.
    pub slow_success: Mutex<Option<(Instant, Duration)>>,
    /// A permit for each request that continues in the background.
    pub background: Arc<Semaphore>,
}

impl Default for Lateness {
    fn default() -> Self {
        Self {
            slow_success: Mutex::new(None),
            background: Arc::new(Semaphore::new(MAX_IN_BACKGROUND)),
        }
    }
}
