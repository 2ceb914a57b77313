//! Commands to all nodes reach followers too: purges, health overrides and log levels.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::{Value, json};
use support::{Node, PostgresServer, Response, Upstream, free_ports, wait_for};
use troop::services::disk_cache::DiskCache;

use super::versions::previous;
use super::{READ_ONLY, WRITABLE, cluster, follower, member};
use crate::link::Link;
use crate::publish;
use crate::replicas::SECRET;

const TARGET: &str = "/upstreams/pool/targets/127.0.0.1:9";

/// Adds the cached route `/cached`, and an upstream with [`TARGET`]. Returns the route's server.
fn configure(node: &Node) -> Upstream {
    let server = Upstream::respond(|_| Response::ok("text").with("Content-Type", "text/plain"));
    publish(node, "cached", &server);
    let config = json!({"strategy": "memory", "ignore_headers": ["Host"]});
    node.add_plugin("proxy-cache", config);

    let checks = json!({"passive": {"unhealthy": {"http_failures": 100}}});
    let admin = node.admin;
    admin.add(
        "/upstreams",
        json!({"name": "pool", "healthchecks": checks}),
    );
    admin.add("/upstreams/pool/targets", json!({"target": "127.0.0.1:9"}));
    server
}

/// Requests a page. Returns whether it was cached, as it is afterwards.
fn is_hit(node: &Node, page: &str) -> bool {
    let response = node.proxy.get(&format!("/cached/{page}"));
    response.header("X-Cache-Status") == Some("Hit")
}

/// Caches a page on this node, and returns the path that purges it.
fn cache(node: &Node, page: &str) -> String {
    wait_for("the page is cached", || is_hit(node, page));
    let response = node.proxy.get(&format!("/cached/{page}"));
    format!(
        "/proxy-cache/{}",
        response.header("X-Cache-Key").expect("a key")
    )
}

fn set_health(node: &Node, state: &str) {
    let response = node.admin.put(&format!("{TARGET}/{state}"), Value::Null);
    assert_eq!(response.status, 204, "{}", response.text());
}

#[track_caller]
fn wait_for_health(node: &Node, state: &str) {
    wait_for(&format!("the target is {state}"), || {
        let health = node.admin.get("/upstreams/pool/health").expect(200);
        health["data"][0]["health"] == state
    });
}

/// Waits until the follower has executed all earlier commands of this node.
fn synchronize(sender: &Node, follower: &Node) {
    for (command, state) in [("unhealthy", "UNHEALTHY"), ("healthy", "HEALTHY")] {
        set_health(sender, command);
        wait_for_health(follower, state);
    }
}

fn log_level(node: &Node) -> Value {
    node.admin
        .get("/debug/node/log-level?details=1")
        .expect(200)["level"]
        .take()
}

/// Sends each kind of command to `sender`, and checks its effect on followers of `member`.
fn assert_commands_arrive(sender: &Node, member: SocketAddr) {
    let first = follower(&[member], &[READ_ONLY]);
    wait_for("the follower has the configuration", || {
        first.admin.get("/upstreams/pool/health").json()["data"][0].is_object()
    });
    synchronize(sender, &first);

    // Only the follower has these responses.
    let [purge, _] = ["one", "two"].map(|page| cache(&first, page));
    assert_eq!(sender.admin.delete(&purge).status, 204);
    wait_for("the page is purged", || !is_hit(&first, "one"));
    assert!(is_hit(&first, "two"));
    assert_eq!(sender.admin.delete("/proxy-cache").status, 204);
    wait_for("the cache is cleared", || !is_hit(&first, "two"));

    // An override also applies to followers that start later.
    set_health(sender, "unhealthy");
    wait_for_health(&first, "UNHEALTHY");
    wait_for_health(&follower(&[member], &[READ_ONLY]), "UNHEALTHY");

    let of_members = "/debug/cluster/control-planes-nodes/log-level/crit";
    sender.admin.put(of_members, json!({})).expect(200);
    assert_ne!(log_level(&first), "crit");
    let of_all = "/debug/cluster/log-level/error";
    sender.admin.put(of_all, json!({})).expect(200);
    wait_for("the log level changes", || log_level(&first) == "error");
}

#[test]
fn commands_reach_the_followers_of_a_single_node() {
    let (member, address) = member(&[]);
    let _server = configure(&member);
    assert_commands_arrive(&member, address);
}

#[test]
fn commands_reach_the_followers_of_another_member() {
    let cluster = cluster(2);
    let _server = configure(&cluster.nodes[0]);
    assert_commands_arrive(&cluster.nodes[0], cluster.listens[1]);
}

#[test]
#[ignore = "needs postgres"]
fn commands_reach_the_followers_of_another_node_with_the_same_database() {
    let (database, [address]) = (PostgresServer::start(), free_ports());
    let _member = database.node(&[("cluster_listen", &address.to_string()), READ_ONLY]);
    let sender = database.node(&[]);
    let _server = configure(&sender);
    assert_commands_arrive(&sender, address);
}

