//! The released paths in `troop::actors`.

pub mod authority {
    pub use troop_authority::{
        AUDIT, Authority, ChangeGuard, ChangeOrigin, ChangeSource, ChangeTool, Dbless,
        WriteConcern, WriteReceipt, validate, validate_limited,
    };
}

pub mod cache {
    pub use troop_actors::cache::{CacheActor, MAILBOX};
}

pub mod catalog {
    pub use troop_actors::catalog::{
        BuildSnapshot, CatalogHandle, Configuration, PublishSnapshot, change_stored, load,
    };
}

pub mod circuit_breakers {
    pub use troop_actors::circuit_breakers::{CircuitBreakers, MAILBOX};
}

pub mod database_limits {
    pub use troop_actors::database_limits::{DatabaseLimits, SavedCount};
}

pub mod entity_writer {
    pub use troop_authority::entity_writer::PluginChanges;
}

pub mod health_checker {
    pub use troop_actors::health_checker::{CheckSchedule, HealthChecker};
}

pub mod probe {
    pub use troop_actors::probe::Probe;
}

pub mod rate_limits {
    pub use troop_actors::rate_limits::{CLUSTER_MAILBOX, ClusterCounters, MAILBOX, RateLimits};
}

pub mod redis {
    pub use troop_redis::RedisConnections;
}

pub mod replication {
    pub use troop_authority::replication::{
        Commands, LimitStats, MeasuredChange, NodeLoad, Replication, SharedLimits, first, in_time,
        is_command,
    };
}

pub mod resolver {
    pub use troop_actors::resolver::{DnsOptions, DnsOrder, start};
}

pub mod supervise {
    pub use troop_supervise::{Supervised, supervise_foreign as supervise};
}

pub mod upstream {
    pub use troop_actors::upstream::{
        BalancerSlot, HealthChanged, HealthForwarder, Reconfigure, ResolveAgain, Stop,
        UpstreamActor, UpstreamCounts,
    };
}

pub mod upstreams {
    pub use troop_actors::upstreams::{
        DNS_PENDING, NoHealthChecker, TargetSelector, TargetState, Upstreams, address_health,
        dns_source, target_health,
    };
}

pub mod vaults {
    pub use troop_actors::vaults::{FailingSecret, FailingSecrets, SecretAuthority, SecretCache};
}
