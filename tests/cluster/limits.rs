//! Rate limits of a whole cluster. Windows last a year, so that none ends during a test.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Connection, Node, Response, Upstream, program, wait_for};

use super::link::LinkedCluster;
use super::replicas::Replicas;
use super::{Cluster, command, nodes, publish, text};

/// Within this time, a node asks a silent owner again, and copies of counts arrive.
const USED_UP: Duration = Duration::from_millis(1_300);

/// Sends a request and keeps the connection open. `None` if it ends without a response.
fn request(connection: &mut Connection, path: &str) -> Option<Response> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
    connection.write_all(request.as_bytes()).ok()?;
    connection.response_to("GET").ok()
}

/// Sends this number of requests as fast as possible, over three connections to each node. Returns
/// the number of responses with each status. A connection that ends is not replaced.
fn burst(nodes: &[&Node], path: &str, requests: u64) -> BTreeMap<u16, u64> {
    burst_until(nodes, path, requests, None)
}

/// Like [`burst`], but a connection sends no more after a response with the status `last`.
fn burst_until(
    nodes: &[&Node],
    path: &str,
    requests: u64,
    last: Option<u16>,
) -> BTreeMap<u16, u64> {
    let left = AtomicU64::new(requests);
    let mut responses = BTreeMap::new();
    std::thread::scope(|scope| {
        let tasks: Vec<_> = nodes
            .iter()
            .flat_map(|node| [node; 3])
            .map(|node| {
                scope.spawn(|| {
                    let mut statuses = Vec::new();
                    let Ok(mut connection) = Connection::open(node.proxy.address) else {
                        return statuses;
                    };
                    while left
                        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                            left.checked_sub(1)
                        })
                        .is_ok()
                    {
                        match request(&mut connection, path) {
                            Some(response) => statuses.push(response.status),
                            None => return statuses,
                        }
                        if statuses.last() == last.as_ref() {
                            break;
                        }
                    }
                    statuses
                })
            })
            .collect();
        for status in tasks
            .into_iter()
            .flat_map(|task| task.join().expect("a client"))
        {
            *responses.entry(status).or_default() += 1;
        }
    });
    responses
}

/// The number of requests that were allowed.
fn allowed(responses: &BTreeMap<u16, u64>) -> u64 {
    // 500 means that the owner of the limit did not respond
    assert!(
        responses
            .keys()
            .all(|status| [200, 429, 500].contains(status)),
        "{responses:?}"
    );
    responses.get(&200).copied().unwrap_or(0)
}

/// Gets this many requests decided, and returns how many were allowed. `send` sends up to a number
/// of them over these `connections`, each of which stops at its first 500.
///
/// That status means that the owner of the limit has not decided in time, as happens on a busy
/// machine. Such a request is sent again, but the test fails if there are more than a few.
fn decided(
    requests: u64,
    connections: u64,
    mut send: impl FnMut(u64) -> BTreeMap<u16, u64>,
) -> u64 {
    // A pause of the owner costs one request on each connection. This allows two pauses, and one
    // more for every 5,000 requests.
    let max_resent = connections * (2 + requests / 5_000);

    let (mut left, mut resent, mut all) = (requests, 0, 0);
    loop {
        let responses = send(left);
        all += allowed(&responses);
        let Some(undecided) = responses.get(&500) else {
            return all;
        };

        left -= responses.values().sum::<u64>() - undecided;
        resent += undecided;
        assert!(
            resent <= max_resent,
            "the owner failed to decide {resent} times for {requests} requests"
        );

        // Until then, a node fails requests at once instead of asking the silent owner again.
        std::thread::sleep(USED_UP);
    }
}

#[test]
#[should_panic(expected = "the owner failed to decide 3 times")]
fn an_owner_that_fails_every_other_request_fails_these_tests() {
    decided(6, 1, |_| BTreeMap::from([(200, 1), (500, 1)]));
}

/// Sends a burst until all of its requests are [`decided`]. Returns how many were allowed.
fn decided_burst(nodes: &[&Node], path: &str, requests: u64) -> u64 {
    decided(requests, 3 * nodes.len() as u64, |left| {
        burst_until(nodes, path, left, Some(500))
    })
}

/// Sends bursts until the limit rejects all requests. Returns how many were allowed.
fn exhaust(nodes: &[&Node], path: &str) -> u64 {
    exhaust_each(nodes, &[path])[0]
}

