//! Finds out what a configuration does, without a request.

pub mod access_change;
pub mod access_model;
pub mod effective;
pub mod ended_releases;
pub mod explain;
mod moved_requests;
pub mod open_splits;
mod plugin_routes;
pub mod plugin_scope;
pub mod protection;
pub mod sample_requests;
