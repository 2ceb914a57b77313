//! How a node opens HTTP/2 connections to upstreams, and which windows their responses get.

use serde_json::json;
use support::http2::{
    DATA, END_HEADERS, END_STREAM, Frames, HEADERS, PING, PREFACE, SETTINGS, WINDOW_UPDATE, block,
    frame, run, setting,
};
use support::{Connection, Node, PATIENCE, wait_for};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

const MAX_CONCURRENT_STREAMS: u16 = 3;

/// A node with one worker, whose upstream is played by the test.
async fn start(settings: &[(&str, &str)]) -> (Node, TcpListener) {
    let upstream = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("grpc://{}", upstream.local_addr().expect("an address"));
    let node = Node::start(&[&[("nginx_worker_processes", "1")], settings].concat());
    let service = json!({"name": "s", "url": url, "connect_timeout": 600_000, "retries": 0});
    node.admin.add("/services", service);
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    (node, upstream)
}

fn send(node: &Node) -> Connection {
    let mut client = node.proxy.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n");
    client
}

/// Accepts a connection, and sends nothing on it.
async fn accept(upstream: &TcpListener) -> Frames {
    let accepted = tokio::time::timeout(PATIENCE, upstream.accept()).await;
    let (mut tcp, _) = accepted.expect("the node connects").expect("a connection");
    tcp.read_exact(&mut [0; PREFACE.len()])
        .await
        .expect("a preface");
    Frames(tcp)
}

/// Sends the headers of a response to the next request, and returns its stream.
async fn respond(server: &mut Frames, flags: u8) -> u32 {
    let stream = server.until(|frame| frame.kind == HEADERS).await.stream;
    let fields = block(&[(":status", "200")]);
    server
        .send(frame(HEADERS, END_HEADERS | flags, stream, fields))
        .await;
    stream
}

#[test]
fn a_silent_connection_does_not_hold_up_later_requests() {
    run(async {
        let (node, upstream) = start(&[]).await;
        let impatient = send(&node);
        let _silent = accept(&upstream).await;
        drop(impatient);

        let mut client = send(&node);
        let mut server = accept(&upstream).await;
        server.send(frame(SETTINGS, 0, 0, "")).await;
        respond(&mut server, END_STREAM).await;
        assert_eq!(client.response().status, 200);
    });
}

#[test]
fn a_slow_handshake_is_still_used_after_another_one_has_started() {
    run(async {
        let (node, upstream) = start(&[]).await;
        let mut client = send(&node);
        let mut slow = accept(&upstream).await;
        let _even_slower = accept(&upstream).await;

        slow.send(frame(SETTINGS, 0, 0, "")).await;
        respond(&mut slow, END_STREAM).await;
        assert_eq!(client.response().status, 200);
    });
}

#[test]
fn as_many_connections_are_opened_at_once_as_the_waiting_requests_need() {
    run(async {
        let (node, upstream) = start(&[]).await;
        let one_stream = frame(SETTINGS, 0, 0, setting(MAX_CONCURRENT_STREAMS, 1));
        let _clients: Vec<_> = (0..30).map(|_| send(&node)).collect();
        let mut first = accept(&upstream).await;
        first.send(&one_stream).await;

        // None of these handshakes ends before all have started.
        let mut others = Vec::new();
        for _ in 1..30 {
            others.push(accept(&upstream).await);
        }
        for server in &mut others {
            server.send(&one_stream).await;
        }
        for server in &mut others {
            server.until(|frame| frame.kind == HEADERS).await;
        }
    });
}

/// Fills the first window of a response that stays open. Returns whether the window then grows.
async fn gets_large_window(node: &Node, server: &mut Frames, client: &mut Connection) -> bool {
    let stream = respond(server, 0).await;
    let chunk = "x".repeat(16_383);
    for data in [format!("{chunk}<"), format!("{chunk}>")] {
        server.send(frame(DATA, 0, stream, data)).await;
    }
    client.read_until(">");

    server.send(frame(PING, 0, 0, [0; 8])).await;
    let mut opened = 0;
    loop {
        let frame = server
            .next()
            .await
            .unwrap_or_else(|| panic!("{}", node.log()));
        if frame.kind == PING {
            return opened > 100_000;
        }
        if (frame.kind, frame.stream) == (WINDOW_UPDATE, stream) {
            opened += u32::from_be_bytes(frame.payload.try_into().expect("four bytes"));
        }
    }
}

#[test]
fn idle_streams_leave_the_memory_for_large_windows_to_others() {
    // Half of 512 KiB is enough for one large window, and half of 256 KiB for none.
    for (memory, has_room) in [("512k", true), ("256k", false)] {
        run(async {
            let settings = [("http2_buffer_memory", memory), ("log_level", "debug")];
            let (node, upstream) = start(&settings).await;
            let mut watch = send(&node);
            let mut server = accept(&upstream).await;
            server.send(frame(SETTINGS, 0, 0, "")).await;
            assert_eq!(
                gets_large_window(&node, &mut server, &mut watch).await,
                has_room
            );

            if has_room {
                wait_for("the watch is idle", || {
                    node.log().contains("repays its memory")
                });
                assert!(gets_large_window(&node, &mut server, &mut send(&node)).await);
            }
        });
    }
}
