//! Requests that find no fresh response in proxy-cache: who fetches it, who waits, and who gets a
//! stale one. Each test plays the upstream itself, so that it controls the order of events.

use std::io::Write;
use std::sync::mpsc::Receiver;

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Connection, Node, PATIENCE, Response, Upstream, wait_for};

/// These responses are stale from the start, so no test has to wait for that.
const WHILE_REVALIDATING: &str = "max-age=0, stale-while-revalidate=600";
const IF_ERROR: &str = "max-age=0, stale-if-error=600";

/// A node with a cache, and its upstream.
struct CachingNode {
    node: Node,
    upstream: Upstream,
    fetches: Receiver<Connection>,
}

impl CachingNode {
    /// By default, `lock_timeout` is longer than a test waits for anything.
    fn start(options: Value) -> Self {
        let mut config = json!({
            "strategy": "memory",
            "cache_control": true,
            "serve_stale": true,
            "lock_timeout": 60_000,
        });
        for (name, value) in options.as_object().expect("options") {
            config[name] = value.clone();
        }

        let cache = Self::without_plugin();
        cache.node.add_plugin("proxy-cache", config);
        cache
    }

    fn without_plugin() -> Self {
        let (upstream, fetches) = Upstream::manual();
        let node = Node::with_route_to(&upstream, &[("mem_cache_size", "512m")]);
        node.admin
            .patch("/services/s", json!({"retries": 0}))
            .expect(200);
        Self {
            node,
            upstream,
            fetches,
        }
    }

    /// Sends a request, and doesn't read its response yet.
    fn send(&self, headers: &[(&str, &str)]) -> Connection {
        let mut client = self.node.proxy.connect();
        client.send(self.node.proxy.request("GET", "/", headers, b""));
        client
    }

    /// The upstream's side of the next request that reaches it.
    #[track_caller]
    fn next_fetch(&self) -> Connection {
        self.fetches.recv_timeout(PATIENCE).expect("a request")
    }

    /// Sends a request that reaches the upstream. Returns the client's and the upstream's side.
    #[track_caller]
    fn start_fetch(&self, headers: &[(&str, &str)]) -> (Connection, Connection) {
        (self.send(headers), self.next_fetch())
    }

    /// Sends a request to which the upstream has this response. Returns what the client gets.
    #[track_caller]
    fn fetch(&self, response: Response) -> Response {
        let (mut client, fetch) = self.start_fetch(&[]);
        respond(fetch, response);
        client.response()
    }

    fn waits(&self) -> usize {
        let counts = ["answered", "in vain"].map(|result| {
            self.node
                .metric(&format!("troop_cache_waits_total{{result=\"{result}\"}}"))
        });
        counts.iter().sum::<f64>() as usize
    }

    /// Sends requests, and returns when all of them wait for another one.
    fn waiters(&self, count: usize, headers: &[(&str, &str)]) -> Vec<Connection> {
        let expected = self.waits() + count;
        let clients = (0..count).map(|_| self.send(headers)).collect();
        wait_for("the requests wait", || self.waits() == expected);
        clients
    }

    /// Checks that the requests of these clients are all at the upstream at the same time.
    fn expect_parallel_fetches(&self, clients: Vec<Connection>) {
        let fetches: Vec<_> = clients.iter().map(|_| self.next_fetch()).collect();
        for fetch in fetches {
            respond(fetch, text("own", "private"));
        }
        expect_bodies(clients, "own");
    }

    fn add_deadline(&self, config: Value) {
        let plugin = json!({"name": "request-deadline", "config": config});
        self.node.admin.add("/routes/r/plugins", plugin);
    }

    fn wait_for_deletion(&self) {
        wait_for("the stale response is deleted", || {
            let mut client = self.send(&[("Cache-Control", "only-if-cached")]);
            client.response().status == 504
        });
    }

    fn wait_for_hit(&self, body: &str) {
        wait_for("the new response is cached", || {
            summary(&self.node.proxy.get("/")) == format!("200 Hit {body}")
        });
    }
}

fn text(body: &str, cache_control: &str) -> Response {
    Response::ok(body)
        .with("Content-Type", "text/plain")
        .with("Cache-Control", cache_control)
}

fn fresh(body: &str) -> Response {
    text(body, "max-age=600")
}

