//! Clusters whose nodes share a secret instead of having certificates.

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Folder, Node, free_ports, troop, wait_for};

use super::{agree, nodes, ready};

const OLD: &str = "an old secret with enough characters";
const NEW: &str = "a new secret with enough characters!";

fn node(secret: &str, listen: SocketAddr, seeds: &str) -> Node {
    Node::start(&[
        ("cluster", "on"),
        ("cluster_forget_after", "10s"),
        ("cluster_secret", secret),
        ("cluster_ephemeral", "on"),
        ("cluster_listen", &listen.to_string()),
        ("cluster_seeds", seeds),
    ])
}

/// Starts nodes that find each other.
fn cluster<const N: usize>() -> ([SocketAddr; N], Vec<Node>) {
    let listens = free_ports::<N>();
    let seeds = listens.map(|listen| listen.to_string()).join(",");
    let nodes = listens.map(|listen| node(OLD, listen, &seeds));
    (listens, nodes.into())
}

fn meet(cluster: &[Node]) {
    for node in cluster {
        wait_for("the nodes agree", || {
            let all = nodes(node);
            all.len() == cluster.len() && agree(&all)
        });
    }
}

fn has(node: &Node, consumer: &str) -> bool {
    node.admin.get(&format!("/consumers/{consumer}")).status == 200
}

#[test]
fn nodes_join_and_leave_without_invitations() {
    let (listens, mut cluster) = cluster::<2>();
    meet(&cluster);
    cluster[0]
        .admin
        .add("/consumers", json!({"username": "anna"}));
    // a new node needs nothing but the secret and the address of any other node
    let [listen] = free_ports();
    cluster.push(node(OLD, listen, &listens[1].to_string()));
    meet(&cluster);
    wait_for("the new node has the configuration", || {
        has(&cluster[2], "anna")
    });
    let mut gone = cluster.remove(0);
    gone.signal(Signal::SIGTERM);
    assert_eq!(gone.exit_code(), Some(0));
    // the others don't wait for it any more
    meet(&cluster);
}

#[test]
fn nodes_with_another_secret_are_rejected() {
    let (listens, cluster) = cluster::<1>();
    meet(&cluster);
    let [listen] = free_ports();
    let stranger = node(NEW, listen, &listens[0].to_string());
    wait_for("the stranger is rejected", || {
        cluster[0].metric("troop_cluster_connections_refused_total") > 0.0
    });
    assert_eq!(nodes(&cluster[0]).len(), 1);
    assert!(!stranger.status.is_ok("/status/ready"));
    // clients don't wait for it forever
    assert_eq!(stranger.proxy.get("/").status, 503);
}

#[test]
fn the_secret_is_replaced_while_the_nodes_run() {
    let (_, mut cluster) = cluster::<2>();
    meet(&cluster);
    for secrets in [format!("{NEW},{OLD}"), NEW.to_owned()] {
        for number in 0..2 {
            let reloaded = cluster[number].run_with(&["reload"], &[("cluster_secret", &secrets)]);
            assert!(reloaded.success, "{reloaded:?}");
            // restarted nodes open new connections with the current certificates
            let settings = [("cluster_secret", secrets.clone())];
            let back = cluster.remove(number).restart_with(&settings);
            cluster.insert(number, back);
            meet(&cluster);
        }
    }
    cluster[0]
        .admin
        .add("/consumers", json!({"username": "anna"}));
    wait_for("changes are replicated", || has(&cluster[1], "anna"));
}

#[test]
fn nodes_that_are_replaced_at_their_addresses_are_removed() {
    let (listens, mut cluster) = cluster::<2>();
    meet(&cluster);
    for number in 0..2 {
        wait_for("the node is a member", || {
            cluster[1 - number].metric("troop_cluster_members") >= 2.0
        });
        cluster[number].kill();
        cluster[number] = node(OLD, listens[number], &listens[1 - number].to_string());
        let id = cluster[number].id();
        wait_for("the new node has joined", || {
            let known = nodes(&cluster[1 - number]);
            (known.iter()).any(|node| node["id"] == id.as_str() && node["member"] == true)
        });
    }
    meet(&cluster);
    // attempts to reach the former nodes don't replace the connections of the new ones
    for node in &cluster {
        let accepted = node.metric("troop_cluster_connections_accepted_total");
        assert!(accepted <= 4.0, "{accepted}");
    }
}

/// Creates a user of the Admin API and returns the token.
fn create_user(node: &Node, name: &str) -> String {
    let created = node.run(&["admin", "create", name, "--role", "super-admin"]);
    assert!(created.success, "{created:?}");
    created.stdout.trim().to_owned()
}

#[test]
fn the_admin_api_is_closed_until_a_node_knows_the_users() {
    let (listens, cluster) = cluster::<1>();
    meet(&cluster);
    let first = &cluster[0];
    create_user(first, "anna");
    let token = create_user(first, "ben");
    let as_ben = |node: &Node| {
        let headers = [("Kong-Admin-Token", token.as_str())];
        node.admin.send("GET", "/key-auths", &headers, "").status
    };
    first.signal(Signal::SIGSTOP);
    let [listen] = free_ports();
    let mut new = node(OLD, listen, &listens[0].to_string());
    let rejected = new
        .admin
        .post("/rbac/users?dry_run=1", json!({"name": "eve"}));
    assert_eq!(rejected.status, 503, "{}", rejected.text());
    let outdated = "\"the node may not have the current configuration: ";
    assert!(rejected.text().contains(outdated), "{}", rejected.text());
    // operators can still find out what is wrong
    assert_eq!(new.admin.get("/cluster/status").status, 200);
    assert!(new.run(&["admin", "list"]).success);
    first.signal(Signal::SIGCONT);
    wait_for("the new node is ready", || ready(&new));
    assert_eq!((new.admin.get("/").status, as_ben(&new)), (401, 200));

    new.kill();
    assert!(first.run(&["admin", "delete", "ben"]).success);
    let status = as_ben(&new.restart());
    assert!(matches!(status, 401 | 503), "{status}");
}

#[test]
fn the_copy_of_a_running_node_does_not_start() {
    let (listens, cluster) = cluster::<2>();
    meet(&cluster);
    let (folder, [listen, proxy]) = (Folder::create(), free_ports());
    let root = cluster[0].admin.get("/").expect(200);
    let settings = [
        ("prefix", &*folder.path("copy")),
        ("node_id", root["node_id"].as_str().expect("an ID")),
        ("proxy_listen", &proxy.to_string()),
        ("admin_listen", "off"),
        ("status_listen", "off"),
        ("cluster", "on"),
        ("cluster_secret", OLD),
        ("cluster_listen", &listen.to_string()),
        ("cluster_seeds", &format!("{},{}", listens[1], listens[0])),
    ];
    let said = troop(&["start"], &settings).stderr;
    assert!(said.contains("has the same ID"), "{said}");
    cluster[1]
        .admin
        .add("/consumers", json!({"username": "anna"}));
    wait_for("the original still follows", || has(&cluster[0], "anna"));
}
