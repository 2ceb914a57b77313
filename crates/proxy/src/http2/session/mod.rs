//! The state of a connection and its streams. It does no I/O and knows no time: received bytes go
//! in, and bytes to send come out.

mod client;
mod data;
mod headers;
mod receive;
mod response_window;
mod send;
mod server;

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use ahash::AHashMap;
use bytes::Bytes;
use troop_http::Headers;

use crate::http2::abuse::AbuseCounters;
use crate::http2::fields::FieldSection;
use crate::http2::frame::{self, ErrorCode, kind};
use crate::http2::hpack::{HpackDecoder, HpackEncoder, RequestTable};
use crate::http2::memory::MemoryLoan;
pub(crate) use client::MAX_STREAMS;
pub use client::{StreamCapacity, StreamFailure};
use data::ReceiveWindow;
use headers::PartialBlock;
use receive::ExpectedInput;
pub(crate) use response_window::BULK_CHUNK;
use response_window::WindowGrowth;
pub use server::NewStream;

/// The largest flow-control window that a stream gets, in bytes.
const STREAM_WINDOW: usize = 256 * 1024;
/// Every window until its receiver says otherwise (RFC 9113, section 6.9.2).
const DEFAULT_WINDOW: u16 = 65_535;
/// Number of streams for which an idle connection keeps room.
const KEPT_STREAMS: usize = 16;

/// The stages of closing a connection (RFC 9113, section 6.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CloseStage {
    Serving,
    /// The client was asked not to open more streams. Those on their way are still accepted.
    Leaving,
    /// The client knows which stream was the last. Open ones are still served.
    Finishing,
    /// Only the remaining output is sent.
    Closed,
}

/// Which end of the connection Troop is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionRole {
    Server,
    Client,
}

/// One end of a connection: the server's from [`Self::new`], or the client's from [`Self::client`].
///
/// A stream that [`Self::receive`] or [`Self::open`] returns is known until [`Self::release`] is
/// called for it. Other methods panic if they get the ID of an unknown stream.
pub struct Http2Session {
    pub counters: AbuseCounters,
    role: SessionRole,
    max_streams: usize,
    /// A decoded field section that is larger than this fails its stream.
    max_section: usize,
    /// A field block that is larger than one of these, before or after it is decoded, closes the
    /// connection.
    max_block: usize,
    max_decoded: usize,
    /// The limits that the peer has announced.
    peer_max_streams: usize,
    peer_max_section: Option<usize>,

    stage: CloseStage,
    /// Whether the peer has sent GOAWAY.
    is_peer_leaving: bool,
    /// Streams that the client has opened since it was asked not to.
    late_streams: usize,
    awaits_pong: bool,
    /// Whether headers or data have arrived since [`Self::take_progress`] was called.
    has_progress: bool,

    streams: AHashMap<u32, StreamState>,
    /// The highest IDs that the client has used, that the server has accepted, and that this end
    /// has reset or ignored.
    last_seen: u32,
    last_accepted: u32,
    last_reset: u32,
    resets_sent: u64,

    expected: ExpectedInput,
    partial: Option<PartialBlock>,
    decoder: HpackDecoder,
    section: FieldSection,
    receive_window: ReceiveWindow,
    /// By how much the window has grown for streams that are stalled.
    window_loan: MemoryLoan,

    encoder: HpackEncoder,
    /// Only a client has this.
    request_table: Option<Box<RequestTable>>,
    output: Vec<u8>,
    /// The task that writes the output.
    writer: WakerSlot,
    send_window: i64,
    /// The send window of new streams.
    initial_window: i64,
    /// Streams that wait for their turn to send data.
    turns: VecDeque<u32>,
}

#[derive(Default)]
struct StreamState {
    /// Whether the headers of the request, or of the final response, have arrived.
    has_head: bool,
    has_received_end: bool,
    has_responded: bool,
    has_sent_end: bool,
    /// By either side, or because the connection is closed.
    is_reset: bool,
    /// Whether the client has reset it before its response.
    is_cancelled: bool,
    /// Why it was reset. Only a client asks for that.
    failure: Option<StreamFailure>,

