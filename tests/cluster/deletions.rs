//! Deleting entities that conflict with others, or that only unreachable nodes have.

use serde_json::json;
use support::{Node, wait_for};

use super::link::LinkedCluster;
use super::write;

/// Creates a key without waiting for other nodes. Returns its ID.
fn add_key(node: &Node, number: usize) -> String {
    let key = json!({"key": format!("key-{number}")});
    let created = write(node, "POST", "/consumers/ann/key-auth", "none", key).expect(201);
    created["id"].as_str().expect("an ID").to_owned()
}

fn key_of(node: &Node, consumer: &str) -> String {
    let path = format!("/consumers/{consumer}/key-auth");
    let key = node.admin.add(&path, json!({"key": "same"}));
    key["id"].as_str().expect("an ID").to_owned()
}

#[test]
fn a_key_that_lost_a_conflict_can_be_deleted() {
    let linked = LinkedCluster::start(3);
    let nodes = &linked.cluster.nodes;
    for consumer in ["ann", "bob"] {
        nodes[0]
            .admin
            .add("/consumers", json!({"username": consumer}));
    }
    linked.cluster.meet();
    linked.isolate(2);
    let winner = key_of(&nodes[0], "ann");
    let loser = key_of(&nodes[2], "bob");
    linked.mend();
    for id in [loser, winner] {
        let deleted = nodes[1].admin.delete(&format!("/key-auths/{id}"));
        assert_eq!(deleted.status, 204);
    }
    nodes[1]
        .admin
        .post("/cluster/barrier", json!({}))
        .expect(200);
    for node in nodes {
        assert_eq!(node.admin.get("/key-auths").expect(200)["data"], json!([]));
        let conflicts = node.admin.get("/cluster/conflicts").expect(200);
        assert_eq!(conflicts["data"], json!([]));
    }
}

/// A cluster in which a plugin, a target, a key, a membership, and a route with its plugin are not
/// in effect. Also returns the path of that route's deleted service.
fn with_inactive_entities() -> (LinkedCluster, String) {
    let linked = LinkedCluster::start(3);
    let nodes = &linked.cluster.nodes;
    let admin = &nodes[0].admin;
    admin.add("/consumers", json!({"username": "ann"}));
    admin.add("/consumer_groups", json!({"name": "staff"}));
    admin.add("/upstreams", json!({"name": "pool"}));
    let service = admin.add("/services", json!({"host": "shop.test"}));
    let service = format!("/services/{}", service["id"].as_str().expect("an ID"));
    linked.cluster.meet();
    linked.isolate(2);
    for node in [&nodes[0], &nodes[2]] {
        let admin = &node.admin;
        admin.add("/plugins", json!({"name": "cors"}));
        admin.add("/upstreams/pool/targets", json!({"target": "127.0.0.1:1"}));
        admin.add(
            "/consumer_groups/staff/consumers",
            json!({"consumer": "ann"}),
        );
        key_of(node, "ann");
    }
    admin.delete(&service).expect(204);
    let (other, route) = (&nodes[2].admin, json!({"name": "orphan", "paths": ["/"]}));
    other.add(&format!("{service}/routes"), route);
    other.add("/routes/orphan/plugins", json!({"name": "key-auth"}));
    linked.mend();
    (linked, service)
}

#[test]
fn inactive_entities_can_be_deleted_but_not_in_a_batch() {
    let (linked, _) = with_inactive_entities();
    let admin = &linked.cluster.nodes[1].admin;
    admin.delete("/upstreams/pool").expect(204);
    let conflicts = || admin.get("/cluster/conflicts").expect(200)["data"].take();
    let all = conflicts();
    assert_eq!(all.as_array().map(Vec::len), Some(6), "{all}");
    for conflict in all.as_array().expect("a list") {
        let [entity, id] = ["entity", "id"].map(|field| conflict[field].as_str().expect("text"));
        let path = format!("/{entity}/{id}");
        if matches!(entity, "plugins" | "routes") {
            let batch = json!({"requests": [{"method": "DELETE", "path": path}]});
            admin.post("/batch?dry_run=1", batch.clone()).expect(409);
            admin.post("/batch", batch).expect(409);
            admin.delete(&format!("{path}?dry_run=1")).expect(409);
        }
        admin
            .delete(&format!("/cluster/conflicts{path}"))
            .expect(204);
    }
    assert_eq!(conflicts(), json!([]));
    let active = admin.get("/key-auths/same").expect(200);
    let id = active["id"].as_str().expect("an ID");
    admin
        .delete(&format!("/cluster/conflicts/key-auths/{id}"))
        .expect(404);
}

