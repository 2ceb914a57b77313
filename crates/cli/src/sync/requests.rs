//! The requests that make a node's configuration that of a file.

use std::collections::HashSet;

use schema::{EntityType, Object, Value};
use serde_json::json;
use troop_catalog::{Catalog, Row, unique_values};
use troop_declarative::diff::RowDifference;
use troop_model::{ConsumerGroupConsumer, Target};
use troop_routing::router::RouterFlavor;
use uuid::Uuid;

use super::body;
use super::files::StateFile;
use super::parts::{SyncPosition, ordered};
use super::route_order::{CREATED_AT, sent_time};

/// A request to the Admin API.
pub struct ApplyRequest {
    pub method: &'static str,
    pub path: String,
    /// JSON text, which takes a fraction of the memory of a tree. Empty if there is no body.
    pub body: String,
    /// Whether the body has the hash of a password that isn't known.
    pub has_hash: bool,
}

/// The requests for these differences, each with the position of its difference. A row that loses a
/// unique value to another one is renamed or deleted first.
pub fn requests(
    found: &[RowDifference],
    file: &StateFile,
    present: &Catalog,
    flavor: RouterFlavor,
    in_parts: bool,
) -> Vec<(SyncPosition, ApplyRequest)> {
    // these rows still have their old values
    let mut pending: HashSet<_> = found.iter().map(|found| key(found.row())).collect();
    let (mut deleted, mut requests) = (HashSet::new(), Vec::new());
    let positioned = match in_parts {
        true => ordered(found, present, flavor),
        // a single unit, which is never split
        false => Vec::from_iter(found.iter().map(|each| (SyncPosition::default(), each))),
    };
    for (position, difference) in positioned {
        let mut add = |request| requests.push((position, request));
        let row = difference.row();
        pending.remove(&key(row));
        let is_deleted = deleted.contains(&key(row));
        if matches!(difference, RowDifference::Deleted(_)) {
            if !is_deleted {
                add(ApplyRequest::delete(row));
            }
            continue;
        }
        for holder in present.all_conflicting(row) {
            if !pending.contains(&key(&holder)) {
                continue;
            }
            add(match other_values(&holder, row) {
                Some(values) => ApplyRequest::new("PATCH", element(&holder), Some(values.into())),
                None => {
                    pending.remove(&key(&holder));
                    deleted.insert(key(&holder));
                    ApplyRequest::delete(&holder)
                }
            });
        }
        let is_new = is_deleted || matches!(difference, RowDifference::Created(_));
        add(ApplyRequest::write(difference, is_new, file));
    }
    requests
}

fn key(row: &Row) -> (&'static str, Uuid) {
    (row.schema.name, row.id)
}

/// Temporary values for the unique fields that a row has in common with another one. `None` if only
/// the combination of several fields is unique, such as the plugin and its route.
fn other_values(holder: &Row, row: &Row) -> Option<Object> {
    let wanted = unique_values(row.schema, &row.indexed());
    let mut values = Object::new();
    for value in unique_values(holder.schema, &holder.indexed()) {
        if wanted.contains(&value) {
            let field = holder.schema.record.get(value.0)?;
            // also valid as a host name
            let other = format!("t{}", Uuid::new_v4().simple());
            values.insert(field.name.to_owned(), other.into());
        }
    }
    Some(values)
}

impl ApplyRequest {
    fn new(method: &'static str, path: String, body: Option<Value>) -> Self {
        Self {
            method,
            path,
            body: body.as_ref().map_or_else(String::new, Value::to_string),
            has_hash: false,
        }
    }

    fn write(difference: &RowDifference, is_new: bool, file: &StateFile) -> Self {
        let row = difference.row();
        if row.schema.name == ConsumerGroupConsumer::entity().name {
            let body = json!({"consumer": parent(row, "consumer")});
            return Self::new("POST", collection(row), Some(body));
        }
        let mut body = body(row);
        let mut is_patch = row.schema.name == Target::entity().name;
        for (field, secret) in file.secrets.get(&key(row)).into_iter().flatten() {
            if secret.is_null() {
                // the stored hash stays
                body.remove(field);
                is_patch = true;
            } else {
                body.insert(field.clone(), secret.clone());
            }
        }
        if is_patch && !is_new && row.schema.record.get("tags").is_some() {
            // PATCH keeps what isn't sent
            body.entry("tags").or_insert(Value::Null);
        }
        if let Some(time) = sent_time(difference) {
            body.insert(CREATED_AT.to_owned(), time);
        }

        let has_hash = file.has_hashes && has_hash(row, &body);
        let (method, path) = match is_new {
            true => ("POST", collection(row)),
            false if is_patch => ("PATCH", element(row)),
            false => ("PUT", element(row)),
        };
        Self {
            has_hash,
            ..Self::new(method, path, Some(body.into()))
        }
    }

    fn delete(row: &Row) -> Self {
        Self::new("DELETE", element(row), None)
    }
}

fn collection(row: &Row) -> String {
    if row.schema.name == ConsumerGroupConsumer::entity().name {
        format!(
            "/consumer_groups/{}/consumers",
            parent(row, "consumer_group")
        )
    } else if row.schema.name == Target::entity().name {
        format!("/upstreams/{}/targets", parent(row, "upstream"))
    } else {
        format!("/{}", row.schema.path())
    }
}

