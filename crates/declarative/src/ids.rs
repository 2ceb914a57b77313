//! IDs derived from names, so that the same document always results in the same IDs.

use std::collections::{BTreeMap, HashMap};

use schema::{EntitySchema, FieldKind, Object, Value};
use uuid::{Builder, Uuid};

/// The namespace of derived IDs.
const NAMESPACE: Uuid = Uuid::from_u128(0xfd02801f_0957_4a15_a55a_c8d9606f30b5);

/// Makes derived IDs differ from those that another gateway derives from the same document. Keys in
/// Redis contain IDs, so both would share rate limits and cached responses. The default changes
/// nothing.
#[derive(Clone, Copy, Default)]
pub struct IdSalt {
    bits: u64,
    pub(super) storage: IdStorage,
}

/// Where the IDs of a document are kept, which decides whether some of them can be random.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum IdStorage {
    /// Each node derives them whenever it loads the document.
    #[default]
    None,
    /// Members can be synced without knowing of each other, and should then agree on the IDs.
    Cluster,
    OneStore,
}

impl IdSalt {
    /// The salt of the store with this name. It must be the same for each sync, so that two of them
    /// can't create an entity twice.
    pub fn of(store: &str) -> Self {
        let (_, bits) = Uuid::new_v5(&NAMESPACE, store.as_bytes()).as_u64_pair();
        Self {
            // without the two bits of the UUID's variant
            bits: bits & (u64::MAX >> 2),
            storage: IdStorage::OneStore,
        }
    }

    /// The salt of all members of a cluster. Only a name tells it from other clusters.
    pub fn of_cluster(name: Option<&str>) -> Self {
        Self {
            bits: name.map_or(0, |name| Self::of(name).bits),
            storage: IdStorage::Cluster,
        }
    }

    /// Keeps the first half, as the order of IDs can decide between routes.
    pub(super) fn apply(self, id: Uuid) -> Uuid {
        let (first, second) = id.as_u64_pair();
        Uuid::from_u64_pair(first, second ^ self.bits)
    }

    pub(super) fn remove(self, id: Uuid) -> Uuid {
        self.apply(id)
    }
}

/// Derives the ID of an entity from its unique key, or from the fields that are unique together.
/// `parent` is the foreign key of the entity in which it is nested.
pub fn id_of(entity: &EntitySchema, input: &Object, parent: Option<(&str, Uuid)>) -> Option<Uuid> {
    let name = name_of(entity, input, parent)?;
    let namespace = Uuid::new_v5(&NAMESPACE, entity.name.as_bytes());
    Some(Uuid::new_v5(&namespace, name.as_bytes()))
}

/// Derives an ID for an entity without a name from its content, so that the entity is the same one
/// when the document is loaded again. Ignores secrets, because IDs aren't secret. `others` counts
/// the entities with the same content.
pub fn id_of_content(
    entity: &EntitySchema,
    input: &Object,
    parent: Option<(&str, Uuid)>,
    others: &mut HashMap<Uuid, u64>,
) -> Uuid {
    let public: BTreeMap<&String, &Value> = input
        .iter()
        .filter(|(name, _)| {
            let field = entity.record.get(name);
            field.is_none_or(|field| {
                // such as `client_id`
                let is_name = field.unique && !field.sensitive && !entity.issued;
                (is_name || !field.auto) && !field.encrypted
            })
        })
        .collect();
    let parent = parent.map(|(_, id)| id);
    let content = serde_json::to_string(&(parent, public)).unwrap_or_default();
    let namespace = Uuid::new_v5(&NAMESPACE, entity.name.as_bytes());
    let content = Uuid::new_v5(&namespace, content.as_bytes());
    let count = others.entry(content).or_default();
    *count += 1;
    let id = Uuid::new_v5(&content, &count.to_be_bytes());
    // looks like a random one, as in Kong
    Builder::from_random_bytes(id.into_bytes()).into_uuid()
}

fn name_of(entity: &EntitySchema, input: &Object, parent: Option<(&str, Uuid)>) -> Option<String> {
    let unique = entity
        .endpoint_key
        .and_then(|key| entity.record.get(key))
        .filter(|f| f.unique && !f.auto);
    if let Some(name) = unique
        .and_then(|f| input.get(f.name))
        .and_then(Value::as_str)
    {
        return Some(name.to_owned());
    }
    if entity.cache_key.is_empty() {
        return None;
    }
    let mut parts = vec![entity.name.to_owned(), "*".to_owned()];
    for &name in entity.cache_key {
        let field = entity.record.get(name)?;
        let part = match input.get(name) {
            _ if field.auto => return None,
            _ if parent.is_some_and(|(of, _)| of == name) => parent.map(|(_, id)| id.to_string()),
            Some(Value::String(text)) => Some(text.clone()),
            Some(Value::Object(key)) if matches!(field.kind, FieldKind::Foreign { .. }) => {
                key.get("id").and_then(Value::as_str).map(str::to_owned)
            }
            _ => None,
        };
        match part {
            Some(part) => parts.push(part),
            None if field.required => return None,
            // Kong derives its IDs without this field
            None if field.extension => {}
            None => parts.push(String::new()),
        }
    }
    Some(parts.join(":"))
}

