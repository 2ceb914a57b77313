//! Used quota stays used while followers have no member, and a planned restart of a member fails
//! no request with a limit.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{
    Folder, Node, PostgresServer, Response, Upstream, free_ports, program, tool_path, wait_for,
};

use super::{READ_ONLY, follower, member};
use crate::{agree, borrowed, nodes, publish, ready};

/// The limit of each route. Members announce every request of such a small one.
const LIMIT: usize = 30;
const PLUGINS: [&str; 3] = [
    "rate-limiting",
    "rate-limiting-advanced",
    "response-ratelimiting",
];
const CONTROL_PLANE: (&str, &str) = ("role", "control_plane");

#[derive(Clone, Copy, PartialEq)]
enum Topology {
    Cluster,
    ControlPlane,
    ControlPlaneCluster,
    Postgres,
}

struct Members {
    nodes: Vec<Node>,
    addresses: Vec<SocketAddr>,
    is_cluster: bool,
    /// How many of them proxy.
    proxies: usize,
    upstream: Upstream,
    _database: Option<PostgresServer>,
}

impl Members {
    /// Starts a member with each program, and adds `/strict`, whose limit is never reached.
    fn start(topology: Topology, programs: &[&str]) -> Self {
        let addresses = free_ports::<3>()[..programs.len()].to_vec();
        let seeds: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let is_cluster = matches!(topology, Topology::Cluster | Topology::ControlPlaneCluster);
        let has_proxy = matches!(topology, Topology::Cluster | Topology::Postgres);

        let database = (topology == Topology::Postgres).then(PostgresServer::start);
        let mut common = Vec::new();
        if let Some(database) = &database {
            database.bootstrap();
            common = database.settings();
        }
        if is_cluster {
            let secret = "a secret that followers don't have".to_owned();
            common.extend([("cluster", "on".to_owned()), ("cluster_secret", secret)]);
            common.push(("cluster_seeds", seeds.join(",")));
        }

        let nodes = programs.iter().zip(&seeds).map(|(program, listen)| {
            let mut settings = borrowed(&common);
            settings.extend([READ_ONLY, ("cluster_listen", listen.as_str())]);
            settings.extend((!has_proxy).then_some(CONTROL_PLANE));
            Node::start_program(program, &settings)
        });
        let members = Self {
            nodes: nodes.collect(),
            addresses,
            is_cluster,
            proxies: if has_proxy { programs.len() } else { 0 },
            upstream: Upstream::respond(|_| Response::ok("sent").with("X-Kong-Limit", "sms=1")),
            _database: database,
        };

        members.meet();
        let strict = json!({"year": 1_000_000_000, "policy": "cluster", "fault_tolerant": false});
        members.add_route("strict", "rate-limiting", strict);
        members
    }

    fn meet(&self) {
        for node in &self.nodes {
            wait_for("the members are ready and agree", || {
                let all = nodes(node);
                ready(node) && (!self.is_cluster || all.len() == self.nodes.len() && agree(&all))
            });
        }
    }

    fn add_route(&self, name: &str, plugin: &str, config: Value) {
        publish(&self.nodes[0], name, &self.upstream);
        let plugin = json!({"name": plugin, "config": config});
        let admin = self.nodes[0].admin;
        admin.add(&format!("/routes/{name}/plugins"), plugin);
        self.meet();
    }

    /// Adds a route with a fault-tolerant limit, and returns its path.
    fn add_limit(&self, name: &str, plugin: &str) -> String {
        let config = match plugin {
            "rate-limiting" => json!({"year": LIMIT, "policy": "cluster"}),
            "response-ratelimiting" => {
                json!({"limits": {"sms": {"year": LIMIT}}, "policy": "cluster"})
            }
            _ => json!({"limit": [LIMIT], "window_size": [365 * 24 * 3_600],
                "strategy": "cluster", "sync_rate": 0, "disable_penalty": true}),
        };

        let name = format!("{plugin}-{name}");
        self.add_route(&name, plugin, config);
        format!("/{name}")
    }
}

fn stop(node: &mut Node) {
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
}

