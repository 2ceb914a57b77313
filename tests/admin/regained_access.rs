//! Dry runs that say who gets access again, or gets around a restriction.

use serde_json::{Value, json};
use support::Node;

use crate::access::User;

fn node_with_anna() -> Node {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node
}

/// Returns the path of the new entity.
fn add(node: &Node, path: &str, body: Value) -> String {
    let added = node.admin.add(path, body);
    format!("{path}/{}", added["id"].as_str().expect("an ID"))
}

/// What a revert of the last change would revive.
fn revived(node: &Node) -> Value {
    let page = node.admin.get("/changes?size=1").expect(200);
    let id = page["data"][0]["id"].as_str().expect("an ID");
    let path = format!("/changes/{id}/revert?dry_run=1");
    node.admin.post(&path, json!({})).expect(200)["revived"].clone()
}

#[test]
fn only_a_revert_names_replaced_secrets() {
    let node = node_with_anna();
    let basic = json!({"username": "a", "password": "leaked"});
    for (kind, body, field, label) in [
        ("key-auth", json!({}), "key", "API key"),
        ("jwt", json!({}), "secret", "JWT credential"),
        ("basic-auth", basic, "password", "basic-auth credential a"),
    ] {
        let path = add(&node, &format!("/consumers/anna/{kind}"), body);
        node.admin.patch(&path, json!({"tags": ["a"]})).expect(200);
        assert_eq!(revived(&node), Value::Null, "{kind}");
        let change = json!({field: "fresh"});
        let tried = node
            .admin
            .patch(&format!("{path}?dry_run=1"), change.clone());
        assert_eq!(tried.expect(200)["revived"], Value::Null);
        node.admin.patch(&path, change).expect(200);
        let label = format!("{label} of consumer anna");
        assert_eq!(revived(&node), json!({"secrets": [label]}));
    }
}

#[test]
fn undo_warns_of_a_plugins_earlier_secret() {
    let node = Node::start(&[]);
    let path = add(&node, "/plugins", json!({"name": "session"}));
    let change = json!({"config": {"secret": "fresh-0123456789abcdefghij"}});
    node.admin.patch(&path, change).expect(200);
    let text = node.run(&["undo", "--dry-run"]).stderr;
    assert!(
        text.contains("leaked: plugin session on all routes"),
        "{text}"
    );
}

#[test]
fn a_revert_names_credentials_that_work_for_longer() {
    let node = node_with_anna();
    let key = add(&node, "/consumers/anna/key-auth", json!({}));
    let user = json!({"name": "ola", "user_token": "token-0123456789abcdefghij"});
    let user = add(&node, "/rbac/users", user);
    for (path, change, label) in [
        (key, json!({"ttl": 600}), "API key of consumer anna"),
        (user, json!({"enabled": false}), "user ola"),
    ] {
        node.admin.patch(&path, change).expect(200);
        assert_eq!(revived(&node), json!({"extended": [label]}));
    }
}

#[test]
#[ignore = "slow"]
fn a_revert_names_more_credentials_than_it_shows() {
    let node = node_with_anna();
    let request = json!({"method": "POST", "path": "/consumers/anna/key-auth", "body": {}});
    for _ in 0..11 {
        let requests = vec![request.clone(); 100];
        node.admin
            .post("/batch", json!({"requests": requests}))
            .expect(200);
    }
    node.admin
        .add("/consumers/anna/acls", json!({"group": "gold"}));
    node.admin.delete("/consumers/anna").expect(204);
    let found = revived(&node);
    assert_eq!(found["deleted"].as_array().map(Vec::len), Some(1100));
    assert_eq!(
        found["memberships"],
        json!(["ACL group gold of consumer anna"])
    );
}

#[test]
fn exceptions_for_consumers_and_groups_are_reported() {
    let node = node_with_anna();
    let admin = &node.admin;
    admin.add("/consumer_groups", json!({"name": "gold"}));
    admin.add("/services", json!({"name": "s", "host": "a.test"}));
    admin.add("/services/s/routes", json!({"name": "r", "paths": ["/"]}));
    admin.add("/services/s/plugins", json!({"name": "key-auth"}));
    let allow = |network: &str| json!({"name": "ip-restriction", "config": {"allow": [network]}});
    let lifts = |path: &str, body: Value| {
        let tried = admin.post(&format!("{path}?dry_run=1"), body).expect(200);
        tried["lifted_restrictions"] == json!(["ip-restriction"])
    };
    assert!(!lifts("/consumers/anna/plugins", allow("0.0.0.0/0")));
    admin.add("/services/s/plugins", allow("10.0.0.0/8"));
    for path in ["/consumers/anna/plugins", "/consumer_groups/gold/plugins"] {
        assert!(lifts(path, allow("0.0.0.0/0")), "{path}");
        assert!(!lifts(path, allow("10.0.0.0/8")), "{path}");
    }
    admin.add("/consumer_groups/gold/plugins", allow("0.0.0.0/0"));
    assert!(lifts(
        "/consumer_groups/gold/consumers",
        json!({"consumer": "anna"})
    ));
    assert!(!lifts("/consumers", json!({"username": "ben"})));
    let route = admin.get("/routes/r?details=1").expect(200);
    let summary = "API key; allow: 10.0.0.0/8 (differs for some consumers)";
    assert_eq!(route["details"]["access"]["summary"], summary);
}

