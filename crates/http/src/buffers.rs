//! Limits the memory for bodies: those that are read, and those that plugins fetch or produce.
//!
//! Code that holds a body has a [`Reservation`]. The engine runs plugins in a [`MemoryScope`],
//! which charges their reservations to the request's service and notes if one is refused.

mod waiting;

use std::cell::Cell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use scoped_tls_hkt::scoped_thread_local;

use waiting::Progress;

/// The budget of this process, shared by all connections.
pub static BODY_MEMORY: BodyMemoryBudget = BodyMemoryBudget::new(256 << 20);

/// Smaller buffers aren't charged: each connection has one of this size anyway.
pub const UNCHARGED: usize = 16 * 1024;
/// Memory is reserved in steps of this size, to update the shared counter less often.
const STEP: usize = 64 * 1024;
/// A client is heavy if its other bodies use more than the budget divided by this. It can't use the
/// last quarter of the budget, so that its stalled uploads leave memory for other clients.
const HEAVY_DIVISOR: usize = 64;
/// Clients are hashed to this many counters.
const CLIENT_COUNTERS: usize = 4096;
/// A service may hold this many times the memory that it leaves free. So one service can use eight
/// ninths of the budget, and the one that holds the most is always the first to be refused.
const HELD_PER_FREE: usize = 8;

/// How much memory buffered bodies may use together, and how much they use.
pub struct BodyMemoryBudget {
    used: AtomicUsize,
    limit: AtomicUsize,
    rejected: AtomicU64,
    /// Bytes in use by client.
    clients: [AtomicUsize; CLIENT_COUNTERS],
}

/// Why a body is buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// A plugin needs the whole body. If it gets no memory, the request is rejected.
    Required,
    /// The body could also be streamed. Only half of the budget is available, so that such requests
    /// never use up what others need.
    Optional,
}

impl BodyMemoryBudget {
    const fn new(limit: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            limit: AtomicUsize::new(limit),
            rejected: AtomicU64::new(0),
            clients: [const { AtomicUsize::new(0) }; CLIENT_COUNTERS],
        }
    }

    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(
            usize::try_from(bytes).unwrap_or(usize::MAX),
            Ordering::Relaxed,
        );
    }

    /// Bytes in use.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Requests that were rejected because the limit was reached.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }
}

/// The part of the budget that the bodies of one service use.
#[derive(Debug, Default)]
pub struct MemoryShare {
    used: AtomicUsize,
    progress: Progress,
}

impl MemoryShare {
    /// Bytes in use.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

/// Says for which service code runs, and notes whether that code has lacked memory.
///
/// Plugins read and create bodies through functions that know nothing about requests, and may
/// handle their errors in any way. With a scope, the engine needs no help from them.
pub struct MemoryScope<'a> {
    share: &'a Arc<MemoryShare>,
    was_refused: Cell<bool>,
    /// See [`MemoryScope::prepaid`].
    prepaid: usize,
}

