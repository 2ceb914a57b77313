//! Tells the waiting requests of a large service that smaller services are running out of
//! connections.
//!
//! Rejecting the large service's new requests only saves a reserve. Others may need more than that,
//! for streams or because they are slow too.
//!
//! A request only gives way when its worker gets to it. If that worker is busy, the others could
//! use up the reserve in the meantime. So they can see how many connections are about to be free.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::Notify;
use troop_runtime::services::accounts::Supply;

/// Like descriptors, these belong to the process.
pub static OF_CLIENTS: Shortage = Shortage::new();
pub static OF_UPSTREAMS: Shortage = Shortage::new();

/// The requests that would give up a connection of one kind, with the oldest first.
pub struct Shortage {
    turns: Notify,
    /// How many of them belong to a large service, as far as they know.
    willing: AtomicU64,
    /// How many were asked to give way, and haven't run since.
    asked: AtomicU64,
}

/// Counts a request as willing to give way until it is dropped.
struct Willingness<'a>(&'a AtomicU64);

impl Drop for Willingness<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Whether a service that holds this many connections has to give way to others.
#[inline]
pub fn is_large(held: u64, limit: u64) -> bool {
    held > limit / 4
}

/// From here on, [`Supply::allows`] rejects every large service. So none of them takes back what it
/// has given up, or ends its own requests.
pub fn is_critical(supply: Supply) -> bool {
    supply.free < supply.reserve() / 2
}

impl Shortage {
    const fn new() -> Self {
        Self {
            turns: Notify::const_new(),
            willing: AtomicU64::new(0),
            asked: AtomicU64::new(0),
        }
    }

    /// Notes that a service has got, or needs, a connection from this supply.
    pub fn note_use(&self, supply: Supply) {
        if !is_critical(supply) {
            return;
        }

        let willing = self.willing.load(Relaxed);
        let one_more = |asked: u64| Some(willing.min(asked + 1));
        let _ = self.asked.fetch_update(Relaxed, Relaxed, one_more);
        self.turns.notify_one();
    }

    /// How many connections are about to be given back.
    pub fn promised(&self) -> u64 {
        self.asked.load(Relaxed).min(self.willing.load(Relaxed))
    }

    /// Waits until it is the caller's turn to give up its connection. `state` returns what its
    /// service holds at that time, and the supply.
    pub async fn until_displaced(&self, state: impl Fn() -> (u64, Supply)) {
        self.willing.fetch_add(1, Relaxed);
        let mut willingness = Some(Willingness(&self.willing));

        loop {
            self.turns.notified().await;
            let one_less = |asked: u64| asked.checked_sub(1);
            let _ = self.asked.fetch_update(Relaxed, Relaxed, one_less);

            let (held, supply) = state();
            if !is_large(held, supply.limit) {
                // Nobody should count on this request, although its service may grow again.
                drop(willingness.take());
            } else if is_critical(supply) {
                return;
            }
        }
    }
}