#[test]
fn a_blocked_route_is_not_public_but_another_service_can_bypass_it() {
    let node = node_with_anna();
    let admin = &node.admin;
    for (name, path) in [("site", "/"), ("admin", "/admin")] {
        admin.add(
            "/services",
            json!({"name": name, "host": "a.test", "path": path}),
        );
        admin.add(
            &format!("/services/{name}/routes"),
            json!({"name": name, "paths": [path]}),
        );
    }
    let block = json!({"name": "request-termination", "config": {"status_code": 403}});
    admin.add("/routes/admin/plugins", block);
    let route = admin.get("/routes/admin?details=1").expect(200);
    assert_eq!(
        route["details"]["access"],
        json!({"public": false, "summary": "blocked (403)"})
    );
    let tried = admin.patch("/routes/admin?dry_run=1", json!({"paths": ["/admn"]}));
    assert_eq!(
        tried.expect(200)["bypassed"],
        json!([{"route": "admin", "through": "site"}])
    );
}

#[test]
fn a_revived_certificate_is_called_by_its_sni() {
    let node = Node::start(&[]);
    let [old, new] = ["shop.test"; 2].map(|sni| {
        let made = rcgen::generate_simple_self_signed([sni.to_owned()]).expect("valid");
        json!({"cert": made.cert.pem(), "key": made.signing_key.serialize_pem(), "snis": [sni]})
    });
    let path = add(&node, "/certificates", old);
    node.admin.patch(&path, new).expect(200);
    assert_eq!(revived(&node)["secrets"], json!(["certificate shop.test"]));
}

#[test]
fn a_trigger_lifts_a_block() {
    let node = Node::start(&[]);
    let plugin = node
        .admin
        .add("/plugins", json!({"name": "request-termination"}));
    let path = format!("/plugins/{}?dry_run=1", plugin["id"].as_str().unwrap());
    let tried = node
        .admin
        .patch(&path, json!({"config": {"trigger": "x-stop"}}));
    assert_eq!(
        tried.expect(200)["lifted_restrictions"],
        json!(["request-termination"])
    );
}

#[test]
fn leaving_a_denied_group_lifts_a_ban() {
    let node = Node::start(&[]);
    let acl = json!({"name": "acl", "config": {"deny": ["banned"]}});
    node.admin.add("/plugins", acl);
    node.admin.add("/consumers", json!({"username": "eve"}));
    let [banned, staff] =
        ["banned", "staff"].map(|group| add(&node, "/consumers/eve/acls", json!({"group": group})));
    let lifted = |path: &str| {
        let tried = node.admin.delete(&format!("{path}?dry_run=1"));
        tried.expect(200)["lifted_restrictions"].clone()
    };
    assert_eq!(lifted(&banned), json!(["acl"]));
    assert_eq!(lifted(&staff), json!(null));
    assert_eq!(lifted("/consumers/eve"), json!(null));
}

#[test]
fn deleting_a_blocked_group_lifts_the_block_of_its_members() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/routes", json!({"paths": ["/"]}));
    admin.add("/plugins", json!({"name": "key-auth"}));
    admin.add("/consumers", json!({"username": "eve"}));
    admin.add("/consumer_groups", json!({"name": "g"}));
    admin.add("/consumer_groups/g/consumers", json!({"consumer": "eve"}));
    admin.add(
        "/consumer_groups/g/plugins",
        json!({"name": "request-termination"}),
    );
    for path in ["/consumer_groups/g", "/consumer_groups/g/consumers/eve"] {
        let tried = admin.delete(&format!("{path}?dry_run=1")).expect(200);
        assert_eq!(tried["lifted_restrictions"], json!(["request-termination"]));
    }
}

#[test]
fn leaving_a_denied_consumer_group_lifts_the_acl() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/routes", json!({"paths": ["/"]}));
    node.add_plugin("key-auth", json!({}));
    node.add_plugin("acl", json!({"deny": ["g"]}));
    admin.add("/consumers", json!({"username": "eve"}));
    admin.add("/consumer_groups", json!({"name": "g"}));
    admin.add("/consumer_groups/g/consumers", json!({"consumer": "eve"}));

    let tried = admin.delete("/consumer_groups/g/consumers/eve?dry_run=1");
    assert_eq!(tried.expect(200)["lifted_restrictions"], json!(["acl"]));
}

