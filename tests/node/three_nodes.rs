//! What a cluster of three nodes is for. `tests/cluster/` tests the same under faults.

use serde_json::json;
use support::{Node, Upstream, free_ports, wait_for};

/// Starts three nodes, and gives them a route with `key-auth`, each part through another node.
fn cluster_with_route_to(upstream: &Upstream) -> [Node; 3] {
    let listens = free_ports::<3>().map(|listen| listen.to_string());
    let nodes = listens.each_ref().map(|listen| {
        Node::start(&[
            ("cluster", "on"),
            ("cluster_secret", "a secret with enough characters!"),
            ("cluster_listen", listen),
            ("cluster_seeds", &listens.join(",")),
        ])
    });
    wait_until_in_sync(&nodes);

    let service = json!({"name": "shop", "url": upstream.url()});
    nodes[0].admin.add("/services", service);
    wait_until_in_effect(&nodes);
    nodes[1]
        .admin
        .add("/services/shop/routes", json!({"paths": ["/"]}));
    nodes[2].add_plugin("key-auth", json!({}));
    nodes[0]
        .admin
        .add("/consumers", json!({"username": "anna"}));
    nodes[0]
        .admin
        .add("/consumers/anna/key-auth", json!({"key": "secret"}));
    wait_until_in_effect(&nodes);
    nodes
}

fn wait_until_in_sync(nodes: &[Node; 3]) {
    for node in nodes {
        wait_for("all nodes are ready and have the same records", || {
            let listed = node.admin.get("/cluster/status").expect(200);
            let all = listed["nodes"].as_array().expect("a list of nodes");
            all.len() == 3
                && all
                    .iter()
                    .all(|each| each["ready"] == true && each["digest"] == all[0]["digest"])
        });
    }
}

/// Waits until all nodes proxy with the changes that any of them has accepted.
fn wait_until_in_effect(nodes: &[Node; 3]) {
    for node in nodes {
        wait_for("the other nodes have applied its changes", || {
            node.admin.post("/cluster/barrier", json!({})).json()["reached"] == true
        });
    }
}

fn status_with_key(node: &Node) -> u16 {
    node.proxy.get("/?apikey=secret").status
}

#[test]
fn a_change_through_any_node_is_in_effect_on_all() {
    let upstream = Upstream::start("hello");
    let nodes = cluster_with_route_to(&upstream);
    for node in &nodes {
        assert_eq!(status_with_key(node), 200);
        assert_eq!(node.proxy.get("/").status, 401);
    }

    assert_eq!(nodes[1].admin.delete("/consumers/anna").status, 204);
    wait_until_in_effect(&nodes);
    for node in &nodes {
        assert_eq!(status_with_key(node), 401);
    }
}

#[test]
fn the_nodes_share_a_rate_limit() {
    let upstream = Upstream::start("hello");
    let nodes = cluster_with_route_to(&upstream);
    let limit = json!({"year": 10, "policy": "cluster", "fault_tolerant": false});
    let plugin = json!({"name": "rate-limiting", "config": limit});
    nodes[0].admin.add("/plugins", plugin);
    wait_until_in_effect(&nodes);

    let statuses: Vec<u16> = nodes.iter().cycle().take(30).map(status_with_key).collect();
    assert_eq!(statuses, [[200; 10], [429; 10], [429; 10]].concat());
}
