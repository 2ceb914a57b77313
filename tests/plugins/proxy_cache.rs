//! proxy-cache between clients and an upstream.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::sync::{Mutex, mpsc};
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use support::{Node, Request, Response, Upstream, wait_for};

/// Starts a gateway with proxy-cache.
fn caching(upstream: &Upstream, config: Value) -> Node {
    let node = Node::with_route_to(upstream, &[]);
    add_cache(&node, config);
    node
}

/// Adds proxy-cache to the service. Returns the ID of the plugin.
fn add_cache(node: &Node, mut config: Value) -> String {
    config["strategy"] = "memory".into();
    let plugin = json!({"name": "proxy-cache", "config": config});
    let plugin = node.admin.add("/services/s/plugins", plugin);
    plugin["id"].as_str().expect("an ID").to_owned()
}

fn plain(text: impl Into<Vec<u8>>) -> Response {
    Response::ok(text).with("Content-Type", "text/plain")
}

fn cache_status(response: &Response) -> &str {
    response.header("X-Cache-Status").unwrap_or_default()
}

/// The headers that a hit has in common with the response that was cached.
fn cached_headers(response: &Response) -> Vec<String> {
    let own = [
        "X-Cache-Status",
        "X-Kong-Upstream-Latency",
        "X-Kong-Proxy-Latency",
        "X-Kong-Request-Id",
        "Age",
    ];
    let mut lines = Vec::new();
    for (name, value) in &response.headers {
        if !own.contains(&name.as_str()) {
            lines.push(format!("{name}: {value}"));
        }
    }
    lines.sort_unstable();
    lines
}

#[test]
fn hits_are_no_responses_of_the_gateway() {
    let upstream = Upstream::respond(|_| plain("hello"));
    let node = caching(&upstream, json!({}));
    let function = "return function(status) return status, 'changed' end";
    node.add_plugin("exit-transformer", json!({"functions": [function]}));
    for status in ["Miss", "Hit"] {
        let response = node.proxy.get("/");
        assert_eq!(cache_status(&response), status);
        assert_eq!(response.text(), "hello", "{status}");
    }
}

#[test]
fn a_hit_has_the_headers_and_the_body_of_the_upstream() {
    let upstream = Upstream::respond(|_| {
        plain("hello")
            .with("Date", "Sun, 06 Nov 1994 08:49:37 GMT")
            .with("Server", "theirs")
            .with("Via", "1.1 other")
            .with("X-Two", "a")
            .with("X-Two", "b")
    });
    let node = caching(&upstream, json!({}));
    let unix_seconds = || UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs();
    let started = unix_seconds();
    let (miss, hit) = (node.proxy.get("/a?b=1"), node.proxy.get("/a?b=1"));
    let seconds_begun = unix_seconds() - started;
    assert_eq!((cache_status(&miss), cache_status(&hit)), ("Miss", "Hit"));
    assert_eq!(upstream.count(), 1);
    assert_eq!((hit.status, hit.text().as_str()), (200, "hello"));
    let headers = cached_headers(&hit);
    assert_eq!(cached_headers(&miss), headers);
    for header in [
        "Content-Type: text/plain; charset=UTF-8",
        "Via: 1.1 other, 1.1 kong/3.10.0",
    ] {
        assert!(headers.contains(&header.to_owned()), "{headers:?}");
    }
    // The age is 0, unless a new second of the clock has begun between the requests.
    let age = hit.header("Age").expect("a header");
    let age: u64 = age.parse().expect("a number");
    assert!(age <= seconds_begun, "{age}");
    assert_eq!(hit.header("X-Kong-Upstream-Latency"), Some("0"));
    assert!(hit.header("X-Kong-Proxy-Latency").is_some());
    assert!(hit.header("X-Kong-Response-Latency").is_none());
    let id = "X-Kong-Request-Id";
    assert_ne!(hit.header(id), miss.header(id));
}

#[test]
fn a_client_that_has_the_cached_response_gets_304() {
    let upstream = Upstream::respond(|_| plain("hello").with("ETag", "\"e\""));
    let node = caching(&upstream, json!({}));
    node.proxy.get("/");
    let condition = [("If-None-Match", "W/\"e\"")];
    let response = node.proxy.send("GET", "/", &condition, "");
    assert_eq!((response.status, response.text()), (304, String::new()));
    assert_eq!(response.header("Content-Length"), None);
}