#[test]
fn acl_admits_more_depending_on_whether_consumer_groups_count() {
    let node = Node::start(&[]);
    for (list, included, expected) in [
        ("deny", false, json!(null)),
        ("deny", true, json!(null)),
        ("allow", true, json!(["acl"])),
        ("allow", false, json!(null)),
    ] {
        let path = "/plugins/00000000-0000-4000-8000-000000000001";
        let acl = |included: bool| {
            let config = json!({list: ["g"], "include_consumer_groups": included});
            json!({"name": "acl", "config": config})
        };
        node.admin.put(path, acl(!included)).expect(200);
        let tried = node.admin.put(&format!("{path}?dry_run=1"), acl(included));
        let lifted = &tried.expect(200)["lifted_restrictions"];
        assert_eq!(*lifted, expected, "{list} {included}");
    }
}

#[test]
fn a_route_that_needs_fewer_credentials_is_less_protected() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "host": "a.test"}));
    admin.add("/services/s/plugins", json!({"name": "key-auth"}));
    let route = json!({"name": "both", "paths": ["/both"]});
    admin.add("/services/s/routes", route);
    let jwt = add(&node, "/routes/both/plugins", json!({"name": "jwt"}));

    let tried = admin.delete(&format!("{jwt}?dry_run=1")).expect(200);
    assert_eq!(tried["lifted_restrictions"], json!(["jwt"]));

    let inner = json!({"name": "inner", "paths": ["/both/inner"]});
    let tried = admin.post("/services/s/routes?dry_run=1", inner);
    assert_eq!(
        tried.expect(200)["bypassed"],
        json!([{"route": "both", "through": "inner"}])
    );
}

#[test]
fn a_route_that_skips_preflights_is_less_protected() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "host": "a.test"}));
    admin.add("/services/s/plugins", json!({"name": "key-auth"}));
    for name in ["strict", "lax"] {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        admin.add("/services/s/routes", route);
    }
    let lax = json!({"name": "key-auth", "config": {"run_on_preflight": false}});
    admin.add("/routes/lax/plugins", lax);

    let tried = admin.patch("/routes/lax?dry_run=1", json!({"paths": ["/strict/a"]}));
    assert_eq!(
        tried.expect(200)["bypassed"],
        json!([{"route": "strict", "through": "lax"}])
    );
}

#[test]
fn a_revert_names_the_users_and_roles_that_it_restricts_less() {
    let node = Node::start(&[]);
    let tag = |tag: &str| json!({"entity_type": "tags", "entity_id": tag, "actions": "*"});
    let root = json!({"name": "root", "user_token": "root", "roles": "super-admin"});
    node.admin.add("/rbac/users", root);
    let root = User::with_token(&node.admin, "root");

    let ola = json!({"name": "ola", "user_token": "ola", "roles": "operator"});
    let denial = json!({"endpoint": "/consumers", "actions": "*", "negative": true});
    let mut exclusion = tag("private");
    exclusion["negative"] = true.into();
    let negative = Some("role shop without a negative permission");
    for (path, body, label) in [
        ("users", ola, None),
        ("roles", json!({"name": "shop"}), None),
        (
            "roles/shop/entities",
            tag("shop"),
            Some("role shop without entity permissions"),
        ),
        ("roles/shop/entities", tag("carts"), None),
        ("roles/shop/entities", exclusion, negative),
        (
            "roles/shop/endpoints",
            json!({"endpoint": "/services", "actions": "*"}),
            None,
        ),
        ("roles/shop/endpoints", denial, negative),
        ("users/ola/roles", json!({"roles": "viewer"}), None),
        (
            "users/ola/roles",
            json!({"roles": "shop"}),
            Some("user ola without role shop"),
        ),
    ] {
        root.send("POST", &format!("/rbac/{path}"), body.clone())
            .expect(201);
        let page = root.send("GET", "/changes?size=1", Value::Null).expect(200);
        let id = page["data"][0]["id"].as_str().expect("an ID");

        let revert = format!("/changes/{id}/revert?dry_run=1");
        let tried = root.send("POST", &revert, json!({})).expect(200);
        let expected = json!(label.map(|label| [label]));
        assert_eq!(tried["restored_unrestricted"], expected, "{path}: {body}");

        if label.is_some() {
            let refused = node.run(&["revert", id]);
            assert!(
                !refused.success && refused.stderr.contains("--force"),
                "{refused:?}"
            );
        }
    }
}
