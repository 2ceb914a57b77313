//! Lists what Troop has changed since the takeover, in a form that Kong can apply. Kong's import
//! can't delete, and its Admin API would hash passwords again, so the list needs both.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use schema::{EntitySchema, FieldKind, Object, RecordSchema, Value};
use serde::Serialize;
use troop_catalog::{Catalog, Row, Schemas, grants_access, is_access_control};
use troop_declarative::input;
use troop_declarative::match_existing::label;
use troop_model::WORKSPACE;
use troop_plugin::entities::{ENTITIES, built_in_config};
use troop_settings::Settings;
use troop_settings::value::Database;
use troop_store::load;
use troop_store::postgres::PostgresStore;
use troop_store::postgres::kong::{KongSnapshot, KongTable, MEMBERSHIPS, RowSelection};
use troop_store::postgres::takeover::{TakeoverConnection, TakeoverState};
use uuid::Uuid;

use super::blockers::is_blocker;
use super::incoming::RowConverter;
use super::{TakeoverError, schemas_of};

/// The differences between Troop's configuration and Kong's tables.
pub struct ChangesForKong {
    /// Revocations come first. Deletions are in an order in which Kong can make them.
    pub changes: Vec<ChangeForKong>,
    /// A declarative configuration with the new and changed entities, and with those that they
    /// refer to. It contains secrets.
    pub document: Object,
}

/// An entity that differs. None of this is secret.
#[derive(Serialize)]
pub struct ChangeForKong {
    pub action: ChangeAction,
    pub entity: &'static str,
    pub id: Uuid,
    /// What people call the entity.
    pub label: String,
    /// Whether Kong would accept a credential, token or group that Troop no longer does.
    pub revocation: bool,
    #[serde(flatten)]
    pub remedy: Remedy,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeAction {
    Deleted,
    Changed,
    Created,
}

/// How a change gets into Kong.
#[derive(Serialize)]
#[serde(tag = "apply", rename_all = "snake_case")]
pub enum Remedy {
    /// A request with the method `DELETE` to Kong's Admin API.
    Delete {
        path: String,
    },
    /// A statement for an entity that has no endpoint.
    Sql {
        statement: String,
    },
    /// The import of [`ChangesForKong::document`].
    Import,
    Impossible {
        reason: String,
    },
}

type RowKey = (&'static str, Uuid);

/// The comparison, while it is made.
struct Listing<'a> {
    catalog: &'a Catalog,
    schemas: &'a Schemas,
    changes: Vec<ChangeForKong>,
    /// Kong's rows as it has stored them, without the defaults that only Troop has.
    of_kong: HashMap<RowKey, Arc<Row>>,
    deleted: Vec<(Arc<Row>, String)>,
    /// What the document contains.
    imported: BTreeMap<RowKey, Row>,
}

/// A warning if Kong would accept credentials that were revoked in Troop since the takeover.
pub fn revocation_warning(settings: &Settings) -> Option<String> {
    if settings.database != Database::Postgres {
        return None;
    }

    // Other checks report why a database can't be read.
    let store = Arc::new(crate::database::connect(settings, None).ok()?);
    let changes = changes(&store, settings).ok()?.changes;
    let count = changes.iter().filter(|change| change.revocation).count();
    (count > 0).then(|| {
        format!(
            "Kong's tables lack revocations that were made in Troop ({count}), so Kong would \
             accept these credentials; see `troop changes-for-kong`, or if Kong is gone for good, \
             rename its table schema_meta"
        )
    })
}

/// Compares Troop's configuration with Kong's tables. Changes nothing.
pub fn changes(
    store: &Arc<PostgresStore>,
    settings: &Settings,
) -> Result<ChangesForKong, TakeoverError> {
    let TakeoverState::Done(marker) = TakeoverConnection::open(store)?.state()? else {
        return Err(TakeoverError::NotTakenOver);
    };
    let mut kong = KongSnapshot::open(store, WORKSPACE)?;
    if kong.workspace() != marker.workspace {
        return Err(TakeoverError::OtherInstallation);
    }

    // In the other order, a row that a node takes over in between would seem to be deleted here.
    let (catalog, schemas) = (load(&**store)?, schemas_of(settings));
    let mut listing = Listing {
        catalog: &catalog,
        schemas: &schemas,
        changes: Vec::new(),
        of_kong: HashMap::new(),
        deleted: Vec::new(),
        imported: BTreeMap::new(),
    };

    let tables = kong.entity_tables();
    for entity in ENTITIES.iter().filter(|entity| !is_access_control(entity)) {
        let table = tables.iter().find(|(of, _)| of.name == entity.name);
        let table = table.map(|(_, table)| table);
        let mut known = HashSet::new();
        if let Some(table) = table {
            known = listing.compare(&mut kong, entity, table)?;
        }

        // Codes and sessions are short-lived, and Kong can't import them.
        let new = catalog.rows(entity.name);
        for row in new.filter(|row| entity.exported && !known.contains(&row.id)) {
            if !is_blocker(row) {
                listing.add_created(row, table);
            }
        }
    }
    listing.add_deletions();

    let document = listing.document(kong.format_version());
    let mut changes = listing.changes;
    changes.sort_by_key(|change| (!change.revocation, change.action));
    Ok(ChangesForKong { changes, document })
}

impl Listing<'_> {
    /// Finds the rows of a table that Troop has changed or deleted. Returns the IDs of those that
    /// Kong has, or has deleted itself.
    fn compare(
        &mut self,
        kong: &mut KongSnapshot<'_>,
        entity: &'static EntitySchema,
        table: &KongTable,
    ) -> Result<HashSet<Uuid>, TakeoverError> {
        let gone = kong.gone_rows(table)?.into_iter();
        let mut known = HashSet::from_iter(gone.filter(|row| !row.has_expired).map(|row| row.id));

        let (catalog, schemas) = (self.catalog, self.schemas);
        let converter = RowConverter::new(kong, schemas);
        kong.rows(table, RowSelection::AllWithRecords, &mut |row| {
            let id = row.id;
            let fields = converter.fields(entity, id, row.content.fields.clone());
            let stored = Arc::new(Row::new(entity, id, &fields).expiring(row.content.expires));
            known.insert(id);
            self.of_kong.insert((entity.name, id), Arc::clone(&stored));

            let incoming = converter.convert(entity, row);
            match catalog.get(entity.name, &id) {
                _ if incoming.recorded.is_none() => {}
                None => self.deleted.push((stored, table.name.clone())),
                Some(present) if incoming.is_valid => {
                    // What Kong has changed since the last comparison isn't a change of Troop.
                    let own = incoming.applied_to(present, schemas);
                    let of_kong = incoming.row.in_place_of(present);
                    self.add_changed(&own, &of_kong, &stored, table);
                }
                Some(_) => {}
            }
        })?;
        Ok(known)
    }

