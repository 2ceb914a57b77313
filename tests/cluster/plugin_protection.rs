//! A route is never served without its plugins, even by a node that has missed changes.

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Node, Upstream, free_ports, program, wait_for};

use super::chaos::number_of;
use super::{Cluster, alive, command, join, node_with, settings, text};

/// The number of routes and consumers. `CLUSTER_ROUTES` and `CLUSTER_CONSUMERS` change it.
fn sizes() -> (u32, u32) {
    (
        number_of("CLUSTER_ROUTES", 200),
        number_of("CLUSTER_CONSUMERS", 1_000),
    )
}

/// A document with routes that each have key-auth, and consumers with a key.
fn document(upstream: &Upstream) -> String {
    let (routes, consumers) = sizes();
    let mut text = format!(
        "_format_version: \"3.0\"\nservices:\n- name: s\n  url: {}\n  routes:\n",
        upstream.url()
    );
    for n in 0..routes {
        let _ = writeln!(
            text,
            "  - name: r{n}\n    paths: [/r{n}/]\n    plugins:\n    - name: key-auth"
        );
    }
    text.push_str("consumers:\n");
    for n in 0..consumers {
        let _ = writeln!(
            text,
            "- username: c{n}\n  custom_id: custom-{n}\n  keyauth_credentials:\n  - key: key-{n}"
        );
    }
    text
}

/// Sends requests without a key to all routes until `stop` is set. Returns how many were accepted
/// and how many were rejected.
fn send_without_key(node: &Node, stop: &AtomicBool) -> (u32, u32) {
    let (routes, _) = sizes();
    let (mut accepted, mut rejected) = (0, 0);
    for n in (0..routes).cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        match node
            .proxy
            .try_get(&format!("/r{n}/"))
            .map(|response| response.status)
        {
            Some(200) => accepted += 1,
            Some(401) => rejected += 1,
            _ => (),
        }
    }
    (accepted, rejected)
}

/// Sends requests without a key while something happens. Returns how many were accepted and how
/// many were rejected.
fn requests_without_key_while(node: &Node, happens: impl FnOnce()) -> (u32, u32) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let tasks: Vec<_> = (0..4)
            .map(|_| scope.spawn(|| send_without_key(node, &stop)))
            .collect();
        let happened = catch_unwind(AssertUnwindSafe(happens));
        stop.store(true, Ordering::Relaxed);
        happened.unwrap_or_else(|panic| resume_unwind(panic));
        tasks
            .into_iter()
            .map(|task| task.join().expect("requests"))
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    })
}

/// Whether the node has the routes and rejects requests without a key.
fn requires_keys(node: &Node) -> bool {
    let (routes, _) = sizes();
    [0, routes / 2, routes - 1]
        .iter()
        .all(|n| node.proxy.responds_with(401, &format!("/r{n}/")))
}

