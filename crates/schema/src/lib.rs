//! Schemas of entities and plugin configurations, declared as Rust structs.
//!
//! | module | contents |
//! |---|---|
//! | [`field`] | fields: kind, default, rules |
//! | [`record`] | records and entities |
//! | [`reach`] | fields whose effect reaches beyond their entity |
//! | [`check`] | rules for several fields: at least one of, conditional, mutually required, ... |
//! | [`types`] | Rust types for fields: `Option`, `Vec`, `Set`, ... |
//! | [`text`] | text types: `Host`, `Path`, `HeaderName`, ... |
//! | [`host`], [`url`] | host names with ports, URLs |
//! | [`validate`] | validates input and returns a complete row or all errors |
//! | [`complete`] | the first step of validation: shorthands, defaults, merging |
//! | [`new_id`] | IDs of new entities |
//! | [`stored`] | missing and unknown fields of records that other versions have stored |
//! | [`infer`] | converts form fields to the types in the schema |
//! | [`hints`] | suggestions for errors |
//! | [`closest`](mod@closest) | finds similar names for misspelled ones |
//! | [`rules`] | rules for a value, with their messages |
//! | [`references`] | finds references to vaults that wouldn't be resolved |
//! | [`json_value`] | parses JSON without the special names of `serde_json` |
//! | [`lua`] | Lua patterns and Lua's table format |
//! | [`violations`] | a tree of errors, and Kong's message for it |
//! | [`located`] | errors with the fields that they are about |
//! | [`form`] | what forms need to know about a field: title, group, unit |
//! | [`describe`] | formats schemas like `GET /schemas/...` |
//! | [`walk`] | visits the values of a document together with their fields |

#[cfg(test)]
extern crate self as schema;

pub mod check;
pub mod closest;
pub mod complete;
pub mod describe;
pub mod field;
pub mod form;
pub mod hints;
pub mod host;
pub mod infer;
pub mod json_value;
pub mod located;
pub mod lua;
mod new_id;
pub mod reach;
pub mod record;
pub mod references;
pub mod rules;
pub mod stored;
pub mod text;
pub mod types;
pub mod url;
pub mod validate;
pub mod violations;
pub mod walk;

pub use check::Check;
pub use closest::closest;
pub use complete::read;
pub use field::{Field, FieldKind, OnDelete, Rule};
pub use reach::Reach;
pub use record::{EntitySchema, EntityType, RecordSchema, RecordType, Subschema, TypedRow};
pub use serde_json::{Map, Value, json};
pub use troop_schema_derive::{Entity, Record};
pub use types::FieldType;
pub use validate::ValidationContext;
pub use violations::Violations;

/// A row or a part of it as JSON.
pub type Object = Map<String, Value>;

#[cfg(test)]
mod tests;
