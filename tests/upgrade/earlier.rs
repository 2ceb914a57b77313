//! This version serves what earlier ones have stored.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Value, json};
use support::{
    Folder, JSON, Node, PostgresServer, Response, Upstream, free_ports, troop, wait_for,
};

use super::format_1::edit_rows;
use super::{
    AGED, FIRST, PATIENT, RELEASES, SETTINGS, decompressed, fixtures, patiently, restored, stop,
    unpack,
};

/// A request, and how the earlier version responded.
#[derive(Deserialize)]
struct RecordedRequest {
    path: String,
    headers: BTreeMap<String, String>,
    status: u16,
    /// Names of the headers from plugins.
    added: Vec<String>,
}

fn versions() -> impl Iterator<Item = &'static str> {
    [FIRST, AGED].into_iter().chain(RELEASES.iter().copied())
}

/// Without `password`, so that users can only come from the store.
fn settings<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let mut settings = more.to_vec();
    for (name, value) in SETTINGS.iter().filter(|(name, _)| **name != "password") {
        settings.push((*name, *value));
    }
    settings
}

/// Checks the data directory and starts a node in it.
fn upgrade(prefix: PathBuf, more: &[(&str, &str)]) -> Node {
    let mut checked = settings(more);
    checked.push(("prefix", prefix.to_str().expect("a path")));
    let check = troop(&["check"], &checked);
    assert!(check.success, "{check:?}");
    let node = Node::start_in(prefix, &settings(more), &[]);
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    node
}

fn call(node: &Node, method: &str, path: &str, body: &str) -> Response {
    let headers = [JSON[0], ("Kong-Admin-Token", SETTINGS["password"])];
    node.admin.send(method, path, &headers, body)
}

fn serves_as_recorded(node: &Node, version: &str) {
    let status = call(node, "GET", "/status", "").expect(200);
    assert!(status["unusable_plugins"].is_null(), "{status}");
    assert!(status["unusable_certificates"].is_null(), "{status}");
    let upstream = Upstream::start("");
    let target = json!({"target": upstream.address}).to_string();
    call(
        node,
        "PATCH",
        "/upstreams/pool/targets/127.0.0.1:9",
        &target,
    )
    .expect(200);
    let requests = std::fs::read_to_string(fixtures(version).join("requests.jsonl"));
    for line in requests.expect("a fixture").lines() {
        let sent: RecordedRequest = serde_json::from_str(line).expect("a request");
        let headers = Vec::from_iter(sent.headers.iter().map(|(name, text)| (&**name, &**text)));
        let response = node.proxy.send("GET", &sent.path, &headers, "");
        assert_eq!(response.status, sent.status, "{version}: {line}");
        for name in &sent.added {
            assert!(response.header(name).is_some(), "{version}: {name}: {line}");
        }
    }
}

fn has_users_and_history(node: &Node) {
    assert_eq!(node.admin.get("/services").status, 401);
    let reader = [("Kong-Admin-Token", "token-of-the-reader")];
    assert_eq!(node.admin.send("GET", "/services", &reader, "").status, 200);
    assert_eq!(
        node.admin.send("GET", "/key-auths", &reader, "").status,
        403
    );
    let audited = call(node, "GET", "/audit/requests?size=1000", "").text();
    assert!(audited.contains("/rbac/users/reader/roles"), "{audited}");
    // the last recorded change gave the target the port 9
    let changes = call(node, "GET", "/changes?size=2", "").expect(200);
    let id = changes["data"][1]["id"].as_str().expect("an ID");
    let change = call(node, "GET", &format!("/changes/{id}"), "").text();
    assert!(change.contains("\"127.0.0.1:9\""), "{change}");
}

fn opens(store: &str, version: &str, settings: &[(&str, &str)]) {
    let folder = Folder::create();
    let prefix = unpack(&fixtures(version), store, &folder);
    let id = std::fs::read_to_string(prefix.join("node.id")).expect("an ID");
    let node = upgrade(prefix, settings);
    assert_eq!(
        call(&node, "GET", "/", "").expect(200)["node_id"],
        id.trim()
    );
    serves_as_recorded(&node, version);
    if version != FIRST {
        has_users_and_history(&node);
    }
}

#[test]
fn embedded_stores_open() {
    versions().for_each(|version| opens("embedded", version, &[]));
}

#[test]
fn cluster_nodes_open() {
    for version in versions() {
        let [listen] = free_ports();
        let listen = listen.to_string();
        let settings = [
            ("cluster", "on"),
            ("cluster_insecure", "on"),
            ("cluster_size_hint", "1"),
            ("cluster_listen", &listen),
        ];
        opens("cluster", version, &settings);
    }
}

