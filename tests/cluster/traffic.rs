//! Traffic and alerts of all nodes together.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::Cluster;
use crate::support::{Node, free_ports, wait_for};

fn alerts(node: &Node) -> Value {
    node.admin.get("/alerts").expect(200)["data"].clone()
}

#[test]
fn all_nodes_say_the_same_about_their_traffic() {
    let cluster = &mut Cluster::start(3);
    let [nothing] = free_ports();
    let service = json!({"name": "s", "url": format!("http://{nothing}"), "retries": 0});
    cluster.nodes[0].admin.add("/services", service);
    let route = json!({"name": "r", "paths": ["/"]});
    cluster.nodes[0].admin.add("/services/s/routes", route);
    cluster.meet();
    // two nodes alone have enough for an alert
    for (number, node) in cluster.nodes.iter().enumerate() {
        for _ in 0..10 + number * 5 {
            assert_eq!(node.proxy.get("/").status, 502);
        }
    }
    for node in &cluster.nodes {
        wait_for("the requests of all nodes are counted", || {
            let series = node.admin.get("/series?of=route&id=r").expect(200);
            series["data"][0]["total"]["failed"] == 45
        });
        let nodes = node.admin.get("/series?of=node&sort=requests").expect(200);
        let names: Vec<&Value> = (0..3).map(|n| &nodes["data"][n]["name"]).collect();
        assert_eq!(names, ["node-0", "node-1", "node-2"]);
    }
    wait_for("all nodes have the same alert", || {
        let [first, second, third] = [0, 1, 2].map(|number| alerts(&cluster.nodes[number]));
        first[0]["entity"]["name"] == "r" && first == second && second == third
    });
    let before = alerts(&cluster.nodes[0]);

    cluster.nodes[2].kill();
    wait_for("the missing node is named", || {
        let series = cluster.nodes[0].admin.get("/series?of=all").expect(200);
        series["missing_nodes"] == json!(["node-2"])
    });
    let after = alerts(&cluster.nodes[1]);
    assert_eq!(after[0]["id"], before[0]["id"]);
    assert_eq!(
        after[0]["since"], before[0]["since"],
        "also if the coordinator is gone"
    );
}

#[test]
fn an_alert_keeps_its_cause_through_a_rolling_restart() {
    let cluster = &mut Cluster::start(2);
    let edit = |node: &Node, fields: Value| node.admin.patch("/services/s", fields).expect(200);
    let first = &cluster.nodes[0];
    first
        .admin
        .add("/services", json!({"name": "s", "host": "127.0.0.1"}));
    first
        .admin
        .add("/services/s/routes", json!({"name": "r", "paths": ["/"]}));
    edit(first, json!({"port": 1}));
    cluster.meet();
    // the route's alert, once it includes requests from now on
    let next_alert = |node: &Node| {
        let (mut rounds, mut alert) = (HashSet::new(), Value::Null);
        wait_for("three rounds have found the problem", || {
            assert_eq!(node.proxy.get("/").status, 502);
            let list = node.admin.get("/alerts").expect(200);
            alert = list["data"][0].clone();
            if alert["rule"] == "failures" {
                rounds.insert(list["at"].to_string());
            }
            rounds.len() == 3
        });
        alert
    };
    let before = next_alert(first);
    edit(first, json!({"retries": 0}));
    for _ in 0..2 {
        let restarted = cluster.nodes.remove(0).restart();
        cluster.nodes.push(restarted);
        cluster.meet();
        let after = next_alert(&cluster.nodes[1]);
        assert_eq!(after["change"]["summary"], "s port 80 → 1", "{after}");
        assert_eq!(after["since"], before["since"], "{after}");
    }
}
