//! Commands that apply to all nodes: purging the proxy cache, and overriding the health of targets.

use serde_json::{Value, json};
use support::{Node, Response, Upstream, wait_for};
use troop_catalog::row::command_id;

use super::link::LinkedCluster;
use super::{Cluster, status};

/// Sends a request to the Admin API that waits for all nodes. Checks the status of the response.
fn everywhere(node: &Node, method: &str, path: &str, status: u16) -> Response {
    let response = node
        .admin
        .send(method, path, &[("X-Cluster-Wait", "all")], "");
    assert_eq!(
        response.status,
        status,
        "{method} {path}: {}",
        response.text()
    );
    response
}

/// Adds a route with a proxy cache. Returns the ID of the plugin.
fn add_cached_route(node: &Node, upstream: &Upstream) -> String {
    node.admin
        .add("/services", json!({"name": "s", "url": upstream.url()}));
    node.admin
        .add("/services/s/routes", json!({"name": "r", "paths": ["/"]}));
    // the Host header differs, since each node has its own port
    let config = json!({"strategy": "memory", "ignore_headers": ["Host"]});
    let plugin = node.admin.add(
        "/services/s/plugins",
        json!({"name": "proxy-cache", "config": config}),
    );
    node.admin.post("/cluster/barrier", json!({})).expect(200);
    plugin["id"].as_str().expect("an id").to_owned()
}

/// Sends requests until the response is cached. Returns its cache key.
fn fill_cache(node: &Node, path: &str) -> String {
    let mut key = String::new();
    wait_for("the response is cached", || {
        let response = node.proxy.get(path);
        key = response
            .header("x-cache-key")
            .unwrap_or_default()
            .to_owned();
        response.header("x-cache-status") == Some("Hit")
    });
    key
}

/// The same on all nodes.
fn fill_caches(cluster: &Cluster, path: &str) -> String {
    let mut key = String::new();
    for node in &cluster.nodes {
        key = fill_cache(node, path);
    }
    key
}

fn is_cached(node: &Node, key: &str) -> bool {
    node.admin.get(&format!("/proxy-cache/{key}")).status == 200
}

#[test]
fn a_purge_applies_to_all_nodes() {
    let cluster = Cluster::start(3);
    let upstream =
        Upstream::respond(|_| Response::ok("from upstream").with("Content-Type", "text/plain"));
    let plugin = add_cached_route(&cluster.nodes[0], &upstream);
    let one = fill_caches(&cluster, "/one");
    let two = fill_caches(&cluster, "/two");
    let response = everywhere(
        &cluster.nodes[1],
        "DELETE",
        &format!("/proxy-cache/{one}"),
        204,
    );
    assert_eq!(response.header("x-cluster-applied"), Some("3/3"));
    for node in &cluster.nodes {
        assert!(!is_cached(node, &one) && is_cached(node, &two));
    }
    // only another node has the response
    fill_cache(&cluster.nodes[0], "/one");
    everywhere(
        &cluster.nodes[2],
        "DELETE",
        &format!("/proxy-cache/{one}"),
        204,
    );
    assert!(!is_cached(&cluster.nodes[0], &one));
    everywhere(
        &cluster.nodes[2],
        "DELETE",
        &format!("/proxy-cache/{plugin}/caches/{two}"),
        204,
    );
    assert!(!cluster.nodes.iter().any(|node| is_cached(node, &two)));
    everywhere(&cluster.nodes[2], "DELETE", "/proxy-cache/nonsense", 404);
    let one = fill_caches(&cluster, "/one");
    let two = fill_caches(&cluster, "/two");
    everywhere(&cluster.nodes[0], "DELETE", "/proxy-cache", 204);
    assert!(
        !cluster
            .nodes
            .iter()
            .any(|node| is_cached(node, &one) || is_cached(node, &two))
    );
    // none of many concurrent purges is lost
    let keys: Vec<String> = (0..12)
        .map(|n| fill_caches(&cluster, &format!("/many/{n}")))
        .collect();
    std::thread::scope(|scope| {
        for key in &keys {
            let node = &cluster.nodes[0];
            scope.spawn(move || everywhere(node, "DELETE", &format!("/proxy-cache/{key}"), 204));
        }
    });
    assert!(
        !cluster
            .nodes
            .iter()
            .any(|node| keys.iter().any(|key| is_cached(node, key)))
    );
    // commands are no configuration, so they are neither in conflict nor unusable
    assert_eq!(
        cluster.nodes[0].admin.get("/cluster/conflicts").expect(200)["data"],
        json!([])
    );
    assert_eq!(status(&cluster.nodes[1])["unusable"], json!([]));
}

#[test]
fn a_disconnected_node_executes_missed_commands_later() {
    let pair = LinkedCluster::start(2);
    let [a, b] = &pair.cluster.nodes[..] else {
        panic!("two nodes")
    };
    let upstream =
        Upstream::respond(|_| Response::ok("from upstream").with("Content-Type", "text/plain"));
    add_cached_route(a, &upstream);
    let target = add_target(a, &upstream);
    pair.cluster.meet();
    let [one, two] = ["/one", "/two"].map(|path| fill_cache(b, path));
    pair.isolate(1);
    a.admin.delete(&format!("/proxy-cache/{one}"));
    assert_eq!(
        a.admin
            .put(&format!("{target}/unhealthy"), Value::Null)
            .status,
        204
    );
    assert!(is_cached(b, &one) && healthy(b, &upstream.address.to_string()));
    pair.mend();
    wait_for("the node executes the missed purge", || !is_cached(b, &one));
    assert!(is_cached(b, &two), "other responses are not purged");
    wait_for("the node applies the missed health override", || {
        !healthy(b, &upstream.address.to_string())
    });
    pair.isolate(1);
    a.admin.delete("/proxy-cache");
    assert!(is_cached(b, &two));
    pair.mend();
    wait_for("the node executes the missed purge", || !is_cached(b, &two));
    // the missed purge is not repeated with the next one
    fill_cache(b, "/two");
    everywhere(a, "DELETE", &format!("/proxy-cache/{one}"), 404);
    assert!(is_cached(b, &two));
}

