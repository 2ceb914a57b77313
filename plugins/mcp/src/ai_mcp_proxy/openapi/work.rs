//! Ends a conversion that takes too long, or that nobody waits for.
//!
//! Operations can share their parts through references, so the size of a description doesn't bound
//! the work. The limit is in processor time, which other load on the machine doesn't use up.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use super::ConversionError;

/// Maximum processor time of a conversion.
pub const MAX_TIME: Duration = Duration::from_secs(30);
/// Reading the clock is a system call, which costs more than most steps.
const STEPS_PER_CHECK: u32 = 256;

pub struct WorkLimit {
    deadline: Duration,
    is_abandoned: Arc<AtomicBool>,
    unchecked_steps: Cell<u32>,
}

impl WorkLimit {
    /// Starts the time. The conversion must run on this thread.
    pub fn new(time: Duration, is_abandoned: Arc<AtomicBool>) -> Self {
        Self {
            deadline: thread_time() + time,
            is_abandoned,
            unchecked_steps: Cell::new(0),
        }
    }

    /// Fails if the conversion must end. It then keeps failing.
    pub fn check(&self) -> Result<(), ConversionError> {
        if self.is_abandoned.load(Ordering::Relaxed) {
            return Err(ConversionError::Abandoned);
        }
        if thread_time() >= self.deadline {
            return Err(ConversionError::TooMuchWork);
        }
        Ok(())
    }

    /// Like [`Self::check`], but cheap enough for each small step.
    pub fn step(&self) -> Result<(), ConversionError> {
        let steps = (self.unchecked_steps.get() + 1) % STEPS_PER_CHECK;
        self.unchecked_steps.set(steps);
        if steps == 0 { self.check() } else { Ok(()) }
    }
}

fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID);
    time.expect("each thread has this clock").into()
}
