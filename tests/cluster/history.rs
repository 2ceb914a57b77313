//! The history of records, conflicts, and the quarantine.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{JSON, Node, free_ports, wait_for};

use super::{Cluster, join, ready, settings, status};

fn id(row: &Value) -> &str {
    row["id"].as_str().expect("an id")
}

fn history(node: &Node, kind: &str, id: &str) -> Vec<Value> {
    node.admin
        .get(&format!("/cluster/history/{kind}/{id}"))
        .expect(200)["versions"]
        .as_array()
        .cloned()
        .expect("versions")
}

#[test]
fn the_history_of_a_record_shows_who_wrote_it_and_why_it_is_not_in_effect() {
    let cluster = Cluster::start(2);
    let [a, b] = &cluster.nodes[..] else {
        panic!("two nodes")
    };
    let consumer = a.admin.add("/consumers", json!({"username": "one"}));
    let key = a
        .admin
        .add("/consumers/one/key-auth", json!({"key": "the-key"}));
    b.admin
        .patch("/consumers/one", json!({"custom_id": "x"}))
        .expect(200);
    cluster.meet();
    for node in &cluster.nodes {
        let versions = history(node, "consumers", id(&consumer));
        let [version] = &versions[..] else {
            panic!("one version: {versions:?}")
        };
        assert_eq!(
            (&version["node"], &version["alive"], &version["effective"]),
            (&json!(b.id()), &json!(true), &json!(true))
        );
        assert_eq!(
            (
                &version["origin"]["source"],
                &version["origin"]["client"],
                version["origin"]["at"].as_u64() > Some(0)
            ),
            (&json!("admin_api"), &json!("127.0.0.1"), true)
        );
        assert_eq!(
            (
                &version["current"],
                &version["reasons"],
                &version["body"]["custom_id"]
            ),
            (&json!(true), &json!([]), &json!("x"))
        );
        assert_eq!(
            history(node, "keyauth_credentials", id(&key))[0]["body"]["key"],
            "******"
        );
        assert_eq!(
            node.admin
                .get("/consumers/one")
                .expect(200)
                .get("_conflict"),
            None
        );
    }
    b.admin.delete("/consumers/one");
    cluster.meet();
    for (kind, id) in [
        ("consumers", id(&consumer)),
        ("keyauth_credentials", id(&key)),
    ] {
        let version = &history(a, kind, id)[0];
        assert_eq!(
            (
                &version["alive"],
                &version["effective"],
                &version["reasons"]
            ),
            (&json!(false), &json!(false), &json!(["it is deleted"]))
        );
    }
    for path in [
        "/cluster/history/consumers/nobody",
        "/cluster/history/nothing/x",
        "/cluster/quarantine/consumers/x",
    ] {
        let method = if path.contains("quarantine") {
            "DELETE"
        } else {
            "GET"
        };
        assert_eq!(a.admin.json(method, path, Value::Null).status, 404);
    }
}

/// Calls `first` with the first node while the second one is stopped, and `second` the other way
/// round. Then starts both nodes.
pub fn separately(cluster: &mut Cluster, first: impl FnOnce(&Node), second: impl FnOnce(&Node)) {
    let mut two = cluster.nodes.remove(1);
    two.kill();
    first(&cluster.nodes[0]);
    cluster.nodes[0].kill();
    let two = two.restart();
    wait_for("the second node is ready alone", || ready(&two));
    second(&two);
    let one = cluster.nodes.remove(0).restart();
    cluster.nodes = vec![one, two];
    cluster.meet();
}

/// Changes a consumer, adds a key to it, and adds a consumer named `double`. Returns the new
/// consumer and the key. The changes of two nodes are in conflict.
fn write_conflicts(node: &Node, consumer: &str, custom_id: &str) -> (Value, Value) {
    node.admin
        .patch(consumer, json!({"custom_id": custom_id}))
        .expect(200);
    let double = node.admin.add("/consumers", json!({"username": "double"}));
    let key = json!({"key": "doubled"});
    let key = node.admin.add(&format!("{consumer}/key-auth"), key);
    (double, key)
}