#[test]
#[ignore = "needs postgres"]
fn postgres_databases_open_with_and_without_a_copy() {
    for version in versions().filter(|version| *version != FIRST) {
        for has_copy in [true, false] {
            let (server, folder) = (restored(&fixtures(version)), Folder::create());
            let (database, prefix) = (server.settings(), folder.path("prefix"));
            let database = patiently(&database);
            let migrated = troop(&["migrations", "up", "-p", &prefix], &database);
            assert!(migrated.success, "{migrated:?}");
            match has_copy {
                true => opens("postgres", version, &database),
                false => serves_as_recorded(&upgrade(prefix.into(), &database), version),
            }
        }
    }
}

#[test]
fn exports_can_be_imported() {
    for version in versions() {
        let folder = Folder::create();
        let file = folder.write("export.yml", decompressed(&fixtures(version), "export.yml"));
        let prefix = folder.path("prefix");
        let created = troop(&["migrations", "bootstrap", "-p", &prefix], &settings(&[]));
        assert!(created.success, "{created:?}");
        let imported = troop(
            &["config", "db_import", &file, "-p", &prefix],
            &settings(&[]),
        );
        assert!(imported.success, "{imported:?}");
        serves_as_recorded(&upgrade(prefix.into(), &[]), version);
    }
}

/// Entities and fields with defaults: at the top, in a record, a whole record, in a list, in a map.
const LEFT_OUT: &[(&str, &str)] = &[
    ("services", "/read_timeout"),
    ("services", "/tags"),
    ("routes", "/strip_path"),
    ("upstreams", "/healthchecks/active/healthy"),
    ("vaults", "/config/prefix"),
    ("plugins", "/enabled"),
    ("plugins", "/config/redis"),
    ("plugins", "/config/callouts/0/request/method"),
    ("plugins", "/config/limits/video/day"),
];

fn document(upstream: &Upstream) -> Value {
    json!({"_format_version": "3.0",
        "services": [{"name": "s", "url": upstream.url(), "routes": [{"paths": ["/"]}]}],
        "upstreams": [{"name": "pool"}],
        "vaults": [{"name": "env", "prefix": "own", "config": {}}],
        "plugins": [
            {"name": "proxy-cache", "config": {"strategy": "memory"}},
            {"name": "response-ratelimiting", "config": {"limits": {"video": {"hour": 9}}}},
            {"name": "request-callout",
                "config": {"callouts": [{"name": "c", "request": {"url": upstream.url()}}]}}]})
}

fn listed(node: &Node) -> Vec<Value> {
    let paths = LEFT_OUT.iter().map(|(entity, _)| format!("/{entity}"));
    paths
        .map(|path| node.admin.get(&path).expect(200))
        .collect()
}

fn leave_out(store: &Path) {
    for (entity, pointer) in LEFT_OUT {
        let (parent, name) = pointer.rsplit_once('/').expect("a pointer");
        edit_rows(store, entity, |row| {
            if let Some(Value::Object(parent)) = row.pointer_mut(parent) {
                parent.remove(name);
            }
        });
    }
}

#[test]
fn declared_rows_get_the_defaults_of_missing_fields() {
    let upstream = Upstream::start("hello");
    let mut node = Node::start(&[("database", "off")]);
    node.admin.add("/config", document(&upstream));
    let before = listed(&node);
    stop(&mut node);
    leave_out(&node.prefix().join("declared"));
    let node = node.restart();
    assert_eq!(listed(&node), before);
    assert_eq!(node.proxy.get("/").text(), "hello");
}

#[test]
#[ignore = "needs postgres"]
fn rows_in_postgres_get_the_defaults_of_missing_fields() {
    let (upstream, server, folder) = (
        Upstream::start("hello"),
        PostgresServer::start(),
        Folder::create(),
    );
    let first = server.node(&[PATIENT]);
    let file = folder.write("all.json", document(&upstream).to_string());
    let imported = first.run_with(
        &["config", "db_import", &file],
        &patiently(&server.settings()),
    );
    assert!(imported.success, "{imported:?}");
    for (entity, pointer) in LEFT_OUT {
        let path = pointer[1..].replace('/', ",");
        server.query(&format!(
            "UPDATE troop_entities SET fields = fields #- '{{{path}}}' WHERE entity = '{entity}'"
        ));
    }
    let node = server.node(&[PATIENT]);
    assert_eq!(listed(&node), listed(&first));
    assert_eq!(node.proxy.get("/").text(), "hello");
}
