//! How the algorithm `latency` compares two addresses.
//!
//! An average of response times can't describe an address that doesn't respond: it fades, and the
//! address looks faster the longer it hangs. So unanswered attempts and failures count too.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use super::address::Address;
use super::clock::nanos;
use super::health::HealthReport;

/// How long an address is avoided after a failure, unless it responds meanwhile. This is the
/// default of nginx's `fail_timeout`.
const AVOIDED_FOR: Duration = Duration::from_secs(10);
/// The lowest latency in seconds. With 0, the number of pending attempts would have no effect.
const MIN_LATENCY: f64 = 1e-6;

/// The unanswered attempts and the last failure of an address. Times are nanoseconds of the clock.
#[derive(Debug, Default)]
pub(super) struct Responsiveness {
    /// Number of attempts that wait for the headers of their response.
    pending: AtomicU32,
    /// Since when the address has owed a response without sending one.
    silent_since: AtomicU64,
    /// Until when the address is avoided.
    avoided_until: AtomicU64,
}

impl Responsiveness {
    pub fn begin_attempt(&self, now: Instant) {
        if self.pending.fetch_add(1, Relaxed) == 0 {
            self.silent_since.store(nanos(now), Relaxed);
        }
    }

    pub fn end_attempt(&self) {
        self.pending.fetch_sub(1, Relaxed);
    }

    pub fn record(&self, outcome: HealthReport, now: Instant) {
        if is_failure(outcome) {
            self.avoided_until.store(nanos(now + AVOIDED_FOR), Relaxed);
        } else {
            self.avoided_until.store(0, Relaxed);
            self.silent_since.store(nanos(now), Relaxed);
        }
    }
}

/// Whether an address has failed to serve a request. That is often faster than a success.
pub(super) fn is_failure(outcome: HealthReport) -> bool {
    outcome.is_unanswered() || matches!(outcome, HealthReport::Status(0 | 502..=504))
}

/// Whether an address is the better choice of two.
pub(super) fn is_better(address: &Address, other: &Address, now: Instant) -> bool {
    let (latency, other_latency) = (address.stats.latency(now), other.stats.latency(now));
    cost(address, latency, other_latency, now) < cost(other, other_latency, latency, now)
}

/// Whether the address is avoided, and how long a further request would probably take there.
fn cost(address: &Address, latency: f64, other_latency: f64, now: Instant) -> (bool, f64) {
    let state = &address.stats.responsiveness;
    let (pending, now) = (state.pending.load(Relaxed), nanos(now));

    // An address that keeps requests waiting can't be faster than that wait. But a long poll must
    // not keep all other requests away, so the wait only makes it as slow as the other address.
    let mut latency = latency.max(MIN_LATENCY);
    if pending > 0 {
        let silence = Duration::from_nanos(now.saturating_sub(state.silent_since.load(Relaxed)));
        latency = latency.max(silence.as_secs_f64().min(other_latency));
    }

    let is_avoided = now < state.avoided_until.load(Relaxed);
    let load = (f64::from(pending) + 1.0) / f64::from(address.weight);
    (is_avoided, latency * load)
}
