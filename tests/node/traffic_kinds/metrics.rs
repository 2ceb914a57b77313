//! The rows for metrics. Those of a limit or a canary are in the row of that plugin.
//!
//! `troop_grpc_calls_total` and `troop_stream_sessions` only exist for one kind of traffic, and the
//! metrics of caches, language models and MCP only for requests that these plugins read.

use serde_json::json;
use support::wait_for;

use super::target::Behavior::{Fails, Serves};
use super::traffic::{Kind, Traffic, for_each_kind};
use super::{ONLY_HTTP, expect_open_circuit, hold};

fn of_service(traffic: &Traffic<'_>, metric: &str) -> f64 {
    traffic.metric(metric, "service", &traffic.name)
}

fn add_prometheus(traffic: &Traffic<'_>) {
    let config = json!({"status_code_metrics": true, "latency_metrics": true,
        "bandwidth_metrics": true, "upstream_health_metrics": true});
    let protocols = ["http", "grpc", "tcp"];
    let plugin = json!({"name": "prometheus", "config": config, "protocols": protocols});
    let path = format!("/services/{}/plugins", traffic.name);
    traffic.node.admin.add(&path, plugin);
}

/// The names of the metrics for the number of exchanges, and for that of their durations.
fn counters(kind: Kind) -> [&'static str; 2] {
    if kind == Kind::Tcp {
        [
            "kong_stream_sessions_total",
            "kong_session_duration_ms_count",
        ]
    } else {
        ["kong_http_requests_total", "kong_request_latency_ms_count"]
    }
}

fn expect_exchanges(traffic: &Traffic<'_>, count: f64) {
    for metric in counters(traffic.kind) {
        wait_for(metric, || of_service(traffic, metric) == count);
    }
}

#[test]
fn an_exchange_its_duration_and_its_bytes_count_once_when_it_ends() {
    for_each_kind(&[], |traffic| {
        traffic.add_target(Serves);
        add_prometheus(traffic);
        let open = hold(traffic, 1);
        assert!(traffic.attempt().1);
        expect_exchanges(traffic, 1.0);
        let bytes = of_service(traffic, "kong_bandwidth_bytes");
        assert!(bytes > 0.0);

        drop(open);
        expect_exchanges(traffic, 2.0);
        assert!(of_service(traffic, "kong_bandwidth_bytes") > bytes);
    });
}

#[test]
fn a_failed_exchange_counts_too() {
    for_each_kind(&[], |traffic| {
        traffic.add_closed_target();
        add_prometheus(traffic);
        assert!(!traffic.attempt().1);
        expect_exchanges(traffic, 1.0);
    });
}

#[test]
fn a_service_holds_the_connection_of_an_exchange_until_it_ends() {
    for_each_kind(&[], |traffic| {
        traffic.add_target(Serves);
        let labels = format!(
            r#"resource="client_connections",service="{}""#,
            traffic.name
        );
        let metric = format!("troop_service_resources_held{{{labels}}}");

        // The metric leaves out services with fewer connections.
        let mut clients = hold(traffic, 33);
        assert_eq!(traffic.node.metric(&metric), 33.0);

        clients.pop();
        wait_for("one has ended", || traffic.node.metric(&metric) == 32.0);
    });
}

#[test]
fn an_open_circuit_counts_what_it_rejects() {
    for_each_kind(&[ONLY_HTTP], |traffic| {
        traffic.add_target(Fails);
        expect_open_circuit(traffic);
        let rejected = || of_service(traffic, "troop_circuit_breaker_rejected_total");
        assert_eq!(rejected(), 1.0);
    });
}
