//! How many nodes a schedule has, and how much goes wrong.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::autoscaling::Deployment;

/// The options of a simulation.
#[derive(Clone, Debug)]
pub struct SimulationOptions {
    pub nodes: usize,
    /// Per thousand.
    pub loss: u32,
    pub duplication: u32,
    /// Maximum delay of a message, in milliseconds.
    pub delay: u64,
    /// How long gossip still spreads a node's former state, in milliseconds.
    pub gossip_lag: u64,
    /// Probability of each fault per step, in thousandths.
    pub faults: u32,
    pub failing_disk: u32,
    /// Maximum difference between the nodes' clocks, in milliseconds.
    pub max_clock_offset: i64,
    /// Duration of writes and faults, in milliseconds.
    pub busy_for: u64,
    pub tombstone_life: u64,
    pub tombstone_max: u64,
    /// Without this, the cluster has fixed seeds and removes no members.
    pub deployment: Option<Deployment>,
}

impl SimulationOptions {
    pub fn quiet() -> Self {
        Self {
            nodes: 3,
            loss: 0,
            duplication: 0,
            delay: 3,
            gossip_lag: 0,
            faults: 0,
            failing_disk: 0,
            max_clock_offset: 0,
            busy_for: 10_000,
            tombstone_life: 24 * 3_600_000,
            tombstone_max: 30 * 24 * 3_600_000,
            deployment: None,
        }
    }

    pub fn any(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x5eed);
        Self {
            nodes: rng.random_range(2..6),
            loss: if rng.random() {
                rng.random_range(0..200)
            } else {
                0
            },
            duplication: if rng.random() {
                rng.random_range(0..100)
            } else {
                0
            },
            delay: if rng.random() {
                rng.random_range(1..600)
            } else {
                5
            },
            gossip_lag: 0,
            faults: rng.random_range(0..60),
            failing_disk: if rng.random_range(0..4) == 0 { 50 } else { 0 },
            max_clock_offset: rng.random_range(0..400),
            busy_for: rng.random_range(5_000..40_000),
            tombstone_life: if rng.random() { 10_000 } else { 24 * 3_600_000 },
            tombstone_max: 30 * 24 * 3_600_000,
            deployment: None,
        }
    }
}
