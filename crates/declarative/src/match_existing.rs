//! Recognizes the entities of a document in a present configuration, so that they keep their IDs
//! and generated values.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schema::{EntitySchema, FieldKind, Object, RecordSchema, ValidationContext, Value, validate};
use serde_json::json;
use troop_catalog::text::some_fields;
use troop_catalog::{Catalog, Row};
use troop_plugin::entities::ENTITIES;
use troop_plugin::registry;
use uuid::Uuid;

use super::dump::remove_defaults;
use super::error::DeclarativeError;
use super::ids::IdStorage;
use super::load::{
    document_of, has_plain_secret, ids, load_tree, reject_placeholders, written_ids,
};
use super::secrets::{contains_placeholder, hidden, may_have_placeholder};
use super::tree::{DocumentEntity, Tree};
use super::{Document, IdSalt, source_lines};

/// Like [`super::load()`], for a document that changes a present configuration. It may refer to
/// entities that it doesn't contain. `text` is that of the document, for the lines in errors.
pub fn load_onto(
    document: Value,
    text: Option<&str>,
    present: &Catalog,
    salt: IdSalt,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    let mut tree = Tree::read(document_of(document)?);
    tree.salt = salt;
    load_tree_onto(tree, text, present, context)
}

/// Like [`load_onto`], for a part of a configuration whose rest is unknown. References to entities
/// outside of the document are accepted, and lead nowhere.
pub fn load_part(
    document: Value,
    text: Option<&str>,
    present: &Catalog,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    let mut tree = Tree::read(document_of(document)?);
    tree.is_part = true;
    load_tree_onto(tree, text, present, context)
}

fn load_tree_onto(
    mut tree: Tree,
    text: Option<&str>,
    present: &Catalog,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    tree.is_edited = true;
    reject_placeholders(&mut tree, context);
    let mut secrets: Vec<Object> = match tree.transform {
        true => tree.items.iter().map(hashed_secrets).collect(),
        false => Vec::new(),
    };
    let written = written_ids(&tree.items);
    let mut known = KnownEntities::new(&tree.items, present, context);
    for entity in ENTITIES.iter() {
        known.candidates = OnceCell::new();
        known.has_hidden_secrets = OnceCell::new();
        let mut unknown: Vec<usize> = (0..tree.items.len())
            .filter(|at| tree.items[*at].entity.name == entity.name)
            .collect();
        // an entity must not take the row that another one matches better
        for by in [ContentMatch::Exact, ContentMatch::Subset] {
            unknown.retain(|at| !known.recognize(&mut tree.items, *at, by));
        }
    }
    for (item, secrets) in tree.items.iter().zip(&mut secrets) {
        if item.has_stored_hash {
            secrets
                .values_mut()
                .for_each(|secret| *secret = Value::Null);
        }
    }
    let hash_warning = known.hashes_without_ids(&tree, &written);
    tree.reserved = ids_with_names(present);
    give_random_ids(&mut tree.items, tree.salt.storage);
    let referenced = known.add_referenced(&mut tree.items);
    let entities = tree.items.iter().map(|item| item.entity.name);
    let secrets = entities.zip(ids(&tree)).zip(secrets);
    let secrets = secrets.filter(|(_, secrets)| !secrets.is_empty()).collect();
    let loaded = load_tree(tree, context).map_err(|error| match text {
        Some(text) => {
            let is_json = text.trim_start().starts_with('{');
            error.with_lines(&source_lines::SourceLine::of(text, is_json))
        }
        None => error,
    });
    let mut document = loaded?;
    document
        .rows
        .retain(|row| !referenced.contains(&(row.schema.name, row.id)));
    document.secrets = secrets;
    document.warnings.extend(hash_warning);
    Ok(document)
}

/// The rows with a name. A new entity must not get the ID of one, as it would inherit what belongs
/// to it, such as the tokens of a replaced OAuth 2.0 client.
fn ids_with_names(present: &Catalog) -> HashSet<(&'static str, Uuid)> {
    let mut ids = HashSet::new();
    for entity in ENTITIES.iter() {
        let key = entity.endpoint_key.and_then(|key| entity.record.get(key));
        if let Some(key) = key.filter(|key| key.unique && !key.encrypted) {
            let has_name =
                |row: &&Arc<Row>| row.indexed().get(key.name).is_some_and(Value::is_string);
            ids.extend(
                present
                    .rows(entity.name)
                    .filter(has_name)
                    .map(|row| (entity.name, row.id)),
            );
        }
    }
    ids
}

