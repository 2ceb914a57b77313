//! Nodes with a wrong clock. They get it from libfaketime.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::json;
use support::{Node, Response, Upstream, free_ports, tool_path, wait_for};

use super::figure;
use crate::{Cluster, borrowed, join, proxies, publish, settings, text};

/// Adds a node whose clock can be changed. Returns the file that contains the offset of the clock.
fn add_with_clock(cluster: &mut Cluster, offset: &str) -> PathBuf {
    let folder = cluster.directory.path().join("off");
    std::fs::create_dir_all(&folder).expect("a directory");
    let clock = folder.join("clock");
    std::fs::write(&clock, offset).expect("written");
    let seeds = cluster.listens[0].to_string();
    let certificates = folder.join("certificates");
    join(&cluster.folder(0), &seeds, &certificates);
    let [listen] = free_ports();
    let own = settings(&certificates, listen, &seeds, "off");
    let library = tool_path("LIBFAKETIME");
    let environment = [
        ("LD_PRELOAD", library.as_str()),
        ("FAKETIME_TIMESTAMP_FILE", text(&clock)),
        ("FAKETIME_NO_CACHE", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    cluster.nodes.push(Node::start_in(
        folder.join("prefix"),
        &borrowed(&own),
        &environment,
    ));
    clock
}

/// A cluster with a route that requires a key, and two keys that expire in an hour.
fn start_with_keys(nodes: usize) -> (Cluster, Upstream) {
    let cluster = Cluster::start(nodes);
    let upstream = Upstream::start("from upstream");
    publish(&cluster.nodes[0], "clock", &upstream);
    cluster.nodes[0]
        .admin
        .add("/routes/clock/plugins", json!({"name": "key-auth"}));
    cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "anna"}));
    for key in ["one", "two"] {
        cluster.nodes[0]
            .admin
            .add("/consumers/anna/key-auth", json!({"key": key, "ttl": 3600}));
    }
    (cluster, upstream)
}

/// Whether the node accepts a request with this key.
fn accepts(node: &Node, key: &str) -> bool {
    let response = node.proxy.send("GET", "/clock", &[("apikey", key)], "");
    assert!(
        [200, 401].contains(&response.status),
        "{} {}",
        response.status,
        response.text()
    );
    response.status == 200
}

/// The number of log messages about a wrong clock.
fn warnings(node: &Node) -> usize {
    let log = node.log();
    log.matches("this node's clock differs").count()
}

fn accepts_writes(node: &Node) -> bool {
    node.metric("troop_cluster_accepts_writes") == 1.0
}