/// Makes this many requests that are allowed, on these nodes in turn.
fn spend(nodes: &[&Node], path: &str, requests: usize) {
    for node in nodes.iter().cycle().take(requests) {
        wait_for("a request is allowed", || node.proxy.is_ok(path));
    }
}

/// Sends requests until one is rejected. Returns how many were allowed.
fn allowed(node: &Node, path: &str) -> usize {
    let mut statuses = (0..=LIMIT).map(|_| node.proxy.get(path).status);
    let allowed = statuses.position(|status| status != 200);
    allowed.expect("a request is rejected")
}

/// Waits until a member decides for a follower. It then has the follower's earlier costs too.
fn wait_for_member(follower: &Node) {
    wait_for("a member decides", || follower.proxy.is_ok("/strict"));
}

fn wait_for_number_of_nodes(follower: &Node, number: usize) {
    wait_for("the follower knows the number of nodes", || {
        let files = std::fs::read_dir(follower.prefix().join("cache"));
        let texts = files.into_iter().flatten().flatten();
        let mut texts = texts.filter_map(|file| std::fs::read_to_string(file.path()).ok());

        // A follower assumes two nodes at first, and only saves a change.
        let saved = texts.find_map(|text| text.parse::<usize>().ok());
        saved.unwrap_or(2) == number
    });
}

fn used_quota_stays_used_through_an_outage(topology: Topology, members: usize) {
    let mut members = Members::start(topology, &vec![program(); members]);
    let paths = PLUGINS.map(|plugin| {
        ["all", "almost", "half", "nothing"].map(|name| members.add_limit(name, plugin))
    });
    let last = members.nodes.len() - 1;
    let [first, mut second] = [0, last].map(|at| follower(&[members.addresses[at]], &[READ_ONLY]));
    let proxies = members.proxies + 2;
    for node in [&first, &second] {
        wait_for_number_of_nodes(node, proxies);
    }

    for [all, almost, half, _] in &paths {
        spend(&[&first], all, LIMIT);
        spend(&[&first, &second], almost, LIMIT - 1);
        spend(&[&first], half, LIMIT / 2);
    }
    for node in [&first, &second] {
        wait_for_member(node);
    }
    members.nodes.iter_mut().for_each(stop);

    for [all, almost, half, nothing] in &paths {
        for node in [&first, &second] {
            assert_eq!(allowed(node, all), 0, "{all}");
            assert_eq!(allowed(node, almost), 1, "{almost}");
            assert_eq!(allowed(node, half), LIMIT / 2 / proxies, "{half}");
            spend(&[node], nothing, 2);
        }
    }

    // A restart renews neither the limit nor the follower's share.
    stop(&mut second);
    let second = super::restart_with_copy(second);
    for [all, almost, half, nothing] in &paths {
        for path in [all, almost, half] {
            assert_eq!(allowed(&second, path), 0, "{path}");
        }
        spend(&[&second], nothing, 2);
    }

    // What the followers have allowed alone counts afterwards.
    members.nodes = members.nodes.drain(..).map(Node::restart).collect();
    members.meet();
    for node in [&first, &second] {
        wait_for_member(node);
    }
    for [.., nothing] in &paths {
        spend(&[&first], nothing, LIMIT - 6);
        assert_eq!(allowed(&first, nothing), 0, "{nothing}");
    }
}

