//! `GET /model-usage` keeps its figures when nodes stop, and counts no call twice.

use std::io::Write;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{
    Folder, JSON, Node, PATIENCE, PostgresServer, Response, Upstream, free_ports, wait_for,
};

use super::followers::{READ_ONLY, follower, member};
use super::{Cluster, alive};

const CHAT: &str = r#"{"messages": [{"role": "user", "content": "Hello"}]}"#;

fn completion() -> Response {
    let message = json!({"role": "assistant", "content": "Hello"});
    let usage = json!({"prompt_tokens": 100, "completion_tokens": 400, "total_tokens": 500});
    let body = json!({"model": "m", "choices": [{"message": message}], "usage": usage});
    Response::ok(body.to_string()).with("Content-Type", "application/json")
}

/// The configuration of `ai-proxy`. Each call costs 0.5.
fn model(provider: &Upstream) -> Value {
    let options = json!({"upstream_url": provider.url(), "input_cost": 1000, "output_cost": 1000});
    json!({
        "route_type": "llm/v1/chat",
        "auth": {"header_name": "Authorization", "header_value": "Bearer key"},
        "model": {"provider": "openai", "name": "m", "options": options},
    })
}

fn add_model(node: &Node, provider: &Upstream) {
    let service = json!({"name": "models", "url": provider.url()});
    node.admin.add("/services", service);
    node.add_plugin("ai-proxy", model(provider));
    let route = json!({"paths": ["/"]});
    node.admin.add("/services/models/routes", route);
}

/// Makes one successful call, as soon as the node has the route.
fn call(node: &Node) {
    wait_for("the model responds", || {
        node.proxy.send("POST", "/", JSON, CHAT).status == 200
    });
}

fn report(node: &Node) -> Value {
    node.admin.get("/model-usage?from=24h").expect(200)
}

/// Waits until the report of a node has exactly this many calls, with their cost and their caller.
#[track_caller]
fn expect_calls(node: &Node, calls: u32) {
    wait_for(&format!("the report has {calls} calls"), || {
        report(node)["total"]["calls"] == calls
    });

    let usage = json!({"calls": calls, "estimated_calls": 0, "prompt_tokens": 100 * calls,
        "completion_tokens": 400 * calls, "cost": 0.5 * f64::from(calls)});
    let caller = json!({"consumer": null, "credential": null, "address": "127.0.0.1",
        "usage": usage});
    assert_eq!(report(node)["callers"], json!([caller]));
}

fn stop(mut node: Node) -> Node {
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
    node
}

#[test]
fn a_node_without_a_database_keeps_its_report_after_a_stop_and_a_crash() {
    let (provider, folder) = (Upstream::respond(|_| completion()), Folder::create());
    let file = folder.path("kong.yml");
    let config = json!({"_format_version": "3.0",
        "services": [{"url": provider.url(), "routes": [{"paths": ["/"]}]}],
        "plugins": [{"name": "ai-proxy", "config": model(&provider)}]});
    std::fs::write(&file, config.to_string()).expect("a file");
    let node = Node::start(&[("database", "off"), ("declarative_config", &file)]);
    call(&node);
    let since = report(&node)["complete_since"].clone();

    let node = stop(node).restart();
    expect_calls(&node, 1);
    assert_eq!(report(&node)["complete_since"], since);

    call(&node);
    expect_calls(&node, 2);
    expect_calls(&node.restart(), 2);
}

#[test]
fn an_upgrade_keeps_earlier_calls_and_those_in_progress() {
    let ((provider, connections), node) = (Upstream::manual(), Node::start(&[]));
    add_model(&node, &provider);
    let start_call = |node: &Node| {
        let mut client = node.proxy.connect();
        client.send(node.proxy.request("POST", "/", JSON, CHAT.as_bytes()));
        let mut server = connections.recv_timeout(PATIENCE).expect("a request");
        move || {
            let response = completion().with("Connection", "close").to_bytes("POST");
            server.write_all(&response).expect("a connection");
            assert_eq!(client.response().status, 200);
        }
    };

    start_call(&node)();
    let mut finish_call = start_call(&node);
    let upgraded = node.run(&["upgrade"]);
    assert!(upgraded.success, "{}", upgraded.stderr);
    expect_calls(&node, 1);

    finish_call();
    expect_calls(&node, 2);
    expect_calls(&stop(node).restart(), 2);
}

#[test]
fn members_keep_the_calls_of_one_that_restarts_or_never_returns() {
    let (provider, mut cluster) = (Upstream::respond(|_| completion()), Cluster::start(3));
    add_model(&cluster.nodes[0], &provider);
    cluster.nodes.iter().for_each(call);

    for number in 0..3 {
        let stopped = stop(cluster.nodes.remove(number));
        expect_calls(&cluster.nodes[0], 3);
        cluster.nodes.insert(number, stopped.restart());
        cluster.meet();
        expect_calls(&cluster.nodes[number], 3);
    }

    for _ in 0..2 {
        stop(cluster.nodes.remove(0));
        expect_calls(&cluster.nodes[0], 3);
    }
}

