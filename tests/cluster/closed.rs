//! Nodes that are cut off from their cluster, and so must not accept a key that it has revoked.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Node, free_ports, program, wait_for};

use super::replicas::{Replicas, SECRET};
use super::{proxies, ready};

const OTHER_SECRET: &str = "another secret with enough characters";
const WITH_KEY: &str = "/first?apikey=key-of-anna";

/// Starts replicas whose route needs a key.
fn protected(count: usize) -> Replicas {
    let replicas = Replicas::start(program(), count);
    let first = &replicas.nodes[0];
    first.add_plugin("key-auth", json!({}));
    first.admin.add("/consumers", json!({"username": "anna"}));
    first
        .admin
        .add("/consumers/anna/key-auth", json!({"key": "key-of-anna"}));

    replicas.until_clean();
    replicas
}

fn revoke_key(node: &Node) {
    node.admin.delete("/consumers/anna").expect(204);
}

/// Waits until the node gives this reason for being closed, and checks that it serves nothing.
pub(super) fn until_closed(node: &Node, reason: &str) {
    wait_for("the status and the log say why the node is closed", || {
        let status = node.status.get("/status/ready");
        status.status == 503 && status.text().contains(reason) && node.log().contains(reason)
    });

    assert_eq!(node.proxy.get(WITH_KEY).status, 503);
    let written = node.admin.post("/consumers", json!({"username": "ben"}));
    assert_eq!(written.status, 503);
}

fn until_alert(node: &Node, message: &str, detail: &str) {
    wait_for(&format!("an alert says: {message}"), || {
        let alerts = node.admin.get("/alerts").json();
        let mut alerts = alerts["data"].as_array().into_iter().flatten();
        alerts.any(|alert| {
            alert["message"] == message && alert["detail"].to_string().contains(detail)
        })
    });
}

fn until_key_is_rejected(node: &Node) {
    wait_for("the node has caught up", || {
        let status = node.proxy.get(WITH_KEY).status;
        assert_ne!(status, 200, "the key is revoked");
        status == 401
    });
}

#[test]
fn a_replica_with_another_secret_is_closed_and_the_other_keeps_serving() {
    let mut replicas = protected(2);
    replicas.nodes[1].kill();
    revoke_key(&replicas.nodes[0]);
    replicas.resume_with(1, &[("cluster_secret", OTHER_SECRET)]);

    let reason = "different cluster secrets";
    until_closed(&replicas.nodes[1], reason);
    until_alert(
        &replicas.nodes[1],
        "kong-1 rejects all requests and changes",
        reason,
    );
    until_alert(
        &replicas.nodes[0],
        "kong-1 rejects cluster connections",
        reason,
    );
    assert!(ready(&replicas.nodes[0]));
    assert!(!replicas.nodes[1].run(&["health"]).success);

    replicas.resume_with(1, &[("cluster_secret", SECRET)]);
    until_key_is_rejected(&replicas.nodes[1]);
}

#[test]
fn the_last_replica_with_the_old_secret_closes_when_the_others_take_over() {
    let mut replicas = protected(3);
    for number in [2, 1] {
        replicas.stop(number);
        replicas.resume_with(number, &[("cluster_secret", OTHER_SECRET)]);
    }
    wait_for("the majority is ready", || ready(&replicas.nodes[1]));
    revoke_key(&replicas.nodes[1]);
    until_closed(&replicas.nodes[0], "other members reject this node");

    replicas.resume_with(0, &[("cluster_secret", OTHER_SECRET)]);
    until_key_is_rejected(&replicas.nodes[0]);
}

#[test]
fn a_replica_that_returns_after_a_scale_down_is_closed_until_it_has_caught_up() {
    let mut replicas = protected(2);
    replicas.stop(1);
    let removed = replicas.nodes.remove(1);
    replicas.keep(1);
    replicas.replace_pod(0);
    replicas.until_clean();
    revoke_key(&replicas.nodes[0]);

    // The seeds of both replicas list a second one, at an address that they can't connect to.
    let [returned, blocked] = free_ports();
    replicas.addresses.push(blocked);
    replicas.replace_pod(0);
    let removed = removed.restart_with(&[
        ("cluster_listen", returned.to_string()),
        ("cluster_seeds", format!("{blocked},{returned}")),
    ]);
    until_closed(&removed, "left a running cluster");
    until_alert(
        &replicas.nodes[0],
        &format!("{blocked} is not reachable"),
        "has not joined",
    );

    replicas.addresses[1] = returned;
    replicas.replace_pod(0);
    until_key_is_rejected(&removed);
}

#[test]
fn a_replica_that_was_paused_for_too_long_never_accepts_a_revoked_key() {
    let mut replicas = protected(2);
    replicas.resume_with(1, &[("cluster_max_isolation", "1")]);
    replicas.until_clean();
    let (running, paused) = (&replicas.nodes[0], &replicas.nodes[1]);

    // The limit has to pass, and the five seconds that a node may take to notice it.
    paused.signal(Signal::SIGSTOP);
    std::thread::sleep(Duration::from_secs(7));
    revoke_key(running);

    let mut waiting = paused.proxy.connect();
    waiting.send(paused.proxy.request("GET", WITH_KEY, &[], b""));
    paused.signal(Signal::SIGCONT);
    assert_ne!(waiting.response().status, 200);
    until_key_is_rejected(paused);
}

#[test]
fn an_isolated_replica_is_closed_until_the_operator_resumes_it() {
    let mut replicas = protected(2);
    assert!(!replicas.nodes[0].run(&["cluster", "resume"]).success);
    replicas.resume_with(0, &[("cluster_max_isolation", "1")]);
    replicas.until_clean();

    replicas.nodes[1].kill();
    until_closed(&replicas.nodes[0], "cluster_max_isolation");
    replicas.resume(0);
    let node = &replicas.nodes[0];
    until_closed(node, "cluster_max_isolation");

    let export = format!("{}/export.yml", node.prefix_text());
    for command in [
        &["config", "db_export", &export][..],
        &["cluster", "resume"],
    ] {
        let done = node.run(command);
        assert!(done.success, "{done:?}");
    }
    assert!(
        std::fs::read_to_string(export)
            .expect("an export")
            .contains("anna")
    );
    wait_for("it serves", || ready(node) && proxies(node, WITH_KEY));
    revoke_key(node);
}
