//! Limits that followers share with members. Windows are long, so that none ends during a test.

use std::io::Write;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{JSON, Node, PATIENCE, PostgresServer, Response, Upstream, free_ports, wait_for};
use troop_followers::limits::messages::{self, Batch, MAX_BATCH, TOPIC};
use troop_ratelimit::{Limit, TakeRequest, Window};

use super::peer::Peer;
use super::{READ_ONLY, WRITABLE, cluster, follower, member};
use crate::publish;

const YEAR: u64 = 365 * 24 * 3_600;
/// How many requests each node gets at a time.
const BURST: usize = 20;
const QUESTIONS: &str = "troop_follower_limits_questions_total";
const LOCAL_ONLY: &str = "troop_follower_limits_local_only_total";

/// Adds a route with a plugin. Its path is its name.
fn limited(node: &Node, upstream: &Upstream, name: &str, plugin: &str, config: Value) {
    publish(node, name, upstream);
    let plugin = json!({"name": plugin, "config": config});
    node.admin.add(&format!("/routes/{name}/plugins"), plugin);
}

fn per_year(limit: usize, is_fault_tolerant: bool) -> Value {
    json!({"year": limit, "policy": "cluster", "fault_tolerant": is_fault_tolerant})
}

/// Adds `/plain` and `/sliding`, which each allow 100 requests.
fn add_limits_of_100(node: &Node, upstream: &Upstream) {
    let plain = json!({"month": 100, "year": 150, "policy": "cluster", "fault_tolerant": false});
    limited(node, upstream, "plain", "rate-limiting", plain);
    let sliding = json!({"limit": [100], "window_size": [YEAR], "strategy": "cluster",
        "sync_rate": 0, "disable_penalty": true});
    limited(node, upstream, "sliding", "rate-limiting-advanced", sliding);
}

/// Sends requests to all nodes at once. Returns the number of responses with 200, and with 429.
fn burst(nodes: &[&Node], path: &str) -> [usize; 2] {
    let all = std::thread::scope(|scope| {
        let clients = nodes
            .iter()
            .map(|node| scope.spawn(|| statuses(node, path, BURST)));
        let clients = Vec::from_iter(clients).into_iter();
        Vec::from_iter(clients.flat_map(|client| client.join().expect("responses")))
    });
    [200, 429].map(|wanted| all.iter().filter(|status| **status == wanted).count())
}

/// Checks that these nodes allow exactly `limit` requests together.
#[track_caller]
fn assert_exact(nodes: &[&Node], path: &str, limit: usize) {
    // On a busy machine, a node may miss its timeout. A fault-tolerant limit then counts locally.
    let counted_locally = || {
        let names = [LOCAL_ONLY, "troop_cluster_limits_local_only_total"];
        let each = nodes
            .iter()
            .flat_map(|node| names.map(|it| node.metric(it)));
        each.sum::<f64>() as usize
    };

    // A member can hold a part of the limit for a moment, so one rejection proves nothing.
    let (local_at_start, mut allowed) = (counted_locally(), 0);
    wait_for("members reject the requests of all nodes", || {
        let local_before = counted_locally();
        let [newly_allowed, rejected] = burst(nodes, path);
        allowed += newly_allowed;
        allowed >= limit && rejected == BURST * nodes.len() && counted_locally() == local_before
    });

    let local = counted_locally() - local_at_start;
    assert!(
        allowed <= limit + local,
        "{path} allowed {allowed}, {local} of them locally"
    );
}

fn statuses(node: &Node, path: &str, requests: usize) -> Vec<u16> {
    Vec::from_iter((0..requests).map(|_| node.proxy.get(path).status))
}

#[test]
fn limits_are_exact_through_the_members_of_a_cluster_and_their_followers() {
    let (cluster, upstream) = (cluster(3), Upstream::start("from upstream"));
    add_limits_of_100(&cluster.nodes[0], &upstream);
    cluster.meet();
    let followers = [(0, WRITABLE), (1, READ_ONLY), (1, WRITABLE), (2, READ_ONLY)]
        .map(|(member, secret)| follower(&[cluster.listens[member]], &[secret]));

    let all = Vec::from_iter(cluster.nodes.iter().chain(&followers));
    assert_exact(&all, "/plain", 100);
    assert_exact(&all, "/sliding", 100);
}

#[test]
fn limits_are_exact_through_a_single_node_and_its_followers() {
    let ((member, address), upstream) = (member(&[]), Upstream::start("from upstream"));
    add_limits_of_100(&member, &upstream);
    let [a, b] = [WRITABLE, READ_ONLY].map(|secret| follower(&[address], &[secret]));

    assert_exact(&[&member, &a, &b], "/plain", 100);
    assert_exact(&[&member, &a, &b], "/sliding", 100);
}

