//! Which nodes may join a cluster: configurations of different origins stay apart, while the nodes
//! of one cluster always find together.

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use serde_json::json;
use support::{Folder, Node, free_ports, program, troop, wait_for};

use super::link::Link;
use super::replicas::SECRET;
use super::{agree, borrowed, nodes, ready};

const OWN_ENTITIES: &str = "the node has entities of its own";
const OTHER_ORIGIN: &str = "configurations of different origins";

type Settings = Vec<(&'static str, String)>;

fn member_settings(listen: SocketAddr, seeds: &[SocketAddr]) -> Settings {
    let seeds: Vec<String> = seeds.iter().map(SocketAddr::to_string).collect();
    vec![
        ("cluster", "on".to_owned()),
        ("cluster_secret", SECRET.to_owned()),
        ("cluster_listen", listen.to_string()),
        ("cluster_seeds", seeds.join(",")),
    ]
}

fn member(listen: SocketAddr, seeds: &[SocketAddr]) -> Node {
    Node::start(&borrowed(&member_settings(listen, seeds)))
}

/// Starts a cluster of one node, which has a consumer with this name.
fn cluster_with(consumer: &str, listen: SocketAddr) -> Node {
    let node = member(listen, &[]);
    add(&node, consumer);
    node
}

/// Starts a node that is in no cluster, and has a consumer with this name.
fn single_with(consumer: &str) -> Node {
    let node = Node::start(&[]);
    add(&node, consumer);
    node
}

/// Adds a consumer whose key is its name.
fn add(node: &Node, name: &str) {
    wait_for("the node is ready", || ready(node));
    node.admin.add("/consumers", json!({"username": name}));
    let keys = format!("/consumers/{name}/key-auth");
    node.admin.add(&keys, json!({"key": name}));
}

fn has(node: &Node, key: &str) -> bool {
    let status = node.admin.get(&format!("/key-auths/{key}")).status;
    assert!([200, 404].contains(&status), "{status}");
    status == 200
}

fn meet(cluster: &[&Node]) {
    for node in cluster {
        wait_for("the nodes agree", || {
            let mut running = nodes(node);
            running.retain(|other| other["alive"] == true);
            ready(node) && running.len() == cluster.len() && agree(&running)
        });
    }
}

fn until_refused(node: &Node, reason: &str) {
    wait_for("the status and the log say why the node is out", || {
        let status = node.status.get("/status/ready");
        status.status == 503 && status.text().contains(reason) && node.log().contains(reason)
    });
}

fn stop(node: &mut Node) {
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
}

/// A stopped node that has imported this file.
fn imported(file: &str) -> Node {
    let mut node = Node::start(&[]);
    stop(&mut node);
    let import = node.run(&["config", "db_import", file]);
    assert!(import.success, "{import:?}");
    node
}

fn allow_merge(node: Node) -> Node {
    node.restart_with(&[("cluster_allow_merge", "on".to_owned())])
}

#[test]
fn a_node_that_was_tried_alone_stays_out_and_keeps_its_data() {
    let [seed, listen, third] = free_ports();
    let production = cluster_with("real", seed);
    let mut tried = single_with("test");
    stop(&mut tried);

    let joining = member_settings(listen, &[seed]);
    let warnings = tried.check(&borrowed(&joining)).stderr;
    assert!(warnings.contains("has 2 entities of its own"), "{warnings}");

    let tried = tried.restart_with(&joining);
    until_refused(&tried, OWN_ENTITIES);
    assert_eq!(tried.proxy.get("/").status, 503);
    assert_eq!(tried.admin.get("/key-auths").status, 503);
    assert!(!tried.run(&["cluster", "resume"]).success);

    // The cluster neither counts the node as a member, nor waits for it.
    let new = member(third, &[seed]);
    add(&new, "later");
    assert!(!has(&production, "test") && !has(&new, "test"));
    let listed = nodes(&production);
    let members = listed.iter().filter(|node| node["member"] == true);
    assert!(members.count() <= 2, "{listed:?}");

    // Nothing of the cluster stays behind on the node.
    drop((production, new));
    let tried = tried.restart_with(&[("cluster_seeds", String::new())]);
    meet(&[&tried]);
    assert!(has(&tried, "test") && !has(&tried, "real"));
}

#[test]
fn a_node_that_was_tried_alone_joins_once_the_merge_is_allowed() {
    let [seed, listen] = free_ports();
    let production = cluster_with("real", seed);
    let tried = single_with("test").restart_with(&member_settings(listen, &[seed]));
    until_refused(&tried, OWN_ENTITIES);

    let tried = allow_merge(tried);
    meet(&[&production, &tried]);
    assert!(has(&production, "test") && has(&tried, "real"));
}

#[test]
fn two_clusters_with_one_secret_only_merge_once_that_is_allowed() {
    let [seed, listen] = free_ports();
    let production = cluster_with("real", seed);
    let staging = cluster_with("test", listen);

    let staging = staging.restart_with(&[("cluster_seeds", seed.to_string())]);
    until_refused(&staging, OTHER_ORIGIN);
    assert!(ready(&production) && !has(&production, "test"));
    assert_eq!(nodes(&production).len(), 1);

    let staging = allow_merge(staging);
    meet(&[&production, &staging]);
    assert!(has(&production, "test") && has(&staging, "real"));

    let staging = staging.restart_with(&[("cluster_allow_merge", "off".to_owned())]);
    meet(&[&production, &staging]);
}

#[test]
fn an_empty_node_with_seeds_of_two_clusters_joins_only_one() {
    let [first, second, listen] = free_ports();
    let clusters = [cluster_with("anna", first), cluster_with("ben", second)];

    let new = member(listen, &[first, second]);
    wait_for("the node has joined one and rejected the other", || {
        ready(&new) && new.log().contains(OTHER_ORIGIN)
    });
    assert_ne!(has(&new, "anna"), has(&new, "ben"));
    assert!(!has(&clusters[0], "ben") && !has(&clusters[1], "anna"));
}

#[test]
fn of_two_nodes_that_bring_different_entities_at_once_only_one_is_ready() {
    let addresses = free_ports::<2>();
    let both = [("anna", 0), ("ben", 1)].map(|(name, number)| {
        let mut settings = member_settings(addresses[number], &addresses);
        settings.push(("cluster_seeds_complete", "on".to_owned()));
        single_with(name).restart_with(&settings)
    });

    wait_for("one node is ready", || both.iter().any(ready));
    let first = usize::from(ready(&both[1]));
    until_refused(&both[1 - first], OWN_ENTITIES);
    assert_ne!(has(&both[first], "anna"), has(&both[first], "ben"));
}

#[test]
fn a_single_node_is_scaled_out_with_empty_nodes_that_have_their_first_user() {
    let addresses = free_ports::<3>();
    let empty = [1, 2].map(|number| {
        let mut settings = member_settings(addresses[number], &addresses[1..]);
        settings.push(("password", "the-password".to_owned()));
        settings.push(("enforce_rbac", "off".to_owned()));
        Node::start(&borrowed(&settings))
    });
    meet(&[&empty[0], &empty[1]]);

    let mut settings = member_settings(addresses[0], &addresses);
    settings.push(("enforce_rbac", "off".to_owned()));
    let single = single_with("anna").restart_with(&settings);
    meet(&[&single, &empty[0], &empty[1]]);
    assert!(empty.iter().all(|node| has(node, "anna")));
}

#[test]
fn replicas_that_have_each_imported_the_same_file_form_one_cluster() {
    let (folder, addresses) = (Folder::create(), free_ports::<3>());
    let file = folder.path("kong.yml");
    let document = json!({"_format_version": "3.0", "plugins": [{"name": "key-auth"}],
        "consumers": [{"username": "anna", "keyauth_credentials": [{"key": "anna"}]}]});
    std::fs::write(&file, document.to_string()).expect("a file");

    let replicas =
        addresses.map(|listen| imported(&file).restart_with(&member_settings(listen, &addresses)));
    meet(&replicas.each_ref());
    for node in &replicas {
        assert!(has(node, "anna"));
        let conflicts = node.admin.get("/cluster/conflicts").expect(200);
        assert_eq!(conflicts["data"], json!([]));
    }
}

#[test]
fn replicas_that_have_taken_changes_before_they_met_form_one_cluster() {
    let addresses = free_ports::<3>();
    let links = addresses.map(Link::to);
    for link in &links {
        link.block(link.address.ip());
    }

    let seeds = links.each_ref().map(|link| link.address);
    let replicas = addresses.map(|listen| member(listen, &seeds));
    let names = ["anna", "ben", "cleo"];
    for (node, name) in replicas.iter().zip(names) {
        wait_for("the node starts without its seeds", || {
            node.run(&["cluster", "resume"]).success
        });
        add(node, name);
    }

    links.iter().for_each(Link::mend);
    meet(&replicas.each_ref());
    for node in &replicas {
        assert!(names.iter().all(|name| has(node, name)));
    }
}

#[test]
fn a_node_that_is_restored_from_its_clusters_backup_joins_and_brings_no_key_back() {
    let (folder, [seed, listen]) = (Folder::create(), free_ports());
    let cluster = cluster_with("revoked", seed);
    let backup = folder.path("backup.yml");
    assert!(cluster.run(&["config", "db_export", &backup]).success);
    cluster.admin.delete("/consumers/revoked").expect(204);
    add(&cluster, "later");

    let restored = imported(&backup).restart_with(&member_settings(listen, &[seed]));
    meet(&[&cluster, &restored]);
    for node in [&cluster, &restored] {
        wait_for("the key stays revoked", || !has(node, "revoked"));
        assert!(has(node, "later"));
    }
}

#[test]
fn a_member_returns_after_all_nodes_that_it_knew_were_replaced() {
    let [first, second, third] = free_ports();
    let founder = cluster_with("anna", first);
    let mut absent = member(second, &[first]);
    meet(&[&founder, &absent]);
    assert!(absent.run(&["cluster", "leave"]).success);
    absent.kill();

    let successor = member(third, &[first]);
    meet(&[&founder, &successor]);
    assert!(founder.run(&["cluster", "leave"]).success);
    add(&successor, "ben");

    let returned = absent.restart_with(&[("cluster_seeds", third.to_string())]);
    meet(&[&successor, &returned]);
    assert!(has(&returned, "ben"));
}

/// Uses the program in `PREVIOUS_TROOP`, if that is set, whose stores may have no origin.
#[test]
fn members_that_are_upgraded_while_they_are_apart_find_together() {
    let previous = std::env::var("PREVIOUS_TROOP").unwrap_or_else(|_| program().to_owned());
    let addresses = free_ports::<3>();
    let [mut first, mut second, mut third] = addresses.map(|listen| {
        Node::start_program(&previous, &borrowed(&member_settings(listen, &addresses)))
    });
    meet(&[&first, &second, &third]);
    add(&first, "anna");
    meet(&[&first, &second, &third]);

    second.kill();
    third.kill();
    first = first.restart();
    add(&first, "ben");
    first.kill();
    second = second.restart();
    add(&second, "cleo");

    first = first.restart();
    third = third.restart_program(&previous, &[]);
    meet(&[&first, &second, &third]);
    third = third.restart();
    meet(&[&first, &second, &third]);
    assert!(has(&third, "ben") && has(&third, "cleo"));
}

#[test]
fn a_copy_does_not_start_although_the_original_is_not_among_its_seeds() {
    let (folder, [seed, second, third, proxy]) = (Folder::create(), free_ports());
    let founder = cluster_with("anna", seed);
    let original = member(second, &[seed]);
    meet(&[&founder, &original]);

    let mut settings = member_settings(third, &[seed]);
    settings.extend([
        ("prefix", folder.path("copy")),
        ("node_id", original.id()),
        ("proxy_listen", proxy.to_string()),
        ("admin_listen", "off".to_owned()),
        ("status_listen", "off".to_owned()),
    ]);
    let said = troop(&["start"], &borrowed(&settings)).stderr;
    let reason = format!("the node at {second} has the same ID");
    assert!(said.contains(&reason), "{said}");

    add(&founder, "ben");
    meet(&[&founder, &original]);
}

#[test]
fn of_two_running_nodes_with_one_id_the_later_one_closes() {
    let [seed, second, third] = free_ports();
    let founder = cluster_with("anna", seed);
    let original = member(second, &[seed]);
    meet(&[&founder, &original]);

    let link = Link::to(seed);
    link.block(link.address.ip());
    let mut settings = member_settings(third, &[link.address]);
    settings.push(("node_id", original.id()));
    let copy = Node::start(&borrowed(&settings));
    link.mend();

    until_refused(&copy, "an earlier node has the same ID");
    assert!(!copy.run(&["cluster", "resume"]).success);
    add(&founder, "ben");
    meet(&[&founder, &original]);
    assert!(has(&original, "ben"));
}