#[cfg(test)]
mod tests {
    use schema::ValidationContext;
    use serde_json::json;
    use troop_catalog::Catalog;
    use troop_plugin::entities::entity;

    use super::*;
    use crate::load_onto;

    fn id(kind: &str, input: Value, parent: Option<(&str, &str)>) -> Option<String> {
        let parent = parent.map(|(field, id)| (field, id.parse().expect("an id")));
        let input = input.as_object().expect("a table").clone();
        id_of(entity(kind).expect("an entity"), &input, parent).map(|id| id.to_string())
    }

    #[test]
    fn vectors() {
        let route = Some(("route", "b81d4b76-57f0-5e15-ab85-b7432c1ac4c0"));
        let bob = Some(("consumer", "def4f7d3-9863-5ad2-8fa9-c949bf26f55e"));
        let upstream = Some(("upstream", "94822e5b-5e9b-541f-af22-3558028e9eb7"));
        for (kind, input, parent, expected) in [
            (
                "services",
                json!({"name": "svc"}),
                None,
                "b9f04b04-ab65-5e2a-b4c4-f82b7d5b781c",
            ),
            (
                "routes",
                json!({"name": "rt"}),
                None,
                "b81d4b76-57f0-5e15-ab85-b7432c1ac4c0",
            ),
            (
                "consumers",
                json!({"username": "bob"}),
                None,
                "def4f7d3-9863-5ad2-8fa9-c949bf26f55e",
            ),
            (
                "upstreams",
                json!({"name": "up"}),
                None,
                "152df2f3-4eb2-505d-ba48-f128b77c4e89",
            ),
            (
                "plugins",
                json!({"name": "cors"}),
                None,
                "48ee727e-8b90-5faa-bda1-a3c6bc3c9daa",
            ),
            (
                "plugins",
                json!({"name": "key-auth"}),
                route,
                "21dde8e2-6dcf-532b-8b1a-2eedef1a40fd",
            ),
            (
                "plugins",
                json!({"name": "request-size-limiting", "service": "s", "consumer": "bob"}),
                None,
                "e423ff9d-e0e7-551f-b738-277961b32dd2",
            ),
            (
                "acls",
                json!({"group": "g"}),
                bob,
                "f363fae2-e46e-560c-8df0-6fb2e9cacfcb",
            ),
            (
                "targets",
                json!({"target": "127.0.0.1:9999"}),
                upstream,
                "7fa14601-b8ae-50cc-9b31-2e19078f551e",
            ),
            (
                "targets",
                json!({"target": "127.0.0.1:9999", "upstream": "u1.test"}),
                None,
                "f78ea7d2-da6a-5502-84b2-21578e78c663",
            ),
        ] {
            assert_eq!(id(kind, input, parent).as_deref(), Some(expected));
        }
    }

    #[test]
    fn things_without_a_name() {
        assert_eq!(id("services", json!({"host": "h"}), None), None);
        assert_eq!(
            id(
                "keyauth_credentials",
                json!({"key": "k", "consumer": "bob"}),
                None
            ),
            None
        );
        assert_eq!(id("consumers", json!({"custom_id": "c"}), None), None);
    }

    #[test]
    fn the_order_of_routes_does_not_depend_on_the_salt() {
        let document = json!({"_format_version": "3.0",
            "services": [{"name": "a", "host": "a.test", "routes": [{"paths": ["/a"]}]}]});
        let [staging, production] = ["staging", "production"].map(|store| {
            let (present, context) = (Catalog::default(), ValidationContext::bare());
            let loaded = load_onto(
                document.clone(),
                None,
                &present,
                IdSalt::of(store),
                &context,
            );
            let loaded = Catalog::of(loaded.unwrap().rows);
            loaded.rows("routes").next().unwrap().id.as_u64_pair()
        });
        assert_eq!(staging.0, production.0);
        assert_ne!(staging.1, production.1);
    }

    #[test]
    fn clusters_with_different_names_derive_different_ids() {
        let id_in = |name| IdSalt::of_cluster(name).apply(NAMESPACE);
        assert_eq!(id_in(None), NAMESPACE);
        assert_ne!(id_in(Some("staging")), id_in(Some("production")));
    }

    #[test]
    fn ids_depend_on_a_client_id_but_not_on_secrets() {
        for (kind, field, differs) in [
            ("oauth2_credentials", "client_id", true),
            ("oauth2_credentials", "client_secret", false),
            ("keyauth_credentials", "key", false),
        ] {
            let [first, second] = ["a", "b"].map(|value| {
                let input = Object::from_iter([(field.to_owned(), json!(value))]);
                id_of_content(entity(kind).unwrap(), &input, None, &mut HashMap::new())
            });
            assert_eq!(first != second, differs, "{field}");
        }
    }
}
