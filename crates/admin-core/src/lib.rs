//! What all endpoints of the Admin API need.
//!
//! | module | contents |
//! |---|---|
//! | [`access`] | users and their permissions |
//! | [`access_log`] | the access log |
//! | [`all_nodes`] | asks all nodes of the cluster |
//! | [`allowed_callers`] | protects against requests from web pages |
//! | [`args`] | parameters of query strings and forms |
//! | [`audit`] | the audit log |
//! | [`body`] | decodes request bodies |
//! | [`changes`] | how changes of the configuration are grouped and shown |
//! | [`client`] | where a request comes from |
//! | [`conflicts`] | what an entity has lost in conflicts between nodes |
//! | [`connections`] | limits connections and closes slow ones |
//! | [`consistency`] | headers for clients of a cluster |
//! | [`context`] | the node, as endpoints see it |
//! | [`controller_obstacles`] | what keeps the ingress controller from following its cluster |
//! | [`declaration`] | the summary, parameters and roles of an endpoint |
//! | [`followers`] | the followers of all members, and what they share with them |
//! | [`input`] | reads entities from request bodies |
//! | [`last_use`] | asks nodes when credentials, consumers and routes were last used |
//! | [`log_levels`] | changes the level of the node's log |
//! | [`minute_limit`] | limits what reveals something if it is repeated |
//! | [`not_found`] | says which entity of a path doesn't exist |
//! | [`page`] | pagination of lists: their text, offset and the link to the next page |
//! | [`peers`] | the other nodes, however they are reached |
//! | [`query`] | query parameters of the Admin API, including the options of lists |
//! | [`rate_limits`] | which rate limits each node counts by itself |
//! | [`request`] | a call, as handlers see it |
//! | [`response`] | responses of handlers |
//! | [`running_node`] | the running node: counters, readiness, metrics, memory |
//! | [`table`] | the table of endpoints |
//! | [`workspaces`] | `/workspaces`, and the prefix `/default` of all other paths |

pub mod access;
pub mod access_log;
pub mod all_nodes;
pub mod allowed_callers;
pub mod args;
pub mod audit;
pub mod body;
pub mod changes;
pub mod client;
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
pub mod table;
pub mod workspaces;

#[cfg(test)]
use troop_bundled as _;