    /// Adds a row if it differs from Kong's. `completed` is `stored` with Troop's defaults.
    fn add_changed(&mut self, own: &Row, completed: &Row, stored: &Row, table: &KongTable) {
        let (before, mut fields) = (completed.object(), stored.object());
        let mut has_changed = own.expires() != completed.expires();
        for (name, value) in own.object() {
            let old = before.get(&name).unwrap_or(&Value::Null);
            let field = own.schema.record.get(&name);
            if *old == value || field.is_none_or(|field| field.timestamp) {
                continue;
            }
            has_changed = true;

            // An older Kong rejects the options that it doesn't know, even with their defaults.
            match (fields.get_mut(&name), value) {
                (Some(Value::Object(config)), Value::Object(new)) if name == "config" => {
                    let new = new.into_iter();
                    config.extend(new.filter(|(option, value)| old[option] != *value));
                }
                (_, value) => drop(fields.insert(name, value)),
            }
        }
        if has_changed {
            self.add_import(ChangeAction::Changed, own, fields, Some(table));
        }
    }

    fn add_created(&mut self, row: &Row, table: Option<&KongTable>) {
        let mut fields = input(row);
        let config_schema = built_in_config(row.schema, &fields);
        if let (Some(record), Some(Value::Object(config))) =
            (config_schema, fields.get_mut("config"))
        {
            remove_defaults(record, config);
        }
        remove_defaults(row.schema.record, &mut fields);
        fields.remove("updated_at");
        self.add_import(ChangeAction::Created, row, fields, table);
    }

    fn add_import(
        &mut self,
        action: ChangeAction,
        row: &Row,
        mut fields: Object,
        table: Option<&KongTable>,
    ) {
        let entity = row.schema;
        if entity.name == MEMBERSHIPS {
            fields.remove("id");
        }
        let lacks = |table: &KongTable, field: &str| {
            !table.columns.contains_key(field)
                && !table.columns.contains_key(&format!("{field}_id"))
        };

        let reason = match table {
            None => Some(format!("Kong has no table for {}", entity.name)),
            Some(_) if !entity.exported => Some(format!("Kong can't import {}", entity.name)),
            Some(table) => {
                let unknown = fields.keys().find(|field| lacks(table, field));
                unknown.map(|field| format!("Kong's {} have no field {field}", entity.name))
            }
        };
        let remedy = match reason {
            Some(reason) => Remedy::Impossible { reason },
            None => {
                let imported = Row::new(entity, row.id, &fields).expiring(row.expires());
                self.imported.insert((entity.name, row.id), imported);
                Remedy::Import
            }
        };
        self.add(action, row, remedy);
    }