#[test]
fn a_follower_gets_the_purge_that_it_has_missed_from_its_next_member() {
    let cluster = cluster(2);
    let _server = configure(&cluster.nodes[0]);
    cluster.meet();
    let [first, second] = [0, 1].map(|member| Link::to(cluster.listens[member]));
    second.block(Ipv4Addr::LOCALHOST.into());
    let follower = follower(&[first.address, second.address], &[WRITABLE]);
    synchronize(&cluster.nodes[0], &follower);
    let [purge, _] = ["one", "two"].map(|page| cache(&follower, page));
    cache(&cluster.nodes[0], "one");

    first.block(Ipv4Addr::LOCALHOST.into());
    assert_eq!(cluster.nodes[0].admin.delete(&purge).status, 204);
    assert!(is_hit(&follower, "one"));

    second.mend();
    wait_for("the page is purged", || !is_hit(&follower, "one"));
    assert!(is_hit(&follower, "two"));
}

#[test]
fn a_follower_that_has_missed_too_many_purges_clears_its_cache() {
    let (member, address) = member(&[]);
    let _server = configure(&member);
    let link = Link::to(address);
    let follower = follower(&[link.address], &[READ_ONLY]);
    synchronize(&member, &follower);
    let [first, other] = ["one", "other"].map(|page| cache(&follower, page));
    let purge_repeatedly = |path: &str| {
        for _ in 0..256 {
            assert!([204, 404].contains(&member.admin.delete(path).status));
        }
    };

    // A follower that keeps up isn't affected when later purges replace earlier ones.
    purge_repeatedly(&other);
    synchronize(&member, &follower);
    member.admin.delete(&other);
    synchronize(&member, &follower);
    assert!(is_hit(&follower, "one"));

    cache(&follower, "two");
    link.block(Ipv4Addr::LOCALHOST.into());
    member.admin.delete(&first);
    purge_repeatedly(&other);
    link.mend();
    wait_for("the cache is cleared", || !is_hit(&follower, "two"));
    assert!(!is_hit(&follower, "one"));
}

#[test]
fn commands_are_listed_neither_as_sessions_nor_as_changes() {
    let (member, _) = member(&[]);
    let _server = configure(&member);
    let shown = || {
        let lists = ["/sessions", "/changes"].map(|path| member.admin.get(path).expect(200));
        lists.map(|list| list["data"].clone())
    };
    let before = shown();

    assert_eq!(member.admin.delete("/proxy-cache").status, 204);
    set_health(&member, "unhealthy");
    assert_eq!(shown(), before);
}

/// The IDs of [`TARGET`] and of its upstream.
fn target_ids(node: &Node) -> (String, Value) {
    let target = node.admin.get(TARGET).expect(200);
    let id = target["id"].as_str().expect("an ID").to_owned();
    (id, target["upstream"]["id"].clone())
}

#[test]
fn the_manual_health_in_a_file_of_the_previous_release_reaches_followers() {
    let (mut member, address) = member(&[]);
    let _server = configure(&member);
    let (target, upstream) = target_ids(&member);
    member.kill();

    let marks = json!([{"at": 1, "address": null, "healthy": false}]);
    let saved = json!({"since": 0, "messages": {},
        "overrides": {target: [1, {"upstream": upstream, "marks": marks}]}});
    let disk = DiskCache::new(member.prefix().join("cache"));
    let saving = disk.save("commands for followers", &saved);
    troop_plugin::testing::run(saving).expect("a file");

    let _member = member.restart();
    wait_for_health(&follower(&[address], &[READ_ONLY]), "UNHEALTHY");
}

#[test]
#[ignore = "needs postgres"]
fn the_manual_health_in_a_database_of_the_previous_release_reaches_followers() {
    let (database, [address]) = (PostgresServer::start(), free_ports());
    let member = database.node(&[("cluster_listen", &address.to_string()), READ_ONLY]);
    let _server = configure(&member);

    let (target, upstream) = target_ids(&member);
    let selector = json!({"upstream": upstream, "target": target, "address": null});
    let command = json!({"health": {"selector": selector, "healthy": false}});
    database.query(&format!(
        "INSERT INTO troop_commands (number, node, command) \
         VALUES ((extract(epoch FROM now()) * 1e6)::bigint, '{target}', '{command}')"
    ));

    let _member = member.restart();
    wait_for_health(&follower(&[address], &[READ_ONLY]), "UNHEALTHY");
}

