//! `troop changes-for-kong`. A node with the embedded store stands in for Kong.

use serde_json::{Value, json};
use support::{Node, curl};

use super::{UsedByKong, add_key, status_with_key};

fn changes(kong: &UsedByKong, options: &[&str]) -> Vec<Value> {
    let listed = kong.run(
        &[&["changes-for-kong", "--json"][..], options].concat(),
        &[],
    );
    assert!(listed.success, "{listed:?}");
    let listed: Value = serde_json::from_str(&listed.stdout).expect("JSON");
    listed["changes"].as_array().expect("a list").clone()
}

#[test]
#[ignore = "needs curl, postgres"]
fn the_changes_since_the_takeover_can_be_applied_to_kongs_configuration() {
    let kong = UsedByKong::without_losses();
    let stand_in = Node::start(&[]);
    let copied = stand_in.run(&["migrate-from-kong", &kong.server.address("kong")]);
    assert!(copied.success, "{copied:?}");
    let mut node = kong.start(&[]);
    assert_eq!(changes(&kong, &[]), [] as [Value; 0]);
    let checked = || {
        let done = kong.run(&["check"], &[]);
        done.stdout + &done.stderr
    };
    assert!(!checked().contains("revocations"));

    node.admin.delete("/routes/old").expect(204);
    node.admin.delete("/key-auths/permanent").expect(204);
    let rotated = json!({"key": "rotated"});
    node.admin
        .patch("/key-auths/temporary", rotated)
        .expect(200);
    let login = json!({"username": "second", "password": "new-password"});
    node.admin.add("/consumers/anna/basic-auth", login);
    let plugin = json!({"name": "request-termination", "config": {"status_code": 410}});
    node.admin.add("/routes/lists/plugins", plugin);
    let plugins = node.admin.get("/routes/serviceless/plugins").expect(200);
    let plugin = format!(
        "/plugins/{}",
        plugins["data"][0]["id"].as_str().expect("an ID")
    );
    let status = json!({"config": {"status_code": 451}});
    node.admin.patch(&plugin, status).expect(200);
    node.admin.add("/consumer_groups", json!({"name": "gold"}));

    // What Kong has changed itself is not listed, even if no node has followed it yet.
    node.kill();
    kong.server.query(&add_key("of-kong"));
    kong.server
        .query("DELETE FROM jwt_secrets; UPDATE services SET retries = 1");

    let (before, file) = (kong.dump(), kong.folder.path("changes.yml"));
    let listed = changes(&kong, &["--output", &file]);
    let summary = listed.iter().map(|change| {
        let parts =
            ["revocation", "action", "entity", "apply"].map(|name| change[name].to_string());
        parts.join(" ").replace('"', "")
    });
    let expected = [
        "true deleted keyauth_credentials delete",
        "true changed keyauth_credentials import",
        "false deleted routes delete",
        "false changed plugins import",
        "false created consumer_groups impossible",
        "false created plugins import",
        "false created basicauth_credentials import",
    ];
    assert_eq!(Vec::from_iter(summary), expected);
    assert!(checked().contains("lack revocations that were made in Troop (2)"));
    assert_eq!(kong.dump(), before);
    let text = kong.run(&["changes-for-kong"], &[]).stdout;
    assert!(
        text.starts_with("revoked") && text.contains("DELETE /key-auths/"),
        "{text}"
    );
    assert!(
        !text.contains("permanent") && !text.contains("rotated"),
        "{text}"
    );

    for path in listed.iter().filter_map(|change| change["path"].as_str()) {
        assert!(stand_in.admin.is_ok(path), "{path}");
        stand_in.admin.delete(path).expect(204);
    }
    let imported = stand_in.run(&["config", "db_import", &file]);
    assert!(imported.success, "{imported:?}");

    let keys = ["permanent", "temporary", "rotated"].map(|key| status_with_key(&stand_in, key));
    assert_eq!(keys, [401, 401, 200]);
    let statuses = ["/old", "/lists", "/serviceless"].map(|path| stand_in.proxy.get(path).status);
    assert_eq!(statuses, [404, 410, 451]);
    let url = format!("https://{}/basic-auth", stand_in.tls);
    assert_eq!(
        curl(&["--user", "second:new-password", &url]).stdout,
        "hello"
    );

    // An older Kong would reject the options that it doesn't know, so defaults are left out.
    let document = kong.folder.read("changes.yml");
    assert_eq!(document.matches("echo:").count(), 1, "{document}");
}

#[test]
#[ignore = "needs postgres"]
fn there_is_no_list_without_a_takeover() {
    let listed = UsedByKong::without_losses().run(&["changes-for-kong"], &[]);
    assert!(
        !listed.success && listed.stderr.contains("was not taken over"),
        "{listed:?}"
    );
}