/// Gives random IDs to the new entities for which a derived one isn't safe.
fn give_random_ids(items: &mut [DocumentEntity], storage: IdStorage) {
    for item in items {
        let needs_random_id = match item.entity.name {
            // Session cookies of a deleted consumer must not be valid for a new one with its name.
            "consumers" => storage == IdStorage::OneStore,
            "plugins" => storage != IdStorage::None && seals_with_id(&item.input),
            _ => false,
        };
        if needs_random_id {
            let id = item.input.entry("id");
            id.or_insert_with(|| json!(Uuid::new_v4()));
        }
    }
}

fn seals_with_id(plugin: &Object) -> bool {
    let name = plugin.get("name").and_then(Value::as_str);
    let found = name.and_then(registry::plugin);
    found.is_some_and(|plugin| plugin.properties.seals_with_id())
}

/// The fields of an entity that are stored as hashes.
pub(super) fn hashed_secrets(item: &DocumentEntity) -> Object {
    let transforms = item.entity.transforms.iter();
    let fields = transforms.flat_map(|transform| transform.fields);
    let secrets = fields.filter(|field| is_secret(item.entity, field));
    let secrets = secrets.filter_map(|field| item.input.get_key_value(*field));
    secrets
        .filter(|(_, secret)| !secret.is_null())
        .map(|(field, secret)| (field.clone(), secret.clone()))
        .collect()
}

/// Whether an entity has the hash of a stored row in place of its secret, and would hash it again.
fn has_stored_hash(item: &DocumentEntity, stored: &Object) -> bool {
    hashed_secrets(item).iter().any(|(field, secret)| {
        stored.get(field) == Some(secret) && {
            let mut again = stored.clone();
            let mut transforms = item.entity.transforms.iter();
            transforms.all(|transform| (transform.apply)(&mut again).is_ok())
                && again.get(field) != Some(secret)
        }
    })
}

fn is_secret(entity: &EntitySchema, field: &str) -> bool {
    let field = entity.record.get(field);
    field.is_some_and(|field| field.encrypted)
}

/// The values of an entity as they are stored, except salted hashes, which are always different.
pub(super) fn stored_values(item: &DocumentEntity) -> Cow<'_, Object> {
    let mut input = Cow::Borrowed(&item.input);
    for transform in &item.entity.transforms {
        let is_salted = transform.fields.iter().any(|name| {
            let field = item.entity.record.get(name);
            field.is_some_and(|field| field.encrypted && !field.unique)
        });
        if !is_salted {
            // invalid values are reported later
            let _ = (transform.apply)(input.to_mut());
        }
    }
    input
}

/// How an entity without a name is compared with rows.
#[derive(Clone, Copy)]
enum ContentMatch {
    /// The row has the entity's values, and otherwise only defaults and generated values.
    Exact,
    /// The row may have more values.
    Subset,
}

