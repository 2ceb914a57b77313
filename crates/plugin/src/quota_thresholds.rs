//! Notices when a consumer has used 80% or all of a long quota, so that operators get an event.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;

use ahash::RandomState;
use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Services;

/// The shares of a quota that cause an event, in percent.
pub const THRESHOLDS: [u8; 2] = [80, 100];
/// The maximum number of thresholds that are passed on at once.
pub const MAX_BATCH: usize = 100;
/// The maximum number that wait for that. Further ones are noticed again by a later request.
const MAX_WAITING: usize = 10_000;
/// How many are remembered, so that they aren't reported twice.
const MAX_KNOWN: NonZeroUsize = NonZeroUsize::new(200_000).unwrap();

/// A consumer has used a part of a quota. Nodes of other versions read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReachedThreshold {
    pub consumer: Uuid,
    pub plugin: Uuid,
    /// The name of a quota that limits share.
    pub quota: Option<String>,
    /// What the limit counts, such as `tokens`.
    pub unit: String,
    pub limit: f64,
    /// The length of its window, in seconds.
    pub window: u64,
    /// When that ends, in milliseconds since the Unix epoch.
    pub end: u64,
    pub percent: u8,
}

pub struct QuotaThresholds {
    hasher: RandomState,
    state: Mutex<ThresholdState>,
}

struct ThresholdState {
    known: LruCache<u64, ()>,
    waiting: VecDeque<ReachedThreshold>,
}

impl QuotaThresholds {
    pub fn of(services: &Services) -> Arc<Self> {
        services.shared.get(|| Self {
            hasher: RandomState::new(),
            state: Mutex::new(ThresholdState {
                known: LruCache::sparse(MAX_KNOWN),
                waiting: VecDeque::new(),
            }),
        })
    }

    /// Queues a threshold, unless it is known.
    pub fn add(&self, reached: ReachedThreshold) {
        let mut state = self.state.lock();
        if state.waiting.len() < MAX_WAITING && state.mark_as_known(self.key(&reached)) {
            state.waiting.push_back(reached);
        }
    }

    /// Notes a threshold that another node has reported. Returns whether it is new.
    pub fn mark_as_known(&self, reached: &ReachedThreshold) -> bool {
        self.state.lock().mark_as_known(self.key(reached))
    }

    pub fn take_batch(&self) -> Vec<ReachedThreshold> {
        let waiting = &mut self.state.lock().waiting;
        waiting.drain(..waiting.len().min(MAX_BATCH)).collect()
    }

    /// A consumer who gets another limit can reach a threshold again.
    fn key(&self, reached: &ReachedThreshold) -> u64 {
        let quota = (reached.quota.as_ref()).ok_or(reached.plugin);
        let window = (reached.window, reached.end, reached.limit.to_bits());
        (self.hasher).hash_one((
            reached.consumer,
            quota,
            &reached.unit,
            window,
            reached.percent,
        ))
    }
}

impl ThresholdState {
    fn mark_as_known(&mut self, key: u64) -> bool {
        self.known.put(key, ()).is_none()
    }
}
