//! Kong's hybrid mode: control planes and data planes, with Kong's settings and endpoints.

mod certificates;
mod plugins;
mod settings;
mod tokens;

use std::net::SocketAddr;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Folder, Node, PostgresServer, Upstream, curl, free_ports, troop, wait_for};

use super::{agree, nodes, publish, ready};

/// A certificate and its key, each as a path or as PEM text.
#[derive(Clone)]
struct Pair {
    certificate: String,
    key: String,
}

impl Pair {
    /// Runs `hybrid gen_cert`.
    fn generate(folder: &Folder) -> Self {
        let (certificate, key) = (folder.path("cluster.crt"), folder.path("cluster.key"));
        let created = troop(&["hybrid", "gen_cert", &certificate, &key], &[]);
        assert!(created.success && created.stderr.is_empty(), "{created:?}");
        Self { certificate, key }
    }

    fn settings(&self) -> [(&str, &str); 2] {
        [
            ("cluster_cert", &self.certificate),
            ("cluster_cert_key", &self.key),
        ]
    }
}

fn control_plane(listen: SocketAddr, pair: &Pair, more: &[(&str, &str)]) -> Node {
    let listen = listen.to_string();
    let role = [("role", "control_plane"), ("cluster_listen", &listen)];
    Node::start(&[&role[..], &pair.settings(), more].concat())
}

/// Starts a data plane, and doesn't wait for its configuration.
fn start_data_plane(control_plane: SocketAddr, pair: &Pair, more: &[(&str, &str)]) -> Node {
    let address = control_plane.to_string();
    let role = [
        ("role", "data_plane"),
        ("database", "off"),
        ("cluster_control_plane", &address),
    ];
    Node::start(&[&role[..], &pair.settings(), more].concat())
}

fn data_plane(control_plane: SocketAddr, pair: &Pair, more: &[(&str, &str)]) -> Node {
    let node = start_data_plane(control_plane, pair, more);
    wait_for("the data plane is ready", || ready(&node));
    node
}

#[track_caller]
fn wait_for_log(node: &Node, part: &str) {
    wait_for(&format!("the log says: {part}"), || {
        node.log().contains(part)
    });
}

#[track_caller]
fn wait_for_status(node: &Node, path: &str, status: u16) {
    wait_for(&format!("{path} has the status {status}"), || {
        node.proxy.responds_with(status, path)
    });
}

fn data_planes(control_plane: &Node) -> Vec<Value> {
    let list = control_plane.admin.get("/clustering/data-planes");
    list.expect(200)["data"].as_array().expect("a list").clone()
}

#[test]
fn a_control_plane_only_configures_and_a_data_plane_only_proxies() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[]);
    let data = data_plane(address, &pair, &[]);

    // A password only exists as a hash, which must not be hashed again on its way.
    publish(&control, "orders", &upstream);
    control.add_plugin("basic-auth", json!({}));
    control.admin.add("/consumers", json!({"username": "anna"}));
    let login = json!({"username": "anna", "password": "secret"});
    control.admin.add("/consumers/anna/basic-auth", login);
    let as_anna = [("Authorization", "Basic YW5uYTpzZWNyZXQ=")];
    wait_for_status(&data, "/orders", 401);
    wait_for("the data plane accepts the password", || {
        data.proxy.send("GET", "/orders", &as_anna, "").status == 200
    });

    // Both have an address for the Admin API and one for the proxy in their settings.
    assert!(!control.proxy.accepts() && !data.admin.accepts());
    assert!(control.log().contains("a control plane doesn't proxy"));
    assert!(data.log().contains("a data plane has no Admin API"));

    let root = control.admin.get("/").expect(200);
    assert_eq!(root["configuration"]["role"], "control_plane");
    assert_eq!(root["configuration"]["cluster_cert_key"], "******");
    let status = control.status.get("/status").expect(200);
    assert_eq!(status["database"], json!({"reachable": true}));
    assert!(ready(&control));

    let status = data.status.get("/status").expect(200);
    assert!(status["database"].is_null(), "{status}");
    assert_eq!(
        status["configuration_hash"].as_str().map(str::len),
        Some(32)
    );

    // The commands on its own machine can't change anything either.
    let created = data.run(&["admin", "create", "bob", "--role", "super-admin"]);
    assert!(!created.success, "{created:?}");
    assert_eq!(control.admin.get("/rbac/users/bob").status, 404);
}

