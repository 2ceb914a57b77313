//! An API key that has expired stays expired, although it is still in a file.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use support::{Folder, Node, Upstream, troop, wait_for};

fn write_file(folder: &Folder, upstream: &Upstream, list: &str, key: Value) -> String {
    let plugin = match list {
        "keyauth_credentials" => "key-auth",
        _ => "key-auth-enc",
    };
    let service = json!({"name": "s", "url": upstream.url(), "plugins": [{"name": plugin}],
        "routes": [{"name": "r", "paths": ["/"]}]});
    let document = json!({"_format_version": "3.0", "services": [service],
        "consumers": [{"username": "anna", list: [key]}]});
    folder.write("kong.json", document.to_string())
}

fn status(node: &Node, key: &str) -> u16 {
    node.proxy.get(&format!("/?apikey={key}")).status
}

fn config(node: &Node, arguments: &[&str]) {
    let done = node.run(&[&["config"], arguments].concat());
    assert!(done.success, "{done:?}");
}

fn remaining_seconds(node: &Node) -> u64 {
    let keys = node.admin.get("/key-auths").expect(200);
    keys["data"][0]["ttl"].as_u64().expect("a key with a ttl")
}

#[test]
#[ignore = "slow"]
fn a_sync_does_not_revive_an_expired_key() {
    let (folder, upstream) = (Folder::create(), Upstream::start("ok"));
    for (list, database) in [
        ("keyauth_credentials", &[][..]),
        ("keyauth_enc_credentials", &[]),
        ("keyauth_credentials", &[("database", "off")]),
    ] {
        let sync = |node: &Node, key: &str, ttl: u64| {
            let file = write_file(&folder, &upstream, list, json!({"key": key, "ttl": ttl}));
            let synced = node.run(&["config", "sync", &file]);
            assert!(synced.success, "{list} {database:?}: {synced:?}");
            synced.stdout + &synced.stderr
        };
        let expired = |node: &Node| node.admin.get("/expired-keys").expect(200)["data"].take();

        let node = Node::start(database);
        sync(&node, "first-key", 1);
        wait_for("the key expires", || status(&node, "first-key") == 401);
        let node = node.restart();
        assert_eq!(expired(&node).as_array().map(Vec::len), Some(1));

        // A key that had been created again would have 30 seconds.
        let printed = sync(&node, "first-key", 30);
        assert!(printed.contains("has expired"), "{printed}");
        assert!(!printed.contains("first-key"), "{printed}");
        assert_eq!(status(&node, "first-key"), 401, "{list} {database:?}");

        for (key, ttl) in [("second-key", 30), ("first-key", 3600)] {
            sync(&node, key, ttl);
            assert_eq!(status(&node, key), 200, "{list} {database:?} {key}");
        }
    }
}

#[test]
fn no_export_brings_back_a_key_that_has_expired_since() {
    let (folder, upstream) = (Folder::create(), Upstream::start("ok"));
    let node = Node::with_route_to(&upstream, &[]);
    node.add_plugin("key-auth", json!({}));
    node.admin.add("/consumers", json!({"username": "anna"}));
    for (key, ttl) in [("lasting", 3600), ("brief", 2)] {
        let key = json!({"key": key, "ttl": ttl});
        node.admin.add("/consumers/anna/key-auth", key);
    }

    let (backup, dump) = (folder.path("backup.yml"), folder.path("dump.yml"));
    config(&node, &["db_export", &backup]);
    config(&node, &["dump", "-o", &dump]);

    // An export's time can be a second late, so this key outlasts the exported one.
    let marker = json!({"key": "marker", "ttl": 3});
    node.admin.add("/consumers/anna/key-auth", marker);
    wait_for("the keys expire", || status(&node, "marker") == 401);

    let (imported, synced) = (Node::start(&[]), Node::start(&[]));
    config(&imported, &["db_import", &backup]);
    config(&synced, &["sync", &dump]);
    let declared = Node::start(&[("database", "off"), ("declarative_config", &backup)]);
    for restored in [&imported, &synced, &declared] {
        assert_eq!(status(restored, "brief"), 401);
        assert_eq!(status(restored, "lasting"), 200);
        assert!(remaining_seconds(restored) < 3599);
    }
}

#[test]
fn a_node_without_a_database_remembers_that_a_ttl_has_run_out() {
    let (folder, upstream) = (Folder::create(), Upstream::start("ok"));
    for list in ["keyauth_credentials", "keyauth_enc_credentials"] {
        let declare = |key: Value| write_file(&folder, &upstream, list, key);
        let file = declare(json!({"key": "k", "ttl": 2}));
        let node = Node::start(&[("database", "off"), ("declarative_config", &file)]);
        wait_for("the key expires", || status(&node, "k") == 401);

        let node = node.restart();
        assert_eq!(status(&node, "k"), 401, "{list}");

        // The tag gives the key another ID.
        declare(json!({"key": "k", "ttl": 2, "tags": ["edited"]}));
        node.reload();
        assert_eq!(status(&node, "k"), 401, "{list}");

        let text = folder.read("kong.json");
        node.admin.add("/config", json!({"_format_version": "3.0"}));
        node.admin.add("/config", json!({ "config": text }));
        assert_eq!(status(&node, "k"), 401, "{list}");

        declare(json!({"key": "k", "ttl": 3600}));
        node.reload();
        assert_eq!(status(&node, "k"), 200, "{list}");
    }
}

#[test]
fn a_sync_moves_the_time_at_which_a_key_expires() {
    let (folder, upstream) = (Folder::create(), Upstream::start("ok"));
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.expect("a time").as_secs();

    for database in [&[][..], &[("database", "off")]] {
        let node = Node::start(database);
        let sync = |time: u64| {
            let key = json!({"key": "k", "expires_at": time});
            let file = write_file(&folder, &upstream, "keyauth_credentials", key);
            config(&node, &["sync", &file]);
            config(&node, &["diff", &file, "--non-zero-exit-code"]);
        };

        for seconds in [3000, 9000, 1000] {
            sync(now + seconds);
            let left = remaining_seconds(&node);
            assert!((seconds - 500..=seconds).contains(&left), "{left}");
        }
        sync(now - 1);
        assert_eq!(status(&node, "k"), 401);
    }
}

#[test]
fn check_names_what_may_rely_on_credentials_that_have_ended() {
    let folder = Folder::create();
    let affected = |jwt: Value, key: Value| {
        let document = json!({"_format_version": "3.0",
            "plugins": [{"name": "jwt", "config": jwt},
                {"name": "session", "enabled": !key["ttl"].is_null()}],
            "consumers": [{"username": "anna", "keyauth_credentials": [key]}]});
        let file = folder.write("kong.json", document.to_string());
        let prefix = folder.path("prefix");
        let settings = [
            ("database", "off"),
            ("declarative_config", &*file),
            ("prefix", &*prefix),
        ];

        let checked = troop(&["check", "--json"], &settings);
        assert!(checked.success, "{checked:?}");
        let names = ["token-times", "ended-sessions", "declared-ttl"];
        names.map(|name| checked.stdout.contains(&format!("\"{name}\"")))
    };

    let required = json!({"claims_to_verify": ["exp", "nbf"]});
    assert_eq!(affected(json!({}), json!({"ttl": 600})), [true; 3]);
    assert_eq!(affected(required, json!({"key": "k"})), [false; 3]);
}
