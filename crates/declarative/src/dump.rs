//! Writes a configuration as people write it: nested, with names instead of IDs, and without
//! defaults.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schema::{EntitySchema, FieldKind, Object, RecordSchema, ValidationContext, Value, validate};
use serde_json::json;
use troop_catalog::{Catalog, Row};
use troop_plugin::entities::ENTITIES;
use uuid::Uuid;

use super::tree::children;

/// The groups of a consumer, which decK calls `groups`.
const MEMBERSHIPS: &str = "consumer_group_consumers";

/// decK doesn't accept other entities within these, except SNIs.
const WITHOUT_CHILDREN: [&str; 3] = ["certificates", "ca_certificates", "key_sets"];

/// Fields that decK needs even if they have their default or could be derived.
const ALWAYS_WRITTEN: [(&str, &str); 4] = [
    ("jwt_secrets", "algorithm"),
    ("mtls_auth_credentials", "id"),
    ("oauth2_credentials", "client_type"),
    ("oauth2_credentials", "hash_secret"),
];

/// Options of a dump.
#[derive(Clone, Copy, Default)]
pub struct DumpOptions<'a> {
    /// Whether to write the IDs of all entities.
    pub ids: bool,
    /// The tags that all rows have. They are written once, in `_info`.
    pub select_tags: &'a [String],
    /// Further fields of the routes with these IDs, which keep their order.
    pub route_order: Option<&'a HashMap<Uuid, Object>>,
}

/// A document with these rows, which `catalog` contains.
pub fn dump(
    catalog: &Catalog,
    rows: &[Arc<Row>],
    options: DumpOptions<'_>,
    context: &ValidationContext,
) -> Object {
    let included: HashSet<(&str, Uuid)> =
        rows.iter().map(|row| (row.schema.name, row.id)).collect();
    let writer = DumpWriter {
        catalog,
        included,
        used_ids: ids_in_plugins(catalog),
        options,
        context,
    };
    let mut document = Object::from_iter([("_format_version".to_owned(), json!("3.0"))]);
    if rows
        .iter()
        .any(|row| row.schema.name == "basicauth_credentials")
    {
        // the passwords are hashes
        document.insert("_transform".to_owned(), false.into());
    }
    if !options.select_tags.is_empty() {
        document.insert(
            "_info".to_owned(),
            json!({"select_tags": options.select_tags}),
        );
    }
    for entity in ENTITIES.iter() {
        let own = rows.iter().filter(|row| row.schema.name == entity.name);
        let own = own.filter(|row| writer.parent(row).is_none());
        let list: Vec<Value> = own.map(|row| writer.entity(row, None)).collect();
        if !list.is_empty() {
            document.insert(entity.name.to_owned(), sorted(entity, list));
        }
    }
    document
}

/// The IDs anywhere in the configuration of plugins, such as in `anonymous` or in Lua code.
fn ids_in_plugins(catalog: &Catalog) -> HashSet<Uuid> {
    let mut ids = HashSet::new();
    for plugin in catalog.rows("plugins") {
        let config = plugin
            .object()
            .remove("config")
            .unwrap_or_default()
            .to_string();
        let words = config.split(|c: char| !c.is_ascii_hexdigit() && c != '-');
        ids.extend(words.filter_map(|word| Uuid::try_parse(word).ok()));
    }
    ids
}

/// By name, and then by content, so that gateways with the same configuration have the same dump.
fn sorted(schema: &EntitySchema, mut list: Vec<Value>) -> Value {
    list.sort_by_cached_key(|entity| {
        let name = entity
            .get("name")
            .or_else(|| entity.get(schema.endpoint_key?));
        let name = name.and_then(Value::as_str).map(str::to_owned);
        (name, entity.to_string())
    });
    list.into()
}

struct DumpWriter<'a> {
    catalog: &'a Catalog,
    included: HashSet<(&'static str, Uuid)>,
    used_ids: HashSet<Uuid>,
    options: DumpOptions<'a>,
    context: &'a ValidationContext<'a>,
}

