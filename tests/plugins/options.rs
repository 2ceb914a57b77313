//! Options of plugins, each with a value that changes what a client or an upstream sees.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{JSON, Node, Response, Upstream, wait_for};

/// A gateway with one plugin, whose upstream responds with JSON.
fn node_with(plugin: &str, config: Value) -> (Node, Upstream) {
    let upstream =
        Upstream::respond(|_| Response::ok("{}").with("Content-Type", "application/json"));
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin(plugin, config);
    (node, upstream)
}

/// The status of a POST request.
fn post(node: &Node, headers: &[(&str, &str)], body: &str) -> u16 {
    node.proxy.send("POST", "/", headers, body).status
}

#[test]
fn csrf() {
    let config = json!({"key": "a secret of the tests", "name": "X-Anti", "expires": 60,
        "error_code": 419});
    let (node, _) = node_with("csrf", config);
    let response = node.proxy.get("/");
    let cookie = response.header("Set-Cookie").expect("a cookie");
    assert!(cookie.starts_with("X-Anti=") && cookie.contains("Max-Age=60"));
    assert_eq!(post(&node, &[], ""), 419);
}

#[test]
fn csrf_treats_the_anonymous_consumer_as_no_consumer() {
    let (node, _upstream) = node_with("csrf", json!({"key": "a secret of the tests"}));
    let response = node.proxy.get("/");
    let cookie = response.header("Set-Cookie").expect("a cookie");
    let (cookie, _) = cookie.split_once(';').expect("attributes");
    let token = cookie.split_once('=').expect("a token");
    node.admin.add("/consumers", json!({"username": "guest"}));
    let key = json!({"key": "k1"});
    node.admin.add("/consumers/guest/key-auth", key);
    node.add_plugin("key-auth", json!({"anonymous": "guest"}));
    let headers = [("Cookie", cookie), token, ("apikey", "k1")];
    assert_eq!(post(&node, &headers[..2], ""), 200);
    assert_eq!(post(&node, &headers, ""), 403);
}

#[test]
fn injection_protection() {
    let (node, _) = node_with(
        "injection-protection",
        json!({"injection_types": ["sql"], "locations": ["path_and_query"],
            "error_message": "No"}),
    );
    let response = node
        .proxy
        .get("/?q=1%27%20or%20%271%27%3D%271%20--%20drop%20table%20x");
    assert_eq!(response.json()["message"], "No");
}

#[test]
fn xml_threat_protection() {
    let entity = "x".repeat(600);
    let document = format!(
        "<!DOCTYPE a [<!ENTITY b '{entity}'>]><a>{}</a>",
        "&b;".repeat(9)
    );
    for (limits, status) in [
        (json!({}), 200),
        (
            json!({"bla_threshold": 1025, "bla_max_amplification": 2}),
            400,
        ),
    ] {
        let mut config = json!({"allow_dtd": true});
        let limits = limits.as_object().cloned().expect("an object");
        config.as_object_mut().expect("an object").extend(limits);
        let (node, _) = node_with("xml-threat-protection", config);
        let headers = [("Content-Type", "application/xml")];
        assert_eq!(post(&node, &headers, &document), status);
    }
}

#[test]
fn request_validator() {
    for (is_strict, status) in [(true, 400), (false, 200)] {
        let config = json!({"version": "draft4", "body_schema": "{}",
            "content_type_parameter_validation": is_strict});
        let (node, _) = node_with("request-validator", config);
        let headers = [("Content-Type", "application/json; version=2")];
        assert_eq!(post(&node, &headers, "{}"), status);
    }
}

#[test]
fn request_transformer_advanced() {
    let config = json!({
        "http_method": "PUT",
        "remove": {"querystring": ["gone"]},
        "rename": {"querystring": ["old:new"]},
        "replace": {"querystring": ["there:2"]},
        "add": {"querystring": ["added:3"]},
        "append": {"querystring": ["list:b"]},
    });
    let (node, upstream) = node_with("request-transformer-advanced", config);
    node.proxy.get("/?gone=1&old=1&there=1&list=a");
    let request = &upstream.requests()[0];
    assert_eq!(request.method, "PUT");
    assert_eq!(request.path, "/?new=1&there=2&list=a&added=3&list=b");
}

#[test]
fn proxy_cache_advanced() {
    let config = json!({
        "strategy": "memory",
        "response_code": [200],
        "request_method": ["POST"],
        "cache_control": true,
        "cache_ttl": 1,
        "storage_ttl": 1000,
        "response_headers": {"age": false},
    });
    let (node, upstream) = node_with("proxy-cache-advanced", config);
    assert_eq!(node.proxy.get("/").header("X-Cache-Status"), Some("Bypass"));
    let response = node.proxy.send("POST", "/", JSON, "{}");
    // the upstream doesn't say for how long
    assert_eq!(response.header("X-Cache-Status"), Some("Bypass"));
    assert_eq!((response.header("Age"), upstream.count()), (None, 2));
}