#[test]
fn identical_edits_need_no_decision() {
    let mut cluster = Cluster::start(2);
    let anna = cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "anna"}));
    cluster.meet();
    let edit = |node: &Node| {
        node.admin
            .patch("/consumers/anna", json!({"custom_id": "7"}))
            .expect(200);
    };
    separately(&mut cluster, edit, edit);
    let history = format!("/cluster/history/consumers/{}", id(&anna));
    wait_for("the lost version is resolved", || {
        let mut nodes = cluster.nodes.iter();
        nodes.any(|node| node.admin.get(&history).expect(200)["versions"][1]["resolved"] == true)
    });
    for node in &cluster.nodes {
        let get = |path| node.admin.get(path).expect(200);
        assert_eq!(get("/cluster/conflicts")["data"], json!([]));
        assert!(get("/consumers/anna")["_conflict"].is_null());
        assert!(!get("/alerts").to_string().contains("conflict"));
    }
}

#[test]
fn the_node_whose_edit_won_lists_and_resolves_the_conflict() {
    let mut cluster = Cluster::start(2);
    let admin = &cluster.nodes[0].admin;
    admin.add("/consumers", json!({"username": "anna"}));
    let key = admin.add("/consumers/anna/key-auth", json!({"key": "secret-0"}));
    let path = format!("/key-auths/{}", id(&key));
    cluster.meet();
    separately(
        &mut cluster,
        |node| {
            node.admin
                .patch(&path, json!({"key": "secret-1"}))
                .expect(200);
        },
        |node| {
            node.admin
                .patch(&path, json!({"key": "secret-2"}))
                .expect(200);
        },
    );
    for node in &cluster.nodes {
        wait_for("the conflict is listed once", || {
            let listed = node.admin.get("/cluster/conflicts").expect(200);
            assert!(!listed.to_string().contains("secret-"), "{listed}");
            listed["data"].as_array().map(Vec::len) == Some(1)
        });
        wait_for("it is an alert, whichever node looks for problems", || {
            let alerts = node.admin.get("/alerts").expect(200);
            alerts.to_string().contains("has conflicting versions")
        });
    }
    cluster.nodes[1].admin.patch(&path, json!({})).expect(200);
    cluster.meet();
    for node in &cluster.nodes {
        let listed = node.admin.get("/cluster/conflicts").expect(200);
        assert_eq!(listed["data"], json!([]));
    }
}

