//! A message body: empty, complete in memory, or a stream of chunks.

use std::future::poll_fn;
use std::net::IpAddr;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use crate::buffers::{BODY_MEMORY, Need, Reservation};

/// Minimum average rate of bodies that a plugin waits for, in bytes per second, after
/// [`BodySource::timeout`].
const MIN_RATE: u64 = 4096;

/// The body of a request or a response.
#[derive(Default)]
pub enum Body {
    #[default]
    Empty,
    /// The whole body.
    Bytes(Bytes),
    /// Chunks as they arrive.
    Stream(Box<dyn BodySource>),
}

/// A body that arrives in chunks. Dropping it before its end aborts the message and closes the
/// connection.
pub trait BodySource {
    /// The next chunk, which is never empty; `None` at the end.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>>;

    /// The remaining length, if there is a Content-Length.
    fn length(&self) -> Option<u64>;

    /// Trailer fields. They are only available after the last chunk.
    fn trailers(&mut self) -> Option<crate::Headers> {
        None
    }

    /// Time without a chunk after which the source gives up.
    fn timeout(&self) -> Duration {
        Duration::from_secs(60)
    }

    /// Turns off [`BodySource::timeout`], as the reader has its own.
    fn allow_idle(&mut self) {}

    /// Called instead of `poll_chunk` while the reader can't take another chunk. Does the work
    /// that must go on meanwhile. A source that wraps another passes the call on.
    fn read_ahead(&mut self, _: &mut Context<'_>) {}

    /// Another source of the remaining chunks, if all of them have already arrived.
    fn try_clone(&self) -> Option<Box<dyn BodySource>> {
        None
    }
}

/// Why a body could not be read completely.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// Invalid framing, such as a malformed chunk.
    #[error("malformed body: {0}")]
    Malformed(&'static str),
    /// The connection was closed before the end of the body.
    #[error("connection closed while reading the body")]
    Incomplete,
    /// No data arrived before the timeout.
    #[error("timed out reading the body")]
    Timeout,
    /// The body exceeds this limit, in bytes.
    #[error("body larger than {0} bytes")]
    TooLarge(usize),
    /// Too much memory is used by other bodies.
    #[error("no memory left for bodies (request_buffer_memory)")]
    NoMemory,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl Body {
    /// Passes each chunk to `change` while the body is sent, and finally an empty one with `true`.
    /// The changed chunks are sent. Their total length is unknown, so HTTP/1.1 uses chunked
    /// encoding. Trailers are dropped. An empty body stays empty.
    pub fn filter(&mut self, change: impl FnMut(&mut Bytes, bool) + 'static) {
        if self.is_empty() {
            return;
        }
        let body = Some(std::mem::take(self));
        *self = Self::Stream(Box::new(FilteredBody { body, change }));
    }

    /// Marks the length as unknown, unless the body is empty.
    pub fn forget_length(&mut self) {
        if !self.is_empty() {
            *self = Self::Stream(Box::new(UnsizedBody(std::mem::take(self))));
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Bytes(bytes) => bytes.is_empty(),
            Self::Stream(_) => false,
        }
    }

    /// The length, if it is known.
    #[inline]
    pub fn length(&self) -> Option<u64> {
        match self {
            Self::Empty => Some(0),
            Self::Bytes(bytes) => Some(bytes.len() as u64),
            Self::Stream(source) => source.length(),
        }
    }

    /// The next chunk; `None` at the end.
    #[inline]
    pub fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        match self {
            Self::Empty => Poll::Ready(None),
            Self::Bytes(bytes) => {
                let bytes = std::mem::take(bytes);
                *self = Self::Empty;
                Poll::Ready((!bytes.is_empty()).then_some(Ok(bytes)))
            }
            Self::Stream(source) => source.poll_chunk(cx),
        }
    }

    /// Takes the trailer fields. They are only available after the last chunk.
    pub fn trailers(&mut self) -> Option<crate::Headers> {
        match self {
            Self::Stream(source) => source.trailers(),
            Self::Empty | Self::Bytes(_) => None,
        }
    }

    /// See [`BodySource::allow_idle`].
    pub fn allow_idle(&mut self) {
        if let Self::Stream(source) = self {
            source.allow_idle();
        }
    }

    /// See [`BodySource::read_ahead`].
    pub fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if let Self::Stream(source) = self {
            source.read_ahead(cx);
        }
    }

    /// A copy, unless parts of the body have yet to arrive.
    #[inline]
    pub fn try_clone(&self) -> Option<Self> {
        match self {
            Self::Empty => Some(Self::Empty),
            Self::Bytes(bytes) => Some(Self::Bytes(bytes.clone())),
            Self::Stream(source) => source.try_clone().map(Self::Stream),
        }
    }

    /// Puts back bytes that were read from the body.
    pub fn unread(&mut self, first: Bytes) {
        *self = match std::mem::take(self) {
            Self::Empty => first.into(),
            Self::Bytes(rest) => Self::Bytes([first, rest].concat().into()),
            Self::Stream(rest) => Self::Stream(Box::new(PrefixedBody { first, rest })),
        };
    }

