//! The prefix of a running node is deleted, for example when `/tmp` is cleaned.

use serde_json::json;
use support::{Folder, Node, free_ports, wait_for};

#[test]
fn changes_are_rejected_when_the_store_was_deleted() {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    std::fs::remove_dir_all(node.prefix()).expect("deleted");
    let response = node.admin.post("/consumers", json!({"username": "bert"}));
    assert_eq!(response.status, 503, "{}", response.text());
    assert!(
        response.text().contains("troop.redb was deleted"),
        "{}",
        response.text()
    );
    assert_eq!(node.admin.get("/consumers/bert").status, 404);
    assert_eq!(
        node.admin.get("/consumers/anna").status,
        200,
        "the configuration is still in memory"
    );
    let ready = node.status.get("/status/ready");
    assert_eq!(ready.status, 503);
    assert!(
        ready.text().contains("store was deleted"),
        "{}",
        ready.text()
    );
}

#[test]
fn a_node_whose_store_is_deleted_is_not_ready() {
    let node = Node::start(&[]);
    std::fs::remove_file(node.prefix().join("data/troop.redb")).expect("deleted");
    wait_for("the node is not ready", || {
        node.status.responds_with(503, "/status/ready")
    });
    wait_for("the cause is logged", || {
        node.log()
            .contains("the configuration store was deleted while the node is running")
    });
}

#[test]
fn a_node_of_a_cluster_rejects_changes_when_its_store_was_deleted() {
    let [listen] = free_ports();
    let node = Node::start(&[
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", &listen.to_string()),
    ]);
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    std::fs::remove_dir_all(node.prefix()).expect("deleted");
    let response = node.admin.post("/consumers", json!({"username": "bert"}));
    assert_eq!(response.status, 503, "{}", response.text());
    assert!(
        response.text().contains("troop.redb was deleted"),
        "{}",
        response.text()
    );
}

#[test]
fn a_node_without_its_prefix_can_be_stopped() {
    let mut node = Node::start(&[]);
    std::fs::remove_dir_all(node.prefix()).expect("deleted");
    for command in [&["health"][..], &["reload"], &["drain"], &["restart"]] {
        let done = node.run(command);
        let said = done.stderr;
        assert!(
            !done.success && said.contains("was deleted while process"),
            "{command:?}: {said}"
        );
    }
    let done = node.run(&["stop"]);
    assert_eq!(done.stdout, "Troop stopped\n", "{}", done.stderr);
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn a_node_without_its_store_is_not_healthy_and_not_restarted() {
    let node = Node::start(&[]);
    std::fs::remove_dir_all(node.prefix().join("data")).expect("deleted");
    for command in ["health", "restart"] {
        let done = node.run(&[command]);
        let said = done.stderr;
        assert!(
            !done.success && said.contains("was deleted while process"),
            "{command}: {said}"
        );
    }
}

/// The Helm chart of Kong clears `pids/` before it starts a container.
#[test]
fn commands_work_without_the_pid_file() {
    let node = Node::start(&[]);
    std::fs::remove_dir_all(node.prefix().join("pids")).expect("deleted");
    let export = node.prefix().with_extension("yml").display().to_string();
    for command in [
        &["health"][..],
        &["reload"],
        &["drain"],
        &["config", "db_export", &export],
    ] {
        let done = node.run(command);
        assert!(done.success, "{command:?}: {}", done.stderr);
    }
}

#[test]
fn commands_name_a_deleted_control_socket() {
    let node = Node::start(&[]);
    std::fs::remove_dir_all(node.prefix().join("control")).expect("deleted");
    let done = node.run(&["drain"]);
    let said = done.stderr;
    assert!(
        !done.success
            && said.contains("control/admin.sock was deleted")
            && !said.contains("rejected"),
        "{said}"
    );
}

#[test]
fn the_recovery_of_a_deleted_store_keeps_the_users() {
    let (mut node, folder) = (Node::start(&[]), Folder::create());
    let created = node.run(&["admin", "create", "anna", "--role", "super-admin"]);
    std::fs::remove_dir_all(node.prefix().join("data")).expect("deleted");
    let advice = node.run(&["health"]).stderr;
    let export = format!("config db_export FILE -p {}", node.prefix_text());
    assert!(advice.contains(&export), "{advice}");
    let file = folder.path("backup.yml");
    for command in [&["config", "db_export", &file][..], &["stop"]] {
        let done = node.run(command);
        assert!(done.success, "{command:?}: {}", done.stderr);
    }
    assert_eq!(node.exit_code(), Some(0));
    let imported = node.run(&["config", "db_import", &file]);
    assert!(imported.success, "{}", imported.stderr);
    let node = node.restart();
    assert_eq!(node.admin.get("/services").status, 401);
    let token = [("Kong-Admin-Token", created.stdout.trim())];
    assert_eq!(node.admin.send("GET", "/services", &token, "").status, 200);
}
