//! The server's end of a connection: accepts requests and their trailers, and closes the connection
//! in stages (RFC 9113, sections 5.1, 6.8 and 8.1).

use super::headers::BlockStart;
use super::{
    CloseStage, Http2Session, ReceiveWindow, STREAM_WINDOW, SessionRole, StreamState, known,
};
use crate::http2::fields::{BOMB_FACTOR, FieldSection};
use crate::http2::frame::{ErrorCode, Http2Error, MAX_PAYLOAD, MAX_U31, kind, setting};
use crate::http2::hpack::FIELD_OVERHEAD;
use crate::server::ClientLimits;

/// How many bytes of request bodies a connection buffers without borrowing memory from the node.
pub(super) const CONNECTION_WINDOW: usize = 4 * STREAM_WINDOW;
/// By how many bytes a compressed block may exceed the maximum size of a section. Such a request
/// fails, but its connection stays open.
const BLOCK_SLACK: usize = 4 * MAX_PAYLOAD;
/// Maximum total size of the unread trailers of a connection, in bytes.
const MAX_TRAILER_BYTES: usize = 1024 * 1024;
/// The payload of the PING that follows the first GOAWAY.
pub(super) const LEAVING: [u8; 8] = *b"shutdown";

/// A stream with a well-formed request, whose fields are in [`Http2Session::section`].
#[derive(Clone, Copy, Debug)]
pub struct NewStream {
    pub id: u32,
    pub has_body: bool,
}

