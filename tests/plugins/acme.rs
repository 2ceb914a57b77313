//! `acme` with an ACME server that verifies challenges through the gateway.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use support::acme::{AcmeServer, certificate, wait_for_certificate};
use support::redis::RedisServer;
use support::{Folder, Node, shell, wait_for};

#[test]
#[ignore = "needs openssl"]
fn certificates_are_ordered_stored_and_renewed() {
    let server = AcmeServer::start();
    let node = Node::start(&[]);
    server.verify_with(&node);
    assert_eq!(
        node.admin.post("/acme", json!({"host": "a.test"})).status,
        404
    );
    server.state.age.store(89, Ordering::Relaxed);
    let mut config = server.config();
    config["api_uri"] = format!("{}/own", server.upstream.url()).into();
    let plugin = node.add_plugin("acme", config);
    wait_for_certificate(&node);
    assert!(!certificate(&node, "b.test").contains("ACME CA"));
    let stored = node.admin.get("/certificates").expect(200);
    assert_eq!(stored["data"][0]["tags"], json!(["managed-by-acme"]));
    assert_eq!(stored["data"][0]["snis"], json!(["a.test"]));
    let shown = node.admin.get("/acme/certificates").expect(200);
    assert_eq!(shown["data"][0]["issuer_cn"], "ACME CA");
    assert_eq!(shown["data"][0]["pubkey_type"], "id-ecPublicKey");
    let invalid = node.admin.get("/acme/certificates?invalid_only=true");
    assert_eq!(invalid.expect(200)["data"], json!([]));
    let one = node.admin.get("/acme/certificates/a.test").expect(200);
    assert_eq!(one["data"], shown["data"][0]);
    assert_eq!(node.admin.get("/acme/certificates/b.test").status, 404);

    // it expires in a day, so it is renewed
    let before = certificate(&node, "a.test");
    server.state.age.store(0, Ordering::Relaxed);
    let renewing = node.admin.patch("/acme", json!({})).expect(202);
    assert_eq!(renewing["message"], "Renewal process started successfully");
    wait_for("the certificate is renewed", || {
        certificate(&node, "a.test") != before
    });
    let orders = server.orders();
    // the renewal may not be over yet
    wait_for("the certificate is replaced", || {
        let replaced = node.admin.post("/acme", json!({"host": "a.test"}));
        replaced.status == 201 && replaced.text().contains("is created")
    });
    assert_eq!(server.orders(), orders + 1);

    let id = plugin["id"].as_str().expect("an ID");
    node.admin.delete(&format!("/plugins/{id}"));
    assert!(certificate(&node, "a.test").contains("ACME CA"));
}

#[test]
#[ignore = "needs openssl"]
fn after_a_failure_the_plugin_waits() {
    let server = AcmeServer::start();
    let (node, other) = (Node::start(&[]), Node::start(&[]));
    server.verify_with(&other);
    node.add_plugin("acme", server.config());
    for (host, status, text) in [
        (json!("a.test"), 500, "could not verify"),
        (json!("a.test"), 500, "fail_backoff_minutes"),
        (json!("a.test:80"), 400, "port is not allowed in host"),
        (json!(null), 400, "host must be provided"),
    ] {
        let response = node
            .admin
            .post("/acme", json!({"host": host}))
            .expect(status);
        let message = response["message"].as_str().expect("a message");
        assert!(message.contains(text), "{message}");
    }
    assert_eq!(server.orders(), 1);
}

