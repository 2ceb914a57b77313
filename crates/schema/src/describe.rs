//! Formats schemas like `GET /schemas/...`: fields as a list of objects with one key, and the
//! checks for several fields.

use serde_json::{Map, Value, json};

use crate::check::{Check, Condition};
use crate::complete::EffectiveSchema;
use crate::field::{Field, FieldKind, OnDelete, Rule};
use crate::form;
use crate::record::{EntitySchema, RecordSchema, Shorthand, ShorthandMeaning, Subschema};
use crate::validate::{CLUSTER, ValidationContext};

/// What a description contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchemaFormat {
    /// The same as in Kong.
    Kong,
    /// Also what forms need: see [`form::details`], and the fields of each check.
    Detailed,
}

/// `GET /schemas/{entity}`.
pub fn entity(schema: &EntitySchema, context: &ValidationContext, format: SchemaFormat) -> Value {
    let shape = EffectiveSchema::of(schema.record, context);
    let of = SchemaName {
        name: schema.name,
        plugin: false,
        is_cluster: context.has(CLUSTER),
        format,
    };
    let fields: Vec<Value> = shape.fields().map(|f| named(f, of)).collect();
    json!({ "fields": fields, "entity_checks": checks(&schema.record.checks, of) })
}

/// `GET /schemas/plugins/{name}` etc.: the additional schema of a plugin or vault.
pub fn subschema(
    subschema: &Subschema,
    name: &str,
    context: &ValidationContext,
    format: SchemaFormat,
) -> Value {
    let of = SchemaName {
        name,
        plugin: true,
        is_cluster: context.has(CLUSTER),
        format,
    };
    // Kong has no consumer groups here, so it does not say that a plugin cannot have one
    let mut fields: Vec<Value> = subschema
        .fields
        .iter()
        .filter(|f| !f.extension || format == SchemaFormat::Detailed)
        .map(|f| named(f, of))
        .collect();
    if let Some(config) = subschema.config {
        let mut described = record(config, of);
        described.insert("required".to_owned(), true.into());
        fields.push(json!({ "config": described }));
    }
    json!({ "fields": fields, "entity_checks": checks(&subschema.checks, of) })
}

/// The schema to describe.
#[derive(Clone, Copy)]
struct SchemaName<'a> {
    /// Name of the plugin or entity, for messages.
    name: &'a str,
    plugin: bool,
    is_cluster: bool,
    format: SchemaFormat,
}

fn named(field: &Field, of: SchemaName) -> Value {
    let mut described = describe(field, of);
    if of.format == SchemaFormat::Detailed {
        described.extend(form::details(field));
    }
    json!({ field.name: described })
}

fn put(out: &mut Map<String, Value>, name: &str, value: Value) {
    out.insert(name.to_owned(), value);
}

fn describe(field: &Field, of: SchemaName) -> Map<String, Value> {
    let mut out = match &field.kind {
        FieldKind::Record(inside) => record(inside, of),
        FieldKind::Subschema => Map::from_iter([
            ("type".to_owned(), "record".into()),
            ("abstract".to_owned(), true.into()),
        ]),
        _ => Map::new(),
    };
    match &field.kind {
        FieldKind::String => {
            put(&mut out, "type", "string".into());
            put(&mut out, "len_min", 1.into());
        }
        FieldKind::Integer => put(&mut out, "type", "integer".into()),
        FieldKind::Number => put(&mut out, "type", "number".into()),
        FieldKind::Boolean => put(&mut out, "type", "boolean".into()),
        FieldKind::Any => put(&mut out, "type", "any".into()),
        FieldKind::Array(element) => {
            put(&mut out, "type", "array".into());
            put(&mut out, "elements", describe(element, of).into());
        }
        FieldKind::Set(element) => {
            put(&mut out, "type", "set".into());
            put(&mut out, "elements", describe(element, of).into());
        }
        FieldKind::Map { keys, values } => {
            put(&mut out, "type", "map".into());
            put(&mut out, "keys", describe(keys, of).into());
            put(&mut out, "values", describe(values, of).into());
        }
        FieldKind::Foreign { to, on_delete } => {
            put(&mut out, "type", "foreign".into());
            put(&mut out, "reference", (*to).into());
            if *on_delete == OnDelete::Cascade {
                put(&mut out, "on_delete", "cascade".into());
            }
        }
        FieldKind::Record(_) | FieldKind::Subschema => {}
    }
    if !field.doc.is_empty() {
        put(&mut out, "description", field.doc.into());
    }
    // Kong shows the defaults of nested fields as a whole for entities, but not for plugins
    let whole = match field.kind {
        FieldKind::Record(inside) if field.required && !of.plugin => defaults(inside),
        _ => None,
    };
    if let Some(default) = field.default_for(of.is_cluster).cloned().or(whole) {
        put(&mut out, "default", default);
    }
    if field.required {
        put(&mut out, "required", true.into());
    }
    let flags = [
        (field.auto, "auto"),
        (field.unique, "unique"),
        (field.timestamp, "timestamp"),
        (field.referenceable, "referenceable"),
        (field.encrypted, "encrypted"),
        (field.immutable, "immutable"),
        (field.transient, "transient"),
    ];
    for (_, name) in flags.iter().filter(|(set, _)| *set) {
        put(&mut out, name, true.into());
    }
    if let Some(error) = field.error {
        put(&mut out, "err", error.into());
    }
    for rule in &field.rules {
        out.extend(describe_rule(rule));
    }
    out
}