#[test]
fn conflicts_are_shown_with_the_entity_until_they_are_resolved() {
    let mut cluster = Cluster::start(2);
    let consumer = cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "edited"}));
    cluster.meet();
    let path = format!("/consumers/{}", id(&consumer));
    let (mut first, mut second) = (None, None);
    separately(
        &mut cluster,
        |node| first = Some(write_conflicts(node, &path, "of-one")),
        |node| second = Some(write_conflicts(node, &path, "of-two")),
    );
    let (Some((_, winner_key)), Some((loser, loser_key))) = (&first, &second) else {
        panic!("both have written")
    };
    for node in &cluster.nodes {
        // the consumer that lost its username is in effect without it, and shows the conflict
        let shown = node
            .admin
            .get(&format!("/consumers/{}", id(loser)))
            .expect(200);
        assert_eq!(shown["username"], Value::Null);
        let response = node.admin.get(&format!("/consumers/{}", id(loser)));
        assert!(response.header("ETag").is_some());
        let reason = shown["_conflict"]["reasons"][0].as_str().expect("a reason");
        assert!(
            reason.starts_with("in effect without its username"),
            "{reason}"
        );
        assert_eq!(
            shown["_conflict"]["history"],
            format!("/cluster/history/consumers/{}", id(loser))
        );
        assert_eq!(
            node.admin
                .get("/consumers/double")
                .expect(200)
                .get("_conflict"),
            None
        );
        let list = node.admin.get("/consumers").expect(200);
        assert!(!list.to_string().contains("_conflict"), "{list}");
        // the key that lost is not in effect
        let version = &history(node, "keyauth_credentials", id(loser_key))[0];
        let reason = format!(
            "key-auths/{} has used the same key for longer",
            id(winner_key)
        );
        assert_eq!(
            (&version["effective"], &version["reasons"]),
            (&json!(false), &json!([reason]))
        );
        assert!(history(node, "keyauth_credentials", id(winner_key))[0]["effective"] == true);
    }
    // only the node whose change lost shows the conflict
    let mut seen = Vec::new();
    for (number, node) in cluster.nodes.iter().enumerate() {
        if node.admin.get(&path).expect(200).get("_conflict").is_some() {
            seen.push(number);
        }
    }
    let [seen] = seen[..] else {
        panic!("one node shows the conflict, not {seen:?}")
    };
    // also after a restart
    let before = cluster.nodes[seen]
        .admin
        .get("/cluster/conflicts")
        .expect(200);
    let mut again = cluster.nodes.remove(seen);
    again.signal(Signal::SIGTERM);
    again.exit_code();
    cluster.nodes.insert(seen, again.restart());
    cluster.meet();
    let seen = &cluster.nodes[seen];
    let after = seen.admin.get("/cluster/conflicts").expect(200);
    assert_eq!(after["data"], before["data"]);
    let status = seen.admin.get("/cluster/status").expect(200);
    assert_eq!(status["conflicts"], 3);
    let versions = history(seen, "consumers", id(&consumer));
    assert_eq!(
        (
            &versions[0]["body"]["custom_id"],
            &versions[1]["body"]["custom_id"]
        ),
        (&json!("of-two"), &json!("of-one"))
    );
    assert_eq!(
        (&versions[1]["effective"], &versions[1]["resolved"]),
        (&json!(false), &json!(false))
    );
    let conflicts = seen.admin.get("/cluster/conflicts").expect(200);
    let mut listed: Vec<&str> = conflicts["data"]
        .as_array()
        .expect("a list")
        .iter()
        .map(id)
        .collect();
    let mut expected = vec![id(&consumer), id(loser), id(loser_key)];
    listed.sort_unstable();
    expected.sort_unstable();
    assert_eq!(listed, expected, "{conflicts}");
    // changing the entities resolves the conflicts
    for row in [&consumer, loser] {
        let path = format!("/consumers/{}", id(row));
        let mut shown = seen.admin.get(&path).expect(200);
        shown["username"] = format!("resolved {}", id(row)).into();
        let response = seen.admin.put(&path, shown).expect(200);
        assert_eq!(response.get("_conflict"), None);
        assert_eq!(seen.admin.get(&path).expect(200).get("_conflict"), None);
    }
    assert_eq!(
        history(seen, "consumers", id(&consumer))[1]["resolved"],
        true
    );
    let gone = seen
        .admin
        .delete(&format!("{path}/key-auth/{}", id(winner_key)));
    assert_eq!(gone.status, 204, "{}", gone.text());
    cluster.meet();
    for node in &cluster.nodes {
        assert_eq!(
            node.admin.get("/cluster/conflicts").expect(200)["data"],
            json!([])
        );
        assert_eq!(
            node.admin.get("/key-auths").expect(200)["data"],
            json!([]),
            "the duplicate is revoked with the key"
        );
    }
}

#[test]
fn a_record_that_crashes_the_node_twice_is_quarantined_and_can_be_released() {
    let mut cluster = Cluster::start(2);
    let mut node = cluster.nodes.remove(1);
    let consumer = node.admin.add("/consumers", json!({"username": "poison"}));
    let path = format!("/cluster/quarantine/consumers/{}", id(&consumer));
    assert_eq!(
        node.admin.get("/cluster/quarantine").expect(200)["data"],
        json!([])
    );
    // a crash within seconds after a change counts as caused by the change
    for _ in 0..2 {
        node.signal(nix::sys::signal::Signal::SIGABRT);
        node.exit_code();
        node = node.restart();
    }
    let listed = node.admin.get("/cluster/quarantine").expect(200);
    assert_eq!(
        (
            &listed["data"][0]["id"],
            &listed["data"][0]["body"]["username"]
        ),
        (&consumer["id"], &json!("poison")),
        "{listed}"
    );
    assert_eq!(node.admin.get("/consumers/poison").status, 404);
    assert_eq!(
        cluster.nodes[0].admin.get("/consumers/poison").expect(200)["id"],
        consumer["id"]
    );
    let version = &history(&node, "consumers", id(&consumer))[0];
    assert_eq!(
        (&version["effective"], &version["reasons"][0]),
        (
            &json!(false),
            &json!(
                "it crashed this node twice, so the node doesn't use it; until it is released, \
                    requests that it applies to may be rejected"
            )
        )
    );
    // a key of the quarantined consumer can't be used before it is released
    let key = cluster.nodes[0]
        .admin
        .add("/consumers/poison/key-auth", json!({"key": "below"}));
    let key_path = format!("/key-auths/{}", id(&key));
    wait_for("the key arrives", || {
        status(&node)["unusable"][0]["id"] == key["id"]
    });
    assert_eq!(node.admin.get(&key_path).status, 404);
    assert_eq!(node.admin.delete(&path).status, 204);
    wait_for("the consumer and its key are in effect", || {
        node.admin.is_ok("/consumers/poison") && node.admin.is_ok(&key_path)
    });
    assert_eq!(node.admin.delete(&path).status, 404);
    assert_eq!(
        (
            &status(&node)["unusable"],
            &node.admin.get("/cluster/quarantine").expect(200)["data"]
        ),
        (&json!([]), &json!([]))
    );
}

