//! Passes one checked request to actix-web's dispatcher, and takes its response.
//!
//! A dispatcher that reads a socket itself decodes thousands of pipelined requests at once, keeps
//! 128 KiB of unfinished headers, and never shrinks its buffers. So each request gets a dispatcher
//! of its own, which reads nothing but that request's headers.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use troop_http::Version;
use troop_http::request_head::RequestHead;
use troop_http::syntax::same;
use troop_plugin::Exchange;
use troop_proxy::handler::{ClientConnection, ExchangeEnd, RequestHandler};
use troop_proxy::server::http1::HIGH_WATER;
use troop_proxy::server::http1::io::Http1Io;
use troop_proxy::server::http1::service::{CheckedRequest, ServiceOutcome};

use crate::worker::WebWorker;

/// The headers that would make the dispatcher read a body or manage the connection.
pub const HIDDEN_HEADERS: [&str; 5] = [
    "connection",
    "content-length",
    "expect",
    "transfer-encoding",
    "upgrade",
];

/// Whose `App` gets the requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AppOwner {
    /// The `App` has nothing but the proxy, so Troop may serve what actix-web rejects.
    Node,
    /// No request may bypass the middleware, which can also change it.
    Application,
}

/// How far a request has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Parsing,
    /// actix-web has rejected the request, and Troop will serve it.
    Declined,
    Handling,
    /// The dispatcher has the whole response.
    Encoded,
    /// The connection's output has the whole response.
    Written,
    /// The connection has gone on without this request.
    Over,
}

/// The state of one request, which its dispatcher and its handlers share.
pub struct Gate {
    pub worker: Rc<WebWorker>,
    pub client: Rc<ClientConnection>,
    pub io: Rc<RefCell<Http1Io>>,
    pub head: RequestHead,
    pub owner: AppOwner,
    /// The request as Troop has parsed it, until somebody takes it.
    pub parsed: Cell<Option<Box<Exchange>>>,
    /// The exchange of the proxy, between its last chunk and its log phase.
    ended: Cell<Option<(Box<Exchange>, ExchangeEnd)>>,
    progress: Cell<Progress>,
    keep_alive: Cell<bool>,
    /// Whether the response has the status 101.
    is_switched: Cell<bool>,
    /// Whether a handler reads everything that follows the request, as it does for a WebSocket.
    is_read_by_handler: Cell<bool>,
    /// Whether the output takes nothing until it is empty, which is when it reuses its memory.
    is_blocked: Cell<bool>,
}

impl Gate {
    /// Returns the stream for the request's dispatcher.
    pub fn open(worker: Rc<WebWorker>, owner: AppOwner, request: CheckedRequest) -> GateStream {
        let unread = visible_head(&request.text, request.exchange.request.version);
        let gate = Rc::new(Self {
            worker,
            client: request.client,
            io: request.io,
            head: request.head,
            owner,
            parsed: Cell::new(Some(request.exchange)),
            ended: Cell::new(None),
            progress: Cell::new(Progress::Parsing),
            keep_alive: Cell::new(request.may_keep_alive),
            is_switched: Cell::new(false),
            is_read_by_handler: Cell::new(false),
            is_blocked: Cell::new(false),
        });
        GateStream { gate, unread }
    }

    /// Notes that actix-web has accepted the request.
    pub fn begin_request(&self) {
        self.progress.set(Progress::Handling);
    }

    /// Notes that the response starts. Returns whether another request may follow it.
    pub fn start_response(&self) -> bool {
        let mut io = self.io.borrow_mut();
        io.start_response();

        let is_draining = self.worker.engine().draining() || io.monitor.shared().draining();
        self.keep_alive.get() && io.is_reusable() && !is_draining
    }

    /// Notes what the headers of the response say about the connection.
    pub fn announce(&self, keep_alive: bool, is_switched: bool) {
        self.keep_alive.set(keep_alive);
        self.is_switched.set(is_switched);
    }

    /// Notes that the dispatcher has dropped the response's body.
    pub fn end_response(&self) {
        if self.progress.get() == Progress::Handling {
            self.progress.set(Progress::Encoded);
        }
    }

    /// Keeps the proxy's exchange until its response has been sent.
    pub fn end_exchange(&self, exchange: Box<Exchange>, end: ExchangeEnd) {
        let unsent = match self.progress.get() {
            Progress::Over => Some((exchange, end)),
            _ => self.ended.replace(Some((exchange, end))),
        };

        // A middleware has kept a response for too long, or has called the proxy again.
        if let Some((exchange, end)) = unsent {
            self.worker.engine().finish(exchange, end);
        }
    }

