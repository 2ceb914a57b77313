//! A mirror gets the requests that the route's own service gets, and no others.

use serde_json::{Value, json};
use support::{Node, Request, Response, Upstream, wait_for};

/// A node with one route, whose requests are copied to a mirror.
struct MirroringNode {
    node: Node,
    mirror: Upstream,
}

impl MirroringNode {
    fn start(upstream: &Upstream) -> Self {
        let mirror = Upstream::start("mirror");
        let node = Node::with_route_to(upstream, &[]);
        node.admin
            .add("/services", json!({"name": "mirror", "url": mirror.url()}));

        let gateway = Self { node, mirror };
        gateway.add_plugin(
            "request-mirror",
            json!({"mirrors": [{"service": "mirror"}]}),
        );
        gateway
    }

    fn add_plugin(&self, name: &str, config: Value) -> Value {
        self.node
            .admin
            .add("/routes/r/plugins", json!({"name": name, "config": config}))
    }

    fn copies(&self, result: &str) -> f64 {
        self.node.metric(&format!(
            "troop_mirrored_requests_total{{result=\"{result}\"}}"
        ))
    }

    /// Waits for the copy of the last request, and checks that no earlier request was copied.
    #[track_caller]
    fn only_copy(&self, method: &str) -> Request {
        wait_for("the copy is sent", || {
            let received = self.mirror.requests();
            received.iter().any(|copy| copy.method == method) && self.copies("sent") > 0.0
        });

        let results = ["sent", "failed", "dropped"].map(|result| self.copies(result));
        assert_eq!(results, [1.0, 0.0, 0.0]);
        assert_eq!(self.mirror.count(), 1);
        self.mirror.requests().remove(0)
    }
}

#[test]
fn a_request_that_the_last_plugin_rejects_is_not_mirrored() {
    let gateway = MirroringNode::start(&Upstream::start("main"));
    let code = "if kong.request.get_method() == 'DELETE' then return kong.response.exit(403) end";
    gateway.add_plugin("post-function", json!({"access": [code]}));

    for _ in 0..10 {
        assert_eq!(gateway.node.proxy.delete("/").status, 403);
    }
    assert_eq!(gateway.node.proxy.get("/").text(), "main");
    gateway.only_copy("GET");
}

#[test]
fn a_mirror_gets_the_changes_of_the_last_plugin() {
    let upstream = Upstream::start("main");
    let gateway = MirroringNode::start(&upstream);
    let code = "kong.service.request.clear_header('Authorization')
        kong.service.request.set_path('/new')
        kong.service.request.set_raw_body('redacted')";
    gateway.add_plugin("post-function", json!({"access": [code]}));

    let headers = [("Authorization", "Bearer secret")];
    let response = gateway.node.proxy.send("POST", "/old", &headers, "secret");
    assert_eq!(response.text(), "main");

    for received in [&gateway.only_copy("POST"), &upstream.requests()[0]] {
        assert_eq!(received.header("Authorization"), None);
        assert_eq!(received.path, "/new");
        assert_eq!(received.body, b"redacted");
    }
}

#[test]
fn a_request_whose_buffered_body_is_rejected_is_not_mirrored() {
    let gateway = MirroringNode::start(&Upstream::start("main"));

    let mut client = gateway.node.proxy.connect();
    client.send("DELETE / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n");
    client.send("Transfer-Encoding: chunked\r\n\r\n");
    assert!(client.read_until("\r\n\r\n").starts_with("HTTP/1.1 100"));
    client.send("not a chunk\r\n");
    assert_eq!(client.response().status, 400);

    assert_eq!(gateway.node.proxy.get("/").text(), "main");
    gateway.only_copy("GET");
}

#[test]
fn a_request_that_is_already_overdue_is_not_mirrored() {
    let gateway = MirroringNode::start(&Upstream::start("main"));
    let deadline = gateway.add_plugin("request-deadline", json!({"request_timeout": 1}));
    gateway.add_plugin("post-function", json!({"access": ["ngx.sleep(0.02)"]}));
    assert_eq!(gateway.node.proxy.delete("/").status, 504);

    let path = format!("/plugins/{}", deadline["id"].as_str().expect("an ID"));
    assert_eq!(gateway.node.admin.delete(&path).status, 204);
    assert_eq!(gateway.node.proxy.get("/").text(), "main");
    gateway.only_copy("GET");
}

#[test]
fn a_retried_request_is_mirrored_once_with_its_whole_body() {
    // The larger body is buffered in a temporary file.
    for size in [10, 3_000_000] {
        let upstream = Upstream::serve(|request, connection| {
            match request.number {
                1 => connection.close(),
                _ => connection.send(Response::ok("main").to_bytes("PUT")),
            }
            Ok(())
        });
        let gateway = MirroringNode::start(&upstream);
        gateway
            .node
            .admin
            .patch("/services/s", json!({"retries": 1}))
            .expect(200);

        let body = Vec::from_iter((0..=250u8).cycle().take(size));
        assert_eq!(
            gateway.node.proxy.send("PUT", "/", &[], &body).text(),
            "main"
        );
        assert!(upstream.requests()[1].body == body);
        assert!(gateway.only_copy("PUT").body == body);
    }
}

#[test]
fn a_mirror_does_not_get_the_headers_that_are_hidden_from_a_model() {
    let upstream = Upstream::start("{}");
    let gateway = MirroringNode::start(&upstream);
    let options = json!({"upstream_url": upstream.url()});
    let config = json!({
        "route_type": "llm/v1/chat",
        "auth": {"header_name": "Authorization", "header_value": "Bearer key"},
        "model": {"provider": "openai", "name": "small", "options": options},
    });
    gateway.add_plugin("ai-proxy", config);

    let headers = [
        ("Content-Type", "application/json"),
        ("X-Private", "secret"),
    ];
    let body = r#"{"messages": [{"role": "user", "content": "Hello"}]}"#;
    gateway.node.proxy.send("POST", "/", &headers, body);

    assert_eq!(upstream.requests()[0].header("X-Private"), None);
    assert_eq!(gateway.only_copy("POST").header("X-Private"), None);
}

#[test]
fn a_request_for_a_service_that_a_tag_has_closed_is_not_mirrored() {
    let gateway = MirroringNode::start(&Upstream::start("main"));
    let Node { admin, proxy, .. } = &gateway.node;
    let misspelt = json!({"protocol": "https", "tags": ["troop:tls-san=orders.test"]});
    admin.patch("/services/s", misspelt).expect(200);
    assert_eq!(proxy.delete("/").status, 503);

    let corrected = json!({"protocol": "http", "tags": []});
    admin.patch("/services/s", corrected).expect(200);
    assert_eq!(proxy.get("/").status, 200);
    gateway.only_copy("GET");
}

#[test]
fn a_request_whose_upgrade_is_ignored_is_mirrored() {
    let gateway = MirroringNode::start(&Upstream::start("main"));
    let headers = [("Connection", "Upgrade"), ("Upgrade", "h2c")];
    assert_eq!(
        gateway.node.proxy.send("GET", "/", &headers, "").status,
        200
    );
    gateway.only_copy("GET");
}
