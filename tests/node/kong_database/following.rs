//! What Kong's remaining nodes change after the takeover. The tests write its tables in its place.

use serde_json::json;
use support::{Node, curl, wait_for};

use super::{UsedByKong, add_key, add_plugin, add_route, status_with_key};

/// What the node's alert about Kong's tables says. Empty if there is none.
fn alert(node: &Node) -> String {
    let alerts = node.admin.get("/alerts").expect(200);
    let mut alerts = alerts["data"].as_array().expect("a list").iter();
    let found = alerts.find(|alert| alert["message"].to_string().contains("Kong's tables"));
    found.map_or_else(String::new, |alert| alert["detail"].to_string())
}

fn status_with_token(node: &Node, token: &str) -> u16 {
    let path = format!("/oauth2?access_token={token}");
    node.proxy.get(&path).status
}

#[test]
#[ignore = "needs postgres"]
fn all_nodes_follow_what_kong_adds_changes_and_revokes() {
    let kong = UsedByKong::without_losses();
    let [first, second] = [(); 2].map(|()| kong.start(&[]));
    let statements = [
        &*add_key("new"),
        "DELETE FROM keyauth_credentials WHERE key = 'permanent'",
        "UPDATE keyauth_credentials SET ttl = now() WHERE key = 'temporary'",
        "UPDATE oauth2_tokens SET id = id('issued'), access_token = 'issued' \
         WHERE id = id('token')",
        "UPDATE routes SET paths = '{/moved}' WHERE name = 'open'",
    ];
    kong.change(&first, &statements.join(";"));
    wait_for("the other node has it", || second.proxy.is_ok("/moved"));

    for node in [&first, &second] {
        let keys = ["new", "permanent", "temporary"].map(|key| status_with_key(node, key));
        assert_eq!(keys, [200, 401, 401]);
        let tokens = ["issued", "token"].map(|token| status_with_token(node, token));
        assert_eq!(tokens, [200, 401]);
        assert_eq!(node.proxy.get("/open").status, 404);
    }
}

#[test]
#[ignore = "needs postgres"]
fn a_start_applies_what_kong_has_changed_in_the_meantime() {
    let kong = UsedByKong::without_losses();
    assert!(kong.run(&["migrations", "up"], &[]).success);
    let statements = [
        "DELETE FROM keyauth_credentials WHERE key = 'permanent'",
        // A service is replaced by one with its name, and two routes exchange their names.
        "UPDATE services SET id = id('next') WHERE name = 'pooled'",
        "UPDATE routes SET service_id = id('next') WHERE service_id = id('pooled')",
        "DELETE FROM plugins WHERE service_id = id('pooled')",
        "DELETE FROM oauth2_tokens; DELETE FROM oauth2_authorization_codes",
        "UPDATE routes SET name = CASE name WHEN 'open' THEN 'old' ELSE 'open' END \
         WHERE name IN ('open', 'old')",
        // A plugin moves away from a route that is deleted.
        "UPDATE plugins SET route_id = id('lists') WHERE name = 'basic-auth'",
        "DELETE FROM routes WHERE name = 'basic-auth'",
    ];
    kong.server.query(&statements.join(";"));

    let node = kong.start(&[]);
    assert_eq!(status_with_key(&node, "permanent"), 401);
    assert_eq!(status_with_key(&node, "temporary"), 200);
    assert_eq!(node.proxy.get("/lists").status, 401);
    let renamed = node.admin.get("/routes/old").expect(200);
    assert_eq!(renamed["paths"], json!(["/open"]));
    assert_eq!(kong.server.query("SELECT losses FROM troop_takeover"), "{}");
}

#[test]
#[ignore = "needs curl, postgres"]
fn what_troop_has_deleted_replaced_or_used_up_never_comes_back() {
    let kong = UsedByKong::without_losses();
    let node = kong.start(&[]);
    node.admin.delete("/key-auths/permanent").expect(204);
    let rotated = json!({"key": "rotated"});
    node.admin
        .patch("/key-auths/temporary", rotated)
        .expect(200);
    let url = format!("https://{}/oauth2/oauth2/token", node.tls);
    let are_granted = || {
        [
            "authorization_code&code=code",
            "refresh_token&refresh_token=renew",
        ]
        .map(|grant| {
            let form = format!("client_id=client&client_secret=client-secret&grant_type={grant}");
            curl(&["--data", &form, &url])
                .stdout
                .contains("\"access_token\"")
        })
    };
    assert_eq!(are_granted(), [true, true]);

    // A restore of the database writes each row again, too.
    let statements = [
        "UPDATE keyauth_credentials SET tags = '{edited}'",
        "UPDATE oauth2_tokens SET scope = scope",
        "UPDATE oauth2_authorization_codes SET scope = 'other'",
    ];
    kong.change(&node, &statements.join(";"));
    let copied = kong.run(&["migrate-from-kong"], &[]);
    assert!(copied.stdout.contains("nothing to copy"), "{copied:?}");
    assert!(kong.run(&["migrations", "bootstrap"], &[]).success);
    assert_eq!(are_granted(), [false, false]);

    let node = node.restart();
    let keys = ["permanent", "temporary", "rotated"].map(|key| status_with_key(&node, key));
    assert_eq!(keys, [401, 401, 200]);
    let key = node.admin.get("/key-auths/rotated").expect(200);
    assert_eq!(key["tags"], json!(["edited"]));
}

