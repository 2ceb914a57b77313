//! Rate limits that are counted in Redis.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Node, Response, Upstream, avoid_end_of_minute, free_ports, wait_for};

/// Adds a limit for all requests. Returns the ID of the plugin. Limits are per year, so that no
/// window ends during a test.
fn limited(node: &Node, redis: Value, more: &[(&str, Value)]) -> String {
    let mut config = json!({"year": 5, "policy": "redis", "redis": redis});
    for (name, value) in more {
        config[*name] = value.clone();
    }
    let plugin = node.add_plugin("rate-limiting", config);
    plugin["id"].as_str().expect("an id").to_owned()
}

fn change(node: &Node, plugin: &str, config: Value) {
    node.admin
        .patch(&format!("/plugins/{plugin}"), json!({"config": config}))
        .expect(200);
}

fn at(server: &RedisServer) -> Value {
    json!({"host": "127.0.0.1", "port": server.port})
}

/// The status of a response, and the number of remaining requests.
fn limit(response: &Response) -> (u16, Option<&str>) {
    (response.status, response.header("RateLimit-Remaining"))
}

#[test]
#[ignore = "needs redis"]
fn nodes_share_a_limit() {
    let (server, upstream) = (RedisServer::start(), Upstream::start("hello"));
    let nodes = [
        Node::with_route_to(&upstream, &[]),
        Node::with_route_to(&upstream, &[]),
    ];
    let plugin = nodes.each_ref().map(|node| limited(node, at(&server), &[]));
    for (n, left) in ["4", "3", "2", "1", "0"].into_iter().enumerate() {
        assert_eq!(limit(&nodes[n % 2].proxy.get("/")), (200, Some(left)));
    }
    for node in &nodes {
        let rejected = node.proxy.get("/");
        assert_eq!(limit(&rejected), (429, Some("0")));
        assert!(rejected.header("Retry-After").is_some());
    }
    let keys = server.keys();
    let [key] = &keys[..] else { panic!("{keys:?}") };
    let (scope, address) = (uuid::Uuid::nil(), "127.0.0.1");
    assert!(key.starts_with(&format!("ratelimit:{scope}:{scope}:{address}:")));
    assert_eq!(
        server.run::<u32>("GET", key),
        7,
        "rejected requests are counted, too"
    );

    for (node, plugin) in nodes.iter().zip(&plugin) {
        node.admin.delete(&format!("/plugins/{plugin}"));
        assert_eq!(limit(&node.proxy.get("/")), (200, None));
    }
    wait_for("the nodes have closed their connections", || {
        server.run::<String>("CLIENT", "LIST").lines().count() == 1
    });
}

/// Checks that a request failed because Redis is not available.
fn assert_fails(response: &Response) {
    assert_eq!(
        (response.status, &response.json()["message"]),
        (500, &json!("An unexpected error occurred"))
    );
}

