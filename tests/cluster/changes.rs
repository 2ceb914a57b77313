//! The history of changes on the nodes of a cluster.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::{Node, free_ports, moment, wait_for};

use super::history::separately;
use super::{Cluster, join, ready, settings};

pub fn changes(node: &Node) -> Vec<Value> {
    let page = node.admin.get("/changes?source=admin_api").expect(200);
    page["data"].as_array().expect("a list").clone()
}

pub fn ids(node: &Node) -> Vec<Value> {
    changes(node)
        .iter()
        .map(|change| change["id"].clone())
        .collect()
}

#[test]
fn the_history_outlives_the_node_that_recorded_it() {
    let mut cluster = Cluster::start(1);
    let admin = &cluster.nodes[0].admin;
    admin.add("/consumers", json!({"username": "anna"}));
    admin.add("/consumers/anna/key-auth", json!({"key": "the-key"}));
    let config = format!("/config?at={}", moment());
    // a change that needs several pages
    let large = json!({"body": "x".repeat(300_000)});
    let requests = ["a", "b", "c"].map(|name| {
        admin.add("/services", json!({"name": name, "host": "h"}));
        let body = json!({"name": "request-termination", "config": large});
        json!({"method": "POST", "path": format!("/services/{name}/plugins"), "body": body})
    });
    let batch = json!({"requests": requests});
    admin.post("/batch", batch).expect(200);
    admin.delete("/consumers/anna").expect(204);
    let (all, former) = (changes(&cluster.nodes[0]), admin.get(&config).text());
    cluster.add();
    let later = cluster.nodes.remove(1);
    wait_for("the node is ready", || ready(&later));
    cluster.nodes[0].kill();
    assert_eq!(changes(&later), all);
    assert_eq!(later.admin.get(&config).text(), former);
    let path = format!("/changes/{}/revert", all[0]["id"].as_str().expect("an ID"));
    later.admin.json("POST", &path, Value::Null).expect(200);
    later.admin.get("/key-auths/the-key").expect(200);
}

#[test]
fn what_a_node_had_before_it_joined_is_not_the_past_of_the_cluster() {
    let (cluster, alone) = (Cluster::start(1), Node::start(&[]));
    let first = &cluster.nodes[0].admin;
    first.add("/consumers", json!({"username": "anna"}));
    alone.admin.add("/consumers", json!({"username": "ben"}));
    let config = format!("/config?at={}", moment());
    alone.admin.delete("/consumers/ben").expect(204);
    alone.admin.add("/consumers", json!({"username": "cleo"}));
    let (folder, seed) = (cluster.folder(1), cluster.listens[0].to_string());
    join(&cluster.folder(0), &seed, &folder);
    let [listen] = free_ports();
    let mut merging = settings(&folder, listen, &seed, "late").to_vec();
    merging.push(("cluster_allow_merge", "on".to_owned()));
    let late = alone.restart_with(&merging);
    wait_for("the history is copied", || {
        late.log().contains("copied the history of another node") && late.admin.is_ok(&config)
    });
    let former = late.admin.get(&config).text();
    assert!(former.contains("anna"), "{former}");
    assert!(!former.contains("username: ben"), "{former}");
}

#[test]
fn a_node_that_was_stopped_gets_the_changes_that_it_has_missed() {
    let mut cluster = Cluster::start(2);
    let admin = cluster.nodes[0].admin;
    admin.add("/consumers", json!({"username": "anna"}));
    cluster.meet();
    let mut away = cluster.nodes.remove(1);
    away.kill();
    for body in [json!({"custom_id": "1"}), json!({"tags": ["a"]})] {
        admin.patch("/consumers/anna", body).expect(200);
    }
    let back = away.restart();
    wait_for("the gap is filled", || {
        changes(&back) == changes(&cluster.nodes[0])
    });
}

