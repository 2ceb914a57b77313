//! Compares two configurations by field. The order of rows, fields and sets doesn't matter.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use schema::{Field, FieldKind, Object, RecordSchema, ValidationContext, Value, validate};
use troop_catalog::row::DeclaredExpiry;
use troop_catalog::{Catalog, Row, is_access_control, row};
use troop_plugin::entities::ENTITIES;

use crate::secrets;

/// By how many seconds a `ttl` must be longer than a row's lifetime to differ. The node's clock,
/// which has set `created_at`, may differ from that of this machine.
pub(crate) const TTL_TOLERANCE: u64 = 30;

/// The tag that Troop's and Kong's plugin `acme` give to their certificates.
const ACME_TAG: &str = "managed-by-acme";

/// A row that differs.
pub enum RowDifference {
    Created(Arc<Row>),
    Updated {
        before: Arc<Row>,
        after: Arc<Row>,
        fields: Vec<FieldDifference>,
    },
    Deleted(Arc<Row>),
}

/// A field that differs.
#[derive(Debug, PartialEq)]
pub struct FieldDifference {
    /// `config.minute`
    pub path: String,
    pub before: Value,
    pub after: Value,
}

impl RowDifference {
    /// The row, preceded by its old version if it is updated.
    pub fn versions(&self) -> impl Iterator<Item = &Arc<Row>> {
        let before = match self {
            Self::Updated { before, .. } => Some(before),
            Self::Created(_) | Self::Deleted(_) => None,
        };
        before.into_iter().chain([self.row()])
    }

    /// The row after the change, or the deleted one.
    pub fn row(&self) -> &Arc<Row> {
        match self {
            Self::Created(row) | Self::Deleted(row) | Self::Updated { after: row, .. } => row,
        }
    }
}

/// Which entities of a configuration belong to a file.
#[derive(Clone, Copy)]
pub struct Ownership<'a> {
    /// All tags that they must have. Empty for the whole configuration.
    pub tags: &'a [String],
}

impl Ownership<'_> {
    /// Whether a row belongs to the file. Users of the Admin API never do, and neither does what
    /// plugins create, such as tokens and the certificates of `acme`.
    pub fn includes(self, row: &Row, catalog: &Catalog) -> bool {
        self.selects(row, catalog) && !is_from_acme(row, catalog)
    }

    /// Whether the file may create and change a row, because the row has the file's tags.
    fn selects(self, row: &Row, catalog: &Catalog) -> bool {
        if !row.schema.is_configuration() || is_access_control(row.schema) {
            return false;
        }
        if self.tags.is_empty() {
            return true;
        }
        let body = tagged_row(row, catalog)
            .map(Row::indexed)
            .unwrap_or_default();
        let tags = body.get("tags").and_then(Value::as_array);
        tags.is_some_and(|tags| {
            self.tags
                .iter()
                .all(|tag| tags.iter().any(|own| own == tag))
        })
    }
}

/// Whether a row is a certificate that the plugin `acme` has obtained, or the SNI of one.
pub fn is_from_acme(row: &Row, catalog: &Catalog) -> bool {
    match row.schema.name {
        "certificates" => {
            let fields = row.indexed();
            let tags = fields.get("tags").and_then(Value::as_array);
            tags.is_some_and(|tags| tags.iter().any(|tag| tag == ACME_TAG))
        }
        "snis" => row.parents().iter().any(|(entity, id)| {
            let certificate = catalog.get(entity, id);
            certificate.is_some_and(|certificate| is_from_acme(certificate, catalog))
        }),
        _ => false,
    }
}

/// The row whose tags say to which file a row belongs: that of the consumer or service for entities
/// without tags. `None` if there is none.
fn tagged_row<'a>(row: &'a Row, catalog: &'a Catalog) -> Option<&'a Row> {
    let parent = match row.schema.name {
        // the Admin API doesn't accept their tags
        "consumer_group_consumers" => Some("consumers"),
        _ if row.schema.record.get("tags").is_some() => return Some(row),
        _ => None,
    };
    let body = row.object();
    let mut keys = row.schema.record.foreign_keys();
    keys.find_map(|(field, to)| {
        let id = body.get(field.name)?.get("id")?.as_str()?.parse().ok()?;
        let is_parent = parent.is_none_or(|parent| parent == to);
        catalog.get(to, &id).filter(|_| is_parent).map(|row| &**row)
    })
}

