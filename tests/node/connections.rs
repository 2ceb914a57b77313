//! Connections after a reload, during the shutdown, and after upstreams have closed them.

use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::json;
use support::http2::{self, DATA, Frame, Frames, GOAWAY, HEADERS};
use support::{Client, Connection, HTTP2, Node, TlsTestServer, Upstream, wait_for};

const REQUEST: &str = "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n";
const UPGRADE: &str = "GET / HTTP/1.1\r\nHost: a.test\r\nConnection: Upgrade\r\nUpgrade: \
    websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a2V5\r\n\r\n";
const SWITCHED: &str =
    "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
/// A response whose first chunk is `one`. More can follow.
const EVENTS: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: \
    chunked\r\n\r\n4\r\none\n\r\n";
/// The Close frame with status 1001, of the gateway and of a client that acknowledges it.
const GOING_AWAY: &[u8] = &[0x88, 2, 0x03, 0xe9];
const ACKNOWLEDGED: &[u8] = &[0x88, 0x82, 0, 0, 0, 0, 0x03, 0xe9];

/// Sends a request through the gateway and responds to it. Returns both ends of the connection.
fn exchange(
    proxy: Client,
    requests: &Receiver<Connection>,
    request: &str,
    response: &str,
) -> (Connection, Connection) {
    let mut client = proxy.connect();
    client.send(request);
    let mut upstream = requests.recv().expect("the request");
    upstream.send(response);
    client.read_until("\r\n\r\n");
    (client, upstream)
}

/// The message that a node logs when the shutdown timeout has closed connections.
const TIMED_OUT: &str = "closed connections from before the reload";

/// Checks that a shutdown timeout of one second has closed connections, and not too early.
fn assert_closed_after_a_second(node: &Node, before_reload: Instant) {
    let took = before_reload.elapsed();
    assert!(took >= Duration::from_secs(1), "{took:?}");

    wait_for("the log mentions it", || node.log().contains(TIMED_OUT));
    let log = node.log();
    let line = log.lines().find(|line| line.contains(TIMED_OUT));
    assert!(
        line.is_some_and(|line| line.contains("limit_seconds=1.0")),
        "{log}"
    );
}

#[test]
fn websockets_survive_reloads_and_are_closed_when_the_node_stops() {
    let (upstream, requests) = Upstream::manual();
    let settings = [("nginx_main_worker_shutdown_timeout", "0")];
    let mut node = Node::with_route_to(&upstream, &settings);
    let threads = node.threads();
    let mut pairs = Vec::new();
    for _ in 0..5 {
        pairs.push(exchange(node.proxy, &requests, UPGRADE, SWITCHED));
        node.reload();
    }
    wait_for("the log has the number of connections", || {
        node.log().contains("connections=5")
    });
    // Threads for blocking work start when they are needed, and end after an idle second.
    wait_for("a reload leaves no threads behind", || {
        node.threads() <= threads
    });
    assert_eq!(node.metric("troop_connections_finishing"), 5.0);
    for (client, upstream) in &mut pairs {
        client.send(b"\x81\x82\0\0\0\0hi");
        upstream.expect(b"\x81\x82\0\0\0\0hi");
        upstream.send(b"\x81\x03you");
        client.expect(b"\x81\x03you");
        // A frame of which only a part has been sent when the node stops.
        upstream.send(b"\x82\x06one");
        client.expect(b"\x82\x06one");
    }
    let started = Instant::now();
    node.signal(Signal::SIGTERM);
    wait_for("the node stops", || node.log().contains("shutting down"));
    for (client, upstream) in &mut pairs {
        upstream.send(b"two");
        client.expect(b"two");
        client.expect(GOING_AWAY);
        client.send(ACKNOWLEDGED);
        upstream.expect(ACKNOWLEDGED);
        // The upstream closes its end, as it does after a Close frame.
        upstream.send(GOING_AWAY);
        upstream.close();
        assert_eq!(client.rest(), (Vec::new(), true));
    }
    assert_eq!(node.exit_code(), Some(0));
    let took = started.elapsed();
    assert!(took < Duration::from_secs(10), "{took:?}");
}

/// Reloads a settings file with this `nginx_main_worker_shutdown_timeout`.
fn reload_with_timeout(node: &Node, timeout: &str) {
    let file = node.prefix().with_extension("conf");
    let line = format!("nginx_main_worker_shutdown_timeout = {timeout}\n");
    std::fs::write(&file, line).expect("written");
    let done = node.run(&["reload", "-c", file.to_str().expect("a readable path")]);
    assert!(done.success, "{}", done.stderr);
}

#[test]
fn connections_from_before_a_reload_are_closed_after_the_shutdown_timeout() {
    let (upstream, requests) = Upstream::manual();
    let settings = [HTTP2, ("nginx_main_worker_shutdown_timeout", "1s")];
    let node = Node::with_route_to(&upstream, &settings);
    let (mut websocket, _first) = exchange(node.proxy, &requests, UPGRADE, SWITCHED);
    let (mut events, _second) = exchange(node.proxy, &requests, REQUEST, EVENTS);
    events.expect("4\r\none\n\r\n");
    http2::run(async {
        let mut frames = Frames::open(node.proxy.address).await;
        frames.send(http2::get(1, "/")).await;
        let mut upstream = requests.recv().expect("the request");
        upstream.send(EVENTS);
        frames.until(|frame| frame.kind == DATA).await;

        let before_reload = Instant::now();
        node.reload();
        assert!(!frames.rest().await.iter().any(Frame::ends_stream));
        assert_closed_after_a_second(&node, before_reload);
        assert_eq!(websocket.rest(), (GOING_AWAY.to_vec(), true));
        assert_eq!(events.rest().0, b"");
    });

    // The node would log this for connections that are still open after 3 seconds.
    let log = node.log();
    assert!(
        !log.contains("waiting for connections from before"),
        "{log}"
    );
    wait_for("no connection is left", || {
        node.admin.get("/status").expect(200)["server"]["connections_active"] == 0
    });
}