pub(super) struct KnownEntities<'a> {
    present: &'a Catalog,
    context: &'a ValidationContext<'a>,
    /// The document's entities by their names, with their IDs if they are present.
    ids: HashMap<(&'static str, String), Option<Uuid>>,
    /// IDs of the document's entities. Each row is only one of them.
    used: HashSet<(&'static str, Uuid)>,
    /// Rows whose name is in the document. They don't become an entity with another name, which
    /// would give a consumer the credentials of another.
    named: HashSet<(&'static str, Uuid)>,
    /// The rows of the kind of entity that is being recognized, once one has no name.
    candidates: OnceCell<Candidates>,
    /// Whether these rows have placeholders, as they do for a viewer.
    has_hidden_secrets: OnceCell<bool>,
}

/// The rows of an entity, parsed once and indexed by their values.
#[derive(Default)]
struct Candidates {
    rows: Vec<(Arc<Row>, Object)>,
    /// Indexes into `rows`.
    by_value: HashMap<(String, Value), Vec<usize>>,
}

impl Candidates {
    fn of(entity: &EntitySchema, present: &Catalog) -> Self {
        let mut all = Self::default();
        for (at, row) in present.rows(entity.name).enumerate() {
            let body = row.object();
            for key in index_keys(body.iter()) {
                all.by_value.entry(key).or_default().push(at);
            }
            all.rows.push((Arc::clone(row), body));
        }
        all
    }

    /// The rows that have all of these values. Only looks at those with the rarest one.
    fn containing(&self, input: &Object, parents: &Object) -> impl Iterator<Item = &Arc<Row>> {
        let rarest = index_keys(compared(input, parents))
            .map(|key| self.by_value.get(&key).map_or(&[][..], Vec::as_slice))
            .min_by_key(|places| places.len());
        let all = 0..rarest.map_or(self.rows.len(), |_| 0);
        let places = rarest.into_iter().flatten().copied().chain(all);
        places.filter_map(move |at| {
            let (row, body) = &self.rows[at];
            contains(body, input, parents).then_some(row)
        })
    }
}

/// Each field with its value, or with each element of its list. Null equals a missing field, so it
/// is left out.
fn index_keys<'a>(
    fields: impl Iterator<Item = (&'a String, &'a Value)>,
) -> impl Iterator<Item = (String, Value)> {
    fields.flat_map(|(name, value)| {
        let values: &[Value] = match value {
            Value::Null => &[],
            Value::Array(list) => list,
            value => std::slice::from_ref(value),
        };
        values.iter().map(move |one| (name.clone(), one.clone()))
    })
}

fn named_rows(items: &[DocumentEntity], present: &Catalog) -> HashSet<(&'static str, Uuid)> {
    let without_id = items.iter().filter(|item| !item.input.contains_key("id"));
    let rows = without_id.filter_map(|item| row_with_name(item.entity, &item.input, present));
    rows.map(|row| (row.schema.name, row.id)).collect()
}

fn row_with_name<'a>(
    entity: &EntitySchema,
    input: &Object,
    present: &'a Catalog,
) -> Option<&'a Arc<Row>> {
    let key = entity
        .record
        .get(entity.endpoint_key?)
        .filter(|key| key.unique)?;
    present.find(entity.name, key.name, input.get(key.name)?.as_str()?)
}

impl<'a> KnownEntities<'a> {
    pub(super) fn new(
        items: &[DocumentEntity],
        present: &'a Catalog,
        context: &'a ValidationContext<'a>,
    ) -> Self {
        Self {
            present,
            context,
            ids: HashMap::new(),
            used: written_ids(items),
            named: named_rows(items, present),
            candidates: OnceCell::new(),
            has_hidden_secrets: OnceCell::new(),
        }
    }

    /// Gives an entity the ID and the generated values that it has in the present configuration.
    /// Returns whether it was found there.
    fn recognize(&mut self, items: &mut [DocumentEntity], at: usize, by: ContentMatch) -> bool {
        let parents = self.parents(items, at);
        let item = &mut items[at];
        // the gateway also generates a value that is null, for example from an empty variable
        let record = item.entity.record;
        let is_generated = |name: &str| record.get(name).is_some_and(|field| field.auto);
        item.input
            .retain(|name, value| !(value.is_null() && is_generated(name)));
        let row = self.find(item, &parents, by).cloned();
        if let Some(row) = &row {
            self.used.insert((row.schema.name, row.id));
            item.input
                .insert("id".to_owned(), row.id.to_string().into());
            let body = row.object();
            let subschema = validate::find_subschema(item.entity, &item.input, self.context);
            let config = subschema.ok().flatten().and_then(|found| found.config);
            keep_generated(item.entity.record, config, &mut item.input, &body);
            item.has_stored_hash = has_stored_hash(item, &body);
            if let Some(keep_hash) = item.entity.keep_hash {
                keep_hash(&mut item.input, &body);
            }
        }
        self.add_name(item, row.as_ref().map(|row| row.id));
        row.is_some()
    }

    /// Lets other entities refer to this one by its name.
    pub(super) fn add_name(&mut self, item: &DocumentEntity, id: Option<Uuid>) {
        let name = item.entity.endpoint_key.and_then(|key| item.input.get(key));
        if let Some(name) = name.and_then(Value::as_str) {
            let key = (item.entity.name, name.to_owned());
            self.ids.insert(key, id);
        }
    }