#[test]
#[ignore = "needs faketime"]
fn a_node_whose_clock_is_ahead_keeps_valid_credentials() {
    let (mut cluster, _upstream) = start_with_keys(2);
    // the clock is wrong when the node starts, and again while it runs
    let clock = add_with_clock(&mut cluster, "+2h");
    wait_for("the node notices its wrong clock", || {
        warnings(&cluster.nodes[2]) == 1
    });
    cluster.meet();
    let off = &cluster.nodes[2];
    wait_for("the node uses the time of the others", || {
        accepts(off, "one")
    });
    std::fs::write(&clock, "+0").expect("written");
    wait_for("the clock is correct", || accepts_writes(off));
    assert!(accepts(off, "one"));
    std::fs::write(&clock, "+2h").expect("written");
    wait_for("the node notices its wrong clock again", || {
        warnings(off) == 2
    });
    assert!(accepts(off, "one"));
    // nodes delete expired entities every ten seconds
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(11) {
        assert!(
            cluster.nodes.iter().all(|node| accepts(node, "one")),
            "a valid key was deleted"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    // keys that are deleted on another node are rejected in spite of the wrong clock
    assert_eq!(
        cluster.nodes[0]
            .admin
            .delete("/consumers/anna/key-auth/two")
            .status,
        204
    );
    cluster.nodes[0]
        .admin
        .post("/cluster/barrier", json!({}))
        .expect(200);
    std::fs::write(&clock, "+0").expect("written");
    wait_for("the clock is correct again", || {
        accepts_writes(&cluster.nodes[2])
    });
    for node in &cluster.nodes {
        assert!(accepts(node, "one") && !accepts(node, "two"));
    }
}

#[test]
#[ignore = "needs faketime"]
fn two_nodes_with_different_clocks_delete_no_credentials() {
    let (mut cluster, _upstream) = start_with_keys(1);
    let clock = add_with_clock(&mut cluster, "+0");
    cluster.meet();
    std::fs::write(&clock, "+2h").expect("written");
    let [right, off] = &cluster.nodes[..] else {
        panic!("two nodes")
    };
    wait_for("both nodes reject writes", || {
        !accepts_writes(right) && !accepts_writes(off)
    });
    // there is no majority that could tell the correct time, so each node uses its own clock
    assert!(accepts(right, "one") && !accepts(off, "one"));
    std::fs::write(&clock, "+0").expect("written");
    wait_for("both nodes accept writes", || {
        accepts_writes(right) && accepts_writes(off)
    });
    assert!(accepts(off, "one") && accepts(off, "two"));
}

/// Creates a consumer. The status of the response is 200, or 503 if the node rejects writes.
fn write(node: &Node, name: &str) -> Response {
    node.admin.put(&format!("/consumers/{name}"), json!({}))
}

#[test]
#[ignore = "needs faketime"]
fn a_node_with_a_wrong_clock_rejects_writes_and_keeps_serving() {
    let mut cluster = Cluster::start(2);
    let clock = add_with_clock(&mut cluster, "+0");
    cluster.meet();
    let upstream = Upstream::start("from upstream");
    publish(&cluster.nodes[0], "clock", &upstream);
    cluster.meet();
    let [a, b, off] = &cluster.nodes[..] else {
        panic!("three nodes")
    };
    wait_for("the node serves the route", || proxies(off, "/clock"));
    assert_eq!(write(off, "before").status, 200);

    for (offset, reason) in [("+2", "s ahead of the"), ("-3", "s behind the")] {
        std::fs::write(&clock, offset).expect("written");
        let begin = Instant::now();
        let mut error = String::new();
        wait_for("the node rejects writes", || {
            let response = write(off, "wrong");
            error = response.text();
            assert!(
                response.status == 200 || response.status == 503,
                "{} {error}",
                response.status
            );
            response.status == 503
        });
        let noticed = begin.elapsed();
        assert!(error.contains("clock"), "{error}");
        assert!(proxies(off, "/clock"), "the node keeps serving");
        wait_for("the metrics show it", || !accepts_writes(off));
        wait_for("other nodes show the reason", || {
            let shows = |path: &str| a.admin.get(path).text().contains(reason);
            shows("/alerts") && shows("/cluster/nodes")
        });
        let shown = off.metric("troop_cluster_clock_offset_seconds");
        assert!(shown.abs() > 1.0, "{shown}");
        // the other nodes accept writes, which reach this node
        for (node, name) in [(a, "a"), (b, "b")] {
            assert_eq!(write(node, &format!("{name}{offset}")).status, 200);
        }
        for name in ["a", "b"] {
            let path = format!("/consumers/{name}{offset}");
            wait_for("the write reaches the node", || off.admin.is_ok(&path));
        }
        std::fs::write(&clock, "+0").expect("written");
        let begin = Instant::now();
        wait_for("the node accepts writes again", || {
            write(off, &format!("again{offset}")).status == 200
        });
        figure(&format!(
            "clock {offset} s off: writes rejected after {} ms with {}; accepted again {} ms after \
                it was corrected",
            noticed.as_millis(),
            error.trim_end(),
            begin.elapsed().as_millis()
        ));
    }
    cluster.meet();
}
