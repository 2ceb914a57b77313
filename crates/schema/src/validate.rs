//! Validates input, and returns a complete row or all errors.

use serde_json::Value;

use crate::Object;
use crate::check::CheckedRecord;
use crate::complete::{self, EffectiveSchema, WriteKind};
use crate::field::{Field, FieldKind, Rule};
use crate::json_value::RESERVED_NAME;
use crate::record::{EntitySchema, RecordSchema, Subschema};
use crate::violations::{EXPECTED_ARRAY, EXPECTED_RECORD, MUST_BE_NULL, UNKNOWN_FIELD, Violations};
use crate::{hints, references, rules};

/// The feature of nodes that serve requests together with others: members, followers, and nodes
/// that accept followers.
pub const CLUSTER: &str = "cluster";

/// What validation depends on, in addition to the schema and the input.
#[derive(Clone, Copy)]
pub struct ValidationContext<'a> {
    /// Unix timestamp in seconds.
    pub now: f64,
    /// The schema of `config` and other fields for a plugin or vault: `(entity, name)`. `None` if
    /// it is unknown or disabled.
    pub find_subschema: &'a dyn Fn(&str, &str) -> Option<Subschema>,
    /// A more helpful error for an unknown or disabled plugin or vault: `(entity, name)`. `None`
    /// for the schema's message.
    pub unknown: fn(&str, &str) -> Option<UnknownName>,
    /// Features of this node that add fields or allow more values: `expressions` if that is the
    /// `router_flavor`, `shared_dict` with `nginx_http_lua_shared_dict`, and [`CLUSTER`].
    pub features: &'a [&'a str],
    /// Whether to apply [`Transform`](crate::record::Transform)s, such as hashing passwords.
    /// Exports contain values that are already transformed.
    pub transform: bool,
    /// Whether to accept values that have expired, so that an earlier configuration stays valid.
    pub allows_expired: bool,
}

/// The error for an unknown plugin or vault.
#[derive(Default)]
pub struct UnknownName {
    /// Replaces the schema's message.
    pub text: Option<String>,
    /// A suggestion in addition to the message.
    pub hint: Option<String>,
}

impl ValidationContext<'_> {
    /// A context without plugins and features.
    pub fn bare() -> ValidationContext<'static> {
        ValidationContext {
            now: 0.0,
            find_subschema: &|_, _| None,
            unknown: |_, _| None,
            features: &[],
            transform: true,
            allows_expired: false,
        }
    }

    pub fn has(&self, feature: &str) -> bool {
        self.features.contains(&feature)
    }
}

/// Validates and completes a new row. The result contains transient fields, such as a certificate's
/// `snis`, which the caller must process and remove.
pub fn insert(
    schema: &EntitySchema,
    mut input: Object,
    context: &ValidationContext,
) -> Result<Object, Violations> {
    let subschema = find_subschema(schema, &input, context)?;
    let shape = EffectiveSchema {
        record: schema.record,
        subschema: subschema.as_ref(),
        context,
    };
    complete::expand(shape, &mut input)?;
    finish(schema, shape, input, WriteKind::Insert, &|_| true)
}

/// Validates a row that is created or replaces one with the same key. Missing fields get their
/// defaults. The caller must include the key in the input.
pub fn upsert(
    schema: &EntitySchema,
    mut input: Object,
    existing: Option<&Object>,
    context: &ValidationContext,
) -> Result<Object, Violations> {
    if let Some(existing) = existing {
        let subschema = find_subschema(schema, &input, context)?;
        let shape = EffectiveSchema {
            record: schema.record,
            subschema: subschema.as_ref(),
            context,
        };
        complete::keep_generated(shape, &mut input, existing);
    }
    insert(schema, input, context)
}