    /// A warning about new password hashes whose consumer has none of the `written` IDs.
    fn hashes_without_ids(
        &self,
        tree: &Tree,
        written: &HashSet<(&'static str, Uuid)>,
    ) -> Option<String> {
        let hashes = tree.items.iter().enumerate().filter(|(_, item)| {
            let is_password = item.entity.name == "basicauth_credentials";
            is_password && !tree.transform && !item.has_stored_hash && !has_plain_secret(item)
        });
        let without_id = hashes.filter(|(at, item)| {
            let parents = Value::Object(self.parents(&tree.items, *at));
            let id = parents["consumer"]["id"]
                .as_str()
                .or_else(|| item.input.get("consumer")?.as_str())
                .and_then(|id| id.parse().ok());
            id.is_none_or(|id| !written.contains(&("consumers", id)))
        });
        let count = without_id.count();
        (count > 0).then(|| {
            format!(
                "'password' of {count} basicauth_credentials is a hash that only works with the \
                 consumer's original ID, which isn't in the file; if the ID differs here, write \
                 the password instead"
            )
        })
    }

    pub(super) fn is_used(&self, row: &Row) -> bool {
        self.used.contains(&(row.schema.name, row.id))
    }

    /// The foreign keys of an entity, as rows have them. Those to new entities are missing.
    pub(super) fn parents(&self, items: &[DocumentEntity], at: usize) -> Object {
        let item = &items[at];
        let mut parents = Object::new();
        for (field, to) in item.entity.record.foreign_keys() {
            let id = match (item.parent, item.input.get(field.name)) {
                (Some((parent, name)), _) if name == field.name => {
                    items[parent].input.get("id").cloned()
                }
                (_, Some(Value::String(name))) => self.id_of(to, name).map(|id| json!(id)),
                (_, Some(Value::Object(key))) => key.get("id").cloned(),
                _ => {
                    parents.insert(field.name.to_owned(), Value::Null);
                    continue;
                }
            };
            if let Some(id) = id {
                parents.insert(field.name.to_owned(), json!({"id": id}));
            }
        }
        parents
    }

    fn id_of(&self, entity: &'static str, name: &str) -> Option<Uuid> {
        match self.in_document(entity, name) {
            Some(id) => *id,
            None => self.row_named(entity, name).map(|row| row.id),
        }
    }

    /// The ID of the document's entity with this name, unless that is the ID of a present row.
    fn in_document(&self, entity: &'static str, name: &str) -> Option<&Option<Uuid>> {
        let is_id = Uuid::try_parse(name).is_ok_and(|id| self.present.get(entity, &id).is_some());
        self.ids.get(&(entity, name.to_owned())).filter(|_| !is_id)
    }

    /// The present row with this name or ID.
    fn row_named(&self, entity: &'static str, name: &str) -> Option<&Arc<Row>> {
        let id = Uuid::try_parse(name).ok();
        let by_id = id.and_then(|id| self.present.get(entity, &id));
        let key = troop_plugin::entities::entity(entity)?.endpoint_key;
        by_id.or_else(|| self.present.find(entity, key?, name))
    }

    /// The row of an entity: with the same ID, name, other unique values, or else content.
    fn find(&self, item: &DocumentEntity, parents: &Object, by: ContentMatch) -> Option<&Arc<Row>> {
        let (entity, stored) = (item.entity, stored_values(item));
        let input = &*stored;
        // the Admin API doesn't show the IDs of memberships, so they can't be compared
        let is_membership = !entity.admin_api && entity.cache_key.len() > 1;
        if let Some(id) = input.get("id").and_then(Value::as_str)
            && !is_membership
        {
            return self.present.get(entity.name, &id.parse().ok()?);
        }
        if let Some(row) = row_with_name(entity, input, self.present)
            && !self.is_used(row)
        {
            return Some(row);
        }
        let texts = input
            .iter()
            .filter_map(|(field, value)| Some((field, value.as_str()?)));
        for (field, value) in texts {
            if entity.record.get(field).is_some_and(|field| field.unique)
                && let Some(row) = self.present.find(entity.name, field, value)
                && !self.is_used(row)
                && !self.named.contains(&(entity.name, row.id))
            {
                return Some(row);
            }
        }
        if entity.cache_key.len() > 1 {
            let key = compound(item, parents)?;
            let row = self.present.find_compound(entity.name, &key);
            let is_own = |row: &Row| input.get("id").is_some_and(|id| *id == row.id.to_string());
            return row.filter(|row| !self.is_used(row) || is_own(row));
        }
        let is_named = entity
            .endpoint_key
            .is_some_and(|key| input.contains_key(key));
        // a new consumer must not get the generated credentials of another
        let mut keys = entity.record.foreign_keys();
        let has_new_parent = keys.any(|(field, _)| !parents.contains_key(field.name));
        if has_new_parent {
            return None;
        }
        let with = |values: &Object| {
            let parse = || Candidates::of(entity, self.present);
            let candidates = self.candidates.get_or_init(parse);
            candidates.containing(values, parents).find(|row| {
                !self.is_used(row)
                    && (matches!(by, ContentMatch::Subset) || has_only(row, values, parents))
            })
        };

        // A row whose secrets are hidden can only be recognized by its other values.
        let find_hidden = || {
            self.present
                .rows(entity.name)
                .any(|row| may_have_placeholder(row))
        };
        if *self.has_hidden_secrets.get_or_init(find_hidden)
            && let Some(row) = with(&hidden(entity, input, self.context))
        {
            return Some(row);
        }
        match by {
            _ if is_named => None,
            ContentMatch::Exact => with(input),
            ContentMatch::Subset => with(input).or_else(|| with(&only_name(entity, input)?)),
        }
    }

    /// Adds the present entities that the document refers to, but doesn't contain. Returns them.
    fn add_referenced(&self, items: &mut Vec<DocumentEntity>) -> HashSet<(&'static str, Uuid)> {
        let mut written = written_ids(items);
        let mut added = Vec::new();
        for item in &*items {
            for (field, to) in item.entity.record.foreign_keys() {
                let row = match item.input.get(field.name) {
                    Some(Value::String(name)) if self.in_document(to, name).is_none() => {
                        self.row_named(to, name)
                    }
                    Some(Value::Object(key)) => {
                        let id = key.get("id").and_then(Value::as_str);
                        id.and_then(|id| self.row_named(to, id))
                    }
                    _ => None,
                };
                if let Some(row) = row
                    && written.insert((row.schema.name, row.id))
                {
                    added.push(Arc::clone(row));
                }
            }
        }
        let referenced = added.iter().map(|row| (row.schema.name, row.id)).collect();
        items.extend(added.into_iter().map(|row| {
            let mut input = row.object();
            // what the row itself refers to doesn't matter here
            for (field, _) in row
                .schema
                .record
                .foreign_keys()
                .filter(|(f, _)| !f.required)
            {
                input.remove(field.name);
            }
            DocumentEntity {
                entity: row.schema,
                input,
                problems: Object::new(),
                parent: None,
                path: Vec::new(),
                has_stored_hash: false,
            }
        }));
        referenced
    }
}

/// The name of an entity whose unique values are generated, such as an OAuth 2.0 application. If it
/// weren't recognized after a change, it would get a new ID and secret.
fn only_name(entity: &EntitySchema, input: &Object) -> Option<Object> {
    let mut unique = entity.record.fields.iter().filter(|field| field.unique);
    let are_generated = unique.all(|field| !input.contains_key(field.name));
    let name = input.get("name").filter(|_| are_generated)?;
    Some(Object::from_iter([("name".to_owned(), name.clone())]))
}

/// The values that are unique together, as rows have them. `None` if one belongs to a new entity.
pub(super) fn compound(item: &DocumentEntity, parents: &Object) -> Option<Object> {
    let mut key = Object::new();
    for name in item.entity.cache_key {
        let field = item.entity.record.get(name)?;
        let value = match field.kind {
            FieldKind::Foreign { .. } => parents.get(*name)?.clone(),
            _ => item.input.get(*name).cloned().unwrap_or_default(),
        };
        key.insert((*name).to_owned(), value);
    }
    for transform in &item.entity.transforms {
        if transform
            .fields
            .iter()
            .all(|field| key.contains_key(*field))
        {
            (transform.apply)(&mut key).ok()?;
        }
    }
    Some(key)
}

/// The values by which an entity without a name is recognized.
fn compared<'a>(
    input: &'a Object,
    parents: &'a Object,
) -> impl Iterator<Item = (&'a String, &'a Value)> {
    let own = input.iter().filter(move |(name, _)| {
        !parents.contains_key(*name) && !matches!(name.as_str(), "ttl" | crate::expiry::EXPIRES_AT)
    });
    parents.iter().chain(own)
}

