//! `config schema`: a JSON Schema of declarative files, with which editors complete and check them.
//!
//! It is generated from the declarations of entities and plugins, and is of draft 7, which editors
//! support best. It describes one file of several, in which decK's defaults, variables and
//! references to vaults can stand for values. So it requires almost no field, and leaves the rules
//! for several fields to `config lint`.

use std::process::ExitCode;

use schema::record::ShorthandMeaning;
use schema::{EntitySchema, Field, FieldKind, Object, RecordSchema, ValidationContext, validate};
use serde_json::{Value, json};
use troop_admin::openapi::fields::{MessageKind, of_field};
use troop_declarative::{FORMATS, children};
use troop_model::VaultKind;
use troop_plugin::entities::ENTITIES;
use troop_plugin::registry::PLUGINS;

use super::args::NodeLocation;
use super::config::all_schemas;
use super::output::print_json;
use super::{CommandResult, running_settings};

pub fn run(location: &NodeLocation) -> CommandResult {
    let schemas = all_schemas(&running_settings(location)?);
    print_json(&file_schema(&schemas.context()));
    Ok(ExitCode::SUCCESS)
}

fn file_schema(context: &ValidationContext) -> Value {
    let mut definitions = Object::new();
    definitions.insert(
        "placeholder".to_owned(),
        json!({"type": "string", "pattern": r"\$\{\{|^\{vault://"}),
    );
    let mut properties = meta_fields();
    for entity in ENTITIES.iter() {
        definitions.insert(entity.name.to_owned(), of_entity(entity, context));
        properties[entity.name] = list_of(entity);
    }

    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Declarative configuration of Troop",
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
        "definitions": definitions,
    })
}

/// The fields of a file other than its lists of entities.
fn meta_fields() -> Value {
    json!({
        "_format_version": {"description": "The version of the file's format.", "enum": FORMATS},
        "_transform": {
            "description": "Whether passwords must still be hashed. Exports have false.",
            "type": ["boolean", "null"],
        },
        "_info": {
            "description": "Options for `config diff` and `config sync`.",
            "type": "object",
            "properties": {
                "select_tags": {
                    "description": "A sync only changes and deletes entities with these tags.",
                    "type": "array",
                    "items": {"type": "string"},
                },
                "defaults": {
                    "description": "Default values for kinds of entities, such as `service`.",
                    "type": "object",
                },
                "default_lookup_tags": {"description": "Not needed by Troop."},
                "consumer_group_policy_overrides": {"description": "Not needed by Troop."},
            },
            "additionalProperties": false,
        },
        "_plugin_configs": {
            "description": "Configurations that plugins can name in `_config`.",
            "type": "object",
            "additionalProperties": {"type": "object"},
        },
        "_workspace": {"description": "Troop has only the workspace `default`.", "type": "string"},
        "_konnect": {"description": "Ignored, as it is only for Kong Konnect."},
        "_comment": {"type": ["string", "null"]},
        "_ignore": {"description": "Ignored. It can hold YAML anchors."},
        "custom_entities": {
            "description": "Entities of plugins, as decK writes them.",
            "type": ["array", "null"],
            "items": {"type": "object", "required": ["type", "fields"]},
        },
    })
}

fn list_of(entity: &EntitySchema) -> Value {
    let item = json!({"$ref": format!("#/definitions/{}", entity.name)});
    json!({"description": entity.doc, "type": ["array", "null"], "items": item})
}

fn of_entity(entity: &'static EntitySchema, context: &ValidationContext) -> Value {
    let mut schema = of_record(entity.record);

    let properties = &mut schema["properties"];
    properties["_comment"] = json!({"type": ["string", "null"]});
    properties["_ignore"] = json!({});
    if entity.ttl {
        let ttl = Field::new(FieldKind::Number).doc("Seconds until the entity expires.");
        properties["ttl"] = of_value(&ttl);
        let time = Field::new(FieldKind::Number)
            .doc("When the entity expires, as a Unix timestamp in seconds.");
        properties[troop_declarative::expiry::EXPIRES_AT] = of_value(&time);
    }
    for (child, _) in children(entity) {
        properties[child.name] = list_of(child);
    }

    let members = |text: &str| json!({"description": text, "type": ["array", "null"]});
    match entity.name {
        "consumers" => properties["groups"] = members("The groups, as in `- name: gold`."),
        "consumer_groups" => {
            properties["consumers"] = members("The members, as in `- username: anna`.");
        }
        // The SNIs of a certificate can be written as names.
        "snis" => schema["type"] = json!(["object", "string"]),
        "plugins" => {
            let text = "The name of a configuration in `_plugin_configs`.";
            properties["_config"] = json!({"description": text, "type": "string"});
            let names = PLUGINS.iter().map(|plugin| plugin.name);
            add_configs(&mut schema, entity, names, context);
        }
        "vaults" => {
            let names = VaultKind::ALL.map(VaultKind::name);
            add_configs(&mut schema, entity, names.into_iter(), context);
        }
        _ => {}
    }
    schema
}

