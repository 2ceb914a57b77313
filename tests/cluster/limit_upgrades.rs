//! Rate limits with default settings during a rolling upgrade. It starts from the program in
//! `PREVIOUS_TROOP`, if that is set, whose nodes may count apart from those of this version.

use serde_json::json;
use support::{Node, Upstream, program};

use super::publish;
use super::replicas::Replicas;

const LIMIT: usize = 30;
/// There are enough clients of each kind for each member to own some.
const CLIENTS: usize = 8;

/// Whether the program in `PREVIOUS_TROOP` has another protocol for limits than this version.
pub fn previous_counts_apart() -> bool {
    std::env::var("PREVIOUS_TROOP").is_ok_and(|previous| {
        let version = std::process::Command::new(previous).arg("version").output();
        version
            .expect("the program runs")
            .stdout
            .starts_with(b"0.4.")
    })
}

/// Returns whether a client's request is allowed. No request may fail.
fn is_allowed(node: &Node, client: &str) -> bool {
    let status = node.proxy.get(&format!("/limit?apikey={client}")).status;
    assert!(matches!(status, 200 | 429), "{client} got {status}");
    status == 200
}

/// Sends requests to the nodes in turn, and returns how many were allowed.
fn allowed(nodes: &[Node], client: &str, requests: usize) -> usize {
    let turns = nodes.iter().cycle().take(requests);
    turns.filter(|node| is_allowed(node, client)).count()
}

fn add_clients(node: &Node, kind: &str) -> Vec<String> {
    let names: Vec<String> = (0..CLIENTS).map(|it| format!("{kind}-{it}")).collect();
    for name in &names {
        node.admin.add("/consumers", json!({"username": name}));
        let keys = format!("/consumers/{name}/key-auth");
        node.admin.add(&keys, json!({"key": name}));
    }
    names
}

#[test]
fn used_quota_stays_used_at_each_step_of_a_rollout() {
    let previous = std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned());
    let (mut replicas, upstream) = (Replicas::start(&previous, 3), Upstream::start("hello"));
    let first = &replicas.nodes[0];

    publish(first, "limit", &upstream);
    let limit = json!({"name": "rate-limiting", "config": {"year": LIMIT, "policy": "cluster"}});
    for plugin in [json!({"name": "key-auth"}), limit] {
        first.admin.add("/routes/limit/plugins", plugin);
    }
    let [exhausted, idle, active] =
        ["exhausted", "idle", "active"].map(|it| add_clients(first, it));
    first.admin.post("/cluster/barrier", json!({})).expect(200);

    for client in &exhausted {
        assert_eq!(allowed(&replicas.nodes, client, LIMIT + 3), LIMIT);
    }
    for client in &idle {
        assert_eq!(allowed(&replicas.nodes, client, 12), 12);
    }

    for step in 0..3 {
        replicas.stop(step);
        replicas.resume(step);
        replicas.until_clean();

        for client in &exhausted {
            assert_eq!(allowed(&replicas.nodes, client, 3), 0, "step {step}");
        }
        for client in &active {
            assert_eq!(allowed(&replicas.nodes, client, 3), 3, "step {step}");
        }
    }

    // The last member of 0.4.0 has allowed one request of each active client without storing it.
    let unstored = usize::from(previous_counts_apart());
    for (clients, used, tolerance) in [(idle, 12, 0), (active, 9, unstored)] {
        for client in clients {
            let total = used + allowed(&replicas.nodes, &client, LIMIT);
            let is_right = (LIMIT..=LIMIT + tolerance).contains(&total);
            assert!(is_right, "{client} got {total}");
        }
    }
}
