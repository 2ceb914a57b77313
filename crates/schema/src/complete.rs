//! The first step of validation: resolves shorthands, sets defaults, and merges patches.

use std::collections::HashSet;

use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};
use serde_json::{Map, Number, Value};

use crate::Object;
use crate::field::{Field, FieldKind};
use crate::hints::incomplete_url;
use crate::new_id::new_id;
use crate::record::{RecordSchema, Replacement, ShorthandMeaning, Subschema};
use crate::rules::{self, normalized_id};
use crate::validate::{ValidationContext, check_value};
use crate::violations::Violations;

/// The kind of write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// A new row, or one that replaces another.
    Insert,
    /// A patch that was already merged into the row.
    Update,
    /// A stored row that is only read. Nothing is generated.
    Read,
}

/// The fields of a record for this row and node: without those of disabled features, and with those
/// of its subschema.
#[derive(Clone, Copy)]
pub struct EffectiveSchema<'a> {
    pub record: &'a RecordSchema,
    pub subschema: Option<&'a Subschema>,
    pub context: &'a ValidationContext<'a>,
}

impl<'a> EffectiveSchema<'a> {
    pub fn of(record: &'a RecordSchema, context: &'a ValidationContext<'a>) -> Self {
        Self {
            record,
            subschema: None,
            context,
        }
    }

    pub fn fields(self) -> impl Iterator<Item = &'a Field> {
        let replaced = self.subschema.map_or(&[][..], |c| &c.fields);
        self.record
            .fields
            .iter()
            .filter(move |field| {
                field
                    .feature
                    .is_none_or(|feature| self.context.has(feature))
            })
            .map(|f| replaced.iter().find(|r| r.name == f.name).unwrap_or(f))
    }

    pub fn field(self, name: &str) -> Option<&'a Field> {
        self.fields().find(|f| f.name == name)
    }

    /// The field at a dotted path.
    pub fn path(self, path: &str) -> Option<&'a Field> {
        let Some((first, rest)) = path.split_once('.') else {
            return self.field(path);
        };
        self.inside(self.field(first)?)?.path(rest)
    }

    /// The shape of a field that is a record.
    pub fn inside(self, field: &'a Field) -> Option<Self> {
        match field.kind {
            FieldKind::Record(record) => Some(Self::of(record, self.context)),
            FieldKind::Subschema => Some(Self::of(self.subschema?.config?, self.context)),
            _ => None,
        }
    }
}

/// Replaces shorthands by the fields that they stand for.
pub fn expand(shape: EffectiveSchema, data: &mut Object) -> Result<(), Violations> {
    let mut errors = Violations::default();
    for shorthand in &shape.record.shorthands {
        let name = shorthand.field.name;
        let Some(value) = data.remove(name) else {
            continue;
        };
        if let Err(what) = check_value(shape, &shorthand.field, &value) {
            let hint = incomplete_url(&what).map(|hint| (name.to_owned(), hint));
            errors.1.extend(hint);
            errors.set(name, what);
            continue;
        }
        match shorthand.meaning {
            ShorthandMeaning::Alias(path) => {
                if let Err(text) = alias(data, name, path, value) {
                    errors.set(name, Value::String(text));
                }
            }
            ShorthandMeaning::Replaced(replacement) => {
                if let Err(text) = replace(data, name, replacement, &value) {
                    errors.set(name, Value::String(text));
                }
            }
            ShorthandMeaning::Expand(meaning) => data.extend(meaning(&value)),
            ShorthandMeaning::Dynamic(expansion) => {
                if let Err(text) = expansion.expand(&value, data) {
                    errors.set(name, Value::String(text));
                }
            }
        }
    }
    for field in shape.fields() {
        if let Some(inside) = shape.inside(field)
            && let Some(Value::Object(table)) = data.get_mut(field.name)
            && let Err(found) = expand(inside, table)
        {
            for (path, hint) in &found.1 {
                let path = format!("{}.{path}", field.name);
                errors.1.push((path, hint.clone()));
            }
            errors.set(field.name, found.into());
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors)
    }
}

/// Copies the value of a deprecated name to its field. If the field is also set, both must be
/// equal.
fn alias(data: &mut Object, name: &str, path: &[&str], value: Value) -> Result<(), String> {
    let Some((last, parents)) = path.split_last() else {
        return Ok(());
    };
    let mut table = data;
    for parent in parents {
        let next = table
            .entry(*parent)
            .or_insert_with(|| Value::Object(Map::new()));
        if next.is_null() {
            *next = Value::Object(Map::new());
        }
        let Value::Object(next) = next else {
            return Ok(());
        };
        table = next;
    }
    match table.get(*last) {
        Some(given) if given.is_null() || *given == value || value.is_null() => {
            if given.is_null() {
                table.insert((*last).to_owned(), value);
            }
            Ok(())
        }
        Some(given) => Err(mismatch(name, &value, &path.join("."), given)),
        None => {
            table.insert((*last).to_owned(), value);
            Ok(())
        }
    }
}

