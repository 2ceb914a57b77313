//! Converts the entities of a document to rows, or returns all errors.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use schema::violations::{MUST_BE_NULL, UNKNOWN_FIELD};
use schema::{EntitySchema, Object, ValidationContext, Value, Violations, rules, validate};
use serde_json::json;
use troop_catalog::Row;
use troop_catalog::row::automatic_fields;
use troop_model::{is_plugin_not_enabled, pem};
use troop_plugin::enterprise::remove_enterprise_fields;
use troop_plugin::entities::ENTITIES;
use uuid::Uuid;

use super::Document;
use super::error::{DeclarativeError, MAX_ERRORS, already_declared};
use super::expiry::{self, Expiry};
use super::flatten::{Faulty, sentences};
use super::generated::derive_options;
use super::ids::{id_of, id_of_content};
use super::problem::{DECK_ENTITY_FIELDS, DECK_HINT, DocumentError};
use super::tree::{DocumentEntity, EntityPosition, Tree, similar_list};
use crate::match_existing::hashed_secrets;
use crate::{secrets, service_url, short_booleans};

/// Completes and validates all entities of a document. The resulting rows are also consistent with
/// each other.
pub fn load(document: Value, context: &ValidationContext) -> Result<Document, DeclarativeError> {
    let mut tree = Tree::read(document_of(document)?);
    reject_placeholders(&mut tree, context);
    load_tree(tree, context)
}

/// Adds an error for each secret that is hidden or only a variable's name. Call it
/// while the entities are as they were written.
pub(super) fn reject_placeholders(tree: &mut Tree, context: &ValidationContext) {
    for item in &mut tree.items {
        let mut errors = secrets::placeholder_errors(item.entity, &item.input, None, context);
        errors.merge(crate::shell_variables::secret_errors(
            item.entity,
            &item.input,
            context,
        ));
        item.problems.extend(errors.0);
    }
}

/// The fields of a document.
pub(super) fn document_of(document: Value) -> Result<Object, DeclarativeError> {
    match document {
        Value::Object(document) => Ok(document),
        Value::Array(list) if list.is_empty() => Ok(Object::new()),
        Value::Null => Err(DeclarativeError::empty()),
        _ => Err(DeclarativeError::unreadable("expected an object")),
    }
}

pub(super) fn load_tree(
    mut tree: Tree,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    reject_unmarked_hashes(&mut tree);
    let names = DocumentIds::of(&tree);
    let (mut checked, mut errors) = (Vec::with_capacity(tree.items.len()), 0);
    for at in 0..tree.items.len() {
        if errors >= MAX_ERRORS {
            break;
        }
        let entity = check(&tree, &names, at, context);
        errors += entity.body.as_ref().err().map_or(0, |wrong| wrong.0.len());
        checked.push(entity);
    }

    let invalid = checked
        .iter()
        .any(|c| c.body.is_err() || c.foreign_parent.is_some());
    if !tree.problems.is_empty() || !tree.strays.is_empty() || invalid {
        let twice = duplicates(&tree.items, &names, &checked);
        let mut error = violations(&tree, checked);
        let duplicates = twice
            .iter()
            .map(|duplicate| duplicate.duplicate_error(&tree.items));
        error.problems.extend(duplicates.take(MAX_ERRORS));
        return Err(error);
    }
    let twice = duplicates(&tree.items, &names, &checked);
    let unresolved = checked.iter().any(|c| !c.unresolved.is_empty());
    if !twice.is_empty() || unresolved {
        return Err(conflicts(&tree, &names, &checked, twice));
    }

    let mut warnings = ignored(&tree, &checked);
    warnings.extend(expired_authorities(&tree, context.now));
    let mut rows = rows(checked);
    warnings.extend(expiry::remove_expired(&mut rows));
    Ok(Document {
        warnings,
        has_stored_values: !tree.transform,
        secrets: HashMap::new(),
        rows,
    })
}

