//! Troop: a Kong-compatible API gateway.
//!
//! This crate is the program: commands, node and actors. It also has everything that authors of
//! plugins use. A path that was public in a release keeps working: see `docs/formats.md`.
//! `docs/ARCHITECTURE.md` describes the other crates.

pub mod actors;
pub mod admin;
pub mod cli;
pub mod kit;
mod moved;
pub mod node;

pub use moved::{declarative, plugins, proxy, settings, snapshot, store};
pub use troop_base::{clock, flat_map};
use troop_bundled as _;
pub use troop_catalog as catalog;
pub use troop_http as http;
pub use troop_lint as lint;
pub use troop_lua as lua;
pub use troop_plugin as plugin;
pub use troop_plugin::entities;
pub use troop_routing::{balancer, router};
pub use troop_runtime::{metrics, services};

pub mod model {
    pub use troop_model::*;
    pub use troop_plugin::enterprise::remove_enterprise_fields;
}
