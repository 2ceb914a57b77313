//! Finds the entities in a document, including nested ones.

use std::collections::HashSet;

use schema::validate::report_unknown;
use schema::violations::{EXPECTED_ARRAY, EXPECTED_RECORD};
use schema::{EntitySchema, Object, Value};
use serde_json::json;
use troop_plugin::entities::ENTITIES;
use troop_plugin::registry::PLUGINS;
use uuid::Uuid;

use super::ids::IdSalt;
use super::short_booleans;

/// Kong's top-level fields that have no effect here: there is only one workspace, and the cluster's
/// parameters are specific to Kong.
const IGNORED: &[&str] = &["workspaces", "parameters", "_workspace"];
/// Lists in exports of Kong Enterprise that have no effect on requests.
const ENTERPRISE: &[&str] = &[
    "admins",
    "audit_objects",
    "audit_requests",
    "consumer_reset_secrets",
    "developers",
    "document_objects",
    "event_hooks",
    "files",
    "group_rbac_roles",
    "groups",
    "keyring_keys",
    "keyring_meta",
    "legacy_files",
    "licenses",
    "login_attempts",
    "rbac_user_groups",
    "workspace_entity_counters",
];
/// The values of `_format_version`.
pub const FORMATS: &[&str] = &["1.1", "2.1", "3.0"];
/// The groups of a consumer, which decK calls `groups`.
const MEMBERSHIPS: &str = "consumer_group_consumers";
/// Where decK puts entities of plugins, such as `degraphql_routes`.
const CUSTOM_ENTITIES: &str = "custom_entities";

/// The entities of a document, parents before children.
pub struct Tree {
    pub items: Vec<DocumentEntity>,
    /// Errors outside of entities.
    pub problems: Object,
    /// Entities that are not objects, with their positions.
    pub strays: Vec<(EntityPosition, Value)>,
    /// Names of lists that are ignored and should be mentioned.
    pub ignored: Vec<&'static str>,
    /// Whether paths use the format before Kong 3.0, without `~` before regular expressions.
    old_paths: bool,
    /// Whether values must be transformed, such as passwords to hashes.
    pub transform: bool,
    /// Whether the document says so itself, with `_transform`.
    pub has_transform: bool,
    /// Whether people edit the document, so that it may have plain secrets next to hashes.
    pub is_edited: bool,
    /// Whether entities may refer to others that aren't in the document.
    pub is_part: bool,
    /// For the IDs of entities that have none.
    pub salt: IdSalt,
    /// IDs that such entities must not get.
    pub reserved: HashSet<(&'static str, Uuid)>,
}

/// Lists and indexes, starting at 0, from the outermost to the innermost.
pub type EntityPosition = Vec<(String, usize)>;

/// An entity as it was written.
pub struct DocumentEntity {
    pub entity: &'static EntitySchema,
    /// Its own fields, without nested entities and comments.
    pub input: Object,
    /// Errors in its comments and nested lists.
    pub problems: Object,
    /// The parent entity, and the foreign key that refers to it.
    pub parent: Option<(usize, &'static str)>,
    pub path: EntityPosition,
    /// Whether its password is the hash that is stored already, as in decK's dumps.
    pub has_stored_hash: bool,
}

impl Tree {
    pub fn read(mut document: Object) -> Self {
        let mut tree = Self {
            items: Vec::new(),
            problems: Object::new(),
            strays: Vec::new(),
            ignored: Vec::new(),
            old_paths: false,
            transform: true,
            has_transform: false,
            is_edited: false,
            is_part: false,
            salt: IdSalt::default(),
            reserved: HashSet::new(),
        };
        tree.read_meta(&mut document);
        for entity in ENTITIES.iter() {
            if let Some(list) = document.remove(entity.name) {
                let mut problems = Object::new();
                tree.read_list(entity, list, None, &Vec::new(), &mut problems);
                tree.problems.extend(problems);
            }
        }
        if let Some(list) = document.remove(CUSTOM_ENTITIES) {
            tree.read_custom_entities(list);
        }
        for name in ENTERPRISE {
            // in other documents, they are mistakes, such as `groups` for `consumer_groups`
            if !tree.transform && document.remove(*name).is_some() {
                tree.ignored.push(name);
            }
        }
        let unknown: Vec<_> = document
            .keys()
            .filter(|name| !IGNORED.contains(&name.as_str()))
            .collect();
        report_unknown(&unknown, &mut tree.problems);
        tree
    }