/// What must change so that the owned part of `present` becomes `desired`: parents are created
/// before and deleted after the rows that refer to them.
pub fn differences(
    present: &Catalog,
    desired: &[Arc<Row>],
    owned: Ownership<'_>,
    context: &ValidationContext,
) -> Vec<RowDifference> {
    let mut found = Vec::new();
    let mut wanted = HashSet::new();
    for row in desired {
        wanted.insert((row.schema.name, row.id));
        let Some(before) = present.get(row.schema.name, &row.id) else {
            found.push(RowDifference::Created(Arc::clone(row)));
            continue;
        };
        let fields = changed_fields(before, row, context);
        if !fields.is_empty() {
            found.push(RowDifference::Updated {
                before: Arc::clone(before),
                after: Arc::clone(row),
                fields,
            });
        }
    }
    for entity in ENTITIES.iter().rev() {
        let rows = present
            .rows(entity.name)
            .filter(|row| !wanted.contains(&(entity.name, row.id)) && owned.includes(row, present));
        found.extend(rows.cloned().map(RowDifference::Deleted));
    }
    found
}

/// Removes the differences that only exist because secrets of the present rows are hidden.
pub fn ignore_hidden_secrets(found: &mut Vec<RowDifference>, context: &ValidationContext) {
    let without_secrets = |row: &Row| {
        let body = secrets::hidden(row.schema, &row.object(), context);
        Row::new(row.schema, row.id, &body).expiring(row.expires())
    };
    found.retain_mut(|difference| match difference {
        RowDifference::Updated {
            before,
            after,
            fields,
        } if secrets::may_have_placeholder(before) => {
            *fields = changed_fields(&without_secrets(before), &without_secrets(after), context);
            !fields.is_empty()
        }
        _ => true,
    });
}

/// The rows of somebody else that would be changed: those that exist, but without the tags.
pub fn taken_over<'a>(
    present: &Catalog,
    found: &'a [RowDifference],
    owned: Ownership<'_>,
) -> Vec<&'a Arc<Row>> {
    let changed = found.iter().filter_map(|difference| match difference {
        RowDifference::Updated { before, .. } => Some(before),
        _ => None,
    });
    changed
        .filter(|row| tagged_row(row, present).is_some() && !owned.selects(row, present))
        .collect()
}

/// The new rows that would belong to another file: those without tags whose parent is there.
pub fn not_owned_afterwards<'a>(
    present: &Catalog,
    found: &'a [RowDifference],
    desired: &[Arc<Row>],
    owned: Ownership<'_>,
) -> Vec<&'a Arc<Row>> {
    if owned.tags.is_empty() {
        return Vec::new();
    }
    let desired = Catalog::of(desired.iter().cloned());
    let created = found.iter().filter_map(|difference| match difference {
        RowDifference::Created(row) => Some(row),
        _ => None,
    });
    created
        .filter(|row| tagged_row(row, present).is_some() && !owned.selects(row, &desired))
        .collect()
}

/// The rows of somebody else that refer to a deleted row, and would be deleted with it.
pub fn taken_along<'a>(
    present: &'a Catalog,
    found: &[RowDifference],
    owned: Ownership<'_>,
) -> Vec<&'a Arc<Row>> {
    let (anybody, mut seen) = (Ownership { tags: &[] }, HashSet::new());
    let mut others = Vec::new();
    for difference in found {
        if let RowDifference::Deleted(deleted) = difference {
            let referring = present.referring_to(deleted.schema, deleted.id);
            others.extend(referring.filter(|row| {
                anybody.includes(row, present)
                    && !owned.includes(row, present)
                    && !row.expired()
                    && seen.insert((row.schema.name, row.id))
            }));
        }
    }
    others
}

/// The rows that would be deleted although desired rows refer to them.
pub fn still_referenced<'a>(found: &'a [RowDifference], desired: &[Arc<Row>]) -> Vec<&'a Arc<Row>> {
    let parents = desired.iter().flat_map(|row| row.parents());
    let referenced = LazyCell::new(|| parents.collect::<HashSet<_>>());
    let deleted = found.iter().filter_map(|difference| match difference {
        RowDifference::Deleted(row) => Some(row),
        _ => None,
    });
    deleted
        .filter(|row| referenced.contains(&(row.schema.name, row.id)))
        .collect()
}

