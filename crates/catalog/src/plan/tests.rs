use std::sync::LazyLock;

use schema::RecordSchema;
use schema::record::Subschema;
use troop_plugin::entities::entity;

use super::*;

mod random_changes;

fn context() -> ValidationContext<'static> {
    ValidationContext {
        now: 1_700_000_000.0,
        find_subschema: &|_, _| Some(plugin()),
        ..ValidationContext::bare()
    }
}

/// A plugin whose configuration is empty.
fn plugin() -> Subschema {
    static CONFIG: LazyLock<RecordSchema> = LazyLock::new(RecordSchema::new);
    Subschema {
        config: Some(&CONFIG),
        ..Subschema::default()
    }
}

fn object(value: Value) -> Object {
    value
        .as_object()
        .cloned()
        .expect("the test gives an object")
}

fn of(name: &str) -> &'static EntitySchema {
    entity(name).expect("an entity of the model")
}

fn unique(field: &'static str, value: &str) -> RowKey {
    RowKey::Unique {
        field,
        value: value.to_owned(),
    }
}

fn create(entity: &str, input: Value) -> Change {
    Change::Create {
        entity: of(entity),
        input: object(input),
    }
}

/// A catalog that is changed one change after the other.
#[derive(Default)]
struct TestCatalog {
    catalog: Catalog,
}

impl TestCatalog {
    fn make(&mut self, change: Change) -> Result<Written, WriteError> {
        let plan = self.catalog.plan(change, &context())?;
        let written = plan.written();
        self.catalog = plan.next;
        Ok(written)
    }

    fn post(&mut self, entity: &str, input: Value) -> Result<Object, WriteError> {
        let written = self.make(create(entity, input))?;
        assert!(written.created);
        Ok(written.shown.expect("what was created"))
    }

    fn put(&mut self, entity: &str, key: RowKey, input: Value) -> Result<Written, WriteError> {
        self.make(Change::Upsert {
            entity: of(entity),
            key,
            scope: None,
            input: object(input),
        })
    }

    fn patch(&mut self, entity: &str, key: RowKey, input: Value) -> Result<Object, WriteError> {
        let written = self.make(Change::Update {
            entity: of(entity),
            key,
            scope: None,
            input: object(input),
        })?;
        Ok(written.shown.expect("what was updated"))
    }

    fn delete(&mut self, entity: &str, key: RowKey) -> Result<Written, WriteError> {
        self.make(Change::Delete {
            entity: of(entity),
            key,
            scope: None,
        })
    }
}

#[test]
fn a_service_and_its_route() {
    let mut test_catalog = TestCatalog::default();
    let service = test_catalog
        .post("services", json!({"name": "s", "host": "h"}))
        .unwrap();
    assert_eq!(service["port"], 80);
    assert_eq!(service["created_at"], 1_700_000_000);
    let route = test_catalog
        .post("routes", json!({"paths": ["/"], "service": {"name": "s"}}))
        .unwrap();
    assert_eq!(route["service"], json!({"id": service["id"]}));
    let error = test_catalog
        .delete("services", unique("name", "s"))
        .unwrap_err();
    assert_eq!(
        error.message,
        "an existing 'routes' entity references this 'services' entity"
    );
    assert_eq!(error.body()["fields"], json!({"@referenced_by": "routes"}));
    let id = route["id"].as_str().unwrap().parse().unwrap();
    test_catalog.delete("routes", RowKey::Id(id)).unwrap();
    test_catalog
        .delete("routes", RowKey::Id(id))
        .expect("deleting twice is no error");
    test_catalog
        .delete("services", unique("name", "s"))
        .unwrap();
    assert!(test_catalog.catalog.is_empty());
}

#[test]
fn parents_must_be_there() {
    let mut test_catalog = TestCatalog::default();
    let error = test_catalog
        .post("routes", json!({"paths": ["/"], "service": {"name": "x"}}))
        .unwrap_err();
    let text =
        r#"the foreign key cannot be resolved with '{name="x"}' for an existing 'services' entity"#;
    assert_eq!(
        error.message,
        format!("foreign key unresolved (service.name: {text})")
    );
    assert_eq!(
        (error.code, error.body()["fields"].clone()),
        (13, json!({"service": {"name": text}}))
    );
    let id = Uuid::from_u128(5).to_string();
    let error = test_catalog
        .post("routes", json!({"paths": ["/"], "service": {"id": id}}))
        .unwrap_err();
    assert_eq!(
        error.message,
        format!(
            r#"the foreign key '{{id="{id}"}}' does not reference an existing 'services' entity."#
        )
    );
    let error = test_catalog
        .post("routes", json!({"paths": ["/"], "service": {}}))
        .unwrap_err();
    assert_eq!(
        error.message,
        "schema violation (service.id: missing primary key)"
    );
}

