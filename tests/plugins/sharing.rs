//! What plugins store or forward stays with its user and its environment.

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Folder, JSON, Node, Request, Response, Upstream, wait_for};

const CACHES: [&str; 2] = ["proxy-cache", "proxy-cache-advanced"];

/// The entities that `troop check` names for a changed default.
pub fn affected_by(node: &Node, name: &str) -> Vec<Value> {
    let checked = node.run(&["check", "--json"]);
    let report: Value = serde_json::from_str(&checked.stdout).expect(&checked.stderr);
    let mut defaults = report["changed_defaults"].as_array().into_iter().flatten();
    let found = defaults.find(|default| default["name"] == name);
    let entities = found.and_then(|default| default["affects"].as_array());
    entities.cloned().unwrap_or_default()
}

fn plain(text: &str) -> Response {
    Response::ok(text).with("Content-Type", "text/plain")
}

fn json_response(body: Value) -> Response {
    Response::ok(body.to_string()).with("Content-Type", "application/json")
}

fn from_file(document: &Value, settings: &[(&str, &str)]) -> Node {
    let text = document.to_string();
    let file = [("database", "off"), ("declarative_config_string", &text)];
    Node::start(&[&file, settings].concat())
}

/// Responds to `forward-auth`, to `opa` and to callouts with the clearance in the header `Badge`.
fn clearance_server() -> Upstream {
    Upstream::respond(|request| {
        let asked: Value = serde_json::from_str(&request.text()).unwrap_or_default();
        let in_body = asked["input"]["request"]["http"]["headers"]["badge"].as_str();
        let badge = in_body.or(request.header("Badge")).unwrap_or_default();
        json_response(json!({"result": {"allow": true, "headers": {"X-Clearance": badge}}}))
            .with("X-Clearance", badge)
    })
}

#[test]
fn cached_responses_are_kept_apart_by_the_headers_that_plugins_set() {
    let server = clearance_server();
    let upstream = Upstream::respond(|request| plain(request.header("X-Clearance").unwrap_or("")));
    let added = json!({"add": {"headers": ["X-Clearance:$(headers.badge)"]}});
    let code = "kong.service.request.set_header('X-Clearance', kong.request.get_header('Badge'))";
    let setters = [
        (
            "forward-auth",
            json!({"url": server.url(), "upstream_headers": ["X-Clearance"]}),
        ),
        (
            "opa",
            json!({"opa_host": "127.0.0.1", "opa_port": server.address.port(), "opa_path": "/v1"}),
        ),
        ("pre-function", json!({"access": [code]})),
        ("request-transformer", added.clone()),
        ("request-transformer-advanced", added),
    ];

    let node = Node::with_route_to(&upstream, &[]);
    for cache in CACHES {
        for (setter, config) in &setters {
            let path = format!("/{cache}/{setter}/");
            let route = node
                .admin
                .add("/services/s/routes", json!({"paths": [path]}));
            let plugins = format!("/routes/{}/plugins", route["id"].as_str().expect("an ID"));
            node.admin
                .add(&plugins, json!({"name": setter, "config": config}));
            node.admin.add(
                &plugins,
                json!({"name": cache, "config": {"strategy": "memory"}}),
            );

            for badge in ["secret", "public"] {
                for status in ["Miss", "Hit"] {
                    let headers = [("Badge", badge), ("User-Agent", status)];
                    let response = node.proxy.send("GET", &path, &headers, "");
                    assert_eq!(response.text(), badge, "{path}");
                    assert_eq!(response.header("X-Cache-Status"), Some(status), "{path}");
                }
            }
        }
    }
    assert_eq!(affected_by(&node, "cached-plugin-headers").len(), 10);
}

#[test]
fn cached_responses_are_kept_apart_if_a_later_plugin_sets_a_header() {
    let upstream = Upstream::respond(|request| plain(request.header("X-Clearance").unwrap_or("")));
    let code = "kong.service.request.set_header('X-Clearance', kong.request.get_header('Badge'))";

    for cache in CACHES {
        let node = Node::with_route_to(&upstream, &[]);
        node.add_plugin("post-function", json!({"access": [code]}));
        node.add_plugin(cache, json!({"strategy": "memory"}));

        for (badge, status) in [
            ("secret", "Bypass"),
            ("secret", "Miss"),
            ("public", "Miss"),
            ("secret", "Hit"),
            ("public", "Hit"),
        ] {
            let response = node.proxy.send("GET", "/", &[("Badge", badge)], "");
            assert_eq!(response.text(), badge, "{cache}");
            assert_eq!(response.header("X-Cache-Status"), Some(status), "{cache}");
        }
    }
}

