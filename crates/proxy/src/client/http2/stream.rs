//! Sends the body of a request on its stream, and reads the response's headers.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Instant;

use troop_base::clock;
use troop_http::{Body, BodyError, Response};
use troop_snapshot::Timeouts;

use crate::client::http2::body::Http2Body;
use crate::client::http2::connection::StreamHandle;
use crate::client::http2::upload::Http2Upload;
use crate::client::{ResendableBody, SLOW_CLIENT, SendOptions, UpstreamError};
use crate::deadline::Deadline;
use crate::http2::session::StreamFailure;

/// How a gRPC call differs from other requests: either side may be silent while the other sends.
#[derive(Clone, Copy, Default)]
pub struct CallOptions {
    /// From `grpc-timeout`.
    pub deadline: Option<Instant>,
}

/// A stream with its upload, and the timeouts of both directions.
pub(super) struct UpstreamStream {
    pub handle: StreamHandle,
    pub upload: Http2Upload,
    pub call: Option<CallOptions>,
    timeouts: Timeouts,
    deadline: Option<Deadline>,
    /// Whether the timeout starts again with the next wait.
    pub has_moved: bool,
}

impl UpstreamStream {
    pub fn advance_upload(&mut self, cx: &mut Context<'_>) -> Result<(), BodyError> {
        self.has_moved |= self.upload.advance(&self.handle, cx)?;
        Ok(())
    }

    /// Whether nothing was sent or received for too long, or the call's deadline has passed.
    pub fn poll_expired(&mut self, cx: &mut Context<'_>) -> bool {
        // the client's body has its own timeout
        if self.call.is_none() && self.upload.waits_for_client() {
            return false;
        }
        let mut limit = match self.upload.waits_for_upstream() {
            true => self.timeouts.write,
            false => self.timeouts.read,
        };
        if let Some(end) = self.call.and_then(|call| call.deadline) {
            limit = limit.min(end.saturating_duration_since(clock::now()));
        }
        let has_moved = std::mem::take(&mut self.has_moved);
        if let Some(deadline) = self.deadline.as_mut().filter(|_| has_moved) {
            deadline.set(limit);
        }
        let deadline = self.deadline.get_or_insert_with(|| Deadline::new(limit));
        deadline.poll_expired(cx)
    }
}

/// Sends a request's body and reads the response's headers into `response`. The rest of the body is
/// sent while the response's body is read. Dropping the future or that body cancels the stream.
///
/// `is_upload_slow` is set if the upstream had to wait for the client.
pub async fn exchange(
    handle: StreamHandle,
    resendable: &mut ResendableBody,
    options: &SendOptions,
    call: Option<CallOptions>,
    response: &mut Response,
    is_upload_slow: &mut bool,
) -> Result<(), UpstreamError> {
    let mut body = resendable.for_attempt();
    if call.is_some() {
        body.allow_idle();
    }
    let mut stream = UpstreamStream {
        handle,
        upload: Http2Upload::new(body, !resendable.can_be_sent()),
        call,
        timeouts: options.timeouts,
        deadline: None,
        has_moved: false,
    };

    let (id, started) = (stream.handle.id, clock::now());
    let result = poll_fn(|cx| {
        if let Err(error) = stream.advance_upload(cx) {
            stream.upload.discard_copy();
            return Poll::Ready(Err(UpstreamError::RequestBody(error)));
        }
        *is_upload_slow = stream.upload.waits_for_client();
        let polled = stream
            .handle
            .session()
            .poll_response(id, &mut response.headers, cx);
        Poll::Ready(match polled {
            Poll::Ready(result) => result.map_err(UpstreamError::from),
            Poll::Pending if !stream.poll_expired(cx) => return Poll::Pending,
            Poll::Pending if stream.upload.waits_for_upstream() => Err(UpstreamError::WriteTimeout),
            Poll::Pending => Err(UpstreamError::Timeout),
        })
    })
    .await;
    *is_upload_slow &= match &result {
        Err(UpstreamError::Timeout) => true,
        _ => call.is_none() && clock::now() >= started + SLOW_CLIENT,
    };

    response.status = match result {
        Ok(status) => status,
        Err(error) => {
            if let Some(body) = stream.upload.rewind() {
                *resendable = ResendableBody::new(body);
            }
            return Err(error);
        }
    };
    stream.upload.discard_copy();
    stream.timeouts = options.body_timeouts();
    stream.has_moved = true;

    response.reason = None;
    response.body = if options.head || stream.handle.session().is_complete(id) {
        Body::Empty
    } else {
        let length = response.headers.get_str("content-length");
        let length = length.and_then(|length| length.parse().ok());
        Body::Stream(Box::new(Http2Body::new(stream, length)))
    };
    Ok(())
}

impl From<StreamFailure> for UpstreamError {
    fn from(failure: StreamFailure) -> Self {
        match failure {
            StreamFailure::Unsendable => Self::Unsendable,
            StreamFailure::HeadersTooLarge(limit) => Self::HeadersTooLarge(limit),
            StreamFailure::Refused => Self::Refused,
            StreamFailure::Reset(code) => Self::Reset(code),
            StreamFailure::Malformed(reason) => Self::Malformed(reason),
            StreamFailure::Closed => Self::Closed,
        }
    }
}
