//! Crates in which public items have moved or were renamed since a release.
//!
//! Each module has all that its crate offers today, and adds the former paths. See
//! `docs/formats.md`.

pub mod declarative {
    pub use troop_declarative::*;

    pub mod present {
        pub use troop_declarative::match_existing::{label, label_in_file};
        pub use troop_declarative::{load_onto, load_part};
    }
}

pub mod plugins {
    pub use troop_lua::changed_files as changed_lua_files;
    pub use troop_lua::custom_plugin::{
        described_schema, handler_warnings, tried_paths, unavailable_uses,
    };
    pub use troop_plugin::registry::*;
    pub use troop_traffic::rolled_back_canaries;
}

pub mod proxy {
    pub use troop_proxy::*;

    pub mod client {
        pub use troop_proxy::client::http1::PooledConnection;
        pub use troop_proxy::client::http1::connection::UpstreamConnection;
        pub use troop_proxy::client::*;

        pub mod connection {
            pub use troop_proxy::client::http1::connection::UpstreamConnection;
        }

        pub mod pool {
            pub use troop_proxy::client::PoolKey;
            pub use troop_proxy::client::http1::pool::ConnectionPool;
        }
    }

    pub mod server {
        pub use troop_proxy::server::*;

        pub mod http2 {
            pub use troop_proxy::server::http2::*;

            pub mod stream_stats {
                pub use troop_proxy::server::http2::stream::OpenStream;
            }
        }

        pub mod worker {
            pub use troop_proxy::buffers::READ_BUFFER;
            pub use troop_proxy::server::worker::*;
        }
    }

    pub mod stream {
        pub use troop_proxy::socket::{RewoundStream, Stream};
    }
}

pub mod settings {
    pub use troop_routing::router::ambiguous_paths::AmbiguousPaths;
    pub use troop_settings::*;

    pub mod listen {
        pub use troop_model::listen::Listen;
        pub use troop_settings::listen::*;
    }
}

pub mod snapshot {
    pub use troop_snapshot::service::key_pair;
    pub use troop_snapshot::*;

    pub mod access_change {
        pub use troop_snapshot::analysis::access_change::{
            AccessChange, LostRestriction, lost_restrictions,
        };
        pub use troop_snapshot::analysis::access_model::may_admit_more;
    }

    pub mod effective {
        pub use troop_snapshot::analysis::effective::{
            ClientScope, EffectivePlugin, EffectivePlugins, RouteAccess,
        };
    }

    pub mod explain {
        pub use troop_snapshot::analysis::explain::{ConsideredRoute, PluginReply, PluginTrial};
    }

    pub mod probes {
        pub use troop_snapshot::analysis::sample_requests::{
            COMMON_METHODS, SampleRequest, examples, probes,
        };
    }

    pub mod reach {
        pub use troop_snapshot::analysis::plugin_scope::{PluginReach, PluginScope, scope_of};
    }
}

pub mod store {
    pub use troop_store::embedded::EmbeddedStore as Embedded;
    pub use troop_store::*;

    pub mod embedded {
        pub use troop_store::embedded::EmbeddedStore as Embedded;
        pub use troop_store::embedded::*;
    }
}