impl DumpWriter<'_> {
    /// The entity in which a row is nested, if there is exactly one.
    fn parent(&self, row: &Row) -> Option<(&'static str, Uuid)> {
        let body = row.indexed();
        let mut parents = row.schema.record.foreign_keys().filter_map(|(field, to)| {
            let id = body.get(field.name)?.get("id")?.as_str()?.parse().ok()?;
            (row.schema.name == "snis" || !WITHOUT_CHILDREN.contains(&to)).then_some((to, id))
        });
        if row.schema.name == MEMBERSHIPS {
            // decK lists the groups of consumers
            return parents.find(|(to, _)| *to == "consumers");
        }
        let first = parents.next()?;
        // a plugin of a route and a consumer names both
        let can_nest = parents.next().is_none();
        let is_child = troop_plugin::entities::entity(first.0)
            .is_some_and(|parent| children(parent).any(|(child, _)| child.name == row.schema.name));
        (can_nest && is_child && self.included.contains(&first)).then_some(first)
    }

    fn entity(&self, row: &Row, nested_by: Option<&str>) -> Value {
        let (schema, mut body) = (row.schema, row.object());
        let always = ALWAYS_WRITTEN
            .iter()
            .filter(|(entity, _)| *entity == schema.name);
        let always: Object = always
            .filter_map(|(_, field)| Some(((*field).to_owned(), body.get(*field)?.clone())))
            .collect();
        let is_named = schema
            .endpoint_key
            .is_some_and(|key| body.get(key).is_some_and(Value::is_string));
        // others then refer to it by its ID
        let is_ambiguous = unique_name(schema, &body).is_some_and(|name| looks_like_id(&name))
            && children(schema).next().is_some();
        let is_unique = is_named || schema.cache_key.len() > 1;
        let subschema = validate::find_subschema(schema, &body, self.context);
        let subschema = subschema.ok().flatten();
        let config = subschema.as_ref().and_then(|found| found.config);
        remove_defaults(schema.record, config, &mut body);
        if let Some(subschema) = &subschema {
            for field in &subschema.fields {
                if body.get(field.name) == field.default.as_ref() {
                    body.remove(field.name);
                }
            }
        }
        let needs_id = is_ambiguous || self.used_ids.contains(&row.id) || self.has_passwords(row);
        if is_unique && !needs_id && !self.options.ids {
            body.remove("id");
        }
        body.extend(always);
        if schema.name == "routes"
            && let Some(fields) = self.options.route_order.and_then(|all| all.get(&row.id))
        {
            body.extend(fields.clone());
        }
        for (field, to) in schema.record.foreign_keys() {
            let id = body.get(field.name).and_then(|key| key.get("id")?.as_str());
            match id.map(str::to_owned) {
                Some(_) if nested_by == Some(field.name) => drop(body.remove(field.name)),
                Some(id) => {
                    let reference = self.reference(schema, to, id);
                    body.insert(field.name.to_owned(), reference);
                }
                None => {}
            }
        }
        if let Some(Value::Array(tags)) = body.get_mut("tags") {
            tags.retain(|tag| !self.options.select_tags.iter().any(|own| tag == own));
            if tags.is_empty() {
                body.remove("tags");
            }
        }
        crate::expiry::write_time(row, &mut body);
        for (child, key) in children(schema) {
            let rows = self.catalog.children(child.name, key, row.id);
            let nested = rows.filter(|nested| {
                self.included.contains(&(child.name, nested.id))
                    && self.parent(nested) == Some((schema.name, row.id))
            });
            let (name, list): (_, Vec<Value>) = if child.name == MEMBERSHIPS {
                ("groups", nested.map(|nested| self.group(nested)).collect())
            } else {
                let nested = nested.map(|nested| self.entity(nested, Some(key)));
                (child.name, nested.collect())
            };
            if !list.is_empty() {
                body.insert(name.to_owned(), sorted(child, list));
            }
        }
        body.into()
    }

    /// Whether this is a consumer with hashes of passwords. They are only valid for its ID.
    fn has_passwords(&self, row: &Row) -> bool {
        let mut passwords = self
            .catalog
            .children("basicauth_credentials", "consumer", row.id);
        row.schema.name == "consumers" && passwords.next().is_some()
    }

    /// The group of a membership.
    fn group(&self, row: &Row) -> Value {
        let body = row.object();
        let id = body
            .get("consumer_group")
            .and_then(|key| key.get("id")?.as_str());
        json!({"name": self.name("consumer_groups", id.unwrap_or_default().to_owned())})
    }

    /// A foreign key as decK writes it: a string in plugins and services, and otherwise an object.
    fn reference(&self, from: &EntitySchema, entity: &str, id: String) -> Value {
        let name = self.name(entity, id.clone());
        let key = troop_plugin::entities::entity(entity).and_then(|schema| schema.endpoint_key);
        match key {
            _ if matches!(from.name, "plugins" | "services") => name,
            Some(key) if name != id => json!({key: name}),
            _ => json!({"id": id}),
        }
    }

    /// The name of a row, or else its ID.
    fn name(&self, entity: &str, id: String) -> Value {
        let row = id.parse().ok().and_then(|id| self.catalog.get(entity, &id));
        let name = row.and_then(|row| unique_name(row.schema, &row.object()));
        name.filter(|name| !looks_like_id(name))
            .unwrap_or(id.into())
    }
}

