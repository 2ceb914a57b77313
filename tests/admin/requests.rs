//! `/requests`: why requests have failed or were rejected.

use std::io::Write;

use serde_json::{Value, json};
use support::{Node, Response, Upstream, free_ports};

use crate::in_memory::InMemoryNode;

fn newest(node: &Node, query: &str) -> Value {
    let list = node.admin.get(&format!("/requests?size=1{query}"));
    list.expect(200)["data"][0].take()
}

#[test]
fn only_a_request_without_a_connection_is_marked_unreachable() {
    let upstream = Upstream::serve(|_, connection| {
        connection.close();
        Ok(())
    });
    let node = Node::with_route_to(&upstream, &[]);
    let failed_request = || {
        let response = node.proxy.get("/");
        assert_eq!(response.status, 502);

        let id = response.header("X-Kong-Request-Id").expect("an ID");
        let path = format!("/requests/{id}");
        support::wait_for("the request is recorded", || node.admin.is_ok(&path));
        node.admin.get(&path).expect(200)
    };
    assert_eq!(failed_request().get("unreachable"), None);

    let [closed] = free_ports();
    let service = json!({"url": format!("http://{closed}")});
    node.admin.patch("/services/s", service).expect(200);
    assert_eq!(failed_request()["unreachable"], true);
}

#[test]
fn each_rejection_by_an_upstream_can_be_looked_up() {
    let upstream = Upstream::serve(|_, connection| {
        connection.write_all(b"HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n")
    });
    let node = Node::with_route_to(&upstream, &[]);

    for response in [(); 10].map(|()| node.proxy.get("/")) {
        let id = response.header("X-Kong-Request-Id").expect("an ID");
        let path = format!("/requests/{id}");
        support::wait_for("the request is recorded", || node.admin.is_ok(&path));
        assert_eq!(node.admin.get(&path).expect(200)["status"], 401);
    }
}

#[test]
fn a_timeout_is_explained_without_secrets() {
    let (upstream, _connections) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[]);
    let service = node
        .admin
        .patch("/services/s", json!({"read_timeout": 100}));
    let response = node.proxy.get("/checkout?card=s3cret");
    assert_eq!(response.status, 504);
    let request = newest(&node, "&route=r&status=5xx");
    assert_eq!(request["outcome"], "failed");
    assert_eq!(request["status"], 504);
    let reason = "no response within 100 ms (read_timeout)";
    assert_eq!(request["reason"], reason);
    assert_eq!(request["path"], "/checkout");
    let service = json!({"id": service.json()["id"], "name": "s"});
    assert_eq!(request["service"], service);
    let attempt = &request["attempts"][0];
    assert_eq!(attempt["target"], upstream.address.to_string());
    assert_eq!(attempt["error"], reason);
    assert!(request["latency"]["upstream"].as_u64() >= Some(100));
    assert!(!request.to_string().contains("s3cret"), "{request}");
}

#[test]
fn a_rejection_names_the_plugin_and_can_be_found_by_its_id() {
    let upstream = Upstream::respond(|_| Response {
        status: 500,
        ..Response::ok("")
    });
    let node = Node::with_route_to(&upstream, &[]);
    assert_eq!(node.proxy.get("/").status, 500);
    node.add_plugin("key-auth", json!({}));
    let response = node.proxy.get("/");
    assert_eq!(response.status, 401);
    let id = response.header("X-Kong-Request-Id").expect("an ID");
    let request = node.admin.get(&format!("/requests/{id}")).expect(200);
    assert_eq!(request["outcome"], "rejected");
    assert_eq!(request["plugin"], "key-auth");
    assert_eq!(request["reason"], "No API key found in request");
    assert_eq!(request["route"]["name"], "r");
    assert_eq!(request, newest(&node, "&outcome=rejected"));
    let failed = newest(&node, "&outcome=failed");
    assert_eq!(failed["reason"], "the upstream responded with 500");
    assert_eq!(failed["attempts"][0]["status"], 500);
}

#[test]
fn unknown_requests_and_filters_get_an_error() {
    let node = InMemoryNode::start();
    let list = node.admin.get("/requests").expect(200);
    assert_eq!(list["data"], json!([]));
    for (path, status) in [
        ("/requests/4e13f54abbf147a88777255fed7116f2", 404),
        ("/requests?route=none", 404),
        ("/requests?status=abc", 400),
        ("/requests?outcome=good", 400),
        ("/requests?offset=1", 400),
    ] {
        assert_eq!(node.admin.get(path).status, status, "{path}");
    }
}

#[test]
fn a_team_only_sees_the_requests_of_its_routes() {
    let node = Node::start(&[]);
    for name in ["own", "other"] {
        let service = json!({"name": name, "url": "http://127.0.0.1:1", "tags": [name]});
        node.admin.add("/services", service);
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        node.admin.add(&format!("/services/{name}/routes"), route);
    }
    let other = node.admin.get("/routes/other").expect(200);
    let other = other["id"].as_str().expect("an ID");
    node.admin.add("/rbac/roles", json!({"name": "team"}));
    let everything = json!({"endpoint": "*", "actions": "*"});
    node.admin.add("/rbac/roles/team/endpoints", everything);
    let tag = json!({"entity_type": "tags", "entity_id": "own", "actions": "*"});
    node.admin.add("/rbac/roles/team/entities", tag);
    let user = json!({"name": "member", "roles": "team"});
    let user = node.admin.post("/rbac/users", user).expect(201);
    let token = [(
        "Kong-Admin-Token",
        user["user_token"].as_str().expect("a token"),
    )];
    let get = |path: &str| node.admin.send("GET", path, &token, "");
    for (path, status) in [("/own", 200), ("/other", 404)] {
        let response = node.proxy.get(path);
        let id = response.header("X-Kong-Request-Id").expect("an ID");
        assert_eq!(get(&format!("/requests/{id}")).status, status, "{path}");
    }
    for query in ["route=own", "service=own", "size=5"] {
        let list = get(&format!("/requests?{query}")).expect(200);
        assert_eq!(list["data"].as_array().map(Vec::len), Some(1));
        let reason = list["data"][0]["reason"].as_str().unwrap_or_default();
        assert!(reason.contains("refused"), "{reason}");
    }
    get(&format!("/requests?route={other}")).expect(403);
}

