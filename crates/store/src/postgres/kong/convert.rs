//! Turns a row of Kong into the fields of an entity.

use schema::{EntitySchema, Field, FieldKind, Object, RecordSchema, Rule, Value, json};
use troop_plugin::{entities, registry};

/// The members of consumer groups. This table of Kong Enterprise has no `id` and no `ws_id`.
pub const MEMBERSHIPS: &str = "consumer_group_consumers";

/// The content of a row, which isn't validated yet.
#[derive(Clone, Debug, Default)]
pub struct KongFields {
    /// The values by the names of Troop's fields. Foreign keys are objects with an `id`.
    pub fields: Object,
    /// The columns that have a value, and for which Troop has no field.
    pub unknown_columns: Object,
    /// When the row expires, in milliseconds since the Unix epoch.
    pub expires: Option<u64>,
}

/// The entity whose rows are in a table.
pub fn entity_of(table: &str) -> Option<&'static EntitySchema> {
    match table {
        // Kong 3.0 has renamed this table.
        "sm_vaults" | "vaults_beta" => entities::entity("vaults"),
        // This one belongs to the plugin vault-auth.
        "vaults" => None,
        // Troop has users and roles of its own, with other permissions.
        table if table.starts_with("rbac_") => None,
        table => entities::entity(table),
    }
}

/// Converts the columns of a row, whose times are seconds since the Unix epoch.
pub fn convert(entity: &EntitySchema, mut row: Object) -> KongFields {
    row.remove("cache_key");
    row.remove("ws_id");
    if row.get("expression").is_some_and(Value::is_null) {
        // Kong keeps a default that only routes with an expression use.
        row.remove("priority");
    }

    let mut converted = KongFields::default();
    let fields = &mut converted.fields;
    for (field, _) in entity.record.foreign_keys() {
        if let Some(id) = row.remove(&format!("{}_id", field.name)) {
            let key = if id.is_null() { id } else { json!({"id": id}) };
            fields.insert(field.name.to_owned(), key);
        }
    }
    if entity.ttl {
        let end = row.remove("ttl").and_then(|end| end.as_f64());
        converted.expires = end.map(|seconds| (seconds * 1000.0) as u64);
    }

    for (column, value) in row {
        match entity.record.get(&column) {
            // The field doesn't exist with other settings.
            Some(field) if value.is_null() && field.feature.is_some() => {}
            // The row is older than the column, and Kong uses the default.
            Some(field) if value.is_null() && field.required => {}
            Some(field) => drop(fields.insert(column, as_kong_reads(field, value))),
            None if value.is_null() => {}
            None => drop(converted.unknown_columns.insert(column, value)),
        }
    }

    if entity.name == "plugins" {
        upgrade_plugin(fields);
        unset_empty_options(fields);
    }
    converted
}

/// The value that Kong uses for what is in a column.
fn as_kong_reads(field: &Field, value: Value) -> Value {
    match (&field.kind, value.as_f64()) {
        // Some times have fractions.
        (FieldKind::Integer, Some(number)) => json!(number.floor() as i64),
        _ if stands_for_null(field, &value) => Value::Null,
        _ => value,
    }
}

/// Whether this is an empty string that Kong reads as null. Secrets are excluded, as a missing one
/// would be replaced by a new one.
fn stands_for_null(field: &Field, value: &Value) -> bool {
    let mut rules = field.rules.iter();
    matches!(field.kind, FieldKind::String)
        && *value == ""
        && !field.auto
        && !rules.any(|rule| matches!(rule, Rule::LenMin(0)))
}

/// Early versions of Kong stored unset options, such as `anonymous`, as empty strings.
fn unset_empty_options(plugin: &mut Object) {
    let name = plugin.get("name").and_then(Value::as_str);
    if let Some(known) = name.and_then(registry::plugin)
        && let Some(record) = known.subschema().config
        && let Some(Value::Object(config)) = plugin.get_mut("config")
    {
        unset_empty_strings(record, config);
    }
}

fn unset_empty_strings(record: &RecordSchema, values: &mut Object) {
    for field in &record.fields {
        match (&field.kind, values.get_mut(field.name)) {
            (FieldKind::Record(inner), Some(Value::Object(values))) => {
                unset_empty_strings(inner, values);
            }
            (_, Some(value)) if stands_for_null(field, value) => *value = Value::Null,
            _ => {}
        }
    }
}

/// Converts the options that Kong 3.0 has replaced. Later databases can have them too, as Kong's
/// own migration leaves an empty `functions` in place.
fn upgrade_plugin(plugin: &mut Object) {
    let name = plugin.get("name").and_then(Value::as_str);
    let upgrade = match name {
        Some("pre-function" | "post-function") => move_functions_to_access,
        Some("http-log") => join_header_values,
        _ => return,
    };
    if let Some(Value::Object(config)) = plugin.get_mut("config") {
        upgrade(config);
    }
}

/// In Kong 2, the code in `functions` runs in the place of that in `access`.
fn move_functions_to_access(config: &mut Object) {
    if let Some(Value::Array(functions)) = config.remove("functions")
        && !functions.is_empty()
    {
        config.insert("access".to_owned(), functions.into());
    }
}

/// In Kong 2, each header has a list of values, and isn't sent if that is empty.
fn join_header_values(config: &mut Object) {
    let Some(Value::Object(headers)) = config.get_mut("headers") else {
        return;
    };
    headers.retain(|_, values| *values != json!([]) && *values != json!({}));
    for value in headers.values_mut() {
        if let Value::Array(values) = &*value {
            let joined = Vec::from_iter(values.iter().filter_map(Value::as_str)).join(", ");
            *value = joined.into();
        }
    }
}