#[test]
#[ignore = "needs redis"]
fn without_redis_fault_tolerant_decides_whether_requests_are_allowed() {
    let (mut server, upstream) = (
        RedisServer::locked("a-good-secret"),
        Upstream::start("hello"),
    );
    let node = Node::with_route_to(&upstream, &[]);
    // With this timeout, a request that waited for a dead server would get no response in time.
    let long_timeout = 600_000;
    let redis = json!({"host": "127.0.0.1", "port": server.port, "password": "a-good-secret",
        "timeout": long_timeout});
    let plugin = limited(&node, redis, &[("year", json!(1000))]);
    assert_eq!(limit(&node.proxy.get("/")), (200, Some("999")));

    server.kill();
    for left in (980..1000).rev() {
        let left = left.to_string();
        assert_eq!(limit(&node.proxy.get("/")), (200, Some(&*left)));
    }
    change(&node, &plugin, json!({"fault_tolerant": false}));
    for _ in 0..20 {
        assert_fails(&node.proxy.get("/"));
    }
    wait_for("an alert about Redis, and the cause of failures", || {
        let alerts = node.admin.get("/alerts").expect(200);
        let mut alerts = alerts["data"].as_array().into_iter().flatten();
        let failed = node.admin.get("/requests?outcome=failed").expect(200);
        alerts.any(|alert| alert["rule"] == "redis")
            && failed["data"][0]["reason"] == "rate-limiting: the counters are unavailable"
    });

    // Redis has lost its data, and gets what the node has allowed alone. The first of these
    // requests may have been on its way when the server was killed.
    server.restart();
    wait_for("the requests of the outage are counted", || {
        matches!(counted(&server), Some(19 | 20))
    });
    let remaining = || {
        let response = node.proxy.get("/");
        let left = limit(&response)
            .1
            .and_then(|left| left.parse::<usize>().ok());
        left.filter(|_| response.status == 200)
    };
    wait_for("the limit applies again", || {
        remaining().is_some_and(|left| left < 981)
    });

    // If the server hangs, only the timeout can lead to a response.
    change(&node, &plugin, json!({"redis": {"timeout": 300}}));
    let mut left = None;
    wait_for("the node has connected with the new timeout", || {
        left = remaining();
        left.is_some()
    });
    server.signal(Signal::SIGSTOP);
    for tolerant in [false, true] {
        change(&node, &plugin, json!({"fault_tolerant": tolerant}));
        for _ in 0..5 {
            if tolerant {
                left = left.map(|left| left - 1);
                assert_eq!(remaining(), left);
            } else {
                assert_fails(&node.proxy.get("/"));
            }
        }
    }
    wait_for("the log names the timeout", || {
        node.log().contains(" 300 ms")
    });
    server.signal(Signal::SIGCONT);
    change(&node, &plugin, json!({"fault_tolerant": false}));
    wait_for("Redis counts again", || {
        left = remaining();
        left.is_some()
    });

    let redis = json!({"password": "a-wrong-secret", "timeout": long_timeout});
    change(
        &node,
        &plugin,
        json!({"redis": redis, "fault_tolerant": true}),
    );
    assert_eq!(remaining(), left.map(|left| left - 1));
    change(&node, &plugin, json!({"fault_tolerant": false}));
    assert_fails(&node.proxy.get("/"));
    change(
        &node,
        &plugin,
        json!({"redis": {"password": "a-good-secret"}}),
    );
    assert_eq!(node.proxy.get("/").status, 200);

    let log = node.log();
    assert!(
        log.contains("redis rejected the username or password"),
        "{log}"
    );
    let failures = [
        "cannot connect to redis",
        "redis connection lost",
        "redis command failed",
    ]
    .iter()
    .map(|message| log.matches(message).count())
    .sum::<usize>();
    assert!((1..10).contains(&failures), "one line for many requests");
    assert!(!log.contains("secret"), "{log}");
}

#[test]
#[ignore = "needs redis"]
fn a_restart_and_an_upgrade_without_redis_renew_no_quota_and_lose_no_cost() {
    let (mut server, upstream) = (RedisServer::start(), Upstream::start("hello"));
    let mut node = Node::with_route_to(&upstream, &[]);
    limited(&node, at(&server), &[]);
    assert_eq!(limit(&node.proxy.get("/")), (200, Some("4")));

    server.kill();
    wait_for("the node notices the outage", || {
        node.metric("troop_redis_connected") == 0.0
    });
    assert_eq!(limit(&node.proxy.get("/")), (200, Some("3")));
    assert!(node.run(&["stop"]).success);
    node = node.restart();
    assert_eq!(limit(&node.proxy.get("/")), (200, Some("2")));
    let upgrade = node.run(&["upgrade"]);
    assert!(upgrade.success, "{upgrade:?}");
    let statuses = [(); 3].map(|()| node.proxy.get("/").status);
    assert_eq!(statuses, [200, 200, 429]);

    // This server has lost the first request.
    server.restart();
    wait_for("Redis has the requests of the outage", || {
        counted(&server) == Some(4)
    });
}

