//! The rollback of a canary applies to all nodes, however they share their configuration.

use serde_json::{Value, json};
use support::{Node, PostgresServer, Response, Upstream, wait_for};

use super::followers::{READ_ONLY, WRITABLE, follower, member};
use super::{Cluster, ready};

const PLUGIN: &str = "0e0c3a52-6f0a-4c57-9d0b-6c1f5d7a8e21";

/// A service, and a new version of it that fails.
struct Versions {
    old: Upstream,
    new: Upstream,
}

impl Versions {
    fn start() -> Self {
        let new = Upstream::respond(|_| Response {
            status: 500,
            ..Response::ok("new")
        });
        let old = Upstream::start("old");
        Self { old, new }
    }

    /// The new version gets all requests, until two of them have failed on one node.
    fn plugin(&self) -> Value {
        let config = json!({"upstream_port": self.new.address.port(), "percentage": 100,
            "rollback_error_percentage": 50, "rollback_minimum_requests": 2});
        json!({"id": PLUGIN, "name": "canary", "config": config})
    }

    fn release_on(&self, node: &Node) {
        node.admin.add("/plugins", self.plugin());
        let service = json!({"name": "s", "url": self.old.url()});
        node.admin.add("/services", service);
        let route = json!({"paths": ["/"]});
        node.admin.add("/services/s/routes", route);
    }

    /// Lets requests fail on one node, and checks that the others send none to the new version.
    #[track_caller]
    fn fail_on(&self, node: &Node, all: &[&Node]) {
        wait_for("the new version fails twice", || {
            let response = node.proxy.get("/");
            response.text() == "old"
        });

        let failed = self.new.count();
        wait_until_rolled_back(all, true);
        for node in all {
            wait_for("the route is served", || node.proxy.is_ok("/"));
        }
        assert_eq!(self.new.count(), failed);
    }
}

#[track_caller]
fn wait_until_rolled_back(nodes: &[&Node], expected: bool) {
    let metric = format!("troop_canary_rolled_back{{plugin=\"{PLUGIN}\"}}");
    let line = format!("{metric} {}", u8::from(expected));
    for node in nodes {
        wait_for(&line, || node.status.get("/metrics").text().contains(&line));
    }
}

fn resume(node: &Node) {
    let path = format!("/canaries/{PLUGIN}/rollback");
    node.admin.delete(&path).expect(204);
}

#[track_caller]
fn first_response(node: &Node) -> String {
    wait_for("the node is ready", || ready(node));
    node.proxy.get("/").text()
}

#[test]
fn a_rollback_reaches_all_members_and_those_that_join_later() {
    let (versions, mut cluster) = (Versions::start(), Cluster::start(2));
    versions.release_on(&cluster.nodes[0]);

    let members = [&cluster.nodes[0], &cluster.nodes[1]];
    versions.fail_on(members[0], &members);
    resume(members[1]);
    wait_until_rolled_back(&members, false);
    versions.fail_on(members[1], &members);

    // The new member also receives the message that has resumed the release before.
    cluster.add();
    cluster.meet();
    assert_eq!(first_response(&cluster.nodes[2]), "old");
}

#[test]
fn a_rollback_ends_on_all_members_when_the_plugin_changes() {
    let (versions, cluster) = (Versions::start(), Cluster::start(2));
    let members = [&cluster.nodes[0], &cluster.nodes[1]];
    versions.release_on(members[0]);
    let change = |fields: Value| {
        let path = format!("/plugins/{PLUGIN}");
        members[1].admin.patch(&path, fields).expect(200);
    };

    for (there, back) in [
        (json!({"enabled": false}), json!({"enabled": true})),
        (
            json!({"config": {"percentage": 0}}),
            json!({"config": {"percentage": 100}}),
        ),
    ] {
        versions.fail_on(members[0], &members);
        change(json!({"tags": ["a-tag-changes-nothing"]}));
        assert_eq!(first_response(members[1]), "old");

        change(there);
        change(back);
        cluster.meet();
        wait_until_rolled_back(&members, false);
        assert_eq!(first_response(members[1]), "new");
    }
}

#[test]
fn a_rollback_on_any_follower_reaches_all_nodes() {
    let (versions, (member, address)) = (Versions::start(), member(&[]));
    versions.release_on(&member);
    let followers = [WRITABLE, READ_ONLY].map(|secret| follower(&[address], &[secret]));
    let all = [&member, &followers[0], &followers[1]];

    for node in all {
        resume(&member);
        wait_until_rolled_back(&all, false);
        versions.fail_on(node, &all);
    }

    let later = follower(&[address], &[READ_ONLY]);
    wait_until_rolled_back(&[&later], true);
    assert_eq!(first_response(&later), "old");
}

#[test]
#[ignore = "needs postgres"]
fn a_rollback_in_postgres_outlasts_all_nodes() {
    let (versions, database) = (Versions::start(), PostgresServer::start());
    let (first, second) = (database.node(&[]), database.node(&[]));
    versions.release_on(&first);

    versions.fail_on(&first, &[&first, &second]);
    resume(&second);
    wait_until_rolled_back(&[&first, &second], false);
    versions.fail_on(&second, &[&first, &second]);

    drop((first, second));
    let replacement = database.node(&[]);
    assert_eq!(first_response(&replacement), "old");

    resume(&replacement);
    drop(replacement);
    assert_eq!(first_response(&database.node(&[])), "new");
}