#[test]
fn responses_to_head_are_cached_on_their_own() {
    let upstream = Upstream::respond(|_| plain("hello"));
    let node = caching(&upstream, json!({}));
    node.proxy.get("/");
    for status in ["Miss", "Hit"] {
        let response = node.proxy.send("HEAD", "/", &[], "");
        assert_eq!(cache_status(&response), status);
        assert_eq!(response.header("Content-Length"), Some("5"));
    }
    assert_eq!(upstream.count(), 2);
}

#[test]
fn a_body_is_streamed_while_it_is_cached() {
    let (upstream, requests) = Upstream::manual();
    let node = caching(&upstream, json!({}));
    let mut client = node.proxy.connect();
    client.send(node.proxy.request("GET", "/", &[], b""));
    let mut request = requests.recv().expect("the request");
    request.send(
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Type: text/plain\r\n\r\n3\r\n\
         one\r\n",
    );
    client.read_until("3\r\none\r\n");
    request.send("3\r\ntwo\r\n0\r\n\r\n");
    assert_eq!(client.rest().0, b"3\r\ntwo\r\n0\r\n\r\n");
    let hit = node.proxy.get("/");
    assert_eq!((cache_status(&hit), hit.text().as_str()), ("Hit", "onetwo"));
    assert_eq!(hit.header("Content-Length"), Some("6"));
}

#[test]
fn incomplete_responses_are_not_cached() {
    let upstream = Upstream::serve(|request, connection| {
        if request.number == 1 {
            let head = "HTTP/1.1 200 OK\r\nContent-Length: 10\r\nContent-Type: text/plain\r\n\r\n";
            write!(connection, "{head}half")?;
            return Err(ErrorKind::BrokenPipe.into());
        }
        connection.write_all(&plain("whole").to_bytes("GET"))
    });
    let node = caching(&upstream, json!({}));
    assert!(node.proxy.try_get("/").is_none());
    assert_eq!(cache_status(&node.proxy.get("/")), "Miss");
    let hit = node.proxy.get("/");
    assert_eq!((cache_status(&hit), hit.text().as_str()), ("Hit", "whole"));
    assert_eq!(upstream.count(), 2);
}

fn requests_in_progress(node: &Node) -> usize {
    let status = node.admin.get("/status").expect(200);
    let count = status["server"]["connections_writing"].as_u64();
    count.expect("a number") as usize
}

#[test]
fn concurrent_requests_wait_for_one_response_of_the_upstream() {
    const CLIENTS: usize = 16;
    let (release, wait) = mpsc::channel::<()>();
    let wait = Mutex::new(wait);
    let upstream = Upstream::respond(move |_| {
        // The channel closes when all requests have arrived.
        let _ = wait.lock().expect("a channel").recv();
        plain("once")
    });
    let node = caching(&upstream, json!({}));
    let responses = std::thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(|| node.proxy.get("/")));
        wait_for("all requests are in progress", || {
            requests_in_progress(&node) >= CLIENTS
        });
        drop(release);
        clients.map(|client| client.join().expect("a client"))
    });
    let mut missed = 0;
    for response in &responses {
        assert_eq!((response.status, response.text().as_str()), (200, "once"));
        match cache_status(response) {
            "Miss" => missed += 1,
            status => assert_eq!(status, "Hit"),
        }
    }
    assert_eq!(missed, upstream.count());
    assert!(missed < CLIENTS, "no request waited");
    assert_eq!(node.metric("troop_cache_entries"), 1.0);
    let metrics = node.status.get("/metrics").text();
    assert!(
        metrics.contains("shared_dict=\"kong_db_cache\""),
        "{metrics}"
    );
    let in_vain = node.metric("troop_cache_waits_total{result=\"in vain\"}") as usize;
    let answered = node.metric("troop_cache_waits_total{result=\"answered\"}") as usize;
    assert!((1..CLIENTS).contains(&(in_vain + answered)), "{metrics}");
    assert!(in_vain < missed, "{metrics}");
}

