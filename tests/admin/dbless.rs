//! A node without a database. Its configuration can only be changed with `POST /config`.

use std::sync::Arc;

use serde_json::{Value, json};
use support::Response;
use troop_catalog::{Catalog, Row};
use troop_plugin::entities;
use uuid::Uuid;

use crate::in_memory::InMemoryNode;

fn row(entity: &str, id: u128, mut body: Value) -> Arc<Row> {
    let id = Uuid::from_u128(id);
    body["id"] = id.to_string().into();
    body["created_at"] = 1.into();
    body["updated_at"] = 1.into();
    Arc::new(Row::new(
        entities::entity(entity).expect("an entity"),
        id,
        body.as_object().expect("a table"),
    ))
}

fn node() -> InMemoryNode {
    let node = InMemoryNode::dbless();
    let service = json!({"name": "s", "host": "h.test", "port": 80, "protocol": "http",
        "enabled": true, "tags": ["a"]});
    let upstream = json!({"name": "u.test", "algorithm": "round-robin", "slots": 10000});
    let target =
        json!({"target": "127.0.0.1:9101", "weight": 100, "upstream": {"id": Uuid::from_u128(2)}});
    let route = json!({"name": "r", "paths": ["/"], "service": {"id": Uuid::from_u128(1)}});
    node.catalog.store(Arc::new(Catalog::of([
        row("services", 1, service),
        row("upstreams", 2, upstream),
        row("targets", 3, target),
        row("routes", 5, route),
        row("consumers", 4, json!({"username": "bob"})),
    ])));
    node
}

fn unsupported(verb: &str, entity: &str, by: &str) -> Value {
    let message = format!("cannot {verb} '{entity}' entities{by} when not using a database");
    json!({"code": 12, "name": "operation unsupported", "message": message})
}

/// The keys of some credentials in order, with their remaining TTLs.
fn ttls<'a>(rows: impl IntoIterator<Item = &'a Value>) -> Vec<(&'a str, Option<u64>)> {
    let mut ttls = Vec::new();
    for row in rows {
        ttls.push((row["key"].as_str().expect("text"), row["ttl"].as_u64()));
    }
    ttls.sort_unstable();
    ttls
}

#[test]
fn keys_show_their_remaining_ttl() {
    let node = InMemoryNode::dbless();
    let keys = json!([{"key": "k", "ttl": 1000}, {"key": "endless"}]);
    let document = json!({"_format_version": "3.0",
        "consumers": [{"username": "bob", "keyauth_credentials": keys}]});
    let loaded = node.admin.add("/config", document);
    let loaded = loaded["keyauth_credentials"].as_object().expect("rows");
    let listed = node.admin.get("/key-auths").expect(200);
    let listed = listed["data"].as_array().expect("rows");
    let expected = [("endless", None), ("k", Some(999))];
    assert_eq!(ttls(loaded.values()), expected);
    assert_eq!(ttls(listed), expected);
}

