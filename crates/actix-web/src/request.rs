//! Translates the requests of an application, which its middleware may have changed.
//!
//! The headers are written out as HTTP/1 again and given to Troop's own parser. That way, the same
//! code checks limits, framing, targets and hosts for both servers.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{ErrorKind, Write};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use actix_web::dev::{Payload, RequestHead as ActixHead};
use actix_web::error::PayloadError;
use actix_web::http::{Version as ActixVersion, header};
use bytes::Bytes;
use futures_util::StreamExt;
use troop_http::request_head::{self, HeadLimits, RequestHead};
use troop_http::{Body, BodyError, BodySource, Framing, HttpError, Request, Version};
use troop_proxy::deadline::Deadline;

/// Reads the request line and headers into `request`, and leaves their text in `text`.
pub fn read_head(
    head: &ActixHead,
    limits: &HeadLimits,
    text: &mut Vec<u8>,
    request: &mut Request,
) -> Result<RequestHead, HttpError> {
    text.clear();
    write_request_line(head, text);
    if head.version != ActixVersion::HTTP_2 {
        write_http1_headers(head, text);
        return request_head::parse(text, limits, request);
    }

    write_http2_headers(head, text);
    let target = head.uri.path_and_query().map_or("/", |it| it.as_str());
    if !target.starts_with('/') && target != "*" {
        return Err(HttpError::bad_request("malformed request target"));
    }

    // As with the builtin server, a single field may use the whole size limit.
    let limits = HeadLimits {
        line: limits.size,
        ..*limits
    };
    let parsed = request_head::parse(text, &limits, request)?;
    request.version = Version::Http2;
    Ok(parsed)
}

fn write_request_line(head: &ActixHead, text: &mut Vec<u8>) {
    text.extend_from_slice(head.method.as_str().as_bytes());
    text.push(b' ');

    let is_absolute = head.version != ActixVersion::HTTP_2 && head.uri.authority().is_some();
    match head.uri.path_and_query() {
        Some(target) if !is_absolute => text.extend_from_slice(target.as_str().as_bytes()),
        _ => write!(text, "{}", head.uri).expect("a Vec can always be written to"),
    }

    text.extend_from_slice(match head.version {
        ActixVersion::HTTP_10 => b" HTTP/1.0\r\n",
        _ => b" HTTP/1.1\r\n",
    });
}

/// actix-web has lost the order and the case of names. They get the usual ones: Host comes first,
/// and each word starts with a capital letter.
fn write_http1_headers(head: &ActixHead, text: &mut Vec<u8>) {
    for host in head.headers.get_all(header::HOST) {
        write_header(b"Host", host.as_bytes(), text);
    }

    for (name, value) in head
        .headers
        .iter()
        .filter(|(name, _)| *name != header::HOST)
    {
        let (start, name) = (text.len(), name.as_str().as_bytes());
        write_header(name, value.as_bytes(), text);

        let mut starts_word = true;
        for byte in &mut text[start..start + name.len()] {
            if starts_word {
                byte.make_ascii_uppercase();
            }
            starts_word = *byte == b'-';
        }
    }
    text.extend_from_slice(b"\r\n");
}

/// A Host that differs from `:authority` is written as a second one, which the parser rejects.
fn write_http2_headers(head: &ActixHead, text: &mut Vec<u8>) {
    let authority = head.uri.authority().map(|it| it.as_str().as_bytes());
    if let Some(authority) = authority {
        write_header(b"host", authority, text);
    }

    for (name, value) in &head.headers {
        let value = value.as_bytes();
        let is_authority =
            name == header::HOST && authority.is_some_and(|it| it.eq_ignore_ascii_case(value));
        if !is_authority && name != header::COOKIE {
            write_header(name.as_str().as_bytes(), value, text);
        }
    }

    // A client may split cookies into several fields, but upstreams expect one.
    let cookies = head.headers.get_all(header::COOKIE);
    let cookies: Vec<&[u8]> = cookies.map(|cookie| cookie.as_bytes()).collect();
    if !cookies.is_empty() {
        write_header(b"cookie", &cookies.join(&b"; "[..]), text);
    }
    text.extend_from_slice(b"\r\n");
}

/// The types of actix-web guarantee that neither name nor value contains a line break.
fn write_header(name: &[u8], value: &[u8], text: &mut Vec<u8>) {
    text.extend_from_slice(name);
    text.extend_from_slice(b": ");
    text.extend_from_slice(value);
    text.extend_from_slice(b"\r\n");
}

/// What a client sends after its headers: a body, or the frames of a WebSocket.
///
/// The exchange keeps it until the response is complete. If it were dropped earlier, actix-web
/// would read and discard a chunked body without any limit.
pub struct ClientData {
    payload: RefCell<Payload>,
    /// The number of bytes so far.
    pub received: Cell<u64>,
    /// Whether a body has been read to its end.
    pub is_read: Cell<bool>,
}

impl ClientData {
    /// Returns `None` if actix-web expects nothing after the headers.
    pub fn new(payload: Payload) -> Option<Rc<Self>> {
        (!matches!(payload, Payload::None)).then(|| {
            Rc::new(Self {
                payload: RefCell::new(payload),
                received: Cell::new(0),
                is_read: Cell::new(false),
            })
        })
    }

