//! Among connected nodes, the Admin API behaves like one server, without special headers.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Client, JSON, Response, wait_for};

use super::Cluster;
use super::link::LinkedCluster;

/// Starts three nodes. Returns the Admin APIs of two that only reach each other through the third,
/// so that each is behind after a change on the other.
fn separated() -> (LinkedCluster, Client, Client) {
    let linked = LinkedCluster::start(3);
    linked.separate(1, 2);
    let [ahead, behind] = [1, 2].map(|number| linked.cluster.nodes[number].admin);
    (linked, ahead, behind)
}

/// On a busy machine, a node may not respond in time, which the response then says.
pub fn is_confirmed(response: &Response) -> bool {
    let doubts = ["X-Cluster-Unconfirmed", "X-Cluster-Pending"];
    doubts.iter().all(|name| response.header(name).is_none())
}

/// Runs numbered rounds until this many have returned true, because all nodes responded in time.
pub fn confirmed_rounds(count: usize, round: impl Fn(usize) -> bool) {
    let confirmed = (1..=10 * count).filter(|number| round(*number));
    assert_eq!(confirmed.take(count).count(), count);
}

#[test]
fn a_node_that_is_behind_finds_what_another_has_just_created() {
    let (_linked, ahead, behind) = separated();
    confirmed_rounds(4, |round| {
        let name = format!("anna-{round}");
        if !is_confirmed(&ahead.post("/consumers", json!({"username": name}))) {
            return false;
        }

        if round % 2 == 0 {
            behind.get(&format!("/consumers/{name}")).expect(200);
        } else {
            behind.add(&format!("/consumers/{name}/key-auth"), json!({}));
        }
        true
    });
    behind.get("/consumers/nobody").expect(404);
}

#[test]
fn a_node_that_is_behind_does_not_undo_an_edit_of_another_field() {
    let (linked, ahead, behind) = separated();
    let plugin = json!({"name": "ip-restriction", "instance_name": "bans",
        "config": {"deny": ["192.0.2.0"]}});
    linked.cluster.nodes[0].admin.add("/plugins", plugin);

    confirmed_rounds(3, |round| {
        let deny = json!([format!("192.0.2.{round}")]);
        let banned = ahead.patch("/plugins/bans", json!({"config": {"deny": deny}}));
        let tagged = behind.patch("/plugins/bans", json!({"tags": [round.to_string()]}));
        if !is_confirmed(&banned) || !is_confirmed(&tagged) {
            return false;
        }

        assert_eq!(tagged.expect(200)["config"]["deny"], deny);
        true
    });
}

#[test]
fn a_node_that_is_behind_deletes_the_entity_that_has_the_name_now() {
    let (linked, ahead, behind) = separated();
    confirmed_rounds(2, |round| {
        let path = format!("/consumers/anna-{round}");
        let responses = [
            linked.cluster.nodes[0].admin.put(&path, json!({})),
            ahead.delete(&path),
            ahead.put(&path, json!({})),
            behind.delete(&path),
        ];
        if !responses.iter().all(is_confirmed) {
            return false;
        }

        linked.cluster.nodes[0].admin.get(&path).expect(404);
        true
    });
}

#[test]
fn a_node_that_is_behind_accepts_what_another_has_just_made_valid() {
    let (linked, ahead, behind) = separated();
    confirmed_rounds(2, |round| {
        let path = format!("/services/s{round}");
        linked.cluster.nodes[0]
            .admin
            .put(&path, json!({"host": "h"}))
            .expect(200);
        if !is_confirmed(&ahead.patch(&path, json!({"protocol": "https"}))) {
            return false;
        }

        behind.patch(&path, json!({"tls_verify": true})).expect(200);
        true
    });
}

#[test]
fn a_node_that_was_paused_catches_up_before_it_edits() {
    let cluster = Cluster::start(2);
    let (running, paused) = (&cluster.nodes[0], &cluster.nodes[1]);
    paused
        .admin
        .add("/services", json!({"name": "s", "host": "h"}));
    cluster.meet();

    paused.signal(Signal::SIGSTOP);
    wait_for("the node is missing", || super::alive(running) == 1);
    running
        .admin
        .patch("/services/s", json!({"retries": 1}))
        .expect(200);

    let mut waiting = paused.admin.connect();
    waiting.send(
        paused
            .admin
            .request("PATCH", "/services/s", JSON, br#"{"port": 81}"#),
    );
    paused.signal(Signal::SIGCONT);
    assert_eq!(waiting.response().expect(200)["retries"], 1);
}

pub fn in_batch(admin: Client, method: &str, path: &str, body: Value) -> Response {
    let request = json!({"method": method, "path": path, "body": body});
    admin.post("/batch", json!({"requests": [request]}))
}

#[test]
fn a_batch_on_a_node_that_is_behind_can_refer_to_what_another_has_just_created() {
    let (_linked, ahead, behind) = separated();
    confirmed_rounds(3, |_| {
        let service = ahead.post("/services", json!({"host": "h"}));
        if !is_confirmed(&service) {
            return false;
        }

        let route = json!({"paths": ["/"], "service": {"id": service.json()["id"]}});
        in_batch(behind, "POST", "/routes", route).expect(200);
        true
    });
}

#[test]
fn a_change_waits_for_the_stamp_that_it_names() {
    let linked = LinkedCluster::start(2);
    linked.isolate(1);
    let [first, second] = [0, 1].map(|number| linked.cluster.nodes[number].admin);
    let written = first.post("/consumers", json!({"username": "anna"}));
    let stamp = written.header("X-Config-Stamp").expect("a stamp");

    let headers = [JSON[0], ("X-Config-Min-Stamp", stamp)];
    let put = || second.send("PUT", "/consumers/ben", &headers, "{}");
    put().expect(503);
    linked.mend();
    put().expect(200);
}