fn status(status: u16) -> Response {
    Response {
        status,
        ..Response::default()
    }
}

fn respond(mut fetch: Connection, response: Response) {
    fetch.send(response.with("Connection", "close").to_bytes("GET"));
}

/// The status, the cache status and the body.
fn summary(response: &Response) -> String {
    let cache_status = response.header_values("X-Cache-Status").join(",");
    format!("{} {cache_status} {}", response.status, response.text())
}

#[track_caller]
fn expect_bodies(clients: Vec<Connection>, body: &str) {
    for mut client in clients {
        let response = client.response();
        assert_eq!((response.status, response.text().as_str()), (200, body));
    }
}

#[test]
fn five_hundred_requests_for_an_expired_response_make_one_fetch() {
    let cache = CachingNode::start(json!({"serve_stale": null}));
    cache.fetch(text("old", "max-age=1"));
    wait_for("the response expires", || {
        cache
            .node
            .metric("troop_cache_removed_total{reason=\"expired\"}")
            == 1.0
    });

    let clients = (0..500).map(|_| cache.send(&[])).collect();
    wait_for("all but one request wait", || cache.waits() == 499);
    respond(cache.next_fetch(), fresh("new"));
    expect_bodies(clients, "new");
    assert_eq!(cache.upstream.count(), 2);
}

#[test]
fn one_waiter_takes_over_if_the_fetching_client_disconnects() {
    let cache = CachingNode::start(json!({}));
    let (client, _fetch) = cache.start_fetch(&[]);
    let waiters = cache.waiters(10, &[]);

    drop(client);
    respond(cache.next_fetch(), fresh("new"));
    expect_bodies(waiters, "new");
    assert_eq!(cache.upstream.count(), 2);
}

#[test]
fn waiters_that_disconnect_stop_waiting() {
    let cache = CachingNode::start(json!({}));
    let in_progress = || {
        let status = cache.node.admin.get("/status").expect(200);
        status["server"]["connections_writing"]
            .as_u64()
            .expect("a number")
    };
    let _fetch = cache.start_fetch(&[]);
    let before = in_progress();

    drop(cache.waiters(10, &[]));
    wait_for("their requests end", || in_progress() <= before);
    assert_eq!(cache.upstream.count(), 1);
}

#[test]
fn one_waiter_takes_over_if_the_fetching_client_does_not_read() {
    let cache = CachingNode::start(json!({"lock_timeout": 8000}));
    let (_client, mut fetch) = cache.start_fetch(&[]);
    let waiters = cache.waiters(10, &[]);

    // The body is larger than the buffers of the client's connection.
    let large = fresh(&"x".repeat(24 << 20)).with("Connection", "close");
    std::thread::spawn(move || fetch.write_all(&large.to_bytes("GET")));
    respond(cache.next_fetch(), fresh("new"));
    expect_bodies(waiters, "new");
    assert_eq!(cache.upstream.count(), 2);
}

#[test]
fn a_hanging_fetch_holds_up_nobody_beyond_lock_timeout() {
    let cache = CachingNode::start(json!({"lock_timeout": 200}));
    let _hanging = cache.start_fetch(&[]);
    cache.expect_parallel_fetches((0..10).map(|_| cache.send(&[])).collect());

    assert_eq!(summary(&cache.fetch(fresh("new"))), "200 Miss new");
    assert_eq!(summary(&cache.node.proxy.get("/")), "200 Hit new");
}

#[test]
fn headers_of_an_uncacheable_response_release_all_waiters() {
    let cache = CachingNode::start(json!({"content_type": ["text/*"]}));
    let stream = Response::ok("data")
        .with("Content-Type", "text/event-stream")
        .with("Cache-Control", "max-age=600");
    for (case, response, length) in [
        ("private", text("secret", "private, max-age=600"), "100"),
        ("cookie", fresh("secret").with("Set-Cookie", "a=b"), "100"),
        ("vary", fresh("secret").with("Vary", "*"), "100"),
        ("stream", stream, "100"),
        ("large", fresh("large"), "1000000000"),
        ("error", status(500), "100"),
    ] {
        let headers = [("Host", case)];
        let (_client, mut fetch) = cache.start_fetch(&headers);
        let mut clients = cache.waiters(5, &headers);

        // The body never ends.
        fetch.send(response.with("Content-Length", length).to_bytes("GET"));
        cache.expect_parallel_fetches(clients);

        let waits = cache.waits();
        clients = (0..5).map(|_| cache.send(&headers)).collect();
        cache.expect_parallel_fetches(clients);
        assert_eq!(cache.waits(), waits, "{case}: later requests don't wait");
    }
}