#[test]
fn every_limit_holds_on_a_node_that_cannot_reach_redis() {
    let [closed] = free_ports();
    let redis = json!({"host": "127.0.0.1", "port": closed.port()});
    let upstream = Upstream::start("hello");
    let plain = json!({"policy": "redis", "redis": redis, "year": 3});
    let by_cost = json!({"policy": "redis", "redis": redis, "header_name": "x-cost",
        "limits": {"calls": {"year": 3}}});
    let advanced = json!({"strategy": "redis", "redis": redis, "sync_rate": 0, "limit": [3],
        "window_size": [31_536_000]});

    for (name, config) in [
        ("rate-limiting", plain),
        ("response-ratelimiting", by_cost),
        ("rate-limiting-advanced", advanced),
    ] {
        let node = Node::with_route_to(&upstream, &[]);
        let cost = "kong.response.set_header('x-cost', 'calls=1')";
        node.add_plugin("pre-function", json!({"header_filter": [cost]}));
        node.add_plugin(name, config);

        let statuses = [(); 5].map(|()| node.proxy.get("/").status);
        assert_eq!(statuses, [200, 200, 200, 429, 429], "{name}");
    }
}

#[test]
#[ignore = "needs redis"]
fn a_missing_secret_rejects_requests_and_names_the_variable() {
    let (server, upstream) = (RedisServer::start(), Upstream::start("hello"));
    let node = Node::with_route_to(&upstream, &[("log_level", "info")]);
    let mut redis = at(&server);
    redis["password"] = json!("{vault://env/redis-pwd}");
    let config = json!({"year": 5, "policy": "redis", "redis": redis});
    let plugin = json!({"name": "rate-limiting", "config": config});
    let plugin = node.admin.add("/routes/r/plugins", plugin);
    let plugin = plugin["id"].as_str().expect("an id");
    let response = node.proxy.get("/");
    assert_eq!(response.status, 503);
    let request_id = response.header("X-Kong-Request-Id").expect("an ID");
    wait_for("the log names the request", || {
        node.log().contains(request_id)
    });
    assert!(
        node.log()
            .contains("the environment variable REDIS_PWD is not set"),
        "{}",
        node.log()
    );
    change(&node, plugin, json!({"redis": {"password": null}}));
    assert_eq!(limit(&node.proxy.get("/")), (200, Some("4")));
}

#[test]
#[ignore = "needs redis"]
fn tls_to_redis_is_verified_with_the_trusted_certificates() {
    let (server, upstream) = (RedisServer::tls(), Upstream::start("hello"));
    let authority = server
        .authority
        .as_ref()
        .expect("an authority")
        .display()
        .to_string();
    let redis = json!({"host": "127.0.0.1", "port": server.port, "ssl": true,
        "server_name": "redis.test"});
    let trusting = Node::with_route_to(&upstream, &[("lua_ssl_trusted_certificate", &authority)]);
    let plugin = limited(
        &trusting,
        redis.clone(),
        &[("fault_tolerant", json!(false))],
    );
    assert_eq!(limit(&trusting.proxy.get("/")), (200, Some("4")));
    change(
        &trusting,
        &plugin,
        json!({"redis": {"server_name": "other.test"}}),
    );
    assert_eq!(trusting.proxy.get("/").status, 500);
    let other = Node::with_route_to(&upstream, &[]);
    let plugin = limited(&other, redis, &[("fault_tolerant", json!(false))]);
    assert_eq!(other.proxy.get("/").status, 500);
    change(&other, &plugin, json!({"redis": {"ssl_verify": false}}));
    assert_eq!(limit(&other.proxy.get("/")), (200, Some("3")));
}

/// The number of requests in the only counter.
fn counted(server: &RedisServer) -> Option<usize> {
    let keys = server.keys();
    keys.first().map(|key| server.run("GET", key))
}

