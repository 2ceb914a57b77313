//! `upstream-oauth` with an identity provider.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};

use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::{Value, json};
use support::{Node, Request, Response, Upstream, wait_for};

/// Issues `t1`, `t2` and so on, with these other members.
fn provider(members: Value) -> Upstream {
    Upstream::respond(move |request| {
        let mut body = members.clone();
        body["access_token"] = format!("t{}", request.number).into();
        Response::ok(body.to_string())
    })
}

/// Responds with the token that it got, and with the status in `X-Status`.
fn service() -> Upstream {
    Upstream::respond(|request| Response {
        status: request
            .header("X-Status")
            .map_or(200, |status| status.parse().expect("a status")),
        ..Response::ok(request.header_values("Authorization").join(","))
    })
}

fn config(provider: &Upstream) -> Value {
    json!({"oauth": {"token_endpoint": format!("{}/token", provider.url()),
        "client_id": "troop", "client_secret": "a+secret&more"}})
}

/// Replaces the node's only plugin with a new one.
fn configure(node: &Node, config: &Value) {
    let plugin = json!({"name": "upstream-oauth", "config": config});
    node.admin.put("/plugins/own", plugin).expect(200);
}

fn last_request(server: &Upstream) -> Request {
    server.requests().pop().expect("a request")
}

#[test]
fn a_hundred_parallel_requests_share_one_token() {
    let provider = provider(json!({"expires_in": 3600}));
    let node = Node::with_route_to(&service(), &[("nginx_worker_processes", "2")]);
    configure(&node, &config(&provider));

    let (start, proxy) = (Barrier::new(100), &node.proxy);
    std::thread::scope(|scope| {
        for _ in 0..100 {
            scope.spawn(|| {
                start.wait();
                let forged = [
                    ("Authorization", "Bearer x"),
                    ("Connection", "authorization"),
                ];
                assert_eq!(proxy.send("GET", "/", &forged, "").text(), "Bearer t1");
            });
        }
    });
    assert_eq!(provider.count(), 1);

    let sent = last_request(&provider);
    let form = "grant_type=client_credentials&scope=openid&client_id=troop\
        &client_secret=a%2Bsecret%26more";
    assert_eq!(sent.text(), form);
    let form_type = "application/x-www-form-urlencoded";
    assert_eq!(sent.header("Content-Type"), Some(form_type));
}

#[test]
fn only_plugins_with_the_same_credentials_share_a_token() {
    let provider = provider(json!({"expires_in": 3600}));
    let node = Node::with_route_to(&service(), &[]);
    let mut config = config(&provider);
    configure(&node, &config);
    assert_eq!(node.proxy.get("/").text(), "Bearer t1");

    config["behavior"] = json!({"idp_error_response_status_code": 503});
    configure(&node, &config);
    assert_eq!(node.proxy.get("/").text(), "Bearer t1");

    config["oauth"]["client_secret"] = "rotated".into();
    configure(&node, &config);
    assert_eq!(node.proxy.get("/").text(), "Bearer t2");
}

#[test]
fn a_token_is_renewed_before_it_expires() {
    let node = Node::with_route_to(&service(), &[]);
    for (members, cache) in [
        (json!({"expires_in": 3600}), json!({"eagerly_expire": 3599})),
        (json!({"expires_in": "1"}), json!({})),
        (json!({}), json!({"default_ttl": 0.2})),
    ] {
        let provider = provider(members);
        let mut config = config(&provider);
        config["cache"] = cache;
        configure(&node, &config);

        assert_eq!(node.proxy.get("/").text(), "Bearer t1");
        wait_for("the token is renewed", || {
            node.proxy.get("/").text() == "Bearer t2"
        });
    }
}

#[test]
fn a_token_that_is_shorter_lived_than_the_margin_is_still_reused() {
    let provider = provider(json!({"expires_in": 600}));
    let node = Node::with_route_to(&service(), &[]);
    let mut config = config(&provider);
    config["cache"] = json!({"eagerly_expire": 3600});
    configure(&node, &config);

    for _ in 0..3 {
        assert_eq!(node.proxy.get("/").text(), "Bearer t1");
    }
}