/// Whether `after` has another `ttl` than `before` was given. That a part of it has passed is no
/// difference, or else each sync would renew it.
fn has_other_ttl(before: &Row, after: &Row) -> bool {
    let (Some(end), Some(wanted)) = (before.expires(), after.expires()) else {
        return before.expires() != after.expires();
    };
    if after.declared_expiry() == Some(DeclaredExpiry::Time) {
        // The node only reports the remaining seconds, so its time isn't known exactly.
        return wanted.abs_diff(end) / 1000 > TTL_TOLERANCE;
    }

    let created = before.object().get("created_at").and_then(Value::as_u64);
    let age = created.map_or(0, |created| (row::now() / 1000).saturating_sub(created));
    wanted < end || (wanted - end) / 1000 > age + TTL_TOLERANCE
}

fn changed_fields(before: &Row, after: &Row, context: &ValidationContext) -> Vec<FieldDifference> {
    let (old, new) = (before.object(), after.object());
    let subschema = validate::find_subschema(after.schema, &new, context);
    let config = subschema.ok().flatten().and_then(|found| found.config);
    let mut found = Vec::new();
    compare(after.schema.record, config, "", &old, &new, &mut found);
    if has_other_ttl(before, after) {
        found.push(FieldDifference {
            path: "ttl".to_owned(),
            before: before.ttl().into(),
            after: after.ttl().into(),
        });
    }
    found
}

fn compare(
    record: &RecordSchema,
    config: Option<&RecordSchema>,
    within: &str,
    before: &Object,
    after: &Object,
    found: &mut Vec<FieldDifference>,
) {
    for field in &record.fields {
        if field.transient || field.timestamp || within.is_empty() && field.name == "id" {
            continue;
        }
        let new = after.get(field.name).unwrap_or(&Value::Null);
        if before.get(field.name) == Some(new) {
            continue;
        }
        let path = format!("{within}{}", field.name);
        let Some(old) = before.get(field.name) else {
            // a node of another version may not have the field
            if !new.is_null() && field.default.as_ref() != Some(new) && !field.extension {
                found.push(FieldDifference {
                    path,
                    before: Value::Null,
                    after: new.clone(),
                });
            }
            continue;
        };
        let inside = match &field.kind {
            FieldKind::Record(inside) => Some(*inside),
            FieldKind::Subschema => config,
            _ => None,
        };
        match (inside, old, new) {
            (Some(inside), Value::Object(old), Value::Object(new)) => {
                compare(inside, None, &format!("{path}."), old, new, found);
            }
            _ if same(field, old, new) => {}
            _ => found.push(FieldDifference {
                path,
                before: old.clone(),
                after: new.clone(),
            }),
        }
    }
}

fn same(field: &Field, before: &Value, after: &Value) -> bool {
    match (&field.kind, before, after) {
        (FieldKind::Set(_), Value::Array(before), Value::Array(after)) => {
            // sets can have 100,000 elements
            let mut counts: HashMap<String, i64> = HashMap::new();
            for item in before {
                *counts.entry(item.to_string()).or_default() += 1;
            }
            for item in after {
                *counts.entry(item.to_string()).or_default() -= 1;
            }
            counts.values().all(|count| *count == 0)
        }
        (_, Value::Array(tags), Value::Null) | (_, Value::Null, Value::Array(tags)) => {
            field.name == "tags" && tags.is_empty()
        }
        // Lua can't tell an empty list from an empty map
        (_, Value::Array(list), Value::Object(map))
        | (_, Value::Object(map), Value::Array(list)) => list.is_empty() && map.is_empty(),
        (_, Value::Number(before), Value::Number(after)) => before.as_f64() == after.as_f64(),
        _ => before == after,
    }
}

#[cfg(test)]
mod tests {
    use schema::json;
    use troop_plugin::registry::plugin;

    use super::*;
    use crate::{load_onto, parse};

