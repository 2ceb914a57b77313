//! Users of the Admin API and encryption of the store, with real nodes and commands.

use std::path::Path;

use serde_json::json;
use support::{Client, Folder, Node, curl, free_ports, troop, wait_for};

fn status_with(admin: &Client, token: &str) -> u16 {
    let headers = [("Kong-Admin-Token", token)];
    admin.send("GET", "/services", &headers, "").status
}

#[test]
fn the_owner_of_a_node_manages_its_users() {
    let node = Node::start(&[("admin_access_log", "logs/admin.log")]);
    assert_eq!(node.admin.get("/services").status, 200);
    let created = node.run(&["admin", "create", "anna", "--role", "super-admin"]);
    assert!(created.success, "{}", created.stderr);
    let token = created.stdout.trim();
    assert_eq!(node.admin.get("/services").status, 401);
    assert_eq!(status_with(&node.admin, token), 200);
    let headers = [
        ("Kong-Admin-Token", token),
        ("Content-Type", "application/json"),
    ];
    let service = json!({"name": "s", "host": "h"}).to_string();
    let added = node.admin.send("POST", "/services", &headers, service);
    added.expect(201);
    wait_for("the log names the user", || {
        node.log().contains(r#""user":"anna""#)
    });
    let log = node.prefix().join("logs/admin.log");
    wait_for("the access log names the user", || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.contains(" - anna [")
    });

    let renewed = node.run(&["admin", "token", "anna"]);
    assert_eq!(status_with(&node.admin, token), 401);
    assert_eq!(status_with(&node.admin, renewed.stdout.trim()), 200);
    let list = node.run(&["admin", "list"]).stdout;
    assert!(
        list.starts_with("anna ") && list.contains("super-admin"),
        "{list}"
    );
    for wrong in [
        &["admin", "create", "anna", "--role", "admin"][..],
        &["admin", "create", "bob", "--role", "nothing"],
        &["admin", "token", "bob"],
        &["admin", "delete", "bob"],
    ] {
        assert!(!node.run(wrong).success, "{wrong:?}");
    }
    let typo = node.run(&["admin", "delete", "ana"]);
    assert!(typo.stderr.contains("did you mean 'anna'?"), "{typo:?}");
    // users are part of backups
    let folder = Folder::create();
    let file = folder.path("backup.yml");
    let exported = node.run(&["config", "db_export", &file]);
    assert!(exported.success, "{}", exported.stderr);
    let backup = folder.read("backup.yml");
    assert!(
        backup.contains("pbkdf2") && backup.contains("rbac_user_roles"),
        "{backup}"
    );

    assert!(node.run(&["admin", "delete", "anna"]).success);
    assert_eq!(node.admin.get("/services").status, 401);
}

#[test]
fn an_open_admin_api_on_a_public_address_causes_warnings() {
    let folder = Folder::create();
    let file = folder.write("troop.conf", "");
    for (setting, advice) in [
        (("log_level", "notice"), "'troop admin create'"),
        (("enforce_rbac", "off"), "enforce_rbac = off"),
    ] {
        let [public] = free_ports();
        let listen = format!("ADMIN, 0.0.0.0:{}", public.port());
        let node = Node::start(&[("admin_listen", listen.as_str()), setting]);
        let root = node.admin.get("/").expect(200);
        let warning = root["warning"].as_str().expect("a warning");
        assert!(warning.contains(advice), "{warning}");
        assert!(node.log().contains(warning), "{}", node.log());
    }

    let settings = [("admin_listen", "0.0.0.0:8001"), ("enforce_rbac", "off")];
    let said = troop(&["check", &file], &settings).stderr;
    assert!(said.contains("enforce_rbac = off"), "{said}");

    let local = Node::start(&[]).admin.get("/").expect(200);
    assert!(local["warning"].is_null(), "{local}");
}

/// The settings of a cluster's only node.
fn clustered(listen: &str) -> [(&str, &str); 3] {
    [
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", listen),
    ]
}

