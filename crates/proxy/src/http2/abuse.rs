//! Counts what a client does, to detect behavior that only causes work.

use std::time::Duration;

use crate::http2::frame::Http2Error;

/// Number of streams that a client may reset before their response, while more than half of all
/// streams are reset. Browsers never reach it, but attacks by resetting streams need far more
/// (CVE-2023-44487).
const MAX_RESETS: u64 = 1000;
/// After this many, requests that are reset before they start are neither processed nor logged.
const FEW_RESETS: u64 = 20;
/// A client that cancels a call after this long has waited for it, as with a timeout.
const PATIENCE: Duration = Duration::from_millis(50);
/// Number of errors in streams. Each makes the server reset one (CVE-2025-8671).
const MAX_STREAM_ERRORS: u64 = 1024;
/// Like nginx, allows this many bytes plus a share of all traffic for frames without useful data,
/// which only cause work: PING, SETTINGS, WINDOW_UPDATE, PRIORITY, empty frames.
const MAX_OVERHEAD: u64 = 8 * 1024 * 1024;
const OVERHEAD_SHARE: u64 = 8;

/// The counts of one connection.
#[derive(Default)]
pub struct AbuseCounters {
    /// Streams since the start.
    pub opened: u64,
    /// Streams that the client reset before their response.
    pub cancelled: u64,
    pub stream_errors: u64,
    /// Canceled requests on which an upstream may still be working.
    abandoned: u64,
    /// Bytes received, sent or decompressed since there was last no open stream.
    processed: u64,
    /// The part of `processed` that was headers and bodies.
    useful: u64,
}

impl AbuseCounters {
    pub fn processed(&mut self, bytes: usize) {
        self.processed += bytes as u64;
    }

    pub fn useful(&mut self, bytes: usize) {
        self.useful += bytes as u64;
    }

    /// Called when the last open stream has ended.
    pub fn clear_bytes(&mut self) {
        (self.processed, self.useful) = (0, 0);
    }

    pub fn resets_often(&self) -> bool {
        self.cancelled + self.stream_errors > FEW_RESETS
    }

    /// Called when a request has ended because the client canceled it after `waited`.
    ///
    /// A gRPC server learns of this and stops, so a call that times out leaves no work behind.
    /// Other servers often don't notice until they respond.
    pub(crate) fn request_cancelled(&mut self, is_call: bool, waited: Duration) {
        if is_call && waited >= PATIENCE {
            self.cancelled = self.cancelled.saturating_sub(1);
        } else {
            self.abandoned += 1;
        }
    }

    /// Whether to ask the client for a new connection, which harms none of its open streams.
    ///
    /// This keeps a client from evading `max_streams` by canceling requests. It also keeps one user
    /// behind a load balancer from getting the connection closed that others share.
    pub(crate) fn is_worn_out(&self, max_streams: u32) -> bool {
        self.abandoned > u64::from(max_streams) || self.stream_errors > MAX_STREAM_ERRORS / 2
    }

    pub fn check(&self) -> Result<(), Http2Error> {
        if self.cancelled > MAX_RESETS && self.cancelled > self.opened / 2 {
            return Err(Http2Error::abuse("too many streams reset by the client"));
        }
        if self.stream_errors > MAX_STREAM_ERRORS {
            return Err(Http2Error::abuse("too many invalid streams"));
        }
        if self.processed > MAX_OVERHEAD + OVERHEAD_SHARE * self.useful {
            return Err(Http2Error::abuse("too many empty frames"));
        }
        Ok(())
    }
}
