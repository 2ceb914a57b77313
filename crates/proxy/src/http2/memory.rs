//! Limits the memory that HTTP/2 buffers take on a node.
//!
//! Each client connection and each stream to an upstream has a small allowance, with which it
//! always makes progress. It borrows anything beyond that from the node.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum total of all loans, in bytes, until [`set_memory_limit`] is called.
pub const MAX_LENT: usize = 64 * 1024 * 1024;

static LIMIT: AtomicUsize = AtomicUsize::new(MAX_LENT);
static LENT: AtomicUsize = AtomicUsize::new(0);

/// Sets the maximum total of all loans (`http2_buffer_memory`).
pub fn set_memory_limit(bytes: u64) {
    LIMIT.store(bytes.try_into().unwrap_or(usize::MAX), Ordering::Relaxed);
}

/// Memory that is borrowed from the node. Dropping the loan repays it.
#[derive(Default)]
pub struct MemoryLoan {
    bytes: usize,
}

impl MemoryLoan {
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Borrows more bytes. Returns false if the node doesn't have as many left.
    pub fn grow(&mut self, bytes: usize) -> bool {
        self.grow_within(bytes, LIMIT.load(Ordering::Relaxed))
    }

    /// Like [`Self::grow`], for a borrower that also makes progress without the bytes. Half of the
    /// memory is kept for the loans without which a request would wait or fail.
    pub fn grow_for_speed(&mut self, bytes: usize) -> bool {
        self.grow_within(bytes, LIMIT.load(Ordering::Relaxed) / 2)
    }

    fn grow_within(&mut self, bytes: usize, max_total: usize) -> bool {
        if LENT.fetch_add(bytes, Ordering::Relaxed) + bytes > max_total {
            LENT.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        self.bytes += bytes;
        true
    }

    /// Repays up to this many bytes, and returns how many it has repaid.
    pub fn repay(&mut self, bytes: usize) -> usize {
        let repaid = bytes.min(self.bytes);
        // Most loans are empty, and must not touch the counter that all workers share.
        if repaid > 0 {
            self.bytes -= repaid;
            LENT.fetch_sub(repaid, Ordering::Relaxed);
        }
        repaid
    }
}

impl Drop for MemoryLoan {
    fn drop(&mut self) {
        self.repay(self.bytes);
    }
}