/// One warning for each ignored list, and for each ignored field of an entity type.
fn ignored(tree: &Tree, checked: &[CheckedEntity]) -> Vec<String> {
    let lists = tree.ignored.iter();
    let lists = lists.map(|list| format!("{list} have no effect here and are ignored"));
    let mut counts = BTreeMap::<(&str, &str), usize>::new();
    for (item, checked) in tree.items.iter().zip(checked) {
        for field in &checked.ignored {
            *counts.entry((item.entity.name, field)).or_default() += 1;
        }
    }
    let fields = counts.into_iter();
    let fields = fields.map(|((entity, field), count)| {
        format!("'{field}' of {count} {entity} has no effect here and is ignored")
    });
    lists.chain(fields).collect()
}

/// A warning for each CA certificate that has expired.
fn expired_authorities(tree: &Tree, now: f64) -> impl Iterator<Item = String> {
    let authorities = tree
        .items
        .iter()
        .filter(|item| item.entity.name == "ca_certificates");
    authorities
        .filter_map(|item| pem::first_to_expire(&item.input, str::to_owned))
        .filter(move |authority| (authority.not_after as f64) < now)
        .map(|authority| {
            let name = authority.subject;
            format!("the CA certificate '{name}' has expired; replace or remove it")
        })
}

/// Adds an error for each password that may be a hash from another gateway, as in decK's dumps. If
/// it were hashed again, the hash would be accepted instead of the password.
fn reject_unmarked_hashes(tree: &mut Tree) {
    const PROBLEM: &str = "looks like a hash from a dump; if it is one, add `_transform: false` \
        to the file and keep the consumer's id, and otherwise add `_transform: true`";
    if tree.has_transform {
        return;
    }

    for item in &mut tree.items {
        let is_hashed = item.entity.name == "basicauth_credentials" && !item.has_stored_hash;
        let password = item.input.get("password").and_then(Value::as_str);
        if is_hashed && password.is_some_and(is_digest) {
            item.problems.insert("password".to_owned(), PROBLEM.into());
        }
    }
}