#[test]
fn a_new_shutdown_timeout_applies_to_connections_from_before_earlier_reloads() {
    let (upstream, requests) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[]);
    let (mut client, _upstream) = exchange(node.proxy, &requests, UPGRADE, SWITCHED);
    reload_with_timeout(&node, "1h");

    // If a reload with the same value prolonged the timeout, it would never be reached.
    let before_reload = Instant::now();
    wait_for("the timeout is reached", || {
        reload_with_timeout(&node, "1s");
        node.log().contains(TIMED_OUT)
    });
    assert_closed_after_a_second(&node, before_reload);
    assert_eq!(client.rest(), (GOING_AWAY.to_vec(), true));
}

#[test]
fn responses_in_progress_survive_a_reload() {
    let (upstream, requests) = Upstream::manual();
    let settings = [("nginx_main_worker_shutdown_timeout", "0")];
    let node = Node::with_route_to(&upstream, &settings);
    let (mut client, mut upstream) = exchange(node.proxy, &requests, REQUEST, EVENTS);
    client.expect("4\r\none\n\r\n");
    node.reload();
    node.reload();
    upstream.send("4\r\ntwo\n\r\n0\r\n\r\n");
    assert_eq!(client.rest(), (b"4\r\ntwo\n\r\n0\r\n\r\n".to_vec(), true));
}

/// The last chunk is not sent. If a body ends with the connection, the connection is reset.
#[test]
fn interrupted_responses_do_not_look_complete() {
    let (upstream, requests) = Upstream::manual();
    let log = tempfile::NamedTempFile::new().expect("a file");
    let path = log.path().to_str().expect("a readable path");
    let mut node = Node::with_route_to(&upstream, &[("proxy_access_log", path)]);
    let (mut chunked, _first) = exchange(node.proxy, &requests, REQUEST, EVENTS);
    chunked.expect("4\r\none\n\r\n");
    let old = "GET / HTTP/1.0\r\nHost: a.test\r\n\r\n";
    let (mut until_close, _second) = exchange(node.proxy, &requests, old, EVENTS);
    until_close.expect("one\n");
    // SIGQUIT waits for requests without a limit.
    node.signal(Signal::SIGQUIT);
    wait_for("the node stops", || node.log().contains("shutting down"));
    wait_for("no connections are accepted", || !node.proxy.accepts());
    node.signal(Signal::SIGTERM);
    assert_eq!(chunked.rest().0, b"");
    assert_eq!(until_close.rest(), (Vec::new(), false));
    assert_eq!(node.exit_code(), Some(0));
    let log = std::fs::read_to_string(path).expect("a log");
    assert_eq!(log.matches("GET /").count(), 2, "{log}");
}

#[test]
fn a_deleted_consumer_is_rejected_on_connections_from_before_a_reload() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[HTTP2]);
    for (path, entity) in [
        ("/services/s/plugins", json!({"name": "key-auth"})),
        ("/consumers", json!({"username": "anna"})),
        ("/consumers/anna/key-auth", json!({"key": "secret"})),
    ] {
        node.admin.add(path, entity);
    }
    http2::run(async {
        let mut frames = Frames::open(node.proxy.address).await;
        frames.send(http2::get(1, "/?apikey=secret")).await;
        let response = frames.until(|frame| frame.kind == HEADERS).await;
        assert_eq!(response.status(), "200");
        node.reload();
        frames.until(|frame| frame.kind == GOAWAY).await;
        assert_eq!(node.admin.delete("/consumers/anna").status, 204);
        // The client hasn't acknowledged GOAWAY yet, so the connection is still open.
        frames.send(http2::get(3, "/?apikey=secret")).await;
        let response = frames.until(|frame| frame.kind == HEADERS).await;
        assert_eq!(response.status(), "401");
    });
}

#[test]
fn posts_are_not_sent_over_closed_tls_connections() {
    let upstream = TlsTestServer::start("HTTP/1.1 204 No Content\r\n\r\n");
    let node = Node::start(&[("nginx_worker_processes", "1")]);
    let url = format!("https://127.0.0.1:{}", upstream.port);
    let service = json!({"name": "s", "url": url, "retries": 0, "tls_verify": false});
    node.admin.add("/services", service);
    let route = json!({"paths": ["/"]});
    node.admin.add("/services/s/routes", route);
    for _ in 0..2 {
        assert_eq!(node.proxy.send("POST", "/", &[], "").status, 204);
        upstream.close_next();
    }
}

#[test]
fn a_request_that_breaks_an_idle_connection_is_repeated_once_on_a_new_one() {
    const IDLE: usize = 4;
    let all_arrived = std::sync::Barrier::new(IDLE);
    let upstream = Upstream::serve(move |request, connection| {
        if request.path == "/crash" {
            return Err(std::io::ErrorKind::Other.into());
        }
        all_arrived.wait();
        connection.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        Ok(())
    });
    let node = Node::with_route_to(&upstream, &[("nginx_worker_processes", "1")]);

    // Simultaneous requests leave as many idle connections.
    let mut clients = [(); IDLE].map(|()| node.proxy.connect());
    clients.iter_mut().for_each(|client| client.send(REQUEST));
    for client in &mut clients {
        assert_eq!(client.response().status, 200);
    }

    assert_eq!(node.proxy.get("/crash").status, 502);
    assert_eq!(upstream.count(), IDLE + 2);
}
