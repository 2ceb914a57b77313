//! Copies data in both directions after a protocol switch (RFC 9110, section 7.8).
//!
//! Tracks the boundaries of WebSocket frames, so that the gateway can send a Close frame between
//! them when the node stops.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Buf;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use troop_http::Tunnel;
use troop_plugin::Exchange;
use troop_plugin::exchange::hooks::NO_TIMEOUT;

use crate::handler::ExchangeEnd;
use crate::server::http1::frames::WebSocketFrames;
use crate::server::http1::io::Http1Io;
use crate::server::worker::Direction;

/// A Close frame with status 1001, "going away" (RFC 6455, section 7.4.1).
pub const GOING_AWAY: [u8; 4] = [0x88, 2, 0x03, 0xe9];
/// Timeout for the client's and the service's closing handshake (RFC 6455, section 7.1.1).
pub const CLOSING_HANDSHAKE: Duration = Duration::from_secs(5);

/// How long a tunnel may be silent: the read timeout that a plugin has set, or that of the service.
pub fn idle_timeout(x: &Exchange) -> Duration {
    let of_service = x.service.as_ref().and_then(|service| service.read_timeout);
    let of_service = Duration::from_millis(of_service.unwrap_or(60_000));

    // Deadlines take the place of the timeout, but they end with the handshake.
    let has_deadlines = x.hooks.as_ref().is_some_and(|set| set.deadlines.is_some());
    match x.upstream.options.as_ref().and_then(|set| set.timeouts) {
        Some([_, _, read]) if read != NO_TIMEOUT || !has_deadlines => read,
        _ => of_service,
    }
}

/// Copies data in both directions until both sides have closed the connection, one fails, or
/// nothing was sent for `idle`. Once one side has closed a WebSocket, the other one only gets
/// [`CLOSING_HANDSHAKE`]. It may never react, and the request would keep its place in all limits.
pub async fn run(
    io: &Rc<RefCell<Http1Io>>,
    mut tunnel: Box<dyn Tunnel>,
    idle: Duration,
    websocket: bool,
) -> ExchangeEnd {
    if poll_fn(|cx| io.borrow_mut().poll_send(cx)).await.is_err() {
        return ExchangeEnd::ClientGone;
    }
    let closing = RefCell::new(WebSocketClose {
        websocket,
        ..WebSocketClose::default()
    });
    let mut client = TunnelClient {
        io,
        closing: &closing,
    };
    let mut copy = pin!(tokio::io::copy_bidirectional(&mut client, &mut tunnel));
    poll_fn(|cx| {
        if let Poll::Ready(result) = copy.as_mut().poll(cx) {
            return Poll::Ready(if result.is_ok() {
                ExchangeEnd::Complete
            } else {
                ExchangeEnd::ClientGone
            });
        }
        // copying may have completed a frame
        closing.borrow_mut().poll(&mut io.borrow_mut(), cx);
        let io = io.borrow();
        let closed = closing.borrow().close_is_sent()
            && io.monitor.is_expired(Direction::Write, CLOSING_HANDSHAKE);
        let idle = if websocket && closing.borrow().is_half_closed {
            idle.min(CLOSING_HANDSHAKE)
        } else {
            idle
        };
        if closed || io.monitor.is_expired(Direction::Read, idle) {
            Poll::Ready(ExchangeEnd::Complete)
        } else {
            Poll::Pending
        }
    })
    .await
}

/// The state of both directions and of the gateway's own Close frame.
#[derive(Default)]
struct WebSocketClose {
    websocket: bool,
    to_client: WebSocketFrames,
    from_client: WebSocketFrames,
    /// Number of bytes of [`GOING_AWAY`] that were sent.
    close_bytes_sent: usize,
    /// Whether the client or the service has closed its side of the connection.
    is_half_closed: bool,
}

impl WebSocketClose {
    /// Notes that one side has closed the connection, and restarts the idle timeout.
    fn note_half_close(&mut self, io: &Http1Io) {
        if !std::mem::replace(&mut self.is_half_closed, true) {
            io.monitor.moved(Direction::Read);
        }
    }

    /// Whether the gateway's Close frame can be sent now.
    fn close_is_due(&self, io: &Http1Io) -> bool {
        self.websocket
            && io.monitor.shared().closing()
            && self.to_client.is_between()
            && !self.to_client.has_closed()
    }

    fn close_is_sent(&self) -> bool {
        self.close_bytes_sent == GOING_AWAY.len()
    }

    /// Sends the gateway's Close frame when the node stops, between two frames. The client's Close
    /// frame, which acknowledges it, is forwarded and closes the service's side.
    fn poll(&mut self, io: &mut Http1Io, cx: &mut Context<'_>) {
        if self.close_is_sent() || !self.close_is_due(io) {
            return;
        }
        while let Some(rest @ [_, ..]) = GOING_AWAY.get(self.close_bytes_sent..) {
            match Pin::new(&mut io.stream).poll_write(cx, rest) {
                Poll::Ready(Ok(n @ 1..)) => self.close_bytes_sent += n,
                // if the connection is closed, reading will report it
                _ => return,
            }
        }
        let _ = Pin::new(&mut io.stream).poll_flush(cx);
        io.monitor.moved(Direction::Write);
    }
}

/// The client's side, including data that was already read. Data in either direction resets the
/// idle timeout.
struct TunnelClient<'a> {
    io: &'a Rc<RefCell<Http1Io>>,
    closing: &'a RefCell<WebSocketClose>,
}

impl AsyncRead for TunnelClient<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let io = &mut *self.io.borrow_mut();
        let closing = &mut *self.closing.borrow_mut();
        if closing.close_is_sent() && closing.from_client.has_closed() {
            // nothing may follow a Close frame
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let result = if io.input.is_empty() {
            Pin::new(&mut io.stream).poll_read(cx, buf)
        } else {
            let n = io.input.len().min(buf.remaining());
            buf.put_slice(&io.input[..n]);
            io.input.advance(n);
            Poll::Ready(Ok(()))
        };
        let read = &buf.filled()[before..];
        if !read.is_empty() {
            io.received += read.len() as u64;
            io.monitor.moved(Direction::Read);
            if closing.websocket {
                closing.from_client.pass(read);
            }
        } else if result.is_ready() {
            closing.note_half_close(io);
        }
        result
    }
}

impl AsyncWrite for TunnelClient<'_> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let io = &mut *self.io.borrow_mut();
        let closing = &mut *self.closing.borrow_mut();
        if closing.close_is_due(io) {
            closing.poll(io, cx);
            // drop the service's data after the gateway's Close frame
            return Poll::Ready(Ok(buf.len()));
        }
        let buf = match closing.websocket && io.monitor.shared().closing() {
            true => &buf[..closing.to_client.rest_of_frame(buf)],
            false => buf,
        };
        let result = Pin::new(&mut io.stream).poll_write(cx, buf);
        if let Poll::Ready(Ok(n)) = result {
            io.sent += n as u64;
            io.monitor.moved(Direction::Read);
            if closing.websocket {
                closing.to_client.pass(&buf[..n]);
            }
        }
        result
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io.borrow_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let io = &mut *self.io.borrow_mut();
        self.closing.borrow_mut().note_half_close(io);
        Pin::new(&mut io.stream).poll_shutdown(cx)
    }
}
