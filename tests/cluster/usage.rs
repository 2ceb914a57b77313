//! The usage ledger is exact on each kind of node, or says that it isn't.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Folder, Node, PostgresServer, Upstream, free_ports, tool_path, wait_for};

use super::followers::{self, READ_ONLY, follower, member};
use super::link::LinkedCluster;
use super::{Cluster, ready};

/// Adds a route with two plans, and customers whose keys are their names.
fn open_shop(node: &Node, upstream: &Upstream, customers: usize) {
    let service = json!({"name": "api", "url": upstream.url()});
    node.admin.add("/services", service);
    node.add_plugin("key-auth", json!({}));
    node.add_plugin("usage", json!({}));
    for (plan, limit) in [("free", 3), ("pro", 100)] {
        node.admin.add("/consumer_groups", json!({"name": plan}));
        let config = json!({"quota": "api", "policy": "cluster", "month": limit});
        let plugin = json!({"name": "rate-limiting", "config": config});
        (node.admin).add(&format!("/consumer_groups/{plan}/plugins"), plugin);
    }

    for name in (0..customers).map(|number| format!("c{number}")) {
        node.admin.add("/consumers", json!({"username": name}));
        (node.admin).add(&format!("/consumers/{name}/key-auth"), json!({"key": name}));
        (node.admin).add("/consumer_groups/pro/consumers", json!({"consumer": name}));
    }
    (node.admin).add("/services/api/routes", json!({"paths": ["/"]}));
}

fn until_open(node: &Node) {
    wait_for("the node has the route", || {
        ready(node) && node.proxy.get("/").status == 401
    });
}

fn request(node: &Node, customer: usize) -> u16 {
    node.proxy.get(&format!("/?apikey=c{customer}")).status
}

fn report(node: &Node) -> Value {
    node.admin.get("/usage").expect(200)
}

/// Waits until a node knows that its report is complete, which must then be exact.
#[track_caller]
fn expect_requests(node: &Node, requests: usize) {
    let mut found = Value::Null;
    wait_for("the report is complete", || {
        found = report(node);
        found["is_complete"] == true
    });
    assert_eq!(found["total"]["requests"], requests);
}