/// Sends requests until `is_over`. One may only fail if the machine is so busy that no member has
/// decided any for as long as a member waits for an owner.
fn send_strict_requests(follower: &Node, sent: &AtomicUsize, is_over: &AtomicBool) {
    let mut last_allowed = Instant::now();
    while !is_over.load(Ordering::Relaxed) {
        let started = Instant::now();
        let status = follower.proxy.get("/strict").status;
        if status == 200 {
            last_allowed = started;
        } else {
            let waited = last_allowed.elapsed();
            let has_timed_out = status == 500 && waited >= Duration::from_millis(400);
            assert!(has_timed_out, "{status} after {waited:?}");
        }

        sent.fetch_add(1, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Ends the requests, also if the test fails.
struct EndOfRequests<'a>(&'a AtomicBool);

impl Drop for EndOfRequests<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn requests_wait_for_the_next_member(topology: Topology, members: usize) {
    let mut members = Members::start(topology, &vec![program(); members]);
    let follower = follower(&members.addresses, &[READ_ONLY]);
    wait_for_member(&follower);

    let (sent, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|threads| {
        let _end = EndOfRequests(&is_over);
        let client = threads.spawn(|| send_strict_requests(&follower, &sent, &is_over));

        for at in 0..members.nodes.len() {
            let before = sent.load(Ordering::Relaxed);
            wait_for("requests are sent", || {
                sent.load(Ordering::Relaxed) > before + 10 || client.is_finished()
            });

            let mut node = members.nodes.remove(at);
            stop(&mut node);
            members.nodes.insert(at, node.restart());
            members.meet();
        }
    });

    assert!(follower.metric("troop_follower_connections_total") > 1.0);
    wait_for_member(&follower);
}

#[test]
fn used_quota_stays_used_while_followers_have_no_member() {
    used_quota_stays_used_through_an_outage(Topology::Cluster, 3);
}

#[test]
fn a_planned_restart_of_a_member_fails_no_request_with_a_limit() {
    requests_wait_for_the_next_member(Topology::Cluster, 3);
}

#[test]
fn a_new_follower_knows_the_quotas_that_were_used_before_its_start() {
    let mut members = Members::start(Topology::ControlPlane, &[program()]);
    let [all, nothing] = ["all", "nothing"].map(|name| members.add_limit(name, PLUGINS[0]));
    let first = follower(&members.addresses, &[READ_ONLY]);
    spend(&[&first], &all, LIMIT);

    let second = follower(&members.addresses, &[READ_ONLY]);
    wait_for_number_of_nodes(&second, 2);
    wait_for_member(&second);
    members.nodes[0].kill();

    // A control plane has no share.
    assert_eq!(allowed(&second, &all), 0);
    assert_eq!(allowed(&second, &nothing), LIMIT / 2);
}

/// A paused follower is as silent as one that is cut off.
fn members_hold_back_the_share_of_a_silent_follower(topology: Topology, members: usize) {
    let members = Members::start(topology, &vec![program(); members]);
    let [first, second] = ["first", "second"].map(|name| members.add_limit(name, PLUGINS[0]));
    let [serving, mut silent] = [0; 2].map(|_| follower(&members.addresses, &[READ_ONLY]));
    let proxies = members.proxies + 2;
    wait_for_number_of_nodes(&serving, proxies);
    wait_for_number_of_nodes(&silent, proxies);
    wait_for_member(&silent);
    spend(&[&serving], &first, LIMIT - 20);

    // This shows what is held back of a limit that is never reached.
    let is_held_back = || {
        let response = serving.proxy.get("/strict");
        let remaining = response.header("RateLimit-Remaining")?.parse::<u64>().ok();
        remaining.map(|remaining| remaining < 900_000_000)
    };
    silent.signal(Signal::SIGSTOP);

    // The silent follower doesn't hear of this one, so its share doesn't shrink.
    let later = follower(&members.addresses, &[READ_ONLY]);
    wait_for_member(&later);

    // Each limit has its own owner, and the members learn of the silence one after the other.
    let gone = |member: &Node| member.metric("troop_followers{state=\"gone\"}");
    for member in &members.nodes {
        wait_for("the member misses the follower", || gone(member) == 1.0);
    }
    wait_for("a share is held back", || is_held_back() == Some(true));
    spend(&[&serving], &first, 20 - 20 / proxies);
    assert_eq!(allowed(&serving, &first), 0);

    silent.signal(Signal::SIGCONT);
    wait_for("the share is released", || is_held_back() == Some(false));
    spend(&[&serving], &first, 20 / proxies);
    assert_eq!(allowed(&serving, &first), 0);

    // The connection of a killed follower is closed, so it takes no quota with it.
    for member in &members.nodes {
        wait_for("no follower is gone", || gone(member) == 0.0);
    }
    silent.kill();
    wait_for("the follower is gone", || gone(&members.nodes[0]) == 1.0);
    spend(&[&serving], &second, LIMIT);
}

#[test]
fn a_follower_that_crashes_after_an_outage_adds_its_costs_once() {
    let mut members = Members::start(Topology::ControlPlane, &[program()]);
    let path = members.add_limit("all", PLUGINS[0]);
    let mut follower = follower(&members.addresses, &[READ_ONLY]);
    wait_for_member(&follower);

    // The follower saves its costs when it stops, and sends them when it has a member again.
    stop(&mut members.nodes[0]);
    spend(&[&follower], &path, 5);
    stop(&mut follower);
    members.nodes = members.nodes.drain(..).map(Node::restart).collect();
    let mut follower = follower.restart();
    wait_for_member(&follower);

    follower.kill();
    let follower = follower.restart();
    wait_for_member(&follower);
    assert_eq!(allowed(&follower, &path), LIMIT - 5);
}

/// `PREVIOUS_TROOP` can have the path of an earlier version's program, with which a follower may
/// have to count alone.
#[test]
fn a_follower_whose_member_has_another_version_allows_at_least_its_share() {
    let previous = std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned());
    for (of_member, of_follower) in [(&*previous, program()), (program(), &*previous)] {
        let members = Members::start(Topology::Cluster, &[of_member]);
        let path = members.add_limit("all", PLUGINS[0]);
        let address = members.addresses[0].to_string();
        let follower = Node::start_program(of_follower, &[READ_ONLY, ("cluster_follow", &address)]);

        spend(&[&follower], &path, LIMIT / 2);
        assert!(allowed(&follower, &path) <= LIMIT / 2);
        assert_eq!(follower.proxy.get(&path).status, 429);
    }
}

#[test]
#[ignore = "needs faketime"]
fn a_follower_with_a_wrong_clock_uses_the_windows_of_its_member() {
    let ((member, address), upstream) = (member(&[]), Upstream::start("hello"));
    publish(&member, "orders", &upstream);
    let config = json!({"year": 1_000_000, "policy": "cluster"});
    member.add_plugin("rate-limiting", config);

    let (folder, library) = (Folder::create(), tool_path("LIBFAKETIME"));
    let environment = [
        ("LD_PRELOAD", library.as_str()),
        ("FAKETIME", "+120"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let address = address.to_string();
    let settings = [READ_ONLY, ("cluster_follow", address.as_str())];
    let follower = Node::start_in(folder.path("prefix").into(), &settings, &environment);

    let reset = |node: &Node| {
        let response = node.proxy.get("/orders");
        response.header("RateLimit-Reset")?.parse::<u64>().ok()
    };
    wait_for("the window ends at the same time on both", || {
        let resets = reset(&member).zip(reset(&follower));
        resets.is_some_and(|(one, other)| one.abs_diff(other) < 30)
    });
    wait_for("the log says so", || {
        follower.log().contains("time differs from its member's")
    });
}

mod long {
    use super::*;

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn the_share_of_a_silent_follower_is_held_back_in_all_topologies() {
        members_hold_back_the_share_of_a_silent_follower(Topology::Cluster, 3);
        members_hold_back_the_share_of_a_silent_follower(Topology::ControlPlane, 1);
        members_hold_back_the_share_of_a_silent_follower(Topology::ControlPlaneCluster, 3);
        members_hold_back_the_share_of_a_silent_follower(Topology::Postgres, 1);
    }

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn used_quota_stays_used_in_the_other_topologies() {
        used_quota_stays_used_through_an_outage(Topology::ControlPlane, 1);
        used_quota_stays_used_through_an_outage(Topology::ControlPlaneCluster, 3);
        used_quota_stays_used_through_an_outage(Topology::Postgres, 1);
    }

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn a_planned_restart_fails_no_request_with_a_limit_in_the_other_topologies() {
        requests_wait_for_the_next_member(Topology::ControlPlaneCluster, 3);
        requests_wait_for_the_next_member(Topology::Postgres, 2);
    }
}
