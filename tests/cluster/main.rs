//! Clusters of nodes on this machine, with certificates from `troop cluster`.

#![allow(
    clippy::disallowed_methods,
    reason = "servers that tests start run on threads of their own"
)]

mod authority;
mod autoscaling;
mod behavior;
mod canaries;
mod changes;
mod chaos;
mod closed;
mod commands;
mod consumer_quotas;
mod deletions;
mod first_user;
mod followers;
mod guarantees;
mod history;
mod hybrid;
mod ipv6;
mod joins;
mod knowledge;
mod limit_upgrades;
mod limited_routes;
mod limits;
mod link;
mod members;
mod model_usage;
mod names;
mod one_server;
mod plugin_entities;
mod plugin_protection;
mod regions;
mod replicas;
mod secret;
mod sessions;
mod traffic;
mod turnover;
mod undecodable;
mod usage;
mod versions;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster::mesh::ca::CertificateAndKey;
use serde_json::{Value, json};
use support::{JSON, Node, Response, Upstream, free_ports, output, program, wait_for};

/// The nodes of a cluster and a folder with their certificates. The first node is the seed of the
/// others.
struct Cluster {
    directory: tempfile::TempDir,
    listens: Vec<SocketAddr>,
    nodes: Vec<Node>,
}

/// Runs a `troop cluster` command, which must succeed. Returns its standard output.
fn command(arguments: &[&str]) -> String {
    let done = output(Command::new(program()).arg("cluster").args(arguments));
    assert!(done.success, "{arguments:?}: {}", done.stderr);
    done.stdout
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a text")
}

impl Cluster {
    fn start(nodes: usize) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        command(&["init", "--dir", text(&directory.path().join("0"))]);
        let mut cluster = Self {
            directory,
            listens: Vec::new(),
            nodes: Vec::new(),
        };
        for _ in 0..nodes {
            cluster.add();
        }
        cluster.meet();
        cluster
    }

    /// The folder with the certificate of a node. The authority is in that of the first node.
    fn folder(&self, number: usize) -> PathBuf {
        self.directory.path().join(number.to_string())
    }

    fn authority(&self) -> CertificateAndKey {
        let [certificate, key] = ["ca.crt", "ca.key"]
            .map(|name| std::fs::read_to_string(self.folder(0).join(name)).expect("a file"));
        CertificateAndKey { certificate, key }
    }

    fn add(&mut self) {
        self.add_with(&[]);
    }

    fn add_with(&mut self, more: &[(&str, &str)]) {
        let number = self.nodes.len();
        let folder = self.folder(number);
        if number > 0 {
            let seeds = self.listens[0].to_string();
            join(&self.folder(0), &seeds, &folder);
        }
        let [listen] = free_ports();
        self.listens.push(listen);
        let seeds = if number > 0 {
            self.listens[0].to_string()
        } else {
            String::new()
        };
        self.nodes.push(node_with(
            &folder,
            listen,
            &seeds,
            &format!("node-{number}"),
            more,
        ));
    }

    /// Waits until all nodes are ready, see each other, and have the same records.
    fn meet(&self) {
        for node in &self.nodes {
            wait_for("the nodes agree", || {
                let all = nodes(node);
                all.len() == self.nodes.len() && agree(&all)
            });
        }
    }
}

/// Whether all of these nodes are ready and have the same records.
fn agree(nodes: &[Value]) -> bool {
    nodes.iter().all(|node| {
        node["alive"] == true && node["ready"] == true && node["digest"] == nodes[0]["digest"]
    })
}

fn node(folder: &Path, listen: SocketAddr, seeds: &str, name: &str) -> Node {
    node_with(folder, listen, seeds, name, &[])
}

fn node_with(
    folder: &Path,
    listen: SocketAddr,
    seeds: &str,
    name: &str,
    more: &[(&str, &str)],
) -> Node {
    let own = settings(folder, listen, seeds, name);
    Node::start(&[&borrowed(&own)[..], more].concat())
}