/// Whether a secret looks like SHA-1 or SHA-256 in hexadecimal.
fn is_digest(secret: &str) -> bool {
    matches!(secret.len(), 40 | 64) && secret.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Whether a secret looks like a digest, or like `$argon2id$...`.
fn may_be_hash(secret: &str) -> bool {
    is_digest(secret) || secret.starts_with('$') && secret.matches('$').count() > 2
}

/// Whether somebody has typed a secret into a file with hashes. It must be hashed nevertheless.
pub(super) fn has_plain_secret(item: &DocumentEntity) -> bool {
    let secrets = hashed_secrets(item);
    secrets
        .values()
        .filter_map(Value::as_str)
        .any(|secret| !may_be_hash(secret))
}

/// The ID that each entity will have.
pub(super) fn ids(tree: &Tree) -> Vec<Uuid> {
    DocumentIds::of(tree).ids
}

/// IDs and names of a document's entities.
struct DocumentIds {
    ids: Vec<Uuid>,
    /// Whether the ID was given or derived from a name.
    known: Vec<bool>,
    by_id: HashMap<(&'static str, Uuid), usize>,
    by_key: HashMap<(&'static str, String), usize>,
}

impl DocumentIds {
    fn of(tree: &Tree) -> Self {
        let Tree { items, salt, .. } = tree;
        let mut names = Self {
            ids: Vec::new(),
            known: Vec::new(),
            by_id: HashMap::new(),
            by_key: HashMap::new(),
        };
        // an entity may have got its ID when it had the name or the content of another one
        let mut taken = written_ids(items);
        taken.extend(&tree.reserved);
        let mut same_content = HashMap::new();
        // for the IDs of nested entities, whose order must not depend on the salt
        let mut unsalted = Vec::new();
        for (at, item) in items.iter().enumerate() {
            let parent = item.parent.map(|(parent, field)| (field, unsalted[parent]));
            let by_name = id_of(item.entity, &item.input, parent).map(|id| salt.apply(id));
            let derived = by_name.filter(|id| !taken.contains(&(item.entity.name, *id)));
            let id = written_id(item).or(derived);
            let id_or_other = id.unwrap_or_else(|| {
                loop {
                    let id = id_of_content(item.entity, &item.input, parent, &mut same_content);
                    let id = salt.apply(id);
                    if !taken.contains(&(item.entity.name, id)) {
                        break id;
                    }
                }
            });
            let chosen = written_id(item).filter(|id| Some(*id) != by_name);
            unsalted.push(chosen.unwrap_or(salt.remove(id_or_other)));
            names.ids.push(id_or_other);
            names.known.push(id.is_some());
            names
                .by_id
                .entry((item.entity.name, names.ids[at]))
                .or_insert(at);
            if let Some(key) = endpoint_key(item) {
                names
                    .by_key
                    .entry((item.entity.name, key.to_owned()))
                    .or_insert(at);
            }
        }
        names
    }

    /// The ID of the entity that a foreign key refers to.
    fn find(&self, entity: &'static str, text: &str) -> Option<Uuid> {
        // IDs come first: anybody could name their entity after the ID of another one
        let by_id = text
            .parse()
            .ok()
            .and_then(|id| self.by_id.get(&(entity, id)));
        let at = by_id.or_else(|| self.by_key.get(&(entity, text.to_owned())))?;
        self.ids.get(*at).copied()
    }
}

/// The ID in the document.
pub(super) fn written_id(item: &DocumentEntity) -> Option<Uuid> {
    item.input.get("id")?.as_str()?.parse().ok()
}

/// The IDs that are written in a document, with their entities.
pub(super) fn written_ids(items: &[DocumentEntity]) -> HashSet<(&'static str, Uuid)> {
    let ids = items
        .iter()
        .map(|item| Some((item.entity.name, written_id(item)?)));
    ids.flatten().collect()
}

/// The entity's endpoint key, if it is unique.
fn endpoint_key(item: &DocumentEntity) -> Option<&str> {
    let field = item
        .entity
        .endpoint_key
        .and_then(|key| item.entity.record.get(key))
        .filter(|f| f.unique)?;
    item.input.get(field.name).and_then(Value::as_str)
}

/// A validated entity.
struct CheckedEntity {
    body: Result<ValidEntity, Violations>,
    /// Fields of Kong Enterprise and parts of a `url` that have no effect.
    ignored: Vec<&'static str>,
    /// Foreign keys to missing entities: `(field, written, entity)`.
    unresolved: Vec<(&'static str, String, &'static str)>,
    /// The foreign key of the entity in which it is nested, if it refers to a missing one.
    foreign_parent: Option<&'static str>,
}

/// A valid entity. Stored as a row, because its text uses far less memory than the parsed object.
struct ValidEntity {
    row: Arc<Row>,
    /// Unique fields and their values.
    claims: Vec<(UniqueKey, String)>,
}

impl ValidEntity {
    /// `automatic` are the fields whose value isn't in the document, and `secrets` such options.
    fn of(
        entity: &'static EntitySchema,
        id: Uuid,
        mut body: Object,
        end: Option<Expiry>,
        automatic: u32,
        secrets: Vec<String>,
    ) -> Self {
        let alone = entity
            .record
            .fields
            .iter()
            .filter(|f| f.unique && entity.endpoint_key != Some(f.name));
        let mut claims: Vec<_> = alone
            .filter_map(|field| {
                let value = body.get(field.name).filter(|value| !value.is_null())?;
                Some((UniqueKey::Field(field.name), rules::shown(value)))
            })
            .collect();
        claims.extend(compound(entity, &body));
        body.retain(|name, _| entity.record.get(name).is_none_or(|f| !f.transient));

        let mut row = Row::new(entity, id, &body)
            .with_automatic(automatic)
            .with_generated_secrets(secrets);
        if let Some(Expiry { end, declared }) = end {
            row = row.expiring(Some(end)).with_declared_expiry(declared);
        }
        Self {
            row: Arc::new(row),
            claims,
        }
    }
}

fn check(
    tree: &Tree,
    names: &DocumentIds,
    at: usize,
    context: &ValidationContext,
) -> CheckedEntity {
    let item = &tree.items[at];
    let context = &ValidationContext {
        allows_expired: true,
        transform: match tree.transform {
            true => !item.has_stored_hash,
            false => tree.is_edited && has_plain_secret(item),
        },
        ..*context
    };
    let mut input = item.input.clone();
    short_booleans::convert(item.entity, &mut input, context);
    let (mut ignored, mut wrong) = remove_enterprise_fields(item.entity, &mut input);
    if item.entity.name == "services" {
        ignored.extend(service_url::remove_ignored_parts(&mut input));
    }
    wrong.merge(Violations(item.problems.clone(), Vec::new()));
    let (mut unresolved, mut foreign_parent) = (Vec::new(), None);
    if !input.contains_key("id") {
        input.insert("id".to_owned(), names.ids[at].to_string().into());
    }
    for (field, to) in item.entity.record.foreign_keys() {
        let written = input.get(field.name).filter(|v| !v.is_null());
        let found = match written {
            Some(Value::String(text)) => names.find(to, text),
            Some(Value::Object(key)) => key
                .get("id")
                .and_then(Value::as_str)
                .and_then(|id| id.parse().ok()),
            _ => None,
        };
        let implied = item
            .parent
            .filter(|(_, implied)| *implied == field.name)
            .map(|(parent, _)| names.ids[parent]);
        let resolved = match (implied, written) {
            (Some(parent), written) => {
                if written.is_some() && found.is_none() {
                    foreign_parent = Some(field.name);
                }
                parent
            }
            (None, Some(Value::String(text))) if tree.is_part => {
                found.unwrap_or_else(|| Uuid::new_v5(&Uuid::NAMESPACE_OID, text.as_bytes()))
            }
            (None, Some(Value::Object(_))) if tree.is_part => continue,
            (None, Some(Value::String(text))) => found.unwrap_or_else(|| {
                unresolved.push((field.name, text.clone(), to));
                // stands in for the missing entity, so that the rest can be validated
                Uuid::nil()
            }),
            (None, Some(Value::Object(_))) => {
                if let Some(id) = found.filter(|id| !names.by_id.contains_key(&(to, *id))) {
                    unresolved.push((field.name, id.to_string(), to));
                }
                continue;
            }
            _ => continue,
        };
        input.insert(field.name.to_owned(), json!({ "id": resolved }));
    }
    let mut end = None;
    if item.entity.ttl {
        match expiry::take(&mut input) {
            Ok(expiry) => end = expiry,
            Err(errors) => wrong.merge(errors),
        }
    }
    let automatic = automatic_fields(item.entity, &input);
    let body = match validate::insert(item.entity, input, context) {
        Ok(mut body) if wrong.is_empty() => {
            let (entity, id) = (item.entity, names.ids[at]);
            let secrets = derive_options(entity, id, &item.input, &mut body, context);
            Ok(ValidEntity::of(entity, id, body, end, automatic, secrets))
        }
        Ok(_) => Err(wrong),
        // The document only refers to this stored entity, in which a viewer sees no private key.
        Err(_) if item.path.is_empty() => {
            let (entity, id, body) = (item.entity, names.ids[at], item.input.clone());
            Ok(ValidEntity::of(
                entity,
                id,
                body,
                end,
                automatic,
                Vec::new(),
            ))
        }
        Err(mut found) => {
            found.merge(wrong);
            Err(found)
        }
    };
    CheckedEntity {
        body,
        ignored,
        unresolved,
        foreign_parent,
    }
}

/// Errors in single entities. If there are any, references to missing entities are reported as
/// invalid keys.
fn violations(tree: &Tree, checked: Vec<CheckedEntity>) -> DeclarativeError {
    let mut fields = tree.problems.clone();
    let mut elsewhere = tree.problems.clone();
    let mut problems: Vec<DocumentError> = tree
        .problems
        .iter()
        .map(|(field, what)| DocumentError::outside_entities(&Vec::new(), field, what))
        .collect();
    for (path, what) in tree.strays.iter().take(MAX_ERRORS) {
        problems.push(DocumentError::outside_entities(path, "", what));
        insert_errors(&mut fields, path, what.clone());
        insert_errors(&mut elsewhere, path, what.clone());
    }
    let mut faulty = Vec::new();
    for (at, (item, checked)) in tree.items.iter().zip(checked).enumerate() {
        if problems.len() >= MAX_ERRORS {
            break;
        }
        let mut wrong = checked.body.err().unwrap_or_default();
        let found = sentences(&wrong.clone().into());
        problems.extend(found.into_iter().map(|(field, message)| {
            let hint = wrong.1.iter().find(|(of, _)| {
                field
                    .strip_prefix(of.as_str())
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            });
            // `service: {name: a}`, which Kong doesn't accept either
            let reference = item.entity.record.foreign_keys().find_map(|(foreign, to)| {
                let wrong = field.strip_prefix(foreign.name)?.starts_with('.');
                let written = item.input.get(foreign.name)?.as_object()?;
                let name = written.values().find_map(Value::as_str)?;
                let named = wrong && !matches!(to, "certificates" | "ca_certificates");
                named.then(|| format!("{message}; write `{}: {name}`", foreign.name))
            });
            if let Some(message) = reference {
                return DocumentError::of(&tree.items, at, &field, message);
            }
            let nested = if message == UNKNOWN_FIELD {
                similar_list(&field, Some(item.entity))
            } else {
                None
            };
            let is_from_deck = DECK_ENTITY_FIELDS.contains(&(item.entity.name, field.as_str()));
            let message = match (nested, hint) {
                _ if is_from_deck => format!("{message}{DECK_HINT}"),
                (Some(nested), _) => format!("{message}; did you mean '{nested}'?"),
                // Kong's text would send people to the setting 'plugins', which doesn't help here.
                (None, Some((_, hint))) if is_plugin_not_enabled(&message) => hint.clone(),
                (None, Some((_, hint))) => format!("{message}; {hint}"),
                (None, None) => message,
            };
            DocumentError::of(&tree.items, at, &field, message)
        }));
        for (field, written, to) in checked.unresolved {
            problems.push(unresolved(&tree.items, at, field, &written, to));
            wrong.set(field, json!({ "id": "missing primary key" }));
        }
        if let Some(field) = checked.foreign_parent {
            let message = "already defined by the parent entity; remove the field";
            problems.push(DocumentError::of(&tree.items, at, field, message));
            wrong.set(field, MUST_BE_NULL.into());
        }
        if wrong.is_empty() {
            continue;
        }
        insert_errors(&mut fields, &item.path, wrong.clone().into());
        faulty.push(Faulty {
            entity: item.entity,
            input: with_parent(tree, item),
            what: wrong.into(),
        });
    }
    DeclarativeError {
        fields,
        outside_entities: elsewhere,
        references: Object::new(),
        faulty,
        problems,
    }
}

fn unresolved(
    items: &[DocumentEntity],
    at: usize,
    field: &str,
    written: &str,
    to: &str,
) -> DocumentError {
    let names = items.iter().filter(|item| item.entity.name == to);
    let similar = schema::closest(written, names.filter_map(endpoint_key));
    let similar = similar.map_or_else(String::new, |name| format!("; did you mean '{name}'?"));
    DocumentError::of(
        items,
        at,
        field,
        format!("'{written}' does not exist in the {to} of the document{similar}"),
    )
}

/// The input, with the parent's ID if it is known.
fn with_parent(tree: &Tree, item: &DocumentEntity) -> Object {
    let mut input = item.input.clone();
    if let Some((parent, field)) = item.parent
        && let Some(id) = tree.items[parent].input.get("id")
    {
        input.insert(field.to_owned(), json!({ "id": id }));
    }
    input
}

/// What must differ between two entities of a type.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum UniqueKey {
    Id,
    Field(&'static str),
    /// The fields of the cache key together.
    Compound,
}

/// An entity with the same unique value as another one.
struct Duplicate {
    at: usize,
    before: usize,
    key: UniqueKey,
    value: String,
}

impl Duplicate {
    fn kong_message(&self, entity: &EntitySchema) -> String {
        let fields = match self.key {
            UniqueKey::Id => "primary key".to_owned(),
            UniqueKey::Field(name) => name.to_owned(),
            UniqueKey::Compound => entity.cache_key.join(", "),
        };
        already_declared(entity.name, &fields, &self.value)
    }

    /// Unlike Kong's message, does not contain the value, which may be a secret key.
    fn duplicate_error(&self, items: &[DocumentEntity]) -> DocumentError {
        let item = &items[self.at];
        let what = match self.key {
            UniqueKey::Field(name) => format!("has the same {name} as another"),
            UniqueKey::Id if written_id(item).is_some() => "has the same ID as another".to_owned(),
            // other IDs are derived from the cache key
            _ if item.entity.name == "plugins" => {
                "can be added only once to the same service, route, consumer or group, but there \
                 is another"
                    .to_owned()
            }
            _ => format!(
                "has the same {} as another",
                item.entity.cache_key.join(", ")
            ),
        };
        DocumentError::of(items, self.at, "", what).like(items, self.before)
    }
}

/// Entities with the same unique value as another one.
fn duplicates(
    items: &[DocumentEntity],
    names: &DocumentIds,
    checked: &[CheckedEntity],
) -> Vec<Duplicate> {
    let mut seen: HashMap<(&str, UniqueKey, &str), usize> = HashMap::new();
    let mut twice = Vec::new();
    for (at, (item, checked)) in items.iter().zip(checked).enumerate() {
        let entity = item.entity;
        let mut claim = |key, value| {
            let before = *seen.entry((entity.name, key, value)).or_insert(at);
            (before != at).then(|| (before, key, String::from(value)))
        };
        let field = UniqueKey::Field(entity.endpoint_key.unwrap_or_default());
        let mut first = endpoint_key(item).and_then(|value| claim(field, value));
        let id = names.ids[at];
        let before = names.by_id[&(entity.name, id)];
        first = first.or((before != at).then(|| (before, UniqueKey::Id, id.to_string())));
        for (key, value) in checked.body.iter().flat_map(|body| &body.claims) {
            first = first.or(claim(*key, value.as_str()));
        }
        twice.extend(first.map(|(before, key, value)| Duplicate {
            at,
            before,
            key,
            value,
        }));
    }
    twice
}

/// The values of the fields that are unique together; `None` if a single field is unique.
fn compound(entity: &EntitySchema, body: &Object) -> Option<(UniqueKey, String)> {
    if entity.cache_key.len() < 2 {
        return None;
    }
    let values: Vec<String> = entity
        .cache_key
        .iter()
        .map(|field| {
            body.get(*field)
                .map(|v| v.get("id").unwrap_or(v))
                .map_or(String::new(), rules::shown)
        })
        .collect();
    Some((UniqueKey::Compound, values.join(", ")))
}

/// Errors between entities: duplicates and references to missing entities.
fn conflicts(
    tree: &Tree,
    names: &DocumentIds,
    checked: &[CheckedEntity],
    twice: Vec<Duplicate>,
) -> DeclarativeError {
    let (mut fields, mut references, mut faulty) = (Object::new(), Object::new(), Vec::new());
    let mut problems = Vec::new();
    for duplicate in twice.into_iter().take(MAX_ERRORS) {
        problems.push(duplicate.duplicate_error(&tree.items));
        let at = duplicate.at;
        let item = &tree.items[at];
        let text = duplicate.kong_message(item.entity);
        insert_errors(&mut fields, &item.path, text.clone().into());
        let mut input = with_parent(tree, item);
        if names.known[at] {
            input.insert("id".to_owned(), names.ids[at].to_string().into());
        }
        faulty.push(Faulty {
            entity: item.entity,
            input,
            what: text.into(),
        });
    }
    for (at, (item, checked)) in tree.items.iter().zip(checked).enumerate() {
        if problems.len() >= MAX_ERRORS {
            break;
        }
        for (field, written, to) in &checked.unresolved {
            problems.push(unresolved(&tree.items, at, field, written, to));
            let text = format!("invalid reference '{field}: {written}' (no such entry in '{to}')");
            let known = names.known[at].then(|| names.ids[at].to_string());
            let place_number = item.path.last().map_or(0, |(_, at)| *at);
            let key = item.entity.endpoint_key;
            let key = key.and_then(|key| item.entity.record.get(key));
            let is_secret = key.is_some_and(|key| key.sensitive || key.encrypted);
            let label = endpoint_key(item)
                .filter(|_| !is_secret)
                .map(str::to_owned)
                .or(known)
                .unwrap_or_else(|| (place_number + 1).to_string());
            for fields in [&mut fields, &mut references] {
                let table = keyed(fields, item.entity.name);
                let texts = table.entry(label.clone()).or_insert_with(|| json!([]));
                if let Value::Array(texts) = texts {
                    texts.push(text.clone().into());
                }
            }
        }
    }
    DeclarativeError {
        fields,
        outside_entities: Object::new(),
        references,
        faulty,
        problems,
    }
}

/// The object with this name. A list is converted to an object with its indexes.
fn keyed<'a>(fields: &'a mut Object, name: &str) -> &'a mut Object {
    let slot = fields.entry(name.to_owned()).or_insert_with(|| json!({}));
    if let Value::Array(list) = slot {
        let wrong = std::mem::take(list)
            .into_iter()
            .enumerate()
            .filter(|(_, what)| !what.is_null());
        *slot = Value::Object(
            wrong
                .map(|(at, what)| ((at + 1).to_string(), what))
                .collect(),
        );
    }
    match slot {
        Value::Object(table) => table,
        _ => unreachable!("lists became tables, and nothing else is put there"),
    }
}

/// Inserts the errors of an entity at its position.
fn insert_errors(fields: &mut Object, path: &EntityPosition, what: Value) {
    let Some(((list, at), inner)) = path.split_first() else {
        return;
    };
    let slot = fields.entry(list.clone()).or_insert_with(|| json!([]));
    let Value::Array(items) = slot else {
        return;
    };
    while items.len() <= *at {
        items.push(Value::Null);
    }
    let slot = &mut items[*at];
    if slot.is_null() {
        *slot = if inner.is_empty() && !what.is_object() {
            what.clone()
        } else {
            json!({})
        };
    }
    match (slot, what) {
        (Value::Object(table), what) if !inner.is_empty() => {
            insert_errors(table, &inner.to_vec(), what)
        }
        (Value::Object(table), Value::Object(what)) => table.extend(what),
        _ => {}
    }
}

fn rows(checked: Vec<CheckedEntity>) -> Vec<Arc<Row>> {
    let mut rows: Vec<Arc<Row>> = checked
        .into_iter()
        .filter_map(|checked| Some(checked.body.ok()?.row))
        .collect();
    let order: HashMap<&str, usize> = ENTITIES
        .iter()
        .enumerate()
        .map(|(at, entity)| (entity.name, at))
        .collect();
    rows.sort_by_key(|row| order.get(row.schema.name).copied());
    rows
}
