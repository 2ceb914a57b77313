//! Calls can go to any node that has an Admin API, and the nodes behave like one server. Members
//! with followers run with the other tests, and the other topologies are long trials. Hybrid mode
//! isn't among them, because only its control plane has an Admin API.

use std::collections::HashSet;
use std::sync::Barrier;

use serde_json::{Value, json};
use support::{Client, JSON, Node, Response, wait_for};

use crate::changes::{changes, ids};
use crate::guarantees::topology::{Gateway, Topology};
use crate::one_server::{confirmed_rounds, in_batch, is_confirmed};
use crate::write;

/// A member, and the two last nodes of the topology. These are its followers, if it has any.
type Nodes<'a> = [&'a Node; 3];

/// They share the nodes, whose start takes longer than all of them.
const BEHAVIORS: [fn(Nodes<'_>); 7] = [
    a_change_has_the_same_id_everywhere_and_can_be_reverted_on_any_node,
    changes_through_a_load_balancer_are_reverted_together,
    a_key_that_was_just_created_elsewhere_can_be_deleted,
    a_unique_value_can_be_reused_when_its_entity_is_deleted,
    of_concurrent_changes_with_the_same_etag_only_one_is_made,
    simultaneous_edits_of_different_fields_all_count,
    simultaneous_batches_that_edit_different_fields_all_count,
];

fn check_all(topology: Topology) {
    let gateway = Gateway::start(topology);
    let admins = gateway.admins();
    let last = admins.len() - 1;
    for behavior in BEHAVIORS {
        behavior([admins[0], admins[last - 1], admins[last]]);
    }
}

/// Sends a call to each node at the same time. `send` gets the node's position.
fn at_once(nodes: Nodes<'_>, send: impl Fn(usize, Client) -> Response + Sync) -> [Response; 3] {
    let start = Barrier::new(nodes.len());
    std::thread::scope(|threads| {
        let sending = [0, 1, 2].map(|number| {
            let (admin, start, send) = (nodes[number].admin, &start, &send);
            threads.spawn(move || {
                start.wait();
                send(number, admin)
            })
        });
        sending.map(|thread| thread.join().expect("a response"))
    })
}

#[track_caller]
fn wait_for_status(nodes: Nodes<'_>, path: &str, status: u16) {
    for node in nodes {
        wait_for(&format!("{path} has the status {status}"), || {
            node.admin.responds_with(status, path)
        });
    }
}

fn a_change_has_the_same_id_everywhere_and_can_be_reverted_on_any_node(nodes: Nodes<'_>) {
    let [first, _, other] = nodes;
    let before = ids(first).len();
    let bea = first.admin.add("/consumers", json!({"username": "bea"}));
    let key = json!({"key": "beas-key"});
    first.admin.add("/consumers/bea/key-auth", key);
    first.admin.delete("/consumers/bea").expect(204);
    wait_for("both nodes list the same changes", || {
        ids(first).len() == before + 3 && ids(first) == ids(other)
    });

    let path = format!("/changes/{}/revert", ids(other)[0].as_str().expect("an ID"));
    other.admin.json("POST", &path, Value::Null).expect(200);
    wait_for("the key is restored on the first node", || {
        first.admin.get("/key-auths/beas-key").json()["consumer"]["id"] == bea["id"]
    });
}

/// A sync through a load balancer makes its changes on all nodes at the same time.
fn changes_through_a_load_balancer_are_reverted_together(nodes: Nodes<'_>) {
    let deck = [JSON[0], ("User-Agent", "decK/1.0")];
    let own = json!({"username": "of-another-tool"});
    nodes[0].admin.add("/consumers", own);

    let mut synced = Vec::new();
    for name in ["carl", "dora"] {
        let created = at_once(nodes, |number, admin| {
            let body = json!({"username": format!("{name}-{number}")}).to_string();
            admin.send("POST", "/consumers", &deck, body)
        });
        synced.extend(created.map(|response| response.expect(201)["id"].take()));
    }

    let mut groups = HashSet::new();
    for node in nodes {
        let mut of_deck = Vec::new();
        wait_for("the node has all changes", || {
            of_deck = changes(node);
            of_deck.retain(|change| change["tool"] == "deck");
            of_deck.len() == synced.len()
        });
        groups.extend(of_deck.iter().map(|change| change["group"].to_string()));
    }
    assert_eq!(groups.len(), 1, "{groups:?}");

    let undone = nodes[2].run(&["undo"]);
    assert!(undone.success, "{undone:?}");
    let left = nodes[2].admin.get("/consumers").text();
    let is_left = |id: &Value| left.contains(id.as_str().expect("an ID"));
    assert!(!synced.iter().any(is_left), "{left}");
    assert!(left.contains("of-another-tool"), "{left}");
}

fn a_key_that_was_just_created_elsewhere_can_be_deleted(nodes: Nodes<'_>) {
    let [first, _, other] = nodes;
    first.admin.add("/consumers", json!({"username": "emil"}));
    for _ in 0..50 {
        let created = write(first, "POST", "/consumers/emil/key-auth", "none", json!({}));
        let id = created.expect(201)["id"].take();
        let path = format!("/key-auths/{}", id.as_str().expect("an ID"));
        other.admin.delete(&path).expect(204);
    }

    for node in nodes {
        wait_for("no key is left", || {
            node.admin.get("/consumers/emil/key-auth").json()["data"] == json!([])
        });
    }
}

/// A sync replaces entities this way, on one node or through a load balancer.
fn a_unique_value_can_be_reused_when_its_entity_is_deleted(nodes: Nodes<'_>) {
    let add = |node: &Node| {
        let created = node.admin.add("/consumers", json!({"username": "finn"}));
        format!("/consumers/{}", created["id"].as_str().expect("an ID"))
    };

    let mut path = add(nodes[0]);
    for round in 0..60 {
        // A deletion needn't wait for other nodes if the same node gets the next request.
        let (headers, next) = if round % 2 == 0 {
            (&[("X-Cluster-Wait", "none")][..], round % 3)
        } else {
            (&[][..], (round + 1) % 3)
        };
        let admin = nodes[round % 3].admin;
        admin.send("DELETE", &path, headers, "").expect(204);
        path = add(nodes[next]);
    }

    // After a conflict, the last entity would lack its name.
    wait_for_status(nodes, &path, 200);
    for node in nodes {
        assert_eq!(node.admin.get(&path).expect(200)["username"], "finn");
    }
}

fn of_concurrent_changes_with_the_same_etag_only_one_is_made(nodes: Nodes<'_>) {
    let path = "/services/versioned";
    nodes[0].admin.put(path, json!({"host": "h"})).expect(200);

    confirmed_rounds(10, |round| {
        let mut tags = [None, None, None];
        wait_for("all nodes have the same version", || {
            tags = nodes.map(|node| node.admin.get(path).header("ETag").map(str::to_owned));
            tags.iter().all(|tag| tag.is_some() && *tag == tags[0])
        });

        let headers = [JSON[0], ("If-Match", tags[0].as_deref().expect("a tag"))];
        let responses = at_once(nodes, |number, admin| {
            let body = json!({"retries": round * 10 + number}).to_string();
            admin.send("PATCH", path, &headers, body)
        });
        if !responses.iter().all(is_confirmed) {
            return false;
        }

        let mut statuses = responses.map(|response| response.status);
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 412, 412], "round {round}");
        true
    });
}

