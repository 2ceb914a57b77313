//! Balancing, limits, timeouts and breakers work alike for every kind of traffic.
//!
//! This is a table. Each test is a row, and runs for each [`Kind`], unless it gives a reason.
//!
//! Three things have no row. Active health checks don't depend on the clients' traffic. Limits on
//! the size of a body only apply to uploads. The shares of connections need a node of their own for
//! each kind, and are tested in `overload` and `bursts`.

mod annotations;
mod metrics;
mod target;
mod traffic;

use std::net::TcpListener;
use std::time::Duration;

use serde_json::json;
use support::wait_for;

use target::Behavior::{Fails, Hangs, Serves};
use traffic::{ClientEnd, Kind, Traffic, for_each_kind};

const ONLY_HTTP: (Kind, &str) = (Kind::Tcp, "the plugin only runs for HTTP");
const IGNORED_HANDSHAKE: (Kind, &str) = (
    Kind::WebSocket,
    "healthy servers ignore handshakes for paths that they don't know",
);

fn hold(traffic: &Traffic<'_>, count: usize) -> Vec<ClientEnd> {
    (0..count).map(|_| traffic.hold()).collect()
}

fn count_at(clients: &[ClientEnd], target: std::net::SocketAddr) -> usize {
    let clients = clients.iter();
    clients.filter(|it| it.target == Some(target)).count()
}

/// Waits until the gateway ends an exchange whose target has become silent.
fn expect_timeout(traffic: &Traffic<'_>) {
    let mut client = traffic.hold();
    assert!(client.target.is_some());
    client.finish_upload();
    client.wait_for_end();
}

fn expect_open_circuit(traffic: &Traffic<'_>) {
    traffic.add_plugin("circuit-breaker", json!({"error_threshold": 1}));
    wait_for("the circuit opens", || traffic.attempt() == (None, false));
}

/// Gives the service a target that accepts connections, but never completes a TLS handshake. The
/// result keeps it open.
fn add_target_without_handshake(traffic: &Traffic<'_>) -> TcpListener {
    let protocol = match traffic.kind {
        Kind::Tcp => "tls",
        Kind::Grpc => "grpcs",
        _ => "https",
    };
    traffic.set("services", json!({"protocol": protocol}));

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    traffic.add_target_at(listener.local_addr().expect("its address"));
    listener
}

/// Expects that exchanges get past a target that refuses connections.
fn expect_retries(traffic: &Traffic<'_>) {
    traffic.add_closed_target();
    let healthy = traffic.add_target(Serves);
    for _ in 0..2 {
        assert_eq!(traffic.attempt(), (Some(healthy), true));
    }
}

#[test]
fn round_robin_takes_turns() {
    for_each_kind(&[], |traffic| {
        let targets = [Serves; 2].map(|behavior| traffic.add_target(behavior));
        let clients = hold(traffic, 4);
        assert_eq!(targets.map(|target| count_at(&clients, target)), [2, 2]);
    });
}

#[test]
fn consistent_hashing_keeps_a_client_on_its_target() {
    for_each_kind(&[], |traffic| {
        let by_ip = json!({"algorithm": "consistent-hashing", "hash_on": "ip"});
        traffic.set("upstreams", by_ip);
        let targets = [Serves; 2].map(|behavior| traffic.add_target(behavior));
        let clients = hold(traffic, 4);
        assert!(targets.iter().any(|at| count_at(&clients, *at) == 4));
    });
}

#[test]
fn a_cookie_keeps_a_client_on_its_target() {
    for_each_kind(&[(Kind::Tcp, "TCP has no cookies")], |traffic| {
        let sticky = json!({"algorithm": "sticky-sessions", "sticky_sessions_cookie": "target"});
        traffic.set("upstreams", sticky);
        let first = traffic.add_target(Serves);

        // A page from the same upstream sets the cookie.
        let (admin, page) = (&traffic.node.admin, format!("page-{}", traffic.name));
        admin.add("/services", json!({"name": page, "host": traffic.name}));
        let route = json!({"paths": [format!("/{page}")]});
        admin.add(&format!("/services/{page}/routes"), route);
        let response = traffic.node.proxy.get(&format!("/{page}"));
        let cookie = response.header("Set-Cookie").expect("a cookie");
        traffic.cookie.replace(cookie.split(';').take(1).collect());
        traffic.forget_arrivals();

        traffic.add_target(Serves);
        assert_eq!(count_at(&hold(traffic, 4), first), 4);
    });
}

