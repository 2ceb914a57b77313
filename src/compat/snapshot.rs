//! The released paths in `troop::snapshot`.

pub use troop_snapshot::service::key_pair;
pub use troop_snapshot::{
    AddressPreview, AddressSelection, CertificateRequests, Certificates, Destination, Destinations,
    FoundRoute, LazyRoute, PluginLatencies, PluginPlan, Protocols, RequestRewrite, RouteEntry,
    SelectedAddress, ServiceDefaults, ServiceEntry, Snapshot, SnapshotBuilder, Timeouts,
    UpstreamTls,
};

pub mod access_change {
    pub use troop_snapshot::analysis::access_change::{
        AccessChange, LostRestriction, lost_restrictions,
    };
    pub use troop_snapshot::analysis::access_model::may_admit_more;
}

pub mod analysis {
    pub mod access_change {
        pub use troop_snapshot::analysis::access_change::{
            AccessChange, LostRestriction, lost_bans, lost_restrictions,
        };
    }

    pub mod access_model {
        pub use troop_snapshot::analysis::access_model::{
            BAN_ENTITIES, consumer_of, may_admit_more, restriction,
        };
    }

    pub mod effective {
        pub use troop_snapshot::analysis::effective::{
            ClientScope, EffectivePlugin, EffectivePlugins, RouteAccess,
        };
    }

    pub mod explain {
        pub use troop_snapshot::analysis::explain::{ConsideredRoute, PluginReply, PluginTrial};
    }

    pub mod plugin_scope {
        pub use troop_snapshot::analysis::plugin_scope::{PluginReach, PluginScope, scope_of};
    }

    pub mod protection {
        pub use troop_snapshot::analysis::protection::{RouteLimit, address_condition};
    }

    pub mod sample_requests {
        pub use troop_snapshot::analysis::sample_requests::{
            COMMON_METHODS, SampleRequest, examples, probes,
        };
    }
}

pub mod authentication {
    pub use troop_snapshot::authentication::{
        accepts_oauth2_tokens, acl_groups, anonymous_consumer, group_rules, identification,
        maps_consumers, provides_groups,
    };
}

pub mod build {
    pub use troop_snapshot::build::{BalancersByName, Destinations, SnapshotBuilder};
}

pub mod certificate_requests {
    pub use troop_snapshot::certificate_requests::CertificateRequests;
}

pub mod certificates {
    pub use troop_snapshot::certificates::{
        CertificateProblem, Certificates, KeyPairs, find_by_server_name,
    };
}

pub mod check_transport {
    pub use troop_snapshot::check_transport::{CheckProtocol, CheckTransport, CheckTransports};
}

pub mod effective {
    pub use troop_snapshot::analysis::effective::{
        ClientScope, EffectivePlugin, EffectivePlugins, RouteAccess,
    };
}

pub mod explain {
    pub use troop_snapshot::analysis::explain::{ConsideredRoute, PluginReply, PluginTrial};
}

pub mod instance {
    pub use troop_snapshot::instance::{
        BuiltPlugin, can_reject, check_global, guards_all_requests,
    };
}

pub mod latencies {
    pub use troop_snapshot::latencies::{LatencySample, PluginLatencies};
}

pub mod listeners {
    pub use troop_snapshot::listeners::{
        ListenerEntry, ListenerPort, ListenerTable, NoListener, PortNumber, PortOptions,
        PortProtocol,
    };
}

pub mod offline {
    pub use troop_snapshot::offline::{snapshot, snapshot_with};
}

pub mod plan {
    pub use troop_snapshot::plan::{InstancesByScope, PlannedPlugin, PluginPlan, ScopedInstance};
}

pub mod probes {
    pub use troop_snapshot::analysis::sample_requests::{
        COMMON_METHODS, SampleRequest, examples, probes,
    };
}

pub mod reach {
    pub use troop_snapshot::analysis::plugin_scope::{PluginReach, PluginScope, scope_of};
}

pub mod references {
    pub use troop_snapshot::references::{
        ExistingNames, NameReference, ReachingValue, named_entities, named_rows, names_host,
        reaching_values, references, upstreams_named,
    };
}

pub mod service {
    pub use troop_snapshot::service::{ServiceDefaults, ServiceEntry, Timeouts, key_pair};
}

pub mod shared_route {
    pub use troop_snapshot::shared_route::{CONDITIONS, SharedRoutes, has_same_conditions};
}

pub mod streams {
    pub use troop_snapshot::streams::{PluginTraffic, PluginsForAnyone, lacks_stream_address};
}

pub mod target {
    pub use troop_snapshot::target::{
        AddressPreview, AddressSelection, Destination, SelectedAddress,
    };
}

pub mod tls_failure {
    pub use troop_snapshot::tls_failure::{
        HEALTH_CHECK, REDIS, SERVICE, TlsSettingNames, sentence,
    };
}

pub mod upstream_names {
    pub use troop_snapshot::upstream_names::{
        DNS_NAME_TAG, SERVER_NAME_TAG, URI_TAG, UpstreamNames,
    };
}

pub mod upstream_tls {
    pub use troop_snapshot::upstream_tls::{TlsConfigCache, UpstreamTls, UpstreamTlsOptions};
}

pub mod weighted_routes {
    pub use troop_snapshot::weighted_routes::{SPLIT_TAG, WEIGHT_TAG, has_weight};
}
