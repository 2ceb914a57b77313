//! Records the Rust interface that Troop offers to programs, and finds changes that break them.
//!
//! This crate reads source code without compiling it, so it works for any version of Troop. Its
//! tests compare today's source with the recording of each release. See
//! `docs/internals/formats.md`.
//!
//! | module | contents |
//! |---|---|
//! | [`source`] | reads the crates of a workspace |
//! | [`attributes`] | reads `cfg` and other attributes that change an item |
//! | [`macros`] | expands the `macro_rules!` that declare items |
//! | [`names`] | resolves paths, through imports and re-exports |
//! | [`signatures`] | writes types and signatures in one normal form |
//! | [`members`] | lists what a program can use of a declaration |
//! | [`recorder`] | collects the items that a program can reach |
//! | [`interface`] | the result, and its format as text |
//! | [`compare`] | finds the breaks between two interfaces |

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
