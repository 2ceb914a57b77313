//! The Admin API and the status API.
//!
//! Endpoints of entities are generated from [`troop_plugin::entities::ENTITIES`]; exceptions are in
//! `overrides/`. This module only reads an immutable catalog. The
//! [`Authority`](troop_authority::Authority) decides changes.
//!
//! | module | contents |
//! |---|---|
//! | [`server`] | the listeners |
//! | [`console`] | the console, a web page for the Admin API |
//! | [`transport`] | takes a request to its endpoint |
//! | [`followers`] | admin calls that a follower passes on to its member |
//! | [`entities`] | the generated endpoints |
//! | [`openapi`] | describes the Admin API |
//! | [`plugins`] | endpoints of plugins |
//! | [`node`] | endpoints about the node |
//! | [`audit`] | `/audit/requests` and `/audit/objects` |
//! | [`dry_run`] | tries requests without changing anything |
//! | [`explain`] | what would happen to a request |
//! | [`history`] | the history of changes |
//! | [`users`] | users and roles |

pub mod audit;
pub mod console;
pub mod dry_run;
pub mod entities;
pub mod explain;
pub mod followers;
pub mod history;
pub mod node;
pub mod openapi;
pub mod plugins;
pub mod server;
pub mod transport;
pub mod users;

#[cfg(test)]
use troop_bundled as _;
