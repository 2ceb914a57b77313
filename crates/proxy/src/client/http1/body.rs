//! The body of an upstream's response.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use troop_base::clock;
use troop_http::response_head::ResponseHead;
use troop_http::{Body, BodyError, BodySource, ChunkedDecoder, Framing, Headers, Response};
use troop_snapshot::Timeouts;

use crate::buffers;
use crate::client::http1::connection::{ConnectionRef, UpstreamConnection};
use crate::client::{SLOW_CLIENT, SendOptions, UpstreamClient};
use crate::handler::HeldUpByClient;

/// Sets the body of `response`: in memory if it has arrived completely, or else a stream. An unused
/// connection returns to the pool.
pub(super) fn attach(
    client: &Rc<UpstreamClient>,
    owned: ConnectionRef,
    head: ResponseHead,
    options: &SendOptions,
    response: &mut Response,
) {
    if response.status == 101 {
        response.tunnel = Some(Box::new(into_inner(owned).into_tunnel()));
        response.body = Body::Empty;
        return;
    }
    let mut connection = owned.borrow_mut();
    connection.idle_timeout = head.idle_timeout;
    let mut remaining = RemainingBody::of(head.framing);
    if let RemainingBody::Length(n) = remaining
        && connection.input.len() as u64 >= n
    {
        response.body = Body::Bytes(buffers::take_bytes(&mut connection.input, n as usize));
        remaining = RemainingBody::Nothing;
    } else if let RemainingBody::Nothing = remaining {
        response.body = Body::Empty;
    }
    if let RemainingBody::Nothing = remaining
        && connection.is_sent()
    {
        if head.keep_alive && connection.input.is_empty() {
            drop(connection);
            client.pool.put(owned);
        }
        return;
    }
    if let RemainingBody::Nothing = remaining {
        // The response is complete before the request: the rest of the request is dropped and the
        // connection closed.
        return;
    }
    let timeouts = options.body_timeouts();
    connection.set_timeout(timeouts.read);
    drop(connection);
    response.body = Body::Stream(Box::new(UpstreamBody {
        client: Rc::clone(client),
        connection: Some(into_inner(owned)),
        remaining,
        keep_alive: head.keep_alive,
        timeouts,
        trailers: None,
        passed_on: None,
        held_up: Duration::ZERO,
    }));
}

fn into_inner(connection: ConnectionRef) -> UpstreamConnection {
    let connection = Rc::into_inner(connection).expect("other references are weak");
    connection.into_inner()
}

/// The remaining body.
enum RemainingBody {
    Nothing,
    Length(u64),
    Chunked(ChunkedDecoder),
    UntilClose,
}

impl RemainingBody {
    fn of(framing: Framing) -> Self {
        match framing {
            Framing::None | Framing::Length(0) => Self::Nothing,
            Framing::Length(n) => Self::Length(n),
            Framing::Chunked => Self::Chunked(ChunkedDecoder::tolerant()),
            Framing::UntilClose => Self::UntilClose,
        }
    }
}

struct UpstreamBody {
    client: Rc<UpstreamClient>,
    connection: Option<UpstreamConnection>,
    remaining: RemainingBody,
    keep_alive: bool,
    timeouts: Timeouts,
    trailers: Option<Headers>,
    /// When the last chunk was passed on, until the next one is requested.
    passed_on: Option<Instant>,
    /// For how long the body wasn't read, because the client wasn't ready for more.
    held_up: Duration,
}