/// Like [`exhaust`] for several limits, which share the pauses between the bursts.
fn exhaust_each(nodes: &[&Node], paths: &[&str]) -> Vec<u64> {
    let mut totals = vec![0; paths.len()];
    loop {
        std::thread::sleep(USED_UP);
        let mut is_exhausted = true;
        for (path, total) in paths.iter().zip(&mut totals) {
            let allowed = decided_burst(nodes, path, 30);
            *total += allowed;
            is_exhausted &= allowed == 0;
        }
        if is_exhausted {
            return totals;
        }
    }
}

/// A metric of each node.
fn metrics(nodes: &[&Node], name: &str) -> Vec<f64> {
    nodes.iter().map(|node| node.metric(name)).collect()
}

/// The node that has granted parts of a limit to others.
fn owner(nodes: &[&Node]) -> usize {
    let granted = metrics(nodes, "troop_cluster_limits_granted_total");
    granted
        .iter()
        .position(|granted| *granted > 0.0)
        .expect("an owner")
}

/// Adds a route with a plugin that limits it, and waits until all nodes have both.
fn limited(cluster: &Cluster, upstream: &Upstream, name: &str, plugin: &str, config: Value) {
    publish(&cluster.nodes[0], name, upstream);
    cluster.nodes[0].admin.add(
        &format!("/routes/{name}/plugins"),
        json!({"name": plugin, "config": config}),
    );
    cluster.nodes[0]
        .admin
        .post("/cluster/barrier", json!({}))
        .expect(200);
    cluster.meet();
}

#[test]
fn rate_limits_are_exact_across_nodes() {
    let cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    let all: Vec<&Node> = cluster.nodes.iter().collect();

    let mut cases = Vec::new();
    for limit in [10, 100, 1_000, 10_000] {
        for on in [1, 3] {
            let name = format!("limit-{limit}-{on}");
            limited(
                &cluster,
                &upstream,
                &name,
                "rate-limiting",
                json!({"year": limit, "policy": "cluster", "fault_tolerant": false}),
            );
            let path = format!("/{name}");
            let first = decided_burst(&all[..on], &path, limit + limit / 5 + 30);
            cases.push((path, limit, first));
        }
    }

    let paths: Vec<&str> = cases.iter().map(|(path, ..)| path.as_str()).collect();
    for ((path, limit, first), rest) in cases.iter().zip(exhaust_each(&all, &paths)) {
        assert_eq!(first + rest, *limit, "{path}: {first}, then {rest}");
    }

    let waited = metrics(&all, "troop_cluster_limits_waited_total");
    assert!(waited.iter().sum::<f64>() > 0.0);
    let counted_alone = metrics(&all, "troop_cluster_limits_local_only_total");
    assert_eq!(counted_alone, [0.0; 3]);
}

/// How many of these requests are allowed, if they are sent to one node after the other.
fn allowed_in_turns(nodes: &[&Node], path: &str, requests: usize) -> usize {
    let nodes = nodes.iter().cycle().take(requests);
    nodes
        .filter(|node| node.proxy.get(path).status == 200)
        .count()
}

#[test]
fn sliding_windows_only_count_requests() {
    let mut cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    for name in ["all", "two"] {
        for limit in [1, 3, 100] {
            let config = json!({"limit": [limit], "window_size": [365 * 24 * 3600],
                "strategy": "cluster", "sync_rate": 0});
            let name = format!("{name}-{limit}-");
            limited(&cluster, &upstream, &name, "rate-limiting-advanced", config);
        }
    }
    let all: Vec<&Node> = cluster.nodes.iter().collect();
    for limit in [1, 3, 100] {
        let allowed = allowed_in_turns(&all, &format!("/all-{limit}-"), limit + 5);
        assert_eq!(allowed, limit);
    }

    cluster.nodes[2].signal(Signal::SIGKILL);
    cluster.nodes[2].exit_code();
    let two: Vec<&Node> = cluster.nodes[..2].iter().collect();
    for node in &two {
        wait_for("the node is missed", || {
            let status = node.admin.get("/cluster/status").expect(200);
            let mut nodes = status["nodes"].as_array().expect("nodes").iter();
            nodes.any(|node| node["alive"] == false)
        });
    }
    for (limit, least) in [(1, 1), (3, 2), (100, 64)] {
        let allowed = allowed_in_turns(&two, &format!("/two-{limit}-"), limit + 5);
        assert!((least..=limit).contains(&allowed), "{allowed} of {limit}");
    }
}