#[test]
fn a_rejected_token_is_replaced_at_most_once_a_second() {
    let provider = provider(json!({"expires_in": 3600}));
    let node = Node::with_route_to(&service(), &[]);
    let mut config = config(&provider);
    config["behavior"] = json!({"purge_token_on_upstream_status_codes": [403]});
    configure(&node, &config);
    let send = |status| node.proxy.send("GET", "/", &[("X-Status", status)], "");

    let started = std::time::Instant::now();
    wait_for("a new token is sent", || {
        assert_eq!(send("401").status, 401);
        send("403").text() != "Bearer t1"
    });
    let seconds = started.elapsed().as_secs();
    assert!(provider.count() as u64 <= 1 + seconds, "{seconds} s");
}

#[test]
fn a_failing_provider_gives_the_configured_error_until_it_recovers() {
    let is_healthy = Arc::new(AtomicBool::new(false));
    let has_recovered = Arc::clone(&is_healthy);
    let provider = Upstream::respond(move |_| {
        if has_recovered.load(Ordering::SeqCst) {
            return Response::ok(r#"{"access_token": "t"}"#);
        }
        Response {
            status: 401,
            ..Response::ok(r#"{"error": "invalid_client", "error_description": "Unknown client"}"#)
        }
    });
    let service = service();
    let node = Node::with_route_to(&service, &[]);
    let mut config = config(&provider);
    configure(&node, &config);

    let expected = json!({"code": "502", "message": "Failed to authenticate request to upstream"});
    assert_eq!(node.proxy.get("/").expect(502), expected);
    wait_for("operators see the reason", || {
        let requests = node.admin.get("/requests").text();
        requests.contains("invalid_client: Unknown client")
    });

    config["behavior"] = json!({"idp_error_response_status_code": 503,
        "idp_error_response_content_type": "text/plain", "idp_error_response_message": "Later",
        "idp_error_response_body_template": "{{status}}: {{message}}"});
    configure(&node, &config);
    let response = node.proxy.get("/");
    assert_eq!((response.status, &*response.text()), (503, "503: Later"));
    let content_type = response.header("Content-Type");
    assert_eq!(content_type, Some("text/plain; charset=UTF-8"));
    assert_eq!(service.count(), 0);

    is_healthy.store(true, Ordering::SeqCst);
    wait_for("a token is sent", || {
        node.proxy.get("/").text() == "Bearer t"
    });
}

#[test]
fn an_unusable_response_is_never_sent_as_a_token() {
    let service = service();
    let node = Node::with_route_to(&service, &[]);
    for body in [
        "<html>".to_owned(),
        json!({"access_token": ""}).to_string(),
        json!({"access_token": "a\r\nX-Admin: 1"}).to_string(),
        json!({"access_token": "a".repeat(20_000)}).to_string(),
        json!({"access_token": "a", "token_type": "DPoP"}).to_string(),
    ] {
        let provider = Upstream::respond(move |_| Response::ok(body.clone()));
        configure(&node, &config(&provider));
        assert_eq!(node.proxy.get("/").status, 502);
    }

    let (silent, _connections) = Upstream::manual();
    let mut config = config(&silent);
    config["client"] = json!({"timeout": 50});
    configure(&node, &config);
    assert_eq!(node.proxy.get("/").status, 502);
    assert_eq!(service.count(), 0);
}

#[test]
fn the_gateway_authenticates_as_configured() {
    let provider = provider(json!({}));
    let node = Node::with_route_to(&service(), &[]);
    let mut config = config(&provider);
    config["oauth"]["scopes"] = json!([]);
    let mut fetch = |client: Value| {
        config["client"] = client;
        configure(&node, &config);
        assert_eq!(node.proxy.get("/").status, 200);
        last_request(&provider)
    };

    let sent = fetch(json!({"auth_method": "client_secret_basic", "keep_alive": false}));
    let basic = "Basic dHJvb3A6YSUyQnNlY3JldCUyNm1vcmU=";
    assert_eq!(sent.header("Authorization"), Some(basic));
    assert_eq!(sent.header("Connection"), Some("close"));
    assert_eq!(sent.text(), "grant_type=client_credentials");

    let sent = fetch(json!({"auth_method": "none"}));
    assert_eq!(sent.text(), "grant_type=client_credentials&client_id=troop");

    let sent = fetch(json!({"auth_method": "client_secret_jwt", "client_secret_jwt_alg": "HS256"}));
    let form = sent.text();
    let (_, assertion) = form.split_once("client_assertion=").expect("an assertion");
    let mut validation = Validation::new(Algorithm::HS256);
    validation.set_audience(&[format!("{}/token", provider.url())]);
    let key = DecodingKey::from_secret(b"a+secret&more").expect("a key");
    let verified = jsonwebtoken::decode::<Value>(assertion, &key, &validation);
    assert_eq!(verified.expect("a valid assertion").claims["sub"], "troop");
}

#[test]
fn the_grant_and_the_header_have_the_configured_values() {
    let (provider, service) = (provider(json!({})), service());
    let node = Node::with_route_to(&service, &[]);
    let oauth = json!({"token_endpoint": provider.url(), "grant_type": "password",
        "username": "anna", "password": "p w", "scopes": ["a", "b"], "audience": ["c"],
        "token_headers": {"X-Tenant": "d"}, "token_post_args": {"resource": "e"}});
    let config = json!({"oauth": oauth, "client": {"auth_method": "none"},
        "behavior": {"upstream_access_token_header_name": "X-Backend"}});
    configure(&node, &config);

    let headers = [("Authorization", "Bearer own"), ("X_Backend", "forged")];
    let response = node.proxy.send("GET", "/", &headers, "");
    assert_eq!(response.text(), "Bearer own");
    let proxied = last_request(&service);
    assert_eq!(proxied.header("X-Backend"), Some("Bearer t1"));
    assert_eq!(proxied.header("X_Backend"), None);

    let sent = last_request(&provider);
    let form = "audience=c&grant_type=password&password=p%20w&resource=e&scope=a%20b&username=anna";
    assert_eq!(sent.text(), form);
    assert_eq!(sent.header("X-Tenant"), Some("d"));
}

#[test]
fn the_provider_is_reached_through_the_configured_proxy() {
    let [provider, proxy] = [json!({}), json!({})].map(provider);
    let node = Node::with_route_to(&service(), &[]);
    let mut config = config(&provider);
    config["client"] = json!({"http_proxy": proxy.url(), "http_proxy_authorization": "Basic a",
        "https_proxy": proxy.url(), "https_proxy_authorization": "Basic b"});

    for (scheme, authorization) in [("https", "Basic b"), ("http", "Basic a")] {
        config["oauth"]["token_endpoint"] = format!("{scheme}://{}", provider.address).into();
        config["client"]["timeout"] = if scheme == "https" { 500 } else { 0 }.into();
        configure(&node, &config);
        node.proxy.get("/");
        let requests = proxy.requests();
        let mut sent = requests
            .iter()
            .map(|each| each.header("Proxy-Authorization"));
        assert!(sent.any(|sent| sent == Some(authorization)), "{scheme}");
    }
    assert_eq!(provider.count(), 0);

    config["client"]["no_proxy"] = provider.address.ip().to_string().into();
    configure(&node, &config);
    assert_eq!(node.proxy.get("/").status, 200);
    assert_eq!(provider.count(), 1);
}

#[test]
fn a_request_that_has_skipped_authentication_gets_no_token() {
    let provider = provider(json!({}));
    let node = Node::with_route_to(&service(), &[]);
    node.add_plugin("key-auth", json!({"run_on_preflight": false}));
    configure(&node, &config(&provider));

    let response = node.proxy.send("OPTIONS", "/", &[], "");
    assert_eq!((response.status, &*response.text()), (200, ""));
    assert_eq!(provider.count(), 0);
}

#[test]
fn missing_credentials_are_named_and_the_provider_is_verified_by_default() {
    let node = Node::start(&[]);
    let add = |oauth: Value| {
        let plugin = json!({"name": "upstream-oauth", "config": {"oauth": oauth}});
        node.admin.post("/plugins", plugin)
    };

    let mut oauth = json!({"token_endpoint": "https://id.test/", "grant_type": "password",
        "client_id": "a", "username": "b"});
    let missing = json!({"client_secret": "required unless client.auth_method is 'none'",
        "password": "required for the grant 'password'"});
    let errors = add(oauth.clone()).expect(400);
    assert_eq!(errors["fields"]["config"]["oauth"], missing);

    (oauth["client_secret"], oauth["password"]) = ("c".into(), "d".into());
    let added = add(oauth).expect(201);
    assert_eq!(added["config"]["client"]["ssl_verify"], true);
}
