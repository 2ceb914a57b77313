//! Exponential backoff with jitter, for anything that is retried until it works.

use std::time::Duration;

/// The delays between the attempts of one operation.
///
/// The ceiling starts at the minimum, and doubles with each failure up to the maximum. Each delay
/// is a random time between half of the ceiling and all of it, so that nodes that failed together
/// don't retry together.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    ceiling: Duration,
}

impl Backoff {
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            ceiling: min,
        }
    }

    /// Records a failure, and returns how long to wait before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.ceiling.mul_f64(rand::random_range(0.5..1.0));
        self.ceiling = self.ceiling.saturating_mul(2).min(self.max);
        delay
    }

    /// Starts at the minimum again, after the operation has worked.
    pub fn reset(&mut self) {
        self.ceiling = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(12));

        for _ in 0..2 {
            for ceiling in [2.0, 4.0, 8.0, 12.0, 12.0] {
                let delay = backoff.next_delay().as_secs_f64();
                assert!((ceiling / 2.0..=ceiling).contains(&delay), "{delay}");
            }
            backoff.reset();
        }
    }

    #[test]
    fn delays_with_the_same_ceiling_differ() {
        let mut backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(60));
        let first = backoff.next_delay();
        assert!((0..10).any(|_| backoff.next_delay() != first));
    }
}
