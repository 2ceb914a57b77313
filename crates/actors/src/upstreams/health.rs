//! Shows and sets the health of targets, for the Admin API.
use std::time::Instant;

use troop_routing::balancer::transitions;
use troop_routing::balancer::upstream_health::{
    AddressHealth, BalancerHealth, SetHealthError, TargetHealth, TargetSelector, UpstreamHealth,
};
use uuid::Uuid;

use crate::upstreams::{Upstreams, address_health, dns_source, target_health};

impl UpstreamHealth for Upstreams {
    fn target(&self, upstream: Uuid, target: Uuid) -> Option<TargetHealth> {
        let balancer = Upstreams::balancer(self, upstream)?;
        let ring = balancer.ring();
        let ring_target = ring.target(target)?;
        let state = target_health(&balancer, ring_target);
        let addresses = ring_target.addresses.iter().map(|address| {
            let transitions = address.stats.transitions.list();
            let oldest = transitions
                .first()
                .filter(|_| transitions.len() == transitions::KEPT);
            AddressHealth {
                ip: address.ip.to_string(),
                port: address.port,
                weight: address.weight.into(),
                state: address_health(&balancer, ring_target, address),
                known_since: oldest.map_or(self.started_at(), |oldest| oldest.at),
                transitions,
                last_check: address.stats.probes.last(),
                is_unreachable: address.stats.is_unreachable(Instant::now()),
            }
        });
        let to = &ring_target.target;
        Some(TargetHealth {
            host: to.host.to_string(),
            port: to.port,
            dns: dns_source(ring_target),
            node_weight: to.weight.into(),
            addresses: addresses.collect(),
            state,
        })
    }

    fn balancer(&self, upstream: Uuid) -> Option<BalancerHealth> {
        let balancer = Upstreams::balancer(self, upstream)?;
        let targets: Vec<Uuid> = balancer
            .ring()
            .targets
            .iter()
            .map(|ring_target| ring_target.target.id)
            .collect();
        let hosts = targets
            .into_iter()
            .filter_map(|target| self.target(upstream, target))
            .collect();
        Some(BalancerHealth {
            healthy: balancer.healthy(),
            checks: balancer.policy.checks.enabled,
            checks_connections: balancer.policy.checks.counts_tcp_failures,
            hosts,
        })
    }

    fn changes(&self) -> u64 {
        self.counts().changes()
    }

    fn set(&self, selector: &TargetSelector, healthy: bool) -> Result<(), SetHealthError> {
        let known = self
            .target(selector.upstream, selector.target)
            .map_or_else(Vec::new, |target| target.addresses);
        if selector.address.is_some() && !known.iter().any(|a| selector.selects(&a.ip, a.port)) {
            return Err(SetHealthError::UnknownAddress);
        }
        self.set_health(selector, healthy)
            .map(drop)
            .map_err(|_| SetHealthError::NoChecks)
    }
}
