//! The released paths in `troop::admin`.

pub use troop_admin_core::context::AdminContext;

pub mod access {
    pub use troop_admin_core::access::{
        AccessControl, AdminAccessOptions, AdminUser, TokenOrigin, is_set_up, missing_token,
    };

    pub mod admission {
        pub use troop_admin_core::access::admission::{Admission, require_current_users};
    }

    pub mod endpoints {
        pub use troop_admin::users::{endpoints, random_token};
    }

    pub mod known_names {
        pub use troop_admin::users::known_names::{check_endpoints, check_entity};
    }

    pub mod permissions {
        pub use troop_admin_core::access::permissions::{
            AdminAction, AdminPermissions, NamedSegment, names,
        };
    }

    pub mod roles {
        pub use troop_admin_core::access::roles::{
            BuiltInPermission, BuiltInRole, endpoints_of, entities_of, name_of, permissions,
            roles_of,
        };
    }
}

pub mod access_log {
    pub use troop_admin_core::access_log::{AccessLog, AccessLogEntry, logged_path};
}

pub mod alerts {
    pub use troop_monitoring::alerts::alert::{AlertEntity, AlertSeverity};
    pub use troop_monitoring::alerts::rules::AlertRule;
    pub use troop_monitoring::alerts::{Alert, AlertList, AlertQuery, Alerts, endpoints, start};

    pub mod callers {
        pub use troop_monitoring::alerts::collect::callers::{
            CallerQuery, ProblemCallers, RouteCallers, of_problems,
        };
    }

    pub mod onset {
        pub use troop_monitoring::alerts::collect::onset::{Onset, OnsetQuery, times};
    }

    pub mod pause {
        pub use troop_monitoring::alerts::collect::pause::{
            Pause, PauseCounts, PauseQuery, confirmed,
        };
    }

    pub mod remote {
        pub use troop_monitoring::alerts::collect::remote::{
            EditQuery, RemoteChange, edits, merge,
        };
    }

    pub mod report {
        pub use troop_monitoring::alerts::collect::report::{
            MIN_USUAL, NodeReport, ReportQuery, RouteTraffic, TAIL, UnhealthyUpstream, WINDOW,
            of_routes,
        };
    }

    pub mod saved {
        pub use troop_monitoring::alerts::saved::SavedAlerts;
        pub use troop_monitoring::alerts::state::keep_restored as keep_open;
    }

    pub mod strays {
        pub use troop_monitoring::alerts::collect::misrouted::{
            ProbedRequests, RouteProbe, StepCounts, StrayGroup, StrayQuery, find,
        };
    }
}

pub mod all_nodes {
    pub use troop_admin_core::all_nodes::{
        NodeLabel, NodeQuery, NodeResponses, ask, ask_node, coordinator, name, own_label, turn,
    };
}

pub mod allowed_callers {
    pub use troop_admin_core::allowed_callers::{AllowedCallers, origin_of};
}

pub mod args {
    pub use troop_admin_core::args::{ArgumentError, MAX_ARGUMENTS, nest, pairs};
}

pub mod audit {
    pub use troop_admin_core::audit::{AuditLog, AuditedRequest};

    pub mod endpoints {
        pub use troop_admin::audit::endpoints;
    }

    pub mod options {
        pub use troop_admin_core::audit::options::AuditOptions;
    }
}

pub mod batch {
    pub use troop_admin::entities::batch::{assume, endpoints};
}

pub mod body {
    pub use troop_admin_core::body::{AcceptedFormats, DecodedBody};
}

pub mod changes {
    pub use troop_admin::history::{endpoints, is_revert};

    pub mod copy {
        pub use troop_admin::history::copy::{
            HistoryPageQuery, HistoryStartQuery, SentPage, better_source, fetch,
        };
        pub use troop_admin_core::changes::sent_row::SentRow;
    }

    pub mod deleted {
        pub use troop_admin_core::changes::deleted::DeletedNames;
    }

    pub mod groups {
        pub use troop_admin_core::changes::groups::{
            COMMAND_HEADER, ChangeGroups, GroupIds, JoinedGroup, join_parts, part_of, start_of,
        };
    }