#[test]
fn least_connections_counts_an_exchange_until_it_ends() {
    for_each_kind(&[], |traffic| {
        traffic.set("upstreams", json!({"algorithm": "least-connections"}));
        let first = traffic.add_target(Serves);
        let at_first = hold(traffic, 3);

        let second = traffic.add_target(Serves);
        let at_second = hold(traffic, 3);
        assert_eq!(count_at(&at_second, second), 3);

        drop(at_first);
        wait_for("the first target is idle", || {
            count_at(&hold(traffic, 3), first) == 3
        });
    });
}

/// Round robin would send 6 requests to the broken target.
fn expect_few_attempts_at(behavior: target::Behavior, traffic: &Traffic<'_>) {
    traffic.set("upstreams", json!({"algorithm": "latency"}));
    let healthy = traffic.add_target(Serves);
    traffic.add_target(behavior);

    let attempts = (0..12).map(|_| traffic.attempt());
    let at_broken = attempts.filter(|(at, _)| *at != Some(healthy)).count();
    assert!(at_broken <= 3, "{at_broken} of 12");
}

#[test]
fn latency_avoids_a_target_that_hangs() {
    for_each_kind(&[], |traffic| {
        traffic.set("services", json!({"read_timeout": 2_000}));
        expect_few_attempts_at(Hangs, traffic);
    });
}

#[test]
fn latency_avoids_a_target_that_fails_quickly() {
    for_each_kind(&[], |traffic| expect_few_attempts_at(Fails, traffic));
}

#[test]
fn passive_health_checks_count_failures() {
    for_each_kind(&[], |traffic| {
        let passive = json!({"unhealthy": {"http_failures": 1, "tcp_failures": 1}});
        traffic.set("upstreams", json!({"healthchecks": {"passive": passive}}));
        traffic.add_target(Fails);
        assert!(!traffic.attempt().1);

        let path = format!("/upstreams/{}/health", traffic.name);
        wait_for("the target is unhealthy", || {
            traffic.node.admin.get(&path).json()["data"][0]["health"] == "UNHEALTHY"
        });
    });
}

#[test]
fn a_concurrency_limit_and_its_metric_count_an_exchange_until_it_ends() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        let name = &traffic.name;
        traffic.add_target(Serves);
        let config = json!({"limit": 2, "namespace": name});
        traffic.add_plugin("concurrency-limiting", config);
        let metric =
            format!(r#"troop_concurrency_limit_requests{{namespace="{name}",state="active"}}"#);

        let mut clients = hold(traffic, 2);
        assert!(clients.iter().all(|client| client.target.is_some()));
        assert_eq!(traffic.attempt(), (None, false));
        assert_eq!(traffic.node.metric(&metric), 2.0);

        clients.pop();
        wait_for("a slot is free", || traffic.node.metric(&metric) == 1.0);
        assert!(traffic.attempt().1);
    });
}

#[test]
fn the_timeout_of_the_service_ends_a_silent_exchange() {
    for_each_kind(&[], |traffic| {
        traffic.add_target(Serves);
        let timeouts = json!({"read_timeout": 3_000, "write_timeout": 3_000});
        traffic.set("services", timeouts);
        expect_timeout(traffic);
    });
}

#[test]
fn the_connect_timeout_ends_a_silent_handshake() {
    for_each_kind(&[], |traffic| {
        let _target = add_target_without_handshake(traffic);
        traffic.set("services", json!({"connect_timeout": 300}));
        assert_eq!(traffic.attempt(), (None, false));
    });
}

