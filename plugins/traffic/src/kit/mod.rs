//! What only these plugins share.

pub mod graphql;
pub mod upstream_failure;

pub use troop_runtime::services::failure_window;