#[test]
fn the_backup_of_a_cluster_with_users_can_be_restored() {
    let [listen, other] = free_ports().map(|address| address.to_string());
    let node = Node::start(&clustered(&listen));
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    node.admin.add("/consumers", json!({"username": "anna"}));
    let created = node.run(&["admin", "create", "ben", "--role", "super-admin"]);
    assert!(created.success, "{}", created.stderr);
    let headers = [("Kong-Admin-Token", created.stdout.trim())];
    let folder = Folder::create();
    let file = folder.path("backup.yml");
    let exported = node.run(&["config", "db_export", &file]);
    assert!(exported.success, "{}", exported.stderr);

    let deleted = node.admin.send("DELETE", "/consumers/anna", &headers, "");
    assert_eq!(deleted.status, 204);
    let imported = node.run(&["config", "db_import", &file]);
    assert!(imported.success, "{imported:?}");
    let restored = node.admin.send("GET", "/consumers/anna", &headers, "");
    assert_eq!(restored.status, 200);
    let deleted = node.admin.send("DELETE", "/consumers/anna", &headers, "");
    assert_eq!(deleted.status, 204);
    let synced = node.run(&["config", "sync", &file]);
    assert!(
        synced.success && synced.stderr.contains("users, roles and permissions"),
        "{synced:?}"
    );
    let restored = node.admin.send("GET", "/consumers/anna", &headers, "");
    assert_eq!(restored.status, 200);

    // a new cluster gets the users too, from the store of its first node
    let prefix = folder.path("new");
    let imported = troop(&["config", "db_import", &file], &[("prefix", &prefix)]);
    assert!(imported.success, "{}", imported.stderr);
    let node = Node::start_in(prefix.into(), &clustered(&other), &[]);
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    assert_eq!(node.admin.get("/consumers/anna").status, 401);
    let restored = node.admin.send("GET", "/consumers/anna", &headers, "");
    assert_eq!(restored.status, 200);
}

#[test]
fn the_open_admin_api_of_a_cluster_cannot_create_users() {
    let [listen] = free_ports().map(|address| address.to_string());
    let node = Node::start(&clustered(&listen));
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    let user = json!({"name": "eve", "roles": "super-admin"});
    let role = json!({"method": "POST", "path": "/rbac/roles", "body": {"name": "all"}});
    for (path, body) in [
        ("/rbac/users", user),
        ("/rbac/roles", json!({"name": "all"})),
        ("/batch", json!({"requests": [role]})),
    ] {
        let rejected = node.admin.post(path, body);
        assert!(rejected.status >= 400, "{path}: {}", rejected.text());
    }
    assert_eq!(node.admin.get("/rbac/users").expect(200)["data"], json!([]));
    assert_eq!(node.admin.get("/rbac/roles/all").status, 404);
}

#[test]
fn a_node_is_only_ready_when_its_first_user_exists() {
    let [listen] = free_ports().map(|address| address.to_string());
    let password = [("password", "the-password")];
    let node = Node::start(&[&clustered(&listen)[..], &password].concat());
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    assert_eq!(status_with(&node.admin, "the-password"), 200);
    // only the start waits for it
    assert!(node.run(&["admin", "delete", "kong_admin"]).success);
    assert_eq!(node.status.get("/status/ready").status, 200);
}

#[test]
fn the_first_user_can_come_from_the_environment() {
    let node = Node::start(&[("password", "the-password"), ("database", "off")]);
    assert_eq!(node.admin.get("/services").status, 401);
    assert_eq!(status_with(&node.admin, "the-password"), 200);
    let node = node.restart();
    assert_eq!(status_with(&node.admin, "the-password"), 200);
    // plugins must not be able to read it
    let secret = [("password", "the-password")];
    let read = troop(&["vault", "get", "env/troop-password"], &secret);
    assert!(!read.success && read.stdout.is_empty(), "{}", read.stdout);
}

#[test]
fn a_password_that_is_ignored_is_logged() {
    let node = Node::start(&[("password", "the-password")]);
    let node = node.restart_with(&[("password", "another".to_owned())]);
    wait_for("the node warns", || {
        node.log().contains("troop admin token kong_admin")
    });
    assert_eq!(node.log().matches("password is ignored").count(), 1);
    assert_eq!(status_with(&node.admin, "the-password"), 200);
}

#[test]
fn the_last_user_is_only_reverted_by_force() {
    let node = Node::start(&[]);
    let created = node.run(&["admin", "create", "anna", "--role", "super-admin"]);
    assert!(created.success, "{created:?}");
    let undone = node.run(&["undo"]);
    assert!(
        !undone.success && undone.stderr.contains("--force"),
        "{undone:?}"
    );
    assert_eq!(node.admin.get("/services").status, 401);
    assert!(node.run(&["undo", "--force"]).success);
    assert!(node.run(&["admin", "list"]).stderr.contains("has no users"));
}

#[test]
fn a_role_that_users_have_is_only_reverted_by_force() {
    let node = Node::start(&[]);
    node.admin.add("/rbac/roles", json!({"name": "team"}));
    let change = node.admin.get("/changes").expect(200)["data"][0]["id"].clone();
    let created = node.run(&[
        "admin", "create", "anna", "--role", "team", "--role", "admin",
    ]);
    assert!(created.success, "{created:?}");
    let reverted = node.run(&["revert", change.as_str().expect("an ID")]);
    assert!(
        reverted
            .stderr
            .contains("the role 'team', which users have"),
        "{reverted:?}"
    );
}