/// The settings of a node whose certificate is in this folder.
pub fn settings(
    folder: &Path,
    listen: SocketAddr,
    seeds: &str,
    name: &str,
) -> [(&'static str, String); 7] {
    let [certificate, key, authority] =
        ["node.crt", "node.key", "ca.crt"].map(|name| text(&folder.join(name)).to_owned());
    [
        ("cluster", "on".to_owned()),
        ("cluster_listen", listen.to_string()),
        ("cluster_seeds", seeds.to_owned()),
        ("cluster_cert", certificate),
        ("cluster_cert_key", key),
        ("cluster_ca_cert", authority),
        ("node_name", name.to_owned()),
    ]
}

pub fn borrowed<'a>(settings: &'a [(&'a str, String)]) -> Vec<(&'a str, &'a str)> {
    settings
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect()
}

/// Invites a node with the authority in one folder, and creates its certificate in the other
/// folder.
fn join(authority: &Path, seeds: &str, folder: &Path) {
    let token = command(&["invite", "--dir", text(authority), "--seeds", seeds]);
    command(&["join", token.trim(), "--dir", text(folder)]);
}

fn status(node: &Node) -> Value {
    node.admin
        .try_get("/cluster/status")
        .map_or(Value::Null, |response| response.json())
}

/// The nodes that this node knows, including itself.
fn nodes(node: &Node) -> Vec<Value> {
    let status = status(node);
    status["nodes"].as_array().cloned().unwrap_or_default()
}

/// The number of live nodes that this node sees, including itself.
pub fn alive(node: &Node) -> usize {
    let nodes = nodes(node);
    nodes.iter().filter(|node| node["alive"] == true).count()
}

fn ready(node: &Node) -> bool {
    node.status.is_ok("/status/ready")
}

fn proxies(node: &Node, path: &str) -> bool {
    node.proxy
        .try_get(path)
        .is_some_and(|response| response.status == 200 && response.text() == "from upstream")
}

/// Adds a service and a route with this name. The path of the route is the name, too.
fn publish(node: &Node, name: &str, upstream: &Upstream) {
    let service = json!({"name": name, "url": upstream.url()});
    node.admin.add("/services", service);
    let route = json!({"name": name, "paths": [format!("/{name}")]});
    node.admin.add(&format!("/services/{name}/routes"), route);
}

/// Sends a change that waits for the acknowledgements of these nodes (`X-Cluster-Wait`).
fn write(node: &Node, method: &str, path: &str, wait: &str, body: Value) -> Response {
    let headers = [JSON, &[("X-Cluster-Wait", wait)]].concat();
    node.admin.send(method, path, &headers, body.to_string())
}

/// Creates an entity that other nodes can't use.
fn add_by_force(node: &Node, path: &str, entity: Value) -> Value {
    let headers = [JSON, &[("X-Cluster-Force", "true")]].concat();
    let response = node.admin.send("POST", path, &headers, entity.to_string());
    response.expect(201)
}

#[test]
fn changes_on_one_node_apply_to_all() {
    let cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    let [a, b, c] = &cluster.nodes[..] else {
        panic!("three nodes")
    };
    let service = json!({"name": "first", "url": upstream.url()});
    let written = write(a, "POST", "/services", "all", service);
    assert_eq!(
        (written.status, written.header("x-cluster-applied")),
        (201, Some("3/3")),
        "{}",
        written.text()
    );
    assert_eq!(written.header("x-cluster-pending"), None);
    // a change is in effect on all nodes that `X-Cluster-Applied` counts
    let id = written.json()["id"].as_str().expect("an id").to_owned();
    for node in [b, c] {
        assert_eq!(
            node.admin.get("/services/first").expect(200)["id"],
            id.as_str()
        );
    }
    // a read from another node can wait for a change
    let route = json!({"name": "first", "paths": ["/first"], "service": {"id": id}});
    let written = write(b, "POST", "/routes", "none", route);
    let stamp = written
        .header("x-config-stamp")
        .expect("a stamp")
        .to_owned();
    let headers = [("X-Config-Min-Stamp", &*stamp)];
    let seen = c.admin.send("GET", "/routes/first", &headers, "");
    assert_eq!(seen.status, 200, "{}", seen.text());
    let barrier = c.admin.post("/cluster/barrier", json!({})).expect(200);
    assert_eq!(barrier, json!({"reached": true, "missing": []}));
    for node in [a, b, c] {
        wait_for("the node serves the route", || proxies(node, "/first"));
    }
    // all nodes reject invalid changes with the same errors
    let duplicate = c
        .admin
        .post("/services", json!({"name": "first", "url": upstream.url()}));
    assert_eq!(
        (duplicate.status, &duplicate.json()["fields"]["name"]),
        (409, &json!("first"))
    );
    assert_eq!(c.admin.post("/services", json!({"name": 1})).status, 400);
    // a node can change an entity that another node created
    c.admin
        .patch("/services/first", json!({"retries": 3}))
        .expect(200);
    wait_for("the change reaches the first node", || {
        a.admin.get("/services/first").expect(200)["retries"] == 3
    });
    assert_eq!(nodes(a).len(), 3);
    let metrics = a.status.get("/metrics").text();
    assert!(metrics.contains("troop_cluster_members"), "{metrics}");
    for wrong in [("X-Cluster-Wait", "most"), ("X-Config-Min-Stamp", "x")] {
        let response = a.admin.send("GET", "/services", &[wrong], "");
        assert_eq!(response.status, 400);
    }
}

#[test]
fn a_restarted_node_catches_up_and_a_new_node_gets_everything() {
    let mut cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    publish(&cluster.nodes[0], "before", &upstream);
    let mut gone = cluster.nodes.remove(2);
    gone.kill();
    // create and delete entities while the node is down
    cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "late"}));
    publish(&cluster.nodes[1], "meanwhile", &upstream);
    for path in ["/routes/before", "/services/before"] {
        assert_eq!(cluster.nodes[1].admin.delete(path).status, 204);
    }
    let back = gone.restart();
    cluster.nodes.push(back);
    let back = &cluster.nodes[2];
    wait_for("the restarted node catches up", || {
        ready(back) && proxies(back, "/meanwhile")
    });
    cluster.meet();
    for node in &cluster.nodes {
        assert_eq!(
            node.admin.get("/services/before").status,
            404,
            "the deleted service is back"
        );
        assert_eq!(
            node.admin.get("/consumers/late").expect(200)["username"],
            "late"
        );
        wait_for("the deleted route is gone", || {
            node.proxy.responds_with(404, "/before")
        });
    }
    cluster.add();
    let fresh = &cluster.nodes[3];
    wait_for("the new node is ready", || ready(fresh));
    assert_eq!(
        fresh.admin.get("/consumers/late").expect(200)["username"],
        "late"
    );
    assert!(proxies(fresh, "/meanwhile"));
    cluster.meet();
    // a running node can't be removed, a stopped one can
    let path = format!("/cluster/nodes/{}", cluster.nodes[3].id());
    assert_eq!(cluster.nodes[0].admin.delete(&path).status, 409);
    drop(cluster.nodes.pop());
    wait_for("the stopped node can be removed", || {
        cluster.nodes[0].admin.delete(&path).status == 204
    });
    cluster.meet();
}

