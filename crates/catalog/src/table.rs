//! The rows of an entity with their indexes, in persistent maps. A clone is cheap and does not
//! change.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdSet;
use schema::{EntitySchema, Object, Value, json};
use troop_base::flat_map::{FlatMap, Keyed};
use uuid::Uuid;

use super::expired::ExpiredKeys;
use super::fields::{IndexedFields, ValuePosition};
use super::row_index::RowIndex;
use super::sorted_rows::SortedRows;
use super::{ParentScope, Row};

/// The rows of an entity.
#[derive(Clone)]
pub(super) struct EntityTable {
    pub schema: &'static EntitySchema,
    pub rows: SortedRows,
    /// The same rows, for lookups.
    by_id: RowIndex,
    /// Field, then value to row.
    unique: Vec<(&'static str, RowIndex)>,
    /// Values of the `cache_key` fields to row; only if there are two or more.
    compound: FlatMap<Compound>,
    /// Field, then the rows by parent.
    foreign: Vec<(&'static str, SortedRows<Uuid>)>,
    pub tags: OrdSet<(Arc<str>, Uuid)>,
    /// (expiry, ID) of expiring rows.
    pub ends: OrdSet<(u64, Uuid)>,
    expired: ExpiredKeys,
}

/// A row by the values of its `cache_key`.
#[derive(Clone)]
struct Compound {
    key: Arc<str>,
    row: Arc<Row>,
}

impl Keyed<str> for Compound {
    fn has_key(&self, key: &str) -> bool {
        *self.key == *key
    }
}

impl EntityTable {
    pub fn new(schema: &'static EntitySchema) -> Self {
        let alone = (schema.cache_key.len() == 1).then(|| schema.cache_key[0]);
        let unique = schema
            .record
            .fields
            .iter()
            .filter(|f| f.unique || Some(f.name) == alone);
        Self {
            schema,
            rows: SortedRows::default(),
            by_id: RowIndex::default(),
            unique: unique.map(|f| (f.name, RowIndex::default())).collect(),
            compound: FlatMap::default(),
            foreign: schema
                .record
                .foreign_keys()
                .map(|(f, _)| (f.name, SortedRows::default()))
                .collect(),
            tags: OrdSet::new(),
            ends: OrdSet::new(),
            expired: ExpiredKeys::default(),
        }
    }

    /// Names of the unique fields.
    pub fn unique_fields(&self) -> impl Iterator<Item = &'static str> {
        self.unique.iter().map(|(field, _)| *field)
    }

    pub fn get(&self, id: &Uuid) -> Option<&Arc<Row>> {
        self.by_id.get(id).filter(|row| !row.expired())
    }

    pub fn get_including_expired(&self, id: &Uuid) -> Option<&Arc<Row>> {
        self.by_id.get(id)
    }

    pub fn find(&self, field: &str, value: &str) -> Option<&Arc<Row>> {
        let (_, index) = self.unique.iter().find(|(name, _)| *name == field)?;
        index.get(value).filter(|row| !row.expired())
    }

    /// The row of an API key that has expired, even if it was deleted since.
    pub fn find_expired_key(&self, key: &str) -> Option<&Arc<Row>> {
        let mut indexes = self.unique.iter();
        let stored = indexes.find_map(|(_, index)| index.get(key));
        let found = stored.or_else(|| self.expired.get(key));
        found.filter(|row| row.expired())
    }

    /// The row with the same `cache_key` values as `body`.
    pub fn find_compound(&self, body: &Object) -> Option<&Arc<Row>> {
        let found = self
            .compound
            .get(compound_key(self.schema, body)?.as_str())?;
        Some(&found.row).filter(|row| !row.expired())
    }

    /// The row of a parent with this text in a field, if the two are the `cache_key`.
    pub fn find_child(&self, scope: ParentScope, field: &str, value: &str) -> Option<&Arc<Row>> {
        if *self.schema.cache_key != [scope.field, field] {
            return None;
        }
        self.find_compound(&Object::from_iter([
            (scope.field.to_owned(), json!({"id": scope.parent})),
            (field.to_owned(), value.into()),
        ]))
    }

    /// The rows that have the unique values of a body, including expired ones.
    pub fn holders(&self, body: &Object) -> Vec<Arc<Row>> {
        let alone = self
            .unique
            .iter()
            .filter_map(|(field, index)| index.get(body.get(*field).and_then(text)?.as_str()));
        let together = compound_key(self.schema, body)
            .and_then(|key| self.compound.get(key.as_str()))
            .map(|found| &found.row);
        alone.chain(together).cloned().collect()
    }

    /// The rows of a parent, starting at an ID and sorted by ID.
    pub fn children(
        &self,
        field: &str,
        parent: Uuid,
        from: Uuid,
    ) -> impl Iterator<Item = &Arc<Row>> {
        self.children_including_expired(field, parent, from)
            .filter(|row| !row.expired())
    }

    /// The same, including expired rows.
    pub fn children_including_expired(
        &self,
        field: &str,
        parent: Uuid,
        from: Uuid,
    ) -> impl Iterator<Item = &Arc<Row>> {
        // most rows have no children, and most indexes are empty
        let index = self
            .foreign
            .iter()
            .find(|(name, index)| *name == field && !index.is_empty());
        let rows = index.map(|(_, index)| index.starting_at(parent, from));
        rows.into_iter().flatten()
    }

    /// Rows starting at an ID, sorted by ID.
    pub fn from(&self, from: Uuid) -> impl Iterator<Item = &Arc<Row>> {
        self.rows.starting_at((), from).filter(|row| !row.expired())
    }

    /// IDs of the rows with a tag, starting at `from`.
    pub fn with_tag(&self, tag: &Arc<str>, from: Uuid) -> impl Iterator<Item = Uuid> {
        let bounds = (
            Bound::Included((tag.clone(), from)),
            Bound::Included((tag.clone(), Uuid::max())),
        );
        self.tags.range(bounds).map(|(_, id)| *id)
    }

    /// IDs of the rows that have expired at `now`.
    pub fn expired_at(&self, now: u64) -> impl Iterator<Item = Uuid> {
        self.ends.range(..=(now, Uuid::max())).map(|(_, id)| *id)
    }

    /// Inserts a row, or replaces the one with the same ID.
    pub fn insert(&mut self, row: Arc<Row>) {
        self.remove(&row.id);
        let fields = IndexedFields::of(&row);
        for (field, index) in &mut self.unique {
            if let Some((key, position)) = fields.index_key(field) {
                index.insert(&*key, row.clone(), position);
            }
        }
        if let Some(key) = fields.compound_key(self.schema) {
            self.compound.insert(
                &*key,
                Compound {
                    key: Arc::from(&*key),
                    row: row.clone(),
                },
            );
        }
        for (field, index) in &mut self.foreign {
            if let Some(parent) = fields.parent(field) {
                index.insert(parent, row.clone());
            }
        }
        for tag in fields.tags() {
            let tag = self.known_tag(tag);
            self.tags.insert((tag, row.id));
        }
        if let Some(end) = row.expires() {
            self.ends.insert((end, row.id));
        }
        self.by_id
            .insert(&row.id, row.clone(), ValuePosition::default());
        self.rows.insert((), row);
    }

    /// The text of a tag, shared by all rows that have it.
    fn known_tag(&self, tag: String) -> Arc<str> {
        let first = (Arc::from(tag), Uuid::nil());
        let known = self
            .tags
            .get_next(&first)
            .filter(|(known, _)| *known == first.0)
            .map(|(known, _)| Arc::clone(known));
        known.unwrap_or(first.0)
    }

    /// Checks that indexes have as many entries as the rows have values. Expired rows may have lost
    /// a value to another row.
    pub fn check_sizes(&self) {
        if self.rows.values().any(|row| row.expired()) {
            return;
        }
        assert_eq!(
            self.by_id.count(),
            self.rows.len(),
            "{} by id",
            self.schema.name
        );
        let bodies: Vec<Object> = self.rows.values().map(|row| row.object()).collect();
        for (field, index) in &self.unique {
            let values = bodies.iter().filter_map(|body| text(body.get(*field)?));
            assert_eq!(
                index.count(),
                values.count(),
                "{} by {field}",
                self.schema.name
            );
        }
        for (field, index) in &self.foreign {
            let parents = bodies.iter().filter_map(|body| parent(body, field));
            assert_eq!(
                index.len(),
                parents.count(),
                "{} by {field}",
                self.schema.name
            );
        }
        let keys = bodies
            .iter()
            .filter_map(|body| compound_key(self.schema, body));
        assert_eq!(
            self.compound.len(),
            keys.count(),
            "{} by compound key",
            self.schema.name
        );
    }

    pub fn remove(&mut self, id: &Uuid) -> Option<Arc<Row>> {
        let row = self.by_id.remove(id)?;
        self.rows.remove((), *id);
        let fields = IndexedFields::of(&row);
        // another row may have taken the value in the same change
        for (field, index) in &mut self.unique {
            if let Some((key, _)) = fields.index_key(field)
                && index.get(&*key).is_some_and(|held| held.id == *id)
            {
                index.remove(&*key);
            }
        }
        if let Some(key) = fields.compound_key(self.schema)
            && self
                .compound
                .get(&*key)
                .is_some_and(|found| found.row.id == *id)
        {
            self.compound.remove(&*key);
        }
        for (field, index) in &mut self.foreign {
            if let Some(parent) = fields.parent(field) {
                index.remove(parent, *id);
            }
        }
        for tag in fields.tags() {
            self.tags.remove(&(tag.into(), *id));
        }
        if let Some(end) = row.expires() {
            self.ends.remove(&(end, *id));
        }
        drop(fields);
        self.expired.note_deleted(&row);
        Some(row)
    }
}

/// The unique values of a row: the field, or `cache_key` for several fields, and the value.
pub fn unique_values(schema: &EntitySchema, body: &Object) -> Vec<(&'static str, String)> {
    let alone = (schema.cache_key.len() == 1).then(|| schema.cache_key[0]);
    let fields = schema
        .record
        .fields
        .iter()
        .filter(|field| field.unique || Some(field.name) == alone);
    let mut values: Vec<_> = fields
        .filter_map(|field| Some((field.name, body.get(field.name).and_then(text)?)))
        .collect();
    values.extend(compound_key(schema, body).map(|key| ("cache_key", key)));
    values
}

/// The rows referenced by a row's foreign keys: entity and ID.
pub fn parents(schema: &EntitySchema, body: &Object) -> Vec<(&'static str, Uuid)> {
    schema
        .record
        .foreign_keys()
        .filter_map(|(field, to)| Some((to, parent(body, field.name)?)))
        .collect()
}

/// A value as an index key; `None` for null.
pub(super) fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

/// The values of `cache_key` as one text, including nulls; `None` if it has less than two fields.
pub(super) fn compound_key(schema: &EntitySchema, body: &Object) -> Option<String> {
    if schema.cache_key.len() < 2 {
        return None;
    }
    let values: Vec<String> = schema
        .cache_key
        .iter()
        .map(|field| {
            body.get(*field)
                .map_or_else(|| "null".to_owned(), Value::to_string)
        })
        .collect();
    Some(values.join(","))
}

/// The ID in a foreign key.
pub(super) fn parent(body: &Object, field: &str) -> Option<Uuid> {
    body.get(field)?.get("id")?.as_str()?.parse().ok()
}

/// The tags of a row.
pub(super) fn tags(body: &Object) -> impl Iterator<Item = &str> {
    body.get("tags")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}