#[test]
fn a_route_without_its_service_has_an_alert_that_says_so() {
    let (linked, _) = with_inactive_entities();
    wait_for("the alert is open", || {
        let alerts = linked.cluster.nodes[1].admin.get("/alerts").expect(200);
        let alerts = alerts.to_string();
        alerts.contains("'orphan' is not in effect") && alerts.contains("belongs to was deleted")
    });
}

#[test]
fn dry_runs_name_the_entities_that_they_activate() {
    let (linked, service) = with_inactive_entities();
    let admin = &linked.cluster.nodes[1].admin;
    let plugins = admin.get("/plugins").expect(200);
    let id = plugins["data"][0]["id"].as_str().expect("an ID");
    let plugin = format!("/plugins/{id}");
    for (method, path, body, expected) in [
        ("PUT", service.as_str(), json!({"host": "shop.test"}), 2),
        ("DELETE", plugin.as_str(), json!({}), 1),
        ("PATCH", plugin.as_str(), json!({"enabled": false}), 0),
        ("DELETE", "/upstreams/pool", json!({}), 0),
        // its duplicate is revoked too
        ("DELETE", "/key-auths/same", json!({}), 0),
    ] {
        let tried = admin
            .json(method, &format!("{path}?dry_run=1"), body)
            .expect(200);
        let activated = tried["activated"].as_array().map_or(0, Vec::len);
        assert_eq!(activated, expected, "{method} {path}: {tried}");
    }
}

#[test]
fn revoking_a_key_also_revokes_its_duplicate() {
    let linked = LinkedCluster::start(3);
    let nodes = &linked.cluster.nodes;
    nodes[0].admin.add("/consumers", json!({"username": "ann"}));
    linked.cluster.meet();
    linked.isolate(2);
    for node in [&nodes[0], &nodes[2]] {
        for key in ["deleted", "rotated", "tagged", "expired"] {
            node.admin
                .add("/consumers/ann/key-auth", json!({"key": key}));
        }
        node.admin
            .add("/consumers/ann/acls", json!({"group": "staff"}));
    }
    linked.mend();
    let admin = &nodes[1].admin;
    admin.delete("/key-auths/deleted").expect(204);
    admin.delete("/consumers/ann/acls/staff").expect(204);
    admin
        .patch("/key-auths/rotated", json!({"key": "new"}))
        .expect(200);
    admin
        .patch("/key-auths/tagged", json!({"tags": ["a"]}))
        .expect(200);
    admin
        .patch("/key-auths/expired", json!({"ttl": 1}))
        .expect(200);
    wait_for("the duplicate of the expired key is deleted", || {
        admin.get("/cluster/conflicts").expect(200)["data"][1].is_null()
    });
    admin.post("/cluster/barrier", json!({})).expect(200);
    for node in nodes {
        for path in [
            "/key-auths/deleted",
            "/key-auths/rotated",
            "/key-auths/expired",
            "/consumers/ann/acls/staff",
        ] {
            assert_eq!(node.admin.get(path).status, 404, "{path}");
        }
        let conflicts = node.admin.get("/cluster/conflicts").expect(200);
        assert_eq!(conflicts["data"].as_array().map(Vec::len), Some(1));
    }
    admin.delete("/consumers/ann").expect(204);
    let undone = nodes[1].run(&["undo", "--force"]);
    assert!(undone.success, "{undone:?}");
    admin.get("/key-auths/tagged").expect(200);
}

