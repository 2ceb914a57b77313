//! Commands, queries and confirmations reach the nodes that share a PostgreSQL database.

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Node, PostgresServer, Response, free_ports, program, wait_for};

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

const OTHER_ID: &str = "00000000-0000-4000-8000-000000000002";

fn add_on_all_nodes(node: &Node, consumer: &str) -> Response {
    let (path, headers) = (
        format!("/consumers/{consumer}"),
        [("X-Cluster-Wait", "all")],
    );
    node.admin.send("PUT", &path, &headers, "")
}

#[test]
#[ignore = "needs postgres"]
fn a_node_that_is_still_reconnecting_is_named_but_not_one_that_has_stopped() {
    let mut server = PostgresServer::start();
    // Only a node that accepts followers has the barrier.
    let [address] = free_ports::<1>().map(|address| address.to_string());
    let secret = (
        "cluster_follower_secret",
        "5d1f0c7a9be34826a0f7c3d94e61b8527c09ad3e",
    );
    let one = server.node(&[("cluster_listen", &address), secret]);
    let mut other = server.node(&[("node_id", OTHER_ID)]);
    assert_eq!(add_on_all_nodes(&one, "anna").status, 200);
    wait_for("it has the change", || other.admin.is_ok("/consumers/anna"));

    other.signal(Signal::SIGSTOP);
    server.kill();
    server.restart();
    wait_for("a change is accepted", || {
        one.admin.put("/consumers/ben", json!({})).status == 200
    });
    let added = add_on_all_nodes(&one, "carla");
    let barrier = one.admin.post("/cluster/barrier?timeout=1", json!({}));
    other.signal(Signal::SIGCONT);
    assert_eq!(added.header("X-Cluster-Pending"), Some(OTHER_ID));
    assert_eq!(barrier.expect(504)["missing"], json!([OTHER_ID]));

    wait_for("the barrier is reached", || {
        one.admin.post("/cluster/barrier", json!({})).status == 200
    });
    assert!(other.admin.is_ok("/consumers/carla"));

    assert!(other.run(&["quit"]).success);
    other.exit_code();
    let added = add_on_all_nodes(&one, "dora");
    assert_eq!(
        (added.status, added.header("X-Cluster-Pending")),
        (200, None)
    );
}

#[test]
#[ignore = "needs postgres"]
fn a_node_that_lacks_a_secret_objects_and_the_query_is_deleted() {
    let server = PostgresServer::start();
    let keys = (
        "encryption_keys",
        "7c09ad3e5d1f0c7a9be34826a0f7c3d94e61b852",
    );
    let _other = server.node(&[keys, ("node_name", "lacking")]);
    let one = server.node(&[keys, ("cluster_forget_after", "3600")]);

    let reference = "{vault://env/kong-cluster-forget-after}";
    let plugin = json!({"name": "session", "config": {"secret": reference}});
    wait_for("the nodes know each other", || {
        one.admin.post("/plugins?dry_run=1", plugin.clone()).status == 400
    });
    let rejection = one.admin.post("/plugins", plugin).expect(400).to_string();
    let expected = format!("lacking: cannot resolve {reference}");
    assert!(rejection.contains(&expected), "{rejection}");

    wait_for("the query is deleted", || {
        let rows = server.query("SELECT command FROM troop_commands");
        !rows.contains("followers.check")
    });
}

/// With the path of an earlier version's program in `PREVIOUS_TROOP`, the other node has that one.
#[test]
#[ignore = "needs postgres"]
fn a_node_of_the_previous_release_confirms_changes_and_responds_to_queries() {
    let server = PostgresServer::start();
    let previous = std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned());
    let settings = server.settings();
    let settings = Vec::from_iter(settings.iter().map(|(name, value)| (*name, value.as_str())));
    let (one, _asked) = (server.node(&[]), server.node(&[]));
    let other = Node::start_program(&previous, &settings);

    one.add_plugin("session", json!({"secret": "{vault://env/path}"}));
    wait_for("all nodes confirm a change", || {
        let added = add_on_all_nodes(&one, "anna");
        added.status == 200 && added.header("X-Cluster-Pending").is_none()
    });
    assert!(other.admin.is_ok("/consumers/anna"));

    // The previous release stores the row of a purge, and keeps serving.
    one.admin.delete("/proxy-cache").expect(204);
    for node in [&one, &other] {
        let usage = node.admin.get("/model-usage").expect(200);
        assert_eq!(usage["missing_nodes"], json!([]));
    }
    assert_eq!(other.proxy.get("/").status, 404);
    assert!(!other.log().contains("cannot read the command"));
}
