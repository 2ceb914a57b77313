//! Rolling upgrades and rollbacks. With the path of an earlier version's program in
//! `PREVIOUS_TROOP`, members and followers of both versions work together here.

use serde_json::json;
use support::{Node, Upstream, free_ports, program, wait_for};

use super::{KEY, WITH_KEY, WRITABLE, link, publish_with_key, wait_for_problem, wait_for_status};
use crate::limit_upgrades::previous_counts_apart;
use crate::replicas::SECRET;
use crate::{agree, nodes, proxies, publish, write};

pub(super) fn previous() -> String {
    std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned())
}

const LIMIT: usize = 8;

/// What a client has used of [`LIMIT`].
#[derive(Debug, Default)]
struct Usage {
    client: usize,
    allowed: usize,
    /// On a busy machine, requests time out. They may have been counted or not.
    timed_out: usize,
}

impl Usage {
    /// Sends requests until the limit has decided one. Returns whether it was allowed.
    fn request(&mut self, node: &Node) -> bool {
        let (client, mut status) = (self.client.to_string(), 0);
        wait_for("the limit decides a request", || {
            let headers = [("Client", &*client)];
            status = node.proxy.send("GET", "/limited", &headers, "").status;
            self.timed_out += usize::from(status == 500);
            matches!(status, 200 | 429)
        });

        self.allowed += usize::from(status == 200);
        status == 200
    }

    #[track_caller]
    fn assert_gets_exactly_its_rest(&mut self, nodes: &[Node]) {
        for node in nodes
            .iter()
            .cycle()
            .take(LIMIT + nodes.len() - self.allowed)
        {
            self.request(node);
        }
        let is_exact = (self.allowed..=self.allowed + self.timed_out).contains(&LIMIT);
        assert!(is_exact, "{self:?}");
    }
}

fn add_limit(node: &Node, upstream: &Upstream) {
    publish(node, "limited", upstream);
    let config = json!({"year": LIMIT, "policy": "cluster", "fault_tolerant": false,
        "limit_by": "header", "header_name": "Client"});
    let plugin = json!({"name": "rate-limiting", "config": config});
    node.admin.add("/routes/limited/plugins", plugin);
}

#[test]
fn no_change_and_no_count_is_lost_at_any_step_of_a_rollout() {
    let (previous, upstream) = (previous(), Upstream::start("from upstream"));
    let addresses = free_ports::<2>().map(|address| address.to_string());
    let seeds = addresses.join(",");

    // The first two nodes are members, and each of the others follows one of them.
    let mut all = Vec::new();
    for address in &addresses {
        let own = [("cluster_listen", &**address), ("cluster_seeds", &seeds)];
        let settings = [
            &own[..],
            &[("cluster", "on"), ("cluster_secret", SECRET), WRITABLE],
        ]
        .concat();
        all.push(Node::start_program(&previous, &settings));
    }
    wait_until_members_agree(&all);
    add_limit(&all[0], &upstream);
    publish_with_key(&all[0], &upstream);
    for address in &addresses {
        let settings = [("cluster_follow", &**address), WRITABLE];
        all.push(Node::start_program(&previous, &settings));
    }
    for node in &all {
        wait_for_status(node, WITH_KEY, 200);
    }

    let (mut idle_clients, checks_counts) = (Vec::new(), !previous_counts_apart());
    let upgrade = [0, 3, 1, 2].map(|number| (number, program()));
    let rollback = [2, 1, 3, 0].map(|number| (number, &*previous));
    for (step, (number, next)) in upgrade.into_iter().chain(rollback).enumerate() {
        // One client returns right after this step, and the other only after the rollback.
        let [mut active, mut idle] = [2 * step, 2 * step + 1].map(|client| Usage {
            client,
            ..Usage::default()
        });
        for node in all.iter().filter(|_| checks_counts) {
            assert!(active.request(node) && idle.request(node), "step {step}");
        }
        let route = json!({"name": format!("step-{step}"), "paths": [format!("/step-{step}/")]});
        all[number].admin.add("/services/orders/routes", route);

        // The node misses a revocation and a request.
        let mut node = all.remove(number);
        assert!(node.run(&["stop"]).success);
        node.exit_code();
        assert_eq!(all[0].admin.delete(KEY).status, 204);
        assert!(!checks_counts || active.request(&all[0]), "step {step}");
        all.insert(number, node.restart_program(next, &[]));
        wait_until_members_agree(&all[..2]);
        for node in &all {
            wait_for_status(node, WITH_KEY, 401);
        }

        wait_for("the follower passes a change on", || {
            write(&all[2], "PUT", KEY, "all", json!({})).status == 200
        });
        for node in &all {
            wait_for_status(node, WITH_KEY, 200);
            wait_for("the barrier is reached", || {
                node.admin.post("/cluster/barrier", json!({})).status == 200
            });
        }

        if checks_counts {
            active.assert_gets_exactly_its_rest(&all);
        }
        idle_clients.push(idle);
    }

    for (step, mut idle) in idle_clients.into_iter().enumerate() {
        if checks_counts {
            idle.assert_gets_exactly_its_rest(&all);
        }
        let path = format!("/step-{step}/");
        assert!(all.iter().all(|node| proxies(node, &path)), "{path}");
    }
}

fn wait_until_members_agree(members: &[Node]) {
    for member in members {
        wait_for("the members agree", || {
            let known = nodes(member);
            known.len() == members.len() && agree(&known)
        });
    }
}

#[test]
fn a_follower_of_the_previous_release_keeps_its_copy_too() {
    let (previous, upstream) = (previous(), Upstream::start("from upstream"));
    let [address] = free_ports::<1>().map(|address| address.to_string());
    let settings = [("cluster_listen", &*address), WRITABLE];
    let member = Node::start_program(&previous, &settings);
    publish(&member, "before", &upstream);
    let follower = Node::start_program(&previous, &[("cluster_follow", &address), WRITABLE]);
    wait_for_status(&follower, "/before", 200);

    let member = member.restart();
    publish(&member, "upgraded", &upstream);
    wait_for_status(&follower, "/upgraded", 200);

    drop(member);
    let empty = Node::start(&settings);
    publish(&empty, "after", &upstream);
    wait_for_problem(&follower, "the follower keeps its own");
    assert!(link(&follower)["member"].is_null() && proxies(&follower, "/before"));

    assert!(empty.run(&["changes", "lost", "--discard"]).success);
    wait_for_status(&follower, "/after", 200);
}
