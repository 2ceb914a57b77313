//! A consumer that a team owns only passes the routes of that team.

use serde_json::{Value, json};
use support::{Node, Upstream};

use crate::sharing::affected_by;

/// A token of the issuer `app`, which is signed with [`JWT_SECRET`].
const TOKEN: &str = "Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJhcHAifQ.\
    jsQsusVA78pVkS7wMarYsauFvm1EAwD4X2lKr80iZUI";
const JWT_SECRET: &str = "the-secret-of-the-app-of-the-shop";
const KEY: (&str, &str) = ("apikey", "the-key-of-the-app-of-the-shop");

/// Two teams have a service each, and a third service belongs to no team. The consumer `app` is the
/// shop's.
fn with_teams(upstream: &Upstream) -> Node {
    let node = Node::start(&[]);
    let admin = &node.admin;
    for name in ["shop", "billing", "platform"] {
        admin.add(
            "/services",
            json!({"name": name, "url": upstream.url(), "tags": [name]}),
        );
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        admin.add(&format!("/services/{name}/routes"), route);
    }
    for team in ["shop", "billing"] {
        add_team_role(&node, team, "*");
    }

    admin.add("/consumers", json!({"username": "app", "tags": ["shop"]}));
    admin.add("/consumers/app/key-auth", json!({"key": KEY.1}));
    node
}

fn add_team_role(node: &Node, team: &str, actions: &str) {
    node.admin.add("/rbac/roles", json!({"name": team}));
    let permission = json!({"entity_type": "team_tag", "entity_id": team, "actions": actions});
    node.admin
        .add(&format!("/rbac/roles/{team}/entities"), permission);
}

/// The statuses at the services of the shop, of billing, and of no team.
fn statuses(node: &Node, credential: (&str, &str)) -> [u16; 3] {
    ["/shop", "/billing", "/platform"]
        .map(|path| node.proxy.send("GET", path, &[credential], "").status)
}

#[test]
fn each_kind_of_credential_only_works_for_the_consumers_team() {
    let upstream = Upstream::start("hello");
    let node = with_teams(&upstream);
    for (plugin, credential, header) in [
        ("key-auth", json!({"key": "another"}), ("apikey", "another")),
        ("key-auth-enc", json!({"key": KEY.1}), KEY),
        (
            "basic-auth",
            json!({"username": "app", "password": "pw"}),
            ("Authorization", "Basic YXBwOnB3"),
        ),
        (
            "jwt",
            json!({"key": "app", "secret": JWT_SECRET}),
            ("Authorization", TOKEN),
        ),
    ] {
        node.admin
            .add(&format!("/consumers/app/{plugin}"), credential);
        let added = node.add_plugin(plugin, json!({}));
        assert_eq!(statuses(&node, header), [200, 403, 403], "{plugin}");

        let id = added["id"].as_str().expect("an ID");
        assert_eq!(node.admin.delete(&format!("/plugins/{id}")).status, 204);
    }
    assert_eq!(upstream.count(), 4);
}

#[test]
fn a_session_only_works_for_the_consumers_team_but_closes_no_public_route() {
    let upstream = Upstream::start("hello");
    let node = with_teams(&upstream);
    node.admin.add("/consumers", json!({"username": "guest"}));
    node.add_plugin("session", json!({}));
    for team in ["shop", "billing"] {
        let plugin = json!({"name": "key-auth", "config": {"anonymous": "guest"}});
        node.admin.add(&format!("/services/{team}/plugins"), plugin);
    }

    let login = node.proxy.send("GET", "/shop", &[KEY], "");
    let cookie = login.header("Set-Cookie").expect("a session");
    let cookie = cookie.split(';').next().unwrap_or_default();
    assert_eq!(statuses(&node, ("Cookie", cookie)), [200, 403, 200]);
}

#[test]
fn only_an_acl_that_allows_the_consumer_lets_it_into_another_team() {
    let upstream = Upstream::start("hello");
    let node = with_teams(&upstream);
    node.add_plugin("key-auth", json!({}));
    node.admin
        .add("/consumers/app/acls", json!({"group": "partners"}));

    let path = "/plugins/7a0ed5f0-6b50-4c46-a1d5-0a4a3f2c1e11";
    for (config, expected) in [
        (json!({"deny": ["banned"]}), 403),
        (json!({"allow": ["staff"]}), 403),
        (json!({"allow": ["partners"]}), 200),
    ] {
        let acl = json!({"name": "acl", "service": {"name": "billing"}, "config": config});
        node.admin.put(path, acl).expect(200);
        assert_eq!(statuses(&node, KEY), [200, expected, 403], "{config}");
    }
    assert_eq!(affected_by(&node, "team-consumers").len(), 1);
}

#[test]
fn the_tags_of_a_consumer_only_count_if_a_team_can_change_it() {
    let upstream = Upstream::start("hello");
    let node = with_teams(&upstream);
    node.add_plugin("key-auth", json!({}));
    add_team_role(&node, "audited", "read");

    for (tags, expected) in [
        (Value::Null, [200, 200, 200]),
        (json!(["platform", "audited"]), [200, 200, 200]),
        (json!(["shop", "billing"]), [200, 200, 403]),
    ] {
        node.admin
            .patch("/consumers/app", json!({"tags": tags}))
            .expect(200);
        assert_eq!(statuses(&node, KEY), expected, "{tags}");
    }
}

#[test]
fn explanations_know_that_another_team_rejects_the_consumer() {
    let upstream = Upstream::start("hello");
    let node = with_teams(&upstream);
    node.add_plugin("key-auth", json!({}));

    let address = node.admin.to_string();
    for (path, is_rejected) in [("/shop", false), ("/billing", true)] {
        let explained = node.run(&["explain", path, "--consumer", "app", "-a", &address]);
        let text = explained.stdout + &explained.stderr;
        assert_eq!(text.contains("with 403"), is_rejected, "{text}");
    }
}
