//! A hit of proxy-cache equals the miss, whatever other plugins do to responses.

use std::io::Write;

use serde_json::{Value, json};
use support::{Node, Response, Upstream};

const BODY: &str = r#"{"id":7,"public_id":"abc","tags":["a"]}"#;
/// The headers that describe the way of one request, or the framing of its response.
const VOLATILE: [&str; 5] = ["x-kong-", "x-cache-", "age", "content-length", "transfer-"];

/// Responds with a whole body, or to `/chunked` with a stream.
fn upstream() -> Upstream {
    Upstream::serve(|request, connection| {
        let framing = if request.path.ends_with("/chunked") {
            let (start, end) = BODY.split_at(10);
            let chunks = [start, end, ""].map(|it| format!("{:x}\r\n{it}\r\n", it.len()));
            format!("Transfer-Encoding: chunked\r\n\r\n{}", chunks.concat())
        } else {
            format!("Content-Length: {}\r\n\r\n{BODY}", BODY.len())
        };
        let headers = "Content-Type: application/json\r\nX-Id: 7\r\nX-Public-Id: abc\r\n\
            Date: Mon, 04 Jan 2027 12:00:00 GMT";
        connection.write_all(format!("HTTP/1.1 200 OK\r\n{headers}\r\n{framing}").as_bytes())
    })
}

fn content(response: &Response) -> (u16, Vec<String>, String) {
    let mut headers = Vec::new();
    for (name, value) in &response.headers {
        let name = name.to_lowercase();
        if !VOLATILE.iter().any(|prefix| name.starts_with(prefix)) {
            headers.push(format!("{name}: {value}"));
        }
    }
    headers.sort();
    (response.status, headers, response.text())
}

#[track_caller]
fn get(node: &Node, path: &str, cache_status: &str) -> Response {
    let response = node.proxy.get(path);
    assert_eq!(response.header("X-Cache-Status"), Some(cache_status));
    response
}

#[test]
fn changes_of_transformers_are_made_once() {
    let swap = json!({"remove": {"json": ["id"], "headers": ["X-Id"]},
        "rename": {"json": ["public_id:id"], "headers": ["X-Public-Id:X-Id"]}});
    let append = json!({"append": {"json": ["tags:b"], "headers": ["X-Id:8"]}});
    let plugins = [
        ("response-transformer", swap, r#""id":"abc""#),
        ("response-transformer", append.clone(), r#"["a","b"]"#),
        ("response-transformer-advanced", append, r#"["a","b"]"#),
        (
            "response-transformer-advanced",
            json!({"replace": {"body": "{}"}}),
            "{}",
        ),
    ];
    let upstream = upstream();
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("proxy-cache", json!({"strategy": "memory"}));

    for (number, (name, config, expected)) in plugins.into_iter().enumerate() {
        let route = json!({"name": format!("r{number}"), "paths": [format!("/{number}")]});
        node.admin.add("/services/s/routes", route);
        let plugin = json!({"name": name, "config": config});
        (node.admin).add(&format!("/routes/r{number}/plugins"), plugin);

        for path in [format!("/{number}/whole"), format!("/{number}/chunked")] {
            let miss = get(&node, &path, "Miss");
            assert!(miss.text().contains(expected), "{path}: {}", miss.text());
            assert_eq!(content(&get(&node, &path, "Hit")), content(&miss), "{path}");
        }
    }
}

#[test]
fn changes_are_made_once_beside_other_filters() {
    let mark_body = "local body = kong.response.get_raw_body() \
        if body then kong.response.set_raw_body((body:gsub('abc', 'abc!'))) end";
    let mark_headers = "kong.response.add_header('X-Id', 'lua')";
    let for_misses =
        |code: &str| format!("if kong.response.get_source() == 'service' then {code} end");
    let filters =
        |headers: &str, body: &str| json!({"header_filter": [headers], "body_filter": [body]});
    let limits = json!({"policy": "local", "hide_client_headers": true,
        "limits": {"videos": {"hour": 100}}});
    let neighbors = [
        ("pre-function", json!({"access": [mark_headers]}), "abc\""),
        ("pre-function", filters(mark_headers, mark_body), "abc!\""),
        (
            "pre-function",
            json!({"header_filter": [for_misses(mark_headers)]}),
            "abc\"",
        ),
        (
            "pre-function",
            filters(&for_misses(mark_headers), &for_misses(mark_body)),
            "abc!\"",
        ),
        ("post-function", filters(mark_headers, mark_body), "abc!\""),
        ("response-ratelimiting", limits, "abc\""),
    ];
    let upstream = upstream();
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("proxy-cache", json!({"strategy": "memory"}));
    let append = json!({"append": {"json": ["tags:b"], "headers": ["X-Id:8"]}});
    node.add_plugin("response-transformer", append);

    for (number, (name, config, expected)) in neighbors.into_iter().enumerate() {
        let route = json!({"name": format!("r{number}"), "paths": [format!("/{number}")]});
        node.admin.add("/services/s/routes", route);
        let plugin = json!({"name": name, "config": config});
        (node.admin).add(&format!("/routes/r{number}/plugins"), plugin);

        for path in [format!("/{number}/whole"), format!("/{number}/chunked")] {
            let miss = get(&node, &path, "Miss");
            let text = miss.text();
            assert!(
                text.contains(expected) && text.contains(r#"["a","b"]"#),
                "{path}: {text}"
            );
            assert_eq!(content(&get(&node, &path, "Hit")), content(&miss), "{path}");
        }
    }
}

#[test]
fn a_cookie_that_a_transformer_has_removed_is_not_stored() {
    let upstream = Upstream::respond(|_| {
        let response = Response::ok(BODY).with("Content-Type", "application/json");
        response.with("Set-Cookie", "session=1")
    });
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("proxy-cache", json!({"strategy": "memory"}));
    let config = json!({"remove": {"headers": ["Set-Cookie"], "json": ["id"]}});
    let plugin = node.add_plugin("response-transformer", config);
    assert_eq!(get(&node, "/", "Miss").json()["id"], Value::Null);

    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    node.admin.delete(&path).expect(204);
    let hit = get(&node, "/", "Hit");
    assert_eq!((hit.header("Set-Cookie"), &*hit.text()), (None, BODY));
}

/// Kong's users write such code, because its cache stores what their filters have produced.
#[test]
fn lua_code_that_skips_hits_finds_its_changes_in_the_cache() {
    let upstream = upstream();
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("proxy-cache", json!({"strategy": "memory"}));
    let code = "if kong.response.get_source() == 'service' then \
        kong.response.clear_header('X-Id') end";
    node.add_plugin("pre-function", json!({"header_filter": [code]}));

    for cache_status in ["Miss", "Hit"] {
        assert_eq!(get(&node, "/", cache_status).header("X-Id"), None);
    }
}

#[test]
fn a_filter_that_depends_on_a_later_access_phase_changes_hits_too() {
    let upstream = upstream();
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("proxy-cache", json!({"strategy": "memory"}));
    let filter = "if ngx.ctx.hide then kong.response.clear_header('X-Id') end";
    node.add_plugin("pre-function", json!({"header_filter": [filter]}));
    node.add_plugin("post-function", json!({"access": ["ngx.ctx.hide = true"]}));

    assert_eq!(get(&node, "/", "Miss").header("X-Id"), None);
    assert_eq!(get(&node, "/", "Hit").header("X-Id"), None);
}