impl UpstreamBody {
    /// The next chunk from the buffer; `None` if more data must be read.
    fn next_buffered(&mut self) -> Option<Result<Option<Bytes>, BodyError>> {
        let input = &mut self.connection.as_mut()?.input;
        match &mut self.remaining {
            RemainingBody::Nothing => Some(Ok(None)),
            _ if input.is_empty() => None,
            RemainingBody::UntilClose => Some(Ok(Some(input.split().freeze()))),
            RemainingBody::Length(n) => {
                let take = (*n).min(input.len() as u64);
                *n -= take;
                if *n == 0 {
                    self.remaining = RemainingBody::Nothing;
                }
                Some(Ok(Some(input.split_to(take as usize).freeze())))
            }
            RemainingBody::Chunked(decoder) => match decoder.decode(input) {
                Err(what) => Some(Err(BodyError::Malformed(what))),
                Ok(Some(chunk)) => Some(Ok(Some(chunk))),
                Ok(None) if decoder.is_finished() => {
                    self.trailers = decoder.take_trailers();
                    self.remaining = RemainingBody::Nothing;
                    Some(Ok(None))
                }
                Ok(None) => None,
            },
        }
    }

    /// The body is complete: the connection can be reused.
    fn release(&mut self) {
        if let Some(connection) = self.connection.take()
            && self.keep_alive
            && connection.is_sent()
            && connection.input.is_empty()
        {
            self.client.pool.put(Rc::new(RefCell::new(connection)));
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let Some(connection) = &mut self.connection else {
            return Poll::Ready(None);
        };
        if !connection.is_sent() && connection.poll_upload(cx, &self.timeouts).is_err() {
            // the client has aborted its request and will not read the response
            self.connection = None;
            return Poll::Ready(Some(Err(BodyError::Incomplete)));
        }
        loop {
            match self.next_buffered() {
                Some(Ok(Some(chunk))) => {
                    if let RemainingBody::Nothing = self.remaining {
                        self.release();
                    }
                    return Poll::Ready(Some(Ok(chunk)));
                }
                Some(Ok(None)) => {
                    self.release();
                    return Poll::Ready(None);
                }
                Some(Err(error)) => {
                    self.connection = None;
                    return Poll::Ready(Some(Err(error)));
                }
                None => {}
            }
            let Some(connection) = &mut self.connection else {
                return Poll::Ready(None);
            };
            let filled = connection.poll_fill(cx).map(|filled| match filled {
                // many servers close a TLS connection without `close_notify`
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
                filled => filled,
            });
            match filled {
                Poll::Ready(Ok(0)) if matches!(self.remaining, RemainingBody::UntilClose) => {
                    self.connection = None;
                    return Poll::Ready(None);
                }
                Poll::Ready(Ok(0)) => {
                    self.connection = None;
                    return Poll::Ready(Some(Err(BodyError::Incomplete)));
                }
                Poll::Ready(Ok(_)) => connection.set_timeout(self.timeouts.read),
                Poll::Ready(Err(error)) => {
                    self.connection = None;
                    return Poll::Ready(Some(Err(error.into())));
                }
                Poll::Pending if connection.poll_expired(cx, self.timeouts.read) => {
                    self.connection = None;
                    return Poll::Ready(Some(Err(BodyError::Timeout)));
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

impl BodySource for UpstreamBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let is_uploading = self.connection.as_ref().is_some_and(|open| !open.is_sent());
        let now = clock::now();
        if let Some(passed_on) = self.passed_on.take() {
            self.held_up += now.saturating_duration_since(passed_on);
        }
        let polled = self.poll_next(cx);
        self.passed_on = polled.is_ready().then_some(now);
        let is_held_up = is_uploading || self.held_up >= SLOW_CLIENT;
        let has_length = matches!(self.remaining, RemainingBody::Length(_));
        polled.map_err(|error| match error {
            // only a stream may be idle
            BodyError::Timeout if has_length && !is_held_up => BodyError::Incomplete,
            BodyError::Timeout => error,
            _ if is_held_up => HeldUpByClient.into(),
            _ => error,
        })
    }

    fn length(&self) -> Option<u64> {
        match self.remaining {
            RemainingBody::Nothing => Some(0),
            RemainingBody::Length(n) => Some(n),
            RemainingBody::Chunked(_) | RemainingBody::UntilClose => None,
        }
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.trailers.take()
    }
}
