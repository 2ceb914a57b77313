//! Sends the body of a request, as fast as the upstream's flow-control window allows.

use std::task::{Context, Poll};

use bytes::BytesMut;
use troop_http::buffers::{BODY_MEMORY, Reservation};
use troop_http::{Body, BodyError, Need};

use crate::client::http2::connection::StreamHandle;

/// Maximum size of the copy of a streamed body, in bytes.
const MAX_COPY: usize = 1 << 20;

pub struct Http2Upload {
    body: Body,
    /// How many bytes of the last chunk wait for the upstream's window.
    unsent: usize,
    /// The body was read to its end, or the upstream accepts no more of it.
    is_closed: bool,
    /// All that was read so far, in case the request must be sent again.
    copy: Option<(BytesMut, Reservation)>,
}

impl Http2Upload {
    /// An empty body must have ended the stream with its headers.
    pub fn new(body: Body, keeps_copy: bool) -> Self {
        Self {
            is_closed: body.is_empty(),
            body,
            unsent: 0,
            copy: keeps_copy.then(|| (BytesMut::new(), Reservation::new(&BODY_MEMORY))),
        }
    }

    /// Sends as much as possible. Returns whether there was progress.
    pub fn advance(
        &mut self,
        stream: &StreamHandle,
        cx: &mut Context<'_>,
    ) -> Result<bool, BodyError> {
        let mut has_moved = false;
        while !self.is_done() {
            let sent = if self.unsent > 0 {
                let Poll::Ready(sent) = stream.session().poll_sent(stream.id, self.unsent, cx)
                else {
                    break;
                };
                sent
            } else {
                let Poll::Ready(next) = self.body.poll_chunk(cx) else {
                    break;
                };
                let chunk = next.transpose()?;
                if chunk.is_none() || self.body.length() == Some(0) {
                    (self.body, self.is_closed) = (Body::Empty, true);
                }
                let chunk = chunk.unwrap_or_default();
                self.extend_copy(&chunk);
                stream.session().send_data(stream.id, chunk, self.is_closed)
            };

            // If the stream was reset, reading the response tells why.
            self.is_closed |= sent.is_err();
            self.unsent = sent.unwrap_or(0);
            has_moved = true;
        }
        Ok(has_moved)
    }

    fn extend_copy(&mut self, chunk: &[u8]) {
        if let Some((copy, memory)) = &mut self.copy {
            let size = copy.len() + chunk.len();
            if size <= MAX_COPY && memory.grow(size, Need::Optional) {
                copy.extend_from_slice(chunk);
            } else {
                self.copy = None;
            }
        }
    }

    pub fn is_done(&self) -> bool {
        self.is_closed && self.unsent == 0
    }

    pub fn waits_for_client(&self) -> bool {
        !self.is_closed && self.unsent == 0
    }

    pub fn waits_for_upstream(&self) -> bool {
        self.unsent > 0
    }

    /// Called when the request won't be sent again.
    pub fn discard_copy(&mut self) {
        self.copy = None;
    }

    /// The body from its start, if there is a copy of what was read.
    pub fn rewind(mut self) -> Option<Body> {
        let (copy, memory) = self.copy?;
        self.body.unread(memory.hold(copy.freeze()));
        Some(self.body)
    }
}
