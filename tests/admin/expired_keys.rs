//! An API key that has expired stays expired, although it is still in a file.

use serde_json::{Value, json};
use support::{Folder, Node, Upstream, wait_for};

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
        let status = |node: &Node, key: &str| node.proxy.get(&format!("/?apikey={key}")).status;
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
