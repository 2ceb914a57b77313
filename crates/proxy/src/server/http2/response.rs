//! Sends the response of a stream.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use troop_http::syntax::{same, trim};
use troop_http::{Body, Headers, HopByHop, Response};

use crate::deadline::Deadline;
use crate::handler::ExchangeEnd;
use crate::http2::frame::ErrorCode;
use crate::server::http2::stream::OpenStream;

const CONTENT_LENGTH: &[u8] = b"content-length";
/// Has the size of every status.
const ANY_STATUS: (&[u8], &[u8]) = (b":status", b"200");

/// The fields as HTTP/2 allows them (RFC 9113, section 8.2).
fn fields_of(headers: &Headers) -> impl Iterator<Item = (&[u8], &[u8])> {
    headers
        .iter()
        .filter(|(name, _)| matches!(HopByHop::of(name), None | Some(HopByHop::Trailer)))
        .map(|(name, value)| (name, trim(value)))
}

/// Resets the stream if these fields exceed the limit that the client has announced. It would
/// reject them, and might close the connection with all its other streams.
fn check_size<'a>(
    stream: &OpenStream,
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<(), ExchangeEnd> {
    let Some(limit) = stream.session().exceeded_limit(fields) else {
        return Ok(());
    };
    tracing::info!(
        limit,
        "response headers or trailers exceed the limit of an HTTP/2 client"
    );
    stream.session().reset(stream.id, ErrorCode::Internal);
    Err(ExchangeEnd::Truncated)
}

/// Whether a response is sent with its body. `is_head`: whether the request method was HEAD.
pub fn has_body(is_head: bool, status: u16) -> bool {
    !is_head && !matches!(status, 204 | 304)
}

/// The Content-Length to send.
fn content_length(response: &Response, sends_body: bool) -> Option<u64> {
    let announced = || {
        response
            .headers
            .get_str("content-length")?
            .parse::<u64>()
            .ok()
    };
    match &response.body {
        _ if response.status == 204 => None,
        Body::Stream(_) => announced(),
        // the length is the one that GET would return, if it is known
        Body::Empty if !sends_body => announced(),
        body if !sends_body => announced().or(body.length()),
        // gRPC clients would take a length for metadata of the server
        body if body.is_empty() && response.headers.contains("grpc-status") => None,
        body => body.length(),
    }
}

/// A response whose headers were sent.
pub struct ResponseSender<'a> {
    stream: &'a OpenStream,
    /// What follows the current chunk.
    body: Body,
    /// Remaining Content-Length.
    left: Option<u64>,
    deadline: Option<Deadline>,
}

impl<'a> ResponseSender<'a> {
    /// Sends the headers of a response, and takes its body. Fails if the stream was reset, or the
    /// status is informational or invalid.
    pub fn begin(
        stream: &'a OpenStream,
        response: &mut Response,
        is_head: bool,
    ) -> Result<Self, ExchangeEnd> {
        let status = response.status;
        let sends_body = has_body(is_head, status);
        let length = content_length(response, sends_body);
        let body = std::mem::take(&mut response.body);
        let body = if sends_body { body } else { Body::Empty };
        if !(200..1000).contains(&status) {
            stream.session().reset(stream.id, ErrorCode::Internal);
            return Err(ExchangeEnd::Truncated);
        }
        // like nginx, but only with HTTP/2: remove headers that describe a missing body
        let is_removed = |name: &[u8]| {
            same(name, CONTENT_LENGTH)
                || status == 204 && (same(name, b"content-type") || same(name, b"last-modified"))
        };
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(length.unwrap_or(0)).as_bytes();
        let fields = || {
            fields_of(&response.headers)
                .filter(|(name, _)| !is_removed(name))
                .chain(length.map(|_| (CONTENT_LENGTH, digits)))
        };
        check_size(stream, fields().chain([ANY_STATUS]))?;
        stream
            .session()
            .send_fields(stream.id, Some(status), fields(), body.is_empty())?;
        Ok(Self {
            stream,
            body,
            left: length,
            deadline: None,
        })
    }

    /// Sends the body. `filter` is called for each chunk of a streamed body, with whether it is the
    /// last. If it returns false, the stream is reset.
    pub async fn send_body(&mut self, filter: impl FnMut(&mut Bytes, bool) -> bool) -> ExchangeEnd {
        let sent = match &mut self.body {
            Body::Stream(_) => self.send_chunks(filter).await,
            Body::Bytes(bytes) if !bytes.is_empty() => {
                let chunk = std::mem::take(bytes);
                self.send_chunk(chunk, true).await
            }
            Body::Bytes(_) | Body::Empty => Ok(()),
        };
        let Err(end) = sent else {
            return ExchangeEnd::Complete;
        };
        if end != ExchangeEnd::ClientGone {
            // some clients drop what arrives together with a reset, so let that be written first
            tokio::task::yield_now().await;
            self.stream
                .session()
                .reset(self.stream.id, ErrorCode::Internal);
        }
        end
    }

    /// Sends a body while it arrives.
    async fn send_chunks(
        &mut self,
        mut filter: impl FnMut(&mut Bytes, bool) -> bool,
    ) -> Result<(), ExchangeEnd> {
        let stream = self.stream;
        loop {
            let polled = poll_fn(|cx| {
                if stream.session().poll_reset(stream.id, cx).is_ready() {
                    return Poll::Ready(None);
                }
                self.body.poll_chunk(cx).map(Some)
            })
            .await;
            let (mut chunk, last) = match polled.ok_or(ExchangeEnd::ClientGone)? {
                Some(Ok(chunk)) => (chunk, self.body.length() == Some(0)),
                Some(Err(error)) => return Err(ExchangeEnd::after(&error)),
                None => (Bytes::new(), true),
            };
            if !filter(&mut chunk, last) {
                return Err(ExchangeEnd::Truncated);
            }
            if let Some(left) = &mut self.left {
                // a body that is longer than announced is malformed
                chunk.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= chunk.len() as u64;
            }
            if last && self.left.is_some_and(|left| left > 0) {
                return Err(ExchangeEnd::UpstreamGone);
            }
            let trailers = if last { self.body.trailers() } else { None };
            self.send_chunk(chunk, last && trailers.is_none()).await?;
            if let Some(trailers) = &trailers {
                check_size(stream, fields_of(trailers))?;
                stream
                    .session()
                    .send_fields(stream.id, None, fields_of(trailers), true)?;
            }
            if last {
                return Ok(());
            }
        }
    }

    /// Sends a chunk within the client's flow-control window. Fails if the client has closed the
    /// stream or read nothing of it before the timeout.
    async fn send_chunk(&mut self, chunk: Bytes, last: bool) -> Result<(), ExchangeEnd> {
        let stream = self.stream;
        let mut unsent = stream.session().send_data(stream.id, chunk, last)?;
        while unsent > 0 {
            let limit = stream.limits().send_timeout;
            let deadline = self.deadline.get_or_insert_with(|| Deadline::new(limit));
            deadline.set(limit);
            let progress = poll_fn(|cx| {
                let polled = stream.session().poll_sent(stream.id, unsent, cx);
                if polled.is_pending() {
                    if deadline.poll_expired(cx) {
                        stream.session().reset(stream.id, ErrorCode::Cancel);
                        return Poll::Ready(Err(ExchangeEnd::ClientGone));
                    }
                    self.body.read_ahead(cx);
                }
                polled
            })
            .await;
            unsent = progress?;
        }
        Ok(())
    }
}
