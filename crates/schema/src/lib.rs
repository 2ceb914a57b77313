//! Schemas of entities and plugin configurations, declared as Rust structs.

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
