//! Compares a record that another version has stored with its schema in this one.

use serde_json::Value;

use crate::Object;
use crate::complete::{EffectiveSchema, default_of, echo, expand};
use crate::field::{Field, FieldKind};
use crate::record::{RecordSchema, Subschema};
use crate::validate::ValidationContext;

/// The row with the defaults of missing fields and without unknown ones that are null, at any
/// depth; `None` if it has neither. `config` is the schema of a [`FieldKind::Subschema`], which is
/// left as it is without one.
pub fn completed(
    record: &RecordSchema,
    config: Option<&'static RecordSchema>,
    mut row: Object,
) -> Option<Object> {
    let mut is_complete = true;
    let mut check = |record: &RecordSchema, table: &mut Object, _: &[&str]| {
        let stored = table.len();
        table.retain(|name, value| !value.is_null() || is_known(record, name));
        is_complete &= table.len() == stored;
        is_complete &= !record.fields.iter().any(|field| is_missing(field, table));
    };
    visit_record(record, config, &mut row, &mut Vec::new(), &mut check);
    if is_complete {
        return None;
    }
    let shape = EffectiveSchema {
        record,
        subschema: Some(&Subschema {
            config,
            ..Subschema::default()
        }),
        context: &ValidationContext::bare(),
    };
    // a renamed field gets the value of its former name
    let mut renamed = row.clone();
    if expand(shape, &mut renamed).is_ok() {
        row = renamed;
    }
    let mut add = |record: &RecordSchema, table: &mut Object, _: &[&str]| {
        for field in &record.fields {
            if is_missing(field, table) {
                table.insert(field.name.to_owned(), default_of(record, field));
            }
        }
    };
    visit_record(record, config, &mut row, &mut Vec::new(), &mut add);
    echo(shape, &mut row);
    Some(row)
}

/// Deprecated names are stored too, as responses have them.
fn is_known(record: &RecordSchema, name: &str) -> bool {
    record.get(name).is_some() || record.shorthands.iter().any(|old| old.field.name == name)
}

fn is_missing(field: &Field, table: &Object) -> bool {
    // the field of a feature is only stored by nodes that have it
    let is_stored = !field.transient && field.feature.is_none();
    is_stored
        && table
            .get(field.name)
            .is_none_or(|value| value.is_null() && field.required)
}

/// The paths of the fields that have a value and aren't in the schema, at any depth.
pub fn unknown_fields(
    record: &RecordSchema,
    config: Option<&RecordSchema>,
    mut row: Object,
) -> Vec<String> {
    let mut unknown = Vec::new();
    visit_record(
        record,
        config,
        &mut row,
        &mut Vec::new(),
        &mut |record, table, path| {
            for (name, value) in &*table {
                if !value.is_null() && !is_known(record, name) {
                    let parents = path.iter().map(|parent| format!("{parent}."));
                    unknown.push(parents.collect::<String>() + name.as_str());
                }
            }
        },
    );
    unknown
}

/// Gets a record, its values, and the names of the fields that lead to it.
type RecordVisitor<'a> = dyn FnMut(&RecordSchema, &mut Object, &[&'static str]) + 'a;

fn visit_record(
    record: &RecordSchema,
    config: Option<&RecordSchema>,
    table: &mut Object,
    path: &mut Vec<&'static str>,
    visit: &mut RecordVisitor,
) {
    visit(record, table, path);
    for field in &record.fields {
        if let Some(value) = table.get_mut(field.name) {
            path.push(field.name);
            visit_value(&field.kind, config, value, path, visit);
            path.pop();
        }
    }
}

fn visit_value(
    kind: &FieldKind,
    config: Option<&RecordSchema>,
    value: &mut Value,
    path: &mut Vec<&'static str>,
    visit: &mut RecordVisitor,
) {
    match (kind, value) {
        (FieldKind::Record(record), Value::Object(table)) => {
            visit_record(record, None, table, path, visit);
        }
        (FieldKind::Subschema, Value::Object(table)) => {
            if let Some(record) = config {
                visit_record(record, None, table, path, visit);
            }
        }
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(list)) => {
            for item in list {
                visit_value(&of.kind, None, item, path, visit);
            }
        }
        (FieldKind::Map { values, .. }, Value::Object(table)) => {
            for item in table.values_mut() {
                visit_value(&values.kind, None, item, path, visit);
            }
        }
        _ => {}
    }
}
