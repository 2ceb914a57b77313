//! `request-callout` with other services.

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{JSON, Node, Response, Upstream, wait_for};

/// A login server that gives each client a token.
fn login() -> Upstream {
    Upstream::respond(|request| {
        let user = request.header("X-User").unwrap_or("nobody");
        let token = json!({"token": format!("{user}-{}", request.number)});
        Response::ok(token.to_string()).with("Content-Type", "application/json")
    })
}

fn token_callout(login: &Upstream, cache: Value) -> Value {
    json!({
        "callouts": [{
            "name": "login",
            "request": {
                "url": format!("{}/token?old=1", login.url()),
                "method": "POST",
                "query": {"forward": true, "custom": {"realm": "$(headers.x_realm or 'main')"}},
                "headers": {"custom": {"X-User": "$(headers.x_user)"}},
                "body": {"custom": {"path": "$(kong.request.get_path())"}},
            },
            "response": {"body": {"decode": true}},
        }],
        "cache": cache,
        "upstream": {"headers": {"custom": {
            "Authorization": "Bearer $(callouts.login.response.body.token)",
        }}},
    })
}

#[test]
fn upstreams_get_what_a_callout_has_returned() {
    let (login, upstream) = (login(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("request-callout", token_callout(&login, json!({})));
    let headers = [("X-User", "anna"), ("Authorization", "Bearer forged")];
    let response = node.proxy.send("GET", "/a?x=a+b,c", &headers, "");
    assert_eq!(response.text(), "hello");
    let sent = &upstream.requests()[0];
    assert_eq!(sent.header("Authorization"), Some("Bearer anna-1"));
    let callout = &login.requests()[0];
    assert_eq!(
        (callout.method.as_str(), callout.path.as_str()),
        ("POST", "/token?old=1&x=a+b,c&realm=main")
    );
    assert_eq!(callout.header("Content-Type"), Some("application/json"));
    assert_eq!(callout.text(), r#"{"path":"/a"}"#);
}

#[test]
fn custom_fields_are_a_form_if_the_content_type_says_so() {
    let (server, upstream) = (Upstream::start("{}"), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let form_type = "application/x-www-form-urlencoded; charset=utf-8";
    let headers = json!({"custom": {"Content-Type": form_type}});
    let body = json!({"forward": false, "custom": {"grant_type": "a", "secret": "b&c=d"}});
    let request = json!({"url": server.url(), "method": "POST", "headers": headers, "body": body});
    let config = json!({"callouts": [{"name": "c", "request": request}],
        "upstream": {"headers": headers, "body": body}});
    node.add_plugin("request-callout", config);

    assert_eq!(node.proxy.send("POST", "/", &[], "").text(), "hello");
    for sent in [&server.requests()[0], &upstream.requests()[0]] {
        assert_eq!(sent.header_values("Content-Type"), [form_type]);
        assert_eq!(sent.text(), "grant_type=a&secret=b%26c%3Dd");
    }
}

#[test]
#[ignore = "needs redis"]
fn cached_responses_belong_to_one_client() {
    let server = RedisServer::start();
    for cache in [
        json!({"strategy": "memory"}),
        json!({"strategy": "redis", "redis": {"host": "127.0.0.1", "port": server.port}}),
    ] {
        let (login, upstream) = (login(), Upstream::start("hello"));
        let node = Node::with_route_to(&upstream, &[]);
        node.add_plugin("request-callout", token_callout(&login, cache.clone()));
        for user in ["anna", "bob"] {
            node.proxy.send("GET", "/", &[("X-User", user)], "");
        }
        wait_for("the responses are cached", || {
            let before = login.count();
            node.proxy.send("GET", "/", &[("X-User", "anna")], "");
            node.proxy.send("GET", "/", &[("X-User", "bob")], "");
            login.count() == before
        });
        let requests = upstream.requests();
        for (request, user) in requests.iter().rev().zip(["bob", "anna"]) {
            let authorization = request.header("Authorization").expect("a token");
            assert!(
                authorization.starts_with(&format!("Bearer {user}-")),
                "{authorization}"
            );
        }
    }
}

#[test]
fn failed_callouts_are_repeated_or_end_the_request() {
    let service = Upstream::respond(|request| Response {
        status: if request.number < 3 { 503 } else { 200 },
        ..Response::ok("ready")
    });
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let callout = |error: Value| {
        json!({"callouts": [{"name": "check", "request": {"url": service.url(), "error": error}}],
            "upstream": {"by_lua": "kong.service.request.set_header('X-Retries', \
                kong.ctx.shared.callouts.check.request.n_retries)"}})
    };
    let plugin = node.add_plugin(
        "request-callout",
        callout(json!({"http_statuses": [503], "error_response_code": 502,
            "error_response_msg": "$(callouts.check.response.status) from $(query_params.a)"})),
    );
    let response = node.proxy.get("/?a=b");
    assert_eq!(
        (response.status, response.text().as_str()),
        (502, r#"{"message":"503 from b"}"#)
    );
    assert_eq!(upstream.count(), 0);

    let config = callout(json!({"http_statuses": [503], "on_error": "retry"}));
    let path = format!("/plugins/{}", plugin["id"].as_str().expect("an ID"));
    let changed = node
        .admin
        .send("PATCH", &path, JSON, json!({"config": config}).to_string());
    assert_eq!(changed.status, 200, "{}", changed.text());
    assert_eq!(node.proxy.get("/").text(), "hello");
    assert_eq!(upstream.requests()[0].header("X-Retries"), Some("1"));
}

#[test]
fn the_number_of_retries_is_limited() {
    let service = Upstream::respond(|_| Response {
        status: 503,
        ..Response::ok("")
    });
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let error = json!({"on_error": "retry", "retries": 3, "http_statuses": [503]});
    node.add_plugin(
        "request-callout",
        json!({"callouts": [{"name": "a", "request": {"url": service.url(), "error": error}}]}),
    );
    assert_eq!(node.proxy.get("/").status, 400);
    assert_eq!((service.count(), upstream.count()), (4, 0));
}

#[test]
fn callouts_wait_for_others_and_can_bypass_the_cache() {
    let (service, upstream) = (Upstream::start("anna"), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let url = service.url();
    let greeting = format!("{url}/greet/$(callouts.user.response.body)");
    node.add_plugin(
        "request-callout",
        json!({
            "callouts": [
                {"name": "greeting", "depends_on": ["user"], "request": {"url": greeting},
                    "cache": {"bypass": true}},
                {"name": "user", "request": {"url": format!("{url}/user")}},
            ],
            "cache": {"strategy": "memory"},
        }),
    );
    for _ in 0..2 {
        assert_eq!(node.proxy.get("/").text(), "hello");
    }
    let requests = service.requests();
    let paths: Vec<_> = requests.iter().map(|request| &*request.path).collect();
    assert_eq!(paths, ["/user", "/greet/anna", "/greet/anna"]);
}

#[test]
fn services_with_tls_can_be_behind_a_proxy() {
    let (service, upstream) = (Upstream::start("ready"), Upstream::start("hello"));
    let proxy = Upstream::respond(|_| Response {
        status: 403,
        ..Response::default()
    });
    let node = Node::with_route_to(&upstream, &[]);
    let options = json!({"proxy": {"https_proxy": proxy.url(),
        "auth_username": "ann", "auth_password": "pw"}});
    node.add_plugin(
        "request-callout",
        json!({"callouts": [
            {"name": "direct", "request": {"url": service.url(), "http_opts": options}},
            {"name": "tunnel", "request": {"url": "https://a.test/b", "http_opts": options}},
        ]}),
    );
    assert_eq!(node.proxy.get("/").status, 400);
    assert_eq!((service.count(), upstream.count()), (1, 0));
    let request = &proxy.requests()[0];
    assert_eq!(
        (&*request.method, &*request.path),
        ("CONNECT", "a.test:443")
    );
    let authorization = request.header("Proxy-Authorization");
    assert_eq!(authorization, Some("Basic YW5uOnB3"));
}

#[test]
fn certificates_of_services_are_verified_by_default() {
    let (service, upstream) = (Upstream::start("ready"), Upstream::start("hello"));
    // another gateway, with a certificate that nobody has signed
    let with_tls = Node::with_route_to(&service, &[]);
    let node = Node::with_route_to(&upstream, &[]);
    let url = format!("https://{}", with_tls.tls);
    node.add_plugin(
        "request-callout",
        json!({"callouts": [
            {"name": "any", "request": {"url": url, "http_opts": {"ssl_verify": false}}},
            {"name": "verified", "request": {"url": url,
                "error": {"error_response_code": 502}}},
        ]}),
    );
    assert_eq!(node.proxy.get("/").status, 502);
    assert_eq!((service.count(), upstream.count()), (1, 0));
}

#[test]
fn code_changes_callouts_and_responds() {
    let service = Upstream::respond(|request| {
        let verdict = if request.text().contains("drop table") {
            "block"
        } else {
            "allow"
        };
        Response::ok(json!({"action": verdict}).to_string())
    });
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    // as in scanners for prompts: the callout gets a part of the client's body
    let request = format!(
        "local body = kong.request.get_body()\n\
         local params = kong.ctx.shared.callouts.scan.request.params\n\
         params.url, params.method = '{}/scan', 'POST'\n\
         params.body = {{ prompt = body.prompt }}",
        service.url()
    );
    let response = "local scan = kong.ctx.shared.callouts.scan.response.body\n\
        if scan.action == 'block' then return kong.response.exit(403, { error = 'blocked' }) end";
    node.add_plugin(
        "request-callout",
        json!({"callouts": [{"name": "scan",
            "request": {"url": "http://127.0.0.1:1", "by_lua": request},
            "response": {"body": {"decode": true}, "by_lua": response}}]}),
    );
    for (prompt, status) in [("hello", 200), ("drop table users", 403)] {
        let body = json!({"prompt": prompt}).to_string();
        assert_eq!(
            node.proxy.send("POST", "/", JSON, &body).status,
            status,
            "{prompt}"
        );
    }
    assert_eq!(upstream.requests()[0].text(), r#"{"prompt":"hello"}"#);
    assert_eq!(service.count(), 2);
}

#[test]
fn a_service_that_does_not_respond_only_costs_its_own_requests() {
    let (silent, connections) = Upstream::manual();
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin(
        "request-callout",
        json!({"callouts": [{"name": "slow", "request": {"url": silent.url(),
            "http_opts": {"timeouts": {"connect": 100, "write": 50, "read": 50}},
            "error": {"error_response_code": 504}}}]}),
    );
    assert_eq!(node.proxy.get("/").status, 504);
    drop(connections);
}
