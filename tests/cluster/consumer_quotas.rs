//! An operator reads and resets a consumer's quota on any node, with each policy.

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Node, troop, wait_for};

use crate::guarantees::topology::{Gateway, Topology, WITH_KEY};

const QUOTAS: &str = "/consumers/anna/quotas";
const LIMIT: u64 = 20;
const YEAR: u64 = 31_536_000;

/// Both plugins, with a window that doesn't end during the test.
fn plugins(policy: &str, redis: &Value) -> [Value; 2] {
    let advanced = json!({"limit": [LIMIT], "window_size": [YEAR], "strategy": policy,
        "sync_rate": 0, "redis": redis, "disable_penalty": true});
    [
        (
            "rate-limiting",
            json!({"year": LIMIT, "policy": policy, "redis": redis}),
        ),
        ("rate-limiting-advanced", advanced),
    ]
    .map(|(name, config)| json!({"name": name, "instance_name": "limit", "config": config}))
}

/// What Anna has used on all nodes together. `None` unless the counters are available.
fn used(node: &Node) -> Option<f64> {
    let quotas = node.admin.get(QUOTAS).expect(200);
    let windows = quotas["data"].as_array().filter(|list| !list.is_empty())?;
    windows.iter().map(|window| window["used"].as_f64()).sum()
}

/// How many requests nodes have decided alone, because the counter's owner was too slow.
fn counted_alone(gateway: &Gateway) -> f64 {
    let of_node = |node: &&Node| {
        node.metric("troop_cluster_limits_local_only_total")
            + node.metric("troop_follower_limits_local_only_total")
    };
    gateway.proxies().iter().map(of_node).sum()
}

/// Waits until all nodes report these requests. Only those may be missing that nodes have decided
/// alone since there were `alone_before` of them, as happens on a busy machine.
#[track_caller]
fn wait_for_use(gateway: &Gateway, requests: usize, alone_before: f64, what: &str) {
    let requests = requests as f64;
    for node in gateway.admins() {
        wait_for(&format!("{what}: {requests} are used"), || {
            let at_least = requests - (counted_alone(gateway) - alone_before);
            used(node).is_some_and(|used| (at_least..=requests).contains(&used))
        });
    }
}

/// Resets the quota, and waits until all nodes have the reset.
fn reset(gateway: &Gateway) {
    let wait = [("X-Cluster-Wait", "all")];
    let admin = &gateway.members[0].admin;
    admin.send("DELETE", QUOTAS, &wait, "").expect(204);
}

/// Sends requests until one is counted. The limit may not have reached the node yet.
fn count_one(node: &Node) {
    wait_for("a request is counted", || {
        let response = node.proxy.get(WITH_KEY);
        response.status == 200 && response.header("RateLimit-Limit").is_some()
    });
}

fn check(topology: Topology, policies: &[&str], redis: &Value) {
    let gateway = Gateway::start(topology);
    let (first, admins, proxies) = (&gateway.members[0], gateway.admins(), gateway.proxies());
    let (last_admin, last_proxy) = (admins[admins.len() - 1], proxies[proxies.len() - 1]);

    for plugin in policies.iter().flat_map(|policy| plugins(policy, redis)) {
        let what = plugin.to_string();
        first.admin.add("/routes/orders/plugins", plugin);
        let alone = counted_alone(&gateway);
        proxies.iter().for_each(|node| count_one(node));
        wait_for_use(&gateway, proxies.len(), alone, &what);

        wait_for("the quota is used up", || {
            (0..LIMIT).any(|_| last_proxy.proxy.get(WITH_KEY).status == 429)
        });
        let address = last_admin.admin.to_string();
        let done = troop(&["quotas", "anna", "--reset", "-a", &address], &[]);
        assert!(done.success, "{what}: {done:?}");
        let alone = counted_alone(&gateway);
        wait_for_use(&gateway, 0, alone, &what);

        count_one(last_proxy);
        wait_for_use(&gateway, 1, alone, &what);
        let printed = troop(&["quotas", "anna", "-a", &address], &[]);
        assert!(printed.stdout.contains(" of 20 per"), "{printed:?}");

        first.admin.delete("/plugins/limit").expect(204);
        for node in &proxies {
            wait_for("the limit is gone", || {
                node.proxy.get(WITH_KEY).header("RateLimit-Limit").is_none()
            });
        }
        reset(&gateway);
    }
}

#[test]
#[ignore = "slow"]
fn members_and_followers_read_and_reset_a_quota() {
    check(Topology::MembersWithFollowers, &["cluster"], &json!({}));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "takes minutes"]
    fn local_quotas_are_read_and_reset_on_all_nodes() {
        check(Topology::MembersWithFollowers, &["local"], &json!({}));
    }

    #[test]
    #[ignore = "takes minutes, needs redis"]
    fn a_quota_in_redis_is_read_and_reset() {
        let server = RedisServer::start();
        let redis = json!({"host": "127.0.0.1", "port": server.port});
        check(Topology::MembersWithFollowers, &["redis"], &redis);
    }

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn a_quota_in_postgres_is_read_and_reset() {
        check(Topology::PostgresWithFollowers, &["cluster"], &json!({}));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn a_control_plane_reads_and_resets_a_quota() {
        check(Topology::Hybrid, &["local"], &json!({}));
    }
}
