//! Sends requests through the plugins of each frozen program.

use schema::json;
use support::{Node, Response, Upstream};

fn authenticate_limit_cache_and_filter(release: &str) -> Node {
    let upstream = Upstream::respond(|_| Response::ok("hello").with("Content-Type", "text/plain"));
    let node = Node::start_program(env!("CARGO_BIN_EXE_frozen-programs"), &[]);
    node.admin
        .add("/services", json!({"name": "s", "url": upstream.url()}));
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    node.admin.add(
        "/consumers",
        json!({"username": "app", "custom_id": "1234"}),
    );
    for (plugin, config) in [
        ("badge", json!({"header": "x-badge"})),
        ("limit", json!({"requests": 2})),
        ("remember", json!({"ttl": 3600})),
        ("sign", json!({"text": ", signed"})),
    ] {
        node.add_plugin(&format!("{plugin}-{release}"), config);
    }

    let get = |badge: &str| node.proxy.send("GET", "/", &[("X-Badge", badge)], "");
    assert_eq!(get("wrong").status, 401);
    assert_eq!(get("1234").text(), "hello, signed");
    assert_eq!(get("1234").text(), "hello, signed");
    assert_eq!(get("1234").status, 429);

    let requests = upstream.requests();
    assert_eq!(requests.len(), 1, "the second response is from the cache");
    assert_eq!(requests[0].header("X-Consumer-Username"), Some("app"));
    node
}

#[test]
fn the_plugins_for_008ec616_work() {
    authenticate_limit_cache_and_filter("008ec616");
}

#[test]
fn the_plugins_for_741415d9_work() {
    authenticate_limit_cache_and_filter("741415d9");
}

#[test]
fn the_plugins_for_3338ef70_work() {
    authenticate_limit_cache_and_filter("3338ef70");
}

#[test]
fn the_plugins_for_8cc40bf3_work() {
    let node = authenticate_limit_cache_and_filter("8cc40bf3");

    // This release's plugins also store badges, and know why a request has failed.
    node.admin.add("/consumers", json!({"username": "visitor"}));
    node.admin
        .add("/consumers/visitor/badge", json!({"key": "5678"}));
    let closed = json!({"url": "http://127.0.0.1:9", "retries": 0});
    node.admin.patch("/services/s", closed).expect(200);

    let response = node.proxy.send("GET", "/new", &[("X-Badge", "5678")], "");
    assert_eq!(response.status, 502);
    assert_eq!(response.header("X-Unreachable"), Some("yes"));
}