/// Sets the fields that replace a deprecated one, unless they have a value. If the first has one,
/// it must match. The others can differ, as they can in responses.
fn replace(
    data: &mut Object,
    name: &str,
    replacement: Replacement,
    value: &Value,
) -> Result<(), String> {
    if value.is_null() {
        return Ok(());
    }
    if let Some(first) = replacement.fields.first()
        && let Some(given) = data.get(*first).filter(|given| !given.is_null())
        && (replacement.to_old)(given) != *value
    {
        return Err(mismatch(name, value, first, given));
    }
    for field in replacement.fields {
        let new = data.entry(*field).or_insert(Value::Null);
        if new.is_null() {
            *new = (replacement.to_new)(value);
        }
    }
    Ok(())
}

fn mismatch(old_name: &str, old: &Value, new_name: &str, new: &Value) -> String {
    format!(
        "both deprecated and new field are used but their values mismatch: {old_name} = {} vs \
            {new_name} = {}",
        rules::shown(old),
        rules::shown(new)
    )
}

/// Adds deprecated names to a response.
pub fn echo(shape: EffectiveSchema, data: &mut Object) {
    for field in shape.fields() {
        if let Some(inside) = shape.inside(field)
            && let Some(Value::Object(table)) = data.get_mut(field.name)
        {
            echo(inside, table);
        }
    }
    for shorthand in &shape.record.shorthands {
        let value = match shorthand.meaning {
            ShorthandMeaning::Alias(path) => crate::check::at(data, &path.join(".")).clone(),
            ShorthandMeaning::Replaced(replacement) => {
                let first = replacement.fields.first().and_then(|name| data.get(*name));
                first.map(replacement.to_old).unwrap_or_default()
            }
            ShorthandMeaning::Expand(_) | ShorthandMeaning::Dynamic(_) => continue,
        };
        data.insert(shorthand.field.name.to_owned(), value);
    }
}

/// Removes deprecated names. A shorthand that is also a field, such as the `algorithm` of an
/// upstream, keeps its value.
pub fn remove_deprecated_names(shape: EffectiveSchema, data: &mut Object) {
    for shorthand in &shape.record.shorthands {
        if shape.field(shorthand.field.name).is_none() {
            data.remove(shorthand.field.name);
        }
    }
    for field in shape.fields() {
        if let Some(inside) = shape.inside(field)
            && let Some(Value::Object(table)) = data.get_mut(field.name)
        {
            remove_deprecated_names(inside, table);
        }
    }
}

/// Merges a patch into a row. Records are merged by field, everything else is replaced.
pub fn merge(shape: EffectiveSchema, row: &mut Object, patch: Object) {
    for (name, value) in patch {
        let inside = shape.field(&name).and_then(|field| shape.inside(field));
        match (row.get_mut(&name), value, inside) {
            (Some(Value::Object(old)), Value::Object(new), Some(inside)) => merge(inside, old, new),
            (_, value, _) => {
                row.insert(name, value);
            }
        }
    }
}

/// Copies optional generated values of a plugin's configuration to the input where it has null.
/// decK sends null for those that aren't in its file, so each sync would replace them.
pub fn keep_generated(shape: EffectiveSchema, input: &mut Object, existing: &Object) {
    for outer in shape.fields() {
        let (Some(inside), Some(Value::Object(new)), Some(Value::Object(old))) = (
            shape.inside(outer),
            input.get_mut(outer.name),
            existing.get(outer.name),
        ) else {
            continue;
        };
        for field in inside
            .fields()
            .filter(|field| field.auto && !field.required)
        {
            if let (Some(given), Some(kept)) = (new.get_mut(field.name), old.get(field.name))
                && given.is_null()
            {
                *given = kept.clone();
            }
        }
        keep_generated(inside, new, old);
    }
}

/// Sets defaults and automatic fields, and normalizes values. Keeps unknown fields, which are
/// reported later, except for those of inner records that are null.
pub fn fill(shape: EffectiveSchema, data: &mut Object, write: WriteKind) {
    for field in shape.fields() {
        let value = data.remove(field.name);
        if value.is_none() && field.transient {
            continue;
        }
        let value = automatic(field, &value, write, shape.context).or(value);
        data.insert(field.name.to_owned(), complete(shape, field, value, write));
    }
}