fn looks_like_id(name: &Value) -> bool {
    name.as_str()
        .is_some_and(|name| Uuid::try_parse(name).is_ok())
}

fn unique_name(schema: &EntitySchema, body: &Object) -> Option<Value> {
    let field = schema.record.get(schema.endpoint_key?)?;
    let name = body.get(field.name).filter(|name| name.is_string())?;
    field.unique.then(|| name.clone())
}

/// Removes what the gateway would set anyway.
pub fn remove_defaults(record: &RecordSchema, config: Option<&RecordSchema>, body: &mut Object) {
    // deprecated names repeat other fields
    body.retain(|name, _| record.get(name).is_some_and(|field| !field.timestamp));
    for field in &record.fields {
        let inside = match &field.kind {
            FieldKind::Record(inside) => Some(*inside),
            FieldKind::Subschema => config,
            _ => None,
        };
        let Some(value) = body.get_mut(field.name) else {
            continue;
        };
        let is_default = match (inside, &mut *value) {
            (Some(inside), Value::Object(fields)) => {
                remove_defaults(inside, None, fields);
                fields.is_empty()
            }
            (_, Value::Array(list)) if field.default.as_ref() != Some(&list.as_slice().into()) => {
                if let FieldKind::Array(of) | FieldKind::Set(of) = &field.kind
                    && let FieldKind::Record(inside) = of.kind
                {
                    for item in list.iter_mut().filter_map(Value::as_object_mut) {
                        remove_defaults(inside, None, item);
                    }
                }
                false
            }
            // The file may be loaded on a node that has the other default.
            _ if field.cluster_default.is_some() => false,
            (_, Value::Null) => field.default.as_ref().is_none_or(Value::is_null),
            (_, value) => field.default.as_ref() == Some(value),
        };
        if is_default {
            body.remove(field.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use troop_plugin::registry::plugin;

    use super::*;
    use crate::{export, parse, yaml};

    #[test]
    fn a_dump_is_what_somebody_would_write() {
        let written = json!({"_format_version": "3.0",
            "services": [{"name": "a", "host": "a.test",
                "routes": [{"name": "r", "paths": ["/a"],
                    "plugins": [{"name": "rate-limiting",
                        "config": {"minute": 5, "policy": "local"}}]}]}],
            "consumers": [{"username": "anna", "keyauth_credentials": [{"key": "k"}],
                "consumer_group_consumers": [{"consumer_group": "gold"}]}],
            "consumer_groups": [{"name": "gold"}],
            "plugins": [{"name": "cors", "route": "r", "service": "a"}],
            "upstreams": [{"name": "u", "targets": [{"target": "10.0.0.1:80", "weight": 1}]}],
        });
        let find = |_: &str, name: &str| Some(plugin(name)?.subschema());
        let context = ValidationContext {
            find_subschema: &find,
            ..ValidationContext::bare()
        };
        let rows = parse(&written.to_string(), &context)
            .expect("a document")
            .rows;
        let catalog = Catalog::of(rows.clone());
        let dumped = dump(&catalog, &rows, DumpOptions::default(), &context);
        let mut expected = written;
        let groups = expected["consumers"][0]
            .as_object_mut()
            .and_then(|anna| anna.remove("consumer_group_consumers"));
        assert!(groups.is_some());
        expected["consumers"][0]["groups"] = json!([{"name": "gold"}]);
        assert_eq!(Value::Object(dumped), expected);
    }

    #[test]
    fn references_survive_names_that_are_ids_and_long_keys() {
        let ids = [
            "11111111-1111-4111-8111-111111111111",
            "22222222-2222-4222-8222-222222222222",
        ];
        let written = json!({"_format_version": "3.0",
            "consumers": [{"username": "anna"}],
            "routes": [
                {"id": ids[0], "name": ids[1], "paths": ["/a"]},
                {"id": ids[1], "name": ids[0], "headers": {"x".repeat(1100): ["a"]}},
            ],
            "plugins": [{"name": "request-termination", "consumer": "anna",
                "route": {"id": ids[0]}}],
        });
        let find = |_: &str, name: &str| Some(plugin(name)?.subschema());
        let context = ValidationContext {
            find_subschema: &find,
            ..ValidationContext::bare()
        };
        let rows = parse(&written.to_string(), &context).unwrap().rows;
        let dumped = dump(
            &Catalog::of(rows.clone()),
            &rows,
            DumpOptions::default(),
            &context,
        );
        for text in [yaml(&dumped), export(&rows)] {
            let loaded = Catalog::of(parse(&text, &context).unwrap().rows);
            let plugin = loaded.rows("plugins").next().unwrap();
            assert_eq!(plugin.object()["route"]["id"], ids[0]);
        }
    }

    #[test]
    fn entities_are_sorted_by_name() {
        let document = |names: [&str; 4]| {
            let acls = names.map(|group| json!({"group": group}));
            let consumer = |name| json!({"username": name, "acls": acls});
            json!({"_format_version": "3.0", "consumers": names.map(consumer)})
        };
        let context = ValidationContext::bare();
        let written = document(["c", "a", "d", "b"]).to_string();
        let rows = parse(&written, &context).unwrap().rows;
        let dumped = dump(
            &Catalog::of(rows.clone()),
            &rows,
            DumpOptions::default(),
            &context,
        );
        assert_eq!(Value::Object(dumped), document(["a", "b", "c", "d"]));
    }

    #[test]
    fn ids_that_plugins_use_are_kept() {
        let id = "11111111-1111-4111-8111-111111111111";
        let written = json!({"_format_version": "3.0",
            "consumers": [{"username": "anna"}, {"id": id, "username": "guest"}],
            "plugins": [{"name": "key-auth", "config": {"anonymous": id}}],
        });
        let find = |_: &str, name: &str| Some(plugin(name)?.subschema());
        let context = ValidationContext {
            find_subschema: &find,
            ..ValidationContext::bare()
        };
        let rows = parse(&written.to_string(), &context).unwrap().rows;
        let catalog = Catalog::of(rows.clone());
        let dumped = dump(&catalog, &rows, DumpOptions::default(), &context);
        assert_eq!(Value::Object(dumped), written);
    }
}