    is_head_request: bool,
    /// The status and headers that a client has received and not read yet.
    response: Option<(u16, Headers)>,
    /// Chunks of the received body.
    unread: VecDeque<Vec<u8>>,
    /// Length of the chunk that was read last, which still occupies the windows.
    taken: usize,
    /// How much of the Content-Length has yet to arrive.
    announced: Option<u64>,
    trailers: Option<Box<Headers>>,
    /// Why the request's body is invalid.
    malformed: Option<&'static str>,
    receive_window: ReceiveWindow,
    /// By how much the window has grown for a large response.
    growth: WindowGrowth,
    /// Whether the response was canceled because the node had no memory for its data.
    lacks_memory: bool,

    /// The rest of a chunk that is being sent, and whether it is the last.
    unsent: Bytes,
    is_last_chunk: bool,
    /// Negative if the peer has lowered the initial window by more than was left.
    send_window: i64,
    awaits_turn: bool,

    on_received: WakerSlot,
    on_sent: WakerSlot,
    on_reset: WakerSlot,
}

impl StreamState {
    fn is_closed(&self) -> bool {
        self.is_reset || (self.has_received_end && self.has_sent_end)
    }

    /// Like `abort`, with a reason. The first reason is the one that counts.
    fn fail(&mut self, failure: StreamFailure) {
        self.failure.get_or_insert(failure);
        self.abort();
    }

    fn abort(&mut self) {
        self.is_reset = true;
        self.on_received.wake();
        self.on_sent.wake();
        self.on_reset.wake();
    }
}

/// The task that waits for an event, if there is one.
#[derive(Default)]
struct WakerSlot(Option<Waker>);

impl WakerSlot {
    fn register(&mut self, cx: &Context<'_>) {
        match &mut self.0 {
            Some(waker) => waker.clone_from(cx.waker()),
            None => self.0 = Some(cx.waker().clone()),
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }
}

fn known(streams: &mut AHashMap<u32, StreamState>, id: u32) -> &mut StreamState {
    streams.get_mut(&id).expect("the stream was not released")
}

impl Http2Session {
    /// A session whose limits have yet to be set and announced.
    fn with_role(role: SessionRole) -> Self {
        Self {
            counters: AbuseCounters::default(),
            role,
            max_streams: 0,
            max_section: 0,
            max_block: 0,
            max_decoded: 0,
            peer_max_streams: usize::MAX,
            peer_max_section: None,
            stage: CloseStage::Serving,
            is_peer_leaving: false,
            late_streams: 0,
            awaits_pong: false,
            has_progress: false,
            streams: AHashMap::new(),
            last_seen: 0,
            last_accepted: 0,
            last_reset: 0,
            resets_sent: 0,
            expected: ExpectedInput::Preface,
            partial: None,
            decoder: HpackDecoder::default(),
            section: FieldSection::default(),
            receive_window: ReceiveWindow::default(),
            window_loan: MemoryLoan::default(),
            encoder: HpackEncoder::default(),
            request_table: None,
            output: Vec::new(),
            writer: WakerSlot::default(),
            send_window: i64::from(DEFAULT_WINDOW),
            initial_window: i64::from(DEFAULT_WINDOW),
            turns: VecDeque::new(),
        }
    }

    /// Sends this end's settings, and opens the connection's window.
    fn announce(&mut self, settings: &[(u16, usize)], window: usize) {
        let mut payload = Vec::new();
        for (id, value) in settings {
            payload.extend_from_slice(&id.to_be_bytes());
            payload.extend_from_slice(&u32::try_from(*value).unwrap_or(u32::MAX).to_be_bytes());
        }
        self.write(kind::SETTINGS, 0, 0, &payload);

        self.receive_window = ReceiveWindow::new(window);
        self.write_window_update(0, window - usize::from(DEFAULT_WINDOW));
    }

    pub fn stage(&self) -> CloseStage {
        self.stage
    }

    /// Whether all streams were released.
    pub fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    /// Whether there are no streams, and no more are expected.
    pub fn is_finished(&self) -> bool {
        self.is_idle() && (self.stage == CloseStage::Finishing || self.is_peer_leaving)
    }