#[test]
#[ignore = "needs postgres"]
fn limits_are_exact_through_a_node_with_postgres_and_its_followers() {
    let (server, upstream) = (PostgresServer::start(), Upstream::start("from upstream"));
    let [address] = free_ports();
    let member = server.node(&[("cluster_listen", &address.to_string()), READ_ONLY]);
    let other = server.node(&[]);
    add_limits_of_100(&member, &upstream);
    let [a, b] = [(); 2].map(|()| follower(&[address], &[READ_ONLY]));

    assert_exact(&[&member, &a, &b], "/plain", 100);

    // What the followers have used is in the database, and so reaches other nodes.
    wait_for("the other node knows that the limit is used up", || {
        other.proxy.responds_with(429, "/plain")
    });
}

#[test]
fn one_question_decides_all_windows_of_a_request() {
    let ((member, address), upstream) = (member(&[]), Upstream::start("from upstream"));
    add_limits_of_100(&member, &upstream);
    let [a, b] = [(); 2].map(|()| follower(&[address], &[READ_ONLY]));

    let remaining = [&a, &member, &b, &a].map(|node| {
        let response = node.proxy.get("/plain");
        ["Month", "Year"].map(|period| {
            let header = response.header(&format!("X-RateLimit-Remaining-{period}"));
            header.and_then(|text| text.parse().ok()).unwrap_or(-1)
        })
    });

    assert_eq!(remaining, [[99, 149], [98, 148], [97, 147], [96, 146]]);
    assert_eq!([&a, &b].map(|node| node.metric(QUESTIONS)), [2.0, 1.0]);
}

fn cost_limit() -> Value {
    json!({"limits": {"sms": {"year": 10}}, "policy": "cluster", "fault_tolerant": false})
}

fn remaining_sms(node: &Node) -> Option<String> {
    let response = node.proxy.get("/costs/free");
    let remaining = response.header("X-RateLimit-Remaining-sms-year");
    remaining.map(str::to_owned)
}

#[test]
fn the_costs_of_responses_count_on_all_nodes() {
    let upstream = Upstream::respond(|request| match request.header("X-Cost") {
        Some(cost) => Response::ok("sent").with("X-Kong-Limit", cost),
        None => Response::ok("free"),
    });
    let cluster = cluster(2);
    let plugin = "response-ratelimiting";
    limited(&cluster.nodes[0], &upstream, "costs", plugin, cost_limit());
    cluster.meet();
    let [a, b] = [0, 1].map(|member| follower(&[cluster.listens[member]], &[READ_ONLY]));
    let send = |node: &Node, cost| node.proxy.send("GET", "/costs", &[("X-Cost", cost)], "");

    // A request that isn't decided in time gets 500, and costs nothing.
    for (node, cost) in [(&a, "sms=4"), (&b, "sms=6")] {
        wait_for("a request is allowed", || send(node, cost).status == 200);
    }

    for node in cluster.nodes.iter().chain([&a, &b]) {
        wait_for("nothing is left", || {
            remaining_sms(node).as_deref() == Some("0") && send(node, "sms=1").status == 429
        });
    }
}

#[test]
fn a_cost_waits_until_there_is_a_member_again() {
    let ((mut member, address), (upstream, connections)) = (member(&[]), Upstream::manual());
    let plugin = "response-ratelimiting";
    limited(&member, &upstream, "costs", plugin, cost_limit());
    let follower = follower(&[address], &[READ_ONLY]);

    let mut client = follower.proxy.connect();
    client.send("GET /costs HTTP/1.1\r\nHost: a\r\n\r\n");
    let mut request = connections.recv_timeout(PATIENCE).expect("a request");
    member.kill();
    wait_for("the member is missed", || !is_connected(&follower));
    let response = Response::ok("sent").with("X-Kong-Limit", "sms=7");
    request.write_all(&response.to_bytes("GET")).expect("sent");
    assert_eq!(client.response().status, 200);

    let (member, free) = (member.restart(), Upstream::start("free"));
    let service = json!({"url": free.url()});
    member.admin.patch("/services/costs", service).expect(200);
    wait_for("the member has counted the cost", || {
        remaining_sms(&member).as_deref() == Some("3")
    });
}

