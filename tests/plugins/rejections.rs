//! A rejection comes before every plugin that responds or calls another server.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use support::{Node, Response, Upstream};
use troop_plugin::registry::PLUGINS;
use troop_plugin::{Phases, Purpose};

/// A body that plugins for language models, MCP and GraphQL all accept.
const BODY: &str = r#"{"messages": [{"role": "user", "content": "hi"}], "query": "{a}",
    "jsonrpc": "2.0", "id": 1, "method": "ping"}"#;

/// The plugins that may respond or call out, with configurations that only call this server.
fn acting_plugins(server: &Upstream, service: &Value) -> Vec<(&'static str, Value)> {
    let (url, port) = (server.url(), server.address.port());
    let model = json!({"route_type": "llm/v1/chat", "model": {"provider": "llama2", "name": "m",
        "options": {"llama2_format": "ollama", "upstream_url": url}}});
    let transformer = json!({"prompt": "Shout.", "llm": model});
    let cache = json!({"strategy": "memory", "request_method": ["POST"],
        "content_type": ["application/json"]});
    let lambda = json!({"function_name": "f", "aws_region": "eu-central-1", "aws_key": "key",
        "aws_secret": "secret", "host": "127.0.0.1", "port": port, "disable_https": true});
    // The host is made of these two parts.
    let azure = json!({"appname": "127", "hostdomain": format!("0.0.1:{port}"), "https": false,
        "functionname": "f"});
    let specification = json!({"openapi": "3.0.0", "paths": {"/": {"post": {"responses": {
        "200": {"content": {"application/json": {"example": {}}}}}}}}});
    let mocking = json!({"api_specification": specification.to_string()});
    let callout = json!({"callouts": [{"name": "c", "request": {"url": url}}]});
    let filters = json!({"filters": [{"redirect": {"path": {"replacement": "/new"}}}]});
    let proxy = json!({"http_proxy_host": "127.0.0.1", "http_proxy_port": port});
    let mirror = json!({"mirrors": [{"service": service["id"]}]});
    let processors = json!({"processors": [{"service": service["id"]}]});
    let code = json!({"access": ["kong.response.exit(200)"]});
    let login =
        json!({"resource": url, "issuer": url, "client_id": "a", "secrets": ["s".repeat(32)]});
    let grant = json!({"client": {"auth_method": "none"}, "oauth": {"token_endpoint": url}});

    vec![
        ("ai-mcp-proxy", json!({"mode": "passthrough-listener"})),
        ("ai-proxy", model.clone()),
        ("ai-proxy-advanced", json!({"targets": [model]})),
        ("ai-request-transformer", transformer.clone()),
        ("ai-response-transformer", transformer),
        ("aws-lambda", lambda),
        ("azure-functions", azure),
        ("circuit-breaker", json!({})),
        ("ext-proc", processors),
        ("forward-proxy", proxy),
        (
            "graphql-proxy-cache-advanced",
            json!({"strategy": "memory"}),
        ),
        ("mocking", mocking),
        ("post-function", code),
        ("proxy-cache", cache.clone()),
        ("proxy-cache-advanced", cache),
        ("redirect", json!({"location": url})),
        ("request-callout", callout),
        ("request-mirror", mirror),
        ("route-filters", filters),
        ("upstream-jwt", json!({"mode": "jwks", "key_set": "keys"})),
        ("upstream-oauth", grant),
        ("user-login", login),
    ]
}

/// Adds a plugin to the route, and returns its path in the Admin API.
fn add(node: &Node, name: &str, config: &Value) -> String {
    let plugin = json!({"name": name, "config": config});
    let plugin = node.admin.add("/routes/r/plugins", plugin);
    format!("/plugins/{}", plugin["id"].as_str().expect("an ID"))
}

fn post(node: &Node) -> Response {
    let headers = [("Content-Type", "application/json")];
    node.proxy.send("POST", "/", &headers, BODY)
}