#[test]
fn headers_that_only_identify_a_request_prevent_no_hits() {
    let upstream = Upstream::respond(|_| plain("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("correlation-id", json!({}));
    let formats = [
        "aws",
        "gcp",
        "instana",
        "w3c",
        "b3",
        "b3-single",
        "jaeger",
        "ot",
        "datadog",
    ];
    node.add_plugin(
        "zipkin",
        json!({"propagation": {"inject": formats, "default_format": "w3c"}}),
    );
    let stamp = "kong.service.request.set_header('X-Stamp', kong.request.get_header('Now'))";
    node.add_plugin("pre-function", json!({"access": [stamp]}));
    node.add_plugin(
        "proxy-cache",
        json!({"strategy": "memory", "ignore_headers": ["X-Stamp"]}),
    );

    for status in ["Miss", "Hit"] {
        let response = node.proxy.send("GET", "/", &[("Now", status)], "");
        assert_eq!(response.header("X-Cache-Status"), Some(status));
    }
    assert!(upstream.requests()[0].header("traceparent").is_some());
}

/// A file that only differs between environments in its upstream.
fn environment(upstream: &Upstream, plugin: &Value) -> Value {
    json!({"_format_version": "3.0", "services": [{"name": "shop", "url": upstream.url(),
        "routes": [{"name": "shop", "paths": ["/"]}], "plugins": [plugin]}]})
}

#[test]
#[ignore = "needs redis"]
fn an_environment_does_not_serve_what_another_has_cached_in_redis() {
    let server = RedisServer::start();
    let redis = json!({"host": "127.0.0.1", "port": server.port});
    let plugin =
        json!({"name": "proxy-cache-advanced", "config": {"strategy": "redis", "redis": redis}});
    let upstreams = ["staging", "production"].map(|name| Upstream::respond(move |_| plain(name)));
    let [staging, production] = upstreams
        .each_ref()
        .map(|upstream| from_file(&environment(upstream, &plugin), &[]));
    let get = |node: &Node| node.proxy.send("GET", "/", &[("Host", "shop.test")], "");

    let other_node = from_file(&environment(&upstreams[0], &plugin), &[]);
    get(&staging);
    wait_for("the nodes of one environment share the response", || {
        get(&other_node).header("X-Cache-Status") == Some("Hit")
    });
    wait_for("the response is in Redis", || server.keys().len() > 1);
    assert_eq!(get(&production).text(), "production");
}

#[test]
#[ignore = "needs redis"]
fn nodes_that_load_the_same_file_only_share_limits_if_they_have_the_same_name() {
    let (server, upstream) = (RedisServer::start(), Upstream::start("hello"));
    let redis = json!({"host": "127.0.0.1", "port": server.port});
    let advanced = json!({"limit": [1], "window_size": [31_536_000], "window_type": "fixed",
        "strategy": "redis", "sync_rate": 0, "redis": redis});
    for (name, config) in [
        (
            "rate-limiting",
            json!({"year": 1, "policy": "redis", "redis": redis}),
        ),
        ("rate-limiting-advanced", advanced.clone()),
        ("service-protection", advanced),
    ] {
        let file = environment(&upstream, &json!({"name": name, "config": config}));
        let statuses = ["staging", "production", "production"].map(|gateway| {
            from_file(&file, &[("cluster_name", gateway)])
                .proxy
                .get("/")
                .status
        });
        assert_eq!(statuses, [200, 200, 429], "{name}");
    }
}

/// Responds to the Responses API, and says which response it was asked to continue.
fn provider() -> Upstream {
    Upstream::respond(|request| {
        let asked: Value = serde_json::from_str(&request.text()).unwrap_or_default();
        json_response(json!({"id": "resp_1", "object": "response", "output": [],
            "metadata": {"continued": asked["previous_response_id"]}}))
    })
}

/// The name and the configuration of both proxies, each with one account.
fn model_proxies(provider: &Upstream) -> [(&'static str, Value); 2] {
    let target = json!({"route_type": "llm/v1/responses",
        "auth": {"header_name": "Authorization", "header_value": "Bearer key"},
        "model": {"provider": "openai", "name": "m", "options": {"upstream_url": provider.url()}}});
    [
        ("ai-proxy", target.clone()),
        ("ai-proxy-advanced", json!({"targets": [target]})),
    ]
}

fn respond(node: &Node, key: &str, previous: &Value) -> Response {
    let body = json!({"input": "Hello", "previous_response_id": previous}).to_string();
    let headers = [JSON, &[("apikey", key)]].concat();
    node.proxy.send("POST", "/responses", &headers, body)
}

fn with_consumers(mut document: Value) -> Value {
    let consumer = |name| json!({"username": name, "keyauth_credentials": [{"key": name}]});
    document["consumers"] = json!([consumer("anna"), consumer("bob")]);
    document["plugins"] = json!([{"name": "key-auth"}]);
    document
}

#[test]
fn only_its_consumer_continues_a_conversation_on_any_node() {
    let provider = provider();
    for (name, config) in model_proxies(&provider) {
        let file = with_consumers(environment(
            &provider,
            &json!({"name": name, "config": config}),
        ));
        let [first, second] = [(); 2].map(|()| from_file(&file, &[]));

        let id = respond(&first, "anna", &Value::Null).expect(200)["id"].take();
        assert_ne!(id, "resp_1", "{name}");
        assert_eq!(respond(&second, "bob", &id).status, 404, "{name}");
        let continued = respond(&second, "anna", &id).expect(200);
        assert_eq!(continued["metadata"]["continued"], "resp_1", "{name}");
    }
}

#[test]
fn clients_get_the_providers_ids_without_authentication_or_on_request() {
    let provider = provider();
    for (name, mut config) in model_proxies(&provider) {
        let open = environment(&provider, &json!({"name": name, "config": config}));

        // Both `ai-proxy` and `ai-proxy-advanced` have this option.
        config["seal_conversations"] = false.into();
        let shared = with_consumers(environment(
            &provider,
            &json!({"name": name, "config": config}),
        ));

        for file in [open, shared] {
            let response = respond(&from_file(&file, &[]), "anna", &Value::Null);
            assert_eq!(response.expect(200)["id"], "resp_1", "{file}");
        }
    }
}

/// An MCP server that starts a session for each client.
fn mcp_server() -> Upstream {
    Upstream::respond(|request: &Request| {
        let asked: Value = serde_json::from_str(&request.text()).unwrap_or_default();
        let result = json!({"protocolVersion": "2025-11-25", "capabilities": {}});
        json_response(json!({"jsonrpc": "2.0", "id": asked["id"], "result": result}))
            .with("Mcp-Session-Id", "of-the-server")
    })
}

fn send_mcp(node: &Node, method: &str, session: &[(&str, &str)]) -> Response {
    let params = json!({"protocolVersion": "2025-11-25", "capabilities": {},
        "clientInfo": {"name": "test", "version": "1"}});
    let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
    let accept = [("Accept", "application/json, text/event-stream")];
    node.proxy.send(
        "POST",
        "/",
        &[JSON, &accept, session].concat(),
        body.to_string(),
    )
}

#[test]
fn the_names_in_a_file_are_not_enough_to_open_mcp_sessions() {
    let server = mcp_server();
    let secrets = json!({"session": {"client": {"secrets": ["a-long-secret"]}}});
    for (options, at_other_node) in [(json!({}), 404), (secrets, 200)] {
        let config = json!({"mode": "passthrough-listener", "server": options});
        let file = environment(&server, &json!({"name": "ai-mcp-proxy", "config": config}));
        let node = from_file(&file, &[]);
        let started = send_mcp(&node, "initialize", &[]);
        let session = [(
            "Mcp-Session-Id",
            started.header("Mcp-Session-Id").expect("a session"),
        )];

        let other = from_file(&file, &[]);
        assert_eq!(send_mcp(&other, "ping", &session).status, at_other_node);
        assert_eq!(send_mcp(&node.restart(), "ping", &session).status, 200);
    }
}

#[test]
fn a_sync_gives_a_random_id_to_each_plugin_that_seals_with_it() {
    let (provider, folder, node) = (provider(), Folder::create(), Node::start(&[]));
    let mcp = ("ai-mcp-proxy", json!({"mode": "passthrough-listener"}));
    let address = node.admin.to_string();

    for (name, config) in model_proxies(&provider).into_iter().chain([mcp]) {
        let document = environment(&provider, &json!({"name": name, "config": config}));
        let file = folder.write("kong.json", document.to_string());
        let [first, second] = [(); 2].map(|()| {
            let synced = node.run(&["config", "sync", &file, "-a", &address]);
            assert!(synced.success, "{}", synced.stderr);
            node.admin.get("/plugins").expect(200)["data"][0]["id"].take()
        });

        // The first digit of the third group is the version.
        let id = first.as_str().expect("an ID");
        assert_eq!(&id[14..15], "4", "{name}");
        assert_eq!(first, second, "{name}");
    }
}

#[test]
fn check_names_the_proxies_and_listeners_that_share_less() {
    let provider = provider();
    let node = Node::with_route_to(&provider, &[]);
    for (name, config) in model_proxies(&provider) {
        node.add_plugin(name, config);
    }
    assert_eq!(affected_by(&node, "sealed-conversations").len(), 2);

    let listener = json!({"id": "21dde8e2-6dcf-532b-8b1a-2eedef1a40fd", "name": "ai-mcp-proxy",
        "config": {"mode": "listener", "server": {"tag": "all"}}});
    node.admin.add("/routes/r/plugins", listener);
    assert_eq!(affected_by(&node, "mcp-session-secret").len(), 1);

    for (name, expected) in [("notes", 0), ("wiki", 1)] {
        node.admin
            .add("/services", json!({"name": name, "url": provider.url()}));
        let source =
            json!({"name": "ai-mcp-proxy", "tags": ["all"], "config": {"mode": "upstream-server"}});
        node.admin.add(&format!("/services/{name}/plugins"), source);
        assert_eq!(affected_by(&node, "mcp-listener-token").len(), expected);
    }

    let named = [
        ("database", "off"),
        ("cluster_name", "shop"),
        (
            "declarative_config_string",
            "{\"_format_version\": \"3.0\"}",
        ),
    ];
    let checked = node.check(&named);
    assert!(
        checked.stdout.contains("[redis-keys-by-name]"),
        "{}",
        checked.stderr
    );
}
