//! Limits the memory that HTTP/2 buffers take on a node.
//!
//! Each client connection and each stream to an upstream has a small allowance, with which it
//! always makes progress. It borrows anything beyond that from the node.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum total of all loans, in bytes.
pub const MAX_LENT: usize = 64 * 1024 * 1024;
/// Loans that only make a transfer faster end at this total. The rest is kept for those without
/// which a request would wait or fail.
const MAX_LENT_FOR_SPEED: usize = MAX_LENT / 2;

static LENT: AtomicUsize = AtomicUsize::new(0);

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
        self.grow_within(bytes, MAX_LENT)
    }

    /// Like [`Self::grow`], for a borrower that also makes progress without the bytes.
    pub fn grow_for_speed(&mut self, bytes: usize) -> bool {
        self.grow_within(bytes, MAX_LENT_FOR_SPEED)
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