impl Http2Session {
    /// The server's end of a new connection, with its preface as the output.
    pub fn new(limits: &ClientLimits) -> Self {
        let overhead = limits.head.fields.saturating_mul(FIELD_OVERHEAD);
        let mut session = Self::with_role(SessionRole::Server);
        session.max_streams = limits.streams as usize;
        session.max_section = limits.head.size.saturating_add(overhead);
        session.max_block = session.max_section.saturating_add(BLOCK_SLACK);
        session.max_decoded = session.max_section.saturating_mul(BOMB_FACTOR);

        // The announced size of headers is accepted however many fields share it.
        let settings = [
            (setting::MAX_CONCURRENT_STREAMS, session.max_streams),
            (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            (setting::MAX_FRAME_SIZE, MAX_PAYLOAD),
            (setting::MAX_HEADER_LIST_SIZE, limits.head.size),
        ];
        session.announce(&settings, CONNECTION_WINDOW);
        session
    }

    /// The headers of the stream that [`Self::receive`] has just returned.
    pub fn section(&self) -> &FieldSection {
        &self.section
    }

    /// Asks the client not to open more streams. Once it has responded to the PING, all that it
    /// opened before have arrived.
    pub fn leave(&mut self) {
        if self.stage == CloseStage::Serving {
            self.stage = CloseStage::Leaving;
            self.write_goaway(MAX_U31, ErrorCode::NoError, "");
            self.write(kind::PING, 0, 0, &LEAVING);
        }
    }

    /// Asks the client to leave if it has only one stream. With others, the connection would stay
    /// open, and the client would add a second one.
    pub(crate) fn leave_unless_shared(&mut self) {
        if self.streams.len() == 1 {
            self.leave();
        }
    }

    /// Tells the client which stream was the last. It may send later ones on another connection.
    pub(super) fn stop_accepting(&mut self) {
        self.stage = CloseStage::Finishing;
        self.write_goaway(self.last_accepted, ErrorCode::NoError, "");
    }

    /// Asks the client for the body of its request (RFC 9110, section 10.1.1), unless that is too
    /// late.
    pub fn send_continue(&mut self, id: u32) {
        let stream = known(&mut self.streams, id);
        if !stream.has_responded && !stream.has_received_end && !stream.is_reset {
            self.write_fields(id, Some(100), std::iter::empty(), false);
        }
    }

    /// Whether the client has reset a stream before its response.
    pub fn was_cancelled(&mut self, id: u32) -> bool {
        known(&mut self.streams, id).is_cancelled
    }

    /// Handles the field block that was just decoded.
    pub(super) fn on_fields_of_client(
        &mut self,
        start: BlockStart,
    ) -> Result<Option<NewStream>, Http2Error> {
        if start.id <= self.last_seen {
            self.on_request_trailers(start)?;
            return Ok(None);
        }
        self.last_seen = start.id;
        Ok(self.on_request(start.id, !start.ends_stream))
    }

    fn on_request(&mut self, id: u32, has_body: bool) -> Option<NewStream> {
        // No more streams can have been on their way than the client may have open.
        if self.stage == CloseStage::Leaving {
            self.late_streams += 1;
            if self.late_streams > self.max_streams {
                tracing::debug!("an HTTP/2 client ignores GOAWAY; accepting no more streams");
                self.stop_accepting();
            }
        }
        if self.stage >= CloseStage::Finishing {
            // GOAWAY has told the client that it won't be processed
            self.last_reset = id;
            return None;
        }
        if self.is_full() {
            self.write_reset(id, ErrorCode::RefusedStream);
            return None;
        }

        self.last_accepted = id;
        if self.section.is_too_large {
            self.counters.stream_errors += 1;
            self.write_fields(id, Some(431), std::iter::empty(), true);
            if has_body {
                self.write_reset(id, ErrorCode::NoError);
            }
            return None;
        }
        let announced = self.section.content_length;
        let lacks_body = !has_body && announced.is_some_and(|length| length > 0);
        if lacks_body || !self.section.is_request() {
            self.stream_error(id, ErrorCode::Protocol, "malformed request headers");
            return None;
        }

        let stream = StreamState {
            has_head: true,
            has_received_end: !has_body,
            announced,
            receive_window: ReceiveWindow::new(STREAM_WINDOW),
            send_window: self.initial_window,
            ..StreamState::default()
        };
        self.streams.insert(id, stream);
        self.counters.opened += 1;
        self.counters.useful(self.section.size);
        if has_body {
            // If stalled streams have closed the window, the node may have memory again by now.
            self.open_connection_window(0);
        }
        Some(NewStream { id, has_body })
    }

    /// A closed stream doesn't count, even if it is only released later in this turn.
    fn is_full(&self) -> bool {
        self.streams.len() >= self.max_streams
            && self.streams.values().filter(|s| !s.is_closed()).count() >= self.max_streams
    }

    fn on_request_trailers(&mut self, start: BlockStart) -> Result<(), Http2Error> {
        match self.streams.get(&start.id).filter(|s| !s.is_reset) {
            Some(stream) if !stream.has_received_end => {}
            Some(stream) if !stream.has_sent_end => {
                self.stream_error(start.id, ErrorCode::StreamClosed, "HEADERS after the end");
                return Ok(());
            }
            None if self.may_be_late(start.id) => return Ok(()),
            _ => return Err(Http2Error::protocol("HEADERS on a closed stream")),
        }

        let others = self.streams.values().filter_map(|s| s.trailers.as_ref());
        let stored: usize = others.map(|trailers| trailers.memory()).sum();
        let stream = known(&mut self.streams, start.id);
        let is_early = stream.announced.is_some_and(|left| left > 0);
        if is_early || !start.ends_stream || self.section.is_malformed {
            self.stream_error(start.id, ErrorCode::Protocol, "malformed trailers");
            return Ok(());
        }

        if self.section.has_pseudo {
            stream.malformed = Some("pseudo field in trailers");
        } else if self.section.is_too_large || stored + self.section.size > MAX_TRAILER_BYTES {
            stream.malformed = Some("trailers too large");
        } else {
            stream.trailers = Some(Box::new(self.section.headers.clone()));
            self.counters.useful(self.section.size);
        }
        stream.has_received_end = true;
        stream.on_received.wake();
        Ok(())
    }
}
