//! `config sync` and the certificates that the plugin `acme` has obtained.

use serde_json::{Value, json};
use support::acme::{AcmeServer, certificate};
use support::{Folder, Node};

/// Syncs a file with the plugin and these certificates. Returns everything that is printed.
fn sync(node: &Node, server: &AcmeServer, certificates: &Value) -> String {
    let document = json!({"_format_version": "3.0", "certificates": certificates,
        "plugins": [{"name": "acme", "config": server.config()}]});
    let folder = Folder::create();
    let file = folder.write("kong.json", document.to_string());
    let done = node.run(&["config", "sync", &file]);
    assert!(done.success, "{done:?}");
    done.stdout + &done.stderr
}

/// A node that has obtained a certificate for `a.test`.
fn node_with_certificate() -> (Node, AcmeServer) {
    let (node, server) = (Node::start(&[]), AcmeServer::start());
    server.verify_with(&node);
    sync(&node, &server, &json!([]));
    node.admin.add("/acme", json!({"host": "a.test"}));
    (node, server)
}

#[test]
#[ignore = "needs openssl"]
fn a_sync_keeps_them_and_a_dump_leaves_them_out() {
    let (node, server) = node_with_certificate();
    assert_eq!(sync(&node, &server, &json!([])).trim(), "No differences.");
    assert!(certificate(&node, "a.test").contains("ACME CA"));

    let dump = node.run(&["config", "dump"]);
    assert!(!dump.stdout.contains("PRIVATE KEY"), "{dump:?}");
    assert!(dump.stderr.contains("certificates of acme"), "{dump:?}");
}

#[test]
#[ignore = "needs openssl"]
fn an_old_dump_does_not_undo_a_renewal_but_can_fill_another_gateway() {
    let (node, server) = node_with_certificate();
    let dumped = node.admin.get("/certificates").expect(200)["data"].take();
    let first = certificate(&node, "a.test");
    node.admin.add("/acme", json!({"host": "a.test"}));
    let renewed = certificate(&node, "a.test");
    assert_ne!(renewed, first);

    // With another ID, only the name says which certificate this is.
    let mut with_other_id = dumped.clone();
    with_other_id[0]["id"] = uuid::Uuid::new_v4().to_string().into();
    for certificates in [&dumped, &with_other_id] {
        let text = sync(&node, &server, certificates);
        assert!(text.contains("ignored in the file: 1 cert"), "{text}");
        assert_eq!(certificate(&node, "a.test"), renewed);
    }

    let other = Node::start(&[]);
    sync(&other, &server, &dumped);
    assert_eq!(certificate(&other, "a.test"), first);
}

#[test]
#[ignore = "needs openssl"]
fn a_file_can_give_the_name_a_certificate_of_its_own() {
    let (node, server) = node_with_certificate();
    let pair = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let (cert, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
    let own = json!([{"cert": cert, "key": key, "snis": ["a.test"]}]);
    sync(&node, &server, &own);
    assert!(certificate(&node, "a.test").contains("rcgen"));
}

#[test]
#[ignore = "needs openssl"]
fn deleting_one_gets_a_warning() {
    let (node, _server) = node_with_certificate();
    let mut copy = node.admin.get("/certificates/a.test").expect(200);
    let copy = json!({"cert": copy["cert"].take(), "key": copy["key"].take(), "snis": ["b.test"]});
    node.admin.add("/certificates", copy);

    for (name, warns) in [("b.test", false), ("a.test", true)] {
        let deleted = node.admin.delete(&format!("/certificates/{name}"));
        assert_eq!(deleted.status, 204);
        assert_eq!(deleted.header("X-Troop-Warning").is_some(), warns, "{name}");
    }
}

#[test]
fn lint_warns_if_clients_can_cause_orders_without_a_chosen_limit() {
    let folder = Folder::create();
    for (mut config, warns) in [
        (json!({"domains": ["a.test"]}), false),
        (json!({"domains": ["*.a.test"]}), true),
        (json!({"allow_any_domain": true}), true),
        (
            json!({"allow_any_domain": true, "max_on_demand_per_week": 5}),
            false,
        ),
    ] {
        config["account_email"] = "a@b.test".into();
        let plugins = json!([{"name": "acme", "config": config}]);
        let document = json!({"_format_version": "3.0", "plugins": plugins});
        let file = folder.write("kong.json", document.to_string());

        let done = support::troop(&["config", "lint", &file], &[]);
        let text = done.stdout + &done.stderr;
        assert_eq!(text.contains("clients make up"), warns, "{text}");
    }
}
