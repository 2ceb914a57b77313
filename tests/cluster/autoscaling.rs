//! Nodes that come and go, with the settings of an autoscaling group.

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use support::{Node, Upstream, free_ports, wait_for};

use super::replicas::SECRET;
use super::{agree, nodes, proxies, publish, ready, status};

type Settings = &'static [(&'static str, &'static str)];

/// Ephemeral nodes. The seeds of each are the machines that exist when it is created.
struct Group {
    settings: Settings,
    addresses: Vec<SocketAddr>,
    nodes: Vec<Node>,
    upstream: Upstream,
}

fn instance(listen: SocketAddr, seeds: &[SocketAddr], more: Settings) -> Node {
    let seeds = Vec::from_iter(seeds.iter().map(ToString::to_string));
    let settings = [
        ("cluster", "on"),
        ("cluster_secret", SECRET),
        ("cluster_ephemeral", "on"),
        ("cluster_listen", &listen.to_string()),
        ("cluster_seeds", &seeds.join(",")),
    ];
    Node::start(&[&settings[..], more].concat())
}

impl Group {
    /// Starts a cluster that serves `/first`.
    fn start(count: usize, settings: Settings) -> Self {
        let mut group = Self {
            settings,
            addresses: Vec::new(),
            nodes: Vec::new(),
            upstream: Upstream::start("from upstream"),
        };
        group.add(count);
        group.until_clean();

        publish(&group.nodes[0], "first", &group.upstream);
        group.until_serving();
        group
    }

    fn add(&mut self, count: usize) {
        self.addresses
            .extend((0..count).flat_map(|_| free_ports::<1>()));
        for listen in &self.addresses[self.nodes.len()..] {
            self.nodes
                .push(instance(*listen, &self.addresses, self.settings));
        }
    }

    fn kill(&mut self, number: usize) {
        self.nodes.remove(number).kill();
        self.addresses.remove(number);
    }

    /// Waits until exactly the running nodes are members, and have the same configuration.
    fn until_clean(&self) {
        for node in &self.nodes {
            wait_for("only the running nodes are members", || {
                let all = nodes(node);
                all.len() == self.nodes.len()
                    && agree(&all)
                    && all.iter().all(|node| node["member"] == true)
            });
        }
    }

    fn until_serving(&self) {
        self.until_clean();
        for node in &self.nodes {
            wait_for("the node serves the route", || proxies(node, "/first"));
        }
    }
}

#[test]
fn nodes_that_restart_together_open_although_a_member_has_died() {
    for replacements in [0, 1] {
        let mut group = Group::start(3, &[]);
        group.kill(0);
        group.add(replacements);
        for node in &group.nodes {
            wait_for("the node sees the running ones", || {
                ready(node) && super::alive(node) == group.nodes.len()
            });
        }

        group
            .nodes
            .iter()
            .for_each(|node| node.signal(Signal::SIGTERM));
        for node in &mut group.nodes {
            assert_eq!(node.exit_code(), Some(0));
        }
        group.nodes = group.nodes.drain(..).map(Node::restart).collect();
        group.until_serving();
    }
}

fn until_waiting_for_seeds(node: &Node) {
    wait_for("the node says what it waits for", || {
        assert!(!ready(node));
        status(node).to_string().contains("troop cluster resume")
    });
}

#[test]
fn new_nodes_do_not_start_an_empty_cluster_while_the_old_ones_are_paused() {
    let mut group = Group::start(2, &[]);
    group
        .nodes
        .iter()
        .for_each(|node| node.signal(Signal::SIGSTOP));
    group.add(2);
    group.nodes[2..].iter().for_each(until_waiting_for_seeds);

    group
        .nodes
        .iter()
        .for_each(|node| node.signal(Signal::SIGCONT));
    group.until_serving();
}

#[test]
fn one_command_starts_a_first_cluster_without_a_missing_seed() {
    let seeds = free_ports::<3>();
    let started = [0, 1].map(|number| instance(seeds[number], &seeds, &[]));
    started.iter().for_each(until_waiting_for_seeds);

    let resumed = started[0].run(&["cluster", "resume"]);
    assert!(resumed.success, "{resumed:?}");
    wait_for("both nodes are ready", || started.iter().all(ready));
}

#[test]
fn a_first_node_does_not_wait_for_its_own_address_behind_nat() {
    let [listen, public] = free_ports().map(|address| address.to_string());
    let node = Node::start(&[
        ("cluster", "on"),
        ("cluster_secret", SECRET),
        ("cluster_listen", &listen),
        ("cluster_advertise", &public),
        ("cluster_seeds", &public),
    ]);
    wait_for("the node is ready", || ready(&node));
}

#[test]
fn a_killed_majority_is_forgotten() {
    let mut group = Group::start(4, &[("cluster_forget_after", "5s")]);
    (0..3).for_each(|_| group.kill(0));
    group.until_serving();
}

#[test]
fn replacing_all_nodes_one_by_one_keeps_the_majority() {
    let mut group = Group::start(3, &[("cluster_max_isolation", "30")]);
    for _ in 0..3 {
        group.kill(0);
        group.add(1);
        group.until_serving();
    }
}

#[test]
fn a_node_from_a_disk_snapshot_is_seen_as_a_new_start() {
    let mut group = Group::start(2, &[("log_level", "debug")]);
    let mut node = group.nodes.pop().expect("two nodes");
    let (id, store) = (node.id(), node.prefix().join("data/troop.redb"));
    node.kill();
    let snapshot = std::fs::read(&store).expect("the store");

    for starts in 2..=3 {
        node.kill();
        std::fs::write(&store, &snapshot).expect("the store");
        node = node.restart();
        wait_for("gossip has found another start", || {
            let log = group.nodes[0].log();
            let found = log
                .lines()
                .filter(|line| line.contains("found a running node"));
            found.filter(|line| line.contains(&id)).count() >= starts
        });
    }

    group.nodes.push(node);
    group.until_serving();
}

#[test]
fn the_survivor_of_a_killed_majority_opens_after_its_restart() {
    let mut group = Group::start(3, &[]);
    (0..2).for_each(|_| group.kill(0));
    let mut survivor = group.nodes.remove(0);
    wait_for("the node is alone", || super::alive(&survivor) == 1);

    survivor.signal(Signal::SIGTERM);
    assert_eq!(survivor.exit_code(), Some(0));

    // On AWS, each start gets the instances that exist then as its seeds.
    let survivor = survivor.restart_with(&[("cluster_seeds", group.addresses[0].to_string())]);
    wait_for("the node serves", || proxies(&survivor, "/first"));
}

#[test]
fn an_empty_node_does_not_found_a_cluster_with_one_that_waits_for_a_seed() {
    let [missing, first, second] = free_ports();
    let started = [
        instance(first, &[first, missing], &[]),
        instance(second, &[first], &[]),
    ];
    started.iter().for_each(until_waiting_for_seeds);

    let _last = instance(missing, &[first], &[]);
    wait_for("both nodes are ready", || started.iter().all(ready));
}