/// With the path of an earlier version's program in `PREVIOUS_TROOP`, the nodes start with that.
#[test]
fn manual_health_outlasts_a_rollout_in_which_commands_disturb_no_node() {
    let (previous, addresses) = (previous(), free_ports::<2>());
    let seeds = addresses.map(|address| address.to_string()).join(",");
    let [first, second] = addresses.map(|address| {
        let listen = address.to_string();
        let own = [("cluster_listen", &*listen), ("cluster_seeds", &seeds)];
        let common = [("cluster", "on"), ("cluster_secret", SECRET), READ_ONLY];
        Node::start_program(&previous, &[&own[..], &common].concat())
    });
    wait_for("the cluster is ready", || {
        crate::ready(&first) && crate::ready(&second)
    });
    let _server = configure(&first);
    let follows = [("cluster_follow", &*addresses[0].to_string()), READ_ONLY];
    let edge = Node::start_program(&previous, &follows);
    set_health(&first, "unhealthy");
    wait_for("the follower is ready", || crate::ready(&edge));
    wait_for_health(&edge, "UNHEALTHY");

    let mut nodes = vec![first, second, edge];
    for step in 0..nodes.len() {
        let upgraded = nodes.remove(step).restart_program(support::program(), &[]);
        nodes.insert(step, upgraded);
        for member in &nodes[..2] {
            wait_for("the member accepts a purge", || {
                member.admin.delete("/proxy-cache").status == 204
            });
        }
        wait_for("all nodes have the rows", || {
            nodes[0].admin.post("/cluster/barrier", json!({})).status == 200
        });

        for node in &nodes {
            wait_for_health(node, "UNHEALTHY");
            assert_eq!(node.proxy.get("/cached/one").status, 200);
        }
    }
    wait_for_health(&follower(&addresses, &[READ_ONLY]), "UNHEALTHY");
}

#[test]
fn a_purge_outlasts_a_single_member_that_is_killed_right_after_it() {
    let (mut member, address) = member(&[]);
    let _server = configure(&member);
    let link = Link::to(address);
    let follower = follower(&[link.address], &[READ_ONLY]);
    synchronize(&member, &follower);
    cache(&follower, "one");

    link.block(Ipv4Addr::LOCALHOST.into());
    assert_eq!(member.admin.delete("/proxy-cache").status, 204);
    member.kill();

    let _member = member.restart();
    link.mend();
    wait_for("the cache is cleared", || !is_hit(&follower, "one"));
}

#[test]
fn a_purge_that_waits_for_all_nodes_is_in_effect_on_followers() {
    let cluster = cluster(2);
    let _server = configure(&cluster.nodes[0]);
    cluster.meet();
    let follower = follower(&cluster.listens[1..], &[READ_ONLY]);
    wait_for("the member knows the follower", || {
        crate::status(&cluster.nodes[0])["followers"]["current"] == 1
    });

    let mut confirmed = 0;
    wait_for("ten purges were confirmed in time", || {
        wait_for("the page is cached", || is_hit(&follower, "one"));
        let purged = crate::write(
            &cluster.nodes[0],
            "DELETE",
            "/proxy-cache",
            "all",
            json!({}),
        );
        assert_eq!(purged.status, 204);
        if purged.header("X-Cluster-Pending").is_none() {
            assert!(!is_hit(&follower, "one"));
            confirmed += 1;
        }
        confirmed == 10
    });
}

/// Restarts a member, and checks that its follower keeps its cache.
fn assert_cache_survives(member: Node, address: SocketAddr) {
    let _server = configure(&member);
    let follower = follower(&[address], &[READ_ONLY]);
    synchronize(&member, &follower);
    cache(&follower, "one");

    let member = member.restart();
    wait_for("the follower is back", || {
        crate::status(&member)["followers"]["current"] == 1
    });
    synchronize(&member, &follower);
    assert!(is_hit(&follower, "one"));
}

#[test]
fn the_restart_of_a_single_member_clears_no_cache() {
    let (member, address) = member(&[]);
    assert_cache_survives(member, address);
}

#[test]
#[ignore = "needs postgres"]
fn the_restart_of_a_member_with_postgres_clears_no_cache() {
    let (database, [address]) = (PostgresServer::start(), free_ports());
    let member = database.node(&[("cluster_listen", &address.to_string()), READ_ONLY]);
    assert_cache_survives(member, address);
}

#[test]
fn commands_that_are_only_for_members_are_refused_by_name() {
    let cluster = cluster(1);
    let settings = [READ_ONLY, ("node_name", "edge")];
    let follower = follower(&cluster.listens, &settings);

    let path = format!("/cluster/nodes/{}/ready", follower.id());
    let refused = (cluster.nodes[0].admin).post(&path, json!({"status": "draining"}));
    let message = "edge is a follower, and this only works for members";
    assert_eq!(refused.expect(400)["message"], message);

    let done = follower.run(&["cluster", "status"]);
    assert!(done.stderr.contains("is a follower"), "{}", done.stderr);
}
