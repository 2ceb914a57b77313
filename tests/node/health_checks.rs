//! Health checks reach targets as requests do, and targets that are down are reported.

use std::net::SocketAddr;

use serde_json::{Value, json};
use support::{Node, Request, Response, Upstream, certificates, free_ports, wait_for};

fn add_pool(node: &Node, mut upstream: Value, targets: &[SocketAddr]) {
    upstream["name"] = "pool".into();
    node.admin.add("/upstreams", upstream);
    for target in targets {
        node.admin
            .add("/upstreams/pool/targets", json!({"target": target}));
    }
}

fn add_route_to_pool(node: &Node) {
    node.admin
        .add("/services", json!({"name": "s", "host": "pool"}));
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
}

fn health(node: &Node) -> Value {
    node.admin.get("/upstreams/pool/health").expect(200)["data"][0]["health"].take()
}

/// A server for `orders_api` with a private authority, which requires a client certificate.
struct PrivateServer {
    address: SocketAddr,
    /// The authority, and a certificate with its key.
    files: [String; 3],
    _running: (Node, tempfile::TempDir),
}

impl PrivateServer {
    fn start() -> Self {
        let (folder, [address]) = (tempfile::tempdir().expect("a folder"), free_ports());
        let files = certificates::create(folder.path(), "orders_api");
        let files = files.map(|path| path.display().to_string());
        let node = Node::start(&[
            ("admin_listen", &format!("ADMIN, {address} ssl")),
            ("admin_allowed_hosts", "orders_api"),
            ("nginx_admin_ssl_verify_client", "on"),
            ("nginx_admin_ssl_client_certificate", &files[0]),
            ("admin_ssl_cert", &files[1]),
            ("admin_ssl_cert_key", &files[2]),
        ]);
        Self {
            address,
            files,
            _running: (node, folder),
        }
    }

    fn check_from(&self, node: &Node) {
        let active = json!({"type": "https", "http_path": "/status", "timeout": 10,
            "headers": {"Host": ["localhost"]},
            "healthy": {"interval": 0.1, "successes": 1},
            "unhealthy": {"interval": 0.1, "tcp_failures": 1}});
        let upstream = json!({"host_header": "orders_api:8443",
            "healthchecks": {"active": active}});
        add_pool(node, upstream, &[self.address]);
    }
}

#[test]
fn checks_use_the_certificates_of_the_node() {
    let server = PrivateServer::start();
    let node = Node::start(&[
        ("lua_ssl_trusted_certificate", &server.files[0]),
        ("client_ssl", "on"),
        ("client_ssl_cert", &server.files[1]),
        ("client_ssl_cert_key", &server.files[2]),
    ]);
    server.check_from(&node);
    until_a_check_succeeds(&node);
}

fn until_a_check_succeeds(node: &Node) {
    wait_for("a check succeeds", || {
        let upstream = node.admin.get("/upstreams/pool?health=1").expect(200);
        upstream["health"]["targets"][0]["nodes"][0]["check"] == "200"
    });
}

#[test]
fn checks_also_trust_the_system_if_requests_verify_nothing() {
    let (server, folder) = (
        PrivateServer::start(),
        tempfile::tempdir().expect("a folder"),
    );
    let other = certificates::create(folder.path(), "other")[0]
        .display()
        .to_string();
    let settings = [
        ("nginx_proxy_proxy_ssl_verify", "off"),
        ("lua_ssl_trusted_certificate", other.as_str()),
        ("client_ssl", "on"),
        ("client_ssl_cert", &server.files[1]),
        ("client_ssl_cert_key", &server.files[2]),
    ];
    let system = [("SSL_CERT_FILE", server.files[0].as_str())];
    let node = Node::start_in(folder.path().join("prefix"), &settings, &system);
    server.check_from(&node);
    until_a_check_succeeds(&node);
}

#[test]
fn checks_say_why_they_fail_until_the_service_has_the_certificates() {
    let (server, node) = (PrivateServer::start(), Node::start(&[]));
    server.check_from(&node);
    wait_for("the warning has the reason", || {
        node.log().contains("not signed by a trusted authority")
    });
    assert_eq!(health(&node), "UNHEALTHY");
    let files = server.files.each_ref();
    let [ca, cert, key] = files.map(|path| std::fs::read_to_string(path).expect("a file"));
    let ca = node.admin.add("/ca_certificates", json!({"cert": ca}));
    let own = node
        .admin
        .add("/certificates", json!({"cert": cert, "key": key}));
    let service = json!({"url": "https://pool", "ca_certificates": [ca["id"]],
        "client_certificate": {"id": own["id"]}});
    node.admin.add("/services", service);
    wait_for("the target recovers", || health(&node) == "HEALTHY");
}

