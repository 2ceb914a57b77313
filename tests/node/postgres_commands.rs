//! Commands to all nodes reach those that share a PostgreSQL database.

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Node, PostgresServer, wait_for};

fn is_cached(node: &Node) -> bool {
    node.proxy.get("/").header("X-Cache-Status") == Some("Hit")
}

#[test]
#[ignore = "needs postgres"]
fn a_purge_reaches_a_node_that_was_disconnected() {
    let mut server = PostgresServer::start();
    let (one, other) = (server.node(&[]), server.node(&[]));
    one.admin.add(
        "/services",
        json!({"name": "s", "url": format!("http://{}/status", one.status)}),
    );
    one.admin.add("/services/s/routes", json!({"paths": ["/"]}));
    one.add_plugin(
        "proxy-cache",
        json!({"strategy": "memory", "content_type": ["application/json; charset=utf-8"]}),
    );
    wait_for("it is cached", || is_cached(&other));
    one.admin.delete("/proxy-cache").expect(204);
    wait_for("it is purged", || !is_cached(&other));

    wait_for("it is cached again", || is_cached(&other));
    other.signal(Signal::SIGSTOP);
    server.kill();
    let refused = one.admin.delete("/proxy-cache").expect(503).to_string();
    assert!(refused.contains("done on this node"), "{refused}");
    server.restart();
    one.admin.delete("/proxy-cache").expect(204);
    other.signal(Signal::SIGCONT);
    wait_for("it is purged later", || !is_cached(&other));
}

#[test]
#[ignore = "needs postgres"]
fn health_and_log_level_are_set_on_all_nodes() {
    let server = PostgresServer::start();
    let (one, other) = (server.node(&[]), server.node(&[]));
    let checks = json!({"passive": {"unhealthy": {"http_failures": 1}}});
    one.admin
        .add("/upstreams", json!({"name": "u", "healthchecks": checks}));
    one.admin
        .add("/upstreams/u/targets", json!({"target": "127.0.0.1:1"}));
    for (command, path, expected) in [
        (
            "/upstreams/u/targets/127.0.0.1:1/unhealthy",
            "/upstreams/u/health",
            "UNHEALTHY",
        ),
        (
            "/debug/cluster/log-level/crit",
            "/debug/node/log-level",
            "crit",
        ),
    ] {
        let has_followed = || other.admin.get(path).text().contains(expected);
        assert!(!has_followed());
        assert!(one.admin.put(command, json!({})).status < 300);
        wait_for(command, has_followed);
    }
}

#[test]
#[ignore = "needs postgres"]
fn the_last_health_mark_wins_also_for_a_new_target() {
    let server = PostgresServer::start();
    let (one, other) = (server.node(&[]), server.node(&[]));
    let checks = json!({"passive": {"unhealthy": {"http_failures": 1}}});
    one.admin
        .add("/upstreams", json!({"name": "u", "healthchecks": checks}));
    let mark = |node: &Node, health: &str| {
        let path = format!("/upstreams/u/targets/127.0.0.1:1/{health}");
        node.admin.put(&path, json!({})).expect(204);
    };
    let health = |node: &Node| {
        node.admin.get("/upstreams/u/health").expect(200)["data"][0]["health"].clone()
    };
    wait_for("it has the upstream", || {
        other.admin.is_ok("/upstreams/u/health")
    });
    other.signal(Signal::SIGSTOP);
    one.admin
        .add("/upstreams/u/targets", json!({"target": "127.0.0.1:1"}));
    mark(&one, "unhealthy");
    other.signal(Signal::SIGCONT);
    wait_for("it has the mark", || health(&other) == "UNHEALTHY");
    for _ in 0..10 {
        std::thread::scope(|threads| {
            threads.spawn(|| mark(&one, "unhealthy"));
            mark(&other, "healthy");
        });
        wait_for("both agree", || health(&one) == health(&other));
    }
}