/// The defaults of nested fields; `None` if there are none.
fn defaults(record: &RecordSchema) -> Option<Value> {
    let mut found = Map::new();
    for field in &record.fields {
        let default = match field.kind {
            FieldKind::Record(inside) => defaults(inside),
            _ => field.default.clone(),
        };
        if let Some(default) = default {
            found.insert(field.name.to_owned(), default);
        }
    }
    (!found.is_empty()).then_some(Value::Object(found))
}

fn record(record: &RecordSchema, of: SchemaName) -> Map<String, Value> {
    let fields: Vec<Value> = record.fields.iter().map(|f| named(f, of)).collect();
    let mut out = Map::from_iter([
        ("type".to_owned(), "record".into()),
        ("fields".to_owned(), fields.into()),
    ]);
    if !record.checks.is_empty() {
        out.insert("entity_checks".to_owned(), checks(&record.checks, of));
    }
    if !record.shorthands.is_empty() {
        let shorthands: Vec<Value> = record.shorthands.iter().map(|s| shorthand(s, of)).collect();
        out.insert("shorthand_fields".to_owned(), shorthands.into());
    }
    out
}

fn shorthand(shorthand: &Shorthand, of: SchemaName) -> Value {
    let name = shorthand.field.name;
    let mut out = describe(&shorthand.field, of);
    let paths: Vec<&[&str]> = match shorthand.meaning {
        ShorthandMeaning::Alias(path) => vec![path],
        ShorthandMeaning::Replaced(replacement) => replacement.fields.chunks(1).collect(),
        ShorthandMeaning::Expand(_) | ShorthandMeaning::Dynamic(_) => return json!({ name: out }),
    };
    let names: Vec<String> = paths.iter().map(|path| path.join(".")).collect();
    let message = format!(
        "{}: config.{name} is deprecated, please use config.{} instead",
        of.name,
        names.join(", config.")
    );
    let paths: Vec<Value> = paths.iter().map(|path| json!({ "path": path })).collect();
    let deprecation = json!({ "message": message, "removal_in_version": "4.0",
        "replaced_with": paths });
    out.insert("deprecation".to_owned(), deprecation);
    json!({ name: out })
}

fn patterns(list: &[(&str, &str)]) -> Value {
    list.iter()
        .map(|(pattern, error)| json!({ "pattern": pattern, "err": error }))
        .collect()
}

/// Without decimal places if there are none.
fn number(value: f64) -> Value {
    match value.fract() == 0.0 {
        true => json!(value as i64),
        false => json!(value),
    }
}