#[test]
fn both_roles_have_kongs_metrics() {
    let folder = Folder::create();
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[]);
    let id = "00000000-0000-4000-8000-000000000001";
    let data = data_plane(address, &pair, &[("node_id", id)]);

    wait_for("the data plane says that it is connected", || {
        data.metric("kong_control_plane_connected") == 1.0
    });
    let listed = || data_planes(&control).pop().unwrap_or_default();
    wait_for("it says when its certificate expires", || {
        let expiry = data.metric("kong_data_plane_cluster_cert_expiry_timestamp");
        listed()["cert_details"]["expiry_timestamp"].as_f64() == Some(expiry)
    });

    let positive_series = || {
        let text = control.status.get("/metrics").text();
        let lines = text
            .lines()
            .filter(|line| line.starts_with("kong_data_plane_"));
        lines
            .filter(|line| line.contains(id) && !line.ends_with(" 0"))
            .count()
    };
    control.admin.add("/consumers", json!({"username": "anna"}));
    wait_for("the control plane has all three", || positive_series() == 3);
}

#[test]
fn a_control_plane_lists_its_data_planes_as_kong_does() {
    let folder = Folder::create();
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[("cluster_data_plane_purge_delay", "600")]);
    assert_eq!(
        control.admin.get("/clustering/data-planes").expect(200),
        json!({"data": [], "next": null})
    );

    let id = "00000000-0000-4000-8000-000000000001";
    let labels = ("cluster_dp_labels", "region:eu-west, team:shop");
    let mut first = data_plane(address, &pair, &[("node_id", id), labels]);
    let _second = data_plane(address, &pair, &[]);
    control.admin.add("/consumers", json!({"username": "anna"}));
    wait_for("the list has the hash of both data planes", || {
        let hash = first.status.get("/status").expect(200)["configuration_hash"].take();
        let listed = data_planes(&control);
        let is_current = |entry: &Value| entry["config_hash"] == hash;
        listed.len() == 2 && listed.iter().all(is_current)
    });

    let page = control.admin.get("/clustering/data-planes?size=1");
    let page = page.expect(200);
    let entry = &page["data"][0];
    assert_eq!(entry["id"], id);
    assert_eq!(entry["ip"], "127.0.0.1");
    assert_eq!(
        entry["version"],
        control.admin.get("/").expect(200)["version"]
    );
    assert_eq!(entry["sync_status"], "normal");
    assert_eq!(
        entry["labels"],
        json!({"region": "eu-west", "team": "shop"})
    );
    assert_eq!(entry["ttl"], 600);
    let last_seen = entry["last_seen"].as_u64().expect("a time");
    let expiry = entry["cert_details"]["expiry_timestamp"].as_u64();
    assert_eq!(
        (expiry.expect("a time") - last_seen + 3_600) / 86_400,
        1_095
    );

    let next = page["next"].as_str().expect("a second page");
    let rest = control.admin.get(next).expect(200);
    assert!(rest["data"][0]["id"] != id && rest["next"].is_null());

    let by_id = control.admin.get("/clustering/status");
    assert_eq!(by_id.header("Deprecation"), Some("true"));
    let by_id = by_id.expect(200);
    assert_eq!(by_id[id]["hostname"], entry["hostname"]);
    assert_eq!(by_id[id].as_object().map(serde_json::Map::len), Some(4));

    // Kong keeps listing a data plane that was scaled away, and operators can't tell that it was.
    first.signal(Signal::SIGTERM);
    assert_eq!(first.exit_code(), Some(0));
    wait_for("the data plane is listed as stopped", || {
        data_planes(&control)[0]["troop_state"] == "stopped"
    });
}

