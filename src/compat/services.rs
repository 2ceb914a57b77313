//! The released paths in `troop::services` that the reference doesn't show.

pub mod circuits {
    pub use troop_runtime::services::circuits::{
        Circuit, CircuitOptions, CircuitState, Circuits, Gate, Monitor, Permit, RequestFailed,
        TrafficResumed, TrialFinished,
    };
}

pub mod connection_login {
    pub use troop_runtime::services::connection_login::{ConnectionLogin, has_login, is_login};
}

pub mod delivery {
    pub use troop_runtime::services::delivery::{
        BatchOutcome, BatchRetry, Deliveries, DeliveryFailure, DeliveryOptions, LastRecords,
        Outbox, SentBatch,
    };
}

pub mod encoder {
    pub use troop_runtime::services::encoder::Encoder;
}

pub mod failing_secrets {
    pub use troop_runtime::services::failing_secrets::{FailingSecret, FailingSecrets};
}

pub mod failure_window {
    pub use troop_runtime::services::failure_window::{FailureWindow, PARTS};
}

pub mod log_messages {
    pub use troop_runtime::services::log_messages::{LogMessage, LogMessages, LogReader};
}

pub mod mailbox {
    pub use troop_runtime::services::mailbox::Mailbox;
}

pub mod own_ports {
    pub use troop_runtime::services::own_ports::{OwnPorts, connect, is_own};
}

pub mod printable {
    pub use troop_runtime::services::printable::one_line;
}

pub mod recent_requests {
    pub use troop_runtime::services::recent_requests::{
        FailureKind, RecentRequest, RecentRequests, RequestFilter, RequestLatency, RequestOutcome,
        UpstreamAttempt, shortened,
    };
}

pub mod redact {
    pub use troop_runtime::services::redact::{
        CREDENTIAL_MARKS, REDACTED, Redactor, common_names_pattern, hide_cookies,
    };
}

pub mod secret_fields {
    pub use troop_runtime::services::secret_fields::{HIDDEN, hide, hide_any};
}

pub mod traffic {
    pub use troop_runtime::services::traffic::{
        CountedRequests, INTERVAL, MAX_DELAY, RequestGroup, TrafficHistory, TrafficKey, host_hash,
        now,
    };

    pub mod clients {
        pub use troop_runtime::services::traffic::clients::{
            ClientMinute, ClientTraffic, KEPT_MINUTES, RouteClient,
        };
    }

    pub mod counts {
        pub use troop_runtime::services::traffic::counts::{
            FAILURES, TrafficCounts, TrafficPoint, has_failed,
        };
    }

    pub mod series {
        pub use troop_runtime::services::traffic::series::{
            RESOLUTIONS, RequestTotals, Resolution, TrafficSeries,
        };
    }

    pub mod sparse {
        pub use troop_runtime::services::traffic::sparse::SparseCounts;
    }
}

pub mod tunnel {
    pub use troop_runtime::services::tunnel::{HttpProxy, open};
}

pub mod usage {
    pub use troop_runtime::services::usage::{LastUse, UnsavedUsage, UsageLog, UsageReport, hour};
}
