//! A lower bound of the time, which a wrong wall clock doesn't affect.
//!
//! Nodes reject a new record from before their horizon, as it may have been deleted. If a wrong
//! clock put a confirmed write there, it would be lost, or only its edits would take effect: a
//! route would lose its old plugin without getting the new one. So stamps must not fall behind the
//! time at which a node was last synchronized, and the horizon must not pass that time. Both are
//! derived from this bound.

use super::*;

/// The last time that a majority agreed on, continued by the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct MinTime {
    /// In milliseconds since 1970.
    millis: u64,
    /// When it was that time, by the monotonic clock.
    at_mono: u64,
}

impl MinTime {
    /// Continues from the stored time, or else from the last synchronization. It is unknown how
    /// long the node was stopped, so that doesn't count.
    pub fn restore(meta: &Meta) -> Self {
        let millis = meta.min_time.unwrap_or(meta.synced_at_wall);
        Self { millis, at_mono: 0 }
    }

    pub fn start(&mut self, now: Now) {
        self.at_mono = now.mono;
    }

    pub fn at(self, now: Now) -> u64 {
        let elapsed = now.mono.saturating_sub(self.at_mono);
        self.millis.saturating_add(elapsed)
    }
}

impl Engine {
    /// Adopts the majority's time. That can also lower the bound, so that it recovers if most
    /// clocks were ahead.
    pub(super) fn update_min_time(&mut self, now: Now) {
        let agreed = if self.live().next().is_some() {
            let offset = self.agreed_offset(&self.other_members);
            offset.map(|offset| now.wall.saturating_add_signed(offset))
        } else {
            // No peer can confirm this node's clock, so it has to be stable for a while.
            self.agreed_time(&self.other_members, now)
        };

        if let Some(millis) = agreed {
            let at_mono = now.mono;
            self.min_time = MinTime { millis, at_mono };
        }
    }

    /// The time for new stamps: that of the wall clock, unless it is known to be behind. A write
    /// can wait while the clock is set back, and a node can restart where no peer tells it the
    /// time.
    pub(super) fn stamp_time(&self, now: Now) -> u64 {
        let min = self.min_time.at(now);
        now.wall
            .max(min.saturating_sub(self.config.max_clock_offset))
    }

    /// The time that a peer's next stamps will have at least, apart from the allowed offset. A peer
    /// whose clock is behind may not know that, so its clock counts too.
    pub(super) fn min_time_of(&self, peer: NodeId, now: Now) -> u64 {
        let shown = self.peer_time(peer, now);
        let min = self.min_time.at(now);
        min.min(shown.saturating_add(self.config.max_clock_offset))
    }
}