    /// The next chunk, which is never empty.
    pub fn poll_chunk(&self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        loop {
            match ready!(self.payload.borrow_mut().poll_next_unpin(cx)) {
                Some(Ok(chunk)) if chunk.is_empty() => {}
                Some(Ok(chunk)) => {
                    self.received.set(self.received.get() + chunk.len() as u64);
                    return Poll::Ready(Some(Ok(chunk)));
                }
                Some(Err(PayloadError::EncodingCorrupted | PayloadError::Overflow)) => {
                    return Poll::Ready(Some(Err(BodyError::Malformed("invalid framing"))));
                }
                Some(Err(PayloadError::Io(error))) if error.kind() == ErrorKind::TimedOut => {
                    return Poll::Ready(Some(Err(BodyError::Timeout)));
                }
                Some(Err(_)) => return Poll::Ready(Some(Err(BodyError::Incomplete))),
                None => return Poll::Ready(None),
            }
        }
    }

    /// Reads and drops the rest of a body, up to `limit` bytes.
    pub async fn discard(&self, limit: u64) {
        let end = self.received.get().saturating_add(limit);
        while self.received.get() <= end {
            if !matches!(poll_fn(|cx| self.poll_chunk(cx)).await, Some(Ok(_))) {
                return;
            }
        }
    }
}

/// The body of a request: in memory if it has arrived with the headers, or else a stream.
pub async fn read_body(
    data: &Rc<ClientData>,
    framing: Framing,
    version: Version,
    timeout: Duration,
) -> Body {
    let left = match framing {
        Framing::Length(length) => Some(length),
        // With HTTP/2, a body needs no header that announces it.
        Framing::None if version != Version::Http2 => return Body::Empty,
        Framing::None | Framing::Chunked | Framing::UntilClose => None,
    };
    let mut source = RequestBody {
        data: Rc::clone(data),
        left,
        failure: None,
        is_broken: false,
        timeout,
        deadline: None,
        is_waiting: false,
        may_idle: false,
    };

    if version != Version::Http2 {
        // actix-web calls the service before it looks at the bytes behind the headers.
        yield_once().await;
    }
    match poll_fn(|cx| Poll::Ready(source.poll_data(cx))).await {
        Poll::Ready(None) => Body::Empty,
        Poll::Ready(Some(Ok(whole))) if data.is_read.get() => Body::Bytes(whole),
        Poll::Ready(Some(Ok(first))) => {
            let mut body = Body::Stream(Box::new(source));
            body.unread(first);
            body
        }
        Poll::Ready(Some(Err(error))) => {
            source.failure = Some(error);
            Body::Stream(Box::new(source))
        }
        Poll::Pending => Body::Stream(Box::new(source)),
    }
}

/// Unlike `yield_now` of Tokio, this continues as soon as actix-web polls the service again.
async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A body with Troop's timeout, which is checked against its Content-Length.
struct RequestBody {
    data: Rc<ClientData>,
    /// The remaining Content-Length.
    left: Option<u64>,
    /// An error that has yet to be reported.
    failure: Option<BodyError>,
    /// After an error, actix-web reports a normal end, which must not be taken for one.
    is_broken: bool,
    timeout: Duration,
    deadline: Option<Deadline>,
    /// Whether the deadline belongs to the current wait.
    is_waiting: bool,
    may_idle: bool,
}

impl RequestBody {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        if self.is_broken {
            let error = self.failure.take().unwrap_or(BodyError::Incomplete);
            return Poll::Ready(Some(Err(error)));
        }
        if self.data.is_read.get() {
            return Poll::Ready(None);
        }

        let next = match (ready!(self.data.poll_chunk(cx)), &mut self.left) {
            // With `Upgrade: websocket`, actix-web ignores the length and passes everything on.
            (Some(Ok(chunk)), Some(left)) if chunk.len() as u64 > *left => {
                Some(Err(BodyError::Malformed("longer than its Content-Length")))
            }
            (Some(Ok(chunk)), Some(left)) => {
                *left -= chunk.len() as u64;
                Some(Ok(chunk))
            }
            (None, Some(_)) => Some(Err(BodyError::Incomplete)),
            (next, _) => next,
        };

        self.is_waiting = false;
        self.is_broken = matches!(next, Some(Err(_)));
        if next.is_none() || self.left == Some(0) {
            self.data.is_read.set(true);
        }
        Poll::Ready(next)
    }

    fn has_timed_out(&mut self, cx: &mut Context<'_>) -> bool {
        let timeout = self.timeout;
        let deadline = self.deadline.get_or_insert_with(|| Deadline::new(timeout));
        if !std::mem::replace(&mut self.is_waiting, true) {
            deadline.set(timeout);
        }
        deadline.poll_expired(cx)
    }
}

impl BodySource for RequestBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let polled = self.poll_data(cx);
        if polled.is_pending() && !self.may_idle && self.has_timed_out(cx) {
            self.is_broken = true;
            return Poll::Ready(Some(Err(BodyError::Timeout)));
        }
        polled
    }

    fn length(&self) -> Option<u64> {
        if self.data.is_read.get() {
            Some(0)
        } else {
            self.left
        }
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn allow_idle(&mut self) {
        self.may_idle = true;
    }
}
