//! Grows the window of a large response, and keeps its memory within the node's limit.
//!
//! Users share the window of a connection to an upstream, so it must never close. It is the windows
//! of its streams that stay small if the node has no memory for them.
//!
//! A window can't be taken back once it is open. A response that goes idle still repays its loan,
//! or a few hundred watches would keep all other responses slow. From then on, it borrows for what
//! it really buffers, and its window shrinks as it is read.

use super::client::FIRST_WINDOW;
use super::{Http2Session, STREAM_WINDOW, known};
use crate::http2::memory::MemoryLoan;

/// A response is a bulk transfer, which needs a larger window, if it has moved its whole first
/// window and has a chunk of this size.
pub(crate) const BULK_CHUNK: usize = 4096;
const MAX_GROWTH: usize = STREAM_WINDOW - FIRST_WINDOW;

#[derive(Default)]
pub(super) struct WindowGrowth {
    /// By how many bytes the window is larger than at first.
    bytes: usize,
    /// It covers all of these bytes, unless the response has been idle.
    loan: MemoryLoan,
    bytes_read: usize,
}

impl WindowGrowth {
    /// Returns by how many bytes the window opens after a chunk of this size was read.
    pub fn after_read(&mut self, chunk: usize) -> usize {
        self.bytes_read = self.bytes_read.saturating_add(chunk);
        let is_bulk = self.bytes_read >= FIRST_WINDOW && chunk >= BULK_CHUNK;
        let wanted = MAX_GROWTH - self.loan.bytes();
        if is_bulk && wanted > 0 && self.loan.grow_for_speed(wanted) {
            let before = std::mem::replace(&mut self.bytes, MAX_GROWTH);
            return chunk + MAX_GROWTH - before;
        }

        let withheld = chunk.min(self.bytes - self.loan.bytes());
        self.bytes -= withheld;
        chunk - withheld
    }

    /// Borrows memory for the data that is buffered, while `unused` bytes of the window are left.
    /// Returns false if the node has none.
    pub fn cover(&mut self, unused: usize) -> bool {
        let missing = self.bytes.saturating_sub(unused + self.loan.bytes());
        missing == 0 || self.loan.grow(missing)
    }
}

impl Http2Session {
    /// Whether a response has borrowed memory for its window.
    pub(crate) fn has_window_loan(&mut self, id: u32) -> bool {
        !known(&mut self.streams, id).growth.loan.is_empty()
    }

    /// Repays the memory of a response that is idle. All of its data must have been read.
    pub(crate) fn repay_window_loan(&mut self, id: u32) {
        known(&mut self.streams, id).growth.loan = MemoryLoan::default();
    }
}