#[test]
fn values_are_unique() {
    let mut test_catalog = TestCatalog::default();
    let bob = test_catalog
        .post("consumers", json!({"username": "bob"}))
        .unwrap();
    let error = test_catalog
        .post("consumers", json!({"username": "bob"}))
        .unwrap_err();
    assert_eq!(
        (error.status(), error.message.as_str()),
        (409, r#"UNIQUE violation detected on '{username="bob"}'"#)
    );
    let error = test_catalog
        .post("consumers", json!({"username": "other", "id": bob["id"]}))
        .unwrap_err();
    assert_eq!(error.code, 3);
    test_catalog
        .post("consumers", json!({"username": "eve"}))
        .unwrap();
    let error = test_catalog
        .patch(
            "consumers",
            unique("username", "eve"),
            json!({"username": "bob"}),
        )
        .unwrap_err();
    assert_eq!(error.code, 5);
    test_catalog
        .patch(
            "consumers",
            unique("username", "eve"),
            json!({"username": "eva"}),
        )
        .unwrap();
    test_catalog
        .post("consumers", json!({"username": "eve"}))
        .expect("the name is free again");
}

#[test]
fn a_plugin_is_unique_in_its_scope() {
    let mut test_catalog = TestCatalog::default();
    test_catalog
        .post("services", json!({"name": "s", "host": "h"}))
        .unwrap();
    let global = json!({"name": "key-auth", "config": {}, "protocols": ["http"]});
    test_catalog.post("plugins", global.clone()).unwrap();
    let error = test_catalog.post("plugins", global).unwrap_err();
    assert_eq!(
        error.message,
        r#"UNIQUE violation detected on '{consumer=null,name="key-auth",route=null,service=null}'"#
    );
    let of_service =
        json!({"name": "key-auth", "config": {}, "protocols": ["http"], "service": {"name": "s"}});
    test_catalog.post("plugins", of_service.clone()).unwrap();
    assert_eq!(
        test_catalog.post("plugins", of_service).unwrap_err().code,
        5
    );
    assert_eq!(test_catalog.catalog.len("plugins"), 2);
    test_catalog
        .delete("services", unique("name", "s"))
        .unwrap();
    assert_eq!(
        test_catalog.catalog.len("plugins"),
        1,
        "the service took its plugin along"
    );
}

#[test]
fn put_replaces_and_creates() {
    let mut test_catalog = TestCatalog::default();
    let made = test_catalog
        .put(
            "services",
            unique("name", "s"),
            json!({"host": "h", "retries": 1}),
        )
        .unwrap();
    assert!(made.created);
    let first = made.shown.unwrap();
    let again = test_catalog
        .put("services", unique("name", "s"), json!({"host": "i"}))
        .unwrap();
    assert!(!again.created);
    let second = again.shown.unwrap();
    assert_eq!(
        (&second["id"], &second["host"], &second["retries"]),
        (&first["id"], &json!("i"), &json!(5))
    );
    let error = test_catalog
        .put("services", unique("name", "a b"), json!({"host": "h"}))
        .unwrap_err();
    assert_eq!(
        (error.code, error.name.as_str()),
        (10, "invalid unique name")
    );
    let id = Uuid::from_u128(77);
    let by_id = test_catalog
        .put("services", RowKey::Id(id), json!({"host": "h"}))
        .unwrap();
    assert_eq!(by_id.shown.unwrap()["id"], id.to_string());
}

#[test]
fn patch_merges() {
    let mut test_catalog = TestCatalog::default();
    test_catalog
        .post("upstreams", json!({"name": "u", "tags": ["a", "b"]}))
        .unwrap();
    let patch = json!({"healthchecks": {"active": {"healthy": {"interval": 5}}}, "tags": ["c"]});
    let row = test_catalog
        .patch("upstreams", unique("name", "u"), patch)
        .unwrap();
    assert_eq!(row["healthchecks"]["active"]["healthy"]["interval"], 5);
    assert_eq!(row["healthchecks"]["active"]["http_path"], "/");
    assert_eq!(row["tags"], json!(["c"]));
    let error = test_catalog
        .patch("services", unique("name", "none"), json!({}))
        .unwrap_err();
    assert_eq!(
        (error.status(), error.message.as_str()),
        (404, r#"could not find the entity with '{name="none"}'"#)
    );
}

#[test]
fn rows_of_a_parent_are_named_within_it() {
    let mut test_catalog = TestCatalog::default();
    let parents = ["u", "v"].map(|name| {
        let row = test_catalog
            .post("upstreams", json!({"name": name}))
            .unwrap();
        row["id"].as_str().unwrap().parse::<Uuid>().unwrap()
    });
    for parent in parents {
        test_catalog
            .post(
                "targets",
                json!({"target": "h:80", "upstream": {"id": parent.to_string()}}),
            )
            .unwrap();
    }
    let twice = test_catalog
        .post(
            "targets",
            json!({"target": "h:80", "upstream": {"name": "u"}}),
        )
        .unwrap_err();
    assert_eq!(twice.code, 5);
    let scope = Some(ParentScope {
        field: "upstream",
        parent: parents[0],
    });
    let change = Change::Delete {
        entity: of("targets"),
        key: unique("target", "h:80"),
        scope,
    };
    test_catalog.make(change).unwrap();
    assert_eq!(
        test_catalog
            .catalog
            .children("targets", "upstream", parents[0])
            .count(),
        0
    );
    assert_eq!(
        test_catalog
            .catalog
            .children("targets", "upstream", parents[1])
            .count(),
        1
    );
    let other = test_catalog
        .catalog
        .children("targets", "upstream", parents[1])
        .next()
        .unwrap()
        .id;
    let change = Change::Upsert {
        entity: of("targets"),
        key: RowKey::Id(other),
        scope,
        input: object(json!({"target": "h:80", "upstream": {"name": "u"}})),
    };
    test_catalog
        .make(change)
        .expect("the row moves to the parent in the path");
    assert_eq!(
        test_catalog
            .catalog
            .children("targets", "upstream", parents[0])
            .next()
            .unwrap()
            .id,
        other
    );
    assert_eq!(
        test_catalog
            .catalog
            .children("targets", "upstream", parents[1])
            .count(),
        0
    );
}

#[test]
fn a_plugin_shares_a_protocol_with_its_route() {
    let mut test_catalog = TestCatalog::default();
    test_catalog
        .post("services", json!({"name": "s", "host": "h"}))
        .unwrap();
    let plugin =
        json!({"name": "cors", "config": {}, "protocols": ["grpc"], "service": {"name": "s"}});
    test_catalog
        .post("plugins", plugin.clone())
        .expect("a service without routes says nothing of protocols");
    test_catalog
        .post(
            "routes",
            json!({"name": "r", "paths": ["/"], "service": {"name": "s"}}),
        )
        .unwrap();
    let error = test_catalog
        .post(
            "plugins",
            json!({"name": "acl", "config": {}, "protocols": ["grpc"], "route": {"name": "r"}}),
        )
        .unwrap_err();
    assert_eq!(
        error.message,
        "schema violation (protocols: must match the associated route's protocols)"
    );
    let error = test_catalog
        .put("plugins", unique("instance_name", "i"), plugin)
        .unwrap_err();
    assert!(
        error
            .message
            .contains("at least one route pointing to this Plugin's service"),
        "{error}"
    );
}

#[test]
fn all_or_nothing() {
    let mut test_catalog = TestCatalog::default();
    let changes = vec![
        create("consumers", json!({"username": "a"})),
        create("consumers", json!({"username": "a"})),
    ];
    assert_eq!(test_catalog.make(Change::All(changes)).unwrap_err().code, 5);
    assert!(test_catalog.catalog.is_empty());
    test_catalog
        .make(Change::All(vec![
            create("consumers", json!({"username": "a"})),
            create("consumers", json!({"username": "b"})),
        ]))
        .unwrap();
    assert_eq!(test_catalog.catalog.len("consumers"), 2);
}

fn consumer(id: u128, name: &str) -> Arc<Row> {
    let id = Uuid::from_u128(id);
    let body = object(json!({"id": id.to_string(), "username": name}));
    Arc::new(Row::new(of("consumers"), id, &body))
}

#[test]
fn imports_swap_names_and_replacements_remove_the_rest() {
    let mut test_catalog = TestCatalog::default();
    test_catalog
        .make(Change::Import(vec![consumer(1, "a"), consumer(2, "b")]))
        .unwrap();
    test_catalog
        .make(Change::Import(vec![consumer(1, "b"), consumer(2, "a")]))
        .unwrap();
    assert_eq!(
        test_catalog
            .catalog
            .find("consumers", "username", "a")
            .unwrap()
            .id,
        Uuid::from_u128(2)
    );
    assert_eq!(
        test_catalog
            .make(Change::Import(vec![consumer(3, "a")]))
            .unwrap_err()
            .code,
        5
    );
    assert_eq!(
        test_catalog
            .make(Change::Replace(vec![consumer(2, "a"), consumer(3, "a")]))
            .unwrap_err()
            .code,
        5
    );
    let plan = test_catalog
        .catalog
        .plan(
            Change::Replace(vec![consumer(2, "a"), consumer(3, "c")]),
            &context(),
        )
        .unwrap();
    assert_eq!(plan.edits.len(), 2, "what stays as it is costs nothing");
    assert_eq!(
        plan.next
            .rows("consumers")
            .map(|row| row.id.as_u128())
            .collect::<Vec<_>>(),
        [2, 3]
    );
}

fn key_with_ttl(key: &str, ttl: Value) -> Value {
    json!({"key": key, "consumer": {"username": "a"}, "ttl": ttl})
}

#[test]
fn rows_end() {
    let entity = of("keyauth_credentials");
    let mut test_catalog = TestCatalog::default();
    test_catalog
        .post("consumers", json!({"username": "a"}))
        .unwrap();
    let shown = test_catalog
        .post(entity.name, key_with_ttl("k", json!(100)))
        .unwrap();
    assert_eq!(shown["ttl"], 99);
    assert_eq!(
        test_catalog
            .post(entity.name, key_with_ttl("l", json!(0)))
            .unwrap()["ttl"],
        Value::Null
    );
    let error = test_catalog
        .post(entity.name, key_with_ttl("m", json!("x")))
        .unwrap_err();
    assert_eq!(error.message, "schema violation (ttl: expected a number)");
    test_catalog
        .post(entity.name, key_with_ttl("n", json!(0.001)))
        .unwrap();
    while test_catalog.catalog.find(entity.name, "key", "n").is_some() {
        std::thread::yield_now();
    }
    assert_eq!(
        test_catalog.catalog.len(entity.name),
        3,
        "it is out of sight, and still there"
    );
    test_catalog
        .post(entity.name, key_with_ttl("n", json!(50)))
        .expect("a key that ended is free");
    test_catalog.make(Change::Sweep).unwrap();
    assert_eq!(test_catalog.catalog.len(entity.name), 3);
    assert!(test_catalog.catalog.find(entity.name, "key", "n").is_some());
}

/// A new certificate and its key.
fn certificate(snis: Value) -> Value {
    let made = rcgen::generate_simple_self_signed(vec!["a.test".to_owned()]).unwrap();
    json!({"cert": made.cert.pem(), "key": made.signing_key.serialize_pem(), "snis": snis})
}

#[test]
fn certificates_bring_their_snis() {
    let mut test_catalog = TestCatalog::default();
    let first = test_catalog
        .post("certificates", certificate(json!(["b.test", "a.test"])))
        .unwrap();
    assert_eq!(first["snis"], json!(["a.test", "b.test"]));
    assert_eq!(test_catalog.catalog.len("snis"), 2);
    let error = test_catalog
        .post("certificates", certificate(json!(["a.test"])))
        .unwrap_err();
    let id = first["id"].as_str().unwrap();
    let text = format!(
        "schema violation (snis: a.test already associated with existing certificate '{id}')"
    );
    assert_eq!((error.code, error.message), (2, text));
    let error = test_catalog
        .post("certificates", certificate(json!(["c.test", "c.test"])))
        .unwrap_err();
    assert_eq!(
        error.message,
        "schema violation (snis: c.test is duplicated)"
    );
    let key = RowKey::Id(id.parse().unwrap());
    let kept = test_catalog
        .catalog
        .find("snis", "name", "b.test")
        .unwrap()
        .id;
    let row = test_catalog
        .patch(
            "certificates",
            key.clone(),
            json!({"snis": ["b.test", "c.test"]}),
        )
        .unwrap();
    assert_eq!(row["snis"], json!(["b.test", "c.test"]));
    assert_eq!(
        test_catalog
            .catalog
            .find("snis", "name", "b.test")
            .unwrap()
            .id,
        kept
    );
    assert!(
        test_catalog
            .catalog
            .find("snis", "name", "a.test")
            .is_none()
    );
    let row = test_catalog
        .patch("certificates", key.clone(), json!({"tags": ["t"]}))
        .unwrap();
    assert_eq!(row["snis"], json!(["b.test", "c.test"]));
    test_catalog.delete("certificates", key).unwrap();
    assert_eq!(test_catalog.catalog.len("snis"), 0);
}

#[test]
fn authorities_in_use_stay() {
    let entity = of("ca_certificates");
    let id = Uuid::from_u128(3);
    let row = Row::new(
        entity,
        id,
        &object(json!({"id": id.to_string(), "cert": "a certificate", "cert_digest": "d"})),
    );
    let mut test_catalog = TestCatalog::default();
    test_catalog
        .make(Change::Import(vec![Arc::new(row)]))
        .unwrap();
    let service = test_catalog
        .post(
            "services",
            json!({"name": "s", "protocol": "https", "host": "h",
            "ca_certificates": [id.to_string()]}),
        )
        .unwrap();
    let error = test_catalog
        .delete("ca_certificates", RowKey::Id(id))
        .unwrap_err();
    let other = service["id"].as_str().unwrap();
    assert_eq!(
        (error.code, error.message),
        (
            19,
            format!("ca certificate {id} is still referenced by services (id = {other})")
        )
    );
    test_catalog
        .delete("services", unique("name", "s"))
        .unwrap();
    test_catalog
        .delete("ca_certificates", RowKey::Id(id))
        .unwrap();
}

#[test]
fn fields_of_kong_enterprise_are_removed_or_rejected() {
    let mut test_catalog = TestCatalog::default();
    let consumer = json!({"username": "a", "username_lower": "a", "type": 0});
    let shown = test_catalog.post("consumers", consumer).unwrap();
    assert!(!shown.contains_key("type") && !shown.contains_key("username_lower"));
    let plugin = json!({"name": "cors", "protocols": ["http"], "ordering": null});
    test_catalog.post("plugins", plugin).unwrap();
    let ordering = json!({"ordering": {"before": {"access": ["key-auth"]}}, "nonsense": 1});
    let id = test_catalog.catalog.rows("plugins").next().unwrap().id;
    let error = test_catalog.patch("plugins", RowKey::Id(id), ordering);
    assert_eq!(
        error.unwrap_err().message,
        "2 schema violations (nonsense: unknown field; ordering: not supported: the order of \
         plugins can't be changed)"
    );
}

/// A row of a document that was loaded at this time, without `created_at` and `updated_at`.
fn loaded(id: u128, name: &str, at: i64) -> Arc<Row> {
    let entity = of("consumers");
    let input = object(json!({"id": Uuid::from_u128(id).to_string(), "username": name}));
    let automatic = row::automatic_fields(entity, &input);
    let context = ValidationContext {
        now: at as f64,
        ..context()
    };
    let body = validate::insert(entity, input, &context).expect("a valid consumer");
    Arc::new(Row::new(entity, Uuid::from_u128(id), &body).with_automatic(automatic))
}

#[test]
fn a_document_that_is_loaded_again_keeps_automatic_values() {
    for change in [Change::Replace, Change::Import, Change::Restore] {
        let mut test_catalog = TestCatalog::default();
        let rows = vec![loaded(1, "a", 100), loaded(2, "b", 100)];
        test_catalog.make(change(rows)).unwrap();
        let rows = vec![loaded(1, "a", 200), loaded(2, "c", 200)];
        let plan = test_catalog.catalog.plan(change(rows), &context()).unwrap();
        let [Edit::Put(changed)] = &plan.edits[..] else {
            panic!("{:?}", plan.edits)
        };
        let body = changed.object();
        assert_eq!(body["username"], "c");
        assert_eq!(
            (&body["created_at"], &body["updated_at"]),
            (&json!(100), &json!(200))
        );
    }
}