/// Kubernetes may give a restarted pod another address.
#[test]
fn a_restarted_node_with_another_address_is_found() {
    let mut cluster = Cluster::start(3);
    for number in [2, 1] {
        let [listen] = free_ports();
        let node = cluster
            .nodes
            .remove(number)
            .restart_with(&[("cluster_listen", listen.to_string())]);
        cluster.nodes.insert(number, node);
        cluster.meet();
        let consumer = json!({"username": format!("at-{number}")});
        let written = write(&cluster.nodes[0], "POST", "/consumers", "all", consumer);
        assert_eq!(
            (written.status, written.header("x-cluster-applied")),
            (201, Some("3/3")),
            "{}",
            written.text()
        );
        for (_, node) in cluster
            .nodes
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != number)
        {
            wait_for("the other nodes know the new address", || {
                let nodes = nodes(node);
                nodes
                    .iter()
                    .any(|other| other["address"] == listen.to_string())
            });
        }
    }
}

#[test]
fn a_large_entity_is_rejected_with_its_size() {
    let cluster = Cluster::start(1);
    let body = json!({"name": "request-termination", "config": {"body": "x".repeat(4_500_000)}});
    let rejected = cluster.nodes[0].admin.post("/plugins", body.clone());
    let message = rejected.json()["message"]
        .as_str()
        .expect("a message")
        .to_owned();
    assert_eq!(rejected.status, 413, "{message}");
    let bytes: usize = message
        .split(' ')
        .find_map(|word| word.strip_suffix(',')?.parse().ok())
        .expect("its size");
    assert!(
        bytes > 4_500_000 && message.ends_with("the maximum is 4194304"),
        "{message}"
    );
    assert_eq!(
        cluster.nodes[0].admin.get("/plugins").expect(200)["data"],
        json!([])
    );
}