#[test]
fn a_waiting_request_is_sent_to_the_upstream_if_the_first_client_disconnects() {
    let (stay, never) = mpsc::channel::<()>();
    let never = Mutex::new(never);
    let upstream = Upstream::respond(move |request| {
        if request.number == 1 {
            let _ = never.lock().expect("a channel").recv();
        }
        plain("late")
    });
    let node = caching(&upstream, json!({}));
    let mut first = node.proxy.connect();
    first.send(node.proxy.request("GET", "/", &[], b""));
    wait_for("the first request arrives", || upstream.count() == 1);
    let second = std::thread::scope(|scope| {
        let second = scope.spawn(|| node.proxy.get("/"));
        wait_for("the second request waits", || {
            upstream.count() > 1 || requests_in_progress(&node) >= 2
        });
        drop(first);
        second.join().expect("a client")
    });
    assert_eq!((second.status, second.text().as_str()), (200, "late"));
    assert_eq!(cache_status(&second), "Miss");
    drop(stay);
}

#[test]
fn other_plugins_apply_to_hits_too() {
    let upstream = Upstream::respond(|_| plain("hello").with("X-Gone", "1"));
    let node = caching(&upstream, json!({"content_type": ["text/plain"]}));
    let config = json!({"add": {"headers": ["X-Added: a"]}, "remove": {"headers": ["X-Gone"]}});
    node.add_plugin("response-transformer", config);
    node.add_plugin("rate-limiting", json!({"year": 10}));
    let config = json!({"echo_downstream": true, "generator": "uuid"});
    node.add_plugin("correlation-id", config);
    let mut ids = BTreeSet::new();
    for (status, remaining) in [("Miss", "9"), ("Hit", "8"), ("Hit", "7")] {
        let response = node.proxy.get("/");
        assert_eq!(cache_status(&response), status);
        assert_eq!(response.header_values("X-Added"), ["a"]);
        assert_eq!(response.header_values("X-Gone"), [""; 0]);
        assert_eq!(response.header_values("RateLimit-Remaining"), [remaining]);
        ids.insert(
            response
                .header("Kong-Request-ID")
                .expect("an ID")
                .to_owned(),
        );
    }
    assert_eq!(ids.len(), 3, "each response has its own ID");
    // A termination that doesn't reject runs after proxy-cache.
    node.add_plugin("request-termination", json!({"status_code": 202}));
    assert_eq!(cache_status(&node.proxy.get("/")), "Hit");
    let (other, post) = (node.proxy.get("/other"), node.proxy.post("/", json!(null)));
    for response in [other, post] {
        assert_eq!((response.status, cache_status(&response)), (202, "Bypass"));
    }
    assert_eq!(upstream.count(), 1);
}

