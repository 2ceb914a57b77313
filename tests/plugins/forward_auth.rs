//! `forward-auth` with a server that decides by a cookie.

use serde_json::{Value, json};
use support::{Node, Request, Response, Upstream};

/// The cookie is either a user's name, or the status to respond with.
fn decide(request: &Request) -> Response {
    let cookie = request.header("Cookie").unwrap_or("401");
    let mut response = Response::ok("from the server")
        .with(
            "Set-Cookie",
            "part0=a; Expires=Thu, 05 Jun 2036 09:10:07 GMT",
        )
        .with("Set-Cookie", "part1=b")
        .with("WWW-Authenticate", "Bearer")
        .with("Location", "/portal")
        .with("X-Internal", "1")
        .with("X-User", cookie);
    response.status = cookie.parse().unwrap_or(202);
    response
}

/// The node, its service and the server.
fn guarded(mut config: Value) -> (Node, Upstream, Upstream) {
    let service = Upstream::respond(|_| Response::ok("hello").with("Set-Cookie", "own=c"));
    let server = Upstream::respond(decide);
    let node = Node::with_route_to(&service, &[]);

    config["url"] = format!("http://{}/auth?for=$host", server.address).into();
    node.add_plugin("forward-auth", config);
    (node, service, server)
}

#[test]
fn the_service_only_gets_the_identity_that_the_server_has_sent() {
    let (node, service, _server) = guarded(json!({"upstream_headers": ["X-User", "X-Groups"]}));
    let sent = [
        ("Cookie", "anna"),
        ("X-User", "ben"),
        ("X_User", "ben"),
        ("X-Groups", "staff"),
        ("Connection", "X-User"),
    ];
    assert_eq!(node.proxy.send("GET", "/", &sent, "").text(), "hello");

    let received = &service.requests()[0];
    assert_eq!(received.header_values("X-User"), ["anna"]);
    for name in ["X_User", "X-Groups", "X-Internal"] {
        assert_eq!(received.header(name), None, "{name}");
    }
}

#[test]
fn the_server_decides_about_the_request_that_the_service_gets() {
    let (node, service, server) = guarded(json!({}));
    let sent = [
        ("Cookie", "anna"),
        ("X-Forwarded-Uri", "/public"),
        ("X-Forwarded-For", "192.0.2.1"),
    ];
    node.proxy
        .send("POST", "/public/../%61dmin?a=1", &sent, "body");

    let (question, received) = (&server.requests()[0], &service.requests()[0]);
    assert_eq!((&*question.method, &*question.text()), ("GET", ""));
    assert_eq!(question.header_values("X-Forwarded-Uri"), ["/admin?a=1"]);
    assert_eq!(question.header_values("X-Forwarded-For"), ["127.0.0.1"]);
    assert_eq!(question.header("X-Original-Method"), Some("POST"));
    assert_eq!((&*received.path, &*received.text()), ("/admin?a=1", "body"));
}

#[test]
fn each_part_of_a_renewed_session_reaches_the_client() {
    let (node, _service, _server) = guarded(json!({}));
    let response = node.proxy.send("GET", "/", &[("Cookie", "anna")], "");
    let cookies = response.header_values("Set-Cookie").into_iter();
    let pairs = Vec::from_iter(cookies.filter_map(|cookie| cookie.split(';').next()));
    assert_eq!(pairs, ["own=c", "part0=a", "part1=b"]);
}

#[test]
fn only_a_success_lets_a_request_pass() {
    let (node, service, _server) = guarded(json!({}));
    let get = |cookie| node.proxy.send("GET", "/", &[("Cookie", cookie)], "");

    let statuses = ["302", "401", "403", "404", "503"].map(|cookie| get(cookie).status);
    assert_eq!(statuses, [302, 401, 403, 500, 500]);
    assert_eq!(get("302").header("Location"), Some("/portal"));
    assert_eq!(get("401").header("WWW-Authenticate"), Some("Bearer"));
    assert_eq!(service.count(), 0);
}

#[test]
fn the_login_page_learns_the_whole_query() {
    let config = json!({"signin_redirect": "/start?rd=$escaped_request_uri"});
    let (node, _service, _server) = guarded(config);

    let response = node.proxy.get("/a?b=1&c=%20");
    assert_eq!(
        response.header("Location"),
        Some("/start?rd=%2Fa%3Fb%3D1%26c%3D%2520")
    );
    assert_eq!(response.header_values("Set-Cookie").len(), 2);
    assert_eq!(
        node.proxy.send("GET", "/", &[("Cookie", "403")], "").status,
        403
    );
}

#[test]
fn requests_are_rejected_while_the_server_hangs() {
    let (service, (server, _connections)) = (Upstream::start("hello"), Upstream::manual());
    let node = Node::with_route_to(&service, &[]);
    node.add_plugin("forward-auth", json!({"url": server.url(), "timeout": 100}));
    assert_eq!((node.proxy.get("/").status, service.count()), (500, 0));
}

#[test]
fn a_server_behind_the_same_plugin_is_not_asked_forever() {
    let service = Upstream::start("hello");
    let node = Node::with_route_to(&service, &[]);
    let url = format!("http://{}/auth", node.proxy.address);
    node.add_plugin("forward-auth", json!({"url": url, "timeout": 600_000}));
    assert_eq!((node.proxy.get("/").status, service.count()), (500, 0));
}

#[test]
fn clients_cannot_choose_the_server() {
    let service = Upstream::start("hello");
    let node = Node::with_route_to(&service, &[]);
    for url in [
        "https://$host/auth",
        "http://a.test$request_uri",
        "http://a.test?$what",
        "/auth",
    ] {
        let plugin = json!({"name": "forward-auth", "config": {"url": url}});
        assert_eq!(node.admin.post("/plugins", plugin).status, 400, "{url}");
    }
}
