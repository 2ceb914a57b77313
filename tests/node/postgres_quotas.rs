//! Used quota stays used when a node on PostgreSQL stops, also while the database is down.

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Node, PostgresServer, Upstream, wait_for};

use crate::handover::{upgrade, wait_until_only_supervising};

const LIMIT: usize = 10;

/// Starts a node whose clients have [`LIMIT`] requests.
fn limited_node(server: &PostgresServer, upstream: &Upstream) -> Node {
    let node = server.node(&[]);
    let service = json!({"name": "s", "url": upstream.url()});
    node.admin.add("/services", service);
    (node.admin).add("/services/s/routes", json!({"paths": ["/"]}));
    node.add_plugin("rate-limiting", json!({"year": LIMIT, "policy": "cluster"}));
    node
}

/// Sends a request, and returns how many the client has used with it.
fn used_after_request(node: &Node) -> usize {
    let response = node.proxy.get("/");
    assert_eq!(response.status, 200);
    let remaining = response.header("RateLimit-Remaining").expect("a limit");
    LIMIT - remaining.parse::<usize>().expect("a number")
}

fn stored(server: &PostgresServer) -> String {
    server.query("SELECT sum(count) FROM troop_counters")
}

fn stop(node: &mut Node) {
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
}

/// Whether a file in the node's cache has a count that the database lacks.
fn has_saved_unsent_counts(node: &Node) -> bool {
    let files = std::fs::read_dir(node.prefix().join("cache")).into_iter();
    let paths = files.flatten().flatten().map(|file| file.path());
    let finished = paths.filter(|path| path.extension().is_some_and(|it| it == "json"));
    let mut texts = finished.filter_map(|path| std::fs::read_to_string(path).ok());
    texts.any(|text| text.contains(r#""unsent":{""#))
}

#[test]
#[ignore = "needs postgres"]
fn a_node_that_stops_right_after_an_outage_stores_its_counts() {
    let (mut server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let mut node = limited_node(&server, &upstream);
    server.kill();
    assert_eq!(used_after_request(&node), 1);
    wait_for("the node pauses between its attempts", || {
        node.log().contains("cannot exchange rate limits")
    });

    server.restart();
    stop(&mut node);
    assert_eq!(stored(&server), "1");
}

#[test]
#[ignore = "needs postgres"]
fn a_node_divides_a_limit_long_before_a_hanging_query_times_out() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let first = server.node(&[]);
    let service = json!({"name": "s", "url": upstream.url()});
    first.admin.add("/services", service);
    (first.admin).add("/services/s/routes", json!({"paths": ["/"]}));
    let config = json!({"year": 1_000_000, "policy": "cluster"});
    first.add_plugin("rate-limiting", config);

    let second = server.node(&[("pg_timeout", "600000")]);
    for (node, total) in [(&first, "1"), (&second, "2")] {
        assert!(node.proxy.is_ok("/"));
        wait_for("the count is stored", || stored(&server) == total);
    }

    let _lock = server.lock("troop_counters");
    wait_for("the node only allows its half", || {
        let response = second.proxy.get("/");
        let remaining = response.header("RateLimit-Remaining").expect("a limit");
        (400_000..=500_000).contains(&remaining.parse::<u64>().expect("a number"))
    });
}

#[test]
#[ignore = "needs postgres"]
fn an_alert_is_open_while_only_the_exchange_of_counts_fails() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let node = limited_node(&server, &upstream);
    let has_alert = || {
        let alerts = node.admin.get("/alerts").expect(200);
        let mut alerts = alerts["data"].as_array().into_iter().flatten();
        alerts.any(|alert| {
            let message = alert["message"].as_str().unwrap_or_default();
            alert["rule"] == "store" && message.contains("counts of rate limits")
        })
    };

    server.query("ALTER TABLE troop_counters ADD CONSTRAINT no_counts CHECK (false) NOT VALID");
    assert_eq!(used_after_request(&node), 1);
    wait_for("the alert opens", has_alert);
    node.admin.add("/consumers", json!({"username": "anna"}));

    server.query("ALTER TABLE troop_counters DROP CONSTRAINT no_counts");
    wait_for("the alert ends", || !has_alert());
    assert_eq!(stored(&server), "1");
}

#[test]
#[ignore = "needs postgres"]
fn what_a_node_allows_alone_survives_restarts_and_is_added_once() {
    let (mut server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let mut node = limited_node(&server, &upstream);
    assert_eq!(used_after_request(&node), 1);
    wait_for("the count is stored", || stored(&server) == "1");

    server.kill();
    assert_eq!(used_after_request(&node), 2);
    stop(&mut node);
    node = node.restart();
    assert_eq!(used_after_request(&node), 3);
    stop(&mut node);

    // The crash leaves the same counts on the disk for one more start.
    server.restart();
    for _ in 0..2 {
        node = node.restart();
        wait_for("all counts are stored", || stored(&server) == "3");
    }
    assert_eq!(used_after_request(&node), 4);
}

#[test]
#[ignore = "needs postgres"]
fn what_a_node_allows_alone_survives_an_upgrade() {
    let (mut server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let node = limited_node(&server, &upstream);
    server.kill();
    wait_for("the node notices the outage", || {
        node.metric("kong_datastore_reachable") == 0.0
    });
    assert_eq!(used_after_request(&node), 1);

    // The old process counts this request after it has handed over the data directory.
    let mut late = node.proxy.connect();
    late.send("GET / HTTP/1.1\r\n");
    upgrade(&node, &[]);
    late.send("Host: gateway.test\r\n\r\n");
    assert_eq!(late.response().status, 200);
    drop(late);
    wait_until_only_supervising(&node);

    server.restart();
    wait_for("both counts are stored", || stored(&server) == "2");
}

#[test]
#[ignore = "needs postgres"]
fn a_crash_keeps_the_saved_counts_and_lowers_no_stored_one() {
    let (mut server, upstream) = (PostgresServer::start(), Upstream::start("hello"));
    let mut node = limited_node(&server, &upstream);
    server.kill();
    assert_eq!(used_after_request(&node), 1);
    wait_for("the count is saved", || has_saved_unsent_counts(&node));
    node.kill();

    server.restart();
    node = node.restart();
    wait_for("the count is stored", || stored(&server) == "1");

    // This is what the crashed process could have stored after its last save.
    node.kill();
    server.query("UPDATE troop_counters SET count = 5");
    assert_eq!(used_after_request(&node.restart()), 6);
}
