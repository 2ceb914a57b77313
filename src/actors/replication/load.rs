//! How busy this node is, and how long its changes take to reach the others.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;

/// The processor time is sampled about every second.
const KEPT_SAMPLES: usize = 10;
const KEPT_CHANGES: usize = 100;

/// The last measurements of a node.
#[derive(Default)]
pub struct NodeLoad {
    /// The processor time of the process at these moments, oldest first.
    samples: Mutex<VecDeque<(Instant, Duration)>>,
    changes: Mutex<VecDeque<Option<Duration>>>,
}

impl NodeLoad {
    pub(super) fn sample(&self) {
        if let Some(sample) = processor_time() {
            push(&mut self.samples.lock(), sample, KEPT_SAMPLES);
        }
    }

    /// How many cores the process has kept busy in the last seconds.
    pub fn busy_cores(&self) -> Option<f64> {
        let (then, used_then) = *self.samples.lock().front()?;
        let (now, used) = processor_time()?;
        let passed = now.duration_since(then).as_secs_f64();
        (passed > 0.0).then(|| used.saturating_sub(used_then).as_secs_f64() / passed)
    }

    pub(super) fn add_change(&self, duration: Option<Duration>) {
        push(&mut self.changes.lock(), duration, KEPT_CHANGES);
    }

    /// How long it took until the last changes of this node were in effect on all live nodes.
    /// `None` for those that a node didn't confirm in time.
    pub fn changes(&self) -> Vec<Option<Duration>> {
        self.changes.lock().iter().copied().collect()
    }
}

fn processor_time() -> Option<(Instant, Duration)> {
    let used = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).ok()?;
    Some((Instant::now(), used.into()))
}

fn push<T>(list: &mut VecDeque<T>, value: T, kept: usize) {
    if list.len() == kept {
        list.pop_front();
    }
    list.push_back(value);
}