#[test]
#[ignore = "needs curl"]
fn clients_of_the_admin_api_need_a_certificate() {
    let pair = rcgen::generate_simple_self_signed(["client".to_owned()]).expect("a certificate");
    let folder = Folder::create();
    folder.write("client.crt", pair.cert.pem());
    folder.write("client.key", pair.signing_key.serialize_pem());
    let [certificate, key] = ["client.crt", "client.key"].map(|name| folder.path(name));
    let [tls] = free_ports();
    let listen = format!("ADMIN, {tls} ssl");
    let _node = Node::start(&[
        ("admin_listen", &listen),
        ("nginx_admin_ssl_verify_client", "on"),
        ("nginx_admin_ssl_client_certificate", &certificate),
    ]);
    let url = format!("https://{tls}/status");
    assert!(!curl(&[&url]).success);
    let verified = curl(&["--cert", &certificate, "--key", &key, &url]);
    assert!(verified.stdout.contains("connections"), "{verified:?}");
}

#[test]
fn the_store_is_encrypted_with_a_key_that_can_be_replaced() {
    let mut node = with_a_new_key(Node::start(&[]));
    node.kill();
    let log = Node::start_fails(node.prefix(), free_ports());
    assert!(log.contains("add it to encryption_keys"), "{log}");
}

#[test]
fn a_node_of_a_cluster_can_replace_its_key() {
    let [listen] = free_ports();
    with_a_new_key(Node::start(&[
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", &listen.to_string()),
    ]));
}

/// Encrypts the store of a node with a key, then with another one. Returns the node, which only has
/// the new key.
fn with_a_new_key(node: Node) -> Node {
    let (old, new) = ("o".repeat(32), "n".repeat(32));
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    node.admin.add("/consumers", json!({"username": "anna"}));
    let key = json!({"key": "the-secret-key"});
    node.admin.add("/consumers/anna/key-auth", key);
    let file = node.prefix().join("data/troop.redb");
    assert!(contains(&file, "the-secret-key"));
    let node = node.restart_with(&[("encryption_keys", old.clone())]);
    wait_for("the store is encrypted", || {
        node.log().contains("encrypted again")
    });
    assert!(!contains(&file, "the-secret-key"));
    let node = node.restart_with(&[("encryption_keys", format!("{new}, {old}"))]);
    wait_for("the store is encrypted with the new key", || {
        node.log().matches("encrypted again").count() == 2
    });
    let node = node.restart_with(&[("encryption_keys", new)]);
    wait_for("the node is ready", || node.status.is_ok("/status/ready"));
    node.admin.get("/key-auths/the-secret-key").expect(200);
    let changes = node.admin.get("/changes?source=admin_api").expect(200);
    assert_eq!(changes["data"].as_array().map(Vec::len), Some(2));
    node
}

fn contains(file: &Path, text: &str) -> bool {
    let bytes = std::fs::read(file).expect("a file");
    bytes
        .windows(text.len())
        .any(|part| part == text.as_bytes())
}

#[test]
fn a_new_token_works_or_the_command_says_why_not() {
    let node = Node::start(&[]);
    node.run(&["admin", "create", "anna", "-r", "super-admin", "-d", "0"]);
    let failed = node.run(&["admin", "token", "anna"]);
    assert!(
        !failed.success && failed.stderr.contains("--days"),
        "{failed:?}"
    );
    let renewed = node.run(&["admin", "token", "anna", "--days", "1"]);
    let headers = [
        ("Kong-Admin-Token", renewed.stdout.trim()),
        ("Content-Type", "application/json"),
    ];
    let bob = json!({"name": "bob", "enabled": false}).to_string();
    node.admin
        .send("POST", "/rbac/users", &headers, bob)
        .expect(201);
    let disabled = node.run(&["admin", "token", "bob"]);
    assert!(disabled.stderr.contains("is disabled"), "{disabled:?}");
}

#[test]
fn a_password_that_only_bootstrap_has_is_reported() {
    let folder = Folder::create();
    let settings = [
        ("prefix", &*folder.path("data")),
        ("password", "secretsecret"),
    ];
    let done = troop(&["migrations", "bootstrap"], &settings);
    assert!(
        done.success && done.stderr.contains("kong_admin"),
        "{done:?}"
    );
    let node = Node::start(&[("enforce_rbac", "on")]);
    wait_for("the warning", || node.log().contains("has no users"));
}