    /// The differences between two documents, as `+ name`, `- name` and `~ name field`.
    fn changes(before: Value, after: Value, tags: &[&str]) -> Vec<String> {
        let find = |_: &str, name: &str| Some(plugin(name)?.subschema());
        let context = ValidationContext {
            find_subschema: &find,
            ..ValidationContext::bare()
        };
        let before = parse(&before.to_string(), &context).expect("a document");
        let present = Catalog::of(before.rows);
        let after = load_onto(after, None, &present, Default::default(), &context);
        let after = after.unwrap_or_else(|error| panic!("{}", error.listing()));
        let tags: Vec<String> = tags.iter().map(ToString::to_string).collect();
        let owned = Ownership { tags: &tags };
        let found = differences(&present, &after.rows, owned, &context);
        let mut texts: Vec<String> = found
            .iter()
            .map(|difference| {
                let row = difference.row().object();
                let name = ["name", "username", "key"]
                    .iter()
                    .find_map(|f| row.get(*f)?.as_str());
                let name = name.unwrap_or_default();
                match difference {
                    RowDifference::Created(_) => format!("+ {name}"),
                    RowDifference::Deleted(_) => format!("- {name}"),
                    RowDifference::Updated { fields, .. } => {
                        let paths = fields.iter().map(|field| field.path.as_str());
                        format!("~ {name} {}", paths.collect::<Vec<_>>().join(" "))
                    }
                }
            })
            .collect();
        texts.sort();
        texts
    }

    fn document(services: Value) -> Value {
        json!({"_format_version": "3.0", "services": services})
    }

    #[test]
    fn only_what_differs_is_listed() {
        let before = document(json!([
            {"name": "a", "host": "a.test", "tags": ["x", "y"],
                "routes": [{"name": "r", "paths": ["/a"], "methods": ["GET", "POST"]}],
                "plugins": [{"name": "rate-limiting", "config": {"minute": 5}}]},
            {"name": "b", "host": "b.test"},
        ]));
        assert_eq!(changes(before.clone(), before.clone(), &[]), [""; 0]);
        let after = document(json!([
            {"name": "a", "host": "a.test", "tags": ["y", "x"],
                "routes": [{"name": "r", "paths": ["/a"], "methods": ["POST", "GET"]}],
                "plugins": [{"name": "rate-limiting", "config": {"minute": 6}}]},
            {"name": "c", "host": "c.test"},
        ]));
        assert_eq!(
            changes(before, after, &[]),
            ["+ c", "- b", "~ rate-limiting config.minute"]
        );
    }

    /// Otherwise each sync would replace them.
    #[test]
    fn entities_without_a_name_and_generated_values_stay() {
        let before = json!({"_format_version": "3.0",
            "services": [{"host": "a.test", "routes": [{"paths": ["/a"]}]}],
            "consumers": [{"username": "anna", "jwt_secrets": [{"key": "k"}],
                "basicauth_credentials": [{"username": "anna", "password": "secret"}],
                "keyauth_enc_credentials": [{"key": "secret"}],
                "oauth2_credentials": [{"name": "app", "client_id": "app",
                    "client_secret": "secret", "hash_secret": true}]}],
            "upstreams": [{"name": "u", "targets": [{"target": "10.0.0.1"}]}],
        });
        assert_eq!(changes(before.clone(), before, &[]), [""; 0]);
    }

    #[test]
    fn a_route_without_a_name_gets_the_row_that_matches_exactly() {
        let with = |routes: Value| json!({"_format_version": "3.0", "routes": routes});
        let all = json!({"paths": ["/a"], "plugins": [{"name": "cors"}]});
        let post = json!({"paths": ["/a"], "methods": ["POST"]});
        let both = with(json!([all, post]));
        assert_eq!(changes(both.clone(), both.clone(), &[]), [""; 0]);
        assert_eq!(changes(with(json!([post])), both, &[]), ["+ ", "+ cors"]);
    }

    #[test]
    fn a_new_consumer_does_not_get_the_generated_key_of_another() {
        let with = |name: &str, key: Value| {
            json!({"_format_version": "3.0",
                "consumers": [{"username": name, "keyauth_credentials": [key]}]})
        };
        let before = with("anna", json!({"key": "secret"}));
        let found = changes(before, with("bob", json!({})), &[]);
        assert!(found.contains(&"- secret".to_owned()), "{found:?}");
        let named = json!({"_format_version": "3.0", "consumers": [{"username": "bob"}],
            "keyauth_credentials": [{"consumer": "bob"}]});
        let found = changes(with("anna", json!({"key": "secret"})), named, &[]);
        assert!(found.contains(&"- secret".to_owned()), "{found:?}");
    }