#[test]
fn routes_are_never_served_without_their_plugins() {
    let mut cluster = Cluster::start(2);
    let upstream = Upstream::start("from upstream");

    // a node with its own configuration joins
    let folder = cluster.directory.path().join("joining");
    join(
        &cluster.directory.path().join("0"),
        &cluster.listens[0].to_string(),
        &folder,
    );
    let file = cluster.directory.path().join("own.yml");
    std::fs::write(&file, document(&upstream)).expect("a file");
    let prefix = cluster.directory.path().join("joining-prefix");
    std::fs::create_dir(&prefix).expect("a folder");
    let imported = Command::new(program())
        .args(["config", "db_import", text(&file)])
        .env("KONG_PREFIX", &prefix)
        .output();
    assert!(imported.expect("the program runs").status.success());
    let [listen] = free_ports();
    let own = settings(&folder, listen, &cluster.listens[0].to_string(), "joining");
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    let mut joining = None;
    let (accepted, rejected) = requests_without_key_while(first, || {
        let node = Node::start_in(prefix, &super::borrowed(&own), &[]);
        let (accepted, _) = requests_without_key_while(&node, || {
            wait_for("all nodes have the routes", || {
                requires_keys(first) && requires_keys(second)
            })
        });
        assert_eq!(
            accepted, 0,
            "the joining node accepted requests without a key"
        );
        joining = Some(node);
    });
    assert_eq!(
        accepted, 0,
        "a node that received the routes accepted requests without a key; {rejected} were rejected"
    );
    cluster.nodes.extend(joining);
    cluster.listens.push(listen);
    cluster.meet();

    // a new node without a configuration joins
    let folder = cluster.directory.path().join("fresh");
    join(
        &cluster.directory.path().join("0"),
        &cluster.listens[0].to_string(),
        &folder,
    );
    let [listen] = free_ports();
    let fresh = node_with(
        &folder,
        listen,
        &cluster.listens[0].to_string(),
        "fresh",
        &[],
    );
    let (accepted, _) = requests_without_key_while(&fresh, || {
        wait_for("the new node has the routes", || requires_keys(&fresh))
    });
    assert_eq!(accepted, 0, "the new node accepted requests without a key");
    cluster.nodes.push(fresh);
    cluster.listens.push(listen);
    cluster.meet();

    // plugins are replaced while a node is paused
    let paused = &cluster.nodes[1];
    paused.signal(Signal::SIGSTOP);
    for n in 0..20 {
        let plugins = cluster.nodes[0]
            .admin
            .get(&format!("/routes/r{n}/plugins"))
            .expect(200);
        let id = plugins["data"][0]["id"].as_str().expect("an id").to_owned();
        assert_eq!(
            cluster.nodes[0]
                .admin
                .delete(&format!("/plugins/{id}"))
                .status,
            204
        );
        cluster.nodes[0].admin.add(
            &format!("/routes/r{n}/plugins"),
            json!({"name": "key-auth"}),
        );
    }
    wait_for("the paused node counts as unreachable", || {
        alive(&cluster.nodes[0]) == 3
    });
    paused.signal(Signal::SIGCONT);
    let (accepted, rejected) = requests_without_key_while(paused, || cluster.meet());
    assert_eq!(
        accepted, 0,
        "the paused node accepted requests without a key; {rejected} were rejected"
    );
}

#[test]
fn a_seed_that_lost_its_disk_gets_the_configuration_from_others() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "kept"}));
    cluster.meet();
    drop(cluster.nodes.remove(0));
    let empty = node_with(&cluster.folder(0), cluster.listens[0], "", "node-0", &[]);
    wait_for("the node is ready", || {
        let ready = super::ready(&empty);
        let has_consumer = empty.admin.get("/consumers/kept").status == 200;
        assert!(
            has_consumer || !ready,
            "the node is ready without the configuration"
        );
        ready
    });
}

/// The status of the response to a request with a key that is revoked later.
fn status_with_revoked_key(node: &Node) -> Option<u16> {
    node.proxy
        .try_send("GET", "/r", &[("apikey", "revoked")], "")
        .map(|response| response.status)
}

#[test]
fn a_restarted_node_rejects_keys_that_were_revoked_meanwhile() {
    let mut cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    super::publish(&cluster.nodes[0], "r", &upstream);
    cluster.nodes[0]
        .admin
        .add("/routes/r/plugins", json!({"name": "key-auth"}));
    cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "c"}));
    cluster.nodes[0]
        .admin
        .add("/consumers/c/key-auth", json!({"key": "revoked"}));
    cluster.meet();
    let mut away = cluster.nodes.remove(2);
    wait_for("the key is accepted", || {
        status_with_revoked_key(&away) == Some(200)
    });
    away.kill();
    assert_eq!(
        cluster.nodes[0]
            .admin
            .delete("/consumers/c/key-auth/revoked")
            .status,
        204
    );
    let back = away.restart();
    for _ in 0..20 {
        assert_eq!(status_with_revoked_key(&back), Some(401));
    }
}

/// Ends a node with a signal, starts it again, and waits until it is ready.
fn restart_after(mut node: Node, signal: Signal) -> Node {
    node.signal(signal);
    node.exit_code();
    let node = node.restart();
    wait_for("the node is ready", || super::ready(&node));
    node
}

/// Records that crashed the node within seconds are quarantined.
fn until_changes_are_considered_stable() {
    std::thread::sleep(Duration::from_secs(3));
}

fn quarantined(node: &Node) -> usize {
    let quarantine = node.admin.get("/cluster/quarantine").expect(200);
    quarantine["data"].as_array().expect("a list").len()
}