    /// Reads what follows the request, for a handler's WebSocket.
    pub fn poll_frames(&self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.progress.get() == Progress::Over {
            return Poll::Ready(None);
        }
        self.is_read_by_handler.set(true);
        self.keep_alive.set(false);

        let io = &mut *self.io.borrow_mut();
        if io.input.is_empty() && !matches!(ready!(io.poll_fill(cx)), Ok(1..)) {
            // The connection's task takes over, and notices the end too.
            self.is_read_by_handler.set(false);
            io.monitor.wake();
            return Poll::Ready(None);
        }
        Poll::Ready(Some(io.input.split().freeze()))
    }

    /// Polls `dispatcher` and sends what it writes, until the response is complete or has failed.
    /// Returns whether it is complete.
    pub async fn run(&self, mut dispatcher: Pin<&mut impl Future>) -> bool {
        let mut has_client_left = false;
        poll_fn(|cx| {
            loop {
                let has_ended = dispatcher.as_mut().poll(cx).is_ready();
                if let Progress::Written | Progress::Declined = self.progress.get() {
                    return Poll::Ready(self.progress.get() == Progress::Written);
                }

                let io = &mut *self.io.borrow_mut();
                match io.poll_send(cx) {
                    _ if has_ended => return Poll::Ready(false),
                    Poll::Pending => {
                        self.is_blocked.set(true);
                        return Poll::Pending;
                    }
                    Poll::Ready(Err(_)) => return Poll::Ready(false),
                    Poll::Ready(Ok(())) if self.is_blocked.take() => {}
                    Poll::Ready(Ok(())) if has_client_left => return Poll::Ready(false),
                    // One more poll sends a request that only waits for its batch of writes.
                    Poll::Ready(Ok(())) if self.is_disconnected(io, cx) => has_client_left = true,
                    Poll::Ready(Ok(())) => return Poll::Pending,
                }
            }
        })
        .await
    }

    fn is_disconnected(&self, io: &mut Http1Io, cx: &mut Context<'_>) -> bool {
        if self.is_read_by_handler.get() {
            io.monitor.must_close()
        } else {
            io.poll_disconnected(cx)
        }
    }

    /// Ends the request, after its dispatcher has been dropped.
    pub fn close(&self, is_complete: bool) -> ServiceOutcome {
        let progress = self.progress.replace(Progress::Over);
        if let (Progress::Declined, Some(exchange)) = (progress, self.parsed.take()) {
            return ServiceOutcome::Declined(exchange);
        }

        // A middleware may have replaced the response that would have opened the tunnel.
        let mut exchange = self.ended.take();
        if let Some((exchange, _)) = &mut exchange
            && !self.is_switched.get()
        {
            exchange.response.tunnel = None;
        }
        ServiceOutcome::Served {
            exchange,
            is_complete,
            keep_alive: self.keep_alive.get(),
        }
    }
}

/// The valid head in `text`, without [`HIDDEN_HEADERS`].
fn visible_head(text: &[u8], version: Version) -> Bytes {
    // Otherwise, actix-web would reject a POST of HTTP/1.0, and never announce keep-alive.
    let end: &[u8] = match version {
        Version::Http10 => b"Connection: keep-alive\r\nContent-Length: 0\r\n\r\n",
        _ => b"\r\n",
    };
    let is_hidden = |line: &[u8]| {
        let has_name =
            |name: &[u8]| line.get(name.len()) == Some(&b':') && same(&line[..name.len()], name);
        HIDDEN_HEADERS.iter().any(|name| has_name(name.as_bytes()))
    };

    let mut visible = Vec::with_capacity(text.len() + end.len());
    let mut start = 0;
    for line_end in memchr::memchr_iter(b'\n', &text[..text.len() - 2]) {
        let line = &text[std::mem::replace(&mut start, line_end + 1)..=line_end];
        if !is_hidden(line) {
            visible.extend_from_slice(line);
        }
    }
    visible.extend_from_slice(end);
    visible.into()
}

/// What the dispatcher takes for a socket. [`Gate::run`] polls it again whenever it can go on, so
/// this needs no waker.
pub struct GateStream {
    pub gate: Rc<Gate>,
    unread: Bytes,
}

impl AsyncRead for GateStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            // This frees the memory.
            self.unread = Bytes::new();
            return Poll::Pending;
        }

        let length = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for GateStream {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let gate = &self.gate;
        let is_rejection = matches!(gate.progress.get(), Progress::Parsing | Progress::Declined);
        if is_rejection && gate.owner == AppOwner::Node {
            gate.progress.set(Progress::Declined);
            return Poll::Pending;
        }

        let output = &mut gate.io.borrow_mut().output;
        let length = buf.len().min(HIGH_WATER.saturating_sub(output.len()));
        if length == 0 || gate.is_blocked.get() {
            gate.is_blocked.set(true);
            return Poll::Pending;
        }
        output.write(|out| out.extend_from_slice(&buf[..length]));
        Poll::Ready(Ok(length))
    }

    /// The dispatcher calls this whenever it has written all that it has.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.gate.progress.get() == Progress::Encoded {
            self.gate.progress.set(Progress::Written);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
