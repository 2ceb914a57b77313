//! Plugins that protect services or distribute their requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Node, Response, Upstream, wait_for};

fn send(node: &Node, method: &str, headers: &[(&str, &str)], body: &str) -> Response {
    node.proxy.send(method, "/", headers, body.as_bytes())
}

/// Adds a plugin to the service.
fn protect(node: &Node, name: &str, config: Value) -> Value {
    let plugin = json!({"name": name, "config": config});
    node.admin.add("/services/s/plugins", plugin)
}

#[test]
fn only_valid_bodies_reach_the_upstream() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let schema =
        r#"{"type":"object","properties":{"query":{"type":"string"}},"required":["query"]}"#;
    protect(
        &node,
        "request-validator",
        json!({"version": "draft4", "body_schema": schema}),
    );
    let json = [("Content-Type", "application/json")];
    let rejected = send(&node, "POST", &json, r#"{"query":1}"#);
    let message = json!({"message": "request body doesn't conform to schema"});
    assert_eq!(rejected.expect(400), message);
    assert_eq!(upstream.count(), 0);
    let valid = r#"{"query":"hello"}"#;
    assert_eq!(send(&node, "POST", &json, valid).status, 200);
    assert_eq!(upstream.requests()[0].text(), valid);
}

#[test]
fn a_failing_service_gets_a_pause_and_a_trial() {
    let fails = Arc::new(AtomicBool::new(true));
    let has_failed = Arc::clone(&fails);
    let upstream = Upstream::respond(move |_| match has_failed.load(Ordering::Relaxed) {
        true => Response {
            status: 503,
            ..Response::ok("down")
        },
        false => Response::ok("up"),
    });
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"error_threshold": 3, "retry_after": 3, "half_open_requests": 2});
    let plugin = protect(&node, "circuit-breaker", config);
    wait_for("the circuit opens", || {
        node.proxy.get("/").header("Retry-After").is_some()
    });
    let count = upstream.count();
    assert_eq!(node.proxy.get("/").status, 503);
    assert_eq!(upstream.count(), count);
    let listed = node.admin.get("/circuit-breakers").expect(200);
    assert_eq!(listed["data"][0]["state"], "open");
    assert_eq!(listed["data"][0]["plugin"]["id"], plugin["id"]);
    let metrics = node.status.get("/metrics").text();
    let open = metrics
        .lines()
        .find(|line| line.starts_with("troop_circuit_breaker_state") && line.contains("\"open\""));
    let open = open.expect("the metric");
    assert!(
        open.contains("service=\"s\"") && open.ends_with(" 1"),
        "{open}"
    );
    fails.store(false, Ordering::Relaxed);
    wait_for("the service gets requests again", || {
        node.proxy.get("/").text() == "up"
    });
    wait_for("the circuit closes", || {
        node.proxy.get("/");
        let listed = node.admin.get("/circuit-breakers").expect(200);
        listed["data"][0]["state"] == "closed"
    });
}

#[test]
fn other_websites_cannot_use_a_session() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    protect(&node, "csrf", json!({"key": "a secret of this test"}));
    let page = node.proxy.get("/");
    let cookie = page.header("Set-Cookie").expect("a cookie");
    let cookie = cookie.split(';').next().expect("a value");
    let token = cookie.strip_prefix("csrf-token=").expect("the token");
    for (origin, header, status) in [
        ("https://evil.test", token, 403),
        ("null", token, 403),
        (&*format!("http://{}", node.proxy), token, 200),
        (&*format!("http://{}", node.proxy), "", 403),
    ] {
        let headers = [
            ("Origin", origin),
            ("Cookie", cookie),
            ("csrf-token", header),
        ];
        assert_eq!(send(&node, "POST", &headers, "").status, status, "{origin}");
    }
    assert_eq!(upstream.count(), 2);
}

