//! Translates responses for actix-web.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::Shutdown;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker, ready};

use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::{ConnectionType, StatusCode};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use troop_base::clock;
use troop_http::syntax::{same, trim};
use troop_http::{Body, Framing, Response};
use troop_proxy::handler::{ExchangeEnd, RequestHandler};
use troop_proxy::server::http1::response_head::{self, ResponseContext};

use crate::connection::ConnectionState;
use crate::exchange::ActiveExchange;

/// The most that is handed to actix-web at once, in bytes. The send timeout applies to each piece.
pub const MAX_PIECE: usize = 16 * 1024;

/// The status and headers of a response. The builtin server's code writes them, so that both
/// servers remove the same headers and choose the same framing.
pub struct ResponseHead {
    text: Bytes,
    status: StatusCode,
    pub framing: Framing,
    pub keep_alive: bool,
}

impl ResponseHead {
    pub fn new(response: &Response, context: &ResponseContext, buffer: &mut Vec<u8>) -> Self {
        buffer.clear();
        let written = response_head::write(buffer, response, context);
        Self {
            text: Bytes::copy_from_slice(buffer),
            status: StatusCode::from_u16(response.status).unwrap_or(StatusCode::BAD_GATEWAY),
            framing: written.framing,
            keep_alive: written.keep_alive,
        }
    }

    /// The size with HTTP/1, in bytes.
    pub fn size(&self) -> u64 {
        self.text.len() as u64
    }

    /// The length of the body that follows, if it is announced.
    pub fn length(&self) -> Option<u64> {
        match self.framing {
            Framing::Length(length) => Some(length),
            Framing::None | Framing::Chunked | Framing::UntilClose => None,
        }
    }

    pub fn into_response(
        self,
        names: &mut HeaderNames,
        body: impl MessageBody + 'static,
    ) -> HttpResponse {
        let mut response = HttpResponse::with_body(self.status, BoxBody::new(body));
        let head = response.head_mut();
        head.set_camel_case_headers(true);
        head.no_chunking(self.framing != Framing::Chunked);
        if self.status == StatusCode::SWITCHING_PROTOCOLS {
            head.set_connection_type(ConnectionType::Upgrade);
        } else if !self.keep_alive {
            head.set_connection_type(ConnectionType::Close);
        }

        for (position, line) in header_lines(&self.text).enumerate() {
            let header = names.split(position, line).and_then(|(name, value)| {
                let value = HeaderValue::from_maybe_shared(self.text.slice_ref(trim(value)));
                Some((name, value.ok()?))
            });
            let Some((name, value)) = header else {
                let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
                let name = name.escape_ascii();
                tracing::warn!(%name, "response header dropped: actix-web can't represent it");
                continue;
            };

            // actix-web writes these itself, except for the length of a body that isn't sent.
            let is_written = name == header::CONNECTION
                || name == header::TRANSFER_ENCODING
                || (self.framing != Framing::None && name == header::CONTENT_LENGTH);
            if !is_written {
                head.headers.append(name, value);
            }
        }
        response
    }
}

/// The lines between the status line and the empty line.
fn header_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut line_ends = memchr::memchr_iter(b'\n', text);
    let mut start = line_ends.next().map_or(0, |end| end + 1);
    line_ends
        .map(move |end| &text[std::mem::replace(&mut start, end + 1)..end - 1])
        .take_while(|line| !line.is_empty())
}

/// The names in a worker's latest responses, by position. Most responses repeat them, and parsing
/// a name that isn't a standard one needs an allocation.
#[derive(Default)]
pub struct HeaderNames([Option<HeaderName>; 32]);

impl HeaderNames {
    /// Splits a line at its colon. Returns `None` if the name is invalid.
    fn split<'a>(&mut self, position: usize, line: &'a [u8]) -> Option<(HeaderName, &'a [u8])> {
        let slot = self.0.get_mut(position);
        if let Some(Some(known)) = slot.as_deref()
            && let Some((name, [b':', value @ ..])) = line.split_at_checked(known.as_str().len())
            && same(name, known.as_str().as_bytes())
        {
            return Some((known.clone(), value));
        }

        let colon = memchr::memchr(b':', line)?;
        let name = HeaderName::from_bytes(&line[..colon]).ok()?;
        if let Some(slot) = slot {
            *slot = Some(name.clone());
        }
        Some((name, &line[colon + 1..]))
    }
}

