//! Targets that get their addresses from a source that announces changes, instead of from DNS.
//!
//! Such a target has [`ENDPOINTS_TAG`]. Its host must also be a name in DNS, which a node uses if
//! it has no source, or while the source is out of date.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use troop_model::reserved_tags::ENDPOINTS;

use super::dns::{DnsRecord, DnsRecordType, DnsResult, ResolvedName, Resolver};
use super::{Balancer, BalancerTarget};

/// The start of a target's tag. The rest is the name by which the source knows the target's port.
pub const ENDPOINTS_TAG: &str = ENDPOINTS.start;

/// How often the source is asked although it has announced no change.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// Knows the instances behind host names. It calls [`Balancer::endpoints_changed`] after a change.
pub trait EndpointSource: Send + Sync {
    /// Returns `None` if the source knows nothing about this host. Must not wait.
    fn endpoints(&self, host: &str, port_name: &str) -> Option<KnownEndpoints>;
}

/// The instances that may get new requests. There may be none.
pub struct KnownEndpoints {
    pub addresses: Vec<SocketAddr>,
    /// If this is false, the addresses are only used when DNS fails.
    pub is_current: bool,
}

impl KnownEndpoints {
    fn into_records(self) -> Arc<ResolvedName> {
        let kind = match self.addresses.first() {
            Some(SocketAddr::V6(_)) => DnsRecordType::Aaaa,
            _ => DnsRecordType::A,
        };
        let records = self.addresses.into_iter().map(|address| DnsRecord {
            port: Some(address.port()),
            ..address.ip().into()
        });
        let expires = Instant::now() + ASK_AGAIN;
        Arc::new(ResolvedName::new(kind, records.collect(), expires, false))
    }
}

impl Resolver {
    /// Sets the node's source of endpoints. Only the first call has an effect.
    pub fn use_endpoints(&self, source: Arc<dyn EndpointSource>) {
        self.cache().endpoint_source.get_or_init(|| source);
    }

    /// The addresses of a target, from the source of endpoints or from DNS.
    pub async fn resolve_target(&self, target: &BalancerTarget) -> DnsResult {
        let outdated = match self.known_endpoints(target) {
            Some(known) if known.is_current => return Ok(known.into_records()),
            known => known,
        };

        let from_dns = self.resolve_fresh(&target.host).await;
        from_dns.or_else(|error| outdated.map(KnownEndpoints::into_records).ok_or(error))
    }

    /// The addresses of a target that doesn't depend on DNS at the moment.
    pub(super) fn current_endpoints(&self, target: &BalancerTarget) -> Option<Arc<ResolvedName>> {
        let known = self.known_endpoints(target)?;
        known.is_current.then(|| known.into_records())
    }

    fn known_endpoints(&self, target: &BalancerTarget) -> Option<KnownEndpoints> {
        let port_name = target.endpoints_port.as_deref()?;
        let source = self.cache().endpoint_source.get()?;
        source.endpoints(&target.host, port_name)
    }
}

impl Balancer {
    /// Has the ring updated if the endpoints of one of its targets' hosts may have changed.
    pub fn endpoints_changed(&self, has_changed: &dyn Fn(&str) -> bool) {
        let ring = self.ring.load();
        let mut targets = ring.targets.iter().map(|each| &each.target);
        if targets.any(|target| target.endpoints_port.is_some() && has_changed(&target.host))
            && let Some(watcher) = &self.watcher
        {
            watcher.names_changed();
        }
    }
}
