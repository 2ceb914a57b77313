//! On a follower: the costs and refunds that no member has got yet.

use std::collections::HashMap;

use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::sync::Notify;
use troop_ratelimit::{KnownCounts, TakeRequest, Window};

use super::messages::MAX_BATCH;

/// The cost for a window. It can be negative.
pub(super) type Charge = (Window, i64);

pub(super) struct WaitingCharges {
    by_id: Mutex<HashMap<u128, Charge>>,
    /// Wakes the task that sends them.
    pub added: Notify,
    pub lost: IntCounter,
}

impl WaitingCharges {
    pub fn new(lost: IntCounter) -> Self {
        Self {
            by_id: Mutex::default(),
            added: Notify::new(),
            lost,
        }
    }

    pub fn add(&self, window: Window, cost: i64) {
        self.put_back(window, cost);
        self.added.notify_one();
    }

    /// Adds a charge that can wait for the next attempt.
    pub fn put_back(&self, window: Window, cost: i64) {
        let mut waiting = self.by_id.lock();
        if waiting.len() >= KnownCounts::MAX_WINDOWS && !waiting.contains_key(&window.id) {
            return self.lost.inc();
        }

        let (_, sum) = waiting.entry(window.id).or_insert((window, 0));
        *sum = (sum.saturating_add(cost)).clamp(-TakeRequest::MAX_COST, TakeRequest::MAX_COST);
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.lock().is_empty()
    }

    pub fn all(&self) -> Vec<Charge> {
        self.by_id.lock().values().copied().collect()
    }

    /// Removes and returns up to `max` charges.
    pub fn take(&self, max: usize) -> Vec<Charge> {
        let mut waiting = self.by_id.lock();
        let taken = waiting.extract_if(|_, _| true).take(max);
        let taken = taken.map(|(_, charge)| charge).collect();

        if waiting.is_empty() {
            waiting.shrink_to(MAX_BATCH);
        } else {
            self.added.notify_one();
        }
        taken
    }

    pub fn drop_ended(&self, now: u64) {
        self.by_id.lock().retain(|_, (window, _)| window.end > now);
    }
}
