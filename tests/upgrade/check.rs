//! `troop check` builds the stored configuration.

use serde_json::json;
use support::{Node, Output, PostgresServer, Upstream, free_ports, troop, wait_for};

use super::format_1::edit_rows;
use super::{PATIENT, patiently, stop};

fn add_lua(node: &Node) {
    node.add_plugin("pre-function", json!({"access": ["local unused"]}));
}

/// The plugin of [`add_lua`] is valid, but can't be built without Lua.
fn assert_builds_plugin(node: &Node, settings: &[(&str, &str)]) {
    let check = node.check(settings);
    assert!(check.success, "{check:?}");
    let without = [settings, &[("untrusted_lua", "off")]].concat();
    assert_fails(&node.check(&without), "(pre-function)");
}

fn assert_fails(check: &Output, what: &str) {
    assert!(!check.success && check.stderr.contains(what), "{check:?}");
}

#[test]
#[ignore = "needs postgres"]
fn each_store_is_checked_whether_the_node_runs_or_not() {
    let ([listen], server) = (free_ports(), PostgresServer::start());
    let (listen, postgres) = (listen.to_string(), server.settings());
    let cluster = [
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", &listen),
    ];
    for (mut node, settings) in [
        (Node::start(&[]), Vec::new()),
        (Node::start(&cluster), cluster.to_vec()),
        (server.node(&[PATIENT]), patiently(&postgres)),
    ] {
        wait_for("the node is ready", || node.status.is_ok("/status/ready"));
        add_lua(&node);
        assert_builds_plugin(&node, &settings);
        stop(&mut node);
        assert_builds_plugin(&node, &settings);
    }
}

#[test]
fn a_node_that_keeps_writing_is_checked() {
    let node = Node::start(&[]);
    add_lua(&node);
    std::thread::scope(|scope| {
        let check = scope.spawn(|| assert_builds_plugin(&node, &[]));
        for number in (0..u32::MAX).take_while(|_| !check.is_finished()) {
            let consumer = json!({"custom_id": number.to_string()});
            node.admin.put("/consumers/busy", consumer).expect(200);
        }
    });
}

#[test]
fn an_invalid_entity_is_named() {
    let mut node = Node::with_route_to(&Upstream::start(""), &[]);
    stop(&mut node);
    edit_rows(node.prefix(), "routes", |row| row["paths"] = 7.into());
    assert_fails(&node.check(&[]), "(r): required fields");

    let with_option = troop(&["check", "-p", node.prefix_text()], &[]);
    assert_fails(&with_option, "(r): required fields");
}

#[test]
fn a_secret_that_the_command_lacks_is_a_warning() {
    let node = Node::with_route_to(&Upstream::start(""), &[("own_secret", "value")]);
    let plugin = json!({"name": "session", "config": {"secret": "{vault://env/kong-own-secret}"}});
    node.admin.add("/routes/r/plugins", plugin);
    let check = node.check(&[]);
    assert!(
        check.success && check.stderr.contains("config.secret"),
        "{check:?}"
    );
}