/// The owner is killed while all nodes receive requests. The limit is not exceeded at any time.
#[test]
fn a_rate_limit_holds_when_its_owner_is_killed() {
    for limit in [30, 600] {
        let mut cluster = Cluster::start(3);
        let upstream = Upstream::start("from upstream");
        limited(
            &cluster,
            &upstream,
            "limit",
            "rate-limiting",
            json!({"year": limit, "policy": "cluster", "fault_tolerant": false}),
        );
        let all: Vec<&Node> = cluster.nodes.iter().collect();
        let mut total = decided_burst(&all, "/limit", limit / 3);
        assert!(total > 0 && total <= limit / 3);
        let owner = owner(&all);
        let granted = all[owner].metric("troop_cluster_limits_granted_total");
        let id = all[owner].id();
        let mut gone = cluster.nodes.remove(owner);
        let rest: Vec<&Node> = cluster.nodes.iter().collect();
        std::thread::scope(|scope| {
            let through_it = scope.spawn(|| burst(&[&gone], "/limit", limit / 6));
            let others = scope.spawn(|| burst(&rest, "/limit", limit));
            wait_for("the owner grants more", || {
                gone.metric("troop_cluster_limits_granted_total") > granted
            });
            gone.signal(nix::sys::signal::Signal::SIGKILL);
            total += allowed(&through_it.join().expect("a client"));
            total += allowed(&others.join().expect("a client"));
        });
        assert!(total <= limit, "{total} of {limit}");
        gone.kill();
        // two of three nodes can allow up to two thirds of the rest, and remember what is used
        total += exhaust(&rest, "/limit");
        assert!(total <= limit, "{total} of {limit}");
        // once the owner is removed, the two nodes can allow everything except its unused share
        wait_for("the killed node can be removed", || {
            rest[0].admin.delete(&format!("/cluster/nodes/{id}")).status == 204
        });
        wait_for("the other node removes it, too", || {
            nodes(rest[1]).len() == 2
        });
        total += exhaust(&rest, "/limit");
        assert!(
            total <= limit && total + limit / 3 >= limit,
            "{total} of {limit}"
        );
        // the node is invited again: it has no share, and learns what is used
        let (authority, folder) = (cluster.folder(0), cluster.folder(owner));
        let token = command(&["invite", "--dir", text(&authority), "--node", &id]);
        command(&["join", token.trim(), "--dir", text(&folder)]);
        let back = gone.restart();
        wait_for("the node is back", || {
            let nodes = nodes(&back);
            !nodes.is_empty() && nodes.iter().all(|node| node["alive"] == true)
        });
        cluster.nodes.push(back);
        let all: Vec<&Node> = cluster.nodes.iter().collect();
        total += exhaust(&all, "/limit");
        assert!(total <= limit, "{total} of {limit}");
    }
}

/// The unused share of a killed node counts as used. A restarted node may get requests before it
/// sees the others.
#[test]
fn a_stopped_node_returns_its_unused_share_of_a_rate_limit() {
    let limit = 600;
    for stopped in [true, false] {
        let mut cluster = Cluster::start(3);
        let upstream = Upstream::start("from upstream");
        limited(
            &cluster,
            &upstream,
            "limit",
            "rate-limiting",
            json!({"year": limit, "policy": "cluster", "fault_tolerant": false}),
        );
        let mut total: u64 = cluster
            .nodes
            .iter()
            .map(|node| decided_burst(&[node], "/limit", 30))
            .sum();
        assert_eq!(total, 90);
        let mut gone = cluster.nodes.remove(2);
        if stopped {
            gone.signal(nix::sys::signal::Signal::SIGTERM);
            assert_eq!(gone.exit_code(), Some(0));
        } else {
            gone.kill();
        }
        let back = gone.restart();
        total += allowed(&burst(&[&back], "/limit", 60));
        cluster.nodes.push(back);
        cluster.meet();
        let all: Vec<&Node> = cluster.nodes.iter().collect();
        total += allowed(&burst(&all, "/limit", limit));
        total += exhaust(&all, "/limit");
        // A killed node held at most twice what its 30 requests had used.
        let least = if stopped { limit } else { limit - 60 };
        assert!(
            (least..=limit).contains(&total),
            "{total} of {limit}, stopped: {stopped}"
        );
    }
}

