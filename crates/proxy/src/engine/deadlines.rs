//! Ends attempts and their responses at the deadlines that a plugin has set.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use troop_base::clock;
use troop_http::{Body, BodyError, BodySource, Headers};
use troop_plugin::Exchange;
use troop_plugin::exchange::hooks::Deadlines;
use troop_snapshot::SelectedAddress;

use crate::client::UpstreamError;
use crate::engine::ProxyEngine;
use crate::engine::send::Outgoing;

impl ProxyEngine {
    /// Like [`ProxyEngine::attempt`], but the response must be complete at the earlier deadline.
    pub(super) async fn attempt_within(
        &self,
        deadlines: Deadlines,
        x: &mut Exchange,
        selected: &SelectedAddress,
        outgoing: &mut Outgoing<'_>,
    ) -> Result<(), UpstreamError> {
        let now = clock::read();
        let limits = [
            (deadlines.request).map(|limit| (x.timing.started + limit, "request", limit)),
            (deadlines.attempt).map(|limit| (now + limit, "attempt", limit)),
        ];
        let Some((deadline, subject, limit)) = limits.into_iter().flatten().min() else {
            return self.attempt(x, selected, outgoing).await;
        };

        // A request whose client will get an error anyway must not have an effect.
        let overdue = UpstreamError::Overdue { subject, limit };
        if deadline <= now {
            return Err(overdue);
        }

        let deadline = Instant::from_std(deadline);
        let attempt = timeout_at(deadline, self.attempt(x, selected, outgoing));
        attempt.await.unwrap_or(Err(overdue))?;

        if let Body::Stream(_) = x.response.body {
            x.response.body = Body::Stream(Box::new(BodyWithDeadline {
                source: std::mem::take(&mut x.response.body),
                deadline: Box::pin(sleep_until(deadline)),
            }));
        }
        Ok(())
    }
}

/// A response's body that fails if it is incomplete at its deadline.
struct BodyWithDeadline {
    source: Body,
    deadline: Pin<Box<Sleep>>,
}

impl BodySource for BodyWithDeadline {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        // The deadline comes first, as an endless response may always have another chunk.
        if self.source.length() != Some(0) && self.deadline.as_mut().poll(cx).is_ready() {
            tracing::debug!("aborting a response because its deadline has passed");
            return Poll::Ready(Some(Err(BodyError::Timeout)));
        }
        self.source.poll_chunk(cx)
    }

    fn length(&self) -> Option<u64> {
        self.source.length()
    }

    fn trailers(&mut self) -> Option<Headers> {
        self.source.trailers()
    }

    fn allow_idle(&mut self) {
        self.source.allow_idle();
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        self.source.read_ahead(cx);
    }
}
