//! Replicas as the Helm chart runs them: with one secret, a volume each, and complete seeds.
//! `tests/kubernetes` causes the same faults in a real cluster.

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Node, Upstream, free_ports, program, wait_for};

use super::limit_upgrades::previous_counts_apart;
use super::{agree, nodes, proxies, publish, ready, status, write};

pub(super) const SECRET: &str = "a secret with more than enough characters";

pub(super) struct Replicas {
    program: String,
    /// Further settings of replicas with an empty volume.
    settings: &'static [(&'static str, &'static str)],
    pub addresses: Vec<SocketAddr>,
    pub nodes: Vec<Node>,
    upstream: Upstream,
}

impl Replicas {
    /// Starts a cluster that serves `/first`.
    pub fn start(program: &str, count: usize) -> Self {
        Self::start_with(program, count, &[])
    }

    pub fn start_with(program: &str, count: usize, settings: &'static [(&str, &str)]) -> Self {
        let mut replicas = Self {
            program: program.to_owned(),
            settings,
            addresses: free_ports::<5>()[..count].to_vec(),
            nodes: Vec::new(),
            upstream: Upstream::start("from upstream"),
        };
        replicas.nodes = (0..count).map(|number| replicas.empty(number)).collect();
        replicas.until_clean();
        publish(&replicas.nodes[0], "first", &replicas.upstream);
        replicas.until_clean();
        replicas
    }

    fn seeds(&self) -> String {
        Vec::from_iter(self.addresses.iter().map(ToString::to_string)).join(",")
    }

    /// Starts a replica with an empty volume.
    fn empty(&self, number: usize) -> Node {
        let settings = [
            ("cluster", "on"),
            ("cluster_secret", SECRET),
            ("cluster_listen", &self.addresses[number].to_string()),
            ("cluster_seeds", &self.seeds()),
            ("cluster_seeds_complete", "on"),
            ("node_name", &format!("kong-{number}")),
        ];
        Node::start_program(&self.program, &[&settings[..], self.settings].concat())
    }

    pub fn stop(&mut self, number: usize) {
        self.nodes[number].signal(Signal::SIGTERM);
        assert_eq!(self.nodes[number].exit_code(), Some(0));
    }

    /// Starts a replica again with its volume, the current seeds and this version's program.
    pub fn resume(&mut self, number: usize) {
        self.resume_with(number, &[]);
    }

    pub fn resume_with(&mut self, number: usize, changed: &[(&str, &str)]) {
        let mut settings = vec![("cluster_seeds", self.seeds())];
        settings.extend(
            changed
                .iter()
                .map(|&(name, value)| (name, value.to_owned())),
        );

        let node = self.nodes.remove(number).restart_with(&settings);
        self.nodes.insert(number, node);
    }

    pub fn replace_pod(&mut self, number: usize) {
        self.stop(number);
        self.resume(number);
        wait_for("the replica is ready", || ready(&self.nodes[number]));
    }

    pub fn keep(&mut self, count: usize) {
        self.nodes.truncate(count);
        self.addresses.truncate(count);
    }

    /// Waits until exactly the running replicas are members, and have the same configuration.
    pub fn until_clean(&self) {
        for node in &self.nodes {
            wait_for("the replica is ready", || ready(node));
            wait_for("the cluster's status is clean", || {
                let all = nodes(node);
                all.len() == self.nodes.len()
                    && agree(&all)
                    && all
                        .iter()
                        .all(|node| node["member"] == true && node["last_error"].is_null())
            });
        }
    }

    /// Checks that the configuration has survived, and that a new limit of 100 allows 100.
    fn assert_whole(&self, name: &str) {
        self.until_clean();
        assert!(self.nodes.iter().all(|node| proxies(node, "/first")));
        publish(&self.nodes[0], name, &self.upstream);
        let config = json!({"year": 100, "policy": "cluster", "fault_tolerant": false});
        let plugin = json!({"name": "rate-limiting", "config": config});
        let plugins = format!("/routes/{name}/plugins");
        write(&self.nodes[0], "POST", &plugins, "all", plugin).expect(201);
        self.until_clean();
        let mut allowed = 0;
        wait_for("the whole limit is used", || {
            let requests = self.nodes.iter().cycle().take(150);
            allowed += requests
                .filter(|node| proxies(node, &format!("/{name}")))
                .count();
            allowed >= 100
        });
        assert_eq!(allowed, 100);
    }
}