    /// Consumers with these credentials.
    fn with_credentials(credentials: &str, bob: &[&str], anna: &[&str]) -> Value {
        let [bob, anna] = [bob, anna].map(|keys| {
            let keys = keys.iter().map(|key| json!({"key": key}));
            keys.collect::<Vec<_>>()
        });
        json!({"_format_version": "3.0", "consumers": [
            {"username": "bob", credentials: bob}, {"username": "anna", credentials: anna}]})
    }

    #[test]
    fn credentials_can_be_rotated_and_moved() {
        for credentials in ["keyauth_credentials", "jwt_secrets"] {
            let before = with_credentials(credentials, &["old"], &[]);
            let rotated = with_credentials(credentials, &["new", "old"], &[]);
            assert_eq!(changes(before.clone(), rotated, &[]), ["+ new"]);
            let moved = with_credentials(credentials, &["new"], &["old"]);
            assert_eq!(changes(before, moved, &[]), ["+ new", "~ old consumer"]);
        }
    }

    #[test]
    fn a_row_is_only_one_entity_of_a_document() {
        let before = json!({"_format_version": "3.0",
            "consumers": [{"username": "anna", "custom_id": "1"}]});
        let after = json!({"_format_version": "3.0", "consumers": [
            {"username": "bob", "custom_id": "1"}, {"username": "anna", "custom_id": "2"}]});
        assert_eq!(changes(before, after, &[]), ["+ bob", "~ anna custom_id"]);
    }

    #[test]
    fn consumers_can_swap_their_custom_ids() {
        let with = |anna: &str, bob: &str| {
            json!({"_format_version": "3.0", "consumers": [
                {"username": "anna", "custom_id": anna}, {"username": "bob", "custom_id": bob}]})
        };
        let found = changes(with("1", "2"), with("2", "1"), &[]);
        assert_eq!(found, ["~ anna custom_id", "~ bob custom_id"]);
    }

    #[test]
    fn an_empty_value_keeps_a_key() {
        let with = |key: Value| {
            json!({"_format_version": "3.0",
                "consumers": [{"username": "anna", "keyauth_credentials": [{"key": key}]}]})
        };
        assert_eq!(
            changes(with("real".into()), with(Value::Null), &[]),
            [""; 0]
        );
    }

    #[test]
    fn a_changed_application_keeps_its_generated_secret() {
        let with = |uri: &str| {
            json!({"_format_version": "3.0", "consumers": [{"username": "anna",
                "oauth2_credentials": [{"name": "app", "redirect_uris": [uri]}]}]})
        };
        let found = changes(with("https://a.test/"), with("https://b.test/"), &[]);
        assert_eq!(found, ["~ app redirect_uris"]);
    }

    #[test]
    fn entities_without_tags_belong_to_the_file_of_their_parent() {
        let mut before = document(json!([
            {"name": "a", "host": "a.test", "tags": ["shop"],
                "degraphql_routes": [{"uri": "/a", "query": "{ a }"}]},
            {"name": "b", "host": "b.test",
                "degraphql_routes": [{"uri": "/b", "query": "{ b }"}]},
        ]));
        before["consumer_groups"] = json!([{"name": "gold", "tags": ["shop"]}]);
        before["consumers"] = json!([{"username": "anna", "tags": ["shop"],
            "consumer_group_consumers": [{"consumer_group": "gold"}]}]);
        let mut after = before.clone();
        after["services"].as_array_mut().expect("a list").pop();
        assert_eq!(changes(before.clone(), after.clone(), &["shop"]), [""; 0]);
        after["services"][0]["degraphql_routes"] = json!([]);
        assert_eq!(changes(before, after, &["shop"]), ["- "]);
    }

    #[test]
    fn only_entities_with_the_tags_are_deleted() {
        let before = document(json!([
            {"name": "a", "host": "a.test", "tags": ["shop"]},
            {"name": "b", "host": "b.test", "tags": ["other"]},
            {"name": "c", "host": "c.test"},
        ]));
        assert_eq!(changes(before, document(json!([])), &["shop"]), ["- a"]);
    }

    #[test]
    fn documents_can_refer_to_entities_outside() {
        let before = json!({"_format_version": "3.0", "consumers": [{"username": "anna"}]});
        let after = json!({"_format_version": "3.0",
            "plugins": [{"name": "cors", "tags": ["t"]},
                {"name": "rate-limiting", "consumer": "anna", "config": {"minute": 1}}]});
        assert_eq!(
            changes(before, after, &["t"]),
            ["+ cors", "+ rate-limiting"]
        );
    }
}
