//! What plugins share, for authors of plugins. These paths stay when code moves between crates.

pub use troop_auth::kit::ldap;
pub use troop_cache as cache;
pub use troop_json as json;
pub use troop_kit::cloud_functions as functions;
pub use troop_kit::*;
pub use troop_oauth::kit::{old_options, session};
pub use troop_runtime::{aws, shared_results};
pub use troop_security::kit::threats;
pub use troop_traffic::kit::{failure_window, graphql, upstream_failure};
pub use troop_validation::kit::{json_schema, openapi};

pub mod auth {
    pub use troop_auth::kit::api_key;
    pub use troop_kit::auth::*;
    pub use troop_oauth::kit::{access_token, key_set, oauth2_token};
    pub use troop_plugin::unverified;

    pub mod client_certificate {
        pub use troop_auth::kit::client_certificate::*;
        pub use troop_kit::auth::certificate::{names, text};
    }
}

pub mod llm {
    pub use troop_ai::kit::llm::*;
    pub use troop_kit::llm_usage as usage;
}

pub mod logs {
    pub use troop_kit::logs::*;
    pub use troop_observability::kit::{http, severity, shorten, socket, statsd};
}

pub mod tracing {
    pub use troop_kit::tracing::*;
    pub use troop_observability::kit::{attempts, collector};
}

pub mod json_fields {
    pub use troop_json::{JsonFields, quoted as text};
}

pub mod json_tree {
    pub use troop_json::{JsonTree, PathStep, TreeFields};
}

pub mod unique_json {
    pub use troop_json::{has_other_case, uncounted as parse, uncounted_object as parse_object};
}
