//! The client's end of a connection: opens streams, and receives responses and their trailers (RFC
//! 9113, sections 5.1, 6.8 and 8.1).

use std::task::{Context, Poll};

use troop_http::Headers;
use troop_http::syntax::is_token;

use super::headers::BlockStart;
use super::receive::ExpectedInput;
use super::send::{CONGESTED_OUTPUT, with_memory};
use super::{CloseStage, Http2Session, ReceiveWindow, SessionRole, StreamState, known};
use crate::http2::frame::{self, ErrorCode, MAX_U31, PREFACE, PeerErrorCode, kind, setting};
use crate::http2::hpack::Http2Request;

/// Maximum number of concurrent streams, if the server allows as many.
pub(crate) const MAX_STREAMS: usize = 128;
/// The flow-control window with which a response starts, in bytes. A larger one takes a loan.
pub(super) const FIRST_WINDOW: usize = 32 * 1024;
/// Far more than all streams can use, so that stalled ones never hold up the others.
const CONNECTION_WINDOW: usize = 1 << 30;
/// Headers or trailers that are too large fail only their stream, unless they exceed the limit by
/// more than this many bytes.
const BLOCK_SLACK: usize = 4 * 1024 * 1024;
/// Maximum number of streams that a connection resets. Netty takes more than 200 for an attack
/// (CVE-2023-44487), and would then also end the streams of other users. Open streams count too,
/// as they may all be canceled, so this must be more than [`MAX_STREAMS`].
const MAX_RESETS: u64 = 150;
/// Servers that announce no limit for headers are trusted to accept this many bytes. nginx is one
/// of them, and closes the connection if a field is larger.
const SAFE_SECTION: usize = 8 * 1024;
const TOO_LARGE: &str = "headers or trailers too large (nginx_proxy_proxy_buffer_size)";

/// Why a request has no complete response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamFailure {
    #[error("the request's method, host or path is invalid")]
    Unsendable,
    /// The request exceeds the server's SETTINGS_MAX_HEADER_LIST_SIZE, and wasn't sent.
    #[error("the request's headers exceed the server's limit of {0} bytes")]
    HeadersTooLarge(usize),
    /// The server promises that it hasn't processed the request (section 8.7).
    #[error("the server did not accept the stream")]
    Refused,
    #[error("the server ended the stream with {0}")]
    Reset(PeerErrorCode),
    #[error("{0}")]
    Malformed(&'static str),
    #[error("the connection was closed")]
    Closed,
}

/// Whether the client can open another stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamCapacity {
    Available,
    /// It may be able to later.
    Full,
    /// Open streams go on, but new ones need another connection.
    UsedUp,
    /// The server has sent GOAWAY, or the connection is closed.
    Closing,
}

impl Http2Session {
    /// The client's end of a new connection, with its preface as the output. `max_head` is the
    /// maximum size of a response's headers or trailers, in bytes.
    pub fn client(max_head: usize) -> Self {
        let mut session = Self::with_role(SessionRole::Client);
        session.max_streams = MAX_STREAMS;
        session.max_section = max_head;
        session.max_block = max_head.saturating_add(BLOCK_SLACK);
        session.max_decoded = session.max_block;
        session.expected = ExpectedInput::Settings;
        session.request_table = Some(Box::default());

        session.output.extend_from_slice(PREFACE);
        let settings = [
            (setting::ENABLE_PUSH, 0),
            (setting::INITIAL_WINDOW_SIZE, FIRST_WINDOW),
            (setting::MAX_HEADER_LIST_SIZE, max_head),
        ];
        session.announce(&settings, CONNECTION_WINDOW);
        session
    }

    /// Whether the server's settings have arrived, and allow streams.
    pub fn is_established(&self) -> bool {
        self.expected == ExpectedInput::AnyFrame && self.peer_max_streams > 0
    }

    /// The maximum number of concurrent streams.
    pub(crate) fn stream_limit(&self) -> usize {
        self.max_streams.min(self.peer_max_streams)
    }

    pub fn capacity(&self) -> StreamCapacity {
        if self.is_peer_leaving || self.stage == CloseStage::Closed {
            return StreamCapacity::Closing;
        }
        let possible_resets = self.resets_sent + self.streams.len() as u64;
        if possible_resets >= MAX_RESETS || self.last_seen == MAX_U31 {
            return StreamCapacity::UsedUp;
        }

        // A new request must not wait behind bodies that the server doesn't read.
        let is_stalled = self.send_window <= 0 && !self.is_idle();
        let is_at_limit = self.streams.len() >= self.stream_limit();
        if is_at_limit || is_stalled || self.output.len() >= CONGESTED_OUTPUT {
            return StreamCapacity::Full;
        }
        StreamCapacity::Available
    }

    /// Whether the server might close the connection because of the size of a request's headers.
    /// That can't happen if it has announced its limit, which [`Self::open`] enforces.
    pub(crate) fn is_endangered_by(&self, request: &Http2Request<'_>) -> bool {
        self.peer_max_section.is_none() && request.size() > SAFE_SECTION
    }