#[test]
fn a_rejection_says_more_than_the_client_is_told() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let parameter = json!({"name": "page", "in": "query", "required": true});
    for (name, config, expected) in [
        (
            "request-validator",
            json!({"parameter_schema": [parameter]}),
            "schema: page",
        ),
        (
            "json-threat-protection",
            json!({"max_container_depth": 1}),
            "deeply",
        ),
        (
            "ai-prompt-guard",
            json!({"deny_patterns": ["s3"]}),
            "prompt is not allowed",
        ),
    ] {
        let plugin = json!({"name": name, "instance_name": "p", "config": config});
        node.admin.add("/plugins", plugin);
        let body = json!({"messages": [{"role": "user", "content": "s3cret"}]});
        let response = node.proxy.post("/", body).expect(400);
        assert!(!response.to_string().contains(expected), "{response}");
        let request = newest(&node, "").to_string();
        assert!(request.contains(expected), "{request}");
        assert!(!request.contains("s3cret"), "{request}");
        node.admin.delete("/plugins/p").expect(204);
    }
}

#[test]
fn a_rejected_client_has_a_reason_that_an_operator_can_act_on() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("key-auth", json!({}));
    node.add_plugin("acl", json!({"allow": ["staff", "partners"]}));
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin
        .add("/consumers/anna/key-auth", json!({"key": "right"}));

    for (key, status, message, reason) in [
        ("wrong", 401, "Unauthorized", "the API key is unknown"),
        (
            "right",
            403,
            "You cannot consume this service",
            "the client must be in one of these groups: partners, staff",
        ),
    ] {
        let response = node.proxy.get(&format!("/?apikey={key}"));
        assert_eq!(response.expect(status)["message"], message);
        let recorded = || newest(&node, &format!("&status={status}"));
        support::wait_for("the request is recorded", || !recorded().is_null());
        assert_eq!(recorded()["reason"], reason);
    }
}

/// Sends a request, and returns what `/requests` says about it.
fn explained(node: &Node, path: &str, status: u16) -> Value {
    let response = node.proxy.get(path);
    assert_eq!(response.status, status, "{path}");
    let id = response.header("X-Kong-Request-Id").expect("an ID");
    let path = format!("/requests/{id}");
    support::wait_for("the request is recorded", || node.admin.is_ok(&path));
    node.admin.get(&path).expect(200)
}

#[test]
fn an_expired_key_is_explained_with_its_consumer() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "anna"}));

    for plugin in ["key-auth", "key-auth-enc"] {
        let row = json!({"name": plugin, "instance_name": "p"});
        node.admin.add("/plugins", row);
        let key = json!({"key": "brief", "ttl": 1});
        node.admin.add(&format!("/consumers/anna/{plugin}"), key);
        support::wait_for("the key expires", || {
            node.proxy.responds_with(401, "/?apikey=brief")
        });

        let request = explained(&node, "/?apikey=brief", 401);
        let reason = request["reason"].as_str().expect("a reason");
        assert!(
            reason.starts_with("the API key of consumer anna expired at 2"),
            "{reason}"
        );
        assert_eq!(request["consumer"]["name"], "anna");
        node.admin.delete("/plugins/p").expect(204);
    }
}

#[test]
fn a_rate_limit_is_explained_with_its_scope_limit_window_and_reset() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let advanced = json!({"limit": [50, 1], "window_size": [60, 31_536_000],
        "window_type": "fixed"});

    for (parent, name, config, expected) in [
        (
            "/services/s",
            "rate-limiting",
            json!({"year": 1}),
            "the service limit of 1 per year is reached; it resets at 2",
        ),
        (
            "",
            "rate-limiting-advanced",
            advanced,
            "the global limit of 1 per 31536000 s is reached; it resets at 2",
        ),
    ] {
        let plugin = json!({"name": name, "instance_name": "p", "config": config});
        node.admin.add(&format!("{parent}/plugins"), plugin);
        node.proxy.get("/").expect(200);

        let request = explained(&node, "/", 429);
        let reason = request["reason"].as_str().expect("a reason");
        assert!(reason.starts_with(expected), "{reason}");
        let message = &node.proxy.get("/").expect(429)["message"];
        assert_eq!(message, "API rate limit exceeded");
        node.admin.delete("/plugins/p").expect(204);
    }
}

#[test]
fn all_attempts_are_listed_or_counted() {
    let node = Node::with_route_to(&Upstream::start("ok"), &[]);
    let [closed] = free_ports();
    for (retries, listed, is_counted) in [(5, 6, false), (19, 16, true)] {
        let service = json!({"url": format!("http://{closed}"), "retries": retries});
        node.admin.patch("/services/s", service).expect(200);

        let request = explained(&node, "/", 502);
        assert_eq!(request["attempts"].as_array().map(Vec::len), Some(listed));
        let reason = request["reason"].as_str().expect("a reason");
        assert_eq!(reason.ends_with("(after 20 attempts)"), is_counted);
    }
}