#[test]
fn each_variant_is_fetched_once() {
    let cache = CachingNode::start(json!({}));
    let (_client, fetch) = cache.start_fetch(&[("Language", "de")]);
    let german = cache.waiters(5, &[("Language", "de")]);
    let english = cache.waiters(5, &[("Language", "en")]);

    respond(fetch, fresh("de").with("Vary", "Language"));
    expect_bodies(german, "de");
    respond(cache.next_fetch(), fresh("en").with("Vary", "Language"));
    expect_bodies(english, "en");
    assert_eq!(cache.upstream.count(), 2);
}

#[test]
fn one_clients_headers_do_not_make_all_others_fetch() {
    let cache = CachingNode::start(json!({}));
    for (host, header, response) in [
        ("range", ("Range", "bytes=0-0"), status(206)),
        ("condition", ("If-None-Match", "\"a\""), status(304)),
        (
            "no-store",
            ("Cache-Control", "no-store"),
            text("", "no-store"),
        ),
    ] {
        let (mut client, fetch) = cache.start_fetch(&[("Host", host), header]);
        respond(fetch, response);
        client.response();

        // More requests of that kind neither wait, nor are they waited for.
        let _same_kind = [(); 2].map(|()| cache.start_fetch(&[("Host", host), header]));
        let (_client, fetch) = cache.start_fetch(&[("Host", host)]);
        let waiters = cache.waiters(5, &[("Host", host)]);
        respond(fetch, fresh("whole"));
        expect_bodies(waiters, "whole");
    }
}

#[test]
fn an_error_for_a_client_that_turns_down_a_fresh_response_does_not_end_waiting() {
    let cache = CachingNode::start(json!({}));
    cache.fetch(fresh("old"));
    let demanding = [("Cache-Control", "min-fresh=999999")];
    let (mut client, fetch) = cache.start_fetch(&demanding);
    respond(fetch, status(400));
    assert_eq!(client.response().status, 400);

    cache.node.admin.delete("/proxy-cache").expect(204);
    let (_client, fetch) = cache.start_fetch(&[]);
    let waiters = cache.waiters(5, &[]);
    respond(fetch, fresh("new"));
    expect_bodies(waiters, "new");
}

#[test]
fn waiters_do_not_get_a_response_from_before_a_purge() {
    let cache = CachingNode::start(json!({}));
    let (_client, fetch) = cache.start_fetch(&[]);
    let waiters = cache.waiters(10, &[]);
    cache.node.admin.delete("/proxy-cache").expect(204);

    respond(fetch, fresh("old"));
    respond(cache.next_fetch(), fresh("new"));
    expect_bodies(waiters, "new");
    assert_eq!(cache.upstream.count(), 2);
}

#[test]
fn a_stale_response_is_revalidated_once_after_its_client_has_left() {
    let cache = CachingNode::start(json!({}));
    cache.fetch(text("old", WHILE_REVALIDATING).with("ETag", "\"a\""));

    let condition = [("If-None-Match", "\"a\""), ("Range", "bytes=0-0")];
    assert_eq!(summary(&cache.send(&condition).response()), "304 Stale ");
    let fetch = cache.next_fetch();
    for _ in 0..5 {
        assert_eq!(summary(&cache.node.proxy.get("/")), "200 Stale old");
    }
    let served = cache
        .node
        .metric("troop_cache_stale_total{reason=\"revalidating\"}");
    assert_eq!(served, 6.0);

    // A body of this size arrives in several chunks.
    let new = "new".repeat(100_000);
    respond(fetch, fresh(&new));
    cache.wait_for_hit(&new);
    let requests = cache.upstream.requests();
    assert_eq!(requests.len(), 2);
    assert_eq!(
        condition.map(|(name, _)| requests[1].header(name)),
        [None; 2]
    );
}