    /// Reads the whole body into memory and keeps it as [`Body::Bytes`]. Fails if it has more than
    /// `limit` bytes, or if it has waited in vain for memory.
    pub async fn collect(&mut self, limit: usize) -> Result<Bytes, BodyError> {
        match self {
            Self::Empty => return Ok(Bytes::new()),
            Self::Bytes(bytes) if bytes.len() > limit => return Err(BodyError::TooLarge(limit)),
            Self::Bytes(bytes) => return Ok(bytes.clone()),
            Self::Stream(source) if source.length().is_some_and(|n| n > limit as u64) => {
                return Err(BodyError::TooLarge(limit));
            }
            Self::Stream(_) => {}
        }

        let max_size = self.length().map_or(limit, |length| length as usize);
        let mut whole = BytesMut::new();
        let mut memory = Reservation::new(&BODY_MEMORY);
        while let Some(chunk) = poll_fn(|cx| self.poll_chunk(cx)).await {
            let chunk = chunk?;
            let size = whole.len() + chunk.len();
            if size > limit {
                return Err(BodyError::TooLarge(limit));
            }
            if !memory.grow_or_wait(size, max_size).await {
                return Err(BodyError::NoMemory);
            }
            whole.extend_from_slice(&chunk);
        }

        memory.shrink_to(whole.capacity());
        let whole = memory.hold(whole.freeze());
        *self = Self::Bytes(whole.clone());
        Ok(whole)
    }
}

impl Body {
    fn timeout(&self) -> Duration {
        match self {
            Self::Empty | Self::Bytes(_) => Duration::MAX,
            Self::Stream(source) => source.timeout(),
        }
    }

    /// Makes the body fail once it exceeds `limit` bytes.
    pub fn limit(&mut self, limit: u64) {
        if let Self::Stream(_) = self {
            let body = std::mem::take(self);
            *self = Self::Stream(Box::new(LimitedBody {
                body,
                left: Some(limit),
                limit,
            }));
        }
    }

    /// Reads the body into memory. If it is larger than `limit`, or there is no memory for a body
    /// that could be streamed, the rest is still streamed. The memory counts toward the share of
    /// `client`.
    pub async fn buffer(
        &mut self,
        limit: usize,
        need: Need,
        client: Option<IpAddr>,
    ) -> Result<(), BodyError> {
        self.buffer_with_trailers(limit, need, client).await?;
        Ok(())
    }

    /// Like [`Body::buffer`]. Returns the trailers if the body was read to its end.
    pub async fn buffer_with_trailers(
        &mut self,
        limit: usize,
        need: Need,
        client: Option<IpAddr>,
    ) -> Result<Option<crate::Headers>, BodyError> {
        let started = (need == Need::Required).then(Instant::now);
        self.read_up_to(limit, need, client, started).await
    }

    /// Like [`Body::buffer_with_trailers`], for a response that a plugin requires. Unlike a client,
    /// an upstream may send as slowly as its own timeout allows.
    pub async fn buffer_response(
        &mut self,
        limit: usize,
    ) -> Result<Option<crate::Headers>, BodyError> {
        self.read_up_to(limit, Need::Required, None, None).await
    }

    /// With `started`, the body must arrive at [`MIN_RATE`] since then.
    async fn read_up_to(
        &mut self,
        limit: usize,
        need: Need,
        client: Option<IpAddr>,
        started: Option<Instant>,
    ) -> Result<Option<crate::Headers>, BodyError> {
        let Self::Stream(source) = self else {
            return Ok(None);
        };
        if source.length().is_some_and(|n| n > limit as u64) {
            return Ok(None);
        }
        let max_size = source.length().map_or(limit, |length| length as usize);
        let mut read = BytesMut::new();
        let mut memory = Reservation::for_client(&BODY_MEMORY, client);
        while read.len() <= limit {
            match poll_fn(|cx| source.poll_chunk(cx)).await {
                Some(Ok(chunk)) => read.extend_from_slice(&chunk),
                Some(Err(error)) => return Err(error),
                None => {
                    let trailers = source.trailers();
                    memory.shrink_to(read.capacity());
                    *self = memory.hold(read.freeze()).into();
                    return Ok(trailers);
                }
            }
            if need == Need::Optional {
                if !memory.grow_instead_of_file(read.len()) {
                    break;
                }
            } else if !memory.grow_or_wait(read.len(), max_size).await {
                return Err(BodyError::NoMemory);
            }
            // a client that sends a byte now and then would occupy the memory forever
            if let Some(started) = started {
                let earned = Duration::from_secs(read.len() as u64 / MIN_RATE) + memory.waited();
                if started.elapsed() > source.timeout().saturating_add(earned) {
                    return Err(BodyError::Timeout);
                }
            }
        }
        self.unread(memory.hold(read.freeze()));
        Ok(None)
    }
}

