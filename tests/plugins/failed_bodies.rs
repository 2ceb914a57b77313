//! Responses whose body a plugin fails to change never look complete.

use serde_json::json;
use support::{HTTP2, Node, Response, Upstream, curl, wait_for};

fn assert_aborted(node: &Node) {
    let url = format!("http://{}/", node.proxy.address);
    for version in ["--http1.0", "--http1.1", "--http2-prior-knowledge"] {
        let done = curl(&[version, &url]);
        assert!(
            !done.success && done.stdout.is_empty(),
            "{version} {done:?}"
        );
    }
}

#[test]
#[ignore = "needs curl"]
fn an_error_in_lua_code_aborts_the_response() {
    let upstream = Upstream::start("secret");
    let node = Node::with_route_to(&upstream, &[HTTP2]);
    node.add_plugin("post-function", json!({"body_filter": ["error('x')"]}));
    assert_aborted(&node);
    wait_for("the reason is recorded", || {
        let requests = node.admin.get("/requests").text();
        requests.contains("post-function could not modify the response body")
    });
}

#[test]
#[ignore = "needs curl"]
fn a_failure_before_the_headers_are_sent_is_a_502() {
    let upstream = Upstream::respond(|_| Response {
        status: 204,
        ..Response::ok("")
    });
    let node = Node::with_route_to(&upstream, &[HTTP2]);
    node.add_plugin("post-function", json!({"body_filter": ["error('x')"]}));
    let url = format!("http://{}/", node.proxy.address);
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let done = curl(&[version, "-w", "%{http_code}", &url]);
        assert!(done.success && done.stdout.ends_with("}502"), "{done:?}");
    }
}

#[test]
fn json_that_cannot_be_changed_is_neither_sent_nor_cached() {
    let upstream = Upstream::respond(|request| {
        let response = Response::ok(r#"{"a":NaN}"#).with("Content-Type", "application/json");
        match request.path.as_str() {
            "/brotli" => response.with("Content-Encoding", "br"),
            _ => response,
        }
    });
    let node = Node::with_route_to(&upstream, &[HTTP2]);
    node.add_plugin("response-transformer", json!({"remove": {"json": ["a"]}}));
    let cache = json!({"strategy": "memory", "response_code": [200, 502],
        "content_type": ["application/json", "application/json; charset=utf-8"]});
    node.add_plugin("proxy-cache", cache);
    for path in ["/", "/", "/brotli", "/brotli"] {
        assert_eq!(node.proxy.get(path).status, 502, "{path}");
    }
    assert_eq!(upstream.count(), 4);
    wait_for("it is logged", || {
        node.log().contains("could not be modified")
    });
}

#[test]
fn a_body_that_is_not_json_gets_a_complete_response() {
    let upstream = Upstream::respond(|request| {
        let (status, body) = match request.path.as_str() {
            "/created" => (201, "Saved".to_owned()),
            "/denied" => (401, "Log in first".to_owned()),
            "/large" => (200, "x".repeat(100_000)),
            _ => (200, "\u{feff}{\"a\":1,\"b\":2}".to_owned()),
        };
        let response = Response::ok(body).with("Content-Type", "application/json");
        Response { status, ..response }
    });
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("response-transformer", json!({"remove": {"json": ["a"]}}));
    let routes = node.admin.get("/routes").json();
    let route = format!("/routes/{}", routes["data"][0]["id"].as_str().unwrap());

    for buffering in [true, false] {
        let change = json!({"response_buffering": buffering});
        node.admin.patch(&route, change).expect(200);

        for path in ["/created", "/denied", "/large"] {
            assert_eq!(node.proxy.get(path).status, 502, "{path} {buffering}");
        }
        assert_eq!(node.proxy.get("/marked").expect(200), json!({"b": 2}));
    }
}
