//! Clusters that have the same secret, and are kept apart by their names.

use std::net::SocketAddr;

use support::{Node, free_ports, program, wait_for};

use super::closed::until_closed;
use super::replicas::{Replicas, SECRET};
use super::{nodes, proxies, ready, status};

const NAMED: &[(&str, &str)] = &[("cluster_name", "shop/kong")];

/// The program of unnamed nodes, which is an earlier version if `PREVIOUS_TROOP` is set.
fn previous() -> String {
    std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned())
}

fn node(program: &str, listen: SocketAddr, more: &[(&str, &str)]) -> Node {
    let listen = listen.to_string();
    let settings = [
        ("cluster", "on"),
        ("cluster_secret", SECRET),
        ("cluster_listen", &listen),
    ];
    Node::start_program(program, &[&settings[..], more].concat())
}

#[test]
fn strangers_at_the_addresses_of_dead_members_neither_join_nor_close_the_survivor() {
    let mut replicas = Replicas::start_with(program(), 3, NAMED);
    replicas.nodes[1..].iter_mut().for_each(Node::kill);
    let strangers = [
        node(
            program(),
            replicas.addresses[1],
            &[("cluster_name", "blog/kong")],
        ),
        node(&previous(), replicas.addresses[2], &[]),
    ];

    for stranger in &strangers {
        wait_for("the stranger is ready", || ready(stranger));
        let id = stranger.id();
        wait_for("the survivor has met it", || {
            replicas.nodes[0].log().contains(&id)
        });
    }
    replicas.replace_pod(0);

    assert!(proxies(&replicas.nodes[0], "/first"));
    assert_eq!(nodes(&replicas.nodes[0]).len(), 3);
    for stranger in &strangers {
        assert_eq!(nodes(stranger).len(), 1);
        assert_eq!(stranger.admin.get("/services/first").status, 404);
    }
}

#[test]
fn an_unnamed_member_is_no_bridge_to_another_name() {
    let mut replicas = Replicas::start(program(), 2);
    replicas.resume_with(0, NAMED);
    replicas.until_clean();

    let ([listen], unnamed) = (free_ports(), replicas.addresses[1].to_string());
    let other = node(
        program(),
        listen,
        &[("cluster_name", "blog/kong"), ("cluster_seeds", &unnamed)],
    );
    until_closed(&other, "different values of cluster_name");
    assert_eq!(status(&other)["records"], 0);
}

#[test]
fn volumes_work_under_another_name_once_most_nodes_have_it() {
    let mut replicas = Replicas::start_with(program(), 2, NAMED);
    let renamed = [("cluster_name", "restored/kong")];
    replicas.stop(1);
    replicas.resume_with(1, &renamed);
    until_closed(&replicas.nodes[1], "different values of cluster_name");

    replicas.stop(0);
    replicas.resume_with(0, &renamed);
    replicas.until_clean();
    for node in &replicas.nodes {
        assert!(proxies(node, "/first"));
        assert_eq!(status(node)["name"], "restored/kong");
    }
}

#[test]
fn nodes_without_volumes_get_and_lose_the_name_at_each_step_of_a_rollout() {
    let addresses = free_ports::<3>();
    let seeds = addresses.map(|address| address.to_string()).join(",");
    let unnamed = [("cluster_seeds", &*seeds), ("cluster_ephemeral", "on")];
    let named = [&unnamed[..], NAMED].concat();

    let mut current = node(&previous(), addresses[0], &unnamed[1..]);
    wait_for("the first node is ready", || ready(&current));
    current
        .admin
        .add("/consumers", serde_json::json!({"username": "anna"}));

    for (program, listen, settings) in [
        (program(), addresses[1], &named[..]),
        (&previous(), addresses[2], &unnamed[..]),
    ] {
        let next = node(program, listen, settings);
        wait_for("the next node is ready", || ready(&next));
        next.admin.get("/consumers/anna").expect(200);
        current.kill();
        current = next;
    }
}