fn describe_rule(rule: &Rule) -> Option<(String, Value)> {
    let (name, value) = match rule {
        Rule::Between(low, high) => ("between", json!([number(*low), number(*high)])),
        Rule::GreaterThan(low) => ("gt", number(*low)),
        Rule::OneOf(values) => ("one_of", json!(values)),
        Rule::NotOneOf(values) => ("not_one_of", json!(values)),
        Rule::LenMin(n) => ("len_min", json!(n)),
        Rule::LenMax(n) => ("len_max", json!(n)),
        Rule::LenEq(n) => ("len_eq", json!(n)),
        Rule::StartsWith(prefix) => ("starts_with", json!(prefix)),
        Rule::Contains(value) => ("contains", value.clone()),
        Rule::Equals(value) => ("eq", value.clone()),
        Rule::NotEquals(value) => ("ne", value.clone()),
        Rule::Uuid => ("uuid", json!(true)),
        Rule::Matches(pattern) => ("match", json!(pattern)),
        Rule::MatchNone(list) => ("match_none", patterns(list)),
        Rule::MatchAll(list) => ("match_all", patterns(list)),
        Rule::MatchAny(list, error) => ("match_any", json!({ "patterns": list, "err": error })),
        Rule::MutuallyExclusiveSubsets(sets) => ("mutually_exclusive_subsets", json!(sets)),
        Rule::Cost(_) | Rule::Custom { .. } | Rule::Dynamic(_) => return None,
    };
    Some((name.to_owned(), value))
}

fn describe_match(condition: &Condition) -> Value {
    match condition {
        Condition::Required | Condition::RequiredAnd(_) => json!({ "required": true }),
        Condition::Null => json!({ "eq": null }),
        Condition::Empty => json!({ "len_eq": 0 }),
        Condition::Rule(rule) => Map::from_iter(describe_rule(rule)).into(),
        Condition::Elements(rule) => {
            let mut elements = Map::from_iter(describe_rule(rule));
            elements.insert("type".to_owned(), "string".into());
            json!({ "elements": elements })
        }
        Condition::All(all) => {
            let mut out = Map::new();
            for condition in all {
                if let Value::Object(attributes) = describe_match(condition) {
                    out.extend(attributes);
                }
            }
            out.into()
        }
    }
}

fn checks(checks: &[Check], of: SchemaName) -> Value {
    let described = checks.iter().map(|check| {
        let mut described = describe_check(check);
        if of.format == SchemaFormat::Detailed {
            described["fields"] = check.fields().into();
        }
        described
    });
    described.collect()
}

fn describe_check(check: &Check) -> Value {
    match check {
        Check::AtLeastOneOf(fields) => json!({ "at_least_one_of": fields }),
        Check::OnlyOneOf(fields) => json!({ "only_one_of": fields }),
        Check::MutuallyExclusive(fields) => json!({ "mutually_exclusive": fields }),
        Check::MutuallyExclusiveSets([first, second]) => {
            json!({ "mutually_exclusive_sets": { "set1": first, "set2": second } })
        }
        Check::MutuallyRequired(fields) => json!({ "mutually_required": fields }),
        Check::Distinct(fields) => json!({ "distinct": fields }),
        Check::Conditional {
            when,
            is,
            then,
            must,
            error,
        } => {
            let mut out = json!({
                "if_field": when, "if_match": describe_match(is), "then_field": then,
                "then_match": describe_match(must),
            });
            if let Some(error) = error {
                out["then_err"] = (*error).into();
            }
            json!({ "conditional": out })
        }
        Check::ConditionalAtLeastOneOf {
            when,
            is,
            then,
            error,
            or,
        } => {
            let mut out = json!({
                "if_field": when, "if_match": describe_match(is), "then_at_least_one_of": then,
                "then_err": error,
            });
            if let Some((is, then, error)) = or {
                out["else_match"] = describe_match(is);
                out["else_then_at_least_one_of"] = json!(then);
                out["else_then_err"] = (*error).into();
            }
            json!({ "conditional_at_least_one_of": out })
        }
        Check::Custom { fields, .. } => {
            json!({ "custom_entity_check": { "field_sources": fields } })
        }
        Check::Dynamic { fields, .. } => {
            json!({ "custom_entity_check": { "field_sources": fields } })
        }
        Check::Contextual { fields, .. } => {
            json!({ "custom_entity_check": { "field_sources": fields,
                "run_with_missing_fields": true } })
        }
    }
}