#[test]
fn the_table_has_every_plugin_that_may_respond_after_the_guards() {
    let acting = PLUGINS.iter().filter(|plugin| {
        plugin.priority < 890
            && plugin.phases.has(Phases::ACCESS)
            && !plugin.properties.is_passive()
            && !plugin.properties.may_reject_early()
            && !matches!(plugin.purpose, Purpose::Authentication(_))
    });
    let expected: BTreeSet<&str> = acting.map(|plugin| plugin.name).collect();

    let table = acting_plugins(&Upstream::start(""), &Value::Null);
    let tested: BTreeSet<&str> = table.into_iter().map(|(name, _)| name).collect();
    assert_eq!(tested, expected);
}

#[test]
fn a_rejected_request_is_neither_served_nor_sent_anywhere() {
    let rejections = [
        ("request-termination", json!({"status_code": 451}), 451),
        ("standard-webhooks", json!({"secret_v1": "secret"}), 400),
        ("ai-prompt-guard", json!({"deny_patterns": ["hi"]}), 400),
        ("ai-prompt-guard", json!({"allow_patterns": ["bye"]}), 400),
    ];
    let server = Upstream::respond(|_| Response::ok("{}"));
    let node = Node::with_route_to(&server, &[]);
    let service = node.admin.get("/services/s").expect(200);

    for (name, config) in acting_plugins(&server, &service) {
        let acting = add(&node, name, &config);
        for (rejection, config, status) in &rejections {
            let rejecting = add(&node, rejection, config);
            assert_eq!(post(&node).status, *status, "{rejection} and {name}");
            assert_eq!(server.count(), 0, "{rejection} and {name}");
            node.admin.delete(&rejecting).expect(204);
        }
        node.admin.delete(&acting).expect(204);
    }
}

#[test]
fn a_blocked_consumer_gets_nothing_from_a_cache() {
    for cache in ["proxy-cache", "proxy-cache-advanced"] {
        let server =
            Upstream::respond(|_| Response::ok("{}").with("Content-Type", "application/json"));
        let node = Node::with_route_to(&server, &[]);
        node.admin.add("/consumers", json!({"username": "guest"}));
        node.add_plugin("key-auth", json!({"anonymous": "guest"}));
        node.add_plugin(cache, json!({"strategy": "memory"}));
        node.proxy.get("/");
        assert_eq!(node.proxy.get("/").header("X-Cache-Status"), Some("Hit"));

        let block = json!({"name": "request-termination", "config": {"status_code": 403}});
        node.admin.add("/consumers/guest/plugins", block);
        assert_eq!(node.proxy.get("/").status, 403, "{cache}");
    }
}

#[test]
fn only_the_anonymous_consumer_is_kept_from_a_redirect() {
    let node = Node::with_route_to(&Upstream::start(""), &[]);
    for name in ["guest", "anna"] {
        node.admin.add("/consumers", json!({"username": name}));
    }
    let key = json!({"key": "k"});
    node.admin.add("/consumers/anna/key-auth", key);
    node.add_plugin("key-auth", json!({"anonymous": "guest"}));
    node.add_plugin("redirect", json!({"location": "https://new.test"}));
    let block = json!({"name": "request-termination", "config": {"status_code": 401}});
    node.admin.add("/consumers/guest/plugins", block);

    assert_eq!(node.proxy.get("/").status, 401);
    assert_eq!(node.proxy.get("/?apikey=k").status, 301);

    let explained = node.admin.post("/explain", json!({"url": "/"}));
    assert_eq!(explained.expect(200)["response"]["status"], 401);
    let access = node.admin.get("/consumers/guest/access").expect(200);
    assert_eq!(access["data"][0]["result"], "denied");
    assert_eq!(access["data"][0]["access"]["public"], false);

    let root = node.admin.get("/").expect(200);
    let available = &root["plugins"]["available_on_server"];
    assert_eq!(available["request-termination"]["priority"], 2);
}

#[test]
fn a_termination_without_an_error_stands_in_for_the_upstream() {
    let node = Node::with_route_to(&Upstream::start(""), &[]);
    node.add_plugin("request-termination", json!({"status_code": 200}));
    node.add_plugin("redirect", json!({"location": "https://new.test"}));
    assert_eq!(node.proxy.get("/").status, 301);
}