#[test]
#[ignore = "needs postgres"]
fn a_later_loss_blocks_only_its_requests_until_it_is_gone_or_accepted() {
    let kong = UsedByKong::without_losses();
    let node = kong.start(&[]);
    let statements = [
        &*add_route("new"),
        &add_plugin("in-house", "new", "{}"),
        &add_plugin("ip-restriction", "lists", r#"{"novelty": 1}"#),
        &add_route("open/admin"),
        "UPDATE routes SET ws_id = id('other') WHERE name = 'open-admin'",
        "INSERT INTO filter_chains (id, enabled, route_id) VALUES (id('chain'), true, id('old'))",
        "DELETE FROM keyauth_credentials WHERE key = 'permanent'",
    ];
    kong.change(&node, &statements.join(";"));
    let statuses = |node: &Node| {
        ["/new", "/lists", "/open/admin", "/old", "/open"].map(|path| node.proxy.get(path).status)
    };
    assert_eq!(statuses(&node), [503, 503, 503, 503, 200]);
    assert_eq!(status_with_key(&node, "permanent"), 401);
    assert!(node.status.is_ok("/status/ready"));

    wait_for("there is an alert", || !alert(&node).is_empty());
    let checked = kong.run(&["check"], &[]);
    for report in [alert(&node), checked.stderr, node.log()] {
        for name in [
            "plugin:in-house",
            "config.novelty",
            "workspace:other",
            "table:filter_chains",
        ] {
            assert!(report.contains(name), "{name} in {report}");
        }
    }

    let blockers = node.admin.get("/routes/new/plugins").expect(200);
    let id = blockers["data"][0]["id"].as_str().expect("an ID");
    node.admin.delete(&format!("/plugins/{id}")).expect(204);
    wait_for("it is back", || node.proxy.responds_with(503, "/new"));

    let repair = "DELETE FROM filter_chains; \
        UPDATE plugins SET config = '{\"deny\": [\"127.0.0.1\"]}' WHERE config ? 'novelty'";
    kong.change(&node, repair);
    assert_eq!(statuses(&node), [503, 403, 503, 200, 200]);

    let accepted = "plugin:in-house,workspace:other".to_owned();
    let node = node.restart_with(&[("accept_losses", accepted)]);
    assert_eq!(statuses(&node), [200, 403, 200, 200, 200]);
    assert_eq!(kong.server.query("SELECT losses FROM troop_takeover"), "{}");
}

#[test]
#[ignore = "needs postgres"]
fn a_route_that_both_have_created_keeps_kongs_plugins() {
    let kong = UsedByKong::without_losses();
    let node = kong.start(&[]);
    let route = json!({"name": "twin", "protocols": ["http"], "paths": ["/twin"]});
    let own = node.admin.add("/services/pooled/routes", route);
    let protected = [add_route("twin"), add_plugin("key-auth", "twin", "{}")];
    kong.change(&node, &protected.join(";"));
    assert_eq!(node.proxy.get("/twin").status, 401);
    let losses = kong.server.query("SELECT losses FROM troop_takeover");
    assert!(
        losses.contains("is a duplicate of the route 'twin'"),
        "{losses}"
    );

    let id = own["id"].as_str().expect("an ID");
    node.admin.delete(&format!("/routes/{id}")).expect(204);
    wait_for("Kong's route is there", || node.admin.is_ok("/routes/twin"));
    assert_eq!(node.proxy.get("/twin").status, 401);
}

#[test]
#[ignore = "needs postgres"]
fn tables_that_are_unreadable_or_dropped_delete_nothing() {
    let kong = UsedByKong::without_losses();
    let node = kong.start(&[]);
    kong.server
        .query("TRUNCATE workspaces, routes, keyauth_credentials");
    wait_for("the node reports it", || {
        node.log().contains("another installation")
    });
    assert_eq!(status_with_key(&node, "permanent"), 200);

    kong.server.query("DROP TABLE schema_meta");
    assert_eq!(status_with_key(&node.restart(), "permanent"), 200);
}

#[test]
#[ignore = "needs postgres"]
fn tables_are_not_read_while_nothing_writes_to_them() {
    let kong = UsedByKong::without_losses();
    let node = kong.start(&[]);
    kong.change(&node, "SELECT 1 WHERE false");

    // Each comparison writes the marker, and each check ends with the query for Kong's events.
    let last_check =
        "SELECT query_start FROM pg_stat_activity WHERE query ~ '^SELECT coal.*events'";
    let marker = "SELECT xmin FROM troop_takeover";
    let (mut checks, mut last) = (Vec::new(), kong.server.query(marker));
    wait_for("three checks in a row compare nothing", || {
        let now = kong.server.query(marker);
        if std::mem::replace(&mut last, now.clone()) != now {
            checks.clear();
        }
        checks.push(kong.server.query(last_check));
        checks.retain(|start| !start.is_empty());
        checks.dedup();
        checks.len() >= 3
    });
}
