//! All nodes of a PostgreSQL database have the same history of changes.

use serde_json::{Value, json};
use support::{Folder, Node, PostgresServer, wait_for};

fn history(node: &Node) -> Value {
    node.admin.get("/changes").expect(200)
}

fn count(node: &Node) -> usize {
    history(node)["data"].as_array().map_or(0, Vec::len)
}

fn revert_last(node: &Node) {
    let history = history(node);
    let id = history["data"][0]["id"].as_str().expect("a change");
    let reverted = node.admin.post(&format!("/changes/{id}/revert"), json!({}));
    reverted.expect(200);
}

#[test]
#[ignore = "needs postgres"]
fn a_new_node_has_the_history_of_the_database() {
    let server = PostgresServer::start();
    let first = server.node(&[]);
    first.admin.add("/consumers", json!({"username": "anna"}));
    let key = json!({"key": "k", "ttl": 600});
    first.admin.add("/consumers/anna/key-auth", key);
    let renamed = first
        .admin
        .patch("/consumers/anna", json!({"custom_id": "1"}));
    renamed.expect(200);
    first.admin.delete("/consumers/anna").expect(204);
    let new = server.node(&[]);
    assert_eq!(count(&new), 4);
    assert_eq!(history(&new), history(&first));
    let history = history(&new);
    let at = history["data"][1]["at"].as_str().expect("a time");
    let earlier = new.admin.get(&format!("/config?at={at}"));
    assert!(earlier.text().contains("anna"), "{}", earlier.text());
    revert_last(&new);
    let key = new.admin.get("/consumers/anna/key-auth/k").expect(200);
    assert!(key["ttl"].is_u64(), "{key}");
}

#[test]
#[ignore = "needs postgres"]
fn all_nodes_can_revert_a_change_that_is_too_large_for_the_log() {
    let server = PostgresServer::start();
    let (one, other) = (server.node(&[]), server.node(&[]));
    other.admin.add("/consumers", json!({"username": "anna"}));
    let requests = (0..12).map(|number| {
        let config = json!({"body": "x".repeat(100_000)});
        let service = json!({"name": format!("s{number}"), "host": "s.test"});
        let path = format!("/services/s{number}/plugins");
        let plugin = json!({"name": "request-termination", "config": config});
        [
            json!({"method": "POST", "path": "/services", "body": service}),
            json!({"method": "POST", "path": path, "body": plugin}),
        ]
    });
    let batch = json!({"requests": requests.flatten().collect::<Vec<_>>(), "results": false});
    one.admin.post("/batch", batch).expect(200);
    let unlogged = "SELECT count(*) FROM troop_changes WHERE edits IS NULL";
    assert_eq!(server.query(unlogged), "1");
    wait_for("the other node has the change", || count(&other) == 2);
    assert_eq!(history(&other), history(&one));
    revert_last(&other);
    assert_eq!(other.admin.get("/services").expect(200)["data"], json!([]));
}