/// Why a response ends early. actix-web then closes the connection or resets the stream.
#[derive(Debug, thiserror::Error)]
#[error("the response is incomplete")]
pub struct IncompleteResponse;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Reading,
    /// The whole body has been read from its source.
    Read,
    /// The source has failed. actix-web would discard what it hasn't written yet, so it gets a
    /// chance to write before it learns of that.
    Failing,
    Failed,
}

/// The body of a response, which passes each chunk through the body filters.
pub struct ResponseBody {
    /// This is declared before the exchange, so that the upstream is released before the log phase.
    source: Option<Rc<StreamedBody>>,
    exchange: ActiveExchange,
    size: BodySize,
    framing: Framing,
    /// Whether the chunks are the data of a WebSocket, which no filter sees.
    is_tunnel: bool,
    /// The part of the Content-Length that has yet to be read.
    left: Option<u64>,
    /// What has been filtered, but not handed to actix-web.
    unsent: Bytes,
    progress: Progress,
    /// Whether actix-web has a piece, and hasn't asked for the next one.
    is_sending: bool,
    /// Whether the client got all announced bytes while the source had yet to end.
    was_delivered_early: bool,
    /// Ends the body when the connection is cut. With HTTP/2, actix-web wouldn't drop the body, and
    /// with HTTP/1, it would close the connection as it does after a complete one.
    closed: Option<LocalBoxFuture<'static, ()>>,
}

impl ResponseBody {
    /// Takes the body of the exchange's response.
    pub fn new(mut exchange: ActiveExchange, head: &ResponseHead) -> Self {
        let body = std::mem::take(&mut exchange.get().response.body);
        let (body, size) = match head.framing {
            Framing::None if head.status == StatusCode::NO_CONTENT => (Body::Empty, BodySize::None),
            // actix-web only keeps a Content-Length that it didn't compute if the body is a stream.
            Framing::None => (Body::Empty, BodySize::Stream),
            Framing::Length(length) => (body, BodySize::Sized(length)),
            Framing::Chunked | Framing::UntilClose => (body, BodySize::Stream),
        };

        if head.framing == Framing::UntilClose {
            exchange.client.reset_on_close(true);
        }

        let mut this = Self::with_body(exchange, body, size, head.framing);
        this.left = head.length();
        if this.unsent.is_empty() && (this.source.is_none() || size == BodySize::Sized(0)) {
            // actix-web may not poll an empty body at all.
            this.exchange.end = ExchangeEnd::Complete;
        }
        this
    }

    /// Sends the frames of a WebSocket.
    pub fn tunnel(exchange: ActiveExchange, frames: Body) -> Self {
        let mut this = Self::with_body(exchange, frames, BodySize::Stream, Framing::UntilClose);
        this.is_tunnel = true;
        // Either side may end a WebSocket by closing its connection.
        this.exchange.end = ExchangeEnd::Complete;
        this
    }

    fn with_body(exchange: ActiveExchange, body: Body, size: BodySize, framing: Framing) -> Self {
        let (source, unsent, progress) = match body {
            Body::Empty => (None, Bytes::new(), Progress::Read),
            Body::Bytes(bytes) => (None, bytes, Progress::Read),
            Body::Stream(_) => (
                Some(StreamedBody::start(body)),
                Bytes::new(),
                Progress::Reading,
            ),
        };
        let is_cut = source.is_some() && (exchange.is_http2 || framing == Framing::UntilClose);
        let connection = exchange.client.supervised().filter(|_| is_cut);
        let closed = connection.map(|it| Box::pin(it.reaches(ConnectionState::Closed)) as _);

        Self {
            source,
            exchange,
            size,
            framing,
            is_tunnel: false,
            left: None,
            unsent,
            progress,
            is_sending: false,
            was_delivered_early: false,
            closed,
        }
    }

