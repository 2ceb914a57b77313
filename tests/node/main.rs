//! Gateways from start to end: commands, settings, listeners, connections, logs and metrics.

#![allow(
    clippy::disallowed_methods,
    reason = "servers that tests start run on threads of their own"
)]

mod acknowledgements;
mod acme_sync;
mod actix_web;
mod actors;
mod background;
mod bad_day;
mod bursts;
mod certificates;
mod changed_request_defaults;
mod changed_restrictions;
mod cli;
#[path = "../conformance/mod.rs"]
mod conformance;
mod connection_logins;
mod connections;
mod content_length;
mod descriptors;
mod diff;
mod doubtful_files;
mod durability;
mod early_rejections;
mod forwarded_for;
mod grpc;
mod handover;
mod handover_state;
mod health_checks;
mod host_names;
mod http2;
mod http2_upstreams;
mod json_output;
mod kong_database;
mod log_endpoints;
mod logs;
mod lost_prefix;
mod metrics;
mod missing_plugins;
mod next_steps;
mod nginx_directives;
mod operator_commands;
mod overload;
mod ownership;
mod paths;
mod postgres;
mod postgres_commands;
mod postgres_history;
mod postgres_login;
mod postgres_operation;
mod postgres_quotas;
mod postgres_rewind;
mod postgres_tls;
mod prefix;
mod reload;
mod remote_commands;
mod restart;
mod shared_files;
mod signals;
mod start;
mod sync;
mod sync_ids;
mod sync_order;
mod sync_tags;
mod three_nodes;
mod tls;
mod traffic;
mod traffic_kinds;
mod unusable_plugins;
mod users;
mod vaults;
mod version;
mod warnings;
mod without_users;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Node, Upstream, wait_for};

#[test]
fn configuration_survives_a_restart() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    assert_eq!(node.proxy.get("/").text(), "hello");
    let node = node.restart();
    assert_eq!(node.proxy.get("/").text(), "hello");
}

#[test]
fn changes_are_in_effect_when_the_admin_api_responds() {
    let upstream = Upstream::start("hello");
    let node = Node::start(&[]);
    let service = json!({"name": "s", "url": upstream.url()});
    node.admin.add("/services", service);

    // No other route matches these requests, so they would get 404 before the change is in effect.
    for i in 0..50 {
        let path = format!("/new/{i}/");
        let route = json!({"paths": [path]});
        node.admin.add("/services/s/routes", route);
        assert_eq!(node.proxy.get(&path).status, 200, "{path}");
    }
}

#[test]
fn requests_see_the_configuration_before_or_after_a_change() {
    let (one, two) = (Upstream::start("one"), Upstream::start("two"));
    let node = Node::with_route_to(&one, &[]);
    let plugin =
        json!({"name": "response-transformer", "config": {"add": {"headers": ["x-at:one"]}}});
    node.admin.add("/services/s/plugins", plugin);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut responses = 0;
            while !stop.load(Ordering::Relaxed) {
                let response = node.proxy.get("/");
                assert_eq!(response.status, 200, "{}", response.text());
                assert!(["one", "two"].contains(&response.text().as_str()));
                responses += 1;
            }
            responses
        });
        for i in 0..50 {
            let url = if i % 2 == 0 { two.url() } else { one.url() };
            let change = json!({"url": url});
            node.admin.patch("/services/s", change).expect(200);
        }
        stop.store(true, Ordering::Relaxed);
        assert!(reader.join().expect("a reader") > 10);
    });
}

#[test]
fn a_stopping_node_finishes_requests() {
    let upstream = Upstream::start("hello");
    let mut node = Node::with_route_to(&upstream, &[]);
    let mut idle = node.proxy.connect();
    idle.send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n");
    assert_eq!(idle.response().status, 200);
    let responses = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let (proxy, responses) = (node.proxy, &responses);
        for _ in 0..4 {
            scope.spawn(move || {
                while proxy.accepts() {
                    let Some(response) = proxy.try_get("/") else {
                        break;
                    };
                    assert_eq!(response.status, 200);
                    responses.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        wait_for("there are some responses", || {
            responses.load(Ordering::Relaxed) > 10
        });
        node.signal(Signal::SIGTERM);
    });
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn a_start_fails_if_a_port_is_in_use() {
    let node = Node::start(&[]);
    let directory = tempfile::tempdir().expect("a directory");
    let addresses = [
        node.admin.address,
        node.proxy.address,
        node.tls,
        node.status.address,
    ];
    let log = Node::start_fails(&directory.path().join("prefix"), addresses);
    assert!(
        log.contains("cannot listen on") && log.contains("proxy_listen"),
        "{log}"
    );
}

#[test]
fn a_draining_node_is_not_ready() {
    let node = Node::start(&[]);
    assert_eq!(node.status.get("/status/ready").status, 200);
    let drain = json!({"status": "draining"});
    assert_eq!(node.status.post("/status/ready", drain).status, 204);
    let response = node.status.get("/status/ready").expect(503);
    assert_eq!(response["message"], "draining");
}

#[test]
fn a_stopping_node_is_not_ready() {
    let (upstream, requests) = Upstream::manual();
    let mut node = Node::with_route_to(&upstream, &[]);
    let mut client = node.proxy.connect();
    client.send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n");
    let mut request = requests.recv().expect("the request");
    assert_eq!(node.status.get("/status/ready").status, 200);
    node.signal(Signal::SIGTERM);
    wait_for("the node is not ready", || {
        node.status.responds_with(503, "/status/ready")
    });
    request.send("HTTP/1.1 204 No Content\r\n\r\n");
    assert_eq!(node.exit_code(), Some(0));
}
