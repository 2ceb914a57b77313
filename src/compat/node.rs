//! The released paths in `troop::node`.

pub use troop_node::{
    STORES, StartError, connect, enabled_plugins, encryption, fetch_secrets, has_copy,
    history_limits, schemas,
};
use troop_settings::Settings;

/// Runs a node until it is stopped. `started` is called when it is ready for requests.
pub fn run(settings: Settings, started: impl FnOnce() + 'static) -> Result<(), StartError> {
    troop_node::commit::set(troop_commit::commit());
    troop_node::run(settings, started)
}

pub mod allocator {
    pub use troop_node::allocator::Allocator;
}

pub mod check {
    pub use troop_node::check::{
        MissingSecret, console_warnings, lacks_postgres_settings, missing_secrets, named, problems,
    };

    pub mod configuration {
        pub use troop_node::check::configuration::{ConfigurationProblems, problems};
    }
}

pub mod control {
    pub use troop_node::control::{ControlSocket, ReloadRequest, connect, serve};
}

pub mod endpoints {
    pub use troop_node::endpoints::{admin_table, status_table};
}

pub mod log {
    pub use troop_node::log::{Log, LogGuard, ignored_settings, reopen, start};

    pub mod file {
        pub use troop_node::log::file::{LOG_FILE, RedirectedOutput, open};
    }
}

pub mod pid_file {
    pub use troop_node::pid_file::{PidFile, identity, running};
}