/// Validates a patch together with the row that it changes. Returns the whole new row.
pub fn update(
    schema: &EntitySchema,
    mut patch: Object,
    existing: &Object,
    context: &ValidationContext,
) -> Result<Object, Violations> {
    let mut row = existing.clone();
    let mut errors = Violations::default();
    for field in schema.record.fields.iter().filter(|f| f.immutable) {
        if patch
            .get(field.name)
            .is_some_and(|new| existing.get(field.name) != Some(new))
        {
            errors.set(field.name, "immutable field cannot be updated".into());
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    let mut keyed = row.clone();
    if let Some(key) = schema
        .selector
        .and_then(|s| patch.get(s.key).map(|value| (s.key, value)))
    {
        keyed.insert(key.0.to_owned(), key.1.clone());
    }
    let subschema = find_subschema(schema, &keyed, context)?;
    let shape = EffectiveSchema {
        record: schema.record,
        subschema: subschema.as_ref(),
        context,
    };
    complete::remove_deprecated_names(shape, &mut row);
    complete::expand(shape, &mut patch)?;
    let names: Vec<String> = patch.keys().cloned().collect();
    complete::merge(shape, &mut row, patch);
    finish(schema, shape, row, WriteKind::Update, &|name| {
        names.iter().any(|n| n == name)
    })
}

fn finish(
    schema: &EntitySchema,
    shape: EffectiveSchema,
    mut row: Object,
    write: WriteKind,
    written: &dyn Fn(&str) -> bool,
) -> Result<Object, Violations> {
    complete::fill(shape, &mut row, write);
    let mut errors = check_record(shape, &row);
    if !errors.is_empty() {
        errors.1.extend(hints::of(shape, &errors.0, &row));
        return Err(errors);
    }
    references::check_row(schema, shape, &row, written)?;
    for (field, _) in schema.record.foreign_keys() {
        strip_foreign_key(row.get_mut(field.name));
    }
    for transform in &schema.transforms {
        let applies = shape.context.transform || schema.transforms_exports;
        if applies && transform.fields.iter().any(|f| written(f)) {
            (transform.apply)(&mut row)?;
        }
    }
    complete::echo(shape, &mut row);
    Ok(row)
}

/// Only keeps the ID in a foreign key.
fn strip_foreign_key(value: Option<&mut Value>) {
    if let Some(Value::Object(parent)) = value {
        parent.retain(|name, _| name == "id");
    }
}

/// The part of the schema that depends on the row's values.
pub fn find_subschema(
    schema: &EntitySchema,
    row: &Object,
    context: &ValidationContext,
) -> Result<Option<Subschema>, Violations> {
    let Some(selector) = schema.selector else {
        return Ok(None);
    };
    let default = schema
        .record
        .get(selector.key)
        .and_then(|f| f.default.as_ref());
    let value = row.get(selector.key).or(default).unwrap_or(&Value::Null);
    let name = match value {
        Value::Null => return Err(Violations::field(selector.key, "required field missing")),
        Value::Array(list) => list.first().map_or_else(|| "nil".to_owned(), rules::shown),
        other => rules::shown(other),
    };
    let subschema = match selector.find_subschema {
        Some(find_subschema) => find_subschema(&name, context),
        None => (context.find_subschema)(schema.name, &name),
    };
    match subschema {
        Some(subschema) => Ok(Some(subschema)),
        None => {
            let UnknownName { text, hint } =
                (context.unknown)(schema.name, &name).unwrap_or_default();
            let text = text.unwrap_or_else(|| selector.unknown.replacen("%s", &name, 1));
            let hint = hint.or_else(|| hints::websockets(value));
            let mut errors = Violations::field(selector.key, text);
            errors
                .1
                .extend(hint.map(|hint| (selector.key.to_owned(), hint)));
            Err(errors)
        }
    }
}

/// How many unknown fields of a record, and invalid elements of a list, are reported.
pub const MAX_REPORTED: usize = 20;

/// Reports unknown fields. The last one says how many are not listed.
pub fn report_unknown(names: &[&String], errors: &mut Object) {
    let listed = &names[..names.len().min(MAX_REPORTED)];
    errors.extend(
        listed
            .iter()
            .map(|name| ((*name).clone(), UNKNOWN_FIELD.into())),
    );
    if let Some(last) = listed.last().filter(|_| names.len() > listed.len()) {
        errors.insert(
            (*last).clone(),
            format!(
                "unknown field ({} more are not listed)",
                names.len() - listed.len()
            )
            .into(),
        );
    }
}

/// The errors in a complete record: first those in fields, then those of rules for several fields.
pub fn check_record(shape: EffectiveSchema, row: &Object) -> Violations {
    let mut errors = Violations::default();
    let mut unknown = Vec::new();
    for (name, value) in row {
        match shape.field(name) {
            Some(field) => {
                if let Err(what) = check_value(shape, field, value) {
                    errors.0.insert(name.clone(), what);
                }
            }
            None => unknown.push(name),
        }
    }
    report_unknown(&unknown, &mut errors.0);
    let subject = CheckedRecord {
        record: row,
        field: &|path| shape.path(path),
        context: shape.context,
    };
    let subschema = shape.subschema.map_or(&[][..], |c| &c.checks);
    for check in shape.record.checks.iter().chain(subschema) {
        check.run(&subject, &mut errors);
    }
    errors
}

/// Completes and validates a separate record, such as a plugin's configuration.
pub fn record(
    record: &RecordSchema,
    mut input: Object,
    context: &ValidationContext,
) -> Result<Object, Violations> {
    let shape = EffectiveSchema::of(record, context);
    complete::expand(shape, &mut input)?;
    complete::fill(shape, &mut input, WriteKind::Insert);
    let errors = check_record(shape, &input);
    if errors.is_empty() {
        Ok(input)
    } else {
        Err(errors)
    }
}

/// Validates a separate value, such as a name in a path.
pub fn value(field: &Field, value: &Value) -> Result<(), String> {
    static NONE: RecordSchema = RecordSchema {
        fields: Vec::new(),
        checks: Vec::new(),
        shorthands: Vec::new(),
    };
    let wrong = check_value(
        EffectiveSchema::of(&NONE, &ValidationContext::bare()),
        field,
        value,
    );
    wrong.map_err(|what| rules::shown(&what))
}

/// The error in a value.
pub(crate) fn check_value(
    shape: EffectiveSchema,
    field: &Field,
    value: &Value,
) -> Result<(), Value> {
    let must_be_null = field
        .rules
        .iter()
        .any(|r| matches!(r, Rule::Equals(Value::Null)));
    if value.is_null() {
        let only = field
            .rules
            .iter()
            .find(|r| matches!(r, Rule::Equals(to) if !to.is_null()));
        return match only {
            Some(rule) => rules::as_violation(rules::check(rule, value)),
            None if field.required => Err("required field missing".into()),
            None => Ok(()),
        };
    }
    if must_be_null {
        return Err(field.error.unwrap_or(MUST_BE_NULL).into());
    }
    if let FieldKind::Array(_) | FieldKind::Set(_) | FieldKind::Map { .. } = field.kind {
        rules::as_violation(rules::check_cost(field, value))?;
    }
    match (&field.kind, value) {
        (FieldKind::Any | FieldKind::Map { .. } | FieldKind::Foreign { .. }, _)
            if has_reserved_name(value) =>
        {
            return Err(format!("the key '{RESERVED_NAME}' is reserved").into());
        }
        (FieldKind::Any, _)
        | (FieldKind::String, Value::String(_))
        | (FieldKind::Boolean, Value::Bool(_))
        | (FieldKind::Number, Value::Number(_)) => {}
        (FieldKind::Integer, Value::Number(number)) if number.is_i64() || number.is_u64() => {}
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(list)) => {
            let (mut found, mut invalid) = (Vec::new(), 0);
            for item in list {
                if invalid == MAX_REPORTED {
                    found.push(
                        "not checked, because too many elements before it are invalid".into(),
                    );
                    break;
                }
                let error = check_element(shape, of, item).err();
                invalid += usize::from(error.is_some());
                found.push(error.unwrap_or_default());
            }
            rules::list_violation(found)?;
        }
        (FieldKind::Map { keys, values }, Value::Object(table)) => {
            for (key, value) in table {
                check_element(shape, keys, &Value::String(key.clone()))?;
                check_element(shape, values, value)?;
            }
        }
        (FieldKind::Record(_) | FieldKind::Subschema, Value::Object(table)) => {
            if let Some(inside) = shape.inside(field) {
                let errors = check_record(inside, table);
                if !errors.is_empty() {
                    return Err(errors.into());
                }
            }
        }
        (FieldKind::Foreign { .. }, parent) => check_key(parent)?,
        (kind, _) => return Err(kind.expected().into()),
    }
    rules::as_violation(rules::check_all(field, value))
}

fn has_reserved_name(value: &Value) -> bool {
    match value {
        Value::Array(list) => list.iter().any(has_reserved_name),
        Value::Object(table) => {
            table.contains_key(RESERVED_NAME) || table.values().any(has_reserved_name)
        }
        _ => false,
    }
}

fn check_element(shape: EffectiveSchema, field: &Field, value: &Value) -> Result<(), Value> {
    if value.is_null() {
        Err("required field missing".into())
    } else {
        check_value(shape, field, value)
    }
}

fn check_key(parent: &Value) -> Result<(), Value> {
    let text = match parent.get("id") {
        None | Some(Value::Null) => "missing primary key",
        Some(Value::String(id)) if rules::is_uuid(id) => return Ok(()),
        Some(_) => "expected a valid UUID",
    };
    Err(Violations::field("id", text).into())
}

impl FieldKind {
    fn expected(&self) -> &'static str {
        match self {
            Self::String => "expected a string",
            Self::Integer => "expected an integer",
            Self::Number => "expected a number",
            Self::Boolean => "expected a boolean",
            Self::Array(_) => EXPECTED_ARRAY,
            Self::Set(_) => "expected a set",
            Self::Map { .. } => "expected a map",
            Self::Record(_) | Self::Subschema => EXPECTED_RECORD,
            Self::Any | Self::Foreign { .. } => "unexpected value",
        }
    }
}
