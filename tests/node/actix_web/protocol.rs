//! Situations in which actix-web, or a proxy built on it, is known to go wrong. Both servers must
//! handle them alike.

use std::io::Write;
use std::net::Shutdown;

use serde_json::json;
use support::http2::{
    CANCEL, END_HEADERS, END_STREAM, Frames, HEADERS, frame, get, request, reset, run,
};
use support::{Client, Connection, Folder, HTTP2, Node, Response, Upstream, curl, wait_for};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const HANDSHAKE: &str =
    "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Runs a test on a node with each kind of workers, which has a route to `upstream`.
fn for_each_server(upstream: &Upstream, settings: &[(&str, &str)], test: impl Fn(&Node)) {
    for workers in ["builtin", "actix-web"] {
        let settings = [settings, &[HTTP2, ("proxy_workers", workers)]].concat();
        test(&Node::with_route_to(upstream, &settings));
    }
}

fn send(node: &Node, request: impl AsRef<[u8]>) -> Connection {
    let mut client = node.proxy.connect();
    client.send(request);
    client
}

fn text_until_closed(connection: &mut Connection) -> String {
    String::from_utf8_lossy(&connection.rest().0).into_owned()
}

#[test]
fn responses_without_a_body_keep_their_length_and_the_connection() {
    let upstream = Upstream::serve(|request, connection| {
        let response = match (request.method.as_str(), request.path.as_str()) {
            (_, "/304") => "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n",
            (_, "/204") => "HTTP/1.1 204 No Content\r\n\r\n",
            ("HEAD", "/unknown") => CHUNKED,
            ("HEAD", _) => "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n",
            _ => "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        };
        connection.write_all(response.as_bytes())
    });

    for_each_server(&upstream, &[], |node| {
        let mut client = node.proxy.connect();
        for (method, path, length) in [
            ("HEAD", "/", Some("5")),
            ("HEAD", "/unknown", None),
            ("GET", "/304", Some("5")),
            ("GET", "/204", None),
        ] {
            client.send(format!("{method} {path} HTTP/1.1\r\nHost: a\r\n\r\n"));
            let response = client.response_to("HEAD").expect("a response");
            assert_eq!(response.header("Content-Length"), length, "{method} {path}");
            assert_eq!(
                response.header("Transfer-Encoding"),
                None,
                "{method} {path}"
            );
        }

        client.send(GET);
        assert_eq!(client.response().text(), "hello");
    });
}

#[test]
fn repeated_headers_and_the_date_of_the_upstream_are_kept() {
    const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    let upstream = Upstream::respond(|request| {
        let response = Response::ok(request.header_values("X-Tag").join("+")).with("Date", DATE);
        response.with("Set-Cookie", "b=1").with("Set-Cookie", "a=2")
    });

    for_each_server(&upstream, &[], |node| {
        let request = "GET / HTTP/1.1\r\nX-Tag: 3\r\nHost: a\r\nX-Tag: 1\r\nX-Tag: 2\r\n\r\n";
        let response = send(node, request).response();
        assert_eq!(response.text(), "3+1+2");
        assert_eq!(response.header_values("Date"), [DATE]);
        assert_eq!(response.header_values("Set-Cookie"), ["b=1", "a=2"]);
    });
}

#[test]
fn similar_header_names_of_successive_responses_are_not_confused() {
    let (upstream, requests) = Upstream::manual();
    for_each_server(&upstream, &[], |node| {
        let mut client = node.proxy.connect();
        for name in [
            "X-Name-A",
            "X-Name-B",
            "X-Name",
            "X-Name-AB",
            "X-Name^",
            "X-Name~",
        ] {
            client.send(GET);
            let mut waiting = requests.recv().expect("the request");
            waiting.send(format!(
                "HTTP/1.1 204 No Content\r\n{name}: a:b\r\nConnection: close\r\n\r\n"
            ));
            assert_eq!(client.response().header(name), Some("a:b"), "{name}");
        }
    });
}

#[test]
fn a_client_that_expects_100_gets_it_once() {
    let upstream = Upstream::respond(|request| Response::ok(request.body.clone()));
    for_each_server(&upstream, &[], |node| {
        let head =
            "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
        let mut client = send(node, head);
        client.expect("HTTP/1.1 100 Continue\r\n\r\n");
        client.send("hi");

        let response = client.response();
        assert_eq!((response.status, response.text().as_str()), (200, "hi"));
    });
}

#[test]
fn the_body_of_a_rejected_request_is_not_taken_for_a_request() {
    let upstream = Upstream::start("hello");
    for_each_server(&upstream, &[], |node| {
        node.add_plugin("key-auth", json!({}));
        let head = format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n",
            GET.len()
        );

        // A body that arrives with the headers leaves the connection usable.
        let mut client = send(node, format!("{head}{GET}"));
        assert_eq!(client.response().status, 401);
        client.send(&head);
        assert_eq!(client.response().status, 401);

        client.send(GET);
        let _ = client.stream().shutdown(Shutdown::Write);
        assert_eq!(text_until_closed(&mut client), "");
    });
}