/// The guide's release: two services with a route each, for the same path.
#[test]
fn two_services_share_the_requests_of_a_path() {
    let (stable, new) = (Upstream::start("stable"), Upstream::start("new"));
    let node = Node::start(&[]);
    for (name, upstream) in [("stable", &stable), ("new", &new)] {
        let service = json!({"name": name, "url": upstream.url()});
        node.admin.add("/services", service);
        let route = json!({"name": name, "paths": ["/message"]});
        node.admin.add(&format!("/services/{name}/routes"), route);
    }
    let config = json!({"start": 0.1, "duration": 3600, "steps": 10, "hash": "header",
        "hash_header": "X-Client", "canary_by_header_name": "X-New"});
    let plugin = json!({"name": "canary", "config": config});
    node.admin.add("/routes/new/plugins", plugin);
    for (value, expected) in [("always", "new"), ("never", "stable")] {
        let response = node.proxy.send("GET", "/message", &[("X-New", value)], b"");
        assert_eq!(response.text(), expected);
    }
    let mut clients = 0;
    for client in 0..200 {
        let client = client.to_string();
        let headers = [("X-Client", &*client)];
        let response = node.proxy.send("GET", "/message", &headers, b"");
        clients += usize::from(response.text() == "new");
    }
    assert!((5..45).contains(&clients), "{clients} of 200 clients");
}

#[test]
fn a_share_grows_from_when_it_is_configured() {
    let (old, new) = (Upstream::start("old"), Upstream::start("new"));
    let node = Node::with_route_to(&old, &[]);
    let growing = json!({"upstream_port": new.address.port(), "steps": 2});
    let mut plugin = json!({"name": "canary", "config": growing, "created_at": 1000});
    let created = node.admin.add("/plugins", plugin.clone());
    let path = format!("/plugins/{}", created["id"].as_str().expect("an ID"));
    // as `config sync` sends it
    plugin["created_at"] = Value::Null;
    plugin["tags"] = json!(["a"]);
    assert_eq!(
        node.admin.put(&path, plugin).expect(200)["created_at"],
        1000
    );
    assert_eq!(node.proxy.get("/").text(), "new");
    for percentage in [json!(5), Value::Null] {
        let patch = json!({"config": {"percentage": percentage}});
        node.admin.patch(&path, patch).expect(200);
    }
    assert_eq!(node.proxy.get("/").text(), "old");
}

#[test]
fn a_release_without_healthy_targets_gets_no_requests() {
    let (stable, new) = (Upstream::start("stable"), Upstream::start("new"));
    let node = Node::with_route_to(&stable, &[]);
    let checks = json!({"passive": {"unhealthy": {"http_failures": 1}}});
    let upstream = json!({"name": "new.test", "healthchecks": checks});
    node.admin.add("/upstreams", upstream);
    let target = new.url().replace("http://", "");
    node.admin
        .add("/upstreams/new.test/targets", json!({"target": target}));
    let config = json!({"percentage": 100, "upstream_host": "new.test", "upstream_fallback": true});
    protect(&node, "canary", config);
    assert_eq!(node.proxy.get("/").text(), "new");
    let target = format!("/upstreams/new.test/targets/{target}");
    for (state, expected) in [("unhealthy", "stable"), ("healthy", "new")] {
        let changed = node.admin.put(&format!("{target}/{state}"), Value::Null);
        assert_eq!(changed.status, 204);
        assert_eq!(node.proxy.get("/").text(), expected);
    }
}

#[test]
fn an_open_circuit_does_not_prevent_a_rollback() {
    let old = Upstream::start("old");
    let new = Upstream::respond(|_| Response {
        status: 500,
        ..Response::ok("new")
    });
    let node = Node::with_route_to(&old, &[]);
    let config = json!({"upstream_port": new.address.port(), "percentage": 100,
        "rollback_error_percentage": 50, "rollback_minimum_requests": 20});
    protect(&node, "canary", config);
    let config = json!({"error_threshold": 1, "retry_after": 3600});
    protect(&node, "circuit-breaker", config);
    wait_for("the circuit is open", || node.proxy.get("/").status == 503);
    wait_for("the rollback", || node.proxy.get("/").text() == "old");
}