fn element(row: &Row) -> String {
    // memberships have no ID in the Admin API
    let id = match row.schema.name == ConsumerGroupConsumer::entity().name {
        true => parent(row, "consumer"),
        false => row.id.to_string(),
    };
    format!("{}/{id}", collection(row))
}

/// The ID in a foreign key.
fn parent(row: &Row, field: &str) -> String {
    let body = row.object();
    let id = body.get(field).and_then(|key| key.get("id")?.as_str());
    id.unwrap_or_default().to_owned()
}

/// Whether a stored row has the hash of a secret. For some entities, this is an option.
fn has_hash(row: &Row, body: &Object) -> bool {
    row.schema.transforms.iter().any(|transform| {
        let mut fields = transform.fields.iter();
        let is_off = fields.any(|field| body.get(*field) == Some(&Value::Bool(false)));
        let mut fields = transform.fields.iter();
        let record = row.schema.record;
        !is_off && fields.any(|name| record.get(name).is_some_and(|field| field.encrypted))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::Arc;

    use troop_catalog::{Change, RowKey, Schemas};
    use troop_declarative::diff::{Ownership, differences};
    use troop_plugin::entities::entity;

    use super::*;

    fn row(name: &str, id: u128, mut fields: Value) -> Arc<Row> {
        let id = Uuid::from_u128(id);
        fields["id"] = id.to_string().into();
        let schema = entity(name).expect("an entity");
        Arc::new(Row::new(schema, id, fields.as_object().expect("an object")))
    }

    /// The methods of the requests that replace `present` by `desired`. They must work one after
    /// the other.
    fn methods(present: &[Arc<Row>], desired: &[Arc<Row>]) -> Vec<&'static str> {
        let whole = methods_of_sync(present, desired, false);
        assert_eq!(methods_of_sync(present, desired, true), whole);
        whole
    }

    fn methods_of_sync(
        present: &[Arc<Row>],
        desired: &[Arc<Row>],
        in_parts: bool,
    ) -> Vec<&'static str> {
        let schemas = Schemas::bare();
        let mut catalog = Catalog::of(present.iter().cloned());
        let owned = Ownership { tags: &[] };
        let found = differences(&catalog, desired, owned, &schemas.context());
        let file = StateFile {
            rows: desired.to_vec(),
            tags: Vec::new(),
            secrets: HashMap::new(),
            has_hashes: false,
            warnings: Vec::new(),
            variables: Default::default(),
        };
        let requests = requests(&found, &file, &catalog, RouterFlavor::default(), in_parts);
        for (_, request) in &requests {
            let (_, path) = request.path.split_once('/').expect("a path");
            let (name, id) = path.split_once('/').unwrap_or((path, ""));
            let entity = entity(name).expect("an entity");
            let key = RowKey::Id(id.parse().unwrap_or_default());
            let input = serde_json::from_str(&request.body).unwrap_or_default();
            let change = match request.method {
                "POST" => Change::Create { entity, input },
                "PUT" => Change::Upsert {
                    entity,
                    key,
                    scope: None,
                    input,
                },
                "PATCH" => Change::Update {
                    entity,
                    key,
                    scope: None,
                    input,
                },
                _ => Change::Delete {
                    entity,
                    key,
                    scope: None,
                },
            };
            let plan = catalog.plan(change, &schemas.context());
            catalog = plan.unwrap_or_else(|error| panic!("{error}")).next;
        }
        for row in desired {
            let (name, fields) = (row.schema.name, row.object());
            let made = catalog.get(name, &row.id).expect("the row").object();
            assert!(
                fields
                    .iter()
                    .all(|(name, value)| made.get(name) == Some(value))
            );
        }
        requests.iter().map(|(_, request)| request.method).collect()
    }

    #[test]
    fn a_row_that_was_created_again_is_replaced_with_its_references() {
        let service = |id| row("services", id, json!({"name": "s", "host": "h.test"}));
        let route = |service| {
            let service = json!({"id": Uuid::from_u128(service)});
            row(
                "routes",
                9,
                json!({"name": "r", "paths": ["/"], "service": service}),
            )
        };
        let made = methods(&[service(1), route(1)], &[service(2), route(2)]);
        assert_eq!(made, ["PATCH", "POST", "PUT", "DELETE"]);
    }

    #[test]
    fn rows_exchange_their_names() {
        let named = |id, name: &str| row("consumers", id, json!({"username": name}));
        let present = [named(1, "a"), named(2, "b")];
        let made = methods(&present, &[named(1, "b"), named(2, "a")]);
        assert_eq!(made, ["PATCH", "PUT", "PUT"]);
    }

    #[test]
    fn a_combination_of_values_is_deleted_first() {
        let consumer = row("consumers", 1, json!({"username": "a"}));
        let owner = json!({"id": Uuid::from_u128(1)});
        let group = |id| row("acls", id, json!({"group": "g", "consumer": owner}));
        let made = methods(&[consumer.clone(), group(2)], &[consumer, group(3)]);
        assert_eq!(made, ["DELETE", "POST"]);
    }
}
