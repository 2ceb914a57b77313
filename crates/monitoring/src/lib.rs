//! Endpoints that show how the gateway is doing.
//!
//! | module | contents |
//! |---|---|
//! | [`alerts`] | current problems |
//! | [`cluster`] | `/cluster`: the state of the cluster |
//! | [`events`] | what has happened, as a list or stream |
//! | [`inspection`] | what plugins have seen on a route, such as its MCP tools |
//! | [`limit_preview`] | the requests that a limit would have rejected in the last hour |
//! | [`log_level`] | `/debug/node/log-level`: reads and temporarily changes the log level |
//! | [`metrics`] | `/metrics`: the node's metrics in Prometheus' text format |
//! | [`model_usage`] | the tokens and the cost of language models, by model and by consumer |
//! | [`near_limit`] | the consumers that have used most of a rate limit in the last hour |
//! | [`requests`] | recent requests that have failed or were rejected, and a sample of others |
//! | [`series`] | requests, failures and latencies over time, of all nodes together |
//! | [`status`] | `/status` and the paths below it |

pub mod alerts;
pub mod cluster;
pub mod events;
mod inspection;
pub mod limit_preview;
pub mod log_level;
pub mod metrics;
mod model_usage;
pub mod near_limit;
pub mod requests;
pub mod series;
pub mod status;

#[cfg(test)]
use troop_bundled as _;

use troop_admin_core::context::AdminContext;
use troop_admin_core::table::EndpointTable;

/// All of them, for the Admin API.
pub fn endpoints(table: &mut EndpointTable, context: &AdminContext) {
    alerts::endpoints(table);
    if context.peers.cluster().is_some() {
        cluster::endpoints(table);
    } else if context.running.followers().is_some() {
        cluster::endpoints_outside_of_cluster(table);
    }
    events::endpoints(table);
    inspection::endpoints(table, context);
    limit_preview::endpoints(table);
    log_level::endpoints(table);
    metrics::endpoints(table);
    model_usage::endpoints(table);
    near_limit::endpoints(table);
    requests::endpoints(table);
    series::endpoints(table);
    status::endpoints(table);
}
