//! Upstreams that authenticate a connection instead of a request, with NTLM or Negotiate.

use std::cell::Cell;

use serde_json::json;
use support::http2::{END_HEADERS, END_STREAM, Frames, HEADERS, frame, request, run};
use support::{HTTP2, Node, Response, Upstream, curl};

/// So that all clients use the same pool.
const ONE_WORKER: (&str, &str) = ("nginx_worker_processes", "1");
const CHALLENGE: &str = "NTLM TlRMTVNTUAACAAAAAAAAACgAAAABggAAU3J2Tm9uY2UAAAAAAAAAAA==";
const TICKET: (&str, &str) = ("authorization", "negotiate dGlja2V0");

thread_local! {
    // each connection of an upstream has its own thread
    static IS_CHALLENGED: Cell<bool> = const { Cell::new(false) };
    static IS_LOGGED_IN: Cell<bool> = const { Cell::new(false) };
}

/// Accepts the ticket, and any response to a challenge that it has sent on the same connection.
fn intranet() -> Upstream {
    Upstream::respond(|request| {
        let sent = request.header("Authorization").unwrap_or_default();
        if sent == TICKET.1 || sent.starts_with("NTLM TlRMTVNTUAAD") && IS_CHALLENGED.get() {
            IS_LOGGED_IN.set(true);
        }
        if IS_LOGGED_IN.get() {
            return Response::ok("private;").with("Content-Type", "text/plain");
        }
        IS_CHALLENGED.set(sent.starts_with("NTLM TlRMTVNTUAAB"));
        let challenge = if IS_CHALLENGED.get() {
            CHALLENGE
        } else {
            "NTLM"
        };
        let rejection = Response {
            status: 401,
            ..Response::default()
        };
        rejection.with("WWW-Authenticate", challenge)
    })
}

/// Logs in with curl, which then sends a second request without credentials.
#[track_caller]
fn browse(node: &Node) {
    let url = format!("http://{}/", node.proxy);
    let pages = curl(&["--ntlm", "-u", "anna:secret", &url, &url]);
    assert_eq!(pages.stdout, "private;private;", "{pages:?}");
}

#[test]
#[ignore = "needs curl"]
fn the_next_client_is_not_logged_in() {
    let node = Node::with_route_to(&intranet(), &[ONE_WORKER]);
    browse(&node);
    assert_eq!(node.proxy.get("/").status, 401);
}

#[test]
#[ignore = "needs curl"]
fn a_login_stays_with_its_target_even_without_keep_alive() {
    let node = Node::with_route_to(&intranet(), &[("upstream_keepalive_pool_size", "0")]);
    node.admin.add("/upstreams", json!({"name": "pool"}));
    for target in [intranet(), intranet()] {
        node.admin
            .add("/upstreams/pool/targets", json!({"target": target.address}));
    }
    node.admin
        .patch("/services/s", json!({"host": "pool"}))
        .expect(200);
    browse(&node);
}

#[test]
#[ignore = "needs curl"]
fn responses_after_a_login_are_not_cached() {
    let node = Node::with_route_to(&intranet(), &[]);
    node.add_plugin("proxy-cache", json!({"strategy": "memory"}));
    browse(&node);
    assert_eq!(curl(&[&format!("http://{}/", node.proxy)]).stdout, "");
}

#[test]
fn a_login_over_http2_belongs_to_its_connection() {
    let node = Node::with_route_to(&intranet(), &[ONE_WORKER, HTTP2]);
    run(async {
        let mut client = Frames::open(node.proxy.address).await;
        for (stream, headers) in [(1, &[TICKET][..]), (3, &[])] {
            let head = request("GET", "/", headers);
            client
                .send(frame(HEADERS, END_HEADERS | END_STREAM, stream, head))
                .await;
            let response = client.until(|frame| frame.kind == HEADERS).await;
            assert_eq!(response.status(), "200");
            assert_eq!(node.proxy.get("/").status, 401);
        }
    });
}

#[test]
fn the_upstream_connection_ends_with_that_of_the_client() {
    let (upstream, connections) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[]);
    let mut client = node.proxy.connect();
    let headers = [TICKET, ("Connection", "keep-alive")];
    client.send(node.proxy.request("GET", "/", &headers, b""));
    let mut served = connections.recv().expect("a connection");
    served.send(Response::ok("private").to_bytes("GET"));
    assert_eq!(client.response().status, 200);
    client.close();
    assert_eq!(served.rest().0, b"");
}

#[test]
fn clients_behind_a_load_balancer_do_not_share_a_login() {
    let node = Node::with_route_to(&intranet(), &[]);
    let mut balancer = node.proxy.connect();
    for (client, login, status) in [
        ("192.0.2.1", &[TICKET][..], 200),
        ("192.0.2.2", &[], 401),
        ("192.0.2.1", &[], 200),
    ] {
        let headers = [
            login,
            &[("X-Forwarded-For", client), ("Connection", "keep-alive")],
        ];
        balancer.send(node.proxy.request("GET", "/", &headers.concat(), b""));
        assert_eq!(balancer.response().status, status, "{client}");
    }
}
