//! Generates docs/reference/entities.md from the declarations of the entities.

use std::collections::BTreeMap;
use std::fmt::Write;

use schema::{EntitySchema, Field, FieldKind, OnDelete, RecordSchema, Value};
use support::Node;
use troop_plugin::entities::ENTITIES;
use troop_plugin::registry::PLUGINS;

use super::{compare, kind};

const INTRODUCTION: &str = "# Entities

Troop's configuration consists of entities. You manage them with the [Admin API](admin-api.md),
in the [console](console.md) or in [files](files.md). This page lists their fields, under the
names that the entities have in files. The concepts explain how to use
[services](../concepts/services.md), [routes](../concepts/routes.md),
[consumers](../concepts/consumers.md) and [plugins](../concepts/plugins.md).

The tables omit these common fields:

| Field | Description |
|---|---|
| `id` | A UUID. Troop generates one unless you set it. |
| `created_at`, `updated_at` | When it was created and last changed, in seconds since 1970. |
| `tags` | Labels for finding and selecting entities. [Some configure Troop](tags.md). |

A reference names another entity. In the Admin API, write it as `{\"id\": \"...\"}`, or create the
entity below the path of the other one, as in `/services/orders/routes`.
";

/// The fields that [`INTRODUCTION`] describes.
const COMMON_FIELDS: [&str; 4] = ["id", "created_at", "updated_at", "tags"];

/// The paths of the entity's collections, as far as they are among the Admin API's `endpoints`.
fn collections(entity: &EntitySchema, endpoints: &[&str]) -> Vec<String> {
    let mut paths = vec![format!("/{}", entity.path())];
    for (_, parent) in entity.record.foreign_keys() {
        let parent = ENTITIES.iter().find(|other| other.name == parent);
        let parent = parent.expect("an entity");
        let (collection, nested) = (parent.path(), entity.nested_path());
        paths.push(format!("/{collection}/{{{}}}/{nested}", parent.name));
    }

    paths.retain(|path| endpoints.contains(&path.as_str()));
    paths.iter().map(|path| format!("`{path}`")).collect()
}

/// A field's own description, followed by what else its declaration says.
fn description(field: &Field) -> String {
    let mut text = field.doc.trim().replace('\n', " ").replace('|', "\\|");

    if text.is_empty() && matches!(field.kind, FieldKind::Foreign { .. }) {
        text = format!("The {} that it belongs to.", field.name.replace('_', " "));
    }
    assert!(!text.is_empty(), "describe the field {}", field.name);

    if field.unique && !text.contains("unique") {
        text += " Must be unique.";
    }
    if field.immutable {
        text += " Can't be changed.";
    }
    if field.referenceable {
        text += " Can come from a [vault](vaults.md).";
    }
    match field.kind {
        FieldKind::Foreign {
            on_delete: OnDelete::Cascade,
            ..
        } => text += " Deleting the referenced entity also deletes this one.",
        FieldKind::Foreign { .. } => text += " The reference keeps that entity from being deleted.",
        _ => {}
    }
    match field.feature {
        Some(troop_model::EXPRESSIONS) => {
            text += " Needs the setting `router_flavor = expressions` or `listener_ports`.";
        }
        Some(troop_model::LISTENERS) => text += " Needs the setting `listener_ports`.",
        Some(feature) => panic!("say here which setting enables {feature}"),
        None => {}
    }
    text.trim().to_owned()
}

/// Whether the kind of plugin or vault provides the field's default.
fn depends_on_name(entity: &EntitySchema, field: &Field) -> bool {
    matches!(field.kind, FieldKind::Subschema)
        || (entity.name, field.name) == ("plugins", "protocols")
}

/// Writes a table's row for each field. The record's `defaults` replace those of its fields.
fn write_fields(
    page: &mut String,
    entity: &EntitySchema,
    record: &RecordSchema,
    prefix: &str,
    defaults: &Value,
) {
    for field in &record.fields {
        let name = format!("{prefix}{}", field.name);
        if COMMON_FIELDS.contains(&name.as_str()) {
            continue;
        }

        let default = defaults.get(field.name).or(field.default.as_ref());
        if let FieldKind::Record(inner) = &field.kind {
            let defaults = default.unwrap_or(&Value::Null);
            write_fields(page, entity, inner, &format!("{name}."), defaults);
            continue;
        }

        let kind = match &field.kind {
            FieldKind::Foreign { to, .. } => format!("reference to [{to}](#{to})"),
            _ => kind(field),
        };
        let default = match default.filter(|value| !value.is_null()) {
            Some(value) => format!("`{value}`"),
            None if depends_on_name(entity, field) => "depends on `name`".to_owned(),
            None if field.auto => "generated".to_owned(),
            None if field.required => "required".to_owned(),
            None => String::new(),
        };
        let description = description(field);
        writeln!(page, "| `{name}` | {kind} | {default} | {description} |").expect("a string");
    }
}

fn write_entity(page: &mut String, entity: &EntitySchema, endpoints: &[&str]) {
    let description = entity.doc.lines().map(str::trim).collect::<Vec<_>>();
    write!(page, "\n## {}\n\n{}\n", entity.name, description.join("\n")).expect("a string");

    let mut facts = Vec::new();
    for plugin in PLUGINS.iter() {
        let mut entities = plugin.entities.iter();
        if entities.any(|own| own().name == entity.name) {
            let name = plugin.name;
            facts.push(format!("Used by [`{name}`](../plugins/{name}.md)."));
        }
    }
    let collections = collections(entity, endpoints);
    if !collections.is_empty() {
        facts.push(format!("In the Admin API: {}.", collections.join(", ")));
        if let Some(key) = entity.endpoint_key {
            facts.push(format!("In a path, its `{key}` can replace its ID."));
        }
    }
    if entity.ttl {
        facts.push(
            "With `ttl`, it expires after that many seconds. A file can have `expires_at` instead."
                .to_owned(),
        );
    }
    if !facts.is_empty() {
        write!(page, "\n{}\n", facts.join("\n")).expect("a string");
    }

    page.push_str("\n| Field | Type | Default | Description |\n|---|---|---|---|\n");
    write_fields(page, entity, entity.record, "", &Value::Null);

    if entity.name == "services" {
        page.push_str("\nYou can set `protocol`, `host`, `port` and `path` at once with `url`.\n");
    }
}

#[test]
fn the_reference_of_entities_is_up_to_date() {
    let node = Node::start(&[]);
    let listed = node.admin.get("/endpoints").expect(200);
    let listed = listed["data"].as_array().expect("a list");
    let endpoints: Vec<&str> = listed.iter().filter_map(Value::as_str).collect();

    // Tokens and internal records are left out, because Troop creates them itself.
    let mut entities: Vec<&EntitySchema> = ENTITIES.iter().copied().collect();
    entities.retain(|entity| {
        !entity.issued && (entity.exported || !collections(entity, &endpoints).is_empty())
    });
    entities.sort_by_key(|entity| entity.name);

    let mut page = String::from(INTRODUCTION);
    for entity in entities {
        write_entity(&mut page, entity, &endpoints);
    }

    assert!(page.contains("`/services/{services}/routes`"), "{page}");
    let path = "docs/reference/entities.md";
    compare(&BTreeMap::from([(path.into(), page)]));
}