#[test]
fn a_node_with_a_wrong_advertised_address_works_and_reports_it() {
    let mut cluster = Cluster::start(1);
    cluster.add_with(&[("cluster_advertise", "127.0.0.1:1")]);
    cluster.meet();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let path = format!("/consumers/of-{number}");
        let written = write(node, "PUT", &path, "all", json!({}));
        assert_eq!(
            written.header("x-cluster-applied"),
            Some("2/2"),
            "{}",
            written.text()
        );
        wait_for("the node reports the wrong address", || {
            let all = nodes(node);
            let shown = all.iter().find(|other| {
                other["address"] == "127.0.0.1:1" || other["self"] == true && number == 1
            });
            let error = shown
                .and_then(|shown| shown["last_error"].as_str())
                .unwrap_or_default();
            error.starts_with("not reachable at 127.0.0.1:1")
        });
        assert!(
            node.log()
                .contains("at its advertised address (cluster_advertise)"),
            "{}",
            node.log()
        );
    }
}

#[test]
fn only_one_of_two_concurrent_writes_gets_a_name() {
    let cluster = Cluster::start(3);
    for round in 0..5 {
        let name = format!("twin-{round}");
        let statuses: Vec<u16> = std::thread::scope(|scope| {
            let tasks: Vec<_> = cluster.nodes[..2]
                .iter()
                .map(|node| {
                    scope.spawn(|| {
                        node.admin
                            .post("/consumers", json!({"username": name}))
                            .status
                    })
                })
                .collect();
            tasks
                .into_iter()
                .map(|task| task.join().expect("a response"))
                .collect()
        });
        assert!(
            statuses.contains(&201) || statuses == [409, 409],
            "{statuses:?}"
        );
        cluster.nodes[2]
            .admin
            .post("/cluster/barrier", json!({}))
            .expect(200);
        cluster.meet();
        let owners: Vec<Value> = cluster
            .nodes
            .iter()
            .map(|node| node.admin.get(&format!("/consumers/{name}")).json()["id"].clone())
            .collect();
        assert!(
            owners.windows(2).all(|pair| pair[0] == pair[1]),
            "{owners:?}"
        );
        let created = statuses.iter().filter(|status| **status == 201).count();
        for node in &cluster.nodes {
            let conflicts = node.admin.get("/cluster/conflicts").expect(200);
            let of_name = conflicts["data"]
                .as_array()
                .expect("a list")
                .iter()
                .filter(|entry| entry["body"]["username"] == name.as_str())
                .count();
            assert_eq!(of_name, created.saturating_sub(1), "{conflicts}");
        }
    }
}

