//! Visits the values of a document together with their fields.

use serde_json::Value;

use crate::field::{Field, FieldKind};
use crate::record::RecordSchema;

/// Gets a field, its path such as `config.redis.host`, and its value. The items of lists and maps
/// have the path of their container.
type FieldVisitor<'a> = dyn FnMut(&Field, &str, &Value) + 'a;

impl RecordSchema {
    /// Visits all fields, also nested ones and the items of lists and maps. Paths start with
    /// `prefix`.
    pub fn walk(&self, document: &Value, prefix: &str, visit: &mut FieldVisitor) {
        for field in &self.fields {
            let path = format!("{prefix}{}", field.name);
            walk_field(field, &path, &document[field.name], visit);
        }
    }
}

fn walk_field(field: &Field, path: &str, value: &Value, visit: &mut FieldVisitor) {
    visit(field, path, value);
    match (&field.kind, value) {
        (FieldKind::Record(record), Value::Object(_)) => {
            record.walk(value, &format!("{path}."), visit);
        }
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(list)) => {
            for item in list {
                walk_field(of, path, item, visit);
            }
        }
        (FieldKind::Map { values, .. }, Value::Object(map)) => {
            for item in map.values() {
                walk_field(values, path, item, visit);
            }
        }
        _ => {}
    }
}
