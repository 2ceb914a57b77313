//! Input for which actix-web takes much memory if it reads the socket itself.

use std::io::{Read, Write};
use std::sync::mpsc::Receiver;

use support::{Client, Connection, Node, Upstream, wait_for};

use super::ACTIX_WEB;

const CLIENTS: usize = 40;

/// Opens connections that each pipeline 3,000 requests, and waits until the first ones have reached
/// the upstream. actix-web would take about 12 MB for each connection.
pub fn pipeline(proxy: Client, requests: &Receiver<Connection>) -> Vec<[Connection; 2]> {
    let open = |_| {
        let mut client = proxy.connect();
        client.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n".repeat(3_000));
        [client, requests.recv().expect("the first request")]
    };
    (0..CLIENTS).map(open).collect()
}

#[test]
fn pipelines_take_at_most_twice_the_memory_of_the_builtin_server() {
    let (upstream, requests) = Upstream::manual();
    let [builtin, actix_web] = ["builtin", "actix-web"].map(|workers| {
        let node = Node::with_route_to(&upstream, &[("proxy_workers", workers)]);
        let _open = pipeline(node.proxy, &requests);
        node.resident()
    });

    assert!(actix_web <= 2 * builtin, "{actix_web} against {builtin}");
}

#[test]
fn requests_that_wait_take_at_most_twice_the_memory_of_the_builtin_server() {
    let headers: String = (0..90).map(|n| format!("X-{n}: y\r\n")).collect();
    let (upstream, requests) = Upstream::manual();

    let [builtin, actix_web] = ["builtin", "actix-web"].map(|workers| {
        let node = Node::with_route_to(&upstream, &[("proxy_workers", workers)]);
        let open = |_| {
            let mut client = node.proxy.connect();
            client.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n"));
            [client, requests.recv().expect("the request")]
        };

        // These load the code, and let the workers reserve their memory.
        let _first: Vec<_> = (0..CLIENTS).map(open).collect();
        let before = node.resident();
        let _waiting: Vec<_> = (0..20 * CLIENTS).map(open).collect();
        node.resident() - before
    });

    assert!(actix_web <= 2 * builtin, "{actix_web} against {builtin}");
}

#[test]
fn unfinished_headers_are_rejected_once_they_exceed_the_limit() {
    let node = Node::start(&[ACTIX_WEB]);
    let header = format!("X: {}\r\n", "x".repeat(1_000));

    let mut client = node.proxy.connect();
    client.send(format!("GET / HTTP/1.1\r\n{}", header.repeat(40)));
    assert_eq!(client.response().status, 400);
}

#[test]
fn an_idle_websocket_does_not_keep_the_memory_of_its_largest_message() {
    const MESSAGE: usize = 512 * 1024;
    const MOST_PER_CLIENT: usize = 80_000;

    let upstream = Upstream::serve(|_, connection| {
        let head = "HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
        connection.write_all(head.as_bytes())?;
        let mut message = vec![0; MESSAGE];
        connection.0.read_exact(&mut message)?;
        connection.write_all(&message)
    });
    let node = Node::with_route_to(&upstream, &[ACTIX_WEB]);

    // After its header, this is one masked frame of zeros.
    let mut message = vec![0; MESSAGE];
    message[..2].copy_from_slice(b"\x82\xff");
    message[2..10].copy_from_slice(&(MESSAGE as u64 - 14).to_be_bytes());
    let open = |_| {
        let mut client = node.proxy.connect();
        client
            .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n");
        client.read_until("\r\n\r\n");
        client.send(&message);

        let mut echo = vec![0; MESSAGE];
        client.0.read_exact(&mut echo).expect("the echo");
        assert!(echo == message);
        client
    };

    // These load the code, and let the workers reserve their memory.
    let _first: Vec<_> = (0..10).map(open).collect();
    let before = node.resident();
    let idle: Vec<_> = (0..2 * CLIENTS).map(open).collect();
    wait_for("the WebSockets take little memory", || {
        node.resident() <= before + idle.len() * MOST_PER_CLIENT
    });
}
