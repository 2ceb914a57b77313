//! HTTP/2 (RFC 9113). A connection has one task that reads and writes, and one for the exchange of
//! each stream. Flow-control windows provide back-pressure in both directions. The protocol itself
//! is in [`crate::http2`].
//!
//! Everything that a client can make the server store or do is limited:
//!
//! | what | limited by | in |
//! |---|---|---|
//! | A field block | its size and number of frames | [`session`] |
//! | Decompressed fields | [`ClientLimits`](super::ClientLimits) | [`fields`], [`request`] |
//! | Headers and trailers of all streams | 1 MiB each | [`stream`], [`session`] |
//! | Unread bodies | the windows, and the node's memory for them | [`session`] |
//! | Unsent responses | one chunk per stream, and the send timeout | [`response`] |
//! | Unsent acknowledgements | not reading while output piles up | [`session`] |
//! | Resets, errors, and frames without effect | their number or share | [`abuse`] |
//! | Work before other connections run | a number of reads and streams | here |

mod exchange;
pub mod io;
pub mod request;
pub mod response;
pub mod stream;

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;

use crate::handler::{ClientConnection, RequestHandler};
pub use crate::http2::{abuse, fields, frame, hpack, session};
use crate::server::Worker;
use crate::server::worker::{ConnectionMonitor, Direction};
use crate::socket::Stream;
use frame::ErrorCode;
use io::Http2Io;
use session::{CloseStage, Http2Session};
use stream::SharedSession;

/// Maximum numbers of reads and of new streams before other tasks run.
const READS_PER_TURN: usize = 8;
const STREAMS_PER_TURN: usize = 128;
/// The response to an invalid preface (RFC 9113, section 3.4): an empty SETTINGS frame, and GOAWAY
/// with PROTOCOL_ERROR.
pub const INVALID_PREFACE: &[u8] = b"\0\0\0\x04\0\0\0\0\0\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\x01";

/// Serves a connection until it is closed.
pub async fn serve<H: RequestHandler>(
    worker: &Rc<Worker<H>>,
    stream: Stream,
    read_ahead: BytesMut,
    connection: Rc<ClientConnection>,
    monitor: Rc<ConnectionMonitor>,
) {
    let mut io = Http2Io {
        stream,
        input: read_ahead,
        shared: SharedSession::new(monitor),
    };
    let served = poll_fn(|cx| poll_turn(worker, &connection, &mut io, cx)).await;
    match served {
        Ok(()) => io.close().await,
        Err(error) => {
            tracing::debug!(client = %connection.client.peer, %error, "HTTP/2 connection failed");
        }
    }
}

/// Reads and writes. Ready when the session is closed and its output is sent.
///
/// A stream that adds output wakes this task, which then runs after all others that are ready. So
/// their responses are written together.
fn poll_turn<H: RequestHandler>(
    worker: &Rc<Worker<H>>,
    connection: &Rc<ClientConnection>,
    io: &mut Http2Io,
    cx: &mut Context<'_>,
) -> Poll<std::io::Result<()>> {
    let shared = Rc::clone(&io.shared);
    shared.session.borrow_mut().set_writer(None);
    if shared.monitor.must_close() {
        shared.session.borrow_mut().close(ErrorCode::NoError, "");
    }
    let may_have_input = poll_requests(worker, connection, io, cx)?.is_ready();
    close_if_due(&mut shared.session.borrow_mut(), &shared.monitor);
    let sent = io.poll_send(cx)?;
    let mut session = shared.session.borrow_mut();
    if session.stage() == CloseStage::Closed {
        return sent.map(Ok);
    }
    session.take_turns();
    let can_read = may_have_input && !session.is_congested();
    let can_write = sent.is_ready() && !session.output().is_empty();
    if can_read || can_write {
        cx.waker().wake_by_ref();
    } else {
        session.set_writer(Some(&*cx));
    }
    Poll::Pending
}

/// Processes input, and starts an exchange for each request. Ready if it stops for another reason
/// than having to wait for input.
fn poll_requests<H: RequestHandler>(
    worker: &Rc<Worker<H>>,
    connection: &Rc<ClientConnection>,
    io: &mut Http2Io,
    cx: &mut Context<'_>,
) -> Poll<std::io::Result<()>> {
    let (mut reads, mut streams) = (0, 0);
    while reads < READS_PER_TURN && streams < STREAMS_PER_TURN {
        let received = {
            let mut session = io.shared.session.borrow_mut();
            if session.stage() == CloseStage::Closed || session.is_congested() {
                break;
            }
            session.receive(&mut io.input)
        };
        match received {
            Ok(Some(new)) => {
                streams += 1;
                exchange::start(worker, connection, io.shared.open(new.id), new.has_body);
            }
            Ok(None) => {
                reads += 1;
                if ready!(io.stream.poll_fill(cx, &mut io.input))? == 0 {
                    io.shared.session.borrow_mut().abort();
                }
            }
            Err(error) => {
                let reason = match error.code {
                    ErrorCode::EnhanceYourCalm => "HTTP/2 abuse",
                    _ => "HTTP/2 protocol error",
                };
                worker
                    .handler
                    .rejected(connection.client.peer, reason, &error);
            }
        }
    }
    Poll::Ready(Ok(()))
}

/// Closes a connection in stages if the worker drains, or if it is used up or idle for too long.
fn close_if_due(session: &mut Http2Session, monitor: &ConnectionMonitor) {
    let limits = &monitor.shared().limits;
    let (is_idle, requests) = (session.is_idle(), session.counters.opened);
    let idle_timeout = match requests {
        0 => limits.header_timeout,
        _ => limits.keepalive_timeout,
    };
    if session.stage() == CloseStage::Serving
        && (monitor.shared().draining()
            || requests >= limits.keepalive_requests.max(1)
            || session.counters.is_worn_out(limits.streams)
            || is_idle && monitor.is_expired(Direction::Read, idle_timeout))
    {
        let (cancelled, errors) = (session.counters.cancelled, session.counters.stream_errors);
        tracing::debug!(
            requests,
            cancelled,
            errors,
            is_idle,
            "asking an HTTP/2 client to leave"
        );
        monitor.moved(Direction::Read);
        session.leave();
    }
    let is_unconfirmed = session.stage() == CloseStage::Leaving
        && is_idle
        && monitor.is_expired(Direction::Read, limits.drain_grace);
    if is_unconfirmed || session.is_finished() {
        session.close(ErrorCode::NoError, "");
    }
}