#[test]
#[ignore = "needs openssl"]
fn the_plugin_waits_as_long_as_the_server_asks() {
    let (server, node) = (AcmeServer::start(), Node::start(&[]));
    server.state.is_limited.store(true, Ordering::Relaxed);
    let mut config = server.config();
    config["fail_backoff_minutes"] = 0.into();
    node.add_plugin("acme", config);
    for expected in ["rateLimited", "Retry-After"] {
        let text = node.admin.post("/acme", json!({"host": "a.test"})).text();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_certificate_is_renewed_early_if_the_server_suggests_it() {
    let (server, node) = (AcmeServer::start(), Node::start(&[]));
    server.verify_with(&node);
    node.add_plugin("acme", server.config());
    node.admin.add("/acme", json!({"host": "a.test"}));
    let before = certificate(&node, "a.test");
    server.state.has_revoked.store(true, Ordering::Relaxed);
    node.admin.patch("/acme", json!({})).expect(202);
    wait_for("it is renewed", || certificate(&node, "a.test") != before);
    assert_eq!(server.orders(), 2);
}

#[test]
#[ignore = "needs openssl"]
fn an_account_that_the_server_has_lost_is_replaced() {
    let (server, node) = (AcmeServer::start(), Node::start(&[]));
    server.verify_with(&node);
    node.add_plugin("acme", server.config());
    // the last order only succeeds if the new account was stored
    for is_lost in [false, true, false] {
        if is_lost {
            let account = server.state.account.lock();
            *account.unwrap_or_else(PoisonError::into_inner) = Value::Null;
        }
        let ordered = node.admin.post("/acme", json!({"host": "a.test"}));
        ordered.expect(201);
    }
}

/// The document of nodes without a database.
fn document(config: &Value) -> String {
    json!({"_format_version": "3.0", "plugins": [{"name": "acme", "config": config}]}).to_string()
}

#[test]
#[ignore = "needs openssl"]
fn a_node_without_a_database_keeps_its_account_in_a_private_file() {
    let (server, files) = (AcmeServer::start(), Folder::create());
    let file = files.write("kong.json", document(&server.config()));
    let node = Node::start(&[("database", "off"), ("declarative_config", &file)]);
    server.verify_with(&node);
    wait_for_certificate(&node);

    let node = node.restart();
    server.verify_only_with(&node);
    wait_for_certificate(&node);
    assert_eq!(server.orders(), 2);
    assert_eq!(server.state.registrations.load(Ordering::Relaxed), 1);

    let prefix = node.prefix_text();
    let modes = shell(&format!("grep -rl key_pkcs8 {prefix} | xargs stat -c %a"));
    assert_eq!(modes.stdout, "600\n");
}

#[test]
#[ignore = "needs openssl"]
fn a_deleted_certificate_is_restored_without_an_order() {
    let (server, node) = (AcmeServer::start(), Node::start(&[]));
    server.verify_with(&node);
    let mut config = server.config();
    config["domains"] = json!(["a.test", "*.shops.test"]);
    node.add_plugin("acme", config);

    for (name, is_listed) in [("a.test", true), ("one.shops.test", false)] {
        // The lock of the previous restoration may still be held.
        wait_for("the certificate is ordered", || {
            node.admin.post("/acme", json!({"host": name})).status == 201
        });
        let (issued, orders) = (certificate(&node, name), server.orders());
        let path = format!("/certificates/{name}");
        node.admin.delete(&path).expect(204);

        if !is_listed {
            assert_eq!(certificate(&node, name), issued);
        }
        wait_for("it is restored", || node.admin.is_ok(&path));
        assert_eq!(certificate(&node, name), issued);
        assert_eq!(server.orders(), orders);
    }
}

#[test]
#[ignore = "needs openssl, redis"]
fn nodes_without_a_database_share_certificates_in_redis() {
    let (server, redis) = (AcmeServer::start(), RedisServer::start());
    let mut config = server.config();
    config["storage"] = "redis".into();
    config["api_uri"] = server.upstream.url().into();
    config["storage_config"] = json!({"redis": {"host": "127.0.0.1", "port": redis.port}});
    let files = Folder::create();
    let file = files.write("kong.json", document(&config));
    let settings = [("database", "off"), ("declarative_config", &*file)];
    let nodes = [Node::start(&settings), Node::start(&settings)];
    nodes.iter().for_each(|node| server.verify_with(node));
    nodes.iter().for_each(wait_for_certificate);
    assert_eq!(
        certificate(&nodes[0], "a.test"),
        certificate(&nodes[1], "a.test")
    );
    assert_eq!(server.orders(), 1);

    redis.run::<()>("FLUSHALL", "SYNC");
    nodes[0].admin.patch("/acme", json!({})).expect(202);
    wait_for("the lost certificate is replaced", || server.orders() > 1);
}

#[test]
#[ignore = "needs openssl, redis"]
fn accounts_keys_and_renewals_as_configured() {
    let (server, redis) = (AcmeServer::start(), RedisServer::start());
    let node = Node::start(&[]);
    server.verify_with(&node);
    let mut config = server.config();
    for (name, value) in [
        ("eab_kid", json!("id-1")),
        ("eab_hmac_key", json!("c2VjcmV0")),
        ("cert_type", json!("rsa")),
        ("rsa_key_size", json!(2048)),
        // longer than certificates are valid
        ("renew_threshold_days", json!(100)),
        ("storage", json!("redis")),
    ] {
        config[name] = value;
    }
    config["storage_config"] = json!({"redis": {"host": "127.0.0.1", "port": redis.port,
        "extra_options": {"namespace": "own:"}}});
    node.add_plugin("acme", config);
    for orders in 1..3 {
        let ordered = node.admin.post("/acme", json!({"host": "a.test"}));
        ordered.expect(201);
        assert_eq!(server.orders(), orders);
    }
    let external = server.state.external.lock();
    assert_eq!(*external.unwrap_or_else(PoisonError::into_inner), "id-1");
    let request = server.state.files.path("request.der");
    let script = format!("openssl req -inform DER -noout -text -in {request}");
    assert!(shell(&script).stdout.contains("(2048 bit)"));
    let keys = redis.keys();
    assert!(!keys.is_empty() && keys.iter().all(|key| key.starts_with("own:")));
}

#[test]
#[ignore = "needs openssl"]
fn names_that_clients_make_up_have_a_budget_that_outlasts_a_restart() {
    let (server, node) = (AcmeServer::start(), Node::start(&[]));
    server.verify_with(&node);
    let mut config = server.config();
    config["domains"] = json!(["a.test", "*.shops.test"]);
    config["max_on_demand_per_week"] = 1.into();
    node.add_plugin("acme", config);
    let hosts = json!({"hosts": ["routed.shops.test", "*.shops.test"]});
    node.admin.add("/routes", hosts);
    let wait_for_own = |node: &Node, name: &str| {
        wait_for(name, || certificate(node, name).contains("ACME CA"));
    };

    let wait_for_refusal = |node: &Node, name: &str| {
        certificate(node, name);
        wait_for("the order is refused", || {
            let log = node.log();
            let mut lines = log.lines();
            lines.any(|line| line.contains("max_on_demand_per_week") && line.contains(name))
        });
    };

    // The operator's own names neither use the budget nor need it.
    node.admin.add("/acme", json!({"host": "asked.shops.test"}));
    wait_for_own(&node, "first.shops.test");
    wait_for_refusal(&node, "second.shops.test");
    wait_for_own(&node, "a.test");
    wait_for_own(&node, "routed.shops.test");

    wait_for_refusal(&node.restart(), "third.shops.test");
    assert_eq!(server.orders(), 4);
}