    pub mod list {
        pub use troop_admin::history::list::{link, list, position};
    }

    pub mod lookback {
        pub use troop_admin::history::lookback::missing_rows;
    }

    pub mod past {
        pub use troop_admin::history::past::config;
    }

    pub mod places {
        pub use troop_admin_core::changes::places::{Places, is_place_readable};
    }

    pub mod revived {
        pub use troop_admin::history::revived::by_kind;
    }

    pub mod sample {
        pub use troop_admin::history::sample::RowSample;
    }

    pub mod shown {
        pub use troop_admin_core::changes::shown::{
            MISSED, action, change, describe_certificates, hide_secrets, public, row,
        };
    }

    pub mod summary {
        pub use troop_admin_core::changes::summary::{ACTIONS, by_kind, counted, main_row, of_row};
    }

    pub mod times {
        pub use troop_admin_core::changes::times::{format, future_parameter, parameter};
    }
}

pub mod connections {
    pub use troop_admin_core::connections::{
        AdminConnection, AdminConnections, BusyGuard, ClientStream, ConnectionGuard, Transport,
    };
}

pub mod consistency {
    pub use troop_admin_core::consistency::{after, before};
}

pub mod console {
    pub use troop_admin::console::{base_path, handle};

    pub mod compression {
        pub use troop_admin::transport::compression::{accepts_gzip, compress};
    }
}

pub mod context {
    pub use troop_admin_core::context::{
        AdminContext, AdminOptions, KONG_VERSION, NodeIdentity, TROOP_VERSION, configuration,
    };
    pub use troop_catalog::Schemas;
}

pub mod database_commands {
    pub use troop_admin_core::peers::database::{DatabaseCommand, receiver};
}

pub mod draft {
    pub use troop_admin::dry_run::{DraftNode, access_effects, body_of, changed_access, dry_run};
}

pub mod entities {
    pub use troop_admin::entities::{EntityPath, endpoints};

    pub mod collection {
        pub use troop_admin::entities::collection::{create, list};
    }

    pub mod element {
        pub use troop_admin::entities::element::{delete, get, patch, put, single};
    }

    pub mod input {
        pub use troop_admin_core::input::{CONFLICT, take};
    }

    pub mod page {
        pub use troop_admin_core::page::{
            OPTIONS, answer, escape, link, list, next, requested, text,
        };
    }

    pub mod parent {
        pub use troop_admin::entities::parent::{get, patch, put};
    }

    pub mod search {
        pub use troop_admin::entities::search::{RowSubset, is_requested, list, with_catalog};
    }
}

pub mod events {
    pub use troop_monitoring::events::stream::{EventStream, EventSubscription, endpoints};
    pub use troop_monitoring::events::{EventLog, start};

    pub mod event {
        pub use troop_monitoring::events::event::{EventKind, HealthEvent, NodeEvent};
    }

    pub mod log {
        pub use troop_monitoring::events::EventLog;
        pub use troop_monitoring::events::log::Follower;
    }

    pub mod stream {
        pub use troop_monitoring::events::stream::{EventStream, EventSubscription, endpoints};
    }
}

pub mod health {
    pub use troop_routing::balancer::upstream_health::{
        AddressHealth, BalancerHealth, SetHealthError, TargetHealth, TargetSelector, TargetState,
        UpstreamHealth, weights, word,
    };
}

pub mod import {
    pub use troop_admin::entities::import::endpoints;
}

pub mod lost_names {
    pub use troop_admin::dry_run::lost_names::{
        EntityAndName, LostNames, names_of, unresolved_names,
    };
}

pub mod node {
    pub use troop_admin::node::endpoints;

    pub mod cache {
        pub use troop_admin::node::cache::endpoints;
    }

    pub mod cluster {
        pub use troop_monitoring::cluster::{endpoints, write_problem};

        pub mod history {
            pub use troop_admin_core::conflicts::{field_name, lost_edits, of_entity};
            pub use troop_monitoring::cluster::history::{
                LostVersionQuery, conflicts, delete_inactive, of_record, quarantine, release,
                release_all, unresolved,
            };
        }

