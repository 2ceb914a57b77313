//! The body of an upstream's response. Taking a chunk opens the flow-control window again.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use troop_base::clock;
use troop_http::{BodyError, BodySource, Headers};

use crate::client::SLOW_CLIENT;
use crate::client::http2::stream::UpstreamStream;
use crate::deadline::Deadline;
use crate::handler::HeldUpByClient;
use crate::http2::frame::ErrorCode;
use crate::http2::session::BULK_CHUNK;

/// A response is idle if it has had no large chunk for this long.
const IDLE_AFTER: Duration = Duration::from_millis(500);

pub(super) struct Http2Body {
    /// `None` once the body was read to its end, or to an error.
    stream: Option<UpstreamStream>,
    /// Why the body ends early. What has arrived before is still passed on.
    error: Option<BodyError>,
    trailers: Option<Headers>,
    /// Remaining Content-Length.
    left: Option<u64>,
    /// When the last chunk was passed on, until the next one is requested.
    passed_on: Option<Instant>,
    /// For how long the client wasn't ready for more.
    held_up: Duration,
    /// When the response becomes idle. Only one that has borrowed memory needs to know.
    idle_at: Option<Deadline>,
}

impl Http2Body {
    pub fn new(stream: UpstreamStream, length: Option<u64>) -> Self {
        Self {
            stream: Some(stream),
            error: None,
            trailers: None,
            left: length,
            passed_on: None,
            held_up: Duration::ZERO,
            idle_at: None,
        }
    }

    /// Sends more of the request, unless the response is complete. If the request's body fails, the
    /// stream is canceled.
    fn continue_upload(&mut self, cx: &mut Context<'_>) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        let id = stream.handle.id;
        if self.error.is_some()
            || stream.upload.is_done()
            || stream.handle.session().has_whole_response(id)
        {
            return;
        }

        if let Err(error) = stream.advance_upload(cx) {
            stream.handle.session().reset(id, ErrorCode::Cancel);
            self.error = Some(match error {
                BodyError::TooLarge(_) => error,
                _ => HeldUpByClient.into(),
            });
        }
    }

    /// Records that the upstream has ended the stream early, and whether the client is to blame.
    fn note_broken(&mut self) {
        let Some(stream) = self.stream.as_ref().filter(|_| self.error.is_none()) else {
            return;
        };
        let failure = stream.handle.session().failure(stream.handle.id);
        tracing::debug!(%failure, "an HTTP/2 response is incomplete");

        // gRPC servers expect clients to pause
        let paused = self.passed_on.map(|at| clock::now() - at);
        let is_slow = self.held_up + paused.unwrap_or_default() >= SLOW_CLIENT;
        let is_held_up = stream.call.is_none() && (stream.upload.waits_for_client() || is_slow);
        self.error = Some(match is_held_up {
            true => HeldUpByClient.into(),
            false => BodyError::Incomplete,
        });
    }

    /// Repays the memory for a large window once the response is idle. No data may be buffered.
    fn repay_if_idle(&mut self, cx: &mut Context<'_>) {
        let Some(handle) = self.stream.as_ref().map(|stream| &stream.handle) else {
            return;
        };
        if !handle.session().has_window_loan(handle.id) {
            return;
        }

        let idle_at = self
            .idle_at
            .get_or_insert_with(|| Deadline::new(IDLE_AFTER));
        if idle_at.poll_expired(cx) {
            tracing::debug!(stream = handle.id, "an idle response repays its memory");
            handle.session().repay_window_loan(handle.id);
            self.idle_at = None;
        }
    }

    /// Releases a stream that was read to its end.
    fn finish(&mut self) {
        if let Some(stream) = self.stream.take() {
            self.trailers = stream.handle.session().take_trailers(stream.handle.id);
        }
    }

    /// What the body ends with. After an error, it must not look complete.
    fn end(&mut self) -> Option<Result<Bytes, BodyError>> {
        self.stream = None;
        let error = self.error.take()?;
        self.error = Some(BodyError::Incomplete);
        Some(Err(error))
    }
}

impl BodySource for Http2Body {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        if let Some(passed_on) = self.passed_on.take() {
            self.held_up += clock::now() - passed_on;
        }
        self.continue_upload(cx);
        let Some(stream) = &mut self.stream else {
            return Poll::Ready(self.end());
        };

        let id = stream.handle.id;
        let polled = stream.handle.session().poll_data(id, cx);
        match polled {
            Poll::Ready(Some(Ok(chunk))) => {
                stream.has_moved = true;
                if stream.handle.session().is_read(id) {
                    self.finish();
                }
                if let Some(idle_at) = self.idle_at.as_mut().filter(|_| chunk.len() >= BULK_CHUNK) {
                    idle_at.set(IDLE_AFTER);
                }
                self.left = self.left.map(|n| n.saturating_sub(chunk.len() as u64));
                self.passed_on = Some(clock::now());
                return Poll::Ready(Some(Ok(chunk)));
            }
            Poll::Ready(Some(Err(BodyError::NoMemory))) => self.error = Some(BodyError::NoMemory),
            Poll::Ready(Some(Err(_))) => self.note_broken(),
            Poll::Ready(None) => self.finish(),
            Poll::Pending if !stream.poll_expired(cx) => {
                self.repay_if_idle(cx);
                return Poll::Pending;
            }
            // only a stream may be idle
            Poll::Pending if self.left.is_some() => self.error = Some(BodyError::Incomplete),
            Poll::Pending => self.error = Some(BodyError::Timeout),
        }
        Poll::Ready(self.end())
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.continue_upload(cx);

        // If the upstream fails now, the client isn't to blame for how slow it is afterwards.
        let is_broken = self.stream.as_ref().is_some_and(|stream| {
            let (mut session, id) = (stream.handle.session(), stream.handle.id);
            session.poll_reset(id, cx).is_ready() && !session.has_whole_response(id)
        });
        if is_broken {
            self.note_broken();
        }
    }

    /// Only 0 when the trailers have arrived too.
    fn length(&self) -> Option<u64> {
        if self.stream.is_some() || self.error.is_some() {
            return self.left.filter(|left| *left > 0);
        }
        Some(0)
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.trailers.take()
    }
}