/// Whether a row has all of these values.
fn contains(row: &Object, input: &Object, parents: &Object) -> bool {
    compared(input, parents).all(|(name, value)| {
        let present = row.get(name).unwrap_or(&Value::Null);
        match (present, value) {
            (Value::Array(present), Value::Array(wanted)) => {
                present.len() == wanted.len() && wanted.iter().all(|item| present.contains(item))
            }
            (present, wanted) => present == wanted,
        }
    })
}

/// Whether all other fields of a row have defaults or generated values.
fn has_only(row: &Row, input: &Object, parents: &Object) -> bool {
    let (record, mut body) = (row.schema.record, row.object());
    remove_defaults(record, None, &mut body);
    body.keys().all(|name| {
        let is_generated = record.get(name).is_some_and(|field| field.auto);
        is_generated || input.contains_key(name) || parents.contains_key(name)
    })
}

/// Copies values that the gateway has generated, such as API keys, where the document has none.
fn keep_generated(
    record: &RecordSchema,
    config: Option<&RecordSchema>,
    input: &mut Object,
    present: &Object,
) {
    for field in &record.fields {
        let Some(value) = present.get(field.name) else {
            continue;
        };
        if field.auto && contains_placeholder(value) {
            continue;
        }
        if field.auto && !field.timestamp {
            let given = input.entry(field.name).or_insert(Value::Null);
            if given.is_null() {
                *given = value.clone();
            }
            continue;
        }
        let inside = match &field.kind {
            FieldKind::Record(inside) => Some(*inside),
            FieldKind::Subschema => config,
            _ => None,
        };
        if let (Some(inside), Value::Object(present)) = (inside, value)
            && has_generated(inside)
        {
            let given = input.entry(field.name).or_insert_with(|| json!({}));
            if let Value::Object(given) = given {
                keep_generated(inside, None, given, present);
            }
        }
    }
}

