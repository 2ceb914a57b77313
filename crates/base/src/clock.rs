//! The current time.
//!
//! [`now`] stands still while a connection's task is polled: a request needs the time a dozen times
//! within a few microseconds, so it is read once per poll, and again after operations that take
//! long. [`unix_millis`] is the same on all nodes of a cluster, even if their clocks differ.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

/// How far the cluster's time is ahead of this machine's clock, in milliseconds.
static CORRECTION: AtomicI64 = AtomicI64::new(0);

/// The time since the Unix epoch, by this machine's clock.
pub fn local_unix_time(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Milliseconds since the Unix epoch, in the cluster's time.
pub fn unix_millis(time: SystemTime) -> u64 {
    let millis = local_unix_time(time).as_millis() as u64;
    millis.saturating_add_signed(CORRECTION.load(Ordering::Relaxed))
}

/// The time since the Unix epoch, in the cluster's time.
pub fn unix_time(time: SystemTime) -> Duration {
    let since = local_unix_time(time);
    let behind = CORRECTION.load(Ordering::Relaxed);
    let correction = Duration::from_millis(behind.unsigned_abs());
    match behind < 0 {
        true => since.saturating_sub(correction),
        false => since.saturating_add(correction),
    }
}

/// The current time since the Unix epoch, in the cluster's time.
pub fn unix_now() -> Duration {
    unix_time(SystemTime::now())
}

/// Sets how far this machine's clock is behind the cluster's time, in milliseconds; 0 if it is
/// correct or unknown.
pub fn correct(behind: i64) {
    CORRECTION.store(behind, Ordering::Relaxed);
}

/// How long the clock must run without a jump before it is trusted with deletions, in milliseconds.
const TRUSTED_AFTER: u64 = 3_600_000;
/// How far it can move ahead between two readings without counting as a jump, in milliseconds.
const MAX_STEP: u64 = 60_000;

static STEADINESS: Mutex<ClockSteadiness> = Mutex::new(ClockSteadiness::new());

/// Compares the time of day with the monotonic clock.
struct ClockSteadiness {
    /// The last reading of both.
    last: Option<(Instant, u64)>,
    /// The time since the first reading or the last jump forward.
    steady: Duration,
}

impl ClockSteadiness {
    const fn new() -> Self {
        Self {
            last: None,
            steady: Duration::ZERO,
        }
    }

    fn expiry_cutoff(&mut self, ttl: u64, instant: Instant, millis: u64) -> u64 {
        if let Some((last_instant, last_millis)) = self.last.replace((instant, millis)) {
            let passed = instant.saturating_duration_since(last_instant);
            self.steady += passed;
            if millis.saturating_sub(last_millis) > passed.as_millis() as u64 + MAX_STEP {
                self.steady = Duration::ZERO;
            }
        }
        match self.steady >= Duration::from_millis(ttl.min(TRUSTED_AFTER)) {
            true => millis.saturating_sub(ttl),
            false => 0,
        }
    }
}

/// The time before which records that are kept for `ttl` may be deleted, both in milliseconds.
///
/// The clock may be wrong after a start or a jump forward. So this is 0 until the clock has run
/// steadily for an hour, or for `ttl`, after which earlier records have expired in any case.
pub fn expiry_cutoff(ttl: u64) -> u64 {
    let mut steadiness = STEADINESS.lock();
    steadiness.expiry_cutoff(ttl, Instant::now(), unix_millis(SystemTime::now()))
}

/// Makes [`expiry_cutoff`] trust the clock without waiting. For tests.
pub fn assume_steady() {
    let mut steadiness = STEADINESS.lock();
    steadiness.steady = Duration::from_millis(TRUSTED_AFTER);
}

thread_local! {
    static NOW: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Releases the clock when dropped, also after a panic: the thread continues with other
/// connections.
struct HeldClock;

impl Drop for HeldClock {
    fn drop(&mut self) {
        NOW.set(None);
    }
}

/// Runs a poll. Within it, [`now`] returns the time at which it started.
pub fn hold<T>(poll: impl FnOnce() -> T) -> T {
    NOW.set(Some(Instant::now()));
    let _held = HeldClock;
    poll()
}

/// The current time; within [`hold`], the time when it started or of the last [`read`].
pub fn now() -> Instant {
    NOW.get().unwrap_or_else(Instant::now)
}

/// Reads the system's clock.
pub fn read() -> Instant {
    let now = Instant::now();
    if NOW.get().is_some() {
        NOW.set(Some(now));
    }
    now
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{ClockSteadiness, hold, now, read};

    #[test]
    fn nothing_expires_until_the_clock_has_been_steady() {
        const DAY: u64 = 1_440;
        let (mut clock, start) = (ClockSteadiness::new(), Instant::now());
        // in minutes
        for (ttl, passed, time, cutoff) in [
            (0, 0, 50 * DAY, 50 * DAY),
            (5, 4, 50 * DAY + 4, 0),
            (5, 5, 50 * DAY + 5, 50 * DAY),
            (30 * DAY, 59, 50 * DAY + 59, 0),
            (30 * DAY, 60, 50 * DAY + 60, 20 * DAY + 60),
            // the clock is set back, and then ahead
            (30 * DAY, 61, 49 * DAY, 19 * DAY),
            (30 * DAY, 62, 90 * DAY, 0),
            (30 * DAY, 121, 90 * DAY + 59, 0),
            (30 * DAY, 122, 90 * DAY + 60, 60 * DAY + 60),
        ] {
            let instant = start + Duration::from_secs(passed * 60);
            let found = clock.expiry_cutoff(ttl * 60_000, instant, time * 60_000);
            assert_eq!(found, cutoff * 60_000, "after {passed} minutes");
        }
    }

    #[test]
    fn time_stands_still_within_a_poll() {
        let before = now();
        let (first, second, later, last) = hold(|| {
            let first = now();
            while Instant::now() == first {}
            (first, now(), read(), now())
        });
        assert!(
            before <= first && first == second && second < later && later == last && last <= now()
        );
        while now() == last {}
    }

    #[test]
    fn time_goes_on_after_a_poll_that_panics() {
        let panicked = std::panic::catch_unwind(|| hold(|| panic!("in the middle of a poll")));
        assert!(panicked.is_err());
        let last = now();
        let limit = Instant::now() + Duration::from_secs(5);
        while now() == last {
            assert!(Instant::now() < limit, "time stands still");
        }
    }
}