    fn read_meta(&mut self, document: &mut Object) {
        let problem = match document.remove("_format_version") {
            None | Some(Value::Null) => Some("required field missing".to_owned()),
            Some(Value::String(format)) if FORMATS.contains(&format.as_str()) => {
                self.old_paths = format != "3.0";
                None
            }
            Some(Value::String(_)) => Some(format!("expected one of: {}", FORMATS.join(", "))),
            Some(_) => Some("expected a string".to_owned()),
        };
        if let Some(problem) = problem {
            self.problems
                .insert("_format_version".to_owned(), problem.into());
        }
        match document.remove("_transform") {
            None | Some(Value::Null) => {}
            Some(value) => match short_booleans::boolean(&value) {
                Some(transform) => (self.transform, self.has_transform) = (transform, true),
                None => {
                    let problem = "expected a boolean".into();
                    self.problems.insert("_transform".to_owned(), problem);
                }
            },
        }
        remove_comments(document, &mut self.problems);
    }

    fn read_custom_entities(&mut self, list: Value) {
        let list = match list {
            Value::Null => return,
            Value::Array(list) => list,
            _ => {
                let problem = EXPECTED_ARRAY.into();
                self.problems.insert(CUSTOM_ENTITIES.to_owned(), problem);
                return;
            }
        };
        for (at, value) in list.into_iter().enumerate() {
            let path = vec![(CUSTOM_ENTITIES.to_owned(), at)];
            match custom_entity(value) {
                Ok((entity, input)) => self.read_item(entity, input, None, path),
                Err(problem) => self.strays.push((path, problem.into())),
            }
        }
    }