#[test]
fn a_health_override_is_deleted_with_its_target() {
    let pair = LinkedCluster::start(2);
    let [a, b] = &pair.cluster.nodes[..] else {
        panic!("two nodes")
    };
    let upstream = Upstream::start("from upstream");
    let target = add_target(a, &upstream);
    pair.isolate(1);
    assert_eq!(
        b.admin
            .put(&format!("{target}/unhealthy"), Value::Null)
            .status,
        204
    );
    assert_eq!(a.admin.delete(&target).status, 204);
    assert_eq!(history(b, &target)["alive"], true);
    pair.mend();
    pair.cluster.meet();
    for node in &pair.cluster.nodes {
        wait_for("the health override is deleted", || {
            history(node, &target)["alive"] == false
        });
        assert_eq!(
            node.admin.get("/cluster/conflicts").expect(200)["data"],
            json!([])
        );
    }
}

/// The current version of the row with the health override of a whole target.
fn history(node: &Node, target: &str) -> Value {
    let target = target.trim_start_matches("/upstreams/u/targets/");
    let id = command_id(&format!("health {target} *"));
    let path = format!("/cluster/history/sessions/{id}");
    let response = node.admin.get(&path);
    response.json()["versions"][0].clone()
}

/// Adds an upstream with passive health checks and a target. Returns the path of the target.
fn add_target(node: &Node, upstream: &Upstream) -> String {
    let checks = json!({"passive": {"unhealthy": {"http_failures": 100}}});
    node.admin
        .add("/upstreams", json!({"name": "u", "healthchecks": checks}));
    let target = node.admin.add(
        "/upstreams/u/targets",
        json!({"target": upstream.address.to_string()}),
    );
    node.admin.post("/cluster/barrier", json!({})).expect(200);
    format!(
        "/upstreams/u/targets/{}",
        target["id"].as_str().expect("an id")
    )
}

fn healthy(node: &Node, target: &str) -> bool {
    let health = node.admin.get("/upstreams/u/health").expect(200);
    let one = health["data"]
        .as_array()
        .and_then(|all| all.iter().find(|one| one["target"] == target).cloned());
    one.expect("the target")["health"] == "HEALTHY"
}

#[test]
fn health_overrides_apply_to_all_nodes() {
    let mut cluster = Cluster::start(3);
    let upstream = Upstream::start("from upstream");
    let (name, target) = (
        upstream.address.to_string(),
        add_target(&cluster.nodes[0], &upstream),
    );
    let response = everywhere(
        &cluster.nodes[1],
        "PUT",
        &format!("{target}/unhealthy"),
        204,
    );
    assert_eq!(response.header("x-cluster-applied"), Some("3/3"));
    assert!(!cluster.nodes.iter().any(|node| healthy(node, &name)));
    // also after a restart, since there are no active health checks
    let back = cluster.nodes.remove(2).restart();
    cluster.nodes.push(back);
    cluster.meet();
    assert!(!healthy(&cluster.nodes[2], &name));
    everywhere(
        &cluster.nodes[2],
        "PUT",
        &format!("{target}/{name}/healthy"),
        204,
    );
    assert!(cluster.nodes.iter().all(|node| healthy(node, &name)));
    everywhere(
        &cluster.nodes[2],
        "PUT",
        &format!("{target}/10.0.0.9/unhealthy"),
        404,
    );
    everywhere(
        &cluster.nodes[0],
        "PUT",
        &format!("{target}/{}/unhealthy", upstream.address.ip()),
        204,
    );
    assert!(!cluster.nodes.iter().any(|node| healthy(node, &name)));
    assert_eq!(history(&cluster.nodes[1], &target)["effective"], true);
    // an override is deleted with its target, or with the upstream
    let other = cluster.nodes[0]
        .admin
        .add("/upstreams/u/targets", json!({"target": "127.0.0.1:9"}));
    let other = format!(
        "/upstreams/u/targets/{}",
        other["id"].as_str().expect("an id")
    );
    everywhere(&cluster.nodes[0], "PUT", &format!("{other}/unhealthy"), 204);
    everywhere(&cluster.nodes[0], "DELETE", &target, 204);
    for node in &cluster.nodes {
        wait_for("the override is deleted", || {
            history(node, &target)["alive"] == false
        });
        assert_eq!(history(node, &other)["alive"], true);
    }
    everywhere(&cluster.nodes[0], "DELETE", "/upstreams/u", 204);
    for node in &cluster.nodes {
        wait_for("the other override is deleted", || {
            history(node, &other)["alive"] == false
        });
        assert_eq!(
            node.admin.get("/cluster/conflicts").expect(200)["data"],
            json!([])
        );
    }
}

#[test]
fn the_status_names_nodes_that_are_draining() {
    let cluster = Cluster::start(2);
    assert!(cluster.nodes[1].run(&["drain"]).success);
    wait_for("the other node shows it", || {
        let shown = cluster.nodes[0].run(&["cluster", "status"]);
        !shown.success && shown.stdout.matches("draining").count() == 1
    });
}

#[test]
fn the_status_of_a_cluster_can_be_read_from_another_machine() {
    let cluster = Cluster::start(1);
    let (node, address) = (&cluster.nodes[0], cluster.nodes[0].admin.to_string());

    let shown = support::troop(&["cluster", "status", "--json", "--address", &address], &[]);
    assert!(shown.stdout.contains(&node.id()), "{shown:?}");
}
