//! Changes that some followers couldn't run.

use serde_json::json;
use support::{Folder, Node, Upstream, wait_for};

use super::{READ_ONLY, follower, member};
use crate::{publish, ready, status};

#[test]
fn a_plugin_is_rejected_unless_only_one_of_several_followers_lacks_it() {
    let folder = Folder::create();
    std::fs::create_dir_all(folder.path("kong/plugins/guard")).expect("a folder");
    folder.write(
        "kong/plugins/guard/handler.lua",
        "return {PRIORITY = 1, VERSION = '1', access = function() kong.response.exit(403) end}",
    );
    folder.write(
        "kong/plugins/guard/schema.lua",
        "return {name = 'guard', fields = {{config = {type = 'record', fields = {}}}}}",
    );
    let path = folder.path("?.lua");
    let custom = [("plugins", "bundled,guard"), ("lua_package_path", &*path)];

    let (member, address) = member(&custom);
    publish(&member, "orders", &Upstream::start("from upstream"));
    let settings = [READ_ONLY, ("plugins", "acl"), ("node_name", "edge")];
    let _lacking = follower(&[address], &settings);

    // A follower also runs the bundled plugins that it hasn't enabled.
    member.add_plugin("key-auth", json!({}));

    let plugin = json!({"name": "guard"});
    let batch = json!({"requests": [{"method": "POST", "path": "/plugins", "body": plugin}]});
    for (path, body) in [
        ("/plugins", &plugin),
        ("/plugins?dry_run=1", &plugin),
        ("/routes/orders/plugins", &plugin),
        ("/batch", &batch),
    ] {
        let rejection = member
            .admin
            .post(path, body.clone())
            .expect(400)
            .to_string();
        assert!(rejection.contains("edge: guard"), "{rejection}");
    }

    let _healthy = follower(&[address], &[custom[0], custom[1], READ_ONLY]);
    member.admin.add("/routes/orders/plugins", plugin.clone());

    let _also_lacking = follower(&[address], &settings);
    member.admin.post("/plugins", plugin).expect(400);
}

#[test]
fn a_vault_must_keep_the_secrets_that_followers_use() {
    let (folder, [address]) = (Folder::create(), support::free_ports());
    let address = address.to_string();
    let start = |name: &str, setting: &str, variables: &[(&str, &str)]| {
        let settings = [(setting, &*address), READ_ONLY];
        Node::start_in(folder.path(name).into(), &settings, variables)
    };
    let secrets = [("OLD_SECRET", "the old one"), ("NEW_SECRET", "the new one")];
    let member = start("member", "cluster_listen", &secrets);
    let vault = |prefix| json!({"name": "env", "prefix": "team", "config": {"prefix": prefix}});
    member.admin.add("/consumers", json!({"username": "anna"}));
    let follower = start("follower", "cluster_follow", &secrets[..1]);
    wait_for("the follower is current", || {
        ready(&follower) && status(&member)["followers"]["current"] == 1
    });

    member.admin.add("/vaults", vault("OLD_"));
    let session = member.add_plugin("session", json!({"secret": "{vault://team/secret}"}));
    let rejection = member
        .admin
        .patch("/vaults/team", vault("NEW_"))
        .expect(400);
    assert!(rejection.to_string().contains("NEW_SECRET"), "{rejection}");
    assert!(ready(&follower));

    // A vault can go together with the last plugin that uses it.
    let plugin = format!("/plugins/{}", session["id"].as_str().expect("an ID"));
    let paths = [plugin.as_str(), "/vaults/team"];
    let requests = paths.map(|path| json!({"method": "DELETE", "path": path}));
    let batch = json!({ "requests": requests });
    member.admin.post("/batch", batch).expect(200);
}
