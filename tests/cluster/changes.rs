//! The history of changes on the nodes of a cluster.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Cluster;
use crate::support::{JSON, Node, moment, wait_for};

fn changes(node: &Node) -> Vec<Value> {
    let page = node.admin.get("/changes?source=admin_api").expect(200);
    page["data"].as_array().expect("a list").clone()
}

fn ids(node: &Node) -> Vec<Value> {
    changes(node)
        .iter()
        .map(|change| change["id"].clone())
        .collect()
}

#[test]
fn a_change_has_the_same_id_everywhere_and_can_be_reverted_on_any_node() {
    let cluster = Cluster::start(2);
    let [a, b] = &cluster.nodes[..] else {
        panic!("two nodes")
    };
    let anna = a.admin.add("/consumers", json!({"username": "anna"}));
    a.admin.add("/consumers/anna/key-auth", json!({"key": "k"}));
    a.admin.delete("/consumers/anna").expect(204);
    cluster.meet();
    assert_eq!(ids(a).len(), 3);
    assert_eq!(ids(a), ids(b));
    let last = ids(b)[0].as_str().expect("an ID").to_owned();
    let path = format!("/changes/{last}/revert");
    b.admin.json("POST", &path, Value::Null).expect(200);
    wait_for("the key is restored on the other node", || {
        let keys = a.admin.get("/key-auths").expect(200);
        keys["data"][0]["consumer"]["id"] == anna["id"]
    });
}

#[test]
fn a_node_that_joins_later_says_what_it_has_missed() {
    let mut cluster = Cluster::start(1);
    let admin = &cluster.nodes[0].admin;
    admin.add("/consumers", json!({"username": "anna"}));
    let then = moment();
    admin
        .patch("/consumers/anna", json!({"custom_id": "1"}))
        .expect(200);
    cluster.add();
    cluster.meet();
    let [first, later] = &cluster.nodes[..] else {
        panic!("two nodes")
    };
    let config = format!("/config?at={then}");
    assert_eq!(first.admin.get(&config).status, 200);
    later.admin.get(&config).expect(404);
    let known = changes(later);
    let id = known[0]["id"].as_str().expect("an ID");
    assert_eq!(ids(first)[0], id);
    let change = later.admin.get(&format!("/changes/{id}")).expect(200);
    assert!(change["rows"][0]["incomplete"].is_string(), "{change}");
    let path = format!("/changes/{id}/revert");
    later.admin.json("POST", &path, Value::Null).expect(409);
    first.admin.json("POST", &path, Value::Null).expect(200);
}

#[test]
fn a_node_that_joins_later_does_not_revert_a_part_of_a_change() {
    let mut cluster = Cluster::start(1);
    let admin = &cluster.nodes[0].admin;
    let requests = ["anna", "bob"]
        .map(|name| json!({"method": "POST", "path": "/consumers", "body": {"username": name}}));
    let batch = json!({"requests": requests});
    admin.post("/batch", batch).expect(200);
    let (id, made) = (ids(&cluster.nodes[0]).remove(0), Instant::now());
    wait_for("the change is older", || {
        admin.patch("/consumers/anna", json!({"custom_id": moment()}));
        made.elapsed() > Duration::from_millis(500)
    });
    cluster.add();
    cluster.meet();
    let later = &cluster.nodes[1].admin;
    let path = format!("/changes/{}", id.as_str().expect("an ID"));
    assert!(later.get(&path).expect(200)["incomplete"].is_string());
    let revert = format!("{path}/revert");
    later.json("POST", &revert, Value::Null).expect(409);
    later.get("/consumers/bob").expect(200);
}

#[test]
fn changes_through_a_load_balancer_are_reverted_together() {
    let cluster = Cluster::start(3);
    undo_reverts_changes_on_all(&cluster.nodes);
}

/// Makes changes on all nodes at the same time, as a sync through a load balancer does.
pub fn undo_reverts_changes_on_all(nodes: &[Node]) {
    let deck = [JSON[0], ("User-Agent", "decK/1.0")];
    nodes[0]
        .admin
        .add("/consumers", json!({"username": "of-another-tool"}));
    std::thread::scope(|threads| {
        for (number, admin) in nodes.iter().map(|node| node.admin).enumerate() {
            threads.spawn(move || {
                for name in ["anna", "ben"] {
                    let body = json!({"username": format!("{name}-{number}")}).to_string();
                    admin.send("POST", "/consumers", &deck, body).expect(201);
                }
            });
        }
    });
    let mut groups = HashSet::new();
    for node in nodes {
        wait_for("the node has all changes", || {
            changes(node).len() == nodes.len() * 2 + 1
        });
        let synced = changes(node)
            .into_iter()
            .filter(|change| change["tool"] == "deck");
        groups.extend(synced.map(|change| change["group"].to_string()));
    }
    assert_eq!(groups.len(), 1, "{groups:?}");
    let undone = nodes[1].run(&["undo"]);
    assert!(undone.success, "{undone:?}");
    let left = nodes[1].admin.get("/consumers").expect(200);
    assert_eq!(left["data"].as_array().map(Vec::len), Some(1), "{left}");
}
