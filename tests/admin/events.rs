//! `/events`, and the health of targets that some of them are about.

use std::io::Write;

use serde_json::{Value, json};
use support::{Connection, JSON, Node, free_ports, wait_for};

use crate::in_memory::InMemoryNode;

/// Follows the events with the token of a user.
fn follow(node: &Node, token: &str) -> Connection {
    let mut stream = node.admin.connect();
    let headers = [("Accept", "text/event-stream"), ("Kong-Admin-Token", token)];
    let request = node.admin.request("GET", "/events", &headers, b"");
    stream.write_all(&request).expect("the node reads");
    let head = stream.read_until("\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(head.contains("text/event-stream"), "{head}");
    stream.read_until(":\n\n");
    stream
}

/// The next event of this type.
fn next(stream: &mut Connection, kind: &str) -> Value {
    stream.read_until(&format!("event: {kind}\ndata: "));
    serde_json::from_str(&stream.read_until("\n")).expect("JSON")
}

#[test]
fn changes_and_the_health_of_targets_are_events() {
    let node = Node::start(&[]);
    let mut stream = follow(&node, "");
    let [closed] = free_ports();
    let checks = json!({"active": {
        "healthy": {"interval": 0.1, "successes": 1},
        "unhealthy": {"interval": 0.1, "tcp_failures": 1},
    }});
    let upstream = node
        .admin
        .add("/upstreams", json!({"name": "u", "healthchecks": checks}));
    let event = next(&mut stream, "change");
    let created = json!({"created": 1, "updated": 0, "deleted": 0});
    assert_eq!(event["change"]["entities"], json!({"upstreams": created}));
    let target = json!({"target": closed.to_string()});
    let target = node.admin.add("/upstreams/u/targets", target);
    let event = next(&mut stream, "health");
    assert_eq!(
        event["upstream"],
        json!({"id": upstream["id"], "name": "u"})
    );
    assert_eq!(event["address"], closed.to_string());
    assert_eq!(event["healthy"], false);
    let listed = node.admin.get("/events?type=health").expect(200);
    assert_eq!(listed["data"], json!([event]));

    let list = node.admin.get("/upstreams?health=1").expect(200);
    assert_eq!(list["missing_nodes"], json!([]));
    let health = &list["data"][0]["health"];
    assert_eq!(
        (&health["healthy"], &health["checks"]),
        (&json!(false), &json!(true))
    );
    let shown = &health["targets"][0];
    assert_eq!(
        (&shown["id"], &shown["healthy_on"]),
        (&target["id"], &json!(0))
    );
    let own = &shown["nodes"][0];
    assert_eq!(own["state"], "UNHEALTHY");
    assert_eq!(own["check"], "connection failed");
    assert!(own["since"].as_u64() <= own["checked_at"].as_u64(), "{own}");
    assert_eq!(own["addresses"][0]["port"], closed.port());
    let one = node.admin.get("/upstreams/u?health=1").expect(200);
    assert_eq!(one["health"]["targets"][0]["id"], target["id"]);
    assert!(own["check_ms"].is_f64() && own["addresses"][0].get("transitions").is_none());
    let path = format!("/upstreams/u/targets/{closed}/healthy");
    assert_eq!(node.admin.put(&path, Value::Null).status, 204);
    let one = node.admin.get("/upstreams/u?health=1").expect(200);
    let address = &one["health"]["targets"][0]["nodes"][0]["addresses"][0];
    let [failed, marked] = [0, 1].map(|at| &address["transitions"][at]);
    assert_eq!(
        (&failed["healthy"], &failed["cause"]),
        (&json!(false), &json!("connection failed"))
    );
    assert_eq!(
        (&marked["healthy"], &marked["cause"]),
        (&json!(true), &Value::Null)
    );
    assert!(address["known_since"].as_u64() <= failed["at"].as_u64());
}

/// A user's token.
fn user(node: &Node, token: &str, name: &str, role: &str) -> String {
    let body = json!({"name": name, "roles": role}).to_string();
    let headers = [JSON[0], ("Kong-Admin-Token", token)];
    let created = node.admin.send("POST", "/rbac/users", &headers, body);
    let token = created.expect(201)["user_token"].take();
    token.as_str().expect("a token").to_owned()
}

#[test]
fn events_are_limited_to_what_a_user_may_read() {
    let node = Node::start(&[]);
    let mut anyone = follow(&node, "");
    let root = user(&node, "", "root", "super-admin");
    // now a token is required
    let (_, _) = anyone.rest();
    let operator = user(&node, &root, "operator", "operator");
    let mut stream = follow(&node, &operator);
    let headers = [JSON[0], ("Kong-Admin-Token", root.as_str())];
    for (path, body) in [
        ("/vaults", json!({"name": "env", "prefix": "hidden"})),
        ("/consumers", json!({"username": "shown"})),
    ] {
        let created = node.admin.send("POST", path, &headers, body.to_string());
        assert_eq!(created.status, 201);
    }
    let event = next(&mut stream, "change");
    assert_eq!(event["change"]["entities"]["vaults"], Value::Null);
    assert_eq!(event["change"]["entities"]["consumers"]["created"], 1);
    let headers = [("Kong-Admin-Token", root.as_str())];
    let deleted = node
        .admin
        .send("DELETE", "/rbac/users/operator", &headers, "");
    assert_eq!(deleted.status, 204);
    stream.rest();
}

#[test]
#[ignore = "slow"]
fn one_client_cannot_follow_too_often() {
    let node = InMemoryNode::start();
    assert_eq!(node.admin.get("/events").expect(200)["data"], json!([]));
    let request = node
        .admin
        .request("GET", "/events", &[("Accept", "text/event-stream")], b"");
    let mut streams = Vec::new();
    for _ in 0..16 {
        let mut stream = node.admin.connect();
        stream.send(&request);
        stream.read_until(":\n\n");
        streams.push(stream);
    }
    let mut rejected = node.admin.connect();
    rejected.send(&request);
    let rejected = rejected.response();
    assert_eq!(rejected.status, 503);
    assert_eq!(rejected.header("Retry-After"), Some("60"));
    drop(streams);
    wait_for("another client can follow", || {
        let mut stream = node.admin.connect();
        stream.send(&request);
        stream.read_until("\r\n").contains("200")
    });
}