fn stop(node: &mut Node) {
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn both_sides_of_a_partition_say_what_they_lack_and_are_exact_afterward() {
    let (upstream, linked) = (Upstream::start("hello"), LinkedCluster::start(3));
    let nodes = &linked.cluster.nodes;
    open_shop(&nodes[0], &upstream, 1);
    for node in nodes {
        until_open(node);
        assert_eq!(request(node, 0), 200);
    }
    nodes.iter().for_each(|node| expect_requests(node, 3));

    linked.isolate(2);
    assert_eq!([0, 2, 2].map(|at| request(&nodes[at], 0)), [200; 3]);
    for (at, requests) in [(0, 4), (2, 5)] {
        let partial = report(&nodes[at]);
        assert_eq!(partial["total"]["requests"], requests);
        assert_eq!(partial["is_complete"], false);
    }

    linked.mend();
    nodes.iter().for_each(|node| expect_requests(node, 6));
}

#[test]
fn a_follower_that_crashes_leaves_a_gap_and_a_lost_disk_is_filled_again() {
    let (upstream, (mut member, address)) = (Upstream::start("hello"), member(&[]));
    open_shop(&member, &upstream, 1);
    let mut edge = follower(&[address], &[READ_ONLY, ("node_name", "edge")]);
    assert_eq!(request(&edge, 0), 200);
    expect_requests(&member, 1);

    stop(&mut member);
    assert_eq!(request(&edge, 0), 200);
    std::fs::remove_dir_all(member.prefix().join("usage")).expect("a ledger");
    let member = member.restart();
    wait_for("the follower delivers all that it has", || {
        report(&member)["total"]["requests"] == 2
    });

    edge.kill();
    let partial = member.admin.get("/usage");
    assert!((partial.header("X-Troop-Warning")).is_some_and(|text| text.contains("edge")));
    let partial = partial.expect(200);
    assert_eq!(partial["total"]["requests"], 2);
    assert_eq!(partial["gaps"][0]["node"], "edge");
}

#[test]
fn each_member_has_an_event_when_a_customer_of_a_follower_nears_the_quota() {
    let (upstream, cluster) = (Upstream::start("hello"), followers::cluster(2));
    open_shop(&cluster.nodes[0], &upstream, 1);
    let edge = follower(&cluster.listens[..1], &[READ_ONLY]);
    until_open(&edge);
    let served = (0..105).filter(|_| request(&edge, 0) == 200);
    assert_eq!(served.count(), 100);

    for node in &cluster.nodes {
        wait_for("both thresholds have one event", || {
            let events = node.admin.get("/events?type=quota").expect(200);
            let events = events["data"].as_array().into_iter().flatten();
            Vec::from_iter(events.map(|it| (it["percent"].clone(), it["consumer"]["name"].clone())))
                == [100, 80].map(|percent| (json!(percent), json!("c0")))
        });
    }
}

#[test]
#[ignore = "needs postgres"]
fn nodes_on_postgres_keep_what_they_count_while_it_is_down() {
    let (upstream, mut server) = (Upstream::start("hello"), PostgresServer::start());
    let [address] = free_ports();
    let member = server.node(&[("cluster_listen", &address.to_string()), READ_ONLY]);
    let mut other = server.node(&[]);
    open_shop(&member, &upstream, 1);
    let edge = follower(&[address], &[READ_ONLY]);
    for node in [&member, &other, &edge] {
        until_open(node);
        assert_eq!(request(node, 0), 200);
    }
    expect_requests(&other, 3);
    let quotas = other.admin.get("/consumers/c0/quotas").expect(200);
    assert_eq!(quotas["data"][0]["used"], 3.0);

    server.kill();
    assert_eq!([&other, &edge].map(|node| request(node, 0)), [200; 2]);
    assert_eq!(member.admin.get("/usage").status, 503);
    stop(&mut other);

    server.restart();
    let _other = other.restart();
    wait_for("the database is back", || member.admin.is_ok("/usage"));
    expect_requests(&member, 5);
}

/// The requests of each consumer on a bill, from the CSV that the command prints.
fn bill(node: &Node, month: &str) -> BTreeMap<String, usize> {
    let mut printed = String::new();
    wait_for("the bill is complete", || {
        let output = node.run(&["usage", "--month", month, "--csv"]);
        printed = output.stdout;
        output.success && output.stderr.is_empty()
    });

    let rows = printed
        .lines()
        .skip(1)
        .map(|it| Vec::from_iter(it.split(',')));
    rows.map(|cells| (cells[0].to_owned(), cells[3].parse().expect("a number")))
        .collect()
}

fn served(upstream: &Upstream, skipped: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for request in &upstream.requests()[skipped..] {
        let name = request.header("X-Consumer-Username").expect("a consumer");
        *counts.entry(name.to_owned()).or_default() += 1;
    }
    counts
}

/// A program that runs Troop 31 days from now.
fn next_month(folder: &Folder) -> String {
    let (path, library) = (folder.path("troop"), tool_path("LIBFAKETIME"));
    let script = format!(
        "#!/bin/sh\nLD_PRELOAD='{library}' FAKETIME=+31d FAKETIME_DONT_FAKE_MONOTONIC=1 \
        exec '{}' \"$@\"\n",
        env!("CARGO_BIN_EXE_troop")
    );
    std::fs::write(&path, script).expect("a file");
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("a file");
    path
}

mod long {
    use std::time::{Duration, Instant};

    use support::Response;

    use super::*;

    const CUSTOMERS: usize = 200;

    /// Lets each customer send one request to each node.
    fn visit(cluster: &Cluster, edges: &[Node]) {
        for node in cluster.nodes.iter().chain(edges) {
            until_open(node);
            for customer in 0..CUSTOMERS {
                assert!([200, 403, 429].contains(&request(node, customer)));
            }
        }
    }

    #[test]
    #[ignore = "takes minutes"]
    fn an_alert_names_a_slow_route_and_the_customer_who_floods_it() {
        let upstream = Upstream::respond(|request| {
            if request.path.starts_with("/slow") {
                std::thread::sleep(Duration::from_millis(900));
            }
            Response::ok("hello")
        });
        let (member, address) = member(&[]);
        open_shop(&member, &upstream, 2);
        let edge = follower(&[address], &[READ_ONLY]);
        until_open(&edge);
        assert_eq!([(); 40].map(|()| request(&edge, 0)), [200; 40]);

        // The usual time of a route is that before the last minute.
        let started = Instant::now();
        for seconds in [45, 90] {
            wait_for("the fast requests are old", || {
                started.elapsed().as_secs() >= seconds
            });
        }
        for _ in 0..15 {
            assert!(edge.proxy.is_ok("/slow?apikey=c1"));
        }

        wait_for("an alert names the customer", || {
            let alerts = member.admin.get("/alerts").expect(200);
            alerts["data"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|alert| {
                    let detail = alert["detail"].as_str().unwrap_or_default();
                    alert["rule"] == "slow"
                        && detail.ends_with("100% of them came from the consumer c1")
                })
        });
    }

    #[test]
    #[ignore = "takes minutes, needs faketime"]
    fn the_bills_of_two_hundred_customers_equal_what_was_served() {
        let (upstream, folder) = (Upstream::start("hello"), Folder::create());
        let mut cluster = followers::cluster(3);
        open_shop(&cluster.nodes[0], &upstream, CUSTOMERS);
        let mut edges = Vec::from([(); 2].map(|()| follower(&cluster.listens, &[READ_ONLY])));
        visit(&cluster, &edges);

        // A smaller plan keeps what was used, and a suspended customer uses nothing.
        let admin = &cluster.nodes[1].admin;
        admin.add("/consumer_groups/free/consumers", json!({"consumer": "c1"}));
        assert_eq!(
            admin.delete("/consumer_groups/pro/consumers/c1").status,
            204
        );
        assert_eq!(admin.put("/consumers/c2/suspension", json!({})).status, 204);
        for node in cluster.nodes.iter().chain(&edges) {
            wait_for("the node has both changes", || request(node, 2) == 403);
            assert_eq!(request(node, 1), 429);
        }

        for at in 0..3 {
            let mut node = cluster.nodes.remove(at);
            stop(&mut node);
            visit(&cluster, &edges);
            cluster.nodes.insert(at, node.restart());
            cluster.meet();
        }
        stop(&mut edges[0]);
        edges[0] = follower(&cluster.listens, &[READ_ONLY]);
        visit(&cluster, &edges);

        let month = report(&cluster.nodes[0])["from"].as_str().expect("a day")[..7].to_owned();
        let first_bills = served(&upstream, 0);
        assert_eq!((first_bills.len(), first_bills["c1"]), (CUSTOMERS, 5));
        for node in &cluster.nodes {
            assert_eq!(bill(node, &month), first_bills);
        }

        // A new cluster has the bills and the used quotas of a backup.
        let file = folder.path("backup.yml");
        assert!(
            cluster.nodes[2]
                .run(&["config", "db_export", &file])
                .success
        );
        let restored = Cluster::start(3);
        for _ in 0..2 {
            let import = restored.nodes[0].run(&["config", "db_import", &file]);
            assert!(import.success, "{import:?}");
        }
        until_open(&restored.nodes[1]);
        let total: usize = first_bills.values().sum();
        assert_eq!(report(&restored.nodes[1])["total"]["requests"], total);
        let quotas = restored.nodes[1].admin.get("/consumers/c9/quotas");
        assert_eq!(
            quotas.expect(200)["data"][0]["used"],
            first_bills["c9"] as f64
        );
        assert_eq!(request(&restored.nodes[1], 1), 429);
        drop(restored);

        // The next month has new quotas, and leaves the bills of this one alone.
        edges.iter_mut().chain(&mut cluster.nodes).for_each(stop);
        let (program, earlier) = (next_month(&folder), upstream.count());
        let later = |node: Node| node.restart_program(&program, &[]);
        cluster.nodes = cluster.nodes.drain(..).map(later).collect();
        cluster.meet();
        let edges = Vec::from_iter(edges.into_iter().map(later));
        visit(&cluster, &edges);

        let next = report(&cluster.nodes[0])["from"].as_str().expect("a day")[..7].to_owned();
        let next_bills = served(&upstream, earlier);
        assert_eq!((next_bills["c1"], next_bills.get("c2")), (3, None));
        assert_eq!(bill(&cluster.nodes[1], &next), next_bills);
        assert_eq!(bill(&cluster.nodes[1], &month), first_bills);
    }
}