    /// Ends all streams, and tells the peer unless it knows.
    pub fn close(&mut self, code: ErrorCode, reason: &str) {
        if self.stage < CloseStage::Finishing || code != ErrorCode::NoError {
            self.write_goaway(self.last_accepted, code, reason);
        }
        self.abort();
    }

    /// Ends all streams, as the peer is gone.
    pub fn abort(&mut self) {
        self.stage = CloseStage::Closed;
        self.streams.values_mut().for_each(StreamState::abort);
    }

    /// Resets a stream, unless it is closed.
    pub fn reset(&mut self, id: u32, code: ErrorCode) {
        let stream = known(&mut self.streams, id);
        if !stream.is_closed() {
            stream.abort();
            self.write_reset(id, code);
        }
    }

    pub fn is_reset(&mut self, id: u32) -> bool {
        known(&mut self.streams, id).is_reset
    }

    /// Ready when a stream is reset.
    pub fn poll_reset(&mut self, id: u32, cx: &Context<'_>) -> Poll<()> {
        let stream = known(&mut self.streams, id);
        if stream.is_reset {
            return Poll::Ready(());
        }
        stream.on_reset.register(cx);
        Poll::Pending
    }

    /// Forgets a stream, and resets it unless it is closed.
    pub fn release(&mut self, id: u32) {
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        if !stream.is_closed() {
            // a complete response stays valid (RFC 9113, section 8.1)
            let code = if self.role == SessionRole::Server && stream.has_sent_end {
                ErrorCode::NoError
            } else {
                ErrorCode::Cancel
            };
            self.write_reset(id, code);
        }
        if stream.awaits_turn {
            self.turns.retain(|other| *other != id);
        }
        let unread: usize = stream.unread.iter().map(Vec::len).sum();
        self.open_connection_window(stream.taken + unread);
        if self.is_idle() {
            self.counters.clear_bytes();
            self.streams.shrink_to(KEPT_STREAMS);
            self.writer.wake();
        }
    }

    /// Resets a stream, known or not, because of an error of the peer.
    fn stream_error(&mut self, id: u32, code: ErrorCode, reason: &'static str) {
        tracing::debug!(stream = id, ?code, reason, "resetting an HTTP/2 stream");
        self.counters.stream_errors += 1;
        if let Some(stream) = self.streams.get_mut(&id) {
            // An upstream must not get the rest of a malformed request, or it might act on it.
            if self.role == SessionRole::Server && code == ErrorCode::Protocol {
                stream.malformed = Some("framing of HTTP/2");
            }
            stream.fail(StreamFailure::Malformed(reason));
        }
        self.write_reset(id, code);
    }

    /// Whether the peer may have sent a frame for this closed stream before it learned of a
    /// reset. Frames of any closed stream may be discarded (RFC 9113, section 5.1), so there is no
    /// list of those that were reset.
    fn may_be_late(&self, id: u32) -> bool {
        id <= self.last_reset
    }

    fn write(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        if self.stage != CloseStage::Closed {
            frame::write(
                send::with_memory(&mut self.output),
                kind,
                flags,
                id,
                payload,
            );
            self.writer.wake();
        }
    }

    fn write_reset(&mut self, id: u32, code: ErrorCode) {
        self.last_reset = self.last_reset.max(id);
        self.resets_sent += 1;
        self.write(kind::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
    }

    fn write_window_update(&mut self, id: u32, increment: usize) {
        self.write(
            kind::WINDOW_UPDATE,
            0,
            id,
            &(increment as u32).to_be_bytes(),
        );
    }

    fn write_goaway(&mut self, last: u32, code: ErrorCode, reason: &str) {
        let mut payload = [last.to_be_bytes(), (code as u32).to_be_bytes()].concat();
        payload.extend_from_slice(reason.as_bytes());
        self.write(kind::GOAWAY, 0, 0, &payload);
    }
}

#[cfg(test)]
mod client_tests;
#[cfg(test)]
mod tests;
