//! An operator reads and resets a consumer's quota on any node, with each policy.

use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Node, troop, wait_for};

use crate::guarantees::topology::{Gateway, Topology, WITH_KEY};

const QUOTAS: &str = "/consumers/anna/quotas";
const LIMIT: u64 = 100;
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

#[track_caller]
fn wait_for_use(gateway: &Gateway, expected: u64, what: &str) {
    for node in gateway.admins() {
        wait_for(&format!("{what}: {expected} are used"), || {
            used(node) == Some(expected as f64)
        });
    }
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
        proxies.iter().for_each(|node| count_one(node));
        wait_for_use(&gateway, proxies.len() as u64, &what);

        wait_for("the quota is used up", || {
            (0..LIMIT).any(|_| last_proxy.proxy.get(WITH_KEY).status == 429)
        });
        let address = last_admin.admin.to_string();
        let reset = troop(&["quotas", "anna", "--reset", "-a", &address], &[]);
        assert!(reset.success, "{what}: {reset:?}");
        wait_for_use(&gateway, 0, &what);

        count_one(last_proxy);
        wait_for_use(&gateway, 1, &what);
        let printed = troop(&["quotas", "anna", "-a", &address], &[]);
        assert!(printed.stdout.contains("1 of 100 per"), "{printed:?}");

        first.admin.delete("/plugins/limit").expect(204);
        for node in &proxies {
            wait_for("the limit is gone", || {
                node.proxy.get(WITH_KEY).header("RateLimit-Limit").is_none()
            });
        }
        first.admin.delete(QUOTAS).expect(204);
    }
}

#[test]
#[ignore = "slow"]
fn members_and_followers_read_and_reset_a_quota() {
    check(
        Topology::MembersWithFollowers,
        &["local", "cluster"],
        &json!({}),
    );
}

mod long {
    use super::*;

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