#[test]
fn a_configured_host_header_is_the_only_one() {
    let (target, node) = (Upstream::start(""), Node::start(&[]));
    let active = json!({"headers": {"Host": ["a.test"]}, "healthy": {"interval": 0.1}});
    add_pool(
        &node,
        json!({"healthchecks": {"active": active}}),
        &[target.address],
    );
    wait_for("the target is checked", || target.count() > 0);
    assert_eq!(target.requests()[0].header_values("Host"), ["a.test"]);
}

fn has_alert(node: &Node) -> bool {
    let alerts = node.admin.get("/alerts").text();
    alerts.contains("pool has 1 unreachable target")
}

#[test]
fn refused_checks_raise_an_alert_whatever_the_thresholds_are() {
    let (node, [down]) = (Node::start(&[]), free_ports());
    let active = json!({"healthy": {"interval": 0.1}});
    add_pool(&node, json!({"healthchecks": {"active": active}}), &[down]);
    wait_for("the alert opens", || has_alert(&node));
    assert_eq!(health(&node), "HEALTHY");
    let _target = Upstream::start_at(down);
    wait_for("the alert ends", || !has_alert(&node));
}

#[test]
fn refused_requests_raise_an_alert_although_their_retries_succeed() {
    let (up, [down]) = (Upstream::start("hello"), free_ports());
    let node = Node::with_route_to(&up, &[]);
    add_pool(&node, json!({}), &[up.address, down]);
    let service = json!({"host": "pool", "retries": 1});
    node.admin.patch("/services/s", service).expect(200);
    for _ in 0..10 {
        assert_eq!(node.proxy.get("/").text(), "hello");
    }
    wait_for("the alert opens", || has_alert(&node));
}

#[test]
fn refused_connections_count_whenever_other_failures_do() {
    for kind in ["active", "passive"] {
        for counted in ["timeouts", "http_failures"] {
            let node = Node::start(&[]);
            let mut checks = json!({kind: {"unhealthy": {counted: 2}}});
            if kind == "active" {
                checks[kind]["healthy"] = json!({"interval": 0.1});
            }
            add_pool(&node, json!({"healthchecks": checks}), &free_ports::<1>());
            add_route_to_pool(&node);

            wait_for("the dead target is unhealthy", || {
                node.proxy.get("/");
                health(&node) == "UNHEALTHY"
            });
        }
    }
}

/// The check's own path gets 404, as it does from most APIs.
#[test]
fn a_target_with_only_passive_checks_recovers_unless_an_operator_has_marked_it() {
    let respond = |request: &Request| Response {
        status: if request.path == "/fail" { 500 } else { 404 },
        ..Response::ok("")
    };
    let (failed, marked) = (Upstream::respond(respond), Upstream::respond(respond));
    let node = Node::start(&[("passive_recovery_interval", "0.1")]);
    let checks = json!({"healthchecks": {"passive": {"unhealthy": {"http_failures": 1}}}});
    add_pool(&node, checks, &[failed.address, marked.address]);
    add_route_to_pool(&node);

    let path = format!("/upstreams/pool/targets/{}/unhealthy", marked.address);
    assert_eq!(node.admin.put(&path, json!({})).status, 204);
    assert_eq!(node.proxy.get("/fail").status, 500);
    wait_for("the target recovers", || node.proxy.get("/a").status == 404);
    wait_for("the other one has passed a check too", || {
        marked.requests().len() > 1
    });

    assert!((0..4).all(|_| node.proxy.get("/a").status == 404));
    assert!(marked.requests().iter().all(|sent| sent.path == "/"));
}

#[test]
fn adding_health_checks_keeps_the_balancing_of_an_upstream() {
    let node = Node::start(&[]);
    let upstreams = [
        json!({"name": "a", "algorithm": "least-connections"}),
        json!({"name": "b", "algorithm": "latency"}),
        json!({"name": "c", "hash_on": "ip"}),
        json!({"name": "d", "hash_on": "consumer", "hash_fallback": "ip"}),
        json!({"name": "e", "algorithm": "sticky-sessions", "sticky_sessions_cookie": "target",
            "sticky_sessions_cookie_path": "/shop"}),
    ];
    let checks = json!({"healthchecks": {"passive": {"unhealthy": {"timeouts": 2}}}});

    for upstream in upstreams {
        let before = node.admin.add("/upstreams", upstream);
        let path = format!("/upstreams/{}", before["id"].as_str().expect("an ID"));
        let after = node.admin.patch(&path, checks.clone()).expect(200);

        for field in ["algorithm", "hash_on", "sticky_sessions_cookie_path"] {
            assert_eq!(after[field], before[field], "{field}");
        }
    }
}
