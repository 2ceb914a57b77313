//! State that changes in the background. Each actor has its own file, except for those of
//! Redis, which are a crate.
//!
//! | module | contents |
//! |---|---|
//! | [`cache`] | decides what is cached, and which request fetches it |
//! | [`catalog`] | the configuration: the only one that puts changes into effect |
//! | [`circuit_breakers`] | opens and closes circuits |
//! | [`database_limits`] | `policy: cluster` with PostgreSQL or on a single node |
//! | [`health_checker`] | active health checks of an upstream |
//! | [`probe`] | a single health check |
//! | [`rate_limits`] | owns the counters of limits and budgets, and the cluster's leases |
//! | [`resolver`] | DNS lookups and their cache |
//! | [`upstream`] | the targets of an upstream and their addresses |
//! | [`upstream_limits`] | the queues of concurrency limits, and the windows of retry budgets |
//! | [`upstreams`] | all upstreams, updated from the catalog |
//! | [`vaults`] | fetches secrets from vaults on other servers |

pub mod cache;
pub mod catalog;
pub mod circuit_breakers;
pub mod database_limits;
pub mod health_checker;
pub mod probe;
pub mod rate_limits;
pub mod resolver;
pub mod upstream;
pub mod upstream_limits;
pub mod upstreams;
pub mod vaults;

#[cfg(test)]
use troop_bundled as _;