/// Adds a limit to three nodes, and uses one request of it. Returns its path, and the node that
/// doesn't know of that request.
fn limit_unknown_to_a_node(
    cluster: &Cluster,
    upstream: &Upstream,
    name: &str,
    config: &Value,
) -> (String, usize) {
    let all: Vec<&Node> = cluster.nodes.iter().collect();
    let owned = "troop_cluster_limits_windows{role=\"owned\"}";

    for attempt in 0..20 {
        let name = format!("{name}-{attempt}-");
        limited(cluster, upstream, &name, "rate-limiting", config.clone());
        let (path, before) = (format!("/{name}"), metrics(&all, owned));
        let serving = attempt % all.len();
        assert_eq!(decided_burst(&[all[serving]], &path, 1), 1);

        let mut unaware = Vec::new();
        wait_for("the owner and its successor count the window", || {
            let now = metrics(&all, owned);
            unaware = (0..3).filter(|node| now[*node] <= before[*node]).collect();
            unaware.len() <= 1
        });

        // The node that has served the request remembers it for some seconds, so it won't do.
        if let Some(node) = unaware.pop().filter(|node| *node != serving) {
            return (path, node);
        }
    }
    panic!("no node that serves a request keeps its count");
}

/// One of three nodes is disconnected, which has neither served the client nor kept its count. It
/// knows the rest to within an eighth, and both sides allow their share of it.
#[test]
fn both_sides_of_a_partition_only_divide_the_rest_of_a_rate_limit() {
    let limit = 300;
    let linked = LinkedCluster::start(3);
    let upstream = Upstream::start("from upstream");
    let all: Vec<&Node> = linked.cluster.nodes.iter().collect();
    let config = json!({"year": limit, "policy": "cluster", "fault_tolerant": false});
    for (name, before, held_back) in [("early", 60, 30), ("late", 270, 0)] {
        let (path, alone) = limit_unknown_to_a_node(&linked.cluster, &upstream, name, &config);
        let one = [all[alone]];
        let mut two = all.clone();
        two.remove(alone);
        assert_eq!(decided_burst(&two, &path, before - 1), before - 1);
        // Copies travel within a second, and no metric shows their counts.
        std::thread::sleep(USED_UP);
        linked.cut(alone);
        // no node has noticed the partition yet
        let (mut large, mut small) = std::thread::scope(|scope| {
            let large = scope.spawn(|| allowed(&burst(&two, &path, limit)));
            let small = allowed(&burst(&one, &path, limit));
            (large.join().expect("clients"), small)
        });
        linked.until_noticed(alone);
        large += exhaust(&two, &path);
        small += exhaust(&one, &path);
        let total = before + large + small;
        // Less than a third of the rest is held back, as the large side also has its batches.
        let rest = limit - before;
        assert!(
            (rest * 2 / 3..=rest - held_back).contains(&large),
            "{name}: {before} and {large} of {limit}"
        );
        assert!(small <= (rest + rest / 8) / 3, "{name}: {small} of {rest}");
        linked.mend();
        let after = allowed(&burst(&all, &path, limit)) + exhaust(&all, &path);
        assert_eq!(after, limit.saturating_sub(total), "{name}: after {total}");
    }
    limited(&linked.cluster, &upstream, "after", "rate-limiting", config);
    assert_eq!(
        allowed(&burst(&all, "/after", limit + 100)) + exhaust(&all, "/after"),
        limit
    );
}