#[test]
fn a_revalidation_is_transformed_once_and_is_not_counted() {
    let cache = CachingNode::start(json!({}));
    let node = &cache.node;
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin
        .add("/consumers/anna/key-auth", json!({"key": "secret"}));
    node.add_plugin("key-auth", json!({"hide_credentials": true}));
    node.add_plugin("rate-limiting", json!({"year": 10}));
    node.add_plugin(
        "request-transformer",
        json!({"append": {"headers": ["X-Step:1"]}}),
    );
    node.add_plugin(
        "response-transformer",
        json!({"remove": {"headers": ["Set-Cookie"]}}),
    );

    let key = ("apikey", "secret");
    let (mut client, fetch) = cache.start_fetch(&[key]);
    respond(fetch, text("old", WHILE_REVALIDATING));
    client.response();
    let stale = cache.send(&[key]).response();
    assert_eq!(summary(&stale), "200 Stale old");
    assert_eq!(stale.header("RateLimit-Remaining"), Some("8"));

    // This client wants a fresh response, so it waits for the revalidation.
    let mut waiters = cache.waiters(1, &[key, ("Cache-Control", "min-fresh=1")]);
    respond(cache.next_fetch(), fresh("new").with("Set-Cookie", "a=b"));
    let hit = waiters[0].response();
    assert_eq!(summary(&hit), "200 Hit new");
    assert_eq!(hit.header("RateLimit-Remaining"), Some("7"));

    let revalidation = &cache.upstream.requests()[1];
    assert_eq!(revalidation.header_values("X-Step"), ["1"]);
    assert_eq!(revalidation.header("X-Consumer-Username"), Some("anna"));
    assert_eq!(revalidation.header("apikey"), None);
}

#[test]
fn a_route_with_a_deadline_revalidates_in_the_background() {
    let cache = CachingNode::start(json!({}));
    cache.add_deadline(json!({"request_timeout": 600_000}));
    cache.fetch(text("old", WHILE_REVALIDATING));

    assert_eq!(summary(&cache.node.proxy.get("/")), "200 Stale old");
    respond(cache.next_fetch(), fresh("new"));
    cache.wait_for_hit("new");
}

#[test]
fn a_revalidation_ends_at_its_deadline_and_stores_no_partial_response() {
    let whole = fresh("partial").to_bytes("GET");
    for (timeout, sent) in [("request_timeout", 0), ("attempt_timeout", whole.len() - 1)] {
        let cache = CachingNode::start(json!({}));
        cache.fetch(text("old", WHILE_REVALIDATING));
        cache.add_deadline(json!({timeout: 3_000}));

        assert_eq!(summary(&cache.node.proxy.get("/")), "200 Stale old");
        let mut hanging = cache.next_fetch();
        hanging.send(&whole[..sent]);

        // This fails unless the gateway closes the connection.
        let socket = hanging.stream();
        socket.set_read_timeout(Some(PATIENCE)).expect("a socket");
        hanging.rest();

        wait_for("the next revalidation starts", || {
            assert_eq!(summary(&cache.node.proxy.get("/")), "200 Stale old");
            cache.fetches.try_recv().is_ok()
        });
    }
}

#[test]
fn with_lua_code_one_client_revalidates_for_the_others() {
    let cache = CachingNode::start(json!({}));
    let functions = json!({
        "access": ["kong.ctx.shared.note = 'kept'"],
        "header_filter": ["kong.response.set_header('X-Note', kong.ctx.shared.note)"],
    });
    cache.node.add_plugin("pre-function", functions);
    cache.fetch(text("old", WHILE_REVALIDATING));

    let (mut client, fetch) = cache.start_fetch(&[]);
    assert_eq!(summary(&cache.node.proxy.get("/")), "200 Stale old");
    respond(fetch, fresh("new"));
    assert_eq!(summary(&client.response()), "200 Refresh new");
}

#[test]
fn a_failed_revalidation_is_repeated_and_a_private_one_ends_stale_responses() {
    let cache = CachingNode::start(json!({}));
    cache.fetch(text("old", WHILE_REVALIDATING));

    for response in [status(503), status(400), text("secret", "private")] {
        let mut fetch = None;
        wait_for("a revalidation starts", || {
            assert_eq!(summary(&cache.node.proxy.get("/")), "200 Stale old");
            fetch = cache.fetches.try_recv().ok();
            fetch.is_some()
        });
        respond(fetch.expect("a revalidation"), response);
    }
    cache.wait_for_deletion();
}

