//! Followers, with a single node, a cluster or PostgreSQL as their members.

mod admin;
mod commands;
mod configuration;
mod health;
mod limits;
mod origins;
mod outages;
mod peer;
mod proposals;
mod protocol;
mod quotas;
mod rights;
mod status;
mod versions;
mod wire;

use std::net::SocketAddr;

use serde_json::{Value, json};
use support::{Node, Upstream, free_ports, wait_for};

use super::{Cluster, publish, ready};

pub const WRITABLE: (&str, &str) = (
    "cluster_follower_secret",
    "5d1f0c7a9be34826a0f7c3d94e61b8527c09ad3e",
);
pub const READ_ONLY: (&str, &str) = (
    "cluster_read_only_secret",
    "b83e6a15f2c9470d8e5b1a7c36f094d2e8a5713c",
);
/// Gives a member its first user, with this token.
const PASSWORD: (&str, &str) = ("password", "the-first-token");
const TOKEN: (&str, &str) = ("Kong-Admin-Token", PASSWORD.1);

/// Starts a single node that accepts both kinds of followers. Returns it with its port for them.
pub fn member(more: &[(&str, &str)]) -> (Node, SocketAddr) {
    let [address] = free_ports();
    (member_at(address, more), address)
}

fn member_at(address: SocketAddr, more: &[(&str, &str)]) -> Node {
    let listen = address.to_string();
    Node::start(&[&[("cluster_listen", &*listen), WRITABLE, READ_ONLY], more].concat())
}

/// Starts a cluster whose members accept both kinds of followers.
pub fn cluster(members: usize) -> Cluster {
    let mut cluster = Cluster::start(0);
    for _ in 0..members {
        cluster.add_with(&[WRITABLE, READ_ONLY]);
    }
    cluster.meet();
    cluster
}

/// Starts a follower, and doesn't wait for its configuration. `settings` must have a credential.
pub fn start_follower(members: &[SocketAddr], settings: &[(&str, &str)]) -> Node {
    let members = Vec::from_iter(members.iter().map(SocketAddr::to_string)).join(",");
    Node::start(&[&[("cluster_follow", &*members)], settings].concat())
}

/// Starts a follower, and waits until it is ready.
pub fn follower(members: &[SocketAddr], settings: &[(&str, &str)]) -> Node {
    let follower = start_follower(members, settings);
    wait_for("the follower is ready", || ready(&follower));
    follower
}

/// Restarts a follower that has no member, and waits until it has given up on them.
fn restart_with_copy(follower: Node) -> Node {
    let follower = follower.restart();
    wait_for_problem(&follower, "cannot connect");
    follower
}

/// What a follower says about its connection.
fn link(follower: &Node) -> Value {
    follower.status.get("/status").expect(200)["follower"].take()
}

#[track_caller]
fn wait_for_problem(follower: &Node, part: &str) {
    wait_for(&format!("the follower reports: {part}"), || {
        let link = link(follower);
        link["problem"]
            .as_str()
            .is_some_and(|text| text.contains(part))
    });
}

#[track_caller]
fn wait_for_status(node: &Node, path: &str, status: u16) {
    wait_for(&format!("{path} has the status {status}"), || {
        node.proxy.responds_with(status, path)
    });
}

/// Publishes [`WITH_KEY`]. Deleting [`KEY`] revokes its key.
fn publish_with_key(node: &Node, upstream: &Upstream) {
    publish(node, "orders", upstream);
    let admin = node.admin;
    admin.add("/routes/orders/plugins", json!({"name": "key-auth"}));
    admin.add("/consumers", json!({"username": "anna"}));
    admin.add("/consumers/anna/key-auth", json!({"key": "annas-key"}));
}

const WITH_KEY: &str = "/orders?apikey=annas-key";
const KEY: &str = "/consumers/anna/key-auth/annas-key";

/// Adds consumers with one change. Each has about `size` bytes.
fn add_consumers(node: &Node, count: usize, size: usize) {
    let requests = (0..count).map(|number| {
        let body = json!({"username": format!("user-{number}"),
            "custom_id": format!("{number}-{}", "x".repeat(size))});
        json!({"method": "POST", "path": "/consumers", "body": body})
    });
    let batch = json!({"requests": Vec::from_iter(requests)});
    node.admin.post("/batch", batch).expect(200);
}
