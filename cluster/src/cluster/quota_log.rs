//! Stores the counters of rate limits with long windows. Only the node's shutdown waits for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::Storage;
use crate::lease::{Leases, WindowTotals};

/// How often changed counters are stored. Later changes are lost if all nodes are killed at once.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of windows to store at once while the node is running.
const MAX_WINDOWS: usize = 4_096;

pub(super) struct QuotaWriter {
    storage: Arc<dyn Storage>,
    /// The runtime in which the node uses its storage.
    runtime: runtime::Handle,
    /// A write in progress. It sends its totals back if it fails, and nothing if it succeeds.
    writing: Option<oneshot::Receiver<Vec<WindowTotals>>>,
    next: Instant,
    /// The final counters are being stored.
    closed: bool,
}

impl QuotaWriter {
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        Self {
            storage,
            runtime: runtime::Handle::current(),
            writing: None,
            next: Instant::now() + SAVE_INTERVAL,
            closed: false,
        }
    }

    /// Starts storing the changed counters, if that is due.
    pub fn write_changes(&mut self, leases: &mut Leases, now: u64) {
        if !self.is_busy(leases) && self.next <= Instant::now() && leases.has_unsaved() {
            self.next = Instant::now() + SAVE_INTERVAL;
            self.write(leases.take_unsaved(MAX_WINDOWS, now), false);
        }
    }

    /// Stores everything for the next start. Returns true when this is done or has failed.
    pub fn close(&mut self, leases: &mut Leases, now: u64) -> bool {
        if self.is_busy(leases) {
            return false;
        }
        if !std::mem::replace(&mut self.closed, true) {
            self.write(leases.take_unsaved(usize::MAX, now), true);
            return false;
        }
        true
    }

    fn write(&mut self, totals: Vec<WindowTotals>, complete: bool) {
        let storage = Arc::clone(&self.storage);
        let (send_back, writing) = oneshot::channel();
        self.writing = Some(writing);

        self.runtime.spawn(async move {
            let now = crate::mesh::wall_millis();
            if let Err(reason) = storage.store_quota(&totals, now, complete).await {
                tracing::debug!(reason, "cannot save rate-limit counters yet");
                let _ = send_back.send(totals);
            }
        });
    }

    fn is_busy(&mut self, leases: &mut Leases) -> bool {
        match self.writing.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return true,
            Some(Ok(unsaved)) => leases.restore_unsaved(&unsaved),
            Some(Err(TryRecvError::Closed)) | None => {}
        }
        self.writing = None;
        false
    }
}