#[test]
fn a_failing_release_is_rolled_back_until_an_operator_continues_it() {
    let old = Upstream::start("old");
    let new = Upstream::respond(|_| Response {
        status: 500,
        ..Response::ok("new")
    });
    let node = Node::with_route_to(&old, &[]);
    let port = new.url().rsplit(':').next().map(str::parse::<u16>);
    let port = port.expect("a port").expect("a number");
    let config = json!({"upstream_port": port, "percentage": 100,
        "rollback_error_percentage": 50, "rollback_minimum_requests": 3});
    let plugin = protect(&node, "canary", config);
    let id = plugin["id"].as_str().expect("an ID");
    let metric = format!("troop_canary_rolled_back{{plugin=\"{id}\"}}");
    for is_again in [false, true] {
        assert_eq!(node.metric(&metric), 0.0);
        for _ in 0..3 {
            assert_eq!(node.proxy.get("/").text(), "new");
        }
        assert_eq!(node.proxy.get("/").text(), "old");
        assert_eq!(node.metric(&metric), 1.0);
        let listed = node.admin.get("/canaries").expect(200);
        let expected = json!({"plugin": {"id": id}, "rolled_back": true, "requests": 3,
            "failures": 3});
        assert_eq!(listed["data"], json!([expected]));
        if !is_again {
            let path = format!("/canaries/{id}/rollback");
            assert_eq!(node.admin.delete(&path).status, 204);
        }
    }
    wait_for("an alert about the rollback", || {
        let alerts = node.admin.get("/alerts").expect(200);
        let mut alerts = alerts["data"].as_array().into_iter().flatten();
        alerts.any(|alert| alert["rule"] == "canary" && alert["entity"]["id"] == id)
    });
    assert_eq!(node.admin.delete("/canaries/x/rollback").status, 404);
    assert!(node.log().contains("canary rolled back"));
}

#[test]
#[ignore = "needs redis"]
fn nodes_share_advanced_limits_in_redis() {
    let upstream = Upstream::start("hello");
    for sync_rate in [json!(0), json!(0.05)] {
        let server = RedisServer::start();
        let redis = json!({"host": "127.0.0.1", "port": server.port});
        let nodes = [
            Node::with_route_to(&upstream, &[]),
            Node::with_route_to(&upstream, &[]),
        ];
        let year = 365 * 24 * 3600;
        for node in &nodes {
            let config = json!({"limit": [6], "window_size": [year], "strategy": "redis",
                "sync_rate": sync_rate, "namespace": "test", "redis": redis});
            node.add_plugin("rate-limiting-advanced", config);
        }
        for _ in 0..3 {
            assert_eq!(nodes[0].proxy.get("/").status, 200);
        }
        let keys = server.keys();
        let [key] = &keys[..] else { panic!("{keys:?}") };
        wait_for("the requests are counted in Redis", || {
            server.run::<u32>("GET", key) == 3
        });
        let response = nodes[1].proxy.get("/");
        assert_eq!(response.header("RateLimit-Remaining"), Some("2"));
        wait_for("both nodes reject requests", || {
            nodes.iter().all(|node| node.proxy.get("/").status == 429)
        });
    }
}

#[test]
#[ignore = "needs redis"]
fn nodes_share_cached_responses_in_redis() {
    let server = RedisServer::start();
    let upstream = Upstream::respond(|_| Response::ok("cached").with("Content-Type", "text/plain"));
    let redis = json!({"host": "127.0.0.1", "port": server.port});
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"strategy": "redis", "redis": redis});
    protect(&node, "proxy-cache", config);
    assert_eq!(node.proxy.get("/").header("X-Cache-Status"), Some("Miss"));
    // the other key is the generation
    wait_for("the response is in Redis", || server.keys().len() == 2);
    let node = node.restart();
    wait_for("the restarted node finds it", || {
        node.proxy.get("/").header("X-Cache-Status") == Some("Hit")
    });
    let hit = node.proxy.get("/");
    assert_eq!(hit.text(), "cached");
    let key = hit.header("X-Cache-Key").expect("a key").to_owned();
    let entry = node.admin.get(&format!("/proxy-cache/{key}")).expect(200);
    assert_eq!(entry["body"], "cached");
    for path in [format!("/proxy-cache/{key}"), "/proxy-cache".to_owned()] {
        assert_eq!(node.admin.delete(&path).status, 204);
        assert_eq!(node.proxy.get("/").header("X-Cache-Status"), Some("Miss"));
        wait_for("the new response is in Redis", || {
            node.proxy.get("/").header("X-Cache-Status") == Some("Hit")
        });
    }
    // a full Redis can be purged, and stores no new generation
    server.run::<()>("CONFIG", ("SET", "maxmemory", "1"));
    assert_eq!(node.admin.delete("/proxy-cache").status, 204);
    assert_eq!(node.proxy.get("/").header("X-Cache-Status"), Some("Miss"));
}

