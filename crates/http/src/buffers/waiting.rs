//! Lets a body wait for memory. Meanwhile, the rest of it stays in its connection.
//!
//! If all bodies grew chunk by chunk, they could fill the memory with their first halves and wait
//! for each other. So once a service holds half of what it can get, a body only grows if it can
//! also reserve its rest. Those bodies finish, and free their memory for the next ones.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Need, Reservation, UNCHARGED};

/// Maximum time that one body waits, in total.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// A body stops waiting if no other body of its service has grown for this long.
const STALL_TIME: Duration = Duration::from_secs(5);
/// Minimum and maximum pause between two checks for room. Any worker can free memory, and polling
/// spares all other bodies the cost of announcing that.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// Bodies that can wait stop when their service holds this many times the free memory, which is
/// less than its share. That leaves room for what plugins make of them, which can't wait.
const HELD_PER_FREE_WHEN_WAITING: usize = 3;
/// A body reserves at most the memory that its service can get, divided by this, in advance.
const ADVANCE_DIVISOR: usize = 8;

/// Whether the bodies of a service are getting memory.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The number of chunks that have got memory.
    chunks: AtomicU64,
    /// A body has waited in vain since the last such chunk, so further ones don't wait.
    is_stalled: AtomicBool,
}

impl Reservation {
    /// Like [`Reservation::grow`] with [`Need::Required`], but first waits for room for a bounded
    /// time. `max_size` is the body's length, or else the most that the caller will hold.
    pub async fn grow_or_wait(&mut self, bytes: usize, max_size: usize) -> bool {
        self.wait_for_room(bytes, max_size).await || self.grow(bytes, Need::Required)
    }

    /// Like [`Reservation::grow_or_wait`], but a lack of memory doesn't fail the request.
    pub async fn wait_for_room(&mut self, bytes: usize, max_size: usize) -> bool {
        if bytes <= UNCHARGED {
            return true;
        }
        if self.waited >= MAX_WAIT {
            return false;
        }

        self.join_scope();
        if !self.try_grow(bytes, max_size) && !Box::pin(self.wait(bytes, max_size)).await {
            self.waited = MAX_WAIT;
            return false;
        }

        if let Some(share) = &self.service {
            share.progress.chunks.fetch_add(1, Ordering::Relaxed);
            share.progress.is_stalled.store(false, Ordering::Relaxed);
        }
        true
    }

    /// How long this body has waited for memory so far.
    pub(crate) fn waited(&self) -> Duration {
        self.waited
    }

    /// Returns false if there is no room, and no point in waiting any longer.
    async fn wait(&mut self, bytes: usize, max_size: usize) -> bool {
        let share = self.service.clone().unwrap_or_default();
        let Progress { chunks, is_stalled } = &share.progress;
        let can_fit = bytes <= self.budget.limit.load(Ordering::Relaxed);
        let (mut last_chunks, mut last_progress) = (chunks.load(Ordering::Relaxed), Instant::now());
        let mut pause = MIN_PAUSE;

        while can_fit && self.waited < MAX_WAIT && !is_stalled.load(Ordering::Relaxed) {
            let paused = Instant::now();
            sleep(pause).await;
            self.waited += paused.elapsed();
            pause = MAX_PAUSE.min(pause * 2);
            if self.try_grow(bytes, max_size) {
                return true;
            }

            let chunks = chunks.load(Ordering::Relaxed);
            if chunks != last_chunks {
                (last_chunks, last_progress) = (chunks, Instant::now());
            } else if last_progress.elapsed() >= STALL_TIME {
                is_stalled.store(true, Ordering::Relaxed);
            }
        }
        false
    }

    fn try_grow(&mut self, bytes: usize, max_size: usize) -> bool {
        if self.covers(bytes) {
            return true;
        }

        let (used, ceiling) = (self.budget.used(), self.ceiling(Need::Required));
        let held = self.service.as_ref().map_or(used, |share| share.used());
        let free = ceiling.saturating_sub(used);
        let is_alone = used == self.bytes;

        let mut wanted = bytes;
        if held > free && !is_alone {
            let advance = (held + free) / ADVANCE_DIVISOR;
            wanted = max_size.clamp(bytes, bytes.saturating_add(advance));
        }
        self.grow_below(wanted, ceiling, HELD_PER_FREE_WHEN_WAITING)
    }
}
