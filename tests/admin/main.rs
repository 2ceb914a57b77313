//! The Admin API, black-box over HTTP.

#![allow(
    clippy::disallowed_methods,
    reason = "servers that tests start run on threads of their own"
)]

mod access;
mod audit;
mod backups;
mod batch;
mod bodies;
mod certificates;
mod changes;
mod collections;
mod console;
mod consumer_groups;
mod costs;
mod coverage;
mod dbless;
mod deck;
mod declarations;
mod deleted_names;
mod elements;
mod entity_permissions;
mod events;
mod expired_keys;
mod explain;
mod forms;
mod guessing;
mod hidden_changes;
mod in_memory;
mod limit_preview;
mod located_errors;
mod moves;
mod node_endpoints;
mod open_splits;
mod openapi;
mod partial_reverts;
mod placeholders;
mod plugin_endpoints;
mod reachability;
mod regained_access;
mod requests;
mod reverted_tokens;
mod rows_and_schemas;
mod running;
mod search;
mod secret_markers;
mod slow_clients;
mod teams;
mod timeouts;
mod transport;
mod unserved_routes;
mod usage;
mod validation;
mod viewers;