    /// Lists the deleted rows, children before their parents.
    fn add_deletions(&mut self) {
        let deleted = std::mem::take(&mut self.deleted);
        let ids: HashSet<Uuid> = deleted.iter().map(|(row, _)| row.id).collect();
        for (row, table) in deleted.iter().rev() {
            // A plugin goes with its route or service, which would otherwise be open for a moment.
            let goes_with_parent = row.parents().iter().any(|(_, id)| ids.contains(id));
            if row.schema.name != "plugins" || !goes_with_parent {
                self.add(ChangeAction::Deleted, row, deletion(row, table));
            }
        }
    }

    fn add(&mut self, action: ChangeAction, row: &Row, remedy: Remedy) {
        let entity = row.schema;
        let is_secret = grants_access(entity) || entity.issued || !entity.exported;
        self.changes.push(ChangeForKong {
            action,
            entity: entity.name,
            id: row.id,
            label: label(row, self.catalog),
            revocation: match action {
                ChangeAction::Deleted => is_secret || entity.name == "consumers",
                ChangeAction::Changed => is_secret,
                ChangeAction::Created => false,
            },
            remedy,
        });
    }

    /// Kong only imports an entity together with those that it refers to.
    fn document(&self, format: &str) -> Object {
        let mut rows: BTreeMap<RowKey, &Row> = BTreeMap::new();
        let mut needed = Vec::from_iter(self.imported.keys().copied());
        while let Some(key) = needed.pop() {
            let unchanged = self.of_kong.get(&key).map(|row| &**row);
            if let Some(row) = self.imported.get(&key).or(unchanged)
                && rows.insert(key, row).is_none()
            {
                needed.extend(row.parents());
            }
        }

        let mut lists = BTreeMap::<&str, Vec<Value>>::new();
        for ((entity, _), row) in rows {
            lists.entry(entity).or_default().push(item(row, format));
        }
        let mut document = Object::new();
        document.insert("_format_version".to_owned(), format.into());
        document.insert("_transform".to_owned(), false.into());
        for (entity, list) in lists {
            document.insert(entity.to_owned(), list.into());
        }
        document
    }
}

/// A row as Kong's files have it: with foreign keys as IDs, and with its remaining time.
fn item(row: &Row, format: &str) -> Value {
    let mut fields = row.object();
    for (field, _) in row.schema.record.foreign_keys() {
        if let Some(key) = fields.get_mut(field.name) {
            *key = key["id"].clone();
        }
    }
    if let Some(ttl) = row.input_ttl() {
        fields.insert("ttl".to_owned(), ttl.into());
    }

    // Before 3.0, regular expressions have no `~`.
    if format != "3.0"
        && let Some(Value::Array(paths)) = fields.get_mut("paths")
    {
        for path in paths {
            if let Some(pattern) = path.as_str().and_then(|path| path.strip_prefix('~')) {
                *path = Value::from(pattern);
            }
        }
    }
    fields.into()
}

fn deletion(row: &Row, table: &str) -> Remedy {
    let (entity, id) = (row.schema, row.id);
    let parents = row.parents();
    let parent = |name: &str| {
        let found = parents.iter().find(|(entity, _)| *entity == name);
        found.map_or(Uuid::nil(), |(_, id)| *id)
    };

    let path = match entity.name {
        "targets" => format!("/upstreams/{}/targets/{id}", parent("upstreams")),
        MEMBERSHIPS => {
            let (group, consumer) = (parent("consumer_groups"), parent("consumers"));
            format!("/consumer_groups/{group}/consumers/{consumer}")
        }
        _ if entity.admin_api => format!("/{}/{id}", entity.admin_name.unwrap_or(entity.name)),
        _ => {
            let statement = format!("DELETE FROM {table} WHERE id = '{id}';");
            return Remedy::Sql { statement };
        }
    };
    Remedy::Delete { path }
}

/// Leaves only the fields that somebody has set, as an older Kong may not know the others.
fn remove_defaults(record: &RecordSchema, values: &mut Object) {
    values.retain(|name, value| {
        let Some(field) = record.get(name) else {
            return false;
        };
        if *value == field.default.clone().unwrap_or_default() {
            return false;
        }
        match (&field.kind, value) {
            (FieldKind::Record(inner), Value::Object(values)) => {
                remove_defaults(inner, values);
                !values.is_empty()
            }
            _ => true,
        }
    });
}
