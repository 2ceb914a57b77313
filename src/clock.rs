//! The current time.
//!
//! [`now`] stands still while a connection's task is polled: a request needs the time a dozen times
//! within a few microseconds, so it is read once per poll, and again after operations that take
//! long. [`unix_millis`] is the same on all nodes of a cluster, even if their clocks differ.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How far the cluster's time is ahead of this machine's clock, in milliseconds.
static CORRECTION: AtomicI64 = AtomicI64::new(0);

/// Milliseconds since the Unix epoch, in the cluster's time.
pub fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as u64)
        .saturating_add_signed(CORRECTION.load(Ordering::Relaxed))
}

/// The time since the Unix epoch, in the cluster's time.
pub fn unix_time(time: SystemTime) -> Duration {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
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
    use super::{hold, now, read};

    #[test]
    fn time_stands_still_within_a_poll() {
        let before = now();
        let (first, second, later, last) = hold(|| {
            let first = now();
            while std::time::Instant::now() == first {}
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
        let limit = std::time::Instant::now() + std::time::Duration::from_secs(5);
        while now() == last {
            assert!(std::time::Instant::now() < limit, "time stands still");
        }
    }
}