#[test]
fn the_admin_api_shows_and_purges_responses() {
    let upstream = Upstream::respond(|_| plain("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let id = add_cache(&node, json!({}));
    let response = node.proxy.get("/");
    let key = response.header("X-Cache-Key").expect("a key");
    for path in [
        format!("/proxy-cache/{key}"),
        format!("/proxy-cache/{id}/caches/{key}"),
    ] {
        assert_eq!(cache_status(&node.proxy.get("/")), "Hit");
        let shown = node.admin.get(&path).expect(200);
        assert_eq!(shown["status"], 200);
        assert_eq!(
            (&shown["body"], &shown["body_len"]),
            (&json!("hello"), &json!(5))
        );
        assert_eq!(shown["headers"]["X-Cache-Key"], key);
        assert_eq!(shown["headers"]["Content-Type"], "text/plain");
        assert_eq!(node.admin.delete(&path).status, 204);
        assert_eq!(node.admin.get(&path).status, 404);
        assert_eq!(cache_status(&node.proxy.get("/")), "Miss");
    }
    assert_eq!(node.admin.delete("/proxy-cache").status, 204);
    assert_eq!(cache_status(&node.proxy.get("/")), "Miss");
}

#[test]
fn responses_stay_cached_when_the_configuration_changes() {
    let upstream = Upstream::respond(|_| plain("hello"));
    let node = Node::with_route_to(&upstream, &[]);
    let id = add_cache(&node, json!({}));
    node.proxy.get("/");
    let change = json!({"config": {"cache_ttl": 100}});
    node.admin
        .patch(&format!("/plugins/{id}"), change)
        .expect(200);
    assert_eq!(cache_status(&node.proxy.get("/")), "Hit");
}

/// The state of the cache's memory, in bytes.
fn memory(node: &Node) -> Value {
    let status = node.admin.get("/status?unit=b").expect(200);
    status["memory"]["lua_shared_dicts"]["kong_db_cache"].clone()
}

#[test]
fn expired_responses_are_removed_from_memory() {
    let upstream = Upstream::respond(|_| plain("hello"));
    let node = caching(&upstream, json!({"cache_ttl": 1}));
    assert_eq!(memory(&node)["allocated_slabs"], 0);
    node.proxy.get("/");
    wait_for("the response is cached", || {
        memory(&node)["allocated_slabs"] != 0
    });
    wait_for("the response is removed", || {
        memory(&node)["allocated_slabs"] == 0
    });
}

#[test]
fn mem_cache_size_limits_the_memory() {
    let upstream = Upstream::respond(|request| {
        let large = request.path.starts_with("/large");
        plain("x".repeat(if large { 5000 } else { 100 }))
    });
    let settings = [
        ("mem_cache_size", "64k"),
        ("nginx_http_lua_shared_dict", "mine 5m"),
    ];
    let node = Node::with_route_to(&upstream, &settings);
    add_cache(&node, json!({"memory": {"dictionary_name": "mine"}}));
    for (path, status) in [
        ("/small", "Miss"),
        ("/small", "Hit"),
        ("/large", "Bypass"),
        ("/large", "Bypass"),
    ] {
        assert_eq!(cache_status(&node.proxy.get(path)), status, "{path}");
    }
    for n in 0..300 {
        node.proxy.get(&format!("/small/{n}"));
    }
    let memory = memory(&node);
    assert_eq!(memory["capacity"], 64 << 10);
    let used = memory["allocated_slabs"].as_u64().expect("a number");
    assert!(used > 32 << 10 && used <= 64 << 10, "{used}");
    // The least recently used responses were removed.
    assert_eq!(cache_status(&node.proxy.get("/small/0")), "Miss");
}

/// Several clients get many cached responses, while the cache is purged again and again.
#[test]
fn clients_never_get_the_response_to_another_request() {
    let upstream = Upstream::respond(|request| plain(request.path.clone()));
    let node = caching(&upstream, json!({}));
    std::thread::scope(|scope| {
        let clients = [0, 1, 2, 3].map(|client| {
            let node = &node;
            scope.spawn(move || {
                let mut hits = 0;
                for n in 0..300 {
                    let path = format!("/{}?n={}", n % 7, (n + client) % 3);
                    let response = node.proxy.get(&path);
                    assert_eq!((response.status, response.text()), (200, path));
                    hits += usize::from(cache_status(&response) == "Hit");
                }
                hits
            })
        });
        for _ in 0..20 {
            assert_eq!(node.admin.delete("/proxy-cache").status, 204);
        }
        let hits = clients.map(|client| client.join().expect("a client"));
        let hits: usize = hits.iter().sum();
        assert!(hits > 300, "{hits}");
    });
}

/// Responds with the request, so that a response shows which headers changed it.
fn reflect(request: &Request) -> Response {
    plain(request.shown())
}

#[test]
fn clients_with_other_credentials_have_their_own_responses() {
    let node = caching(&Upstream::respond(reflect), json!({}));
    for user in ["alice", "bob"] {
        for status in ["Miss", "Hit"] {
            let response = node.proxy.send("GET", "/", &[("Authorization", user)], "");
            assert!(response.text().contains(user), "{}", response.text());
            assert_eq!(cache_status(&response), status, "{user}");
        }
    }
    assert!(!node.proxy.get("/").text().contains("Authorization"));
}

#[test]
fn hosts_have_their_own_responses() {
    let node = caching(&Upstream::respond(reflect), json!({}));
    let preserve = json!({"preserve_host": true});
    // By default, the upstream gets its own name, and the client's in X-Forwarded-Host.
    for header in ["X-Forwarded-Host", "Host"] {
        for (host, status) in [
            ("a.test", "Miss"),
            ("b.test", "Miss"),
            ("b.test", "Hit"),
            ("a.test", "Hit"),
        ] {
            let response = node.proxy.send("GET", "/", &[("Host", host)], "");
            assert_eq!(cache_status(&response), status, "{header} {host}");
            let line = format!("\n{header}: {host}\r\n");
            assert!(response.text().contains(&line), "{}", response.text());
        }
        node.admin.patch("/routes/r", preserve.clone()).expect(200);
    }
}

/// Web cache poisoning: a client changes the response that others get.
#[test]
fn headers_of_one_client_do_not_change_responses_for_others() {
    let upstream = Upstream::respond(reflect);
    let node = Node::with_route_to(&upstream, &[("trusted_ips", "127.0.0.1")]);
    add_cache(&node, json!({}));
    let names = [
        "X-Forwarded-Host",
        "X-Forwarded-Proto",
        "X-Forwarded-Port",
        "X-Forwarded-Prefix",
        "X-Forwarded-Server",
        "X-Forwarded-Scheme",
        "X-Original-URL",
        "X_Original_URL",
        "X-Rewrite-URL",
        "X-HTTP-Method-Override",
        "X-HTTP-Method",
        "X-Method-Override",
        "X-Host",
        "Front-End-Https",
        "Forwarded",
        "Origin",
        "Cookie",
        "X-Api-Key",
        "X-Tenant-ID",
        "X-Consumer-Username",
    ];
    for name in names {
        let path = format!("/{name}");
        let changed = node.proxy.send("GET", &path, &[(name, "evil.test")], "");
        assert!(changed.text().contains("evil.test"), "{name} is forwarded");
        let response = node.proxy.get(&path);
        assert!(!response.text().contains("evil.test"), "{name}");
        assert_eq!(cache_status(&node.proxy.get(&path)), "Hit", "{name}");
    }
}

#[test]
fn get_requests_with_a_body_are_not_cached() {
    let node = caching(&Upstream::respond(reflect), json!({}));
    for _ in 0..2 {
        let response = node.proxy.send("GET", "/", &[], "evil");
        assert_eq!(cache_status(&response), "Bypass");
    }
    let response = node.proxy.get("/");
    assert_eq!(cache_status(&response), "Miss");
    assert!(!response.text().contains("evil"));
    let response = node.proxy.send("GET", "/", &[], "mine");
    assert!(response.text().ends_with("mine"));
}

#[test]
fn post_requests_share_responses_only_if_their_bodies_are_equal() {
    let methods = json!({"request_method": ["GET", "HEAD", "POST"]});
    let node = caching(&Upstream::respond(reflect), methods);
    for body in ["one", "other"] {
        for status in ["Miss", "Hit"] {
            let response = node.proxy.send("POST", "/", &[], body);
            assert_eq!(cache_status(&response), status);
            assert!(response.text().ends_with(body), "{}", response.text());
        }
    }
}

#[test]
fn a_canary_release_has_its_own_responses() {
    let (old, new) = (
        Upstream::respond(|_| plain("old")),
        Upstream::respond(|_| plain("new")),
    );
    let node = caching(&old, json!({}));
    let port: u16 = new
        .url()
        .rsplit(':')
        .next()
        .expect("a port")
        .parse()
        .expect("a number");
    let config = json!({"upstream_port": port, "percentage": 0, "canary_by_header_name": "X-New"});
    node.add_plugin("canary", config);
    for status in ["Miss", "Hit"] {
        for (choice, version) in [("never", "old"), ("always", "new")] {
            let response = node.proxy.send("GET", "/", &[("X-New", choice)], "");
            let found = (cache_status(&response), response.text());
            assert_eq!(found, (status, version.to_owned()));
        }
    }
}

#[test]
fn two_caching_plugins_do_not_wait_for_each_other() {
    let node = caching(&Upstream::respond(|_| plain("hello")), json!({}));
    node.add_plugin("proxy-cache-advanced", json!({"strategy": "memory"}));
    assert_eq!(cache_status(&node.proxy.get("/")), "Miss");
    let waited = node.metric("troop_cache_waits_total{result=\"in vain\"}");
    assert_eq!(waited, 0.0);
    assert_eq!(cache_status(&node.proxy.get("/")), "Hit");
}

#[test]
fn vary_headers_can_be_headers_that_other_plugins_set() {
    let config = json!({"vary_headers": ["X-Clearance"]});
    let node = caching(&Upstream::respond(reflect), config);
    let config = json!({"add": {"headers": ["X-Clearance:$(headers.level)"]}});
    node.add_plugin("request-transformer", config);
    for level in ["secret", "public"] {
        for status in ["Miss", "Hit"] {
            let response = node.proxy.send("GET", "/", &[("Level", level)], "");
            assert_eq!(cache_status(&response), status, "{level}");
            assert!(response.text().contains(&format!("X-Clearance: {level}")));
        }
    }
}