#[test]
fn the_tokens_of_models_count_in_one_budget_and_in_the_usage() {
    let provider = Upstream::respond(|_| {
        let message = json!({"role": "assistant", "content": "Hello"});
        let usage = json!({"prompt_tokens": 100, "completion_tokens": 400, "total_tokens": 500});
        let body = json!({"model": "m", "choices": [{"message": message}], "usage": usage});
        Response::ok(body.to_string()).with("Content-Type", "application/json")
    });
    let (member, address) = member(&[]);
    let model = json!({"provider": "openai", "name": "m",
        "options": {"upstream_url": provider.url()}});
    let auth = json!({"header_name": "Authorization", "header_value": "Bearer key"});
    let proxy = json!({"route_type": "llm/v1/chat", "auth": auth, "model": model});
    limited(&member, &provider, "chat", "ai-proxy", proxy);
    let limits = json!([{"limit": 1_000, "window_size": YEAR}]);
    let budget = json!({"strategy": "cluster", "sync_rate": 0, "policies": [{"limits": limits}]});
    member.add_plugin("ai-rate-limiting-advanced", budget);
    let [a, b] = [(); 2].map(|()| follower(&[address], &[READ_ONLY]));

    let chat = json!({"messages": [{"role": "user", "content": "hi"}], "max_tokens": 5});
    let call = |node: &Node| node.proxy.send("POST", "/chat", JSON, chat.to_string());
    assert_eq!([&a, &b].map(|node| call(node).status), [200, 200]);

    wait_for("the calls on both followers are counted", || {
        let usage = member.admin.get("/model-usage").expect(200);
        usage["total"]["completion_tokens"] == 800
    });
    assert_eq!([&member, &a, &b].map(|node| call(node).status), [429; 3]);
}

#[test]
fn an_mcp_session_works_on_all_nodes_and_its_calls_share_a_limit() {
    let server = Upstream::respond(|request| {
        let message: Value = serde_json::from_str(&request.text()).expect("JSON");
        let result = json!({"protocolVersion": "2025-06-18", "capabilities": {"tools": {}},
            "serverInfo": {"name": "test", "version": "1"}, "content": []});
        let body = json!({"jsonrpc": "2.0", "id": message["id"], "result": result});
        let response = Response::ok(body.to_string()).with("Content-Type", "application/json");
        response.with("Mcp-Session-Id", "of-the-server")
    });
    let (member, address) = member(&[]);
    let limits = json!([{"tool": "search", "limit": 3, "window_size": YEAR}]);
    let config = json!({"mode": "passthrough-listener", "rate_limiting": {"limits": limits}});
    limited(&member, &server, "mcp", "ai-mcp-proxy", config);
    let [a, b] = [WRITABLE, READ_ONLY].map(|secret| follower(&[address], &[secret]));

    let params = json!({"protocolVersion": "2025-06-18", "capabilities": {},
        "clientInfo": {"name": "test", "version": "1"}});
    let message = json!({"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": params});
    let initialized = a.proxy.post("/mcp", message);
    let session = initialized.header("Mcp-Session-Id").expect("a session");
    assert_ne!(session, "of-the-server");

    let call = json!({"jsonrpc": "2.0", "id": 2, "method": "tools/call",
        "params": {"name": "search", "arguments": {}}});
    let headers = [JSON, &[("Mcp-Session-Id", session)]].concat();
    for node in [&b, &member, &a, &b, &member, &a] {
        node.proxy.send("POST", "/mcp", &headers, call.to_string());
    }

    let mut calls = server.requests();
    calls.retain(|request| request.text().contains("tools/call"));
    let sessions = Vec::from_iter(calls.iter().map(|call| call.header("Mcp-Session-Id")));
    assert_eq!(sessions, [Some("of-the-server"); 3]);
}

fn is_connected(follower: &Node) -> bool {
    super::link(follower)["problem"].is_null()
}

#[test]
fn without_members_a_follower_allows_its_share_and_says_so() {
    let ((mut member, address), upstream) = (member(&[]), Upstream::start("from upstream"));
    for (name, config) in [
        ("tolerant", per_year(30, true)),
        ("restarted", per_year(30, true)),
        ("used-up", per_year(3, true)),
        ("strict", per_year(30, false)),
    ] {
        limited(&member, &upstream, name, "rate-limiting", config);
    }
    let _other = follower(&[address], &[READ_ONLY]);
    let follower = follower(&[address], &[READ_ONLY]);
    assert_eq!(statuses(&follower, "/used-up", 3), [200; 3]);
    wait_for("the follower has saved the number of nodes", || {
        let files = std::fs::read_dir(follower.prefix().join("cache"));
        let mut files = files.into_iter().flatten().flatten();
        files.any(|file| std::fs::read_to_string(file.path()).is_ok_and(|text| text == "3"))
    });
    member.kill();
    wait_for("the member is missed", || !is_connected(&follower));

    let a_third = [vec![200; 10], vec![429]].concat();
    assert_eq!(statuses(&follower, "/tolerant", 11), a_third);
    assert_eq!(statuses(&follower, "/used-up", 1), [429]);
    assert_eq!(statuses(&follower, "/strict", 1), [500]);
    assert_eq!(follower.metric(LOCAL_ONLY), 11.0);
    wait_for("the log says so", || {
        (follower.log()).contains("no member decides shared rate limits")
    });

    let follower = super::restart_with_copy(follower);
    assert_eq!(statuses(&follower, "/restarted", 11), a_third);
}