#[test]
fn a_unique_value_can_be_reused_when_its_credential_has_expired() {
    let cluster = Cluster::start(2);
    let [a, b] = &cluster.nodes[..] else {
        panic!("two nodes")
    };
    a.admin.add("/consumers", json!({"username": "one"}));
    let short = a.admin.add(
        "/consumers/one/key-auth",
        json!({"key": "the-key", "ttl": 1}),
    );
    cluster.meet();
    wait_for("the key has expired", || {
        b.admin.get(&format!("/key-auths/{}", id(&short))).status == 404
    });
    let again = b
        .admin
        .add("/consumers/one/key-auth", json!({"key": "the-key"}));
    assert_ne!(short["id"], again["id"]);
    cluster.meet();
    for node in &cluster.nodes {
        assert_eq!(
            node.admin.get("/key-auths/the-key").expect(200)["id"],
            again["id"]
        );
        assert_eq!(
            node.admin.get("/cluster/conflicts").expect(200)["data"],
            json!([])
        );
        assert_eq!(
            history(node, "keyauth_credentials", id(&short))[0]["alive"],
            false
        );
    }
}

#[test]
fn an_entity_that_cannot_be_merged_is_removed_from_the_joining_node() {
    let mut cluster = Cluster::start(1);
    cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "twin"}));
    let alone = Node::start(&[]);
    let own = alone.admin.add("/consumers", json!({"username": "twin"}));
    let other = alone.admin.add("/consumers", json!({"username": "other"}));
    let folder = cluster.directory.path().join("late");
    let seed = cluster.listens[0].to_string();
    join(&cluster.folder(0), &seed, &folder);
    let [listen] = free_ports();
    let mut merging = settings(&folder, listen, &seed, "late").to_vec();
    merging.push(("cluster_allow_merge", "on".to_owned()));
    let late = alone.restart_with(&merging);
    wait_for("the configuration is merged", || {
        late.log().contains("configuration merged into the cluster")
    });
    cluster.nodes.push(late);
    cluster.meet();
    let twin = cluster.nodes[0].admin.get("/consumers/twin").expect(200);
    for node in &cluster.nodes {
        wait_for("the entity that was not merged is removed", || {
            node.admin.get(&format!("/consumers/{}", id(&own))).status == 404
        });
        assert_eq!(
            node.admin.get("/consumers/twin").expect(200)["id"],
            twin["id"]
        );
        assert_eq!(
            node.admin.get("/consumers/other").expect(200)["id"],
            other["id"]
        );
    }
    let log = cluster.nodes[1].log();
    assert!(
        log.contains("cannot merge an entity of this node into the cluster"),
        "{log}"
    );
    let response =
        cluster.nodes[1]
            .admin
            .try_send("POST", "/consumers", JSON, b"{\"username\": \"new\"}");
    assert_eq!(response.expect("a response").status, 201);
}

#[test]
fn the_history_of_a_user_hides_the_token() {
    let mut cluster = Cluster::start(0);
    cluster.add_with(&[("enforce_rbac", "off")]);
    cluster.meet();
    let node = &cluster.nodes[0];
    let user = json!({"name": "anna", "user_token": "t"});
    let user = node.admin.add("/rbac/users", user);
    let shown = &history(node, "rbac_users", id(&user))[0]["body"];
    assert_eq!(
        (&shown["name"], &shown["user_token"]),
        (&json!("anna"), &json!("******"))
    );
}
