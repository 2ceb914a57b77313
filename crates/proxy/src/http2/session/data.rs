//! Receives bodies, and opens the flow-control windows as they are read (RFC 9113, section 6.9).

use std::task::{Context, Poll};

use bytes::Bytes;
use troop_http::{BodyError, Headers};

use super::{Http2Session, STREAM_WINDOW, SessionRole, known};
use crate::http2::frame::{ErrorCode, Http2Error, Http2Frame, MAX_PAYLOAD, flag};

/// Maximum number of bytes that one client connection borrows for its stalled streams, so that a
/// few connections can't take all the memory of the node.
pub(super) const MAX_CONNECTION_LOAN: usize = 4 * 1024 * 1024;

#[derive(Default)]
pub struct ReceiveWindow {
    /// What the peer may still send.
    available: usize,
    /// What was freed without telling the peer yet.
    freed: usize,
}

impl ReceiveWindow {
    pub fn new(available: usize) -> Self {
        Self {
            available,
            freed: 0,
        }
    }

    /// Returns false if the peer has exceeded the window.
    fn consume(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.available;
        self.available = self.available.saturating_sub(bytes);
        fits
    }

    /// Returns an increment if it is worth a frame. That depends on what the peer has left, as
    /// stalled streams may occupy most of the window.
    fn free(&mut self, bytes: usize) -> Option<usize> {
        self.freed += bytes;
        if self.freed <= self.available / 2 {
            return None;
        }
        self.available += self.freed;
        Some(std::mem::take(&mut self.freed))
    }
}

impl Http2Session {
    pub(super) fn on_data(&mut self, frame: Http2Frame<'_>) -> Result<(), Http2Error> {
        let (id, data, length) = (frame.stream, frame.unpadded()?, frame.payload.len());
        let is_last = frame.has(flag::END_STREAM);
        if !self.receive_window.consume(length) {
            return Err(Http2Error::new(ErrorCode::FlowControl, "window exceeded"));
        }
        self.has_progress = true;

        let Some(stream) = self.streams.get_mut(&id).filter(|s| !s.is_reset) else {
            if !self.may_be_late(id) {
                self.stream_error(id, ErrorCode::StreamClosed, "DATA on a closed stream");
            }
            self.open_connection_window(length);
            return Ok(());
        };

        let size = data.len() as u64;
        let differs = |left: u64| size > left || (is_last && size < left);
        let error = if stream.has_received_end {
            Some((ErrorCode::StreamClosed, "DATA after the end"))
        } else if !stream.has_head {
            Some((ErrorCode::Protocol, "DATA before the headers"))
        } else if stream.announced.is_some_and(differs) {
            Some((
                ErrorCode::Protocol,
                "a body that differs from its Content-Length",
            ))
        } else if !stream.receive_window.consume(length) {
            Some((ErrorCode::FlowControl, "window exceeded"))
        } else {
            None
        };
        if let Some((code, reason)) = error {
            self.stream_error(id, code, reason);
            self.open_connection_window(length);
            return Ok(());
        }

        let unused = stream.receive_window.available + stream.receive_window.freed;
        if !stream.growth.cover(unused) {
            tracing::warn!(
                stream = id,
                "http2_buffer_memory is full; canceling a response that its client doesn't read"
            );
            stream.lacks_memory = true;
            self.reset(id, ErrorCode::Cancel);
            self.open_connection_window(length);
            return Ok(());
        }

        self.counters.useful(data.len());
        stream.announced = stream.announced.map(|left| left - size);
        // Data is copied and small frames are joined, so that the windows limit its memory.
        match stream.unread.back_mut() {
            Some(chunk) if chunk.len() + data.len() <= MAX_PAYLOAD => chunk.extend_from_slice(data),
            _ if data.is_empty() => {}
            _ => stream.unread.push_back(data.to_vec()),
        }
        stream.has_received_end = is_last;
        stream.on_received.wake();
        self.open_windows(id, length - data.len());
        Ok(())
    }

    /// The next chunk of a received body, which is never empty; `None` at its end. The peer may
    /// then replace the chunk before.
    pub fn poll_data(
        &mut self,
        id: u32,
        cx: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, BodyError>>> {
        self.free_taken(id);
        let stream = known(&mut self.streams, id);
        if let Some(reason) = stream.malformed {
            return Poll::Ready(Some(Err(BodyError::Malformed(reason))));
        }
        if let Some(chunk) = stream.unread.pop_front() {
            stream.taken = chunk.len();
            return Poll::Ready(Some(Ok(chunk.into())));
        }
        if stream.has_received_end {
            return Poll::Ready(None);
        }
        if stream.lacks_memory {
            return Poll::Ready(Some(Err(BodyError::NoMemory)));
        }
        if stream.is_reset {
            return Poll::Ready(Some(Err(BodyError::Incomplete)));
        }
        stream.on_received.register(cx);
        Poll::Pending
    }

    /// Whether a received body is complete, and all its chunks were read.
    pub fn is_read(&mut self, id: u32) -> bool {
        let stream = known(&mut self.streams, id);
        stream.has_received_end && stream.unread.is_empty() && stream.malformed.is_none()
    }

    pub fn take_trailers(&mut self, id: u32) -> Option<Headers> {
        Some(*known(&mut self.streams, id).trailers.take()?)
    }

    /// Lets the peer replace the chunk that was read last.
    pub fn free_taken(&mut self, id: u32) {
        let taken = std::mem::take(&mut known(&mut self.streams, id).taken);
        if taken > 0 {
            self.open_windows(id, taken);
        }
    }

    fn open_windows(&mut self, id: u32, mut bytes: usize) {
        self.open_connection_window(bytes);
        let stream = known(&mut self.streams, id);
        if stream.has_received_end || stream.is_reset {
            return;
        }

        if self.role == SessionRole::Client {
            bytes = stream.growth.after_read(bytes);
        }
        if let Some(increment) = stream.receive_window.free(bytes) {
            self.write_window_update(id, increment);
        }
    }

    /// Returns bytes that are no longer buffered to the connection's window.
    ///
    /// Stalled streams must not hold up the others. So when they fill the window, the connection
    /// borrows enough memory from the node to keep room for one more stream, up to its limit.
    pub(super) fn open_connection_window(&mut self, mut bytes: usize) {
        let room = self.receive_window.available + self.receive_window.freed + bytes;
        let credit = MAX_CONNECTION_LOAN - self.window_loan.bytes();
        let wanted = STREAM_WINDOW.saturating_sub(room).min(credit);
        if room >= STREAM_WINDOW {
            bytes -= self.window_loan.repay(bytes.min(room - STREAM_WINDOW));
        } else if wanted > 0 && self.window_loan.grow(wanted) {
            bytes += wanted;
        } else if room == 0 {
            tracing::debug!(
                borrowed = self.window_loan.bytes(),
                "HTTP/2 uploads wait: their connection can borrow no more memory"
            );
        }

        if let Some(increment) = self.receive_window.free(bytes) {
            self.write_window_update(0, increment);
        }
    }
}