/// A body that fails once it exceeds the limit, and from then on.
struct LimitedBody {
    body: Body,
    /// `None` if it has exceeded the limit.
    left: Option<u64>,
    limit: u64,
}

impl BodySource for LimitedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        if let Some(left) = self.left {
            let polled = self.body.poll_chunk(cx);
            let Poll::Ready(Some(Ok(chunk))) = &polled else {
                return polled;
            };
            self.left = left.checked_sub(chunk.len() as u64);
            if self.left.is_some() {
                return polled;
            }
        }
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        Poll::Ready(Some(Err(BodyError::TooLarge(limit))))
    }

    fn length(&self) -> Option<u64> {
        self.body.length()
    }

    fn timeout(&self) -> Duration {
        self.body.timeout()
    }

    fn trailers(&mut self) -> Option<crate::Headers> {
        self.body.trailers()
    }

    fn allow_idle(&mut self) {
        self.body.allow_idle();
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.body.read_ahead(cx);
    }
}

/// A stream whose first bytes were already read.
struct PrefixedBody {
    first: Bytes,
    rest: Box<dyn BodySource>,
}

impl BodySource for PrefixedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        if self.first.is_empty() {
            self.rest.poll_chunk(cx)
        } else {
            Poll::Ready(Some(Ok(std::mem::take(&mut self.first))))
        }
    }

    fn length(&self) -> Option<u64> {
        self.rest.length().map(|n| n + self.first.len() as u64)
    }

    fn timeout(&self) -> Duration {
        self.rest.timeout()
    }

    fn trailers(&mut self) -> Option<crate::Headers> {
        self.rest.trailers()
    }

    fn allow_idle(&mut self) {
        self.rest.allow_idle();
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.rest.read_ahead(cx);
    }
}

/// See [`Body::filter`].
struct FilteredBody<F> {
    /// `None` after its last chunk.
    body: Option<Body>,
    change: F,
}

impl<F: FnMut(&mut Bytes, bool)> BodySource for FilteredBody<F> {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        loop {
            let Some(body) = &mut self.body else {
                return Poll::Ready(None);
            };
            let (mut chunk, last) = match body.poll_chunk(cx) {
                Poll::Ready(Some(Ok(chunk))) => (chunk, false),
                Poll::Ready(None) => (Bytes::new(), true),
                other => return other,
            };
            (self.change)(&mut chunk, last);
            if last {
                self.body = None;
            }
            if !chunk.is_empty() {
                return Poll::Ready(Some(Ok(chunk)));
            }
        }
    }

    fn length(&self) -> Option<u64> {
        None
    }

    fn timeout(&self) -> Duration {
        self.body
            .as_ref()
            .map_or(Duration::from_secs(60), Body::timeout)
    }

    fn allow_idle(&mut self) {
        if let Some(body) = &mut self.body {
            body.allow_idle();
        }
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if let Some(body) = &mut self.body {
            body.read_ahead(cx);
        }
    }
}

/// A body whose length is unknown because a filter will change it.
struct UnsizedBody(Body);

impl BodySource for UnsizedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        self.0.poll_chunk(cx)
    }

    fn timeout(&self) -> Duration {
        self.0.timeout()
    }

    fn length(&self) -> Option<u64> {
        None
    }

    fn trailers(&mut self) -> Option<crate::Headers> {
        self.0.trailers()
    }

    fn allow_idle(&mut self) {
        self.0.allow_idle();
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.0.read_ahead(cx);
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        if bytes.is_empty() {
            Self::Empty
        } else {
            Self::Bytes(bytes)
        }
    }
}

impl std::fmt::Debug for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Empty => f.write_str("Empty"),
            Self::Bytes(bytes) => write!(f, "Bytes({})", bytes.len()),
            Self::Stream(source) => write!(f, "Stream({:?})", source.length()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn read(body: &mut Body) -> Vec<Bytes> {
        let mut cx = Context::from_waker(Waker::noop());
        let mut chunks = Vec::new();
        while let Poll::Ready(Some(chunk)) = body.poll_chunk(&mut cx) {
            chunks.push(chunk.expect("a chunk"));
        }
        chunks
    }

    #[test]
    fn a_filter_changes_chunks_and_adds_a_last_one() {
        let mut body = Body::from(Bytes::from("hello"));
        body.filter(|chunk, last| {
            *chunk = match last {
                true => "!".into(),
                false => chunk.to_ascii_uppercase().into(),
            }
        });
        assert_eq!(body.length(), None);
        assert_eq!(read(&mut body), ["HELLO", "!"]);
        assert!(read(&mut body).is_empty());
    }

    #[test]
    fn a_filter_can_remove_the_whole_body() {
        let mut body = Body::from(Bytes::from("hello"));
        body.filter(|chunk, _| chunk.clear());
        assert!(read(&mut body).is_empty());
        let mut empty = Body::Empty;
        empty.filter(|chunk, _| *chunk = "x".into());
        assert!(empty.is_empty());
    }
}
