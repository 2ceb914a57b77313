//! HTTP/1.1 and 1.0. Each connection is a task that processes one request after the other.

pub mod frames;
pub mod io;
pub mod output;
pub mod response_head;
pub mod service;
pub mod tunnel;

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use socket2::SockRef;
use tokio::io::AsyncWrite;
use troop_http::request_head::{self, HeadScan, RequestHead};
use troop_http::{Body, Framing, HttpError, Method, Request, Tunnel, Version, chunked};
use troop_plugin::exchange::{Delivery, ResponseSource};
use troop_plugin::{Exchange, Phases};

use crate::buffers::{self, MAX_COPIED, READ_BUFFER};
use crate::future::{boxed_in_place, out_of_line};
use crate::handler::{ClientConnection, ExchangeEnd, RejectedRequest, RequestHandler};
use crate::server::counters::{ConnectionPhase, TurnedAway};
use crate::server::lingering::Lingering;
use crate::server::worker::{ConnectionMonitor, Direction, WorkerState};
use crate::server::{Worker, http2};
use crate::socket::Stream;
use crate::write_batch;
use io::{Http1Io, RequestBody};
use response_head::{ResponseContext, ResponseFraming};

/// Output buffered for a slow client, in bytes. Above this, no more data is read from the source.
pub const HIGH_WATER: usize = 64 * 1024;
/// Maximum number of empty lines before a request line (RFC 9112, section 2.2).
const MAX_EMPTY_LINES: u8 = 4;

/// The result of reading headers.
enum ReadResult {
    Request(RequestHead, Box<Exchange>),
    Rejected(HttpError),
    /// The client closed the connection, or was idle for too long.
    End,
    /// The connection uses HTTP/2.
    Http2,
}

/// Serves a connection until it is closed. If it turns out to use HTTP/2 and `http2` allows that,
/// returns the connection and the data read so far.
pub async fn serve<H: RequestHandler>(
    worker: &Worker<H>,
    stream: Stream,
    connection: Rc<ClientConnection>,
    monitor: Rc<ConnectionMonitor>,
    http2: bool,
) -> Option<(Stream, BytesMut)> {
    let io = Rc::new(RefCell::new(Http1Io::new(stream, monitor)));
    let mut server = Http1Server {
        worker,
        io,
        connection,
        served: 0,
        truncated: false,
        may_send_more: false,
        is_turned_away: false,
    };
    if server.run(http2).await {
        let io = Rc::into_inner(server.io)
            .expect("no request was begun that could hold it")
            .into_inner();
        return Some((io.stream, io.input));
    }
    None
}

/// Responds to a rejected request and closes the connection.
pub async fn reject<H: RequestHandler>(
    worker: &Worker<H>,
    stream: Stream,
    rejection: HttpError,
    connection: Rc<ClientConnection>,
    monitor: Rc<ConnectionMonitor>,
) {
    let io = Rc::new(RefCell::new(Http1Io::new(stream, monitor)));
    let server = Http1Server {
        worker,
        io,
        connection,
        served: 0,
        truncated: false,
        may_send_more: false,
        is_turned_away: false,
    };
    server.reject(rejection).await;
    server.close().await;
}

struct Http1Server<'a, H> {
    worker: &'a Worker<H>,
    io: Rc<RefCell<Http1Io>>,
    connection: Rc<ClientConnection>,
    served: u64,
    /// The last response was incomplete, so the connection must be closed to tell the client.
    truncated: bool,
    /// The client hasn't said that its last request was the final one, and wasn't turned away.
    may_send_more: bool,
    /// The last request was rejected because other clients need the connection.
    is_turned_away: bool,
}

