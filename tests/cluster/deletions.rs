//! Deleting entities that have just been created on another node.

use serde_json::json;

use super::link::LinkedCluster;
use super::{Cluster, write};
use crate::support::{Node, wait_for};

/// Creates a key without waiting for other nodes. Returns its ID.
fn add_key(node: &Node, number: usize) -> String {
    let key = json!({"key": format!("key-{number}")});
    let created = write(node, "POST", "/consumers/ann/key-auth", "none", key).expect(201);
    created["id"].as_str().expect("an ID").to_owned()
}

#[test]
fn a_key_that_was_just_created_elsewhere_can_be_deleted() {
    let cluster = Cluster::start(2);
    let [first, second] = &cluster.nodes[..] else {
        panic!("two nodes")
    };
    first.admin.add("/consumers", json!({"username": "ann"}));
    for number in 0..50 {
        let id = add_key(first, number);
        let deleted = second.admin.delete(&format!("/key-auths/{id}"));
        assert_eq!(deleted.status, 204, "{}", deleted.text());
    }
    for node in [first, second] {
        node.admin.post("/cluster/barrier", json!({})).expect(200);
    }
    for node in [first, second] {
        let left = node.admin.get("/key-auths").expect(200);
        assert_eq!(left["data"], json!([]));
    }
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
    let undone = nodes[1].run(&["undo"]);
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