#[test]
fn nodes_allow_their_share_of_the_rest_while_the_owner_of_a_rate_limit_hangs() {
    let limit = 30;
    let cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    limited(
        &cluster,
        &upstream,
        "limit",
        "rate-limiting",
        json!({"year": limit, "policy": "cluster"}),
    );
    let all: Vec<&Node> = cluster.nodes.iter().collect();
    let mut total = allowed(&burst(&all, "/limit", limit / 3));
    let owner = owner(&all);
    let mut rest = all.clone();
    rest.remove(owner);
    all[owner].signal(nix::sys::signal::Signal::SIGSTOP);
    let response = rest[0].proxy.get("/limit");
    assert_eq!(response.status, 200);
    // The node's share is a third of the 20 that are left. It may not have heard of the last few.
    let remaining = response.header("RateLimit-Remaining");
    assert!(matches!(remaining, Some("5" | "6" | "7")), "{remaining:?}");
    total += 1;
    // the successor takes over as soon as the owner counts as unreachable
    while nodes(rest[0]).iter().all(|node| node["alive"] != false) {
        total += allowed(&burst(&rest, "/limit", 6));
    }
    total += exhaust(&rest, "/limit");
    all[owner].signal(nix::sys::signal::Signal::SIGCONT);
    cluster.meet();
    total += exhaust(&all, "/limit");
    let alone: f64 = metrics(&all, "troop_cluster_limits_local_only_total")
        .iter()
        .sum();
    assert!(
        alone >= 1.0 && total <= limit,
        "{total} of {limit}, {alone} counted alone"
    );
    assert!(total >= limit * 8 / 10, "{total} of {limit}");
    assert!(rest.iter().any(|node| {
        node.log()
            .contains("the node that owns a rate limit does not respond")
    }));
}

#[test]
fn response_ratelimiting_counts_costs_across_nodes() {
    let cluster = Cluster::start(3);
    let upstream =
        Upstream::respond(|_| Response::ok("from upstream").with("x-kong-limit", "video=1"));
    let limits = json!({"video": {"year": 20}});
    limited(
        &cluster,
        &upstream,
        "costs",
        "response-ratelimiting",
        json!({"limits": limits, "policy": "cluster", "fault_tolerant": false}),
    );
    let mut statuses = Vec::new();
    for n in 0..30 {
        let response = cluster.nodes[n % 3].proxy.get("/costs");
        statuses.push(response.status);
        assert_eq!(response.header("X-RateLimit-Limit-video-year"), Some("20"));
        assert_eq!(response.header("X-Kong-Limit"), None);
        if n == 0 {
            let left = response.header("X-RateLimit-Remaining-video-year");
            assert_eq!(left, Some("19"));
        }
    }
    assert_eq!(statuses, [vec![200; 20], vec![429; 10]].concat());
}

#[test]
fn rate_limiting_headers_are_those_of_the_whole_cluster() {
    let cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    let config = json!({"year": 2, "policy": "cluster"});
    limited(&cluster, &upstream, "plain", "rate-limiting", config);
    for (node, status, left) in [(0, 200, "1"), (1, 200, "0"), (2, 429, "0")] {
        let response = cluster.nodes[node].proxy.get("/plain");
        assert_eq!(response.status, status);
        for (name, value) in [
            ("X-RateLimit-Limit-Year", "2"),
            ("RateLimit-Limit", "2"),
            ("X-RateLimit-Remaining-Year", left),
            ("RateLimit-Remaining", left),
        ] {
            assert_eq!(response.header(name), Some(value), "{name}");
        }
        assert!(response.header("RateLimit-Reset").is_some());
        let retry_after = response.header("Retry-After");
        assert_eq!(retry_after.is_some(), status == 429);
    }
}

/// All nodes are down at the same time, so the counts must be on their disks.
#[test]
fn a_rate_limit_survives_the_restart_of_all_nodes() {
    let limit = 600;
    for orderly in [true, false] {
        let mut cluster = Cluster::start(3);
        let upstream = Upstream::start("from upstream");
        limited(
            &cluster,
            &upstream,
            "limit",
            "rate-limiting",
            json!({"year": limit, "policy": "cluster", "fault_tolerant": false}),
        );
        let all: Vec<&Node> = cluster.nodes.iter().collect();
        let before = decided_burst(&all, "/limit", limit / 2);
        assert_eq!(before, limit / 2);
        if orderly {
            cluster
                .nodes
                .iter()
                .for_each(|node| node.signal(nix::sys::signal::Signal::SIGTERM));
            cluster
                .nodes
                .iter_mut()
                .for_each(|node| assert_eq!(node.exit_code(), Some(0)));
        } else {
            // counts are stored at least once a second
            std::thread::sleep(Duration::from_millis(1_500));
            cluster.nodes.iter_mut().for_each(Node::kill);
        }
        cluster.nodes = std::mem::take(&mut cluster.nodes)
            .into_iter()
            .map(Node::restart)
            .collect();
        cluster.meet();
        let all: Vec<&Node> = cluster.nodes.iter().collect();
        let total = before + allowed(&burst(&all, "/limit", limit)) + exhaust(&all, "/limit");
        assert!(
            total <= limit && (!orderly || total == limit),
            "{total} of {limit}, orderly: {orderly}"
        );
    }
}