fn has_generated(record: &RecordSchema) -> bool {
    record.fields.iter().any(|field| match &field.kind {
        FieldKind::Record(inside) => has_generated(inside),
        _ => field.auto,
    })
}

/// The name of an entity's kind and its own name, for messages: `service 'payments'`.
pub fn label(row: &Row, catalog: &Catalog) -> String {
    label_with(row, catalog, |row| {
        format!("{} {}", row.schema.singular(), row.id)
    })
}

/// The same for the reader of a file, which may not contain IDs: `route with paths '/a'`.
pub fn label_in_file(row: &Row, catalog: &Catalog) -> String {
    label_with(row, catalog, by_content)
}

/// Fields that identify an entity without a name. None of them is secret.
const IDENTIFYING: [&str; 9] = [
    "hosts",
    "paths",
    "methods",
    "snis",
    "expression",
    "host",
    "path",
    "custom_id",
    "cert",
];

fn by_content(row: &Row) -> String {
    let body = row.object();
    let fields = IDENTIFYING.iter().filter_map(|field| {
        let value = body.get(*field)?;
        let text = value.get(0).unwrap_or(value).as_str()?;
        // the first line of a certificate contains its serial number
        let line = text.lines().find(|line| !line.starts_with("-----"))?;
        Some(format!("{field} '{line}'"))
    });
    let (kind, fields) = (row.schema.singular(), fields.collect::<Vec<_>>());
    match fields.is_empty() {
        true => format!("unnamed {kind}"),
        false => format!("{kind} with {}", fields.join(" and ")),
    }
}

fn label_with(row: &Row, catalog: &Catalog, unnamed: fn(&Row) -> String) -> String {
    let mut text = match row.name() {
        Some(own) => format!("{} '{own}'", row.schema.singular()),
        None => unnamed(row),
    };
    if row.schema.name == "routes" {
        return text;
    }
    let parents = row.parents().into_iter();
    let parents = parents.filter_map(|(entity, id)| catalog.get(entity, &id));
    let of = Vec::from_iter(parents.map(|parent| parent_label(parent, unnamed)));
    if !of.is_empty() {
        text.push_str(&format!(" of {}", of.join(" and ")));
    }
    text
}

fn parent_label(row: &Row, unnamed: fn(&Row) -> String) -> String {
    let (kind, key) = (row.schema.singular(), row.schema.endpoint_key);
    let fields = some_fields(row.text(), |name| key == Some(name)).unwrap_or_default();
    match fields.values().find_map(Value::as_str) {
        Some(name) => format!("{kind} '{name}'"),
        None => unnamed(row),
    }
}
