//! Nodes with a full disk. The tests mount a small file system in a namespace of their own.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use support::{
    Node, PostgresServer, Upstream, free_ports, output, run_in_namespaces, troop, wait_for,
};

use super::figure;
use crate::{Cluster, borrowed, join, proxies, publish, settings};

/// A small file system, unmounted when it is dropped.
struct SmallFileSystem<'a>(&'a Path);

impl<'a> SmallFileSystem<'a> {
    fn mount(at: &'a Path) -> Self {
        std::fs::create_dir_all(at).expect("a directory");
        let options = ["-t", "tmpfs", "-o", "size=8m,mode=0700", "tmpfs"];
        let done = output(Command::new("mount").args(options).arg(at));
        assert!(done.success, "{}", done.stderr);
        Self(at)
    }

    /// Uses all free space.
    fn fill(&self) {
        let _ = std::fs::write(self.0.join("filler"), vec![0; 16 * 1024 * 1024]);
    }

    fn free(&self) {
        std::fs::remove_file(self.0.join("filler")).expect("it is there");
    }
}

impl Drop for SmallFileSystem<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

/// The last error that a node reports about itself.
fn last_error(node: &Node) -> Value {
    let status = node.admin.get("/cluster/status").expect(200);
    let own = status["nodes"]
        .as_array()
        .expect("a list")
        .iter()
        .find(|entry| entry["self"] == true);
    own.expect("its own entry")["last_error"].clone()
}

/// A consumer that does not fit into the free pages of the database.
fn large_consumer(name: &str) -> Value {
    json!({"username": name, "tags": ["x".repeat(900_000)]})
}

#[test]
#[ignore = "needs namespaces"]
fn a_node_with_a_full_disk_rejects_writes_and_keeps_serving() {
    run_in_namespaces(fill_the_disk_of_a_cluster_node);
}

fn fill_the_disk_of_a_cluster_node() {
    // outlives the cluster, since the log of the node is here
    let own = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(2);
    let folder = own.path().to_owned();
    let prefix = folder.join("prefix");
    let disk = SmallFileSystem::mount(&prefix);
    let seeds = cluster.listens[0].to_string();
    let certificates = folder.join("certificates");
    join(&cluster.folder(0), &seeds, &certificates);
    let [listen] = free_ports();
    let own = settings(&certificates, listen, &seeds, "small");
    cluster
        .nodes
        .push(Node::start_in(prefix.clone(), &borrowed(&own), &[]));
    cluster.meet();
    let upstream = Upstream::start("from upstream");
    publish(&cluster.nodes[0], "small", &upstream);
    cluster.meet();
    let [a, _, small] = &cluster.nodes[..] else {
        panic!("three nodes")
    };
    wait_for("the node serves the route", || proxies(small, "/small"));

    disk.fill();
    let mut written: Vec<String> = Vec::new();
    let rejected = loop {
        let name = format!("full-{}", written.len());
        let response = small.admin.post("/consumers", large_consumer(&name));
        if response.status != 201 {
            break response;
        }
        written.push(name);
        disk.fill();
    };
    let (status, error) = (rejected.status, rejected.text());
    assert_eq!(status, 503, "{error}");
    assert!(error.contains("No space left on device"), "{error}");
    wait_for("the failure is counted", || {
        small.metric("troop_cluster_commits_failed_total") > 0.0
    });
    // both are about the last write, and the node's own small ones can fit into free pages
    wait_for("the metric and the status show it", || {
        assert_eq!(
            small
                .admin
                .post("/consumers", large_consumer("again"))
                .status,
            503
        );
        small.metric("troop_store_writable") == 0.0
            && last_error(small)
                .to_string()
                .contains("No space left on device")
    });
    assert!(small.metric("troop_store_errors_total") > 0.0);
    assert!(small.log().contains("cannot store cluster changes"));
    // the node keeps serving, and the others accept writes
    assert!(proxies(small, "/small"));
    let meanwhile = a.admin.post("/consumers", large_consumer("meanwhile"));
    assert_eq!(meanwhile.status, 201, "{}", meanwhile.text());
    a.admin
        .patch("/routes/small", json!({"paths": ["/small", "/meanwhile"]}))
        .expect(200);
    // it may have missed that a user was deleted
    wait_for("its Admin API is closed", || {
        small.admin.responds_with(503, "/services/small")
    });
    assert!(proxies(small, "/small"));

    disk.free();
    let begin = std::time::Instant::now();
    wait_for("the node accepts writes again", || {
        small.admin.put("/consumers/again", json!({})).status < 300
    });
    let again = begin.elapsed();
    cluster.meet();
    let small = &cluster.nodes[2];
    wait_for("the changes of the others are in effect", || {
        proxies(small, "/meanwhile")
    });
    for node in &cluster.nodes {
        for name in written
            .iter()
            .map(String::as_str)
            .chain(["meanwhile", "again"])
        {
            assert_eq!(
                node.admin.get(&format!("/consumers/{name}")).status,
                200,
                "{name}"
            );
        }
    }
    let equal = begin.elapsed();
    assert_eq!(
        (small.metric("troop_store_writable"), last_error(small)),
        (1.0, Value::Null)
    );
    // everything is on the node's disk, too
    let small = cluster.nodes.remove(2).restart();
    assert_eq!(
        small.admin.get("/consumers/meanwhile").expect(200)["username"],
        "meanwhile"
    );
    cluster.nodes.push(small);
    cluster.meet();
    // stop the node before its disk is unmounted
    cluster.nodes.clear();
    figure(&format!(
        "full disk: writes rejected with {status} {}; accepted {} ms after there was space, all \
            nodes equal after {} ms",
        error.trim_end(),
        again.as_millis(),
        equal.as_millis()
    ));
}

#[test]
#[ignore = "needs namespaces, postgres"]
fn the_copy_of_a_database_catches_up_when_the_disk_has_space_again() {
    run_in_namespaces(fill_the_disk_of_a_node_with_postgres);
}

fn fill_the_disk_of_a_node_with_postgres() {
    let (mut server, upstream) = (PostgresServer::start(), Upstream::start("ok"));
    let mut node = server.node(&[]);
    node.kill();
    let prefix = node.prefix().to_owned();
    let disk = SmallFileSystem::mount(&prefix);
    let node = node.restart();
    let has_problem = || node.admin.get("/status").expect(200)["store_problem"].is_string();
    disk.fill();
    wait_for("the copy can't be written", || {
        let name = uuid::Uuid::new_v4().to_string().repeat(40);
        node.admin.add("/consumers", json!({"username": name}));
        has_problem()
    });
    publish(&node, "s", &upstream);
    assert!(node.run(&["undo"]).stderr.contains("check its disk"));
    disk.fill();
    let checked = troop(&["check"], &[("prefix", node.prefix_text())]);
    assert!(checked.stderr.contains("no storage space"));
    disk.free();
    wait_for("the copy is saved", || !has_problem());
    server.kill();
    assert_eq!(node.restart().proxy.get("/s").text(), "ok");
}