/// Adds a route on which each client, as named in a header, has this many requests a year.
fn limit_each_client(node: &Node, upstream: &Upstream, name: &str, limit: u64) {
    let config = json!({"hour": limit, "year": limit, "policy": "cluster",
        "fault_tolerant": false, "limit_by": "header", "header_name": "client"});
    let plugin = json!({"name": "rate-limiting", "config": config});

    publish(node, name, upstream);
    node.admin.add(&format!("/routes/{name}/plugins"), plugin);
    node.admin.post("/cluster/barrier", json!({})).expect(200);
}

/// Lets the nodes decide this many requests of a client in turn. Returns how many were allowed.
fn allowed_for(nodes: &[Node], path: &str, client: usize, requests: usize) -> usize {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nClient: {client}\r\n\r\n");
    let mut turns = nodes.iter().cycle().skip(client).peekable();

    let allowed = decided(requests as u64, 1, |left| {
        let mut responses = BTreeMap::new();
        for _ in 0..left {
            let mut connection = turns.peek().expect("a node").proxy.connect();
            connection.write_all(request.as_bytes()).expect("written");
            let status = connection.response_to("GET").expect("a response").status;
            *responses.entry(status).or_default() += 1;

            // The same node gets the request again.
            if status == 500 {
                break;
            }
            turns.next();
        }
        responses
    });
    allowed as usize
}

#[test]
fn limits_are_exact_while_two_nodes_only_reach_each_other_through_a_third() {
    let (linked, upstream) = (LinkedCluster::start(3), Upstream::start("from upstream"));
    let nodes = &linked.cluster.nodes;
    limit_each_client(&nodes[0], &upstream, "limit", 10);
    linked.separate(0, 1);

    for client in 0..12 {
        assert_eq!(allowed_for(nodes, "/limit", client, 24), 10, "{client}");
    }
    for node in nodes {
        let batches = node.metric("troop_cluster_limits_windows{role=\"held\"}");
        assert_eq!(batches, 0.0, "slow clients need no batches");
    }
}

#[test]
fn a_full_table_spares_another_plugin_with_the_same_limit() {
    let replicas = Replicas::start_with(program(), 3, &[("cluster_max_counters", "100")]);
    let (nodes, upstream) = (&replicas.nodes, Upstream::start("from upstream"));
    for name in ["quiet", "flood"] {
        limit_each_client(&nodes[0], &upstream, name, 5);
    }

    for (path, clients, requests) in [("/quiet", 10, 1), ("/flood", 200, 2)] {
        for client in 0..clients {
            assert_eq!(allowed_for(nodes, path, client, requests), requests);
        }
    }

    assert!(nodes[0].metric("troop_cluster_limits_overflow_total") > 0.0);
    for client in 0..10 {
        assert_eq!(allowed_for(nodes, "/quiet", client, 6), 4, "{client}");
    }
}

/// Each step has clients that keep sending, and clients that then stay idle.
#[test]
fn limits_stay_exact_at_each_step_of_a_rolling_restart() {
    let (mut replicas, upstream) = (Replicas::start(program(), 3), Upstream::start("hello"));
    limit_each_client(&replicas.nodes[0], &upstream, "limit", 10);

    let mut used = Vec::new();
    for step in 0..6 {
        used.extend([0; 6]);
        for (client, used) in used.iter_mut().enumerate() {
            if *used == 0 || client % 2 == 0 {
                *used += allowed_for(&replicas.nodes, "/limit", client, 1);
            }
        }

        // One of the first clients gets exactly its rest.
        let rest = allowed_for(&replicas.nodes, "/limit", step, 11);
        assert_eq!(used[step] + rest, 10, "step {step}");
        used[step] = 10;

        replicas.stop(step % 3);
        replicas.resume(step % 3);
        replicas.until_clean();
    }

    for (client, used) in used.into_iter().enumerate() {
        let rest = allowed_for(&replicas.nodes, "/limit", client, 11);
        assert_eq!(used + rest, 10, "client {client}");
    }
}
