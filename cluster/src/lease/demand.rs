//! Keeps the quota that a node holds close to what its requests use, because a crash loses it.
//!
//! The owner of a window measures each node's [`Demand`], and grants about two seconds of it in
//! advance. The node reviews its quota just as often, and returns what it no longer needs.

use super::{Leases, WindowId, has_passed};

/// How much use a node gets in advance, and how often it reviews its quota, in milliseconds.
pub(super) const HORIZON: u64 = 2_000;

/// How much quota a node has taken recently, as the owner sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// At a steady rate, this is what the node uses within [`HORIZON`]. During a burst, it is what
    /// the node has taken since the burst began, so each portion is twice the previous one.
    recent: u64,
    /// What the node held or had used when it last asked for more, and when that was.
    outstanding: i64,
    at: u64,
}

impl Demand {
    /// The demand of a node that asks for the first time is zero, so it only gets what it needs.
    pub fn new(outstanding: i64, now: u64) -> Self {
        Self {
            recent: 0,
            outstanding,
            at: now,
        }
    }

    /// Notes that the node asks for more. Returns how much it should get in advance.
    pub fn measure(&mut self, outstanding: i64, now: u64) -> u64 {
        // Quota that the node has returned in the meantime lowers its demand.
        let taken = u64::try_from(outstanding.saturating_sub(self.outstanding)).unwrap_or(0);
        let elapsed = now.saturating_sub(self.at).max(1);
        let at_this_rate = taken.saturating_mul(HORIZON) / elapsed;

        *self = Self {
            recent: self.recent.saturating_add(taken).min(at_this_rate),
            outstanding,
            at: now,
        };
        self.recent
    }
}

/// The state of a lease when its period of review began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Review {
    id: WindowId,
    since: u64,
    used: i64,
    returned: u64,
}

impl Leases {
    /// Makes sure that the quota of this window is reviewed within [`HORIZON`].
    pub(super) fn schedule_review(&mut self, id: WindowId, now: u64) {
        if let Some(lease) = self.held.get_mut(&id)
            && !lease.has_review
        {
            lease.has_review = true;
            self.reviews.push_back(Review {
                id,
                since: now,
                used: lease.used(),
                returned: lease.totals.returned,
            });
        }
    }

    /// Carries out the reviews that are due.
    pub(super) fn return_spare_quota(&mut self, now: u64) {
        let is_due = |review: &mut Review| has_passed(review.since, HORIZON, now);
        while let Some(review) = self.reviews.pop_front_if(is_due) {
            self.review(review, now);
        }
    }

    /// Keeps twice what requests have used in the period, and returns the rest to the owner.
    fn review(&mut self, review: Review, now: u64) {
        let Some(lease) = self.held.get_mut(&review.id) else {
            return;
        };
        lease.has_review = false;
        let window = lease.window;
        if window.is_over(now) {
            return;
        }

        let used = u64::try_from(lease.used().saturating_sub(review.used)).unwrap_or(0);
        let expected = used.max(window.initial_share(self.members.len()));
        lease.refund_above(expected.saturating_mul(2));

        // This includes quota that was recalled, which the owner's successor hasn't heard of.
        let returned = lease.totals.returned.saturating_sub(review.returned);
        if returned > 0 {
            tracing::debug!(window = %window.id, used, returned, "returned spare quota");
            self.changed(&window);
            self.to_report.insert(window.id);
        }

        // An idle window needs no further review until it gets quota again.
        if used > 0 {
            self.schedule_review(window.id, now);
        }
    }
}