#[test]
#[ignore = "needs postgres"]
fn the_history_is_restored_with_the_database() {
    let server = PostgresServer::start();
    let (one, other) = (server.node(&[]), server.node(&[]));

    // Carl stays, as a node doesn't follow a restored database that has become empty.
    one.admin.add("/consumers", json!({"username": "carl"}));
    one.admin.add("/consumers", json!({"username": "anna"}));
    let backup = server.dump();
    one.admin.add("/consumers", json!({"username": "ben"}));
    wait_for("the other node has the change", || count(&other) == 3);
    server.restore(&backup);
    let one = one.restart();
    one.admin.delete("/consumers/anna").expect(204);
    let other = other.restart();
    assert_eq!(count(&other), 3);
    assert!(!history(&other).to_string().contains(r#""ben""#));
    assert_eq!(history(&other), history(&one));
    revert_last(&other);
    other.admin.get("/consumers/anna").expect(200);
}

#[test]
#[ignore = "needs postgres"]
fn the_history_in_the_database_is_limited() {
    let server = PostgresServer::start();
    let node = server.node(&[("change_history_size", "2k")]);
    let since = history(&node)["since"].clone();
    for number in 0..20 {
        let consumer = json!({"username": format!("user-{number}")});
        node.admin.add("/consumers", consumer);
    }
    let size = "SELECT sum(size) BETWEEN 1024 AND 2048 FROM troop_history";
    assert_eq!(server.query(size), "t");
    assert!(history(&server.node(&[]))["since"].as_str() > since.as_str());
}

#[test]
#[ignore = "needs postgres"]
fn the_history_expires_without_further_changes() {
    let server = PostgresServer::start();
    // after a timeout, the next attempt would be too late for this test
    let node = server.node(&[("pg_timeout", "30000")]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    assert_eq!(count(&node), 1);
    let node = node.restart_with(&[("change_history_ttl", "0".to_owned())]);
    wait_for("the node and the database have no history", || {
        count(&node) == 0 && server.query("SELECT count(*) FROM troop_history") == "0"
    });
}

/// A new node, after anna was created with a clock that was wrong by this many days.
fn node_after_wrong_clock(server: &PostgresServer, days: i64) -> Node {
    let first = server.node(&[]);
    first.admin.add("/consumers", json!({"username": "anna"}));
    let error = days * 86_400_000;
    server.query(&format!(
        "UPDATE troop_history SET \
         origin = jsonb_set(origin::jsonb, '{{at}}', to_jsonb(at + {error}))::json \
         WHERE version = (SELECT max(version) FROM troop_history)"
    ));
    server.node(&[])
}

fn undo_is_refused(node: &Node) {
    let refused = node.run(&["undo"]);
    assert!(
        !refused.success && refused.stderr.contains("revert ID"),
        "{refused:?}"
    );
    assert_eq!(count(node), 2);
}

#[test]
#[ignore = "needs postgres"]
fn undo_refuses_a_change_from_the_future_unless_it_is_the_last() {
    let server = PostgresServer::start();
    let node = node_after_wrong_clock(&server, 2);
    let tried = node.run(&["undo", "--dry-run"]);
    assert!(tried.success, "{tried:?}");
    node.admin.add("/consumers", json!({"username": "bob"}));
    undo_is_refused(&node);
}

#[test]
#[ignore = "needs postgres"]
fn undo_refuses_if_the_last_change_is_from_the_past() {
    let server = PostgresServer::start();
    let first = server.node(&[]);
    first.admin.add("/consumers", json!({"username": "bob"}));
    undo_is_refused(&node_after_wrong_clock(&server, -2));
}

#[test]
#[ignore = "needs postgres"]
fn a_change_from_the_future_expires_by_the_clock_of_the_database() {
    let server = PostgresServer::start();
    // puts the node's clock years ahead of the database's
    server.query(
        "ALTER DATABASE kong SET search_path = public, pg_catalog; \
         CREATE FUNCTION public.statement_timestamp() RETURNS timestamptz \
         LANGUAGE sql AS 'SELECT to_timestamp(1600000000)'",
    );
    let node = server.node(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    let at = server.query("SELECT at FROM troop_history");
    assert_eq!(at, "1600000000000");
}

#[test]
#[ignore = "needs postgres"]
fn a_change_from_the_past_does_not_make_earlier_ones_expire() {
    let server = PostgresServer::start();
    let node = server.node(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin.add("/consumers", json!({"username": "bob"}));
    server.query("UPDATE troop_history SET at = 1 WHERE start > 0");
    node.admin.add("/consumers", json!({"username": "carl"}));
    assert_eq!(server.query("SELECT count(*) FROM troop_history"), "3");
}

#[test]
#[ignore = "needs postgres"]
fn commands_do_not_trust_an_outdated_copy() {
    let (mut server, folder) = (PostgresServer::start(), Folder::create());
    let (mut node, other) = (server.node(&[]), server.node(&[]));
    node.admin.add("/consumers", json!({"username": "anna"}));
    let (old, export) = (folder.path("old.yml"), folder.path("export.yml"));
    assert!(node.run(&["config", "dump", "-o", &old]).success);
    node.kill();
    let new = "{_format_version: '3.0', consumers: [{username: anna}, {username: ben}]}";
    let synced = other.run(&["config", "sync", &folder.write("new.yml", new)]);
    assert!(synced.success, "{synced:?}");
    server.kill();
    let node = node.restart();
    for (command, succeeds) in [
        (&["config", "sync", old.as_str()][..], false),
        (&["config", "diff", old.as_str()][..], true),
        (&["config", "dump"][..], true),
        (&["config", "db_export", export.as_str()][..], true),
        (&["changes"][..], true),
    ] {
        let output = node.run(command);
        assert_eq!(output.success, succeeds, "{output:?}");
        assert!(output.stderr.contains("may be outdated"), "{output:?}");
    }
    let unchecked = other.run(&["config", "sync", &folder.path("new.yml")]);
    assert!(!unchecked.success, "{unchecked:?}");
    let tried = node.run(&["undo", "--dry-run"]);
    assert!(!tried.success, "{tried:?}");
    server.restart();
    wait_for("undo succeeds", || node.run(&["undo"]).success);
    node.admin.get("/consumers/anna").expect(200);
    node.admin.get("/consumers/ben").expect(404);
}

#[test]
#[ignore = "needs postgres"]
fn nodes_keep_working_after_an_additive_migration_of_a_later_version() {
    let server = PostgresServer::start();
    let running = server.node(&[]);
    server.query("INSERT INTO troop_migrations (name) VALUES ('900_later_additive')");
    let new = server.node(&[]);
    new.admin.add("/consumers", json!({"username": "anna"}));
    running.admin.add("/consumers", json!({"username": "bob"}));
    assert_eq!(count(&running), 2);
}
