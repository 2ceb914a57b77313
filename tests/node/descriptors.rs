//! File descriptors: clients can't use up those that others need.

use std::io::Write;
use std::net::SocketAddr;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;
use support::http2::{self, Frames, HEADERS};
use support::{Client, Connection, HTTP2, Node, Upstream, wait_for};

/// More connections than a process with the usual limit can have.
const MANY: usize = 1_050;
/// More than the Admin API and the status API have there.
const SOME: usize = 150;

/// Connections on which these bytes are sent and nothing else.
fn open(count: usize, to: SocketAddr, bytes: &[u8]) -> Vec<Connection> {
    let mut connections = Vec::new();
    for _ in 0..count {
        let mut connection = Client::to(to).connect();
        // The gateway may have closed it already.
        let _ = connection.write_all(bytes);
        connections.push(connection);
    }
    connections
}

/// A gateway that may have 1,024 file descriptors. No timeout of its proxy frees one during a test.
fn limited_node(upstream: &Upstream) -> Node {
    let settings = [
        HTTP2,
        ("nginx_http_client_header_timeout", "1h"),
        ("nginx_http_client_body_timeout", "1h"),
        ("nginx_http_keepalive_timeout", "1h"),
    ];
    let node = Node::start_limited("-n 1024", &settings);
    let service = json!({"name": "s", "url": upstream.url()});
    node.admin.add("/services", service);
    let route = json!({"paths": ["/"]});
    node.admin.add("/services/s/routes", route);
    node
}

/// The tests have many connections themselves.
fn raise_own_limit() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("the hard limit can be reached");
}

#[test]
fn idle_clients_do_not_block_other_clients_or_the_admin_api() {
    raise_own_limit();
    let upstream = Upstream::start("hello");
    let node = limited_node(&upstream);
    let log = node.log();
    assert!(log.contains("file descriptor limit is low"), "{log}");
    let mut busy = node.proxy.connect();
    busy.send("POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 2\r\n\r\n1");
    let (plain, tls) = (node.proxy.address, node.tls);
    let (admin, status) = (node.admin.address, node.status.address);
    let settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let cases: [(&str, usize, SocketAddr, &[u8]); 9] = [
        ("nothing is sent", MANY, plain, b""),
        ("half a head", MANY, plain, b"GET / HTTP/1.1\r\nHost:"),
        (
            "kept open after a request",
            MANY,
            plain,
            b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        ),
        ("no TLS handshake", MANY, tls, b""),
        ("half a TLS handshake", MANY, tls, b"\x16\x03\x01\x02\0\x01"),
        ("HTTP/2 without streams", MANY, plain, settings),
        ("nothing is sent to the Admin API", SOME, admin, b""),
        (
            "half a head for the Admin API",
            SOME,
            admin,
            b"GET / HTTP/1.1\r\nHost:",
        ),
        (
            "kept open after a request to the status API",
            SOME,
            status,
            b"GET /status HTTP/1.1\r\nHost: a\r\n\r\n",
        ),
    ];
    for (case, count, to, bytes) in cases {
        // The clients below give up before any of these connections times out.
        let idle = open(count, to, bytes);
        for (client, path) in [
            (node.proxy, "/"),
            (node.admin, "/status"),
            (node.status, "/status"),
        ] {
            assert!(client.is_ok(path), "{case}, {client}: {}", node.log());
        }
        drop(idle);
    }
    // Requests in progress keep their connections.
    busy.send("2");
    assert_eq!(busy.response().status, 200);
}

#[test]
fn the_soft_limit_is_raised_to_the_hard_limit() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    let node = Node::start_limited("-Sn 256", &[]);
    assert_eq!(node.descriptors(), hard);
}

#[test]
fn busy_upstreams_do_not_block_the_admin_api() {
    raise_own_limit();
    let (upstream, _requests) = Upstream::manual();
    let node = limited_node(&upstream);
    http2::run(async {
        let mut connections = Vec::new();
        for _ in 0..10 {
            let mut connection = Frames::open(node.proxy.address).await;
            for stream in 0..100 {
                connection.send(http2::get(2 * stream + 1, "/")).await;
            }
            connections.push(connection);
        }

        // Requests are queued for 8 seconds, which is most of the time that a frame may take.
        wait_for("the service has stalled", || {
            node.log().contains("no file descriptor is available")
        });
        let last = connections.last_mut().expect("connections");
        let response = last.until(|frame| frame.kind == HEADERS).await;
        assert_eq!(response.status(), "503");
        wait_for("the Admin API responds", || node.admin.is_ok("/status"));
    });
}
