//! The audit log.

use std::net::TcpListener;
use std::time::Duration;

use serde_json::{Value, json};
use socket2::SockRef;
use support::{JSON, Node, wait_for};

/// The entries of a list, newest first, once there are as many.
fn entries(node: &Node, path: &str, count: usize) -> Vec<Value> {
    let mut found = Vec::new();
    wait_for("the entries are saved", || {
        let list = node.admin.get(path).expect(200);
        found = list["data"].as_array().expect("a list").clone();
        found.len() >= count
    });
    found
}

#[test]
fn requests_and_the_entities_that_they_change_are_logged() {
    let node = Node::start(&[
        ("audit_log", "on"),
        ("audit_log_ignore_paths", "^/audit,^/status"),
        ("audit_log_ignore_tables", "services"),
    ]);
    let created = node.admin.post("/consumers", json!({"username": "anna"}));
    let request_id = created
        .header("X-Kong-Admin-Request-ID")
        .expect("an ID")
        .to_owned();
    let anna = created.expect(201);
    let key = json!({"key": "s3cret-key", "tags": ["a"]});
    node.admin.add("/consumers/anna/key-auth", key);
    node.admin
        .get("/consumers/anna/key-auth/s3cret-key")
        .expect(200);
    node.admin.add("/services", json!({"url": "http://a.test"}));
    let requests = entries(&node, "/audit/requests", 4);
    assert_eq!(requests.len(), 4, "{requests:?}");
    let first = &requests[3];
    assert_eq!(first["request_id"], request_id.as_str());
    assert_eq!(
        [
            &first["method"],
            &first["path"],
            &first["payload"],
            &first["client_ip"]
        ],
        ["POST", "/consumers", r#"{"username":"anna"}"#, "127.0.0.1"]
    );
    assert_eq!(
        (&first["status"], &first["rbac_user_id"]),
        (&json!(201), &Value::Null)
    );
    assert!(first["ttl"].as_u64() > Some(2_591_000), "{first}");
    // it is visible who has read a key, but not which one
    assert_eq!(requests[1]["path"], "/consumers/anna/key-auth/******");
    let objects = entries(&node, "/audit/objects", 2);
    assert_eq!(objects.len(), 2, "{objects:?}");
    let consumer = &objects[1];
    assert_eq!(
        [
            &consumer["dao_name"],
            &consumer["operation"],
            &consumer["entity_key"]
        ],
        ["consumers", "create", anna["id"].as_str().expect("an ID")]
    );
    assert_eq!(consumer["request_id"], request_id.as_str());
    assert!(!format!("{requests:?}{objects:?}").contains("s3cret-key"));
    let detailed = entries(&node, "/audit/objects?details=1", 2);
    assert_eq!(detailed[0]["place"], "of consumer anna");
    let page = node.admin.get("/audit/requests?size=3").expect(200);
    let rest = node
        .admin
        .get(page["next"].as_str().expect("a link"))
        .expect(200);
    assert_eq!(rest["data"][0]["request_id"], request_id.as_str());
    let earlier = node.admin.get("/audit/requests?before=1h").expect(200);
    assert_eq!(earlier["data"], json!([]));
    // an ignored filter would attribute these requests to the wrong user
    node.admin.get("/audit/requests?user=nobody").expect(400);
}

#[test]
fn nothing_is_logged_by_default() {
    let node = Node::start(&[]);
    let created = node.admin.post("/consumers", json!({"username": "anna"}));
    assert_eq!(created.header("X-Kong-Admin-Request-ID"), None);
    for path in ["/audit/requests", "/audit/objects"] {
        let list = node.admin.get(path).expect(200);
        assert_eq!(list["data"], json!([]));
        let hint = list["hint"].as_str().expect("the reason");
        assert!(hint.contains("audit_log"), "{hint}");
    }
}

#[test]
fn documents_commands_and_urls_are_logged_without_secrets() {
    let node = Node::start(&[("audit_log", "on")]);
    let text = "_format_version: '3.0'\nconsumers: [{username: a, custom_id: s3cret}]";
    node.admin.post("/config", json!({"config": text}));
    let command = "curl -H 'X-Mine: s3cret' http://shop.test";
    node.admin.post("/explain", json!({"curl": command}));
    let read = json!({"method": "GET", "path": "/consumers/a/key-auth/s3cret"});
    node.admin.post("/batch", json!({"requests": [read]}));
    let url = "http://anna:s3cret@shop.test";
    node.admin.post("/services", json!({"url": url}));
    node.admin.post("/search", json!({"credential": "s3cret"}));
    let requests = entries(&node, "/audit/requests", 5);
    let text = format!("{requests:?}");
    assert!(!text.contains("s3cret"), "{text}");
    assert!(text.contains("/consumers/a/key-auth/******"), "{text}");
}

#[test]
fn a_large_batch_cannot_hide_a_read_of_secrets() {
    let node = Node::start(&[("audit_log", "on"), ("audit_log_ignore_methods", "GET")]);
    let path = format!("/services?a={}", "b".repeat(400));
    let mut requests = vec![json!({"method": "GET", "path": path}); 300];
    requests.push(json!({"method": "get", "path": "/key-auths"}));
    requests.push(json!(["GET", "/consumers/a/key-auths/s3cret"]));
    node.admin.post("/batch", json!({"requests": requests}));
    let logged = entries(&node, "/audit/requests", 1);
    let text = logged[0]["batch"].as_str().expect("a summary");
    assert!(text.len() < 65_536 && !text.contains("s3cret"), "{text}");
    let batch: Value = serde_json::from_str(text).expect("JSON");
    let read = json!({"endpoint": "GET /key-auths", "count": 1, "paths": ["/key-auths"]});
    assert_eq!((&batch[0], &batch[1]["count"]), (&read, &json!(300)));
}

#[test]
fn batched_paths_with_the_workspace_have_their_endpoint() {
    let node = Node::start(&[("audit_log", "on"), ("audit_log_ignore_methods", "GET")]);
    let read = json!({"method": "GET", "path": "/default/key-auths"});
    node.admin.post("/batch", json!({"requests": [read]}));
    let text = entries(&node, "/audit/requests", 1)[0]["batch"].to_string();
    assert!(text.contains("GET /key-auths"), "{text}");
}

#[test]
fn clients_without_a_token_cannot_fill_the_log() {
    let node = Node::start(&[("audit_log", "on")]);
    let created = node.run(&["admin", "create", "root", "--role", "super-admin"]);
    let headers = [("Kong-Admin-Token", created.stdout.trim())];
    let path = format!("/{}", "a".repeat(5_000));
    for _ in 0..150 {
        node.admin.get(&path).expect(401);
    }
    let mut requests = Value::Null;
    wait_for("the entries are saved", || {
        let list = (node.admin).send("GET", "/audit/requests?size=1000", &headers, "");
        requests = list.expect(200)["data"].clone();
        requests[0]["status"] == 200
    });
    let entries = requests.as_array().into_iter().flatten();
    let rejected: Vec<&Value> = entries.filter(|entry| entry["status"] == 401).collect();
    assert_eq!(rejected.len(), 100);
    assert_eq!(rejected[0]["path"].as_str().map(str::len), Some(2_048));
}

#[test]
fn a_change_is_logged_after_its_client_has_reset_the_connection() {
    let node = Node::start(&[("audit_log", "on"), ("audit_log_ignore_methods", "GET")]);
    // the change waits for this vault
    let vault = TcpListener::bind("127.0.0.1:0").expect("a free port");
    vault.set_nonblocking(true).expect("a socket");
    let config = json!({"port": vault.local_addr().expect("bound").port(), "token": "t"});
    let entity = json!({"name": "hcv", "prefix": "slow", "config": config});
    node.admin.add("/vaults", entity);
    let body = json!({"cert": "{vault://slow/tls/cert}", "key": "{vault://slow/tls/key}"});
    let (path, body) = ("/certificates", body.to_string());
    let mut connection = node.admin.connect();
    connection.send(node.admin.request("POST", path, JSON, body.as_bytes()));
    let mut fetch = None;
    wait_for("the gateway asks the vault", || {
        fetch = vault.accept().ok();
        fetch.is_some()
    });
    let linger = SockRef::from(connection.stream()).set_linger(Some(Duration::ZERO));
    linger.expect("a socket");
    drop(connection);
    // by the time of this response, the gateway has seen the reset
    node.admin.get("/status").expect(200);
    drop((vault, fetch));
    assert_eq!(entries(&node, "/audit/requests", 2)[0]["path"], path);
    let objects = entries(&node, "/audit/objects", 2);
    assert_eq!(objects[0]["dao_name"], "certificates");
}

#[test]
fn the_entities_of_a_whole_configuration_are_logged() {
    let node = Node::start(&[("audit_log", "on"), ("database", "off")]);
    let document = json!({"_format_version": "3.0", "consumers": [{"username": "anna"}]});
    node.admin.post("/config", document).expect(201);
    let objects = entries(&node, "/audit/objects", 1);
    assert_eq!(objects[0]["dao_name"], "consumers");
}

#[test]
fn the_entries_of_acknowledged_changes_survive_a_crash() {
    let mut node = Node::start(&[("audit_log", "on")]);
    for count in 1..=4 {
        node.admin
            .add("/consumers", json!({"username": format!("c{count}")}));
        node.kill();
        node = node.restart();
        assert_eq!(entries(&node, "/audit/objects", 0).len(), count);
    }
}