#[test]
fn a_member_leaves_its_calls_with_one_that_has_only_just_connected() {
    let (provider, mut cluster) = (Upstream::respond(|_| completion()), Cluster::start(2));
    add_model(&cluster.nodes[0], &provider);
    call(&cluster.nodes[0]);
    let mut stopped = stop(cluster.nodes.remove(1));
    let mut running = cluster.nodes.remove(0);

    // As in a rolling update, each member stops as soon as the other one is back.
    for _ in 0..4 {
        wait_for("the member is alone", || alive(&running) == 1);
        let returned = stopped.restart();
        wait_for("the members are connected", || alive(&running) == 2);

        (stopped, running) = (stop(running), returned);
        expect_calls(&running, 1);
    }
}

#[test]
fn a_member_that_crashes_keeps_the_calls_that_it_has_just_taken() {
    let (provider, mut cluster) = (Upstream::respond(|_| completion()), Cluster::start(2));
    add_model(&cluster.nodes[0], &provider);
    call(&cluster.nodes[0]);
    stop(cluster.nodes.remove(0));
    expect_calls(&cluster.nodes.remove(0).restart(), 1);

    let (member, address) = member(&[]);
    add_model(&member, &provider);
    let replaced = follower(&[address], &[READ_ONLY]);
    call(&replaced);
    stop(replaced);
    expect_calls(&member.restart(), 1);
}

#[test]
fn a_cluster_that_stops_at_once_keeps_its_calls() {
    let (provider, mut cluster) = (Upstream::respond(|_| completion()), Cluster::start(3));
    add_model(&cluster.nodes[0], &provider);
    cluster.nodes.iter().for_each(call);

    for node in &cluster.nodes {
        node.signal(Signal::SIGTERM);
    }
    for node in &mut cluster.nodes {
        assert_eq!(node.exit_code(), Some(0));
    }
    cluster.nodes = cluster.nodes.drain(..).map(Node::restart).collect();
    cluster.meet();
    expect_calls(&cluster.nodes[0], 3);
}

#[test]
fn a_follower_leaves_its_calls_with_its_member_or_else_on_its_disk() {
    let (provider, (member, address)) = (Upstream::respond(|_| completion()), member(&[]));
    add_model(&member, &provider);
    let [replaced, restarted] = [(); 2].map(|()| follower(&[address], &[READ_ONLY]));
    call(&replaced);
    call(&restarted);

    stop(replaced);
    let restarted = stop(restarted).restart();
    call(&restarted);
    expect_calls(&member, 3);

    let member = stop(member);
    let _restarted = stop(restarted).restart();
    expect_calls(&member.restart(), 3);
}

#[test]
#[ignore = "needs postgres"]
fn with_postgres_one_node_takes_the_calls_of_a_node_that_stops() {
    let (provider, mut server) = (Upstream::respond(|_| completion()), PostgresServer::start());
    let (old, other) = (server.node(&[]), server.node(&[]));
    add_model(&old, &provider);
    call(&old);

    let old = stop(old).restart();
    expect_calls(&old, 1);
    expect_calls(&other, 1);

    // As in a rolling update, the new node starts before the old one stops.
    let new = server.node(&[]);
    stop(old);
    expect_calls(&new, 1);
    let new = new.restart();
    expect_calls(&new, 1);
    expect_calls(&other, 1);
    assert!(!other.log().contains("cannot read the command"));

    server.kill();
    let stopped = stop(new);
    server.restart();
    expect_calls(&stopped.restart(), 1);
}

#[test]
#[ignore = "needs postgres"]
fn with_postgres_each_node_reports_the_calls_of_all_or_says_whose_are_missing() {
    let (provider, mut server) = (Upstream::respond(|_| completion()), PostgresServer::start());
    let [address] = free_ports();
    let member = server.node(&[("cluster_listen", &address.to_string()), READ_ONLY]);
    let (other, mut crashing) = (server.node(&[]), server.node(&[("node_name", "crashing")]));
    add_model(&member, &provider);
    let edge = follower(&[address], &[READ_ONLY]);
    for node in [&member, &other, &crashing, &edge] {
        call(node);
    }

    for node in [&member, &other, &crashing] {
        expect_calls(node, 4);
        assert_eq!(report(node)["missing_nodes"], json!([]));
    }

    crashing.signal(Signal::SIGKILL);
    assert_eq!(crashing.exit_code(), None);
    let partial = report(&other);
    assert_eq!(partial["total"]["calls"], 4);
    assert_eq!(partial["missing_nodes"], json!(["crashing"]));

    server.kill();
    wait_for("the node says that it can't ask the others", || {
        report(&other)["missing_nodes"] == json!(["other nodes with the same database"])
    });
    assert_eq!(report(&other)["total"]["calls"], 1);
}