#[test]
fn replicas_that_were_scaled_away_do_not_lower_limits_after_a_rolling_restart() {
    let mut replicas = Replicas::start(program(), 5);
    (3..5).for_each(|number| replicas.stop(number));
    replicas.keep(3);
    (0..3).for_each(|number| replicas.replace_pod(number));
    replicas.assert_whole("limited");
}

#[test]
fn a_replica_with_a_new_volume_and_address_replaces_the_old_one() {
    let mut replicas = Replicas::start(program(), 3);
    replicas.nodes[2].kill();
    [replicas.addresses[2]] = free_ports();
    replicas.nodes[2] = replicas.empty(2);
    (0..2).for_each(|number| replicas.replace_pod(number));
    replicas.assert_whole("limited");
}

#[test]
fn a_smaller_reinstall_needs_no_majority_of_the_old_members() {
    let mut replicas = Replicas::start(program(), 3);
    (0..3).for_each(|number| replicas.stop(number));
    replicas.keep(1);
    replicas.resume(0);
    replicas.assert_whole("limited");
}

#[test]
fn a_write_during_a_power_failure_survives_the_replacement_of_the_other_pods() {
    let mut replicas = Replicas::start(program(), 3);
    replicas.nodes[0].kill();
    publish(&replicas.nodes[1], "meanwhile", &replicas.upstream);
    (1..3).for_each(|number| replicas.nodes[number].kill());
    (1..3).for_each(|number| replicas.resume(number));
    replicas.addresses.extend(free_ports::<1>());
    replicas.nodes.push(replicas.empty(3));
    for node in &replicas.nodes[1..] {
        wait_for("it serves the write", || {
            ready(node) && proxies(node, "/meanwhile")
        });
        wait_for("the failed node is still a member", || {
            nodes(node).len() == 4
        });
    }
    replicas.resume(0);
    replicas.assert_whole("limited");
}

#[test]
fn replicas_with_empty_volumes_wait_for_a_late_peer() {
    let mut replicas = Replicas::start(program(), 3);
    replicas.nodes.iter_mut().for_each(Node::kill);
    (1..3).for_each(|number| replicas.nodes[number] = replicas.empty(number));
    for node in &replicas.nodes[1..] {
        wait_for("the replica says what it waits for", || {
            assert!(!ready(node));
            status(node)
                .to_string()
                .contains("when all cluster_seeds respond")
        });
        assert_eq!(
            node.admin
                .post("/consumers", json!({"username": "anna"}))
                .status,
            503
        );
    }
    replicas.resume(0);
    replicas.assert_whole("limited");
}

/// The replicas get a cluster name one by one, and then the first loses it again. With the path of
/// an earlier version's program in `PREVIOUS_TROOP`, this is a rolling upgrade and a rollback.
#[test]
fn all_replicas_exchange_changes_at_each_step_of_a_rollout() {
    let previous = std::env::var("PREVIOUS_TROOP");
    let mut replicas = Replicas::start(previous.as_deref().unwrap_or(program()), 3);
    for step in 0..4 {
        replicas.stop(step % 3);
        if step < 3 {
            replicas.resume_with(step, &[("cluster_name", "shop/kong")]);
        } else {
            let unnamed = [("cluster_name", String::new())];
            let node = replicas
                .nodes
                .remove(0)
                .restart_program(&replicas.program, &unnamed);
            replicas.nodes.insert(0, node);
        }

        let is_mixed = step != 2;
        if is_mixed && previous_counts_apart() {
            replicas.until_clean();
        } else {
            replicas.assert_whole(&format!("step-{step}"));
        }
        for (number, writer) in replicas.nodes.iter().enumerate() {
            let path = format!("/consumers/of-{step}-{number}");
            for (method, status) in [("PUT", 200), ("DELETE", 404)] {
                let written = write(writer, method, &path, "all", json!({}));
                assert_eq!(written.header("x-cluster-applied"), Some("3/3"));
                assert!(
                    replicas
                        .nodes
                        .iter()
                        .all(|node| node.admin.get(&path).status == status)
                );
            }
            assert_eq!(writer.metric("troop_cluster_undecodable_total"), 0.0);
        }
    }
}
