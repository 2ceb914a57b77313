//! Converts form fields, which are always text, to the types in the schema.

use serde_json::{Number, Value};

use crate::Object;
use crate::complete::EffectiveSchema;
use crate::field::{Field, FieldKind};
use crate::record::EntitySchema;
use crate::rules::check_all;
use crate::validate::{ValidationContext, find_subschema};

/// Converts the fields of a form to the types in the schema: numbers, booleans for `true` and
/// `false`, null for an empty text, a list for a single value or for values separated by commas,
/// and nested objects for names with dots. Invalid values are kept and reported by validation.
/// `existing` is the row to be patched.
pub fn infer(
    schema: &EntitySchema,
    mut input: Object,
    existing: Option<&Object>,
    context: &ValidationContext,
) -> Object {
    let mut keyed = existing.cloned().unwrap_or_default();
    if let Some(selector) = schema.selector
        && let Some(value) = input.get_mut(selector.key)
    {
        if let Some(field) = schema.record.get(selector.key) {
            *value = infer_value(
                EffectiveSchema::of(schema.record, context),
                field,
                value.take(),
            );
        }
        keyed.insert(selector.key.to_owned(), value.clone());
    }
    let subschema = find_subschema(schema, &keyed, context).unwrap_or_default();
    infer_record(
        EffectiveSchema {
            record: schema.record,
            subschema: subschema.as_ref(),
            context,
        },
        input,
    )
}

fn infer_record(shape: EffectiveSchema, input: Object) -> Object {
    let mut out = Object::new();
    for (name, value) in input {
        let shorthands = shape.record.shorthands.iter().map(|s| &s.field);
        let field = shape.fields().chain(shorthands).find(|f| f.name == name);
        let value = match field {
            Some(field) => infer_value(shape, field, value),
            None => value,
        };
        out.insert(name, value);
    }
    out
}

fn infer_value(shape: EffectiveSchema, field: &Field, value: Value) -> Value {
    if value.as_str() == Some("") {
        return Value::Null;
    }
    match (&field.kind, value) {
        (FieldKind::Integer | FieldKind::Number, Value::String(text)) => {
            number(&text).map_or(Value::String(text), Value::Number)
        }
        (FieldKind::Boolean, Value::String(text)) => match text.as_str() {
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            _ => Value::String(text),
        },
        (FieldKind::Array(of) | FieldKind::Set(of), value) if !value.is_null() => {
            let written = match value {
                Value::Array(list) => list,
                Value::Object(table) => {
                    by_index(table).unwrap_or_else(|table| vec![Value::Object(table)])
                }
                lone => vec![lone],
            };
            let mut list = Vec::with_capacity(written.len());
            for item in written {
                match &item {
                    Value::String(text) if text.contains(',') => {
                        list.extend(
                            elements(field, of, text)
                                .into_iter()
                                .map(|text| infer_value(shape, of, text.into())),
                        );
                    }
                    _ => list.push(infer_value(shape, of, item)),
                }
            }
            Value::Array(list)
        }
        (FieldKind::Map { values, .. }, Value::Object(table)) => {
            let table = if holds_text(&values.kind) {
                join_keys(table)
            } else {
                table
            };
            Value::Object(
                table
                    .into_iter()
                    .map(|(key, value)| (key, infer_value(shape, values, value)))
                    .collect(),
            )
        }
        (FieldKind::Record(_) | FieldKind::Subschema, Value::Object(table)) => {
            match shape.inside(field) {
                Some(inside) => Value::Object(infer_record(inside, table)),
                None => Value::Object(table),
            }
        }
        (_, value) => value,
    }
}

fn is_valid(of: &Field, text: &str) -> bool {
    check_all(of, &text.into()).is_ok()
}

/// Whether commas separate the elements of a list: it says so, or its elements can't contain one.
pub(crate) fn is_comma_separated(list: &Field) -> bool {
    let (FieldKind::Array(of) | FieldKind::Set(of)) = &list.kind else {
        return false;
    };
    let rejects_comma = |one: &str| is_valid(of, one) && !is_valid(of, &format!("{one},{one}"));
    list.next_element.is_some()
        || matches!(of.kind, FieldKind::String) && ["a", "10.0.0.1"].into_iter().any(rejects_comma)
}

/// Number of elements to validate to find out whether a text is a list.
const PARTS: usize = 100;

/// Splits a text at its commas, unless they can be part of an element.
pub fn elements<'a>(list: &Field, of: &Field, text: &'a str) -> Vec<&'a str> {
    let is_next = match (list.next_element, &of.kind) {
        (Some(is_next), _) => is_next,
        (None, FieldKind::Integer | FieldKind::Number | FieldKind::Boolean) => |_: &str| true,
        (None, FieldKind::String)
            if !is_valid(of, text)
                && text
                    .split(',')
                    .take(PARTS)
                    .any(|part| is_valid(of, part.trim())) =>
        {
            |_: &str| true
        }
        _ => return vec![text],
    };
    let (mut elements, mut start, mut depth) = (Vec::new(), 0, 0_usize);
    for (at, c) in text.char_indices() {
        match c {
            // such as `a{1,2}` in a regular expression
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.saturating_sub(1),
            ',' if depth == 0 && is_next(&text[at + 1..]) => {
                elements.push(text[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }
    elements.push(text[start..].trim());
    elements.retain(|element| !element.is_empty());
    elements
}

/// Like Lua's `tonumber`, without hexadecimal numbers.
fn number(text: &str) -> Option<Number> {
    let text = text.trim();
    if let Ok(whole) = text.parse::<i64>() {
        return Some(Number::from(whole));
    }
    text.parse::<f64>().ok().and_then(Number::from_f64)
}

/// Converts `{"1": a, "2": b}` to a list.
fn by_index(table: Object) -> Result<Vec<Value>, Object> {
    let mut indexed: Vec<(usize, &String)> = Vec::new();
    for key in table.keys() {
        match key.parse() {
            Ok(at) => indexed.push((at, key)),
            Err(_) => return Err(table),
        }
    }
    indexed.sort_unstable();
    Ok(indexed
        .into_iter()
        .map(|(_, key)| table[key].clone())
        .collect())
}

fn holds_text(kind: &FieldKind) -> bool {
    matches!(
        kind,
        FieldKind::String | FieldKind::Integer | FieldKind::Number | FieldKind::Boolean
    )
}

/// Converts `{"service": {"name": "x"}}` to `{"service.name": "x"}`.
fn join_keys(table: Object) -> Object {
    let mut joined = Object::new();
    for (key, value) in table {
        match value {
            Value::Object(inner) => joined.extend(
                join_keys(inner)
                    .into_iter()
                    .map(|(rest, v)| (format!("{key}.{rest}"), v)),
            ),
            value => {
                joined.insert(key, value);
            }
        }
    }
    joined
}