    fn read_list(
        &mut self,
        entity: &'static EntitySchema,
        list: Value,
        parent: Option<(usize, &'static str)>,
        place: &EntityPosition,
        problems: &mut Object,
    ) {
        let list = match list {
            Value::Null => return,
            Value::Array(list) => list,
            Value::Object(table) if table.is_empty() => return,
            _ => return drop(problems.insert(entity.name.to_owned(), EXPECTED_ARRAY.into())),
        };
        for (at, value) in list.into_iter().enumerate() {
            let mut path = place.clone();
            path.push((entity.name.to_owned(), at));
            let value = match value {
                Value::Object(input) => input,
                // as in the Admin API, a certificate's SNIs can be written as names
                Value::String(name) if entity.name == "snis" && parent.is_some() => {
                    Object::from_iter([("name".to_owned(), name.into())])
                }
                _ => {
                    self.strays.push((path, EXPECTED_RECORD.into()));
                    continue;
                }
            };
            self.read_item(entity, value, parent, path);
        }
    }

    fn read_item(
        &mut self,
        entity: &'static EntitySchema,
        mut input: Object,
        parent: Option<(usize, &'static str)>,
        path: EntityPosition,
    ) {
        let mut problems = Object::new();
        remove_comments(&mut input, &mut problems);
        if self.old_paths && entity.name == "routes" {
            convert_paths(&mut input);
        }
        if entity.name == "consumers" {
            convert_groups(&mut input);
        }
        let nested: Vec<_> = children(entity)
            .filter_map(|(child, key)| input.remove(child.name).map(|list| (child, key, list)))
            .collect();
        let at = self.items.len();
        self.items.push(DocumentEntity {
            entity,
            input,
            problems: Object::new(),
            parent,
            path: path.clone(),
            has_stored_hash: false,
        });
        for (child, key, list) in nested {
            self.read_list(child, list, Some((at, key)), &path, &mut problems);
        }
        self.items[at].problems = problems;
    }
}

/// Converts an entity from decK's format: `{type: degraphql_routes, id: ..., fields: {...}}`.
fn custom_entity(value: Value) -> Result<(&'static EntitySchema, Object), String> {
    const EXPECTED: &str = "expected a record with `type` and `fields`";
    let Value::Object(mut input) = value else {
        return Err(EXPECTED.to_owned());
    };
    let (Some(Value::String(name)), Some(Value::Object(fields))) =
        (input.remove("type"), input.remove("fields"))
    else {
        return Err(EXPECTED.to_owned());
    };
    let of_plugins = PLUGINS.iter().flat_map(|plugin| plugin.entities);
    let mut of_plugins = of_plugins.map(|entity| entity());
    let Some(entity) = of_plugins.find(|entity| entity.name == name) else {
        return Err(format!("no plugin of Troop has entities of type '{name}'"));
    };
    input.extend(fields);
    for (field, _) in entity.record.foreign_keys() {
        let Some(key) = input.get_mut(field.name) else {
            continue;
        };
        if let Some(id) = key.get("id") {
            *key = json!({ "id": id });
        } else if let Some(name) = key.get("name") {
            *key = name.clone();
        }
    }
    Ok((entity, input))
}

/// The list that an unknown name in a document or entity was probably supposed to be.
pub fn similar_list(name: &str, parent: Option<&'static EntitySchema>) -> Option<&'static str> {
    let known: Vec<&'static str> = match parent {
        None => ENTITIES.iter().map(|entity| entity.name).collect(),
        Some(parent) => children(parent).map(|(child, _)| child.name).collect(),
    };
    // the name of a plugin stands for its credentials: `key-auth` for `keyauth_credentials`
    let plugin = name.replace(['-', '_'], "");
    let credentials = known
        .iter()
        .find(|known| plugin.len() > 2 && known.starts_with(&plugin));
    schema::closest(name, known.iter().copied()).or(credentials.copied())
}

/// Removes `_comment` and `_ignore`.
fn remove_comments(table: &mut Object, problems: &mut Object) {
    if table
        .remove("_comment")
        .is_some_and(|v| !v.is_string() && !v.is_null())
    {
        problems.insert("_comment".to_owned(), "expected a string".into());
    }
    if table
        .remove("_ignore")
        .is_some_and(|v| !v.is_array() && !v.is_null() && v != json!({}))
    {
        problems.insert("_ignore".to_owned(), EXPECTED_ARRAY.into());
    }
}

/// Entities that can be nested in this one, with their foreign keys.
pub fn children(
    parent: &'static EntitySchema,
) -> impl Iterator<Item = (&'static EntitySchema, &'static str)> {
    ENTITIES.iter().filter_map(move |child| {
        let field = parent.record.get(child.name);
        if field.is_some_and(|field| !field.transient) {
            return None;
        }
        let mut keys = child.record.foreign_keys();
        let (key, _) = keys.find(|(_, to)| *to == parent.name)?;
        Some((*child, key.name))
    })
}

/// Adds `~` to paths that look like regular expressions, for documents before Kong 3.0.
pub fn convert_paths(route: &mut Object) {
    let Some(Value::Array(paths)) = route.get_mut("paths") else {
        return;
    };
    for path in paths {
        if let Value::String(path) = path
            && !path
                .bytes()
                .all(|c| c.is_ascii_alphanumeric() || b".-_~/%".contains(&c))
        {
            path.insert(0, '~');
        }
    }
}

/// Converts the groups of a consumer from decK's format, such as `groups: [{name: gold}]`.
fn convert_groups(consumer: &mut Object) {
    if consumer.contains_key(MEMBERSHIPS) {
        return;
    }
    let Some(mut groups) = consumer.remove("groups") else {
        return;
    };
    for group in groups.as_array_mut().into_iter().flatten() {
        if let Some(key) = group.get("name").or_else(|| group.get("id")) {
            *group = json!({ "consumer_group": key });
        }
    }
    consumer.insert(MEMBERSHIPS.to_owned(), groups);
}

#[cfg(test)]
mod tests {
    use troop_plugin::entities::entity;

    use super::*;

    #[test]
    fn lists_that_people_mean() {
        for (name, parent, expected) in [
            ("key-auth", Some("consumers"), Some("keyauth_credentials")),
            ("plugin", Some("services"), Some("plugins")),
            ("service", None, Some("services")),
            ("groups", Some("services"), None),
        ] {
            let parent = parent.and_then(entity);
            assert_eq!(similar_list(name, parent), expected, "{name}");
        }
    }
}
