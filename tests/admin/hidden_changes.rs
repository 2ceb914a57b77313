//! Changes that a user may not see.

use serde_json::json;
use support::Node;

use crate::changes::{changes, id, run};

#[test]
fn a_group_lists_only_the_changes_that_a_user_may_see() {
    let node = Node::start(&[]);
    let command = ("X-Troop-Command", "11111111-1111-4111-8111-111111111111");
    let form = ("Content-Type", "application/x-www-form-urlencoded");
    for (path, body) in [
        ("/consumers", "username=anna"),
        ("/consumers/anna/key-auth", "key=secret"),
    ] {
        let response = node.admin.send("POST", path, &[command, form], body);
        response.expect(201);
    }
    let group = node.admin.get("/changes").expect(200)["data"][0]["group"].take();
    let path = format!("/changes/{}", group.as_str().expect("an ID"));
    for (role, visible) in [("super-admin", 2), ("operator", 1)] {
        let token = node.run(&["admin", "create", role, "--role", role]).stdout;
        let headers = [("Kong-Admin-Token", token.trim())];
        let found = node.admin.send("GET", &path, &headers, "").expect(200);
        assert_eq!(found["changes"].as_array().map(Vec::len), Some(visible));
    }
}

#[test]
fn a_revert_does_not_skip_what_the_role_hides() {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let requests = json!([
        {"method": "POST", "path": "/services", "body": {"name": "a", "host": "a.test"}},
        {"method": "POST", "path": "/consumers/anna/key-auth", "body": {"key": "the-key"}},
    ]);
    let batch = json!({"requests": requests});
    node.admin.post("/batch", batch).expect(200);
    let revert = format!("/changes/{}/revert", id(&changes(&node, "?size=1")[0]));
    let created = run(&node, &["admin", "create", "ola", "--role", "operator"]);
    let headers = [("Kong-Admin-Token", created.stdout.trim())];
    for path in [format!("{revert}?force=1"), revert] {
        let response = node.admin.send("POST", &path, &headers, "");
        assert!(!response.text().contains("the-key"));
        assert_eq!(response.status, 403);
    }
}

#[test]
fn a_revert_reveals_nothing_that_the_role_hides() {
    let node = Node::start(&[]);
    let add = |name: &str| {
        node.admin.add("/consumers", json!({"username": name}));
        let path = format!("/consumers/{name}/key-auth");
        node.admin.add(&path, json!({"key": "the-live-key"}));
        changes(&node, "?size=1")[0].clone()
    };
    let hidden = add("old");
    node.admin.delete("/consumers/old").expect(204);
    let deletion = changes(&node, "?size=1")[0].clone();
    add("new");
    let created = run(&node, &["admin", "create", "ola", "--role", "operator"]);
    let headers = [("Kong-Admin-Token", created.stdout.trim())];
    for (change, status) in [(deletion, 403), (hidden, 404)] {
        let revert = format!("/changes/{}/revert?dry_run=1&force=1", id(&change));
        let response = node.admin.send("POST", &revert, &headers, "");
        assert!(!response.text().contains("the-live-key"));
        assert_eq!(response.status, status);
    }
}

#[test]
fn the_history_hides_the_targets_of_forbidden_upstreams() {
    let node = Node::start(&[]);
    node.admin.add("/upstreams", json!({"name": "u"}));
    let target = json!({"target": "10.0.0.1:80"});
    node.admin.add("/upstreams/u/targets", target);
    node.admin.add("/rbac/roles", json!({"name": "r"}));
    for (endpoint, negative) in [("*", false), ("/upstreams/*", true)] {
        let permission = json!({"endpoint": endpoint, "actions": "*", "negative": negative});
        node.admin.add("/rbac/roles/r/endpoints", permission);
    }
    let created = run(&node, &["admin", "create", "ola", "--role", "r"]);
    let headers = [("Kong-Admin-Token", created.stdout.trim())];
    let list = node
        .admin
        .send("GET", "/changes?entity=targets", &headers, "");
    assert_eq!(list.expect(200)["data"], json!([]));
}
