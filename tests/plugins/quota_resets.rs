//! A reset of a consumer's quotas applies to each kind of limit, and to no other consumer.

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Node, Response, Upstream, wait_for};

const YEAR: u64 = 31_536_000;

type NamedConfig = (&'static str, Value);

/// The plugins of each kind of limit, and the body of a request that it counts.
fn limits(upstream: &Upstream) -> [(Vec<NamedConfig>, Value); 4] {
    let graphql = json!({"limit": [3], "window_size": [YEAR], "sync_rate": -1});
    let responses = json!({"limits": {"sms": {"year": 1}}, "block_on_first_violation": true});

    let options = json!({"upstream_url": upstream.url(), "max_tokens": 1});
    let model = json!({"provider": "openai", "name": "m", "options": options});
    let proxy = json!({"route_type": "llm/v1/chat", "model": model});
    let budget = json!({"policies": [{"match": [{"type": "consumer", "partition_by": true}],
        "limits": [{"limit": 1000, "window_size": YEAR}]}]});

    let tool = json!({"tool": "search", "limit": 1, "window_size": YEAR,
        "identifier": "consumer"});
    let mcp = json!({"mode": "passthrough-listener", "rate_limiting": {"limits": [tool]}});
    [
        (
            vec![("graphql-rate-limiting-advanced", graphql)],
            json!({"query": "{ a }"}),
        ),
        (vec![("response-ratelimiting", responses)], json!({})),
        (
            vec![("ai-proxy", proxy), ("ai-rate-limiting-advanced", budget)],
            json!({"messages": [{"role": "user", "content": "hi"}]}),
        ),
        (
            vec![("ai-mcp-proxy", mcp)],
            json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call",
                "params": {"name": "search"}}),
        ),
    ]
}

#[test]
fn a_reset_lets_only_its_consumer_through_again() {
    let upstream = Upstream::respond(|_| {
        let usage = json!({"prompt_tokens": 500, "completion_tokens": 500, "total_tokens": 1000});
        let body = json!({"jsonrpc": "2.0", "id": 1, "result": {"content": []},
            "choices": [{"message": {"content": "hello"}}], "usage": usage});
        Response::ok(body.to_string())
            .with("Content-Type", "application/json")
            .with("X-Kong-Limit", "sms=1")
    });
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("key-auth", json!({}));
    for name in ["anna", "bob"] {
        node.admin.add("/consumers", json!({"username": name}));
        let path = format!("/consumers/{name}/key-auth");
        node.admin.add(&path, json!({"key": name}));
    }

    for (plugins, body) in limits(&upstream) {
        let kind = plugins[0].0;
        let added = plugins.into_iter();
        let added: Vec<Value> = added
            .map(|(name, config)| node.add_plugin(name, config))
            .collect();
        let gets_through = |name: &str| {
            let before = upstream.requests().len();
            node.proxy.post(&format!("/?apikey={name}"), body.clone());
            upstream.requests().len() > before
        };
        for name in ["anna", "bob"] {
            assert!(gets_through(name), "{kind} {name}");
            assert!((0..10).any(|_| !gets_through(name)), "{kind} {name}");
        }

        node.admin.delete("/consumers/anna/quotas").expect(204);
        assert!(gets_through("anna"), "{kind}");
        assert!(!gets_through("bob"), "{kind}");

        for plugin in added {
            let id = plugin["id"].as_str().expect("an ID");
            node.admin.delete(&format!("/plugins/{id}")).expect(204);
        }
    }
}

#[test]
fn limits_by_credential_are_listed_and_reset() {
    let upstream = Upstream::respond(|_| Response::ok("").with("X-Kong-Limit", "sms=1"));
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("key-auth", json!({}));
    let keys = ["anna", "bob"].map(|name| {
        node.admin.add("/consumers", json!({"username": name}));
        let path = format!("/consumers/{name}/key-auth");
        node.admin.add(&path, json!({"key": name}))
    });

    let advanced = |limit: u64| {
        json!({"limit": [limit], "window_size": [YEAR], "sync_rate": -1,
            "identifier": "credential"})
    };
    let responses = json!({"limits": {"sms": {"year": 1}}, "block_on_first_violation": true,
        "limit_by": "credential"});
    for (kind, config) in [
        (
            "rate-limiting",
            json!({"year": 1, "limit_by": "credential"}),
        ),
        ("rate-limiting-advanced", advanced(1)),
        ("graphql-rate-limiting-advanced", advanced(3)),
        ("response-ratelimiting", responses),
    ] {
        let plugin = node.add_plugin(kind, config);
        let status = |name: &str| {
            let path = format!("/?apikey={name}");
            node.proxy.post(&path, json!({"query": "{ a }"})).status
        };
        let assert_use_is_listed = || {
            wait_for(&format!("{kind} lists what was used"), || {
                let quota = &node.admin.get("/consumers/anna/quotas").expect(200)["data"][0];
                quota["credential"]["id"] == keys[0]["id"] && quota["used"].as_f64() > Some(0.0)
            });
        };
        for name in ["anna", "bob"] {
            wait_for("the limit is reached", || status(name) == 429);
        }
        assert_use_is_listed();

        node.admin.delete("/consumers/anna/quotas").expect(204);
        assert_eq!([status("anna"), status("bob")], [200, 429], "{kind}");
        assert_use_is_listed();

        let id = plugin["id"].as_str().expect("an ID");
        node.admin.delete(&format!("/plugins/{id}")).expect(204);
    }
}

/// Exhausts one of two limits on the costs of responses, and reads both.
fn assert_costs_are_listed(mut config: Value) {
    let upstream = Upstream::respond(|_| Response::ok("").with("X-Kong-Limit", "video=2, sms=1"));
    let node = Node::with_route_to(&upstream, &[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.add_plugin("key-auth", json!({"anonymous": "anna"}));
    config["limits"] = json!({"video": {"year": 2}, "sms": {"year": 5}});
    config["block_on_first_violation"] = true.into();
    node.add_plugin("response-ratelimiting", config);

    assert_eq!(node.proxy.get("/").status, 200);
    wait_for("the costs are listed", || {
        let quotas = node.admin.get("/consumers/anna/quotas").expect(200);
        let windows = quotas["data"].as_array().into_iter().flatten();
        let found = windows.map(|each| json!([each["unit"], each["used"], each["limit"]]));
        found.collect::<Value>() == json!([["sms", 1.0, 5.0], ["video", 2.0, 2.0]])
    });

    let rejected = node.proxy.get("/");
    assert_eq!(rejected.status, 429);
    let seconds = rejected.header("Retry-After").expect("a header");
    let seconds: u64 = seconds.parse().expect("a number");
    assert!((1..=YEAR + 86_400).contains(&seconds), "{seconds}");
}

#[test]
fn the_costs_of_responses_are_listed_by_the_name_of_their_limit() {
    for policy in ["local", "cluster"] {
        assert_costs_are_listed(json!({"policy": policy}));
    }
}

#[test]
#[ignore = "needs redis"]
fn the_costs_of_responses_are_listed_from_redis() {
    let server = RedisServer::start();
    let redis = json!({"host": "127.0.0.1", "port": server.port});
    assert_costs_are_listed(json!({"policy": "redis", "redis": redis}));
}