        pub mod nodes {
            pub use troop_monitoring::cluster::nodes::{
                DrainCommand, NodeLoadQuery, NodeLoadReport, drain, list, set_log_level,
            };
        }
    }

    pub mod clustering {
        pub use troop_admin::node::clustering::endpoints;
    }

    pub mod config {
        pub use troop_admin::node::config::{endpoints, export};
    }

    pub mod explain {
        pub use troop_admin::explain::request::ExplainedRequest;
        pub use troop_admin::explain::{details, endpoints};
        pub use troop_admin_core::request::may_explain;
    }

    pub mod limit_preview {
        pub use troop_monitoring::limit_preview::{
            LimitQuery, LimitedRequests, add, endpoints, limits_of,
        };
    }

    pub mod log_level {
        pub use troop_admin_core::log_levels::{LogLevelChange, LogLevels};
        pub use troop_monitoring::log_level::endpoints;
    }

    pub mod metrics {
        pub use troop_monitoring::metrics::endpoints;
    }

    pub mod near_limit {
        pub use troop_monitoring::near_limit::{NearLimitQuery, endpoints};
    }

    pub mod reachability {
        pub use troop_admin::node::reachability::endpoints;
    }

    pub mod requests {
        pub use troop_monitoring::requests::endpoints;
    }

    pub mod root {
        pub use troop_admin::node::root::{endpoints, list_endpoints};
    }

    pub mod schemas {
        pub use troop_admin::node::schemas::{endpoints, plugin};
    }

    pub mod search {
        pub use troop_admin::node::search::endpoints;
    }

    pub mod series {
        pub use troop_monitoring::series::{
            FoundSeries, SeriesCoverage, TrafficQuery, TrafficSubject, collect, endpoints,
            require_counts,
        };
    }

    pub mod status {
        pub use troop_monitoring::status::{asks_to_drain, endpoints, protect_readiness};
    }

    pub mod tags {
        pub use troop_admin::node::tags::endpoints;
    }

    pub mod wasm {
        pub use troop_admin::node::wasm::endpoints;
    }

    pub mod workspaces {
        pub use troop_admin_core::workspaces::{endpoints, missing_workspace, without_prefix};
    }
}

pub mod openapi {
    pub use troop_admin::openapi::endpoints;
}

pub mod overrides {
    pub use troop_admin::entities::overrides::{endpoints, health_endpoints};

    pub mod details {
        pub use troop_admin::entities::overrides::details::{endpoints, entities, id};
    }

    pub mod plugins {
        pub use troop_admin::entities::overrides::plugins::{add_details, endpoints};
    }

    pub mod target_health {
        pub use troop_admin::entities::overrides::target_health::{
            TargetHealthQuery, UpstreamReports, endpoints,
        };
    }
}

pub mod plugins {
    pub use troop_admin::plugins::endpoints;
}

pub mod query {
    pub use troop_admin_core::query::{DEFAULT_SIZE, DRY_RUN, QueryParams};
}

pub mod request {
    pub use troop_admin_core::request::{AdminRequest, WriteOptions, key, uuid};
}

pub mod response {
    pub use troop_admin_core::response::{AdminResponse, AdminResult, ETAG, ResponseBody};
}

pub mod running_node {
    pub use troop_admin_core::running_node::{
        ConnectionCounts, Readiness, RunningNode, resident_memory,
    };
}

pub mod server {
    pub use troop_admin::server::{
        AdminListener, AdminServer, RunningServer, admin, console, status,
    };
    pub use troop_node::endpoints::{admin_table, status_table};
}

pub mod table {
    pub use troop_admin_core::table::{
        Endpoint, EndpointTable, MethodHandler, PathParams, handler,
    };
}

pub mod transport {
    pub use troop_admin::transport::{AdminService, WARNING_HEADER, complete, serve};
    pub use troop_admin_core::client::{header_text, is_local_request};
}

pub mod usage {
    pub use troop_admin::entities::usage::{SaveUsage, endpoints, retain_unused, save_now, start};
    pub use troop_admin_core::last_use::{UsageQuery, credentials};
}