#[test]
fn requests_stop_waiting_for_a_member_that_hangs() {
    let ((member, address), upstream) = (member(&[]), Upstream::start("from upstream"));
    let config = per_year(10_000, true);
    limited(&member, &upstream, "orders", "rate-limiting", config);
    let follower = follower(&[address], &[READ_ONLY]);

    member.signal(Signal::SIGSTOP);
    assert_eq!(statuses(&follower, "/orders", 40), [200; 40]);
    let asked = follower.metric(QUESTIONS);
    assert!(asked <= 3.0, "{asked} requests have waited for the member");
    assert_eq!(follower.metric(LOCAL_ONLY), 40.0);

    member.signal(Signal::SIGCONT);
    wait_for("the member decides again", || {
        let before = follower.metric(LOCAL_ONLY);
        follower.proxy.is_ok("/orders") && follower.metric(LOCAL_ONLY) == before
    });
}

#[test]
fn a_request_that_was_rejected_for_lack_of_a_response_uses_no_quota() {
    let ((member, address), upstream) = (member(&[]), Upstream::start("from upstream"));
    let config = per_year(5, false);
    limited(&member, &upstream, "orders", "rate-limiting", config);
    let follower = follower(&[address], &[READ_ONLY]);

    member.signal(Signal::SIGSTOP);
    assert_eq!(statuses(&follower, "/orders", 1), [500]);
    member.signal(Signal::SIGCONT);

    assert_exact(&[&follower], "/orders", 5);
}

#[tokio::test]
async fn a_follower_that_invents_windows_only_displaces_its_own() {
    let ((member, address), upstream) = (member(&[]), Upstream::start("from upstream"));
    let config = json!({"year": 1, "policy": "cluster", "limit_by": "header",
        "header_name": "X-Client"});
    limited(&member, &upstream, "orders", "rate-limiting", config);
    let follower = follower(&[address], &[READ_ONLY]);
    let of_all_clients = || {
        Vec::from_iter((0..100).map(|client: u32| {
            let node = [&member, &follower][client as usize % 2];
            let headers = [("X-Client", &*client.to_string())];
            node.proxy.send("GET", "/orders", &headers, "").status
        }))
    };
    assert_eq!(of_all_clients(), [200; 100]);

    let mut faulty = Peer::follower(address, READ_ONLY).await;
    let refusal = faulty.call(TOPIC, "nonsense".into()).await;
    assert_eq!(
        refusal.expect_err("a refusal"),
        "the questions about limits are invalid"
    );

    // These are more than the table holds. Each has a high count, and claims a limit of its own.
    let invented = |number: u32| TakeRequest {
        limits: vec![Limit::fixed(Window {
            id: number.into(),
            group: number,
            client: Some(number),
            limit: 1_000,
            start: 0,
            end: u64::MAX,
        })],
        cost: 1_000,
        at: 0,
        has_penalty: false,
        is_estimate: false,
    };
    for first in (0..290_000).step_by(MAX_BATCH) {
        let numbers = (first..).take(MAX_BATCH);
        let batch = Batch {
            charges: Vec::new(),
            requests: numbers.map(invented).collect(),
        };
        let response = faulty.call(TOPIC, messages::encode(&batch)).await;
        response.expect("decisions");
    }

    assert!(member.log().contains("too many rate-limit counters"));
    wait_for("the follower is connected", || is_connected(&follower));
    assert_eq!(of_all_clients(), [429; 100]);
}

#[test]
fn a_used_limit_survives_the_upgrade_of_either_node() {
    let ((member, address), upstream) = (member(&[]), Upstream::start("from upstream"));
    let config = per_year(3, false);
    limited(&member, &upstream, "orders", "rate-limiting", config);
    let follower = follower(&[address], &[READ_ONLY]);
    assert_eq!(statuses(&follower, "/orders", 1), [200]);

    for node in [&follower, &member] {
        let done = node.run(&["upgrade"]);
        assert!(done.success, "{}", done.stderr);
        wait_for("a member decides", || follower.proxy.is_ok("/orders"));
    }

    assert_eq!(statuses(&member, "/orders", 1), [429]);
    let listed = crate::status(&member)["followers"].take();
    assert_eq!([&listed["current"], &listed["gone"]], [1, 0], "{listed}");
}
