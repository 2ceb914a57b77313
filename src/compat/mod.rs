//! Paths that were public in a release, but are no part of the documented interface for plugins.
//!
//! They keep working, and the reference hides them. If an item moves, update its line. Don't add
//! names here: new internals stay in their crates. See `docs/internals/formats.md`.

pub mod actors;
pub mod admin;
pub mod balancer;
pub mod catalog;
pub mod clock;
pub mod declarative;
pub mod entities;
pub mod flat_map;
pub mod kit;
pub mod lint;
pub mod lua;
pub mod metrics;
pub mod node;
pub mod plugins;
pub mod proxy;
pub mod router;
pub mod services;
pub mod settings;
pub mod snapshot;
pub mod store;
