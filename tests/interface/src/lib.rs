//! Records the Rust interface that Troop offers to programs, and finds changes that break them.
//!
//! This crate reads source code without compiling it, so it works for any version of Troop. Its
//! tests compare today's source with the recording of each release. See
//! `docs/internals/formats.md`.

mod attributes;
mod compare;
mod interface;
mod macros;
mod members;
mod names;
mod recorder;
mod signatures;
mod source;

pub use compare::{Break, BreakKind, breaks, new_exhaustive_types};
pub use interface::Interface;
pub use recorder::{record, unreleased_compat_paths};
pub use source::Workspace;

/// The crates that programs with their own plugins depend on.
pub const PUBLIC_CRATES: &[&str] = &["schema", "troop"];