#[test]
fn a_client_that_leaves_ends_its_request_and_is_logged_once() {
    let (upstream, requests) = Upstream::manual();
    for_each_server(&upstream, &[], |node| {
        let folder = Folder::create();
        node.add_plugin("file-log", json!({"path": folder.write("log", "")}));

        let client = send(node, GET);
        let mut waiting = requests.recv().expect("the request");
        client.stream().shutdown(Shutdown::Write).expect("open");
        waiting.rest();

        let mut client = send(node, GET);
        let mut streaming = requests.recv().expect("the request");
        streaming.send(format!("{CHUNKED}2\r\nhi\r\n"));
        client.read_until("hi");
        client.close();
        streaming.rest();

        let mut on_http2 = None;
        run(async {
            let mut client = Frames::open(node.proxy.address).await;
            client.send(get(1, "/")).await;
            on_http2 = requests.recv().ok();
        });
        on_http2.expect("the request").rest();

        wait_for("all are logged", || folder.read("log").lines().count() >= 3);
        let log = folder.read("log");
        assert_eq!(log.lines().count(), 3, "{log}");
        assert_eq!(log.matches(r#""status":499"#).count(), 2, "{log}");
    });
}

#[test]
fn slow_headers_and_bodies_get_408_but_slow_upstreams_do_not() {
    let (upstream, requests) = Upstream::manual();
    let settings = [
        ("nginx_http_client_header_timeout", "2s"),
        ("nginx_http_client_body_timeout", "2s"),
        ("nginx_http_send_timeout", "1s"),
    ];
    for_each_server(&upstream, &settings, |node| {
        let mut patient = send(node, GET);
        let mut slow_upstream = requests.recv().expect("the request");
        slow_upstream.send(format!("{CHUNKED}1\r\na\r\n"));

        let mut in_head = send(node, "GET / HTTP/1.1\r\nHo");
        let mut in_body = send(
            node,
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc",
        );
        assert_eq!(in_head.response().status, 408);
        assert_eq!(in_body.response().status, 408);

        slow_upstream.send("1\r\nb\r\n0\r\n\r\n");
        assert_eq!(patient.response().text(), "ab");
    });
}

#[test]
fn a_client_that_does_not_read_is_disconnected() {
    let (upstream, requests) = Upstream::manual();
    for_each_server(&upstream, &[("nginx_http_send_timeout", "1s")], |node| {
        let unbuffered = json!({"response_buffering": false});
        node.admin.patch("/routes/r", unbuffered).expect(200);

        let _client = send(node, GET);
        let mut endless = requests.recv().expect("the request");
        endless.send("HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n");
        let is_cut_off = (0..4000).any(|_| endless.write_all(&[0; 65_536]).is_err());
        assert!(is_cut_off);
    });
}

#[test]
fn an_http_1_0_client_gets_no_chunks() {
    let (upstream, requests) = Upstream::manual();
    for_each_server(&upstream, &[], |node| {
        let mut client = send(node, "GET / HTTP/1.0\r\nHost: a\r\n\r\n");
        let mut streaming = requests.recv().expect("the request");
        streaming.send(format!("{CHUNKED}2\r\nab\r\n"));
        assert!(!client.read_until("\r\n\r\n").contains("chunked"));

        streaming.send("2\r\ncd\r\n0\r\n\r\n");
        assert_eq!(client.rest(), (b"abcd".to_vec(), true));
    });
}

#[test]
fn an_http_1_0_client_does_not_end_the_connections_of_others() {
    let upstream = Upstream::start("hello");
    for_each_server(&upstream, &[("nginx_worker_processes", "1")], |node| {
        let (mut old, mut other) = (node.proxy.connect(), node.proxy.connect());
        for _ in 0..3 {
            old.send("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
            assert_eq!(old.response().header("Connection"), Some("keep-alive"));

            other.send(GET);
            assert_ne!(other.response().header("Connection"), Some("close"));
        }
    });
}

#[test]
fn a_refused_websocket_has_a_readable_response_and_opens_no_tunnel() {
    let (upstream, requests) = Upstream::manual();
    for_each_server(&upstream, &[], |node| {
        let mut client = send(node, format!("{HANDSHAKE}\r\n"));
        let mut refusing = requests.recv().expect("the request");
        refusing.send("HTTP/1.1 403 No\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nno\r\n");
        assert!(client.read_until("\r\n\r\n").contains("chunked"));

        refusing.send("0\r\n\r\n");
        client.expect("2\r\nno\r\n0\r\n\r\n");

        refusing.stream().shutdown(Shutdown::Write).expect("open");
        assert_eq!(text_until_closed(&mut refusing), "");
    });
}

#[test]
fn an_offer_to_upgrade_to_h2c_is_ignored_and_keeps_the_body_and_the_connection() {
    let upstream = Upstream::respond(|request| {
        Response::ok(format!(
            "{:?} {}",
            request.header("Upgrade"),
            request.text()
        ))
    });
    for_each_server(&upstream, &[], |node| {
        let request = "POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings\r\n\
            Upgrade: h2c\r\nHTTP2-Settings: AA\r\nContent-Length: 2\r\n\r\nhi";
        let mut client = node.proxy.connect();
        for _ in 0..2 {
            client.send(request);
            assert_eq!(client.response().text(), "None hi");
        }
    });
}

#[test]
fn troops_limits_and_checks_apply() {
    let upstream = Upstream::start("hello");
    for_each_server(&upstream, &[], |node| {
        let long = "x".repeat(9000);
        for (target, header, status) in [
            (format!("/{long}"), "X: y".to_owned(), 414),
            ("/".to_owned(), format!("X: {long}"), 400),
            ("/%00".to_owned(), "X: y".to_owned(), 400),
            (
                "/".to_owned(),
                "Authorization: a\r\nAuthorization: b".to_owned(),
                400,
            ),
        ] {
            let request = format!("GET {target} HTTP/1.1\r\nHost: a\r\n{header}\r\n\r\n");
            assert_eq!(send(node, request).response().status, status);
        }

        run(async {
            let mut client = Frames::open(node.proxy.address).await;
            let two_hosts = request("GET", "/", &[("host", "b.test")]);
            client
                .send(frame(HEADERS, END_HEADERS | END_STREAM, 1, two_hosts))
                .await;
            assert_eq!(client.until(|it| it.kind == HEADERS).await.status(), "400");
        });
    });
    assert_eq!(upstream.count(), 0);
}

#[test]
fn cookies_of_an_http2_request_are_joined() {
    let upstream = Upstream::start("hello");
    for_each_server(&upstream, &[], |node| {
        run(async {
            let mut client = Frames::open(node.proxy.address).await;
            let fields = request("GET", "/", &[("cookie", "a=1"), ("cookie", "b=2")]);
            client
                .send(frame(HEADERS, END_HEADERS | END_STREAM, 1, fields))
                .await;
            assert_eq!(client.until(|it| it.kind == HEADERS).await.status(), "200");
        });

        let received = upstream.requests().pop().expect("a request");
        assert_eq!(received.header_values("Cookie"), ["a=1; b=2"]);
        assert_eq!(received.header("Transfer-Encoding"), None);
    });
}

#[test]
#[ignore = "needs curl"]
fn a_tls_port_offers_http2_only_with_its_flag() {
    let upstream = Upstream::start("hello");
    let settings = [super::ACTIX_WEB, ("proxy_listen", "PROXY, TLS ssl")];
    let node = Node::with_route_to(&upstream, &settings);

    let response = curl(&["-i", "--http2", &format!("https://{}/", node.tls)]).stdout;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn silent_connections_make_room_for_new_clients() {
    let upstream = Upstream::start("hello");
    let settings = [
        HTTP2,
        super::ACTIX_WEB,
        ("nginx_http_client_header_timeout", "1h"),
    ];
    let node = Node::start_limited("-n 512", &settings);
    node.admin
        .add("/services", json!({"name": "s", "url": upstream.url()}));
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));

    // On both ports, the version of HTTP is unknown until the client sends something.
    for port in [node.proxy.address, node.tls] {
        let _silent: Vec<Connection> = (0..120).map(|_| Client::to(port).connect()).collect();
        assert_eq!(node.proxy.get("/").text(), "hello", "{port}");
    }
}

#[test]
fn pipelined_requests_get_their_responses_in_order() {
    let upstream = Upstream::serve(|request, connection| {
        let body = if request.method == "HEAD" {
            ""
        } else {
            &request.path
        };
        write!(
            connection,
            "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{body}"
        )
    });
    for_each_server(&upstream, &[], |node| {
        let mut client = send(
            node,
            "GET /a HTTP/1.1\r\nHost: a\r\n\r\nHEAD /b HTTP/1.1\r\nHost: a\r\n\r\n\
            POST /c HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi\
            POST /d HTTP/1.0\r\nConnection: keep-alive\r\n\r\nGET /e HTTP/1.0\r\n\r\n",
        );

        assert_eq!(client.response().text(), "/a");
        assert_eq!(client.response_to("HEAD").expect("a response").status, 200);
        assert_eq!(client.response().text(), "/c");
        assert_eq!(client.response().header("Connection"), Some("keep-alive"));
        assert!(text_until_closed(&mut client).ends_with("\r\n\r\n/e"));
    });
}

#[test]
fn valid_requests_that_actix_web_rejects_are_proxied() {
    let upstream = Upstream::respond(|request| Response::ok(request.body.clone()));
    for_each_server(&upstream, &[], |node| {
        let mut client = node.proxy.connect();
        for (target, headers) in [
            ("/?q=café&filter={\"a\":1}", String::new()),
            ("/`", String::new()),
            ("/", "X: y\r\n".repeat(100)),
            ("/", format!("X: {}\r\n", "y".repeat(8_000))),
            ("/", "Content-Type: a/b\r\n".repeat(2)),
        ] {
            let head = format!("POST {target} HTTP/1.1\r\nHost: a\r\n{headers}");
            client.send(format!("{head}Content-Length: 2\r\n\r\nhi"));
            assert_eq!(client.response().text(), "hi", "{head}");
        }
    });
}

#[test]
fn a_canceled_http2_request_ends_at_the_upstream() {
    let (upstream, requests) = Upstream::manual();
    for_each_server(&upstream, &[], |node| {
        run(async {
            let mut client = Frames::open(node.proxy.address).await;
            client.send(get(1, "/")).await;
            let mut quiet = requests.recv().expect("the request");
            quiet.send(format!("{CHUNKED}2\r\nhi\r\n"));
            client.until(|it| it.kind == HEADERS).await;

            client.send(reset(1, CANCEL)).await;
            assert_eq!(quiet.rest().0, b"");
        });
    });
}

#[test]
fn the_proxy_protocol_names_the_client() {
    let upstream =
        Upstream::respond(|request| Response::ok(format!("{:?}", request.header("X-Real-IP"))));
    let node = Node::with_route_to(
        &upstream,
        &[
            super::ACTIX_WEB,
            ("proxy_listen", "PROXY proxy_protocol"),
            ("real_ip_header", "proxy_protocol"),
            ("trusted_ips", "127.0.0.1"),
        ],
    );

    let response = send(
        &node,
        format!("PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n{GET}"),
    )
    .response();
    assert_eq!(response.text(), "Some(\"192.0.2.1\")");
    // Only actix-web omits this header.
    assert_eq!(response.header("Connection"), None);
}