    /// Sends the headers of a request, and returns the ID of its stream. If there is no
    /// [`Self::capacity`], the request counts as refused.
    pub fn open(
        &mut self,
        request: &Http2Request<'_>,
        has_body: bool,
    ) -> Result<u32, StreamFailure> {
        if self.capacity() != StreamCapacity::Available {
            return Err(StreamFailure::Refused);
        }
        let is_visible =
            |text: &str| !text.is_empty() && text.bytes().all(|b| b > b' ' && b != 0x7f);
        if !is_token(request.method.as_bytes())
            || !is_visible(request.authority)
            || !is_visible(request.target)
        {
            return Err(StreamFailure::Unsendable);
        }

        if let Some(limit) = self.peer_max_section
            && request.size() > limit
        {
            return Err(StreamFailure::HeadersTooLarge(limit));
        }

        // A smaller table may have lost entries.
        if !self.encoder.has_full_capacity() {
            self.request_table = None;
        }

        // The streams of a client have odd IDs.
        let id = (self.last_seen + 1) | 1;
        frame::write_block(with_memory(&mut self.output), id, !has_body, |out| {
            self.encoder.begin(out, None);
            request.encode(out, self.request_table.as_deref_mut());
        });
        self.writer.wake();

        let stream = StreamState {
            is_head_request: request.method == "HEAD",
            has_sent_end: !has_body,
            receive_window: ReceiveWindow::new(FIRST_WINDOW),
            send_window: self.initial_window,
            ..StreamState::default()
        };
        self.streams.insert(id, stream);
        self.last_seen = id;
        self.counters.opened += 1;
        Ok(id)
    }

    /// Replaces `headers` with those of a stream's final response, and returns its status.
    pub fn poll_response(
        &mut self,
        id: u32,
        headers: &mut Headers,
        cx: &Context<'_>,
    ) -> Poll<Result<u16, StreamFailure>> {
        let stream = known(&mut self.streams, id);
        if let Some((status, received)) = stream.response.take() {
            headers.copy_from(&received);
            return Poll::Ready(Ok(status));
        }
        if stream.is_reset {
            return Poll::Ready(Err(self.failure(id)));
        }
        stream.on_received.register(cx);
        Poll::Pending
    }

    /// Why a stream was reset.
    pub fn failure(&mut self, id: u32) -> StreamFailure {
        let stream = known(&mut self.streams, id);
        stream.failure.unwrap_or(StreamFailure::Closed)
    }

    /// Whether the whole response has arrived, even if it wasn't read yet.
    pub fn has_whole_response(&mut self, id: u32) -> bool {
        known(&mut self.streams, id).has_received_end
    }

    /// Whether nothing follows the headers of a response: neither data nor trailers.
    pub fn is_complete(&mut self, id: u32) -> bool {
        let stream = known(&mut self.streams, id);
        stream.has_received_end && stream.unread.is_empty() && stream.trailers.is_none()
    }

    /// Sends a PING. [`Self::awaits_pong`] is true until the server has responded.
    pub fn ping(&mut self) {
        self.awaits_pong = true;
        self.write(kind::PING, 0, 0, &[0; 8]);
    }

    pub fn awaits_pong(&self) -> bool {
        self.awaits_pong
    }

    /// Whether any headers or data have arrived since the last call.
    pub fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_progress)
    }

    /// Ends the streams that the server says it won't process.
    pub(super) fn refuse_streams_after(&mut self, last: u32) {
        for (_, stream) in self.streams.iter_mut().filter(|(id, _)| **id > last) {
            stream.fail(StreamFailure::Refused);
        }
    }

    /// Handles the field block that was just decoded.
    pub(super) fn on_fields_of_server(&mut self, start: BlockStart) {
        // The server may not have learned yet that the stream was canceled.
        let Some(stream) = self.streams.get(&start.id).filter(|s| !s.is_reset) else {
            return;
        };

        if stream.has_received_end {
            return self.stream_error(start.id, ErrorCode::StreamClosed, "HEADERS after the end");
        }
        if self.section.is_too_large {
            return self.stream_error(start.id, ErrorCode::Cancel, TOO_LARGE);
        }

        let accepted = match stream.has_head {
            false => self.on_response(start),
            true => self.on_response_trailers(start),
        };
        if let Err(reason) = accepted {
            self.stream_error(start.id, ErrorCode::Protocol, reason);
        }
    }

    fn on_response(&mut self, start: BlockStart) -> Result<(), &'static str> {
        let status = self.section.status().ok_or("invalid HTTP/2 headers")?;
        match status {
            // Informational responses aren't passed on. HTTP/2 has no upgrades (section 8.6).
            ..200 if status != 101 && !start.ends_stream => return Ok(()),
            ..200 => return Err("an informational status as the final one"),
            _ => {}
        }

        // Without a body, the length is that of another response (section 8.1.1).
        let stream = known(&mut self.streams, start.id);
        if !stream.is_head_request && !matches!(status, 204 | 304) {
            stream.announced = self.section.content_length;
        }
        if start.ends_stream && stream.announced.is_some_and(|length| length > 0) {
            return Err("a Content-Length without a body");
        }

        stream.response = Some((status, self.section.headers.clone()));
        stream.has_head = true;
        stream.has_received_end = start.ends_stream;
        stream.on_received.wake();
        Ok(())
    }

    fn on_response_trailers(&mut self, start: BlockStart) -> Result<(), &'static str> {
        let stream = known(&mut self.streams, start.id);
        if !start.ends_stream || self.section.is_malformed || self.section.has_pseudo {
            return Err("invalid HTTP/2 trailers");
        }
        if stream.announced.is_some_and(|left| left > 0) {
            return Err("a body that differs from its Content-Length");
        }

        stream.trailers = Some(Box::new(self.section.headers.clone()));
        stream.has_received_end = true;
        stream.on_received.wake();
        Ok(())
    }
}
