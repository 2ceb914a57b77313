//! Keeps a problem that repeats from flooding the log.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows one log message in each interval, and counts the others. The default is 10 seconds.
#[derive(Debug)]
pub struct LogThrottle {
    interval: Duration,
    last_message: Mutex<Option<LastMessage>>,
}

#[derive(Debug)]
struct LastMessage {
    logged_at: Instant,
    suppressed_since: u64,
}

impl Default for LogThrottle {
    fn default() -> Self {
        Self::every(Duration::from_secs(10))
    }
}

impl LogThrottle {
    pub const fn every(interval: Duration) -> Self {
        Self {
            interval,
            last_message: Mutex::new(None),
        }
    }

    /// Records an occurrence of the problem. If it should be logged, returns the number of
    /// occurrences that were suppressed since the last message.
    pub fn allow(&self) -> Option<u64> {
        self.allow_at(Instant::now())
    }

    fn allow_at(&self, now: Instant) -> Option<u64> {
        let mut last_message = self.last_message.lock();
        if let Some(last) = &mut *last_message
            && now.duration_since(last.logged_at) < self.interval
        {
            last.suppressed_since += 1;
            return None;
        }

        let previous = last_message.replace(LastMessage {
            logged_at: now,
            suppressed_since: 0,
        });
        Some(previous.map_or(0, |previous| previous.suppressed_since))
    }

    /// Records that the problem has ended, so that its next occurrence is logged immediately.
    /// Returns whether it had been logged.
    pub fn reset(&self) -> bool {
        self.last_message.lock().take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_message_has_the_number_of_suppressed_ones() {
        let (throttle, start) = (LogThrottle::default(), Instant::now());
        let allow = |seconds| throttle.allow_at(start + Duration::from_secs(seconds));

        let allowed = [0, 1, 9, 10, 19, 60].map(allow);
        assert_eq!(allowed, [Some(0), None, None, Some(2), None, Some(1)]);
    }

    #[test]
    fn a_problem_that_returns_is_logged_immediately() {
        let throttle = LogThrottle::every(Duration::MAX);
        assert!(!throttle.reset());
        assert_eq!(throttle.allow(), Some(0));

        assert!(throttle.reset());
        assert_eq!(throttle.allow(), Some(0));
    }
}
