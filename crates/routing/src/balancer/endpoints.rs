//! Targets that get their addresses from a source that announces changes, instead of from DNS.
//!
//! Such a target has [`ENDPOINTS_TAG`]. Its host must also be a name in DNS, which a node uses if
//! it has no source, or while the source is out of date.
//!
//! The ingress controller's targets stand for one port of a Service. They keep that port, whichever
//! others the cluster's DNS lists.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use troop_model::reserved_tags::ENDPOINTS;

use super::dns::{DnsError, DnsRecord, DnsRecordType, DnsResult, ResolvedName, Resolver};
use super::{Balancer, BalancerTarget};

/// The start of a target's tag. The rest is the name by which the source knows the target's port.
pub const ENDPOINTS_TAG: &str = ENDPOINTS.start;

/// The port of a tagged target whose instances each have their own number for the port's name.
pub const PORT_BY_NAME: u16 = 0;

/// The [`BalancerTarget::endpoints_port`] of the controller's targets that only use DNS. No tag can
/// have this value.
pub(super) const WITHOUT_ENDPOINTS: &str = "/";

/// The records of a Service are used for at least this long. Resolving its name for each request,
/// as for other names with a TTL of 0, would bring the ports of its SRV records back.
const MIN_TTL: Duration = Duration::from_secs(1);
/// How often the source is asked although it has announced no change.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// Knows the instances behind host names. It calls [`Balancer::endpoints_changed`] after a change.
pub trait EndpointSource: Send + Sync {
    /// Returns `None` if the source knows nothing about this host. Must not wait.
    fn endpoints(&self, host: &str, port_name: &str) -> Option<KnownEndpoints>;

    /// Like [`Self::endpoints`], for a source that remembers what it has given each target.
    fn endpoints_of(&self, target: &BalancerTarget, port_name: &str) -> Option<KnownEndpoints> {
        self.endpoints(&target.host, port_name)
    }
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

impl BalancerTarget {
    /// Whether the addresses of its host are useless, as only the name of its port is known.
    pub(super) fn lacks_port(&self) -> bool {
        self.port == PORT_BY_NAME && self.endpoints_port.is_some()
    }

    /// What the target may use of the result for its host.
    pub(super) fn usable_part(&self, result: DnsResult) -> DnsResult {
        match result {
            Ok(resolved) if self.endpoints_port.is_some() && resolved.is_of_service() => {
                Ok(with_min_ttl(&resolved.only_addresses()))
            }
            other => other,
        }
    }
}

fn with_min_ttl(resolved: &ResolvedName) -> Arc<ResolvedName> {
    let expires = resolved.expires.max(Instant::now() + MIN_TTL);
    let records = resolved.records.to_vec();
    Arc::new(ResolvedName::new(resolved.kind, records, expires, false))
}

impl Resolver {
    /// Sets the node's source of endpoints. Only the first call has an effect.
    pub fn use_endpoints(&self, source: Arc<dyn EndpointSource>) {
        self.cache().endpoint_source.get_or_init(|| source);
    }

    /// A number that changes whenever the source of endpoints has news about a target.
    pub fn endpoints_version(&self) -> u64 {
        self.cache().endpoint_changes.load(Ordering::Acquire)
    }

    /// The addresses of a target, from the source of endpoints or from DNS.
    pub async fn resolve_target(&self, target: &BalancerTarget) -> DnsResult {
        let outdated = match self.known_endpoints(target) {
            Some(known) if known.is_current => return Ok(known.into_records()),
            known => known,
        };

        let from_dns = match target.lacks_port() {
            true => self.resolve_named_port(target).await,
            false => target.usable_part(self.resolve_fresh(&target.host).await),
        };
        from_dns.or_else(|error| outdated.map(KnownEndpoints::into_records).ok_or(error))
    }

    /// Asks for the SRV records that Kubernetes has for just one port of a Service.
    async fn resolve_named_port(&self, target: &BalancerTarget) -> DnsResult {
        let host = &target.host;
        let names = match target.endpoints_port.as_deref().unwrap_or_default() {
            // A port without a name is the only one of its Service.
            "" => vec![host.to_string()],
            // The name of a port is unique, even between protocols.
            port => vec![
                format!("_{port}._tcp.{host}"),
                format!("_{port}._udp.{host}"),
            ],
        };

        for name in names {
            match self.resolve_fresh(&name).await {
                Ok(found) if found.kind == DnsRecordType::Srv => return Ok(with_min_ttl(&found)),
                Err(error) if error.is_failure() => return Err(error),
                _ => tracing::debug!(name, "the port of a Service has no SRV records"),
            }
        }
        Err(DnsError::Empty)
    }

    /// What DNS has last said about a target, if that is known without waiting.
    pub(super) fn cached_for(&self, target: &BalancerTarget) -> Option<DnsResult> {
        if target.lacks_port() {
            return None;
        }

        let cached = self.cached(&target.host);
        let cached = cached.or_else(|| self.last_known(&target.host).map(Ok))?;
        Some(target.usable_part(cached))
    }

    /// The addresses of a target that doesn't depend on DNS at the moment.
    pub(super) fn current_endpoints(&self, target: &BalancerTarget) -> Option<Arc<ResolvedName>> {
        let known = self.known_endpoints(target)?;
        known.is_current.then(|| known.into_records())
    }

    fn known_endpoints(&self, target: &BalancerTarget) -> Option<KnownEndpoints> {
        let port_name = target.endpoints_port.as_deref();
        let port_name = port_name.filter(|name| *name != WITHOUT_ENDPOINTS)?;
        let source = self.cache().endpoint_source.get()?;
        source.endpoints_of(target, port_name)
    }
}

impl Balancer {
    /// Has the ring updated if the endpoints of one of its targets' hosts may have changed.
    pub fn endpoints_changed(&self, has_changed: &dyn Fn(&str) -> bool) {
        let ring = self.ring.load();
        let mut targets = ring.targets.iter().map(|each| &each.target);
        if !targets.any(|target| target.endpoints_port.is_some() && has_changed(&target.host)) {
            return;
        }

        let changes = &self.resolver.cache().endpoint_changes;
        changes.fetch_add(1, Ordering::Release);
        if let Some(watcher) = &self.watcher {
            watcher.names_changed();
        }
    }

    /// The targets for which the source of endpoints has current addresses, each with these.
    pub fn current_endpoints(&self) -> Vec<(BalancerTarget, Vec<SocketAddr>)> {
        let ring = self.ring.load();
        let found = ring.targets.iter().filter_map(|each| {
            let known = self.resolver.known_endpoints(&each.target)?;
            (known.is_current).then(|| (each.target.clone(), known.addresses))
        });
        found.collect()
    }
}