/// Lets the `name` of a plugin or vault choose the schema of its `config`.
fn add_configs(
    schema: &mut Value,
    entity: &EntitySchema,
    names: impl Iterator<Item = &'static str>,
    context: &ValidationContext,
) {
    let (mut enabled, mut conditions) = (Vec::new(), Vec::new());
    for name in names {
        let row = Object::from_iter([("name".to_owned(), name.into())]);
        let Ok(Some(subschema)) = validate::find_subschema(entity, &row, context) else {
            continue;
        };
        enabled.push(name);
        if let Some(config) = subschema.config {
            conditions.push(json!({
                "if": {"properties": {"name": {"const": name}}, "required": ["name"]},
                "then": {"properties": {"config": or_null(of_record(config))}},
            }));
        }
    }

    schema["properties"]["name"]["enum"] = json!(enabled);
    schema["required"] = json!(["name"]);
    if !conditions.is_empty() {
        schema["allOf"] = conditions.into();
    }
}

fn of_record(record: &RecordSchema) -> Value {
    let mut properties = Object::new();
    for field in &record.fields {
        properties.insert(field.name.to_owned(), of_value(field));
    }
    for shorthand in &record.shorthands {
        let mut schema = of_value(&shorthand.field);
        if let ShorthandMeaning::Alias(_) | ShorthandMeaning::Replaced(_) = shorthand.meaning {
            schema["deprecated"] = true.into();
        }
        properties.entry(shorthand.field.name).or_insert(schema);
    }
    json!({"type": "object", "properties": properties, "additionalProperties": false})
}

fn of_value(field: &Field) -> Value {
    let mut schema = match &field.kind {
        FieldKind::Record(record) if field.text_shorthand.is_some() => {
            json!({"anyOf": [or_null(of_record(record)), {"type": "string"}]})
        }
        FieldKind::Record(record) => or_null(of_record(record)),
        FieldKind::Array(element) | FieldKind::Set(element) => {
            json!({"type": ["array", "null"], "items": of_value(element)})
        }
        FieldKind::Map { values, .. } => {
            json!({"type": ["object", "null"], "additionalProperties": of_value(values)})
        }
        // A file can refer to an entity by its name.
        FieldKind::Foreign { .. } => json!({"type": ["string", "object", "null"]}),
        FieldKind::Subschema => json!({"type": ["object", "null"]}),
        FieldKind::Any => json!({}),
        FieldKind::String | FieldKind::Integer | FieldKind::Number | FieldKind::Boolean => {
            of_scalar(field)
        }
    };

    if !field.doc.is_empty() {
        schema["description"] = field.doc.into();
    }
    if let Some(default) = &field.default {
        schema["default"] = default.clone();
    }
    schema
}

/// The field's own rules, or a variable or a reference to a vault in place of the value.
fn of_scalar(field: &Field) -> Value {
    let mut own = of_field(field, MessageKind::Request);
    if let Some(rules) = own.as_object_mut() {
        // Editors would reject a placeholder for an ID, and an empty text is rarely a typo.
        rules.remove("format");
        rules.remove("minLength");
    }

    let accepts_any_text = matches!(field.kind, FieldKind::String)
        && own.as_object().is_some_and(|rules| rules.len() == 1);
    match accepts_any_text {
        true => own,
        false => json!({"anyOf": [own, {"$ref": "#/definitions/placeholder"}]}),
    }
}

fn or_null(mut record: Value) -> Value {
    record["type"] = json!(["object", "null"]);
    record
}
