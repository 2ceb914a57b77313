//! Accepts `y` and `n` in fields that are booleans.
//!
//! In Kong, these letters are strings, so that `custom_id: N` is valid. YAML 1.1 and decK read them
//! as booleans, so files may also have `enabled: y`. Only the field's type tells which is meant.

use schema::complete::EffectiveSchema;
use schema::validate::find_subschema;
use schema::{EntitySchema, Field, FieldKind, Object, ValidationContext, Value};
use troop_base::yaml::scalar::short_boolean;

/// The boolean that a value stands for, also if it is written as a letter.
pub fn boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| short_boolean(value.as_str()?))
}

/// Replaces the letters in the entity's boolean fields.
pub fn convert(entity: &EntitySchema, input: &mut Object, context: &ValidationContext) {
    // Most entities have none, and then need no look at their schema.
    if !input.values().any(has_letter) {
        return;
    }

    let subschema = find_subschema(entity, input, context).unwrap_or_default();
    let shape = EffectiveSchema {
        record: entity.record,
        subschema: subschema.as_ref(),
        context,
    };
    convert_record(shape, input);
}

fn has_letter(value: &Value) -> bool {
    match value {
        Value::String(text) => short_boolean(text).is_some(),
        Value::Array(list) => list.iter().any(has_letter),
        Value::Object(fields) => fields.values().any(has_letter),
        _ => false,
    }
}

fn convert_record(shape: EffectiveSchema, record: &mut Object) {
    let shorthands = shape.record.shorthands.iter();
    for field in shape.fields().chain(shorthands.map(|short| &short.field)) {
        if let Some(value) = record.get_mut(field.name) {
            convert_value(shape, field, value);
        }
    }
}

fn convert_value<'a>(shape: EffectiveSchema<'a>, field: &'a Field, value: &mut Value) {
    match (&field.kind, value) {
        (FieldKind::Boolean, value) => {
            if let Some(meant) = boolean(value) {
                *value = meant.into();
            }
        }
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(list)) => {
            for item in list {
                convert_value(shape, of, item);
            }
        }
        (FieldKind::Map { values, .. }, Value::Object(map)) => {
            for item in map.values_mut() {
                convert_value(shape, values, item);
            }
        }
        (_, Value::Object(record)) => {
            if let Some(inside) = shape.inside(field) {
                convert_record(inside, record);
            }
        }
        _ => {}
    }
}