scoped_thread_local!(static SCOPE: for<'a> &'a MemoryScope<'a>);

impl<'a> MemoryScope<'a> {
    #[inline]
    pub fn new(share: &'a Arc<MemoryShare>) -> Self {
        Self::prepaid(share, 0)
    }

    /// A scope for code that can't wait for memory, and whose caller has therefore reserved this
    /// many bytes for it. Reservations up to this size succeed, and don't count a second time.
    #[inline]
    pub fn prepaid(share: &'a Arc<MemoryShare>, bytes: usize) -> Self {
        Self {
            share,
            was_refused: Cell::new(false),
            prepaid: bytes,
        }
    }

    /// Runs code in this scope. A future must enter it each time that it is polled.
    #[inline]
    pub fn enter<T>(&self, run: impl FnOnce() -> T) -> T {
        SCOPE.set(self, run)
    }

    /// Whether code in this scope was refused memory that it required.
    #[inline]
    pub fn was_refused(&self) -> bool {
        self.was_refused.get()
    }

    /// Whether the caller runs in a scope, and so on behalf of a request.
    pub fn is_entered() -> bool {
        SCOPE.is_set()
    }
}

/// The part of the budget that a body uses, until it is dropped.
pub struct Reservation {
    budget: &'static BodyMemoryBudget,
    /// Who sends the body, if it counts toward a client's share.
    client: Option<IpAddr>,
    /// The share of the body's service. By default, the scope of its first bytes provides it.
    service: Option<Arc<MemoryShare>>,
    bytes: usize,
    /// How long the body has waited for memory so far.
    waited: Duration,
}

impl Reservation {
    pub fn new(budget: &'static BodyMemoryBudget) -> Self {
        Self::for_client(budget, None)
    }

    /// A reservation that counts toward this client's share.
    pub fn for_client(budget: &'static BodyMemoryBudget, client: Option<IpAddr>) -> Self {
        Self {
            budget,
            client,
            service: None,
            bytes: 0,
            waited: Duration::ZERO,
        }
    }

    /// A reservation for the service with this share, for code that runs outside of its scope.
    pub fn for_service(budget: &'static BodyMemoryBudget, share: Arc<MemoryShare>) -> Self {
        let mut reservation = Self::new(budget);
        reservation.service = Some(share);
        reservation
    }

    /// The bytes in use by the client for this service. Behind a load balancer, all clients may
    /// have one address, and their uploads to one service must not count against another.
    fn client_counter(&self) -> Option<&'static AtomicUsize> {
        let mut hasher = DefaultHasher::new();
        (self.client?, self.service.as_ref().map(Arc::as_ptr)).hash(&mut hasher);
        Some(&self.budget.clients[hasher.finish() as usize % CLIENT_COUNTERS])
    }

    /// Reserves memory for `bytes` in total. Returns false if this would exceed the limit, or the
    /// share of the client or service. If a plugin has required the memory, its request fails.
    pub fn grow(&mut self, bytes: usize, need: Need) -> bool {
        if self.covers(bytes) || (SCOPE.is_set() && bytes <= SCOPE.with(|scope| scope.prepaid)) {
            return true;
        }

        self.join_scope();
        let fits = self.grow_below(bytes, self.ceiling(need), HELD_PER_FREE);
        if !fits && need == Need::Required {
            let is_counted = SCOPE.is_set() && SCOPE.with(|scope| scope.was_refused.replace(true));
            if !is_counted {
                self.budget.rejected.fetch_add(1, Ordering::Relaxed);
            }
        }
        fits
    }

    /// Like [`Reservation::grow`], for a body that can go to a temporary file instead. That costs
    /// little, so the body only stays in memory while at most a sixteenth of the budget is in use.
    pub(crate) fn grow_instead_of_file(&mut self, bytes: usize) -> bool {
        self.grow_within_sixteenths(bytes, 1)
    }

    /// Like [`Reservation::grow`], for bytes on their way to or from a temporary file. Files are
    /// needed most when bodies have filled their sixteenth, so these bytes can use another one.
    pub fn grow_for_file(&mut self, bytes: usize, need: Need) -> bool {
        if need == Need::Required {
            return self.grow(bytes, need);
        }
        self.grow_within_sixteenths(bytes, 2)
    }

    fn grow_within_sixteenths(&mut self, bytes: usize, sixteenths: usize) -> bool {
        if self.covers(bytes) {
            return true;
        }

        self.join_scope();
        let ceiling = self.budget.limit.load(Ordering::Relaxed) / 16 * sixteenths;
        self.grow_below(bytes, ceiling, HELD_PER_FREE)
    }

    /// How much all bodies together may use if this one is to grow.
    fn ceiling(&self, need: Need) -> usize {
        let limit = self.budget.limit.load(Ordering::Relaxed);
        let client = self.client_counter();
        let other_bodies = client.map_or(0, |used| used.load(Ordering::Relaxed) - self.bytes);
        match need {
            Need::Optional => limit / 2,
            Need::Required if other_bodies > limit / HEAVY_DIVISOR => limit / 4 * 3,
            Need::Required => limit,
        }
    }

    fn join_scope(&mut self) {
        if self.bytes == 0 && self.service.is_none() && SCOPE.is_set() {
            self.service = Some(SCOPE.with(|scope| Arc::clone(scope.share)));
        }
    }

    fn covers(&self, bytes: usize) -> bool {
        bytes <= UNCHARGED || bytes <= self.bytes
    }

    /// Grows if all bodies together stay within `ceiling`, and the service within its share.
    fn grow_below(&mut self, bytes: usize, ceiling: usize, held_per_free: usize) -> bool {
        let before = self.bytes;
        if bytes > ceiling
            || !self.has_room(
                bytes.next_multiple_of(STEP) - before,
                ceiling,
                held_per_free,
            )
        {
            return false;
        }

        // Another worker may take the same room meanwhile.
        self.resize(bytes.next_multiple_of(STEP));
        let fits = self.has_room(0, ceiling, held_per_free);
        if !fits {
            self.resize(before);
        }
        fits
    }

    fn has_room(&self, more: usize, ceiling: usize, held_per_free: usize) -> bool {
        let used = self.budget.used().saturating_add(more);
        let limit = self.budget.limit.load(Ordering::Relaxed);
        let fair_share = limit.saturating_sub(used).saturating_mul(held_per_free);
        let service = self.service.as_ref();
        let held = service.map_or(0, |share| share.used().saturating_add(more));

        // A body that the budget has room for must be able to pass an idle node.
        let is_alone = used == self.bytes + more;
        used <= ceiling && (held <= fair_share || is_alone)
    }

    /// Counts this many bytes from now on, even if that exceeds the limit.
    pub fn resize(&mut self, bytes: usize) {
        let bytes = if bytes > UNCHARGED { bytes } else { 0 };
        if bytes == self.bytes {
            return;
        }
        self.join_scope();

        // Atomic sums wrap around, so this also subtracts.
        let difference = bytes.wrapping_sub(self.bytes);
        let service = self.service.as_ref().map(|share| &share.used);
        let counters = [Some(&self.budget.used), self.client_counter(), service];
        for counter in counters.into_iter().flatten() {
            counter.fetch_add(difference, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }

    /// Returns what is reserved beyond this many bytes.
    pub fn shrink_to(&mut self, bytes: usize) {
        if bytes < self.bytes {
            self.resize(bytes);
        }
    }

    /// Charges bytes that are already in memory to the budget, even if this exceeds the limit. If a
    /// plugin exceeds it this way, its request fails, which frees them.
    pub fn charge(bytes: Bytes) -> Bytes {
        let mut reservation = Self::new(&BODY_MEMORY);
        if SCOPE.is_set() {
            reservation.grow(bytes.len(), Need::Required);
        }
        reservation.resize(bytes.len());
        reservation.hold(bytes)
    }

    /// Keeps the reservation until the last copy of `bytes` is dropped.
    pub fn hold(self, bytes: Bytes) -> Bytes {
        if self.bytes == 0 {
            bytes
        } else {
            Bytes::from_owner(ReservedBytes {
                bytes,
                _reservation: self,
            })
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

struct ReservedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static MEMORY: BodyMemoryBudget = BodyMemoryBudget::new(8 * STEP);

    #[test]
    fn memory_is_limited_and_released_with_the_last_copy() {
        let mut small = Reservation::new(&MEMORY);
        assert!(small.grow(UNCHARGED, Need::Optional));
        assert_eq!(MEMORY.used(), 0);
        let mut first = Reservation::new(&MEMORY);
        assert!(first.grow(3 * STEP + 1, Need::Optional));
        assert!(
            !first.grow(5 * STEP, Need::Optional),
            "half of the memory is for bodies that plugins need"
        );
        assert!(first.grow(5 * STEP, Need::Required));
        assert!(!Reservation::new(&MEMORY).grow(5 * STEP, Need::Required));
        assert_eq!((MEMORY.used(), MEMORY.rejected()), (5 * STEP, 1));
        let bytes = first.hold(Bytes::from_static(b"body"));
        let copy = bytes.slice(1..);
        drop(bytes);
        assert_eq!((MEMORY.used(), copy.as_ref()), (5 * STEP, &b"ody"[..]));
        drop(copy);
        assert_eq!(MEMORY.used(), 0);
    }

    /// Reserves one step after another for a service, until it is refused.
    fn fill(budget: &'static BodyMemoryBudget, scope: &MemoryScope<'_>) -> Vec<Reservation> {
        let bodies = std::iter::from_fn(|| {
            let mut memory = Reservation::new(budget);
            memory.grow(STEP, Need::Required).then_some(memory)
        });
        scope.enter(|| bodies.collect())
    }

    #[test]
    fn the_service_that_holds_the_most_is_refused_first() {
        static BUDGET: BodyMemoryBudget = BodyMemoryBudget::new(90 * STEP);
        let (heavy, light) = (Arc::default(), Arc::default());
        let mut stalled = fill(&BUDGET, &MemoryScope::new(&heavy));
        let others = fill(&BUDGET, &MemoryScope::new(&light));
        assert_eq!((stalled.len(), others.len()), (80, 8));

        // What the heavy service frees goes to the other one.
        stalled.truncate(75);
        assert!(fill(&BUDGET, &MemoryScope::new(&heavy)).is_empty());
        assert_eq!(fill(&BUDGET, &MemoryScope::new(&light)).len(), 5);

        drop((stalled, others));
        assert_eq!((BUDGET.used(), heavy.used(), light.used()), (0, 0, 0));
    }

    #[test]
    fn a_scope_notes_only_required_memory_and_counts_one_rejection() {
        static BUDGET: BodyMemoryBudget = BodyMemoryBudget::new(STEP);
        let share = Arc::default();
        let scope = MemoryScope::new(&share);
        let grow = |need| scope.enter(|| Reservation::new(&BUDGET).grow(2 * STEP, need));
        assert!(!grow(Need::Optional) && !scope.was_refused());

        for _ in 0..2 {
            assert!(!grow(Need::Required) && scope.was_refused());
        }
        assert_eq!(BUDGET.rejected(), 1);
    }

    #[test]
    fn one_client_leaves_memory_for_others() {
        static BUDGET: BodyMemoryBudget = BodyMemoryBudget::new(8 * STEP);
        let upload = |client: u8, steps: usize| {
            let client = IpAddr::from([10, 0, 0, client]);
            let mut memory = Reservation::for_client(&BUDGET, Some(client));
            let fits = (1..=steps).all(|step| memory.grow(step * STEP, Need::Required));
            fits.then_some(memory)
        };
        assert!(upload(1, 8).is_some(), "a single body can use all of it");
        let stalled: Vec<_> = (0..8).filter_map(|_| upload(1, 1)).collect();
        assert_eq!(stalled.len(), 6);
        assert!(upload(2, 2).is_some());
        drop(stalled);
        assert!(upload(1, 8).is_some(), "its share is free again");
    }
}