fn automatic(
    field: &Field,
    value: &Option<Value>,
    write: WriteKind,
    context: &ValidationContext,
) -> Option<Value> {
    if !field.auto || write == WriteKind::Read {
        return None;
    }
    match field.kind {
        FieldKind::String if write == WriteKind::Insert && is_absent(value) => {
            if field.is_uuid() {
                return Some(new_id().to_string().into());
            }
            // decK sends null so that a required secret is reported instead of being generated
            (value.is_none() || !field.required).then(random_text)
        }
        FieldKind::Integer | FieldKind::Number if field.timestamp => {
            let due = match field.name {
                "updated_at" => true,
                _ => write == WriteKind::Insert && is_absent(value),
            };
            due.then(|| match field.kind {
                FieldKind::Integer => Value::from(context.now as i64),
                _ => Value::from((context.now * 1000.0).round() / 1000.0),
            })
        }
        _ => None,
    }
}

fn is_absent(value: &Option<Value>) -> bool {
    value.as_ref().is_none_or(Value::is_null)
}

/// 32 random letters and digits.
fn random_text() -> Value {
    use rand::distr::{Alphanumeric, SampleString};
    Value::String(Alphanumeric.sample_string(&mut rand::rng(), 32))
}

fn complete(
    shape: EffectiveSchema,
    field: &Field,
    value: Option<Value>,
    write: WriteKind,
) -> Value {
    let inside = shape.inside(field);
    let value = match (value, field.text_shorthand) {
        (Some(Value::String(text)), Some(expand)) => Some(expand(&text)),
        (value, _) => value,
    };
    // A stored row that lacks a field keeps the default that it has always had.
    let is_cluster = write != WriteKind::Read && shape.context.has(crate::validate::CLUSTER);
    // Null would select what the ordinary default does, which is wrong in a cluster.
    let has_two_defaults = is_cluster && field.default.is_some() && field.cluster_default.is_some();
    let value = value.filter(|value| !(has_two_defaults && value.is_null()));
    let value = value.or_else(|| field.default_for(is_cluster).cloned());
    let value = match (value, inside) {
        (Some(value), _) => value,
        (None, Some(_)) if field.required => Value::Object(Object::new()),
        (None, _) => Value::Null,
    };
    match (&field.kind, value) {
        (FieldKind::Record(_) | FieldKind::Subschema, Value::Object(mut table)) => {
            if let Some(inside) = inside {
                // exports of newer versions and other editions have more fields
                table.retain(|name, value| !value.is_null() || inside.field(name).is_some());
                fill(inside, &mut table, write);
            }
            Value::Object(table)
        }
        // in Lua, an empty table can be a list, map or record
        (FieldKind::Record(_) | FieldKind::Subschema, Value::Array(list)) if list.is_empty() => {
            complete(shape, field, Some(Value::Object(Object::new())), write)
        }
        (FieldKind::Map { .. }, Value::Array(list)) if list.is_empty() => {
            Value::Object(Object::new())
        }
        (FieldKind::Array(_) | FieldKind::Set(_), Value::Object(table)) if table.is_empty() => {
            Value::Array(Vec::new())
        }
        (FieldKind::Array(of), Value::Array(list)) => Value::Array(
            list.into_iter()
                .map(|item| complete(shape, of, Some(item), write))
                .collect(),
        ),
        (FieldKind::Set(of), Value::Array(list)) => {
            let mut seen = HashSet::with_capacity(list.len());
            let items = list
                .into_iter()
                .map(|item| complete(shape, of, Some(item), write));
            Value::Array(items.filter(|item| seen.insert(item.clone())).collect())
        }
        (FieldKind::Map { values, .. }, Value::Object(table)) => Value::Object(
            table
                .into_iter()
                .map(|(key, value)| (key, complete(shape, values, Some(value), write)))
                .collect(),
        ),
        (FieldKind::Integer | FieldKind::Number, Value::Number(number)) => {
            Value::Number(integer(number))
        }
        (FieldKind::String, Value::String(id)) if field.is_uuid() => normalized_id(&id).into(),
        (FieldKind::Foreign { .. }, mut key) => {
            if let Some(Value::String(id)) = key.get_mut("id") {
                *id = normalized_id(id);
            }
            key
        }
        (_, value) => value,
    }
}

/// What a field of this record gets if it is left out. Nothing is generated.
pub(crate) fn default_of(record: &RecordSchema, field: &Field) -> Value {
    let context = ValidationContext::bare();
    let shape = EffectiveSchema::of(record, &context);
    complete(shape, field, None, WriteKind::Read)
}