#[test]
fn a_client_that_the_upstream_rejects_loses_its_stale_response() {
    let cache = CachingNode::start(json!({}));
    for code in [401, 403] {
        cache.fetch(text("old", WHILE_REVALIDATING));
        cache.fetch(status(code));
        cache.wait_for_deletion();
    }
}

#[test]
fn a_stale_response_does_not_hide_a_later_plugins_response() {
    for (directives, code) in [
        (WHILE_REVALIDATING, 403),
        (WHILE_REVALIDATING, 202),
        (IF_ERROR, 503),
    ] {
        let cache = CachingNode::start(json!({}));
        cache.fetch(text("old", directives));
        cache
            .node
            .add_plugin("request-termination", json!({"status_code": code}));
        wait_for("the plugin responds", || {
            cache.node.proxy.get("/").status == code
        });
    }
}

#[test]
fn a_revalidation_counts_for_response_ratelimiting() {
    let cache = CachingNode::start(json!({}));
    let config = json!({"limits": {"video": {"year": 2}}, "block_on_first_violation": true});
    cache.node.add_plugin("response-ratelimiting", config);
    for _ in 0..2 {
        cache.fetch(text("old", WHILE_REVALIDATING).with("X-Kong-Limit", "video=1"));
    }
    assert_eq!(cache.node.proxy.get("/").status, 429);
}

#[test]
fn an_overdue_fetch_does_not_overwrite_the_response_of_its_replacement() {
    let cache = CachingNode::start(json!({"lock_timeout": 4_000}));
    let (mut slow_client, mut slow_fetch) = cache.start_fetch(&[]);
    let old = fresh("old").to_bytes("GET");
    let (start, end) = old.split_at(old.len() - 1);
    slow_fetch.send(start);

    // This request takes over after half of the timeout.
    assert_eq!(cache.fetch(fresh("new")).text(), "new");
    slow_fetch.send(end);
    assert_eq!(slow_client.response().text(), "old");
    assert_eq!(summary(&cache.node.proxy.get("/")), "200 Hit new");
}

#[test]
fn a_stale_response_replaces_server_errors_only() {
    let cache = CachingNode::start(json!({}));
    cache.node.add_plugin("rate-limiting", json!({"year": 10}));
    cache.fetch(text("old", IF_ERROR));

    for (code, remaining) in [(500, "8"), (502, "7"), (503, "6"), (504, "5")] {
        let error = Response {
            status: code,
            ..Response::ok("error").with("Retry-After", "1")
        };
        let response = cache.fetch(error);
        assert_eq!(summary(&response), "200 Stale old");
        assert_eq!(response.header("Retry-After"), None);
        assert_eq!(response.header("RateLimit-Remaining"), Some(remaining));
    }
    assert_eq!(
        cache
            .node
            .metric("troop_cache_stale_total{reason=\"error\"}"),
        4.0
    );

    for code in [429, 501] {
        assert_eq!(cache.fetch(status(code)).status, code);
    }
    assert_eq!(summary(&cache.fetch(fresh("new"))), "200 Refresh new");
}

#[test]
fn a_stale_response_replaces_errors_of_the_gateway() {
    let cache = CachingNode::start(json!({}));
    let node = &cache.node;
    cache.fetch(text("old", IF_ERROR));
    let circuit = json!({"error_threshold": 2, "window_size": 600, "retry_after": 600});
    node.add_plugin("circuit-breaker", circuit);

    // 502: the upstream closes the connection. The waiting requests don't try again.
    let (mut client, fetch) = cache.start_fetch(&[]);
    let waiters = cache.waiters(10, &[]);
    fetch.close();
    assert_eq!(summary(&client.response()), "200 Stale old");
    expect_bodies(waiters, "old");
    assert_eq!(cache.upstream.count(), 2);

    // 504: the upstream doesn't respond.
    node.admin
        .patch("/services/s", json!({"read_timeout": 50}))
        .expect(200);
    assert_eq!(summary(&node.proxy.get("/")), "200 Stale old");

    // 503: both failures have counted, although no client saw them.
    wait_for("the circuit opens", || {
        let metrics = node.status.get("/metrics").text();
        metrics
            .lines()
            .any(|line| line.contains("state=\"open\"") && line.ends_with(" 1"))
    });
    assert_eq!(node.proxy.get("/other").status, 503);
    assert_eq!(summary(&node.proxy.get("/")), "200 Stale old");
}