#[test]
#[ignore = "needs redis"]
fn counters_are_synced_every_sync_rate_and_when_a_node_stops() {
    let (server, upstream) = (RedisServer::start(), Upstream::start("hello"));
    let mut nodes = [
        Node::with_route_to(&upstream, &[]),
        Node::with_route_to(&upstream, &[]),
    ];
    for node in &nodes {
        limited(
            node,
            at(&server),
            &[("year", json!(100)), ("sync_rate", json!(0.2))],
        );
    }
    for n in 0..20 {
        assert_eq!(nodes[n % 2].proxy.get("/").status, 200);
    }
    wait_for("all requests are counted", || counted(&server) == Some(20));
    let mut sent = 20;
    wait_for("the node knows the requests of the other one", || {
        sent += 1;
        limit(&nodes[0].proxy.get("/")) == (200, Some(&(100 - sent).to_string()))
    });
    wait_for("all requests are counted", || {
        counted(&server) == Some(sent)
    });

    let plugin = nodes[0].admin.get("/plugins").expect(200)["data"][0]["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    change(&nodes[0], &plugin, json!({"sync_rate": 1000}));
    for _ in 0..5 {
        assert_eq!(nodes[0].proxy.get("/").status, 200);
    }
    assert_eq!(
        counted(&server),
        Some(sent + 1),
        "the first request is counted immediately"
    );
    nodes[0].signal(Signal::SIGTERM);
    assert_eq!(nodes[0].exit_code(), Some(0));
    assert_eq!(counted(&server), Some(sent + 5));
}

fn remaining_videos(response: &Response) -> Option<&str> {
    response.header("X-RateLimit-Remaining-video-year")
}

/// Waits until the counter for `video` has this value.
fn until_videos_are_counted(server: &RedisServer, count: usize) {
    wait_for("the costs are counted", || {
        let keys = server.keys();
        let key = keys.iter().find(|key| key.ends_with(":video:year"));
        key.is_some_and(|key| server.run::<usize>("GET", key) == count)
    });
}

#[test]
#[ignore = "needs redis"]
fn nodes_share_the_costs_that_upstreams_report() {
    let (mut server, upstream) = (
        RedisServer::start(),
        Upstream::respond(|_| Response::ok("hello").with("X-Kong-Limit", "video=2, sms=1")),
    );
    let nodes = [
        Node::with_route_to(&upstream, &[]),
        Node::with_route_to(&upstream, &[]),
    ];
    let config = json!({"policy": "redis", "redis": at(&server),
        "limits": {"video": {"year": 5}, "sms": {"year": 9, "minute": 9}}});
    for node in &nodes {
        node.add_plugin("response-ratelimiting", config.clone());
    }
    // A new minute would add keys.
    avoid_end_of_minute();
    for (n, remaining) in ["3", "1", "0"].into_iter().enumerate() {
        let response = nodes[n % 2].proxy.get("/");
        assert_eq!(
            (response.status, remaining_videos(&response)),
            (200, Some(remaining))
        );
        assert!(response.header("X-Kong-Limit").is_none());
        until_videos_are_counted(&server, 2 * (n + 1));
    }
    for node in &nodes {
        assert_eq!(node.proxy.get("/").status, 429);
    }
    let keys = server.keys();
    assert_eq!(
        keys.iter().filter(|key| !key.ends_with(":second")).count(),
        10,
        "{keys:?}"
    );
    for key in &keys {
        assert!(key.starts_with("response-ratelimit:"), "{key}");
        // The key of a second may be about to expire (0), or gone (-2). -1 means that it stays.
        let ttl = server.run::<i64>("TTL", key);
        let is_ending = key.ends_with(":second") && matches!(ttl, 0 | -2);
        assert!(ttl > 0 || is_ending, "{key}: {ttl}");
    }

    // Without Redis, what was used stays used.
    server.kill();
    let response = nodes[0].proxy.get("/");
    assert_eq!(
        (response.status, remaining_videos(&response)),
        (429, Some("0"))
    );
    assert!(response.header("X-Kong-Limit").is_none());
}

/// The counter of the only client.
fn count(server: &RedisServer) -> u32 {
    let keys = server.keys();
    keys.first().map_or(0, |key| server.run("GET", key))
}

#[test]
#[ignore = "needs redis"]
fn limits_apply_again_after_a_failover() {
    let (mut master, upstream) = (RedisServer::locked("pw"), Upstream::start("hello"));
    let replica = master.replica();
    wait_for("the replica is connected", || {
        let info: String = replica.run("INFO", "replication");
        info.contains("master_link_status:up")
    });
    let sentinel = master.sentinel();
    let redis = json!({
        "password": "pw", "sentinel_master": "main", "sentinel_role": "master",
        "sentinel_password": "sentinel", "timeout": 1000,
        "sentinel_nodes": [{"host": "127.0.0.1", "port": sentinel.port}],
    });
    let node = Node::with_route_to(&upstream, &[]);
    let year = 365 * 24 * 3600;
    let config = json!({"limit": [1000], "window_size": [year], "strategy": "redis",
        "sync_rate": 0, "redis": redis});
    node.add_plugin("rate-limiting-advanced", config);
    assert_eq!(limit(&node.proxy.get("/")), (200, Some("999")));
    assert_eq!(node.metric("troop_redis_connected{redis=\"main\"}"), 1.0);
    wait_for("the Sentinel knows the replica", || {
        let replicas: Vec<redis::Value> = sentinel.run("SENTINEL", ("REPLICAS", "main"));
        replicas.len() == 1 && count(&replica) == 1
    });
    master.kill();
    wait_for("the node has found the new master", || {
        assert_eq!(node.proxy.get("/").status, 200);
        node.log().matches("connected to a redis master").count() == 2
    });
    wait_for("the new master counts requests", || {
        assert_eq!(node.proxy.get("/").status, 200);
        count(&replica) > 1
    });
    assert_eq!(node.metric("troop_redis_connected{redis=\"main\"}"), 1.0);
}

#[test]
#[ignore = "needs redis"]
fn a_redis_cluster_shares_cached_responses() {
    let servers = RedisServer::cluster();
    let upstream = Upstream::respond(|request| {
        Response::ok(&*request.path).with("Content-Type", "text/plain")
    });
    let node = Node::with_route_to(&upstream, &[]);
    let nodes = servers
        .each_ref()
        .map(|server| json!({"ip": "127.0.0.1", "port": server.port}));
    let config = json!({"strategy": "redis", "redis": {"cluster_nodes": nodes}});
    let plugin = node.add_plugin("proxy-cache-advanced", config);
    let paths: Vec<String> = (0..100).map(|n| format!("/{n}")).collect();
    for path in &paths {
        wait_for("the response is cached", || {
            let response = node.proxy.get(path);
            assert_eq!(response.text(), *path);
            response.header("X-Cache-Status") == Some("Hit")
        });
    }

    // A node serves a response while it is still writing it. One more key holds the generation.
    let counts = || servers.each_ref().map(|server| server.keys().len());
    wait_for("Redis has all responses", || {
        counts().iter().sum::<usize>() == paths.len() + 1
    });
    assert!(!counts().contains(&0), "{:?}", counts());

    let hit = node.proxy.get("/0");
    let key = hit.header("X-Cache-Key").expect("a key");
    let id = plugin["id"].as_str().expect("an ID");
    let of_plugin = format!("/proxy-cache-advanced/{id}/caches/{key}");
    assert_eq!(node.admin.get(&of_plugin).expect(200)["body"], "/0");
    assert_eq!(node.admin.delete("/proxy-cache-advanced").status, 204);
    assert_eq!(node.admin.get(&of_plugin).status, 404);
    let response = node.proxy.get("/0");
    assert_eq!(response.header("X-Cache-Status"), Some("Miss"));
}