    fn poll_piece(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, IncompleteResponse>>> {
        self.set_sending(false);

        // An empty chunk would end a chunked body.
        while self.unsent.is_empty() {
            match self.progress {
                Progress::Reading => {
                    let polled = self.poll_source(cx);
                    if polled.is_pending() && self.left == Some(0) {
                        self.deliver_early();
                    }
                    if let Err(end) = ready!(polled) {
                        if self.is_tunnel {
                            // A reset could destroy the Close frame.
                            self.progress = Progress::Read;
                            continue;
                        }
                        self.exchange.end = end;
                        self.progress = Progress::Failing;
                    }
                }
                Progress::Read => {
                    self.exchange.end = ExchangeEnd::Complete;
                    return Poll::Ready(None);
                }
                Progress::Failing => {
                    self.progress = Progress::Failed;
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Progress::Failed => return Poll::Ready(Some(Err(IncompleteResponse))),
            }
        }

        let piece = self.unsent.split_to(self.unsent.len().min(MAX_PIECE));
        self.exchange.get().size.response_body += piece.len() as u64;
        self.set_sending(true);
        Poll::Ready(Some(Ok(piece)))
    }

    /// Reads and filters the next chunk, and puts it into `unsent`.
    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ExchangeEnd>> {
        if let Some(closed) = &mut self.closed
            && closed.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(ExchangeEnd::ClientGone));
        }

        let source = self.source.as_ref().expect("only a stream is read");
        let (mut chunk, is_last) = {
            let mut body = source.body.borrow_mut();
            match ready!(body.poll_chunk(cx)) {
                Some(Ok(chunk)) => (chunk, body.length() == Some(0)),
                None => (Bytes::new(), true),
                Some(Err(error)) => {
                    tracing::debug!(%error, "response truncated");
                    return Poll::Ready(Err(ExchangeEnd::after(&error)));
                }
            }
        };

        if !self.is_tunnel {
            let worker = Rc::clone(self.exchange.client.worker());
            let x = self.exchange.get();
            worker.engine().filter(x, &mut chunk, is_last);
            if x.failed_body_filter.is_some() {
                return Poll::Ready(Err(ExchangeEnd::Truncated));
            }
        }

        if let Some(left) = &mut self.left {
            // Excess data would be taken for the next response.
            chunk.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= chunk.len() as u64;
        }
        self.unsent = chunk;
        if is_last && self.left.is_some_and(|left| left > 0) {
            return Poll::Ready(Err(ExchangeEnd::UpstreamGone));
        }
        if is_last {
            self.progress = Progress::Read;
        }
        Poll::Ready(Ok(()))
    }

    /// Notes that the client gets all announced bytes, although their source has yet to end.
    fn deliver_early(&mut self) {
        if !std::mem::replace(&mut self.was_delivered_early, true)
            && !self.exchange.is_http2
            && let Some(connection) = self.exchange.client.supervised()
        {
            connection.complete_response();
        }
    }

    fn set_sending(&mut self, is_sending: bool) {
        if std::mem::replace(&mut self.is_sending, is_sending) == is_sending {
            return;
        }

        match self.exchange.client.supervised() {
            Some(connection) if is_sending => connection.begin_send(),
            Some(connection) => connection.end_send(),
            None => {}
        }
        if let Some(source) = &self.source {
            source.set_blocked(is_sending && self.progress == Progress::Reading);
        }
    }
}

impl MessageBody for ResponseBody {
    type Error = IncompleteResponse;

    fn size(&self) -> BodySize {
        self.size
    }

    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let this = self.get_mut();
        if this.source.is_none() {
            return this.poll_piece(cx);
        }
        clock::hold(|| this.poll_piece(cx))
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.set_sending(false);
        if self.exchange.is_http2 {
            return;
        }

        let ends_with_close =
            self.framing == Framing::UntilClose && self.exchange.end == ExchangeEnd::Complete;
        if ends_with_close {
            self.exchange.client.reset_on_close(false);
        }

        let Some(connection) = self.exchange.client.supervised() else {
            return;
        };
        if !self.was_delivered_early {
            connection.complete_response();
        }
        if ends_with_close {
            // Otherwise, actix-web would wait for the client, which is waiting for the end.
            connection.shut_down(Shutdown::Read);
        }
    }
}

/// A body that goes on reading from its upstream while the client is slow, as `response_buffering`
/// needs. actix-web doesn't poll a body during that time, so a task of its own does.
struct StreamedBody {
    body: RefCell<Body>,
    is_blocked: Cell<bool>,
    reader: Cell<Option<Waker>>,
}

impl StreamedBody {
    fn start(body: Body) -> Rc<Self> {
        let streamed = Rc::new(Self {
            body: RefCell::new(body),
            is_blocked: Cell::new(false),
            reader: Cell::new(None),
        });
        actix_rt::spawn(Self::read_ahead(Rc::downgrade(&streamed)));
        streamed
    }

    fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.set(is_blocked);
        if is_blocked && let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    async fn read_ahead(streamed: Weak<Self>) {
        poll_fn(|cx| {
            let Some(streamed) = streamed.upgrade() else {
                return Poll::Ready(());
            };
            streamed.reader.set(Some(cx.waker().clone()));
            if streamed.is_blocked.get() {
                streamed.body.borrow_mut().read_ahead(cx);
            }
            Poll::Pending
        })
        .await;
    }
}

impl Drop for StreamedBody {
    fn drop(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}
