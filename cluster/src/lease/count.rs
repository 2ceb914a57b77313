//! The count of a window, in a form whose copies can be merged in any order.
//!
//! Each run of a node that has owned the window has a part, which only that run increases. So the
//! counts of two owners add up after a partition, and an old copy changes nothing. The oldest parts
//! are folded into one, so that a count doesn't grow with the owners that it has had.

use bincode::{Decode, Encode};

use super::QuotaTotals;

/// Maximum number of parts. Requests are only lost if two copies have each folded some that the
/// other has never seen.
const MAX_PARTS: usize = 8;
/// The writer of a part that includes all parts which began at its time or earlier.
pub(super) const FOLDED: u32 = u32::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct CountPart {
    /// When the part began, in seconds since 1970.
    since: u32,
    writer: u32,
    counted: u32,
    refunded: u32,
}

impl CountPart {
    fn new(since: u32, writer: u32, totals: QuotaTotals) -> Self {
        Self {
            since,
            writer,
            counted: narrow(totals.granted),
            refunded: narrow(totals.returned),
        }
    }

    fn continues(&self, earlier: &Self) -> bool {
        (self.since, self.writer) == (earlier.since, earlier.writer)
            && self.counted >= earlier.counted
            && self.refunded >= earlier.refunded
    }

    fn totals(&self) -> QuotaTotals {
        QuotaTotals {
            granted: self.counted.into(),
            returned: self.refunded.into(),
        }
    }
}

/// The parts of a count, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Count(Box<[CountPart]>);

pub(super) fn narrow(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl Count {
    pub fn totals(&self) -> QuotaTotals {
        let parts = self.0.iter().map(CountPart::totals);
        parts.fold(QuotaTotals::default(), QuotaTotals::plus)
    }

    /// Adds requests or refunds to the part of this writer.
    pub fn add(&mut self, writer: u32, amount: QuotaTotals, now: u64) {
        if let Some(part) = self.0.iter_mut().rfind(|part| part.writer == writer) {
            *part = CountPart::new(part.since, writer, part.totals().plus(amount));
            return;
        }

        self.insert(CountPart::new(self.next_time(now), writer, amount));
        self.fold_excess();
    }

    /// Adds what another copy knows. Returns whether this one has changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        // Usually, the other copy is a later state of the same parts.
        let pairs = || self.0.iter().zip(&other.0);
        if self.0.len() == other.0.len() && pairs().all(|(own, other)| other.continues(own)) {
            let has_changed = self != other;
            self.0.copy_from_slice(&other.0);
            return has_changed;
        }

        // Folded parts can only be compared if they cover the same time.
        let (before, mut other) = (self.clone(), other.clone());
        if let Some(until) = self.folded_until().max(other.folded_until()) {
            self.fold(until);
            other.fold(until);
        }

        for part in other.0.iter().take(MAX_PARTS + 1) {
            self.insert(*part);
        }
        self.fold_excess();
        *self != before
    }

    /// Catches up with totals whose parts are unknown, because an earlier version has kept them.
    pub fn raise_to(&mut self, totals: QuotaTotals, now: u64) {
        let raised = self.totals().at_least(totals);
        if raised != self.totals() {
            self.0 = Box::new([CountPart::new(self.next_time(now), FOLDED, raised)]);
        }
    }

    /// A time after that of all parts, even if the clock is behind.
    fn next_time(&self, now: u64) -> u32 {
        let after_last = self.0.last().map_or(0, |part| part.since.saturating_add(1));
        narrow(now / 1_000).max(after_last)
    }

    fn folded_until(&self) -> Option<u32> {
        let folded = self.0.first().filter(|part| part.writer == FOLDED);
        folded.map(|part| part.since)
    }

    fn insert(&mut self, new: CountPart) {
        let key = |part: &CountPart| (part.since, part.writer);
        match self.0.binary_search_by_key(&key(&new), key) {
            Ok(at) => {
                let totals = self.0[at].totals().at_least(new.totals());
                self.0[at] = CountPart::new(new.since, new.writer, totals);
            }
            Err(at) => self.0 = [&self.0[..at], &[new], &self.0[at..]].concat().into(),
        }
    }

    fn fold_excess(&mut self) {
        if self.0.len() > MAX_PARTS {
            self.fold(self.0[self.0.len() - MAX_PARTS].since);
        }
    }

    fn fold(&mut self, until: u32) {
        let at = self.0.partition_point(|part| part.since <= until);
        let folded = CountPart::new(until, FOLDED, Self(self.0[..at].into()).totals());
        self.0 = [&[folded], &self.0[at..]].concat().into();
    }
}