#[test]
fn a_purged_response_does_not_replace_an_error() {
    let cache = CachingNode::start(json!({}));
    cache.fetch(text("old", IF_ERROR));
    let (mut client, fetch) = cache.start_fetch(&[]);

    cache.node.admin.delete("/proxy-cache").expect(204);
    respond(fetch, status(500));
    assert_eq!(client.response().status, 500);
}

#[test]
#[ignore = "needs redis"]
fn responses_in_redis_are_fetched_once_and_served_stale() {
    let redis = RedisServer::start();
    let cache = CachingNode::without_plugin();
    let config = json!({
        "strategy": "redis",
        "redis": {"port": redis.port},
        "cache_control": true,
        "serve_stale": true,
        "lock_timeout": 60_000,
    });
    cache.node.add_plugin("proxy-cache-advanced", config);

    let (_client, fetch) = cache.start_fetch(&[]);
    let waiters = cache.waiters(20, &[]);
    respond(fetch, text("old", WHILE_REVALIDATING));
    expect_bodies(waiters, "old");
    assert_eq!(cache.upstream.count(), 1);

    wait_for("only Redis has the response", || {
        cache.node.metric("troop_cache_entries") == 0.0
    });
    assert_eq!(summary(&cache.node.proxy.get("/")), "200 Stale old");
    respond(cache.next_fetch(), fresh("new"));
    cache.wait_for_hit("new");
    assert_eq!(cache.upstream.count(), 2);
}

#[test]
fn equal_graphql_queries_are_fetched_once() {
    let cache = CachingNode::without_plugin();
    let config = json!({"lock_timeout": 60_000});
    cache
        .node
        .add_plugin("graphql-proxy-cache-advanced", config);

    let (proxy, json) = (&cache.node.proxy, "application/json");
    let query = proxy.request(
        "POST",
        "/",
        &[("Content-Type", json)],
        br#"{"query":"{a}"}"#,
    );
    let mut clients: Vec<_> = (0..5).map(|_| proxy.connect()).collect();
    for client in &mut clients {
        client.send(&query);
    }
    wait_for("all but one request wait", || cache.waits() == 4);
    respond(
        cache.next_fetch(),
        Response::ok("{}").with("Content-Type", json),
    );
    expect_bodies(clients, "{}");
}

/// The first variant has the request's own key, and tells lookups which headers matter.
fn check_that_variants_outlive_the_first(options: Value) {
    let cache = CachingNode::start(options);
    let fetch = |language, response: Response| {
        let (mut client, fetch) = cache.start_fetch(&[("Accept-Language", language)]);
        respond(fetch, response.with("Vary", "Accept-Language"));
        client.response()
    };
    let path_of = |response: Response| {
        let key = response.header("X-Cache-Key").expect("a key");
        format!("/proxy-cache/{key}")
    };

    let short = "max-age=0, stale-if-error=1";
    fetch("en", text("hello", IF_ERROR));
    fetch("de", text("hallo", IF_ERROR));
    fetch("fr", text("salut", short));
    let first = path_of(fetch("en", text("hello", short)));
    wait_for("the first variant expires", || {
        cache.node.admin.responds_with(404, &first)
    });

    assert_eq!(summary(&fetch("de", status(503))), "200 Stale hallo");
    assert_eq!(fetch("en", status(503)).status, 503);

    cache.node.admin.delete(&first);
    assert_eq!(fetch("de", status(503)).status, 503);
}

#[test]
fn variants_outlive_the_first() {
    check_that_variants_outlive_the_first(json!({}));
}

#[test]
#[ignore = "needs redis"]
fn variants_outlive_the_first_in_redis() {
    let redis = RedisServer::start();
    let server = json!({"host": "127.0.0.1", "port": redis.port});
    check_that_variants_outlive_the_first(json!({"strategy": "redis", "redis": server}));
}
