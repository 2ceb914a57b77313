//! Request bodies that plugins read: memory and time are limited.

use std::io::Write;
use std::time::Duration;

use serde_json::json;
use support::{Client, Connection, JSON, Node, Upstream, wait_for};

/// A gateway in which key-auth reads bodies.
fn node(upstream: &Upstream, settings: &[(&str, &str)]) -> Node {
    let node = Node::with_route_to(upstream, settings);
    node.add_plugin("key-auth", json!({"key_in_body": true}));
    node
}

/// Starts a request with a body of 1 MB, and sends this number of bytes of the body.
fn begin(proxy: Client, bytes: usize) -> Connection {
    let mut connection = proxy.connect();
    connection.send(
        "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 1000000\r\nContent-Type: \
         application/json\r\n\r\n",
    );
    connection.send(vec![b' '; bytes]);
    connection
}

/// Sends a request with a body of 500 KB. Returns the status of the response, if there is one.
fn post_large_body(proxy: Client) -> Option<u16> {
    let body = format!("{{\"a\":\"{}\"}}", "x".repeat(500_000));
    let response = proxy.try_send("POST", "/", JSON, &body)?;
    Some(response.status)
}

#[test]
fn request_buffer_memory_limits_the_bodies_that_plugins_read() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[("request_buffer_memory", "1m")]);
    assert_eq!(post_large_body(node.proxy), Some(401));
    let slow = begin(node.proxy, 900_000);
    wait_for("the memory is used", || {
        node.metric("troop_request_buffer_bytes") >= 900_000.0
    });
    wait_for("a body is rejected", || {
        post_large_body(node.proxy) == Some(503)
    });
    // Small bodies don't need this memory.
    assert_eq!(node.proxy.post("/", json!({})).status, 401);
    drop(slow);
    wait_for("the memory is free", || {
        post_large_body(node.proxy) == Some(401)
    });
}

#[test]
fn bodies_that_arrive_too_slowly_are_rejected_with_408() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[("nginx_http_client_body_timeout", "1s")]);
    let mut connection = begin(node.proxy, 1);
    let short = Some(Duration::from_millis(100));
    connection
        .stream()
        .set_read_timeout(short)
        .expect("a timeout");
    let mut response = None;
    wait_for("there is a response", || {
        let _ = connection.write_all(b" ");
        response = connection.response_to("POST").ok();
        response.is_some()
    });
    assert_eq!(response.expect("a response").status, 408);
}

#[test]
fn client_max_body_size_limits_the_bodies_that_plugins_read() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[("nginx_http_client_max_body_size", "1k")]);
    assert_eq!(node.proxy.post("/", json!({})).status, 401);
    let body = format!("{{\"a\":\"{}\"}}", "x".repeat(2_000));
    assert_eq!(node.proxy.send("POST", "/", JSON, &body).status, 413);
    let mut connection = node.proxy.connect();
    connection.send(format!(
        "POST / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\nContent-Type: \
         application/json\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
        body.len()
    ));
    assert_eq!(connection.response().status, 413);
}