#[test]
fn writes_are_rejected() {
    let node = node();
    let by_name = " by 'name'";
    assert_eq!(
        node.admin
            .post("/services", json!({"name": "x", "host": "h"}))
            .expect(405),
        unsupported("create", "services", "")
    );
    assert_eq!(
        node.admin
            .put("/services/s", json!({"host": "h"}))
            .expect(405),
        unsupported("create or update", "services", by_name)
    );
    assert_eq!(
        node.admin
            .patch("/services/s", json!({"port": 81}))
            .expect(405),
        unsupported("update", "services", by_name)
    );
    assert_eq!(
        node.admin.delete("/services/s").expect(405),
        unsupported("remove", "services", by_name)
    );
    assert_eq!(
        node.admin
            .delete(&format!("/services/{}", Uuid::from_u128(1)))
            .expect(405),
        unsupported("remove", "services", "")
    );
    assert_eq!(
        node.admin
            .post("/services/s/routes", json!({"paths": ["/x"]}))
            .expect(405),
        unsupported("create", "routes", "")
    );
    assert_eq!(
        node.admin
            .post("/consumers/bob/key-auth", json!({"key": "k"}))
            .expect(405),
        unsupported("create", "keyauth_credentials", "")
    );
    assert_eq!(
        node.admin
            .post("/upstreams/u.test/targets", json!({"target": "h:1"}))
            .expect(405),
        unsupported("create", "targets", "")
    );
    assert_eq!(
        node.admin
            .delete("/upstreams/u.test/targets/127.0.0.1:9101")
            .expect(405),
        unsupported("remove", "targets", "")
    );
    assert_eq!(
        node.admin.get("/services").expect(200)["data"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
}

#[test]
fn a_dry_run_returns_the_configuration_with_the_change() {
    let node = InMemoryNode::dbless();
    let document = json!({"_format_version": "3.0",
        "services": [{"name": "shop", "url": "http://shop.test:80"}]});
    node.admin.add("/config", document);
    let change = json!({"port": 81});
    let tried = node.admin.patch("/services/shop?dry_run=1", change);
    let tried = tried.expect(200);
    assert_eq!(tried["response"]["port"], 81);
    assert_eq!(node.admin.get("/services/shop").expect(200)["port"], 80);
    node.admin
        .add("/config", json!({"config": tried["config"].clone()}));
    assert_eq!(node.admin.get("/services/shop").expect(200)["port"], 81);
}

#[test]
fn invalid_writes_get_the_same_errors_as_with_a_database() {
    let node = node();
    assert_eq!(node.admin.delete("/services/none").status, 204);
    assert_eq!(
        node.admin.patch("/services/none", json!({})).expect(404)["code"],
        6
    );
    assert_eq!(
        node.admin.post("/services", json!({})).expect(400)["fields"],
        json!({"host": "required field missing"})
    );
    let nonsense = node.admin.send(
        "POST",
        "/services",
        &[("content-type", "application/json")],
        b"{nope",
    );
    assert_eq!(nonsense.expect(400)["message"], "Cannot parse JSON body");
    assert_eq!(node.admin.post("/no-such", json!({})).status, 404);
    assert_eq!(
        node.admin
            .send("OPTIONS", "/services", &[], "")
            .header("allow"),
        Some("GET, HEAD, OPTIONS, POST")
    );
    assert_eq!(
        node.admin
            .post("/schemas/services/validate", json!({"host": "h"}))
            .status,
        200
    );
}

#[test]
fn entities_can_be_read() {
    let node = node();
    assert_eq!(
        node.admin.get("/services?tags=a").expect(200)["data"][0]["name"],
        "s"
    );
    assert_eq!(node.admin.get("/services/none").status, 404);
}

#[test]
fn the_status_listener_shows_upstreams_and_their_health() {
    let node = node();
    let status = node.status;
    let health = status.get("/upstreams/u.test/health").expect(200);
    assert_eq!(health["data"][0]["health"], "HEALTHY");
    let targets = status.get("/upstreams/u.test/targets").expect(200);
    assert_eq!(targets["data"][0]["target"], "127.0.0.1:9101");
    for (path, code) in [
        ("/upstreams/u.test/targets/all", 200),
        ("/upstreams/u.test/targets/127.0.0.1:9101", 200),
        ("/services", 404),
    ] {
        assert_eq!(status.get(path).status, code, "{path}");
    }
}

#[test]
fn the_health_of_a_target_cannot_be_set_without_health_checks() {
    let node = node();
    let put = node.admin.put(
        "/upstreams/u.test/targets/127.0.0.1:9101/unhealthy",
        Value::Null,
    );
    assert_eq!(
        put.expect(400),
        json!({"message": "no healthchecker found for u.test"})
    );
}

const ONE: &str = "_format_version: '3.0'\nservices:\n- name: one\n  host: one.test\n";

fn yaml(node: &InMemoryNode, path: &str, text: &str) -> Response {
    node.admin.send(
        "POST",
        path,
        &[("content-type", "text/yaml")],
        text.as_bytes(),
    )
}

fn services(node: &InMemoryNode) -> Vec<String> {
    let page = node.admin.get("/services").expect(200);
    page["data"]
        .as_array()
        .expect("rows")
        .iter()
        .map(|s| s["name"].as_str().unwrap_or_default().to_owned())
        .collect()
}

#[test]
fn a_document_replaces_the_whole_configuration() {
    let node = node();
    let loaded = yaml(&node, "/config", ONE).expect(201);
    let row = &loaded["services"]
        .as_object()
        .expect("rows by id")
        .values()
        .next()
        .expect("one");
    assert_eq!(
        (&row["name"], &row["retries"], &row["path"]),
        (&json!("one"), &json!(5), &Value::Null)
    );
    assert_eq!(services(&node), ["one"]);
    assert_eq!(node.admin.get("/consumers").expect(200)["data"], json!([]));
    let exported = node.admin.get("/config").expect(200)["config"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    assert!(
        exported.contains("_format_version: '3.0'") && exported.contains("one.test"),
        "{exported}"
    );
    assert_eq!(yaml(&node, "/config", &exported).status, 201);
    assert_eq!(services(&node), ["one"]);
}

/// A declarative configuration with one service.
fn document(service: &str) -> Value {
    json!({"_format_version": "3.0", "services": [{"name": service, "host": "h.test"}]})
}

#[test]
fn config_accepts_documents_in_json_yaml_and_forms() {
    let node = InMemoryNode::dbless();
    node.admin.add("/config", document("a"));
    assert_eq!(services(&node), ["a"]);
    node.admin
        .add("/config", json!({"config": document("b").to_string()}));
    assert_eq!(services(&node), ["b"]);
    node.admin.add("/config", json!({"config": ONE}));
    assert_eq!(services(&node), ["one"]);
    let form = format!("config={}", document("c")).replace('"', "%22");
    node.admin.form("POST", "/config", &form).expect(201);
    assert_eq!(services(&node), ["c"]);
    yaml(&node, "/config", &document("d").to_string()).expect(201);
    assert_eq!(services(&node), ["d"]);
    assert_eq!(
        yaml(&node, "/config", "").expect(400),
        json!({"message": "expected a declarative configuration"})
    );
    assert_eq!(node.admin.put("/config", json!({})).status, 405);
    assert_eq!(services(&node), ["d"]);
}

fn configuration_hash(node: &InMemoryNode) -> Value {
    node.admin.get("/status").expect(200)["configuration_hash"].take()
}

#[test]
fn check_hash_skips_an_unchanged_document() {
    let node = InMemoryNode::dbless();
    let text = format!("{ONE}# a remark\n")
        .replace("one", "s")
        .replace("s.test", "h.test");
    yaml(&node, "/config", &text).expect(201);
    assert_eq!(
        configuration_hash(&node),
        "f9d6812487da2ebb0e3d5c7d5f90b467"
    );
    let again = yaml(&node, "/config?check_hash=1", &text);
    assert_eq!((again.status, again.text()), (304, String::new()));
    assert_eq!(
        node.admin
            .post("/config?check_hash=1", json!({"config": text}))
            .status,
        304
    );
    assert_eq!(yaml(&node, "/config", &text).status, 201);
    // a JSON document is never skipped
    for _ in 0..2 {
        node.admin.add("/config?check_hash=1", document("s"));
    }
    node.admin.add("/config", json!({"_format_version": "3.0"}));
    assert_eq!(configuration_hash(&node), "0".repeat(32));
}

#[test]
fn an_invalid_document_changes_nothing() {
    let node = InMemoryNode::dbless();
    yaml(&node, "/config", ONE).expect(201);
    let wrong = json!({"_format_version": "3.0",
        "services": [{"name": "s", "tags": ["t"], "retries": "many", "host": "h"}]});
    let error = node.admin.post("/config", wrong.clone()).expect(400);
    assert_eq!(error["code"], 14);
    assert_eq!(
        error["fields"],
        json!({"services": [{"retries": "expected an integer"}]})
    );
    let flat = node
        .admin
        .post("/config?flatten_errors=1", wrong)
        .expect(400);
    assert_eq!(flat["fields"], json!({}));
    let first = &flat["flattened_errors"][0];
    assert_eq!(
        (
            &first["entity_type"],
            &first["entity_name"],
            &first["entity_tags"]
        ),
        (&json!("service"), &json!("s"), &json!(["t"]))
    );
    assert_eq!(
        first["errors"],
        json!([{"type": "field", "field": "retries", "message": "expected an integer"}])
    );
    assert_eq!(yaml(&node, "/config", "a: [1, 2").expect(400)["code"], 14);
    assert_eq!(services(&node), ["one"]);
}