#[test]
fn the_password_of_another_consumer_is_no_duplicate() {
    let linked = LinkedCluster::start(3);
    let nodes = &linked.cluster.nodes;
    let consumers = [(&nodes[0], "ann"), (&nodes[2], "bob")];
    for (node, name) in consumers {
        node.admin.add("/consumers", json!({"username": name}));
    }
    linked.cluster.meet();
    linked.isolate(2);
    for (node, name) in consumers {
        let path = format!("/consumers/{name}/basic-auth");
        node.admin
            .add(&path, json!({"username": "x", "password": name}));
        key_of(node, name);
    }
    linked.mend();
    let admin = &nodes[1].admin;
    admin.delete("/consumers/ann").expect(204);
    admin.get("/consumers/bob/basic-auth/x").expect(200);
    admin.get("/key-auths/same").expect(404);
}

#[test]
fn a_key_that_only_unreachable_nodes_know_can_be_deleted() {
    let linked = LinkedCluster::start(3);
    let nodes = &linked.cluster.nodes;
    nodes[0].admin.add("/consumers", json!({"username": "ann"}));
    linked.cluster.meet();
    linked.isolate(2);
    let id = key_of(&nodes[0], "ann");
    let deleted = nodes[2].admin.delete(&format!("/key-auths/{id}"));
    assert_eq!(deleted.status, 204);
    linked.mend();
    for node in nodes {
        assert_eq!(node.admin.get("/key-auths").expect(200)["data"], json!([]));
    }
}

#[test]
fn a_team_cannot_delete_the_inactive_entities_of_others() {
    let (linked, _) = with_inactive_entities();
    let admin = &linked.cluster.nodes[1].admin;
    let conflicts = admin.get("/cluster/conflicts").expect(200);
    let mut all = conflicts["data"].as_array().into_iter().flatten();
    let plugin = all.find(|conflict| conflict["entity"] == "plugins");
    let id = plugin
        .and_then(|plugin| plugin["id"].as_str())
        .expect("an ID");
    let root = linked.cluster.nodes[1].run(&["admin", "create", "root", "--role", "super-admin"]);
    let root = json!({"user_token": root.stdout.trim()});
    let send = |user: &serde_json::Value, method: &str, path: &str, body: &str| {
        let token = user["user_token"].as_str().expect("a token");
        let form = ("Content-Type", "application/x-www-form-urlencoded");
        admin.send(method, path, &[form, ("Kong-Admin-Token", token)], body)
    };
    let [.., member] = [
        ("/rbac/roles", "name=team"),
        ("/rbac/roles/team/endpoints", "endpoint=*&actions=*"),
        (
            "/rbac/roles/team/entities",
            "entity_type=tags&entity_id=team&actions=*",
        ),
        ("/rbac/users", "name=member&roles=team"),
    ]
    .map(|(path, body)| send(&root, "POST", path, body).expect(201));
    let path = format!("/cluster/conflicts/plugins/{id}");
    send(&member, "DELETE", &format!("/plugins/{id}"), "");
    send(&member, "DELETE", &path, "").expect(403);
    // it is still there
    send(&root, "DELETE", &path, "").expect(204);
}

fn delete_in_batch(node: &Node, id: &str) -> u16 {
    let request = json!({"method": "DELETE", "path": format!("/key-auths/{id}")});
    let batch = json!({"requests": [request]});
    node.admin.post("/batch", batch).status
}

#[test]
fn a_batch_only_confirms_deletions_that_take_effect() {
    let linked = LinkedCluster::start(3);
    let nodes = &linked.cluster.nodes;
    nodes[0].admin.add("/consumers", json!({"username": "ann"}));
    linked.cluster.meet();
    for number in 0..20 {
        assert_eq!(delete_in_batch(&nodes[2], &add_key(&nodes[0], number)), 200);
    }
    let unknown = "12345678-0000-4000-8000-000000000000";
    assert_eq!(delete_in_batch(&nodes[2], unknown), 200);
    linked.cluster.meet();
    let left = nodes[0].admin.get("/key-auths").expect(200);
    assert_eq!(left["data"], json!([]));
    linked.isolate(2);
    assert_eq!(delete_in_batch(&nodes[2], &key_of(&nodes[0], "ann")), 503);
}
