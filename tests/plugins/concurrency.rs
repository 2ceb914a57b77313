//! The limits that protect an upstream: `concurrency-limiting` and `retry-budget`.

use std::sync::mpsc::Receiver;

use serde_json::{Value, json};
use support::{Connection, Node, PATIENCE, Response, Upstream, free_ports, wait_for};

/// A node with `concurrency-limiting`, and an upstream that only responds when the test does.
struct Limited {
    node: Node,
    upstream: Upstream,
    arrivals: Receiver<Connection>,
    plugin: String,
}

impl Limited {
    fn start(mut config: Value) -> Self {
        let (upstream, arrivals) = Upstream::manual();
        let node = Node::with_route_to(&upstream, &[("trusted_ips", "127.0.0.1")]);
        config["namespace"] = "n".into();
        let plugin = node.add_plugin("concurrency-limiting", config);
        Self {
            node,
            upstream,
            arrivals,
            plugin: format!("/plugins/{}", plugin["id"].as_str().expect("an ID")),
        }
    }

    fn send(&self, path: &str, headers: &str) -> Connection {
        let mut client = self.node.proxy.connect();
        client.send(format!("GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n"));
        client
    }

    fn arrival(&self) -> Connection {
        self.arrivals.recv_timeout(PATIENCE).expect("a request")
    }

    fn wait_until(&self, state: &str, count: u32) {
        let name = format!("troop_concurrency_limit_requests{{namespace=\"n\",state=\"{state}\"}}");
        wait_for(&name, || self.node.metric(&name) == f64::from(count));
    }
}

fn finish(mut upstream: Connection) {
    upstream.send(Response::ok("").with("Connection", "close").to_bytes("GET"));
}