#[test]
fn a_data_plane_can_start_first_and_restart_alone() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let mut data = start_data_plane(address, &pair, &[]);
    assert!(!ready(&data));

    let control = control_plane(address, &pair, &[]);
    publish(&control, "orders", &upstream);
    wait_for_status(&data, "/orders", 200);

    drop(control);
    data.signal(Signal::SIGTERM);
    assert_eq!(data.exit_code(), Some(0));
    let data = data.restart();
    wait_for("the data plane is ready", || ready(&data));
    assert_eq!(data.proxy.get("/orders").text(), "hello");
}

#[test]
fn the_control_plane_can_be_a_cluster() {
    let (folder, upstream) = (Folder::create(), Upstream::start("hello"));
    let (pair, addresses) = (Pair::generate(&folder), free_ports::<2>());
    let seeds = addresses.map(|address| address.to_string()).join(",");
    let cluster = [
        ("cluster", "on"),
        ("cluster_secret", "a secret that data planes don't have"),
        ("cluster_seeds", &seeds),
    ];
    let [first, second] = addresses.map(|address| control_plane(address, &pair, &cluster));
    wait_for("the control planes agree", || {
        let members = nodes(&first);
        members.len() == 2 && agree(&members)
    });

    let data = data_plane(addresses[1], &pair, &[]);
    publish(&first, "orders", &upstream);
    wait_for_status(&data, "/orders", 200);
    wait_for("both control planes list the data plane", || {
        data_planes(&first).len() == 1 && data_planes(&second).len() == 1
    });
    assert_eq!(nodes(&first).len(), 2);
}

#[test]
#[ignore = "needs postgres"]
fn a_control_plane_takes_over_the_database_of_kong() {
    let (folder, server) = (Folder::create(), PostgresServer::start());
    server.query(include_str!("../../node/kong_database/tables.sql"));
    let rows = support::root().join("tests/compose/kong-3.5.sql");
    server.query(&format!("\\include {}", rows.display()));

    let upstream = Upstream::start("hello");
    let port = upstream.address.port();
    server.query(&format!(
        "UPDATE services SET host = '127.0.0.1', port = {port}"
    ));

    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let database = server.settings();
    let database = Vec::from_iter(database.iter().map(|(name, value)| (*name, value.as_str())));
    let _control = control_plane(address, &pair, &database);
    let data = data_plane(address, &pair, &[]);

    // One request is left of this consumer's quota.
    let paths = ["/demo", "/demo?apikey=secret", "/demo?apikey=secret"];
    assert_eq!(
        paths.map(|path| data.proxy.get(path).status),
        [401, 200, 429]
    );
}

#[test]
#[ignore = "needs curl"]
fn a_data_plane_of_kong_is_told_that_it_cannot_connect() {
    let folder = Folder::create();
    let (pair, [address]) = (Pair::generate(&folder), free_ports());
    let control = control_plane(address, &pair, &[]);

    // This is how Kong asks for its WebSocket.
    let port = address.port();
    let response = curl(&[
        "--include",
        "--no-alpn",
        "--noproxy",
        "*",
        "--cert",
        &pair.certificate,
        "--key",
        &pair.key,
        "--resolve",
        &format!("kong_clustering:{port}:127.0.0.1"),
        "--header",
        "Upgrade: websocket",
        &format!("https://kong_clustering:{port}/v1/outlet?node_version=3.9.1"),
    ]);

    let reason = "Kong's own data planes can't connect to Troop";
    assert!(response.stdout.starts_with("HTTP/1.1 400"), "{response:?}");
    assert!(response.stdout.contains(reason), "{response:?}");
    wait_for_log(&control, reason);
}
