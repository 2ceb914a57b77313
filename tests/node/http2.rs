//! HTTP/2 with a running gateway: interrupted requests, timeouts, and the shutdown.

use nix::sys::signal::Signal;
use serde_json::json;
use support::http2::*;
use support::{HTTP2, Node, Upstream, curl, free_ports, shell};

/// A gateway with a route that reads bodies before it calls the upstream, and one that doesn't.
fn node(upstream: &Upstream, settings: &[(&str, &str)]) -> Node {
    let node = Node::with_route_to(upstream, &[settings, &[HTTP2]].concat());
    let route = json!({"name": "stream", "paths": ["/stream"], "request_buffering": false});
    node.admin.add("/services/s/routes", route);
    node
}

#[test]
fn upstreams_get_no_complete_request_if_the_client_sends_an_invalid_one() {
    let upstream = Upstream::start("ok");
    let mut node = node(&upstream, &[]);
    run(async {
        let ten = [("content-length", "10")];
        let mut bad = 0;
        for path in ["/whole", "/stream"] {
            for bytes in [
                [
                    post(1, path, &ten),
                    frame(DATA, 0, 1, "12345"),
                    frame(DATA, END_STREAM, 1, ""),
                ]
                .concat(),
                [post(1, path, &ten), frame(DATA, 0, 1, "12345678901")].concat(),
                [
                    post(1, path, &ten),
                    frame(DATA, 0, 1, "12345"),
                    frame(HEADERS, END_HEADERS | END_STREAM, 1, block(&[("x", "1")])),
                ]
                .concat(),
                [
                    post(1, path, &[]),
                    frame(DATA, 0, 1, "12345"),
                    frame(HEADERS, END_HEADERS, 1, block(&[("x", "1")])),
                ]
                .concat(),
                [
                    post(1, path, &[]),
                    frame(DATA, 0, 1, "12345"),
                    reset(1, NO_ERROR),
                ]
                .concat(),
                [
                    post(1, path, &[]),
                    frame(DATA, 0, 1, "12345"),
                    frame(GOAWAY, 0, 0, [0; 8]),
                    frame(PING, 0, 0, "short"),
                ]
                .concat(),
            ] {
                let mut frames = Frames::open(node.proxy.address).await;
                let (head, rest) = bytes.split_at(9 + bytes[2] as usize);
                frames.send(head).await;
                frames.read_by_server().await;
                frames.send(rest).await;
                bad += 1;
            }
        }
        assert_eq!(bad, 12);
        // Complete requests follow on connections of their own.
        for (path, encoding) in [("/whole", None), ("/stream", Some("chunked"))] {
            let mut frames = Frames::open(node.proxy.address).await;
            frames
                .send([post(1, path, &[]), frame(DATA, END_STREAM, 1, "hello")].concat())
                .await;
            assert_eq!(frames.until(|f| f.kind == HEADERS).await.status(), "200");
            let requests = upstream.requests();
            let last = requests.last().expect("a request");
            assert_eq!(last.header("Transfer-Encoding"), encoding);
            assert_eq!(last.text(), "hello");
        }
    });
    // Nothing arrives later either.
    node.signal(Signal::SIGTERM);
    node.exit_code();
    assert_eq!(upstream.count(), 2, "{:?}", upstream.requests());
}

#[test]
fn bodies_that_do_not_arrive_in_time_are_rejected_with_408() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[("nginx_http_client_body_timeout", "1s")]);
    run(async {
        for path in ["/whole", "/stream"] {
            let mut frames = Frames::open(node.proxy.address).await;
            frames
                .send(
                    [
                        post(1, path, &[("content-length", "10")]),
                        frame(DATA, 0, 1, "12345"),
                    ]
                    .concat(),
                )
                .await;
            assert_eq!(
                frames.until(|f| f.kind == HEADERS).await.status(),
                "408",
                "{path}"
            );
        }
    });
    assert_eq!(upstream.count(), 0);
}

#[test]
fn a_stopping_node_finishes_streams() {
    let (upstream, requests) = Upstream::manual();
    let mut node = node(&upstream, &[]);
    run(async {
        let mut frames = Frames::open(node.proxy.address).await;
        frames.send(get(1, "/whole/first")).await;
        let mut first = requests.recv().expect("the first request");
        node.signal(Signal::SIGTERM);
        let goaway = frames.until(|f| f.kind == GOAWAY).await;
        assert_eq!(
            (goaway.code(), goaway.last_stream()),
            (NO_ERROR, 0x7fff_ffff)
        );
        // A request that was on its way is served, too.
        frames.send(get(3, "/whole/second")).await;
        let ping = frames.until(|f| f.kind == PING).await;
        frames.send(frame(PING, ACK, 0, ping.payload)).await;
        assert_eq!(frames.until(|f| f.kind == GOAWAY).await.last_stream(), 3);
        let mut second = requests.recv().expect("the second request");
        for request in [&mut first, &mut second] {
            request.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
        }
        let rest = frames.rest().await;
        for stream in [1, 3] {
            let has_body = rest
                .iter()
                .any(|f| f.stream == stream && f.kind == DATA && f.payload == b"ok");
            assert!(has_body, "{stream}: {rest:?}");
        }
    });
    assert_eq!(node.exit_code(), Some(0));
}

/// The protocol that a TLS server agrees to, if it is offered HTTP/2.
fn negotiated(address: std::net::SocketAddr) -> String {
    shell(&format!(
        "openssl s_client -alpn h2 -connect {address} < /dev/null 2>&1"
    ))
    .stdout
}

#[test]
#[ignore = "needs curl, openssl"]
fn the_admin_and_status_api_do_not_support_http2() {
    let [plain, tls] = free_ports();
    let node = Node::start(&[("status_listen", &format!("{plain}, {tls} http2 ssl"))]);
    let protocol = negotiated(tls);
    assert!(!protocol.contains("ALPN protocol: h2"), "{protocol}");
    let version = ["-o", "/dev/null", "-w", "%{http_version}"];
    let url = format!("https://{tls}/status");
    let done = curl(&[&version[..], &["--http2", &url]].concat());
    assert!(done.success);
    assert_eq!(done.stdout, "1.1");
    let url = format!("http://{plain}/status");
    assert!(!curl(&["--http2-prior-knowledge", &url]).success);
    let log = node.log();
    assert!(log.contains("the http2 flag has no effect"), "{log}");
}

#[test]
fn request_headers_are_released_when_the_response_begins() {
    let upstream = Upstream::start("ok");
    let node = node(&upstream, &[]);
    run(async {
        let mut frames = Frames::connect(node.proxy.address).await;
        // With a window of 0, no body can be sent, so that all streams stay open.
        frames
            .send([PREFACE, &frame(SETTINGS, 0, 0, setting(4, 0))].concat())
            .await;
        frames.until(|f| f.kind == SETTINGS && f.flags == ACK).await;
        let (first, again) = large_heads("/whole");
        for stream in (1..200).step_by(2) {
            frames
                .send(frame(
                    HEADERS,
                    END_HEADERS | END_STREAM,
                    stream,
                    if stream == 1 { &first } else { &again },
                ))
                .await;
            let head = frames.until(|f| f.stream == stream).await;
            assert_eq!(head.kind, HEADERS, "stream {stream}: {head:?}");
        }
    });
}