#[test]
fn likely_mistakes_in_configurations_are_rejected_with_a_hint() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let canary = |start: u64| json!({"upstream_port": 81, "start": start});
    let origins = json!({"allowed_origins": ["https://*.example.com"]});
    let schema = json!({"body_schema": r#"{"type":"object"}"#});
    for (name, config, hint) in [
        ("canary", canary(10), "for 10%, use 0.1"),
        ("canary", canary(1_800_000_000_000), "not milliseconds"),
        ("csrf", origins, "list each website"),
        ("request-validator", schema, "config.version=draft4"),
    ] {
        let plugin = json!({"name": name, "config": config}).to_string();
        let headers = [("Content-Type", "application/json")];
        let response = node
            .admin
            .send("POST", "/plugins", &headers, plugin.as_str());
        assert_eq!(response.status, 400, "{name}");
        assert!(response.text().contains(hint), "{}", response.text());
    }
}

#[test]
fn lua_variables_tell_the_time() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let code = "local v = ngx.var
        local times = v.msec .. ' ' .. v.time_iso8601 .. ' ' .. v.time_local
        return kong.response.exit(200, (times:gsub('%d', '0'):gsub('%u%l%l', 'Jan')))";
    node.add_plugin("pre-function", json!({"access": [code]}));
    assert_eq!(
        node.proxy.get("/").text(),
        "0000000000.000 0000-00-00T00:00:00+00:00 00/Jan/0000:00:00:00 +0000"
    );
}

#[test]
fn ignored_websocket_handshakes_do_not_open_a_circuit() {
    let (upstream, _connections) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[]);
    let service = json!({"read_timeout": 50, "retries": 0});
    node.admin.patch("/services/s", service).expect(200);
    protect(
        &node,
        "circuit-breaker",
        json!({"error_threshold": 1, "retry_after": 3600}),
    );
    let upgrade = [("Connection", "upgrade, close"), ("Upgrade", "websocket")];
    for _ in 0..30 {
        assert_eq!(node.proxy.send("GET", "/", &upgrade, "").status, 504);
    }
    wait_for("the circuit is open", || node.proxy.get("/").status == 503);
}

#[test]
fn a_single_node_keeps_the_counts_of_the_cluster_policy() {
    let advanced = json!({"limit": [3], "window_size": [31_536_000], "strategy": "cluster",
        "sync_rate": 0});
    for (plugin, config) in [
        ("rate-limiting", json!({"year": 3, "policy": "cluster"})),
        ("rate-limiting-advanced", advanced),
    ] {
        let upstream = Upstream::start("ok");
        let mut node = Node::with_route_to(&upstream, &[]);
        node.add_plugin(plugin, config);
        for statuses in [&[200, 200][..], &[], &[200, 429], &[429]] {
            for status in statuses {
                assert_eq!(node.proxy.get("/").status, *status, "{plugin}");
            }
            node.signal(nix::sys::signal::Signal::SIGTERM);
            node.exit_code();
            node = node.restart();
        }
    }
}

#[test]
fn a_canary_rollback_raises_an_alert_if_the_plugin_can_no_longer_be_configured() {
    let old = Upstream::start("old");
    let new = Upstream::respond(|_| Response {
        status: 500,
        ..Response::ok("new")
    });
    let node = Node::with_route_to(&old, &[]);
    let port = new.url().rsplit(':').next().map(str::parse::<u16>);
    let port = port.expect("a port").expect("a number");
    let config = json!({"upstream_port": port, "percentage": 100,
        "rollback_error_percentage": 50, "rollback_minimum_requests": 1});
    protect(&node, "canary", config);
    let node = node.restart_with(&[("plugins", "cors".to_owned())]);
    assert_eq!(node.proxy.get("/").text(), "new");
    wait_for("an alert about the rollback", || {
        let alerts = node.admin.get("/alerts").expect(200);
        let mut alerts = alerts["data"].as_array().into_iter().flatten();
        alerts.any(|alert| alert["rule"] == "canary")
    });
}
