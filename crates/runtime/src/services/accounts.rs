//! What each service holds of the node's connections and memory, so that a service in trouble can't
//! take what the others need.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use troop_base::clock;
use troop_http::buffers::MemoryShare;
use uuid::Uuid;

use crate::services::upstream_limits::retries::RetryCounts;

/// A resource is short when less than its limit divided by this is free.
const RESERVE_DIVISOR: u64 = 10;

/// The accounts by the ID of their service. Like descriptors, they belong to the process.
static ACCOUNTS: Mutex<BTreeMap<Uuid, Weak<ServiceAccount>>> = Mutex::new(BTreeMap::new());

/// Something of which a node has a fixed amount for all services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    ClientConnections,
    UpstreamConnections,
    /// The memory for bodies, in bytes.
    Memory,
}

impl Resource {
    pub const ALL: [Self; 3] = [
        Self::ClientConnections,
        Self::UpstreamConnections,
        Self::Memory,
    ];

    /// Its name in metrics, logs and the reports of nodes.
    pub fn name(self) -> &'static str {
        match self {
            Self::ClientConnections => "client_connections",
            Self::UpstreamConnections => "upstream_connections",
            Self::Memory => "memory",
        }
    }
}

/// How much of a resource a node has, and how much of that is free.
#[derive(Clone, Copy, Debug)]
pub struct Supply {
    pub limit: u64,
    pub free: u64,
}

impl Supply {
    /// The amount that is kept for the services that hold little.
    #[inline]
    pub fn reserve(self) -> u64 {
        self.limit / RESERVE_DIVISOR
    }

    #[inline]
    pub fn is_short(self) -> bool {
        self.free < self.reserve()
    }

    /// Whether a service that already has `held` may take more.
    ///
    /// As the reserve shrinks, so does the amount that one service may hold. The largest holder is
    /// therefore stopped first, without any comparison between services. The amount falls with the
    /// square of what is left, so that each further service that hangs leaves a good part of it.
    #[inline]
    pub fn allows(self, held: u64) -> bool {
        if !self.is_short() {
            return true;
        }

        let reserve_left = self.free as f64 / self.reserve() as f64;
        held as f64 <= self.limit as f64 * reserve_left * reserve_left
    }
}

/// What one service holds. It outlasts changes of the service, as its requests do.
pub struct ServiceAccount {
    service: Uuid,
    /// The bytes of the service's bodies.
    pub memory: Arc<MemoryShare>,
    pub retries: RetryCounts,
    client_connections: AtomicU64,
    upstream_connections: AtomicU64,
    /// These are in the order of [`Resource::ALL`].
    rejections: [RejectionCount; Resource::ALL.len()],
}

#[derive(Default)]
struct RejectionCount {
    total: AtomicU64,
    /// The time of the last rejection, in milliseconds since the Unix epoch.
    last_at: AtomicU64,
}

impl ServiceAccount {
    /// The account of this service. This takes a lock, so requests use the one in their snapshot.
    pub fn of(service: Uuid) -> Arc<Self> {
        let mut accounts = ACCOUNTS.lock();
        if let Some(account) = accounts.get(&service).and_then(Weak::upgrade) {
            return account;
        }

        let account = Arc::new(Self {
            service,
            memory: Arc::default(),
            retries: RetryCounts::default(),
            client_connections: AtomicU64::new(0),
            upstream_connections: AtomicU64::new(0),
            rejections: Default::default(),
        });
        accounts.insert(service, Arc::downgrade(&account));
        account
    }