#[test]
fn the_timeout_of_a_plugin_ends_a_silent_exchange() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        traffic.add_target(Serves);
        traffic.add_plugin("upstream-timeout", json!({"read_timeout": 3_000}));
        expect_timeout(traffic);
    });
}

#[test]
fn a_deadline_ends_an_exchange() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        traffic.add_target(Serves);
        traffic.add_plugin("request-deadline", json!({"request_timeout": 3_000}));
        // The deadline only applies to the handshake, so the timeout of the service must stay.
        if traffic.kind == Kind::WebSocket {
            traffic.set("services", json!({"read_timeout": 3_000}));
        }
        expect_timeout(traffic);
    });
}

#[test]
fn failures_open_a_circuit() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        traffic.add_target(Fails);
        expect_open_circuit(traffic);
    });
}

#[test]
fn timeouts_open_a_circuit() {
    for_each_kind(&[ONLY_HTTP, IGNORED_HANDSHAKE], |traffic| {
        traffic.add_target(Hangs);
        traffic.set("services", json!({"read_timeout": 500}));
        expect_open_circuit(traffic);
    });
}

#[test]
fn missed_deadlines_open_a_circuit_unless_the_client_may_be_to_blame() {
    for_each_kind(&[ONLY_HTTP, IGNORED_HANDSHAKE], |traffic| {
        traffic.add_target(Hangs);
        traffic.add_plugin("request-deadline", json!({"attempt_timeout": 2_000}));
        traffic.add_plugin("circuit-breaker", json!({"error_threshold": 1}));

        if matches!(traffic.kind, Kind::Upload | Kind::Grpc) {
            assert!((0..3).all(|_| traffic.attempt().0.is_some()));
        } else {
            wait_for("the circuit opens", || traffic.attempt().0.is_none());
        }
    });
}

#[test]
fn a_refused_connection_is_retried() {
    for_each_kind(&[], |traffic| {
        traffic.set("services", json!({"retries": 1}));
        expect_retries(traffic);
    });
}

#[test]
fn a_retry_budget_and_its_metric_count_attempts_that_time_out() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        let _target = add_target_without_handshake(traffic);
        traffic.set("services", json!({"connect_timeout": 300, "retries": 5}));
        traffic.add_plugin("retry-budget", json!({"percentage": 0, "min_retries": 1}));
        assert_eq!(traffic.attempt(), (None, false));

        let metric = "troop_retry_budget_retries_total";
        let denied = format!(r#"{metric}{{result="denied",service="{}"}}"#, traffic.name);
        assert_eq!(traffic.node.metric(&denied), 1.0);
    });
}

#[test]
fn a_rate_limit_counts_each_exchange_once() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        traffic.add_target(Serves);
        traffic.add_plugin("rate-limiting", json!({"year": 2, "policy": "local"}));
        let served = [(); 3].map(|()| traffic.attempt().1);
        assert_eq!(served, [true, true, false]);
    });
}

#[test]
fn failures_roll_back_a_canary_and_set_its_metric() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        traffic.add_target(Fails);
        let config = json!({"upstream_host": traffic.name, "percentage": 100,
            "rollback_error_percentage": 50, "rollback_minimum_requests": 2});
        let canary = traffic.add_plugin("canary", config);
        let id = canary["id"].as_str().expect("an ID");

        for _ in 0..2 {
            assert!(!traffic.attempt().1);
        }
        wait_for("the release is rolled back", || {
            traffic.metric("troop_canary_rolled_back", "plugin", id) == 1.0
        });
    });
}

#[test]
fn a_canary_that_hangs_is_rolled_back_although_its_clients_give_up_first() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        traffic.add_target(Hangs);
        let config = json!({"upstream_host": traffic.name, "percentage": 100,
            "rollback_error_percentage": 50, "rollback_minimum_requests": 2, "rollback_window": 1});
        let canary = traffic.add_plugin("canary", config);
        let id = canary["id"].as_str().expect("an ID");

        wait_for("the release is rolled back", || {
            traffic.give_up_after(Duration::from_millis(1_200));
            traffic.metric("troop_canary_rolled_back", "plugin", id) == 1.0
        });
    });
}
