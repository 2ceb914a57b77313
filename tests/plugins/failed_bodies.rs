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
#[ignore = "needs curl"]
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
    assert_aborted(&node);
    for _ in 0..2 {
        assert_eq!(node.proxy.get("/brotli").status, 502);
    }
    assert_eq!(upstream.count(), 5);
    wait_for("it is logged", || {
        node.log().contains("could not be modified")
    });
}