#[test]
fn only_crashes_quarantine_a_change_and_its_plugin_rejects_requests() {
    let folder = tempfile::tempdir().expect("a directory");
    command(&["init", "--dir", text(folder.path())]);
    let [listen] = free_ports();
    let upstream = Upstream::start("from upstream");
    let mut node = node_with(folder.path(), listen, "", "one", &[]);
    wait_for("the node is ready", || super::ready(&node));
    super::publish(&node, "r", &upstream);
    let plugin = node
        .admin
        .add("/routes/r/plugins", json!({"name": "key-auth"}))["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    for signal in [Signal::SIGKILL, Signal::SIGABRT] {
        let crashed = signal == Signal::SIGABRT;
        if crashed {
            // Otherwise the crashes would also quarantine the earlier changes.
            until_changes_are_considered_stable();
        }
        let name = format!("key-{signal}");
        node.admin
            .patch(
                &format!("/plugins/{plugin}"),
                json!({"config": {"key_names": [name]}}),
            )
            .expect(200);
        node = restart_after(restart_after(node, signal), signal);
        assert_eq!(
            node.proxy.get("/r").status,
            if crashed { 503 } else { 401 },
            "{signal}"
        );
        assert_eq!(quarantined(&node), usize::from(crashed), "{signal}");
    }
    assert_eq!(
        node.admin.delete("/cluster/quarantine").expect(200),
        json!({"released": 1})
    );
    wait_for("the released change is in effect", || {
        node.admin.get(&format!("/plugins/{plugin}")).expect(200)["config"]["key_names"]
            == json!(["key-SIGABRT"])
    });
    assert_eq!(quarantined(&node), 0);
}

#[test]
fn crashes_restore_neither_an_old_key_nor_a_route_without_its_plugin() {
    let folder = tempfile::tempdir().expect("a directory");
    command(&["init", "--dir", text(folder.path())]);
    let [listen] = free_ports();
    let upstream = Upstream::start("from upstream");
    let mut node = node_with(folder.path(), listen, "", "one", &[]);
    wait_for("the node is ready", || super::ready(&node));
    super::publish(&node, "r", &upstream);
    super::publish(&node, "d", &upstream);
    node.admin
        .add("/routes/r/plugins", json!({"name": "key-auth"}));
    let plugin = node.admin.add(
        "/routes/d/plugins",
        json!({"name": "key-auth", "enabled": false}),
    )["id"]
        .clone();
    node.admin.add("/consumers", json!({"username": "u"}));
    let key = node
        .admin
        .add("/consumers/u/key-auth", json!({"key": "rotated"}))["id"]
        .clone();
    until_changes_are_considered_stable();
    assert_eq!(node.proxy.get("/r?apikey=rotated").status, 200);
    assert_eq!(node.proxy.get("/d").status, 200);
    node.admin
        .patch(
            &format!("/plugins/{}", plugin.as_str().expect("an id")),
            json!({"enabled": true}),
        )
        .expect(200);
    node.admin
        .patch(
            &format!("/consumers/u/key-auth/{}", key.as_str().expect("an id")),
            json!({"key": "fresh"}),
        )
        .expect(200);
    for _ in 0..2 {
        node = restart_after(node, Signal::SIGABRT);
    }
    assert_eq!(node.proxy.get("/r?apikey=rotated").status, 401);
    assert_eq!(node.proxy.get("/d").status, 503);
    assert_eq!(
        node.admin.delete("/cluster/quarantine").expect(200),
        json!({"released": 2})
    );
    wait_for("the new versions are in effect", || {
        node.proxy.get("/r?apikey=fresh").status == 200 && node.proxy.get("/d").status == 401
    });
}

#[test]
fn only_the_node_that_cannot_use_a_global_plugin_is_not_ready() {
    let mut cluster = Cluster::start(1);
    cluster.add_with(&[("untrusted_lua", "off")]);
    cluster.meet();
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    let plugin = json!({"name": "pre-function", "config": {"access": ["return"]}});
    // No node accepts what one of them can't use.
    assert_eq!(second.admin.post("/plugins", plugin.clone()).status, 400);
    assert_eq!(first.admin.post("/plugins", plugin.clone()).status, 400);
    let plugin = super::add_by_force(first, "/plugins", plugin);
    wait_for("the second node is not ready", || {
        second.status.responds_with(503, "/status/ready")
    });
    assert!(super::ready(first));
    let status = second.admin.get("/cluster/status").expect(200);
    assert_eq!(status["unusable"][0]["kind"], "plugins");
    assert_eq!(status["unusable"][0]["id"], plugin["id"]);
    wait_for("the metric counts it", || {
        second.metric("troop_cluster_unusable_records") == 1.0
    });
    assert_eq!(first.metric("troop_cluster_unusable_records"), 0.0);
}