    /// All accounts that are in use.
    pub fn all() -> Vec<Arc<Self>> {
        ACCOUNTS.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// The ID of the service.
    pub fn service(&self) -> Uuid {
        self.service
    }

    #[inline]
    pub fn held(&self, resource: Resource) -> u64 {
        match resource {
            Resource::ClientConnections => self.client_connections.load(Ordering::Relaxed),
            Resource::UpstreamConnections => self.upstream_connections.load(Ordering::Relaxed),
            Resource::Memory => self.memory.used() as u64,
        }
    }

    /// Counts a request that was rejected because the service may hold no more of the resource.
    #[cold]
    pub fn count_rejection(&self, resource: Resource) {
        let count = &self.rejections[resource as usize];
        let now = clock::unix_millis(SystemTime::now());
        count.last_at.store(now, Ordering::Relaxed);
        count.total.fetch_add(1, Ordering::Relaxed);

        tracing::debug!(
            service = %self.service,
            resource = resource.name(),
            held = self.held(resource),
            "request rejected to leave room for other services"
        );
    }

    /// The number of requests that were rejected for this resource.
    pub fn rejections(&self, resource: Resource) -> u64 {
        let count = &self.rejections[resource as usize];
        count.total.load(Ordering::Relaxed)
    }

    /// Whether a request was rejected for this resource within the last `period`.
    pub fn has_rejected_within(&self, resource: Resource, period: Duration) -> bool {
        if self.rejections(resource) == 0 {
            return false;
        }

        let count = &self.rejections[resource as usize];
        let now = clock::unix_millis(SystemTime::now());
        let age = now.saturating_sub(count.last_at.load(Ordering::Relaxed));
        Duration::from_millis(age) < period
    }
}

impl Drop for ServiceAccount {
    fn drop(&mut self) {
        // The service may have got a new account since the last reference to this one was dropped.
        let mut accounts = ACCOUNTS.lock();
        let current = accounts.get(&self.service);
        if current.is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&self.service);
        }
    }
}

impl std::fmt::Debug for ServiceAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ServiceAccount({})", self.service)
    }
}

/// Counts a client's connection for a service, until it is dropped.
#[derive(Debug)]
pub struct ClientCharge(Arc<ServiceAccount>);

impl ClientCharge {
    #[inline]
    pub fn new(account: &Arc<ServiceAccount>) -> Self {
        account.client_connections.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(account))
    }
}

impl Drop for ClientCharge {
    #[inline]
    fn drop(&mut self) {
        self.0.client_connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a connection to an upstream for a service, until it is dropped.
#[derive(Debug)]
pub struct UpstreamCharge(Arc<ServiceAccount>);

impl UpstreamCharge {
    pub fn new(account: &Arc<ServiceAccount>) -> Self {
        account.upstream_connections.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(account))
    }

    #[inline]
    pub fn is_for(&self, account: &Arc<ServiceAccount>) -> bool {
        Arc::ptr_eq(&self.0, account)
    }
}

impl Drop for UpstreamCharge {
    fn drop(&mut self) {
        self.0.upstream_connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets a service take all that it may, and returns how much that is.
    fn hang(supply: &mut Supply) -> u64 {
        let mut held = 0;
        while supply.free > 0 && supply.allows(held) {
            supply.free -= 1;
            held += 1;
        }
        held
    }

    fn with_free(free: u64) -> Supply {
        Supply { limit: 2000, free }
    }

    #[test]
    fn a_single_service_can_use_nine_tenths() {
        assert_eq!(hang(&mut with_free(2000)), 1810);
    }

    #[test]
    fn a_busy_service_goes_on_beside_a_larger_one() {
        let mut supply = with_free(2000 - 700);
        hang(&mut supply);
        assert!(supply.allows(700));
    }

    #[test]
    fn five_services_that_hang_in_turn_leave_room() {
        let mut supply = with_free(2000);
        for _ in 0..5 {
            hang(&mut supply);
        }
        assert!(supply.free > 0 && supply.allows(1), "{supply:?}");
    }

    #[test]
    fn an_account_lasts_as_long_as_anything_is_charged_to_it() {
        let service = Uuid::from_u128(1);
        let charge = ClientCharge::new(&ServiceAccount::of(service));
        let held = ServiceAccount::of(service).held(Resource::ClientConnections);
        assert_eq!(held, 1);

        drop(charge);
        assert!(!ACCOUNTS.lock().contains_key(&service));
    }
}
