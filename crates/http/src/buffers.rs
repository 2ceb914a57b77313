//! Limits the memory for request bodies that are buffered before they are proxied.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;

/// The budget of this process, shared by all connections.
pub static BODY_MEMORY: BodyMemoryBudget = BodyMemoryBudget::new(256 << 20);

/// Smaller buffers aren't charged: each connection has one of this size anyway.
const UNCHARGED: usize = 16 * 1024;
/// Memory is reserved in steps of this size, to update the shared counter less often.
const STEP: usize = 64 * 1024;
/// A client is heavy if its other bodies use more than the budget divided by this. It can't use the
/// last quarter of the budget, so that its stalled uploads leave memory for other clients.
const HEAVY_DIVISOR: usize = 64;
/// Clients are hashed to this many counters.
const CLIENT_COUNTERS: usize = 4096;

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
    /// A plugin needs the whole body. Without memory, the request is rejected.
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

/// The part of the budget that a body uses, until it is dropped.
pub struct Reservation {
    budget: &'static BodyMemoryBudget,
    /// Who sends the body, if it counts toward a client's share.
    client: Option<IpAddr>,
    bytes: usize,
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
            bytes: 0,
        }
    }

    /// The bytes in use by the client.
    fn client_counter(&self) -> Option<&'static AtomicUsize> {
        let mut hasher = DefaultHasher::new();
        self.client?.hash(&mut hasher);
        Some(&self.budget.clients[hasher.finish() as usize % CLIENT_COUNTERS])
    }

    /// Reserves memory for `bytes` in total. Returns false if this would exceed the limit.
    pub fn grow(&mut self, bytes: usize, need: Need) -> bool {
        if bytes <= UNCHARGED || bytes <= self.bytes {
            return true;
        }
        let bytes = bytes.next_multiple_of(STEP);
        let more = bytes - self.bytes;
        let limit = self.budget.limit.load(Ordering::Relaxed);
        let client = self.client_counter();
        let other_bodies = client.map_or(0, |used| used.load(Ordering::Relaxed) - self.bytes);
        let limit = match need {
            Need::Optional => limit / 2,
            Need::Required if other_bodies > limit / HEAVY_DIVISOR => limit / 4 * 3,
            Need::Required => limit,
        };
        if self
            .budget
            .used
            .fetch_add(more, Ordering::Relaxed)
            .saturating_add(more)
            > limit
        {
            self.budget.used.fetch_sub(more, Ordering::Relaxed);
            if need == Need::Required {
                self.budget.rejected.fetch_add(1, Ordering::Relaxed);
            }
            return false;
        }
        if let Some(used) = client {
            used.fetch_add(more, Ordering::Relaxed);
        }
        self.bytes = bytes;
        true
    }

    /// Charges bytes that are already in memory to the budget, even if this exceeds the limit.
    pub fn charge(bytes: Bytes) -> Bytes {
        let mut reservation = Self::new(&BODY_MEMORY);
        if bytes.len() > UNCHARGED {
            reservation.bytes = bytes.len();
            BODY_MEMORY.used.fetch_add(bytes.len(), Ordering::Relaxed);
        }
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
        if self.bytes == 0 {
            return;
        }
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Some(used) = self.client_counter() {
            used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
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