impl<H: RequestHandler> Http1Server<'_, H> {
    fn shared(&self) -> &Rc<WorkerState> {
        &self.worker.shared
    }

    /// Returns true if the connection uses HTTP/2.
    async fn run(&mut self, with_http2: bool) -> bool {
        let mut may_be_http2 = with_http2;
        loop {
            self.io.borrow().monitor.moved(Direction::Read);
            let mut reading = HeadReader {
                scan: HeadScan::default(),
                empty_lines: 0,
                has_just_deferred: self.io.borrow().is_deferred,
                http2: std::mem::take(&mut may_be_http2),
            };
            let goes_on = match poll_fn(|cx| self.poll_request(cx, &mut reading)).await {
                ReadResult::Request(head, exchange) => self.exchange(head, exchange).await,
                ReadResult::Rejected(_)
                    if with_http2
                        && self.served == 0
                        && request_head::is_foreign(&self.io.borrow().input) =>
                {
                    out_of_line(|| self.reject_protocol()).await;
                    false
                }
                ReadResult::Rejected(mut rejection) => {
                    if !with_http2 && self.io.borrow().input.starts_with(b"PRI * HTTP/2.0") {
                        rejection.reason = "HTTP/2 or gRPC on a port without the flag http2";
                    }
                    out_of_line(|| self.reject(rejection)).await;
                    false
                }
                ReadResult::End => return false,
                ReadResult::Http2 => return true,
            };
            if !goes_on {
                if !self.truncated {
                    out_of_line(|| self.close()).await;
                }
                return false;
            }
        }
    }

    /// Waits for the next request. The last response is sent before anything else happens.
    fn poll_request(&self, cx: &mut Context<'_>, reading: &mut HeadReader) -> Poll<ReadResult> {
        let io = &mut *self.io.borrow_mut();
        if std::mem::take(&mut reading.has_just_deferred) {
            return reading.wait(io);
        }
        match ready!(io.poll_deferred(cx)) {
            Ok(()) => reading.poll(cx, io, &*self.worker.handler),
            Err(_) => Poll::Ready(ReadResult::End),
        }
    }

    /// Serves one request. Returns whether another one may follow.
    async fn exchange(&mut self, head: RequestHead, mut exchange: Box<Exchange>) -> bool {
        self.served += 1;
        self.may_send_more = head.keep_alive;
        let original = OriginalRequest {
            version: exchange.request.version,
            head: exchange.request.method == Method::Head,
        };
        let worker = self.worker;
        match worker.http1_service.get() {
            None => self.take_body(&head, &mut exchange.request),
            Some(service) => {
                match out_of_line(|| self.delegate(&**service, head, exchange)).await {
                    ControlFlow::Break(goes_on) => return goes_on,
                    ControlFlow::Continue(declined) => exchange = declined,
                }
            }
        }

        self.worker.handler.begin(&mut exchange, &self.connection);
        let mut end = self.respond(&mut exchange).await;
        let mut keep_alive = false;
        if end == ExchangeEnd::Complete {
            self.note_turned_away(&exchange);
            let delivery = self.start_response(&original, &mut exchange);
            keep_alive = delivery.keep_alive;
            end = match (exchange.response.tunnel.take(), delivery.framing) {
                (Some(tunnel), Framing::None) if exchange.response.status == 101 => {
                    keep_alive = false;
                    out_of_line(|| self.relay(&exchange, tunnel)).await
                }
                (_, Framing::UntilClose) => {
                    out_of_line(|| self.send_body_until_close(&mut exchange)).await
                }
                (_, framing) => self.send_body(&mut exchange, framing).await,
            };
        }
        self.finish(exchange, end);
        let is_read = self.io.borrow().is_read();
        end == ExchangeEnd::Complete
            && keep_alive
            && (is_read || out_of_line(|| self.discard_body()).await)
    }

    #[inline(always)]
    fn note_turned_away(&mut self, exchange: &Exchange) {
        self.is_turned_away = TurnedAway::marks(exchange);
        if self.is_turned_away {
            // Its response may wait for a batch of writes. If the connection still counted as
            // busy, a burst of rejected requests would make other services fail too.
            self.io.borrow().monitor.enter(ConnectionPhase::Waiting);
            self.may_send_more = false;
        }
    }

    /// Sends the queued response, and then copies data in both directions.
    fn relay(
        &self,
        exchange: &Exchange,
        tunnel: Box<dyn Tunnel>,
    ) -> impl Future<Output = ExchangeEnd> {
        let protocol = exchange.response.headers.get("upgrade");
        let websocket = protocol.is_some_and(|to| to.eq_ignore_ascii_case(b"websocket"));
        tunnel::run(&self.io, tunnel, tunnel::idle_timeout(exchange), websocket)
    }

    /// Runs the log phase, with the sizes that were transferred.
    #[inline(always)]
    fn finish(&self, mut exchange: Box<Exchange>, end: ExchangeEnd) {
        {
            let io = self.io.borrow();
            exchange.size.request = io.received;
            let deferred = if io.is_deferred { io.output.len() } else { 0 };
            exchange.size.response = io.sent + deferred as u64;
        }
        self.worker.handler.finish(exchange, end);
    }

    /// Whether the client and the limit of requests allow another request.
    #[inline(always)]
    fn may_keep_alive(&self) -> bool {
        self.may_send_more && self.served < self.shared().limits.keepalive_requests
    }

    /// Consumes the headers and sets the request's body: in memory if it has arrived completely, or
    /// else a stream.
    #[inline(always)]
    fn take_body(&mut self, head: &RequestHead, request: &mut Request) {
        let mut io = self.io.borrow_mut();
        io.input.advance(head.len);
        io.begin(head.framing, head.expects_continue, head.len);
        request.body = match io.whole_body() {
            Some(bytes) => Body::Bytes(bytes),
            None if io.is_read() => Body::Empty,
            None => {
                drop(io);
                Body::Stream(Box::new(RequestBody::new(&self.io)))
            }
        };
    }

    async fn respond(&self, exchange: &mut Exchange) -> ExchangeEnd {
        // boxed, as idle connections and open streams would otherwise have room for it
        let mut respond =
            boxed_in_place(|| self.worker.handler.respond(exchange, &self.connection));
        poll_fn(|cx| {
            if respond.as_mut().poll(cx).is_ready() {
                return Poll::Ready(ExchangeEnd::Complete);
            }
            if self.io.borrow_mut().poll_disconnected(cx) {
                // a request that only waits for its batch of writes is still sent
                Poll::Ready(match respond.as_mut().poll(cx) {
                    Poll::Ready(()) => ExchangeEnd::Complete,
                    Poll::Pending => ExchangeEnd::ClientGone,
                })
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Queues the response's headers.
    fn start_response(
        &self,
        original: &OriginalRequest,
        exchange: &mut Exchange,
    ) -> ResponseFraming {
        let shared = self.shared();
        let mut io = self.io.borrow_mut();
        io.start_response();
        let keep_alive = self.may_keep_alive()
            && !self.worker.handler.draining()
            && !shared.draining()
            && io.is_reusable();
        let without_body =
            original.head || matches!(exchange.response.status, 100..=199 | 204 | 304);
        let handler = &self.worker.handler;
        handler.prepare_for_client(exchange, !without_body);
        let context = ResponseContext {
            version: original.version,
            head: original.head,
            keep_alive,
            from_gateway: exchange.source == ResponseSource::Gateway,
        };
        let delivery = io
            .output
            .write(|out| response_head::write(out, &exchange.response, &context));
        let length = match delivery.framing {
            Framing::Length(length) => Some(length),
            Framing::None | Framing::Chunked | Framing::UntilClose => None,
        };
        let chunked = delivery.framing == Framing::Chunked;
        exchange.delivery = Some(Delivery {
            length,
            chunked,
            keep_alive: delivery.keep_alive,
        });
        delivery
    }

    /// Sends a body that ends when the connection is closed. If the body is incomplete, the
    /// connection is reset, as the client would take a normal close for the end of the body.
    async fn send_body_until_close(&mut self, exchange: &mut Exchange) -> ExchangeEnd {
        self.reset_when_dropped(true);
        let end = self.send_body(exchange, Framing::UntilClose).await;
        if end == ExchangeEnd::Complete {
            self.reset_when_dropped(false);
        }
        self.truncated = end != ExchangeEnd::Complete;
        end
    }

    /// Sets whether the connection is reset, instead of closed normally, when it is dropped.
    fn reset_when_dropped(&self, reset: bool) {
        let io = self.io.borrow();
        // only fails if the connection is already closed
        let _ = SockRef::from(io.stream.tcp()).set_linger(reset.then_some(Duration::ZERO));
    }

    /// Sends the response's body. The queued headers are sent with its first bytes.
    async fn send_body(&self, exchange: &mut Exchange, framing: Framing) -> ExchangeEnd {
        let mut body = std::mem::take(&mut exchange.response.body);
        let at_hand = !matches!(body, Body::Stream(_));
        let mut sender = BodySender {
            framing,
            ended: at_hand || framing == Framing::None,
        };
        if let Body::Bytes(bytes) = &mut body
            && framing != Framing::None
        {
            exchange.size.response_body += bytes.len() as u64;
            sender.push(std::mem::take(bytes), &mut self.io.borrow_mut());
        }
        let is_small = at_hand && self.io.borrow().output.len() <= MAX_COPIED;
        let mut defers = false;
        // a connection that is cut isn't polled again
        if is_small && !self.shared().draining() {
            if self.may_defer(exchange) {
                defers = write_batch::should_wait();
            } else {
                buffers::release_if_empty(&mut self.io.borrow_mut().input);
                write_batch::join().await;
            }
        }
        poll_fn(|cx| {
            // not if the client has left or sent more
            if std::mem::take(&mut defers) && self.io.borrow_mut().poll_fill(cx).is_pending() {
                self.io.borrow_mut().is_deferred = true;
                write_batch::add(&self.io);
                return Poll::Ready(ExchangeEnd::Complete);
            }
            self.poll_send_body(cx, exchange, &mut body, &mut sender)
        })
        .await
    }

    /// Whether the exchange may end while its response waits in a batch of writes, as it would in
    /// the system's buffer. The connection must be idle next, and no log plugin may delay it.
    fn may_defer(&self, exchange: &Exchange) -> bool {
        let io = self.io.borrow();
        exchange.delivery.is_some_and(|sent| sent.keep_alive)
            && io.is_read()
            && io.input.is_empty()
            && !exchange.plugins.iter().any(|i| i.phases.has(Phases::LOG))
    }

    fn poll_send_body(
        &self,
        cx: &mut Context<'_>,
        exchange: &mut Exchange,
        body: &mut Body,
        sender: &mut BodySender,
    ) -> Poll<ExchangeEnd> {
        loop {
            let (mut broken, mut waiting) = (None, false);
            while !sender.ended && self.io.borrow().output.len() < HIGH_WATER {
                // nothing may be borrowed here: the body may read from the client's own body
                let (mut chunk, last) = match body.poll_chunk(cx) {
                    Poll::Ready(Some(Ok(chunk))) => (chunk, body.length() == Some(0)),
                    Poll::Ready(None) => (Bytes::new(), true),
                    Poll::Ready(Some(Err(error))) => {
                        tracing::debug!(%error, client = %self.connection.client.peer, "response \
                            truncated");
                        broken = Some(ExchangeEnd::after(&error));
                        break;
                    }
                    Poll::Pending => {
                        waiting = true;
                        break;
                    }
                };
                self.worker.handler.filter(exchange, &mut chunk, last);
                if exchange.failed_body_filter.is_some() {
                    broken = Some(ExchangeEnd::Truncated);
                    break;
                }
                exchange.size.response_body += chunk.len() as u64;
                let io = &mut self.io.borrow_mut();
                sender.push(chunk, io);
                if last {
                    sender.finish(io);
                }
            }
            let mut io = self.io.borrow_mut();
            match io.poll_send(cx) {
                Poll::Ready(Err(_)) => return Poll::Ready(ExchangeEnd::ClientGone),
                Poll::Ready(Ok(())) if broken.is_some() || sender.is_incomplete() => {
                    return Poll::Ready(broken.unwrap_or(ExchangeEnd::UpstreamGone));
                }
                Poll::Ready(Ok(())) if sender.ended => {
                    return Poll::Ready(ExchangeEnd::Complete);
                }
                Poll::Ready(Ok(())) if !waiting => {}
                Poll::Ready(Ok(())) if io.poll_disconnected(cx) => {
                    return Poll::Ready(ExchangeEnd::ClientGone);
                }
                Poll::Ready(Ok(())) => return Poll::Pending,
                Poll::Pending => {
                    drop(io);
                    if broken.is_none() && !sender.ended && !waiting {
                        body.read_ahead(cx);
                    }
                    return broken.map_or(Poll::Pending, Poll::Ready);
                }
            }
        }
    }

    /// Reads the rest of the request's body, so that the next request can be read. Returns false if
    /// this is impossible. The timeout is short, as the client already has its response and the
    /// connection counts towards the limit.
    async fn discard_body(&self) -> bool {
        let mut left = self.shared().limits.discarded;
        let rest = poll_fn(|cx| {
            loop {
                match self.io.borrow_mut().poll_body(cx) {
                    Poll::Ready(None) => return Poll::Ready(true),
                    Poll::Ready(Some(Ok(chunk))) if (chunk.len() as u64) <= left => {
                        left -= chunk.len() as u64
                    }
                    Poll::Ready(Some(_)) => return Poll::Ready(false),
                    Poll::Pending => return Poll::Pending,
                }
            }
        });
        tokio::time::timeout(self.shared().limits.lingering_timeout, rest)
            .await
            .unwrap_or(false)
    }

    /// Responds to what may have been meant as the preface of HTTP/2.
    async fn reject_protocol(&self) {
        let line = request_head::first_line(&self.io.borrow().input)
            .escape_ascii()
            .to_string();
        let (handler, peer) = (&self.worker.handler, self.connection.client.peer);
        handler.rejected(peer, "neither HTTP/1 nor HTTP/2", &line);
        self.io
            .borrow_mut()
            .output
            .write(|out| out.extend_from_slice(http2::INVALID_PREFACE));
        let _ = poll_fn(|cx| self.io.borrow_mut().poll_send(cx)).await;
    }

    /// Responds to an invalid request.
    async fn reject(&self, rejection: HttpError) {
        self.shared().stats.request();
        self.io.borrow().monitor.enter(ConnectionPhase::Writing);
        let mut response = {
            let io = self.io.borrow();
            let request = Request {
                headers: request_head::client_headers(&io.input),
                ..Request::default()
            };
            let rejected = RejectedRequest {
                rejection,
                line: request_head::first_line(&io.input),
                request: Some(&request),
            };
            self.worker.handler.reject(&rejected, &self.connection)
        };
        let body = match std::mem::take(&mut response.body) {
            Body::Bytes(bytes) => bytes,
            _ => Bytes::new(),
        };
        response.body = body.clone().into();
        let context = ResponseContext {
            version: Version::Http11,
            head: false,
            keep_alive: false,
            from_gateway: true,
        };
        {
            let mut io = self.io.borrow_mut();
            io.output
                .write(|out| response_head::write(out, &response, &context));
            io.output.push(body);
        }
        let _ = poll_fn(|cx| self.io.borrow_mut().poll_send(cx)).await;
    }

    /// Closes the connection. Continues to read for a while, as the system would otherwise reset
    /// the connection and the client might not receive the response.
    async fn close(&self) {
        let limits = &self.shared().limits;
        poll_fn(|cx| {
            let io = &mut *self.io.borrow_mut();
            match Pin::new(&mut io.stream).poll_shutdown(cx) {
                Poll::Pending
                    if !io
                        .monitor
                        .is_expired(Direction::Write, limits.lingering_timeout) =>
                {
                    Poll::Pending
                }
                _ => Poll::Ready(()),
            }
        })
        .await;

        let mut lingering = {
            let io = self.io.borrow();
            // may be closed if other clients need the connection
            io.monitor.enter(ConnectionPhase::Waiting);
            if self.is_turned_away {
                // The rest of its upload is only read for as long as nobody waits for room.
                io.monitor.offer_room();
            }
            let expects_more = self.may_send_more || !io.is_read() || !io.input.is_empty();
            Lingering::start(&io.monitor, expects_more)
        };
        poll_fn(|cx| {
            let io = &mut *self.io.borrow_mut();
            io.input.clear();
            let read = io.poll_fill(cx);
            lingering.poll(cx, &io.monitor, read)
        })
        .await;
    }
}

/// The parts of a request that its response depends on. The engine may change the request.
struct OriginalRequest {
    version: Version,
    head: bool,
}

/// A response body that is being sent.
struct BodySender {
    framing: Framing,
    /// The whole body is queued.
    ended: bool,
}

impl BodySender {
    fn push(&mut self, mut chunk: Bytes, io: &mut Http1Io) {
        if chunk.is_empty() {
            return;
        }
        match &mut self.framing {
            Framing::None => {}
            Framing::Length(left) => {
                // excess data would be taken for the next response
                chunk.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= chunk.len() as u64;
                io.output.push(chunk);
            }
            Framing::Chunked => {
                io.output.write(|out| chunked::write_size(out, chunk.len()));
                io.output.push(chunk);
                io.output.write(|out| out.extend_from_slice(b"\r\n"));
            }
            Framing::UntilClose => io.output.push(chunk),
        }
    }

    fn finish(&mut self, io: &mut Http1Io) {
        self.ended = true;
        if let Framing::Chunked = self.framing {
            io.output.write(|out| out.extend_from_slice(b"0\r\n\r\n"));
        }
    }

    /// Whether the body was shorter than announced.
    fn is_incomplete(&self) -> bool {
        self.ended && matches!(self.framing, Framing::Length(left) if left > 0)
    }
}

/// Reads the headers of the next request.
struct HeadReader {
    scan: HeadScan,
    empty_lines: u8,
    /// This poll has deferred a response, so the task already waits for the client.
    has_just_deferred: bool,
    /// Whether the connection may use HTTP/2.
    http2: bool,
}

impl HeadReader {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut Http1Io,
        handler: &impl RequestHandler,
    ) -> Poll<ReadResult> {
        loop {
            match self.read_head(io, handler) {
                Ok(None) => {}
                Ok(Some(next)) => return Poll::Ready(next),
                Err(rejection) => return Poll::Ready(ReadResult::Rejected(rejection)),
            }
            match io.poll_fill(cx) {
                Poll::Ready(Ok(0)) | Poll::Ready(Err(_)) => return Poll::Ready(ReadResult::End),
                Poll::Ready(Ok(_)) => {
                    if io.monitor.phase() == ConnectionPhase::Waiting {
                        // from now on, the timeout applies to the headers as a whole
                        io.monitor.moved(Direction::Read);
                        io.monitor.enter(ConnectionPhase::Reading);
                    }
                }
                Poll::Pending => return self.wait(io),
            }
        }
    }

    /// Determines what was received; `None` if more data is needed.
    fn read_head(
        &mut self,
        io: &mut Http1Io,
        handler: &impl RequestHandler,
    ) -> Result<Option<ReadResult>, HttpError> {
        while let [b'\r' | b'\n', ..] = io.input.as_ref() {
            match io.input.as_ref() {
                [b'\r'] => return Ok(None),
                [b'\r', b'\n', ..] if self.empty_lines < MAX_EMPTY_LINES => io.input.advance(2),
                _ => {
                    return Err(HttpError::bad_request("malformed request line"));
                }
            }
            self.empty_lines += 1;
        }
        if io.input.is_empty() {
            return Ok(None);
        }
        if self.http2 {
            let preface = &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..];
            let n = preface.len().min(io.input.len());
            if io.input[..n] == preface[..n] {
                return Ok((n == preface.len()).then_some(ReadResult::Http2));
            }
            self.http2 = false;
        }
        let limits = &io.monitor.shared().limits;
        // most requests without a body arrive in one piece
        let whole =
            self.scan.is_new() && io.input.len() <= READ_BUFFER && io.input.ends_with(b"\r\n\r\n");
        if !whole && !self.scan.is_complete(&io.input, &limits.head)? {
            return Ok(None);
        }
        let mut exchange = handler.empty();
        let head = request_head::parse(&io.input, &limits.head, &mut exchange.request)?;
        io.monitor.moved(Direction::Read);
        io.monitor.enter(ConnectionPhase::Writing);
        io.monitor.shared().stats.request();
        Ok(Some(ReadResult::Request(head, exchange)))
    }

    fn wait(&self, io: &mut Http1Io) -> Poll<ReadResult> {
        let idle = io.input.is_empty();
        if !idle {
            io.acknowledge();
        }
        let limits = &io.monitor.shared().limits;
        if idle && io.monitor.phase() == ConnectionPhase::Writing {
            io.monitor.enter(ConnectionPhase::Waiting);
            if io.monitor.shared().draining() {
                io.monitor.is_expired(Direction::Read, limits.drain_grace);
            }
        } else if !idle {
            io.monitor.enter(ConnectionPhase::Reading);
        }
        let limit = if io.monitor.phase() == ConnectionPhase::Waiting {
            limits.keepalive_timeout
        } else {
            limits.header_timeout
        };
        match io.monitor.is_expired(Direction::Read, limit) {
            false => Poll::Pending,
            true if idle || io.monitor.must_close() => Poll::Ready(ReadResult::End),
            true => Poll::Ready(ReadResult::Rejected(HttpError::new(
                408,
                "timed out reading the request headers",
            ))),
        }
    }
}