#[test]
fn session() {
    let (node, _) = node_with("key-auth", json!({"anonymous": "nobody"}));
    node.admin.add("/consumers", json!({"username": "nobody"}));
    node.admin.add("/consumers", json!({"username": "ann"}));
    node.admin
        .add("/consumers/ann/key-auth", json!({"key": "k"}));
    let config = json!({"secret": "a secret of the tests", "logout_methods": ["GET", "POST"],
        "logout_query_arg": "bye", "logout_post_arg": "leave", "read_body_for_logout": true});
    node.add_plugin("session", config);
    let response = node.proxy.send("GET", "/", &[("apikey", "k")], "");
    let cookie = response.header("Set-Cookie").expect("a session");
    let cookie = cookie.split(';').next().expect("a value").to_owned();
    for (method, path, body, is_logout) in [
        ("GET", "/?bye=1", "", true),
        ("POST", "/", r#"{"leave": 1}"#, true),
        (
            "POST",
            "/?session_logout=1",
            r#"{"session_logout": 1}"#,
            false,
        ),
    ] {
        let headers = [("Cookie", cookie.as_str()), JSON[0]];
        let response = node.proxy.send(method, path, &headers, body);
        // the upstream responds with JSON
        assert_eq!(response.text().is_empty(), is_logout, "{method} {path}");
    }
}

/// Allows a single request while the test runs.
fn one_a_year(mut config: Value) -> Value {
    config["limit"] = json!([1]);
    config["window_size"] = json!([31_536_000]);
    config
}

#[test]
fn rate_limits_spread_retries() {
    for plugin in ["rate-limiting-advanced", "service-protection"] {
        let config = json!({"retry_after_jitter_max": 1_000_000_000, "error_code": 503});
        let (node, _) = node_with(plugin, one_a_year(config));
        assert_eq!(node.proxy.get("/").status, 200);
        let response = node.proxy.get("/");
        assert_eq!(response.status, 503, "{plugin}");
        let [retry_after, reset] = ["Retry-After", "RateLimit-Reset"].map(|name| {
            let seconds = response.header(name).expect("a header");
            seconds.parse::<u64>().expect("a number")
        });
        assert!(retry_after > reset + 1, "{plugin}: {retry_after} {reset}");
    }
}

#[test]
fn requests_over_the_limit_wait_in_a_short_queue() {
    let throttling = json!({"enabled": true, "interval": 1, "retry_times": 1, "queue_limit": 1});
    let config = one_a_year(json!({ "throttling": throttling }));
    let (node, _) = node_with("rate-limiting-advanced", config);
    assert_eq!(node.proxy.get("/").status, 200);
    let client = node.proxy;
    let requests = [(); 2].map(|()| {
        std::thread::spawn(move || {
            let started = Instant::now();
            assert_eq!(client.get("/").status, 429);
            started.elapsed() >= Duration::from_secs(1)
        })
    });
    let waited = requests.map(|request| request.join().expect("no panic"));
    assert_ne!(waited[0], waited[1], "one waits, the other is rejected");
}

#[test]
fn graphql_rate_limiting_advanced() {
    let costs = ["default", "node_quantifier"].map(|strategy| {
        let config = one_a_year(json!({"cost_strategy": strategy, "sync_rate": -1,
            "pass_all_downstream_headers": true}));
        let (node, _) = node_with("graphql-rate-limiting-advanced", config);
        let response = node.proxy.post("/", json!({"query": "{a{b}}"}));
        let cost = response.header("X-Gql-Query-Cost").map(str::to_owned);
        cost.expect("a cost")
    });
    assert_ne!(costs[0], costs[1]);
}

#[test]
fn opentelemetry_has_old_names_for_its_queue() {
    let (node, collector) = node_with("correlation-id", json!({}));
    let config = json!({"traces_endpoint": collector.url(), "batch_span_count": 2,
        "batch_flush_delay": 3600});
    node.add_plugin("opentelemetry", config);
    node.proxy.get("/");
    // the request itself also arrives there
    wait_for("full batches are sent", || collector.count() > 2);
}

#[test]
fn batches_can_overtake_a_lost_one() {
    let (node, _) = node_with("correlation-id", json!({}));
    let (logs, _connections) = Upstream::manual();
    let queue = json!({"concurrency_limit": -1});
    node.add_plugin(
        "http-log",
        json!({"http_endpoint": logs.url(), "queue": queue}),
    );
    for _ in 0..3 {
        assert_eq!(node.proxy.get("/").status, 200);
    }
    wait_for("all are sent, although none is answered", || {
        logs.count() == 3
    });
}

#[test]
fn degraphql() {
    let (node, upstream) = node_with("degraphql", json!({"graphql_server_path": "/api/query"}));
    let route = json!({"uri": "/me", "query": "{me}"});
    node.admin.add("/services/s/degraphql/routes", route);
    assert_eq!(node.proxy.get("/me").status, 200);
    assert_eq!(upstream.requests()[0].path, "/api/query");
}

#[test]
#[ignore = "needs redis"]
fn graphql_proxy_cache_advanced() {
    let mut server = RedisServer::start();
    let redis = json!({"host": "127.0.0.1", "port": server.port});
    let nodes = [true, false].map(|bypasses| {
        let config = json!({"strategy": "redis", "redis": redis, "cache_ttl": 1000,
            "bypass_on_err": bypasses});
        node_with("graphql-proxy-cache-advanced", config).0
    });
    let query = json!({"query": "{a}"});
    for node in &nodes {
        wait_for("the response is cached", || {
            let response = node.proxy.post("/", query.clone());
            response.header("X-Cache-Status") == Some("Hit")
        });
    }
    let keys = server.keys();
    let mut lifetimes = keys.iter().map(|key| server.run::<i64>("TTL", key));
    assert!(lifetimes.any(|seconds| (900..=1000).contains(&seconds)));
    server.kill();
    let statuses = nodes.map(|node| node.proxy.post("/", query.clone()).status);
    assert_eq!(statuses, [200, 500]);
}

#[test]
fn options_that_can_never_work_are_rejected() {
    let node = Node::start(&[]);
    let (scheme, status) = ("must be http or https", "from 200 to 599");
    let metrics = json!({"enable_request_metrics": true});
    for (name, config, error) in [
        ("http-log", json!({"http_endpoint": "htp://x/logs"}), scheme),
        ("zipkin", json!({"http_endpoint": "tcp://x"}), scheme),
        ("session", json!({"cookie_name": "a;b"}), "name of a cookie"),
        (
            "oauth2",
            json!({"token_expiration": -1}),
            "must not be negative",
        ),
        (
            "opentelemetry",
            json!({"traces_endpoint": "grpc://x:4317"}),
            "OTLP/HTTP",
        ),
        (
            "opentelemetry",
            json!({"metrics": {"endpoint": "ftp://x"}}),
            scheme,
        ),
        (
            "opentelemetry",
            json!({"metrics": {}}),
            "'metrics.endpoint'",
        ),
        (
            "opentelemetry",
            json!({"logs_endpoint": "http://x", "metrics": metrics}),
            "'metrics.endpoint'",
        ),
        (
            "rate-limiting",
            json!({"minute": 1, "error_code": 42}),
            status,
        ),
        ("request-termination", json!({"status_code": 100}), status),
    ] {
        let response = node
            .admin
            .post("/plugins", json!({"name": name, "config": config}));
        let text = response.text();
        assert!(response.status == 400 && text.contains(error), "{text}");
    }
}

#[test]
fn a_logout_ends_the_session_of_a_cookie_that_was_not_sent() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "guest"}));
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin
        .add("/consumers/anna/key-auth", json!({"key": "k"}));
    node.add_plugin("key-auth", json!({"anonymous": "guest"}));
    node.add_plugin(
        "session",
        json!({"storage": "kong", "remember": true, "stale_ttl": 2}),
    );
    let response = node.proxy.get("/?apikey=k");
    let lines = response.header_values("Set-Cookie");
    let cookies = [0, 1].map(|at| [("Cookie", lines[at].split(';').next().expect("a cookie"))]);
    let stored = || node.admin.get("/sessions").json()["data"].clone();
    wait_for("it is stored", || stored()[0].is_object());
    let first = stored();
    let mut requests = 1;
    wait_for("it is renewed", || {
        requests += 1;
        node.proxy.send("GET", "/", &cookies[1], "");
        stored()[0]["data"] != first[0]["data"]
    });
    assert_eq!(stored().as_array().map(Vec::len), Some(1));
    let logout = node.proxy.send("POST", "/?session_logout", &cookies[0], "");
    assert_eq!(logout.status, 200);
    node.proxy.send("GET", "/", &cookies[1], "");
    let last = &upstream.requests()[requests];
    assert_eq!(last.header("X-Consumer-Username"), Some("guest"));
    assert_eq!(stored(), json!([]));
}