#[test]
fn a_revert_does_not_bring_back_a_key_that_another_node_has_revoked() {
    let mut cluster = Cluster::start(2);
    let admin = cluster.nodes[0].admin;
    admin.add("/consumers", json!({"username": "anna"}));
    admin.add("/consumers/anna/key-auth", json!({"key": "leaked"}));
    cluster.meet();
    let delete = |node: &Node, path: &str| {
        node.admin.delete(path).expect(204);
        ids(node)[0].as_str().expect("an ID").to_owned()
    };
    let (mut deletion, mut revocation) = (String::new(), String::new());
    separately(
        &mut cluster,
        |node| deletion = delete(node, "/consumers/anna"),
        |node| revocation = delete(node, "/key-auths/leaked"),
    );
    let first = &cluster.nodes[0];
    wait_for("the revocation arrives", || ids(first)[0] == revocation);
    let path = format!("/changes/{deletion}/revert");
    let refused = first.admin.json("POST", &path, Value::Null).expect(409);
    assert_eq!(refused["changes"][0]["id"], revocation);
}

#[test]
fn a_deletion_is_only_reverted_if_later_changes_cancel_out() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let revert = |id: &Value, status| {
        let path = format!("/changes/{}/revert", id.as_str().expect("an ID"));
        node.admin.json("POST", &path, Value::Null).expect(status)["id"].clone()
    };
    let delete = || {
        node.admin.delete("/consumers/anna").expect(204);
        ids(node).remove(0)
    };
    node.admin.add("/consumers", json!({"username": "anna"}));
    let first = delete();
    revert(&revert(&first, 200), 200);
    revert(&first, 200);
    let second = delete();
    revert(&first, 409);
    revert(&second, 200);
    node.admin.get("/consumers/anna").expect(200);
}

/// A node whose history is too small for any change, so that others can't copy it.
fn forgetful_cluster() -> Cluster {
    let mut cluster = Cluster::start(0);
    cluster.add_with(&[("change_history_size", "1")]);
    cluster.meet();
    cluster
}

#[test]
fn a_node_that_joins_later_says_what_it_has_missed() {
    let mut cluster = forgetful_cluster();
    let admin = &cluster.nodes[0].admin;
    admin.add("/consumers", json!({"username": "anna"}));
    let then = moment();
    admin
        .patch("/consumers/anna", json!({"custom_id": "1"}))
        .expect(200);
    cluster.add();
    cluster.meet();
    let later = &cluster.nodes[1];
    later.admin.get(&format!("/config?at={then}")).expect(404);
    let known = changes(later);
    assert!(known[0]["incomplete"].is_string(), "{known:?}");
    let id = known[0]["id"].as_str().expect("an ID");
    let change = later.admin.get(&format!("/changes/{id}")).expect(200);
    assert!(change["rows"][0]["incomplete"].is_string(), "{change}");
    let path = format!("/changes/{id}/revert");
    later.admin.json("POST", &path, Value::Null).expect(409);
}

#[test]
fn a_node_that_joins_later_does_not_revert_a_part_of_a_change() {
    let mut cluster = forgetful_cluster();
    let admin = &cluster.nodes[0].admin;
    let requests = ["anna", "bob"]
        .map(|name| json!({"method": "POST", "path": "/consumers", "body": {"username": name}}));
    let batch = json!({"requests": requests});
    admin.post("/batch", batch).expect(200);
    let made = Instant::now();
    wait_for("the change is older", || {
        admin.patch("/consumers/anna", json!({"custom_id": moment()}));
        made.elapsed() > Duration::from_millis(500)
    });
    cluster.add();
    cluster.meet();
    let id = ids(&cluster.nodes[1]).pop().expect("the oldest change");
    let later = &cluster.nodes[1].admin;
    let path = format!("/changes/{}", id.as_str().expect("an ID"));
    assert!(later.get(&path).expect(200)["incomplete"].is_string());
    let revert = format!("{path}/revert");
    later.json("POST", &revert, Value::Null).expect(409);
    later.get("/consumers/bob").expect(200);
}
