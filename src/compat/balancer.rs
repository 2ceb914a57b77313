//! The released paths in `troop::balancer`.

pub use troop_routing::balancer::{
    Address, Algorithm, Balancer, BalancerOptions, BalancerTarget, DnsError, HashInput, HashKey,
    HealthChange, HealthChecks, HealthCounters, HealthReport, HealthState, HealthWatcher, NoPeer,
    Peer, PeerId, ResolvedName, Resolver, TargetResolution,
};

pub mod address {
    pub use troop_routing::balancer::address::{Address, AddressStats, Peer, PeerId, ProbeCounts};
}

pub mod dns {
    pub use troop_routing::balancer::dns::{
        CachedName, DnsCache, DnsCounts, DnsError, DnsLookup, DnsQuery, DnsRecord, DnsRecordType,
        DnsResult, ResolvedName, Resolver, literal,
    };
}

pub mod endpoints {
    pub use troop_routing::balancer::endpoints::{ENDPOINTS_TAG, EndpointSource, KnownEndpoints};
}

pub mod hash {
    pub use troop_routing::balancer::hash::{HashInput, HashKey, HashOn, Hashing};
}

pub mod health {
    pub use troop_routing::balancer::health::{
        HealthChecks, HealthCounters, HealthReport, HealthState, HealthThresholds,
    };
}

pub mod policy {
    pub use troop_routing::balancer::policy::{
        Algorithm, BalancerOptions, BalancerTarget, DEFAULT_PORT, TargetResolution, split,
    };
}

pub mod ring {
    pub use troop_routing::balancer::ring::{AddressHistory, Ring, RingTarget};
}

pub mod sticky {
    pub use troop_routing::balancer::sticky::StickyCookie;
}

pub mod transitions {
    pub use troop_routing::balancer::transitions::{HealthTransition, HealthTransitions, KEPT};
}

pub mod upstream_health {
    pub use troop_routing::balancer::upstream_health::{
        AddressHealth, BalancerHealth, DNS_PENDING, SetHealthError, TargetHealth, TargetSelector,
        TargetState, UpstreamHealth, weights, word,
    };
}

pub mod weighted_round_robin {
    pub use troop_routing::balancer::weighted_round_robin::WeightedRoundRobin;
}
