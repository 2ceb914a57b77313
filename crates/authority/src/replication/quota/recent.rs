//! What workers remember about recent clients, in a fixed amount of memory and without locks.
//! Clients that share a slot can displace each other, which never changes a count.

use std::sync::atomic::{AtomicU64, Ordering};

use troop_runtime::services::counters::{CounterKey, Moment};
use troop_runtime::services::quota::LimitWindow;

const SLOTS: usize = 1 << 14;
/// A client is fast once it has sent this many requests to the node within a second.
const FAST: u8 = 32;

struct Slots(Box<[AtomicU64]>);

impl Default for Slots {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

/// Tells fast clients from slow ones.
#[derive(Default)]
pub(super) struct ClientSpeeds(Slots);

/// The content of a slot.
#[derive(Clone, Copy)]
struct ClientSpeed {
    client: u32,
    second: u16,
    requests: u8,
    /// Whether the client was fast in the second before.
    was_fast: bool,
}

impl ClientSpeed {
    fn unpack(bits: u64) -> Self {
        Self {
            client: (bits >> 32) as u32,
            second: (bits >> 16) as u16,
            requests: (bits >> 8) as u8,
            was_fast: bits & 1 == 1,
        }
    }

    fn pack(self) -> u64 {
        u64::from(self.client) << 32
            | u64::from(self.second) << 16
            | u64::from(self.requests) << 8
            | u64::from(self.was_fast)
    }

    fn is_fast(self) -> bool {
        self.was_fast || self.requests >= FAST
    }
}

impl ClientSpeeds {
    /// Returns whether the client is fast.
    pub fn note_request(&self, key: CounterKey, now: Moment) -> bool {
        let (client, second) = (key.shard_of(usize::MAX) as u32, (now.0 / 1_000) as u16);
        let slot = &self.0.0[key.shard_of(SLOTS)];
        let mut speed = ClientSpeed::unpack(slot.load(Ordering::Relaxed));

        // A request that began just before the slot's second counts for that second.
        let age = second.wrapping_sub(speed.second);
        if age != 0 && age != u16::MAX {
            speed.was_fast = age == 1 && speed.requests >= FAST;
            (speed.second, speed.requests) = (second, 0);
        }

        if speed.client != client {
            // A fast client keeps its slot.
            if speed.is_fast() {
                return false;
            }
            (speed.client, speed.requests) = (client, 0);
        }

        // Further requests only read the slot, so that workers don't contend for it.
        if speed.requests < FAST {
            speed.requests += 1;
            slot.store(speed.pack(), Ordering::Relaxed);
        }
        speed.is_fast()
    }
}

/// The windows that their owners have reported as used up, for when these don't respond.
#[derive(Default)]
pub(super) struct UsedUpWindows(Slots);

impl UsedUpWindows {
    /// The slot of a window, and what it contains if the window is used up with this limit.
    fn find(&self, window: &LimitWindow) -> (&AtomicU64, u64) {
        let mark = ((window.name >> 64) as u64 ^ window.limit) | 1 << 63;
        (&self.0.0[window.name as usize % SLOTS], mark)
    }

    pub fn contains(&self, window: &LimitWindow) -> bool {
        let (slot, mark) = self.find(window);
        slot.load(Ordering::Relaxed) == mark
    }

    pub fn set(&self, window: &LimitWindow, is_used_up: bool) {
        if self.contains(window) != is_used_up {
            let (slot, mark) = self.find(window);
            slot.store(if is_used_up { mark } else { 0 }, Ordering::Relaxed);
        }
    }
}