#[test]
fn a_websocket_frees_its_slot_if_only_one_side_closes_it() {
    let limited = Limited::start(json!({"limit": 2}));
    let patient = json!({"read_timeout": 3_600_000});
    limited.node.admin.patch("/services/s", patient).expect(200);
    let open = || {
        let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
        let mut client = limited.send("/", upgrade);
        let mut server = limited.arrival();
        server.send(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\n"));
        assert_eq!(client.response().status, 101);
        (client, server)
    };
    let (client, _silent_server) = open();
    let (_silent_client, server) = open();
    limited.wait_until("active", 2);

    drop((client, server));
    limited.wait_until("active", 0);
}

#[test]
fn requests_beyond_the_limit_wait_in_order_until_the_queue_is_full() {
    let config = json!({"limit": 1, "queue_size": 2, "queue_timeout": 60_000});
    let limited = Limited::start(config);
    let first = limited.send("/", "");
    limited.wait_until("active", 1);
    let second = limited.send("/", "");
    limited.wait_until("queued", 1);
    let third = limited.send("/", "");
    limited.wait_until("queued", 2);

    assert_eq!(limited.node.proxy.get("/").status, 503);
    let rejected = "troop_concurrency_limit_rejected_total{namespace=\"n\"}";
    assert_eq!(limited.node.metric(rejected), 1.0);

    for (before, mut client) in [first, second, third].into_iter().enumerate() {
        let request = limited.arrival();
        assert_eq!(limited.upstream.count(), before + 1);
        finish(request);
        assert_eq!(client.response().status, 200);
    }
    limited.wait_until("active", 0);
}

#[test]
fn a_response_counts_until_its_end_and_waiting_has_a_timeout() {
    let config = json!({"limit": 1, "queue_size": 1, "queue_timeout": 20, "error_code": 429});
    let limited = Limited::start(config);
    let mut client = limited.send("/", "");
    let mut stream = limited.arrival();
    stream.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n");
    client.read_until("first");
    assert_eq!(limited.node.proxy.get("/").status, 429);

    stream.close();
    limited.wait_until("active", 0);
}

#[test]
fn clients_that_leave_free_their_slots_and_their_places_in_the_queue() {
    let config = json!({"limit": 1, "queue_size": 1, "queue_timeout": 60_000});
    let limited = Limited::start(config);
    let (active, _request) = (limited.send("/", ""), limited.arrival());
    let queued = limited.send("/", "");
    limited.wait_until("queued", 1);
    drop(queued);
    limited.wait_until("queued", 0);

    let mut next = limited.send("/", "");
    drop(active);
    finish(limited.arrival());
    assert_eq!((next.response().status, limited.upstream.count()), (200, 2));
}

#[test]
fn requests_in_progress_count_after_a_change_and_a_reload() {
    let limited = Limited::start(json!({"limit": 1}));
    let _first = (limited.send("/", ""), limited.arrival());
    let change = json!({"config": {"limit": 2}});
    limited
        .node
        .admin
        .patch(&limited.plugin, change)
        .expect(200);
    limited.node.reload();

    let _second = (limited.send("/", ""), limited.arrival());
    assert_eq!(limited.node.proxy.get("/").status, 503);
}

#[test]
fn a_higher_limit_applies_while_the_queue_is_full() {
    let limited = Limited::start(json!({"limit": 1, "queue_size": 1, "queue_timeout": 60_000}));
    let _active = (limited.send("/", ""), limited.arrival());
    let _queued = limited.send("/", "");
    limited.wait_until("queued", 1);

    let change = json!({"config": {"limit": 3}});
    limited
        .node
        .admin
        .patch(&limited.plugin, change)
        .expect(200);
    let _next = limited.send("/", "");
    limited.wait_until("active", 3);
}

#[test]
fn a_client_that_waits_for_each_response_is_never_rejected() {
    for size in [10, 100_000] {
        let upstream = Upstream::respond(move |_| Response::ok("x".repeat(size)));
        let node = Node::with_route_to(&upstream, &[("nginx_worker_processes", "4")]);
        node.add_plugin("concurrency-limiting", json!({"limit": 1}));

        // Each request has a new connection, so it may reach another worker than the last one.
        for _ in 0..300 {
            assert_eq!(node.proxy.get("/").status, 200, "{size} bytes");
        }
    }
}

#[test]
fn each_service_route_or_client_has_a_limit_of_its_own() {
    let limited = Limited::start(json!({"limit": 1}));
    let admin = limited.node.admin;
    admin.add(
        "/services",
        json!({"name": "t", "url": limited.upstream.url()}),
    );
    admin.add("/services/t/routes", json!({"paths": ["/service"]}));
    admin.add("/services/s/routes", json!({"paths": ["/route"]}));
    limited.node.add_plugin("key-auth", json!({}));
    for name in ["a", "b"] {
        admin.add("/consumers", json!({"username": name}));
        admin.add(&format!("/consumers/{name}/key-auth"), json!({"key": name}));
    }

    let elsewhere = "X-Real-IP: 192.0.2.1\r\n";
    for (limit_by, same, other) in [
        (
            "service",
            ("/route?apikey=b", elsewhere),
            ("/service?apikey=a", ""),
        ),
        ("route", ("/?apikey=b", elsewhere), ("/route?apikey=a", "")),
        (
            "consumer",
            ("/service?apikey=a", elsewhere),
            ("/?apikey=b", ""),
        ),
        ("ip", ("/service?apikey=b", ""), ("/?apikey=a", elsewhere)),
    ] {
        limited.wait_until("active", 0);
        admin
            .patch(&limited.plugin, json!({"config": {"limit_by": limit_by}}))
            .expect(200);

        let _first = (limited.send("/?apikey=a", ""), limited.arrival());
        assert_eq!(
            limited.send(same.0, same.1).response().status,
            503,
            "{limit_by}"
        );
        let _other = (limited.send(other.0, other.1), limited.arrival());
    }
}

#[test]
fn a_failing_service_gets_only_the_retries_of_its_budget() {
    let upstream = Upstream::respond(|_| Response {
        status: 503,
        ..Response::ok("busy")
    });
    let node = Node::with_route_to(
        &upstream,
        &[("nginx_proxy_proxy_next_upstream", "http_503")],
    );
    node.admin
        .patch("/services/s", json!({"retries": 5}))
        .expect(200);
    node.add_plugin("retry-budget", json!({"percentage": 20, "min_retries": 0}));

    for _ in 0..50 {
        assert_eq!(node.proxy.get("/").text(), "busy");
    }
    let retries = |result| {
        node.metric(&format!(
            "troop_retry_budget_retries_total{{result=\"{result}\",service=\"s\"}}"
        ))
    };

    // There are exactly 10, unless the machine is so slow that the window has moved.
    assert!((5.0..=15.0).contains(&retries("allowed")));
    assert_eq!(upstream.count() as f64, 50.0 + retries("allowed"));
    assert_eq!(retries("denied"), 50.0);
}

#[test]
fn a_target_that_refuses_connections_needs_no_budget() {
    let (upstream, [closed]) = (Upstream::start("hello"), free_ports());
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/upstreams", json!({"name": "pool"}));
    for target in [upstream.address, closed] {
        node.admin.add(
            "/upstreams/pool/targets",
            json!({"target": target.to_string()}),
        );
    }
    node.admin
        .patch("/services/s", json!({"host": "pool", "retries": 1}))
        .expect(200);
    node.add_plugin("retry-budget", json!({"percentage": 0, "min_retries": 0}));

    for _ in 0..10 {
        assert_eq!(node.proxy.get("/").status, 200);
    }
}
