//! State that changes in the background. Each actor has its own file, except for those of
//! Redis, which are a crate.

pub mod cache;
pub mod catalog;
pub mod circuit_breakers;
pub mod database_limits;
mod handover;
pub mod health_checker;
pub mod probe;
pub mod rate_limits;
pub mod resolver;
pub mod upstream;
pub mod upstream_limits;
pub mod upstreams;
mod vault_pace;
pub mod vaults;

#[cfg(test)]
use troop_bundled as _;