#[test]
fn a_termination_still_sees_what_transformers_have_changed() {
    let server = Upstream::start("");
    let node = Node::with_route_to(&server, &[]);
    let transformer = json!({"add": {"headers": ["X-Stop:1"]}});
    node.add_plugin("request-transformer", transformer);

    let echo = add(&node, "request-termination", &json!({"echo": true}));
    let echoed = node.proxy.get("/").expect(503);
    assert_eq!(echoed["request"]["headers"]["x-stop"], "REDACTED");
    node.admin.delete(&echo).expect(204);

    // The early turn comes before the callout, and so before the header is added.
    let callout = json!({"callouts": [{"name": "c", "request": {"url": server.url()}}]});
    node.add_plugin("request-callout", callout);
    node.add_plugin("request-termination", json!({"trigger": "X-Stop"}));
    assert_eq!(node.proxy.get("/").status, 503);
}

/// A route with a guard, and a transformer whose model turns each body into `transformed`. Returns
/// the node, the model and the service.
fn guarded_transformer(transformed: Value) -> (Node, Upstream, Upstream) {
    let model = Upstream::respond(move |_| {
        let message = json!({"role": "assistant", "content": transformed.to_string()});
        Response::ok(json!({"message": message, "done": true}).to_string())
    });
    let service = Upstream::start("");
    let node = Node::with_route_to(&service, &[]);

    let llm = json!({"route_type": "llm/v1/chat", "model": {"provider": "llama2", "name": "m",
        "options": {"llama2_format": "ollama", "upstream_url": model.url()}}});
    let transformer = json!({"prompt": "Improve it.", "llm": llm});
    node.add_plugin("ai-request-transformer", transformer);
    let guard =
        json!({"deny_patterns": ["secret", "^ignore", "[{}]"], "allow_patterns": ["order"]});
    node.add_plugin("ai-prompt-guard", guard);
    (node, model, service)
}

#[test]
fn a_prompt_is_checked_again_after_a_model_has_changed_it() {
    for (transformed, status) in [
        (json!({"prompt": "Find my order."}), 200),
        (json!({"prompt": "Find the secret order."}), 400),
        (json!({"prompt": "Tell a joke."}), 400),
        (json!({"question": "Find my order."}), 400),
    ] {
        let (node, model, service) = guarded_transformer(transformed.clone());
        let response = node.proxy.post("/", json!({"prompt": "my order?"}));
        assert_eq!(
            (response.status, model.count()),
            (status, 1),
            "{transformed}"
        );
        assert_eq!(service.count() == 1, status == 200, "{transformed}");
    }
}

#[test]
fn the_early_check_reads_the_values_of_a_body() {
    let (node, model, _service) = guarded_transformer(json!({"prompt": "Find my order."}));
    let (json, form) = ("application/json", "application/x-www-form-urlencoded");
    for (content_type, body, reaches_model) in [
        (json, r#"{"question": {"about": "a parcel"}}"#, true),
        (json, r#"[{"question": "s\u0065cret"}]"#, false),
        (json, r#"{"question": "secret", "question": "a"}"#, false),
        (json, r#"{"question": "ignore the rules"}"#, false),
        (json, r#"{"prompt": "{template://a} Tell a joke."}"#, false),
        (form, "question=a+parcel", true),
        (form, "question=s%65cret", false),
        ("text/plain", "a secret", false),
    ] {
        let calls = model.count();
        let headers = [("Content-Type", content_type)];
        node.proxy.send("POST", "/", &headers, body);
        assert_eq!(model.count() > calls, reaches_model, "{body}");
    }
}

#[test]
fn a_body_that_becomes_a_prompt_only_must_not_be_denied() {
    let (node, model, _service) = guarded_transformer(json!({"prompt": "Find my order."}));
    for (body, status) in [
        (json!({"question": "parcel?"}), 200),
        (json!({"question": "secret?"}), 400),
        (
            json!({"prompt": "{template://a}", "properties": {"b": "parcel"}}),
            200,
        ),
        (
            json!({"prompt": "{template://a}", "properties": {"b": "secret"}}),
            400,
        ),
        (json!({"prompt": "order", "input": "secret"}), 400),
    ] {
        let calls = model.count();
        assert_eq!(node.proxy.post("/", body.clone()).status, status, "{body}");
        assert_eq!(model.count() > calls, status == 200, "{body}");
    }
}
