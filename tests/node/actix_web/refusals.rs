//! What actix-web can't do is refused, with the reason.

use serde_json::json;
use support::http2::{END_HEADERS, END_STREAM, Frames, HEADERS, frame, request, run};
use support::{HTTP2, Node, Upstream, curl, free_ports, troop, wait_for};

use super::ACTIX_WEB;

#[test]
fn settings_that_need_the_builtin_workers_are_errors() {
    let folder = support::Folder::create();
    let prefix = folder.path("prefix");
    for (setting, value, named) in [
        (
            "proxy_listen",
            "127.0.0.1:8000 proxy_protocol",
            "the flag proxy_protocol",
        ),
        ("stream_listen", "127.0.0.1:9000", "stream_listen"),
        ("listener_ports", "20000-20999", "listener_ports"),
    ] {
        let done = troop(
            &["check"],
            &[ACTIX_WEB, ("prefix", &prefix), (setting, value)],
        );
        let error = format!("proxy_workers = actix-web doesn't support {named}");
        assert!(!done.success && done.stderr.contains(&error), "{done:?}");
    }
}

#[test]
#[ignore = "needs curl"]
fn a_grpc_call_is_unimplemented() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[ACTIX_WEB, HTTP2]);
    let url = format!("https://{}/a.B/C", node.tls);
    let call = |content_type| curl(&["-i", "--http2", "-d", "x", "-H", content_type, &url]).stdout;

    let response = call("Content-Type: application/grpc");
    assert!(response.contains("grpc-status: 12"), "{response}");
    assert!(
        response.contains("grpc-message: gRPC needs trailers"),
        "{response}"
    );
    assert_eq!(upstream.count(), 0);

    assert!(call("Content-Type: application/grpc-web").ends_with("hello"));
}

#[test]
fn an_upgrade_to_another_protocol_than_websocket_gets_501() {
    let (upstream, requests) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[ACTIX_WEB]);
    let tags = json!({"tags": ["troop:upgrades"]});
    node.admin.patch("/routes/r", tags).expect(200);

    let mut client = node.proxy.connect();
    client.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n");
    let mut switching = requests.recv().expect("the request");
    switching.send("HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n");

    let message = "actix-web workers can only upgrade a connection to WebSocket";
    assert_eq!(client.response().expect(501)["message"], message);
    assert_eq!(switching.rest().0, b"");
}

#[test]
fn a_pipelined_request_closes_the_connection_after_the_first_response() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[ACTIX_WEB]);
    let request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

    // Requests that wait for their responses may share a connection.
    let mut client = node.proxy.connect();
    for _ in 0..50 {
        client.send(request);
        assert_eq!(client.response().text(), "hello");
    }

    client.send(request.repeat(2));
    assert_eq!(client.response().text(), "hello");
    assert_eq!(client.rest().0, b"");
    assert_eq!(upstream.count(), 51);
    wait_for("the log says why", || {
        node.log().contains("pipelined request")
    });
}

#[test]
fn requests_that_are_pipelined_during_a_response_are_dropped() {
    let (upstream, requests) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[ACTIX_WEB]);
    let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let start_response = || {
        let mut client = node.proxy.connect();
        client.send(get);
        let mut streaming = requests.recv().expect("the request");
        streaming.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nfirst");
        client.read_until("first");
        (client, streaming)
    };

    let (mut client, mut streaming) = start_response();
    client.send(get);
    wait_for("the log says why", || {
        node.log().contains("pipelined request")
    });
    streaming.send("-last");
    assert!(client.rest().0.ends_with(b"-last"));

    // With a full buffer, actix-web would spin, and not notice that the client has left.
    let (mut client, mut streaming) = start_response();
    client.send(get.repeat(12_000));
    client.close();
    streaming.rest();
}

#[test]
fn a_rejected_http2_request_does_not_wait_for_flow_control() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[ACTIX_WEB, HTTP2]);
    run(async {
        let mut client = Frames::open(node.proxy.address).await;
        let two_hosts = request("GET", "/", &[("host", "b.test")]);
        client
            .send(frame(HEADERS, END_HEADERS | END_STREAM, 1, two_hosts))
            .await;

        let response = client.until(|it| it.kind == HEADERS).await;
        assert_eq!(response.status(), "400");
        assert!(response.ends_stream());
    });
}

#[test]
fn a_node_that_lacks_its_clusters_configuration_responds_with_503() {
    let [listen, absent] = free_ports().map(|address| address.to_string());
    let node = Node::start(&[
        ACTIX_WEB,
        ("cluster", "on"),
        ("cluster_secret", "a secret with enough characters!"),
        ("cluster_listen", &listen),
        ("cluster_seeds", &absent),
    ]);

    let message = "the gateway is not synchronized with its cluster";
    assert_eq!(node.proxy.get("/").expect(503)["message"], message);
}