fn simultaneous_edits_of_different_fields_all_count(nodes: Nodes<'_>) {
    edit_simultaneously(nodes, "/services/edited", |admin, path, edit| {
        admin.patch(path, edit)
    });
}

fn simultaneous_batches_that_edit_different_fields_all_count(nodes: Nodes<'_>) {
    edit_simultaneously(nodes, "/services/batched", |admin, path, edit| {
        in_batch(admin, "PATCH", path, edit)
    });
}

fn edit_simultaneously(nodes: Nodes<'_>, path: &str, send: fn(Client, &str, Value) -> Response) {
    nodes[0].admin.put(path, json!({"host": "h"})).expect(200);
    let fields = ["retries", "port", "read_timeout"];

    confirmed_rounds(10, |round| {
        let responses = at_once(nodes, |number, admin| {
            send(admin, path, json!({fields[number]: round}))
        });
        if !responses.iter().all(is_confirmed) {
            return false;
        }

        let service = nodes[0].admin.get(path).expect(200);
        for field in fields {
            assert_eq!(service[field], round, "{service}");
        }
        true
    });
}

#[test]
fn members_with_followers_behave_like_one_server() {
    check_all(Topology::MembersWithFollowers);
}

mod long {
    use super::{Topology, check_all};

    #[test]
    #[ignore = "takes minutes"]
    fn members_behave_like_one_server() {
        check_all(Topology::Members);
    }

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn nodes_on_postgres_behave_like_one_server() {
        check_all(Topology::Postgres);
    }

    #[test]
    #[ignore = "takes minutes, needs postgres"]
    fn nodes_on_postgres_and_their_followers_behave_like_one_server() {
        check_all(Topology::PostgresWithFollowers);
    }
}
