//! What all endpoints of the Admin API need.

pub mod access;
pub mod access_log;
pub mod all_nodes;
pub mod allowed_callers;
pub mod args;
pub mod audit;
pub mod body;
pub mod changes;
pub mod client;
pub mod commands;
pub mod conflicts;
pub mod connections;
pub mod consistency;
pub mod context;
pub mod controller_obstacles;
pub mod declaration;
pub mod followers;
pub mod input;
pub mod last_use;
pub mod log_levels;
pub mod minute_limit;
pub mod not_found;
pub mod page;
pub mod peers;
pub mod query;
pub mod rate_limits;
pub mod request;
pub mod response;
pub mod running_node;
pub mod running_ttls;
pub mod table;
pub mod workspaces;

#[cfg(test)]
use troop_bundled as _;