/// Converts 5.0 to 5, which is the stored form.
fn integer(number: Number) -> Number {
    match number.as_f64() {
        Some(n) if number.is_f64() && n.fract() == 0.0 && n.abs() < 9_007_199_254_740_992.0 => {
            Number::from(n as i64)
        }
        _ => number,
    }
}

/// Adjusts a stored record to a schema that may have changed since: sets the defaults of new fields
/// and removes unknown ones. Returns the paths of the removed fields that had a value.
pub fn adjust(record: &RecordSchema, table: &mut Object) -> Vec<String> {
    let mut removed = Vec::new();
    remove_outdated(record, table, "", &mut removed);
    let context = ValidationContext::bare();
    let shape = EffectiveSchema::of(record, &context);
    fill(shape, table, WriteKind::Read);
    removed
}

/// Removes unknown fields, and nulls of fields that are now required, so that they get a default.
fn remove_outdated(
    record: &RecordSchema,
    table: &mut Object,
    within: &str,
    removed: &mut Vec<String>,
) {
    // Rows repeat values under their deprecated names, so nothing is lost with those.
    for shorthand in &record.shorthands {
        let name = shorthand.field.name;
        let is_repeated = match shorthand.meaning {
            ShorthandMeaning::Alias(path) => {
                table.get(name) == Some(crate::check::at(table, &path.join(".")))
            }
            ShorthandMeaning::Replaced(_) => true,
            ShorthandMeaning::Expand(_) | ShorthandMeaning::Dynamic(_) => false,
        };
        if is_repeated {
            table.remove(name);
        }
    }

    table.retain(|name, value| {
        let path = format!("{within}{name}");
        let Some(field) = record.get(name) else {
            removed.extend((!value.is_null()).then_some(path));
            return false;
        };
        outdated_inside(&field.kind, value, &path, removed);
        !(field.required && value.is_null())
    });
}

fn outdated_inside(kind: &FieldKind, value: &mut Value, path: &str, removed: &mut Vec<String>) {
    match (kind, value) {
        (FieldKind::Record(inside), Value::Object(table)) => {
            remove_outdated(inside, table, &format!("{path}."), removed);
        }
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(list)) => list
            .iter_mut()
            .for_each(|item| outdated_inside(&of.kind, item, path, removed)),
        (FieldKind::Map { values, .. }, Value::Object(table)) => table
            .values_mut()
            .for_each(|item| outdated_inside(&values.kind, item, path, removed)),
        _ => {}
    }
}

/// Converts a stored record to its Rust struct. Null becomes the default if the Rust type is not
/// nullable.
pub fn read<T: DeserializeOwned>(record: &RecordSchema, value: Value) -> serde_json::Result<T> {
    let Value::Object(mut table) = value else {
        return Err(serde_json::Error::custom("expected a record"));
    };
    defaults_for_nulls(record, &mut table);
    T::deserialize(RecordDeserializer(table))
}

/// Unlike `Value`, it can't be an array, so no code is generated to read each struct from one.
struct RecordDeserializer(Object);

impl<'de> Deserializer<'de> for RecordDeserializer {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> serde_json::Result<V::Value> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> serde_json::Result<V::Value> {
        Value::Object(self.0).deserialize_newtype_struct(name, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> serde_json::Result<V::Value> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

fn defaults_for_nulls(record: &RecordSchema, table: &mut Object) {
    for field in &record.fields {
        let Some(value) = table.get_mut(field.name) else {
            continue;
        };
        if value.is_null() && field.null_is_default {
            *value = match (&field.default, &field.kind) {
                (Some(default), _) => default.clone(),
                (None, FieldKind::Record(inside)) => {
                    let mut table = Object::new();
                    let context = ValidationContext::bare();
                    fill(
                        EffectiveSchema::of(inside, &context),
                        &mut table,
                        WriteKind::Update,
                    );
                    Value::Object(table)
                }
                (None, _) => Value::Null,
            };
        }
        nulls_inside(&field.kind, value);
    }
}

fn nulls_inside(kind: &FieldKind, value: &mut Value) {
    match (kind, value) {
        (FieldKind::Record(inside), Value::Object(table)) => defaults_for_nulls(inside, table),
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(list)) => list
            .iter_mut()
            .for_each(|item| nulls_inside(&of.kind, item)),
        (FieldKind::Map { values, .. }, Value::Object(table)) => table
            .values_mut()
            .for_each(|item| nulls_inside(&values.kind, item)),
        _ => {}
    }
}