#[test]
fn using_a_name_on_both_sides_of_a_partition_is_a_conflict() {
    let mut cluster = Cluster::start(2);
    // only one node runs at a time, so neither knows about the other's change
    let mut second = cluster.nodes.remove(1);
    second.kill();
    let first_id = cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "twin"}))["id"]
        .clone();
    cluster.nodes[0].kill();
    let second = second.restart();
    wait_for("the second node is ready alone", || ready(&second));
    let second_id = second.admin.add("/consumers", json!({"username": "twin"}))["id"].clone();
    let first = cluster.nodes.remove(0).restart();
    cluster.nodes = vec![first, second];
    cluster.meet();
    for node in &cluster.nodes {
        assert_eq!(
            node.admin.get("/consumers/twin").expect(200)["id"],
            first_id,
            "the older entity keeps the name"
        );
        let other = node
            .admin
            .get(&format!(
                "/consumers/{}",
                second_id.as_str().expect("an id")
            ))
            .expect(200);
        assert_eq!(other["username"], Value::Null);
        let conflicts = node.admin.get("/cluster/conflicts").expect(200);
        assert_eq!(conflicts["data"][0]["id"], second_id, "{conflicts}");
    }
    // a new name resolves the conflict
    cluster.nodes[1]
        .admin
        .patch(
            &format!("/consumers/{}", second_id.as_str().expect("an id")),
            json!({"username": "other"}),
        )
        .expect(200);
    cluster.meet();
    for node in &cluster.nodes {
        assert_eq!(
            node.admin.get("/consumers/other").expect(200)["id"],
            second_id
        );
        assert_eq!(
            node.admin.get("/cluster/conflicts").expect(200)["data"],
            json!([])
        );
    }
}

#[test]
fn a_node_of_another_authority_is_rejected() {
    let cluster = Cluster::start(1);
    cluster.nodes[0]
        .admin
        .add("/consumers", json!({"username": "own"}));
    let folder = cluster.directory.path().join("stranger");
    command(&["init", "--dir", text(&folder)]);
    let [listen] = free_ports();
    let stranger = node(&folder, listen, &cluster.listens[0].to_string(), "stranger");
    wait_for("the node is rejected", || {
        cluster.nodes[0].metric("troop_cluster_connections_refused_total") > 0.0
    });
    assert!(!ready(&stranger));
    assert_eq!(nodes(&cluster.nodes[0]).len(), 1);
}

#[test]
fn a_joining_node_merges_its_configuration_into_the_cluster() {
    let directory = tempfile::tempdir().expect("a directory");
    let folder = directory.path().join("0");
    command(&["init", "--dir", text(&folder)]);
    let alone = Node::start(&[]);
    alone.admin.add("/consumers", json!({"username": "early"}));
    let [listen] = free_ports();
    let one = alone.restart_with(&settings(&folder, listen, "", "one"));
    assert_eq!(
        one.admin.get("/consumers/early").expect(200)["username"],
        "early"
    );
    wait_for("the configuration is merged", || {
        one.log().contains("configuration merged into the cluster")
    });
    let one = one.restart();
    assert_eq!(
        one.admin.get("/consumers/early").expect(200)["username"],
        "early"
    );
}

#[test]
fn a_certificate_can_be_rotated_while_the_node_runs() {
    let cluster = Cluster::start(1);
    let (folder, one) = (cluster.folder(0), &cluster.nodes[0]);
    let before = std::fs::read_to_string(folder.join("node.crt")).expect("a certificate");
    command(&["rotate", "--dir", text(&folder)]);
    assert_ne!(
        std::fs::read_to_string(folder.join("node.crt")).expect("a certificate"),
        before
    );
    one.reload();
}
