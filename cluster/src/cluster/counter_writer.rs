//! Stores the counters of rate limits with long windows. Only the node's shutdown waits for it.

use std::sync::Arc;

use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::counters::{CounterDisk, CounterNode, TakenWindows};

/// Maximum number of windows to store at once while the node is running, and while it stops.
const MAX_WINDOWS: usize = 8_192;
const MAX_FINAL_WINDOWS: usize = 65_536;

pub(super) struct CounterWriter {
    store: Arc<dyn CounterDisk>,
    /// A write in progress. It sends its windows back if it fails, and nothing if it succeeds.
    writing: Option<oneshot::Receiver<TakenWindows>>,
    /// Whether the final counters are being stored, and whether no further write may start.
    is_closing: bool,
    is_closed: bool,
}

impl CounterWriter {
    pub fn new(store: Arc<dyn CounterDisk>) -> Self {
        Self {
            store,
            writing: None,
            is_closing: false,
            is_closed: false,
        }
    }

    /// Starts storing changed counters, unless the previous ones are still being stored.
    pub fn write_changes(&mut self, node: &mut CounterNode, now: u64) {
        if !self.is_closing && !self.is_busy(node) && node.has_unsaved() {
            self.write(node, MAX_WINDOWS, now);
        }
    }

    /// Stores everything for the next start. Returns true when this is done or has failed.
    pub fn close(&mut self, node: &mut CounterNode, now: u64) -> bool {
        if self.is_busy(node) {
            return false;
        }
        if self.is_closed {
            return true;
        }

        self.is_closing = true;
        self.write(node, MAX_FINAL_WINDOWS, now);
        false
    }

    fn write(&mut self, node: &mut CounterNode, max: usize, now: u64) {
        let (windows, taken) = node.take_unsaved(max, now);
        self.is_closed = self.is_closing && !node.has_unsaved();

        let (store, complete) = (Arc::clone(&self.store), self.is_closed);
        let (send_back, writing) = oneshot::channel();
        self.writing = Some(writing);

        tokio::task::spawn_blocking(move || {
            if let Err(error) = store.save(&windows, now, complete) {
                tracing::debug!(%error, "cannot save rate-limit counters yet");
                let _ = send_back.send(taken);
            }
        });
    }

    fn is_busy(&mut self, node: &mut CounterNode) -> bool {
        match self.writing.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return true,
            Some(Ok(unsaved)) => {
                node.restore_unsaved(unsaved);
                self.is_closed = self.is_closing;
            }
            Some(Err(TryRecvError::Closed)) | None => {}
        }
        self.writing = None;
        false
    }
}
