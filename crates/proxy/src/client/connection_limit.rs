//! Limits the number of connections to upstreams, so that file descriptors remain for everything
//! else.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use troop_runtime::services::accounts::{Resource, ServiceAccount, Supply, UpstreamCharge};

/// The limit for all workers.
#[derive(Clone, Debug)]
pub struct ConnectionLimit(Arc<PermitCount>);

#[derive(Debug)]
struct PermitCount {
    max: u64,
    used: AtomicU64,
}

/// A permit for one connection. Released when dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    count: Arc<PermitCount>,
    charge: Option<UpstreamCharge>,
}

impl ConnectionLimit {
    pub fn new(max: u64) -> Self {
        Self(Arc::new(PermitCount {
            max,
            used: AtomicU64::new(0),
        }))
    }

    /// A permit for another connection, unless the limit is reached.
    pub fn acquire(&self) -> Option<ConnectionPermit> {
        let permit = ConnectionPermit {
            count: Arc::clone(&self.0),
            charge: None,
        };
        // if the limit was exceeded, dropping the permit corrects the count
        (self.0.used.fetch_add(1, Ordering::Relaxed) < self.0.max).then_some(permit)
    }

    /// A permit that counts for this service. There is none if permits are short and the service
    /// already holds its share of them.
    pub(crate) fn acquire_for(&self, account: &Arc<ServiceAccount>) -> Option<ConnectionPermit> {
        if !self.allows(account) {
            return None;
        }

        let mut permit = self.acquire()?;
        permit.charge_to(account);
        Some(permit)
    }

    /// Whether this service may have another connection.
    #[inline]
    pub(crate) fn allows(&self, account: &ServiceAccount) -> bool {
        let held = account.held(Resource::UpstreamConnections);
        self.supply().allows(held)
    }

    #[inline]
    pub(crate) fn supply(&self) -> Supply {
        let limit = self.0.max;
        let free = limit.saturating_sub(self.0.used.load(Ordering::Relaxed));
        Supply { limit, free }
    }

    /// Whether idle connections should be closed: less than a quarter of the permits is available.
    pub fn is_nearly_reached(&self) -> bool {
        self.0.used.load(Ordering::Relaxed) > self.0.max / 4 * 3
    }
}

impl ConnectionPermit {
    /// Counts the connection for this service, instead of the one that has used it before.
    #[inline]
    pub(crate) fn charge_to(&mut self, account: &Arc<ServiceAccount>) {
        if !self.charge.as_ref().is_some_and(|own| own.is_for(account)) {
            self.charge = Some(UpstreamCharge::new(account));
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.count.used.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::ConnectionLimit;

    #[test]
    fn a_place_is_free_again_when_it_is_dropped() {
        let limit = ConnectionLimit::new(2);
        let (first, _second) = (limit.acquire(), limit.acquire());
        assert!(
            first.is_some()
                && limit.acquire().is_none()
                && limit.acquire().is_none()
                && limit.is_nearly_reached()
        );
        drop(first);
        assert!(limit.acquire().is_some());
    }
}
