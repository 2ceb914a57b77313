//! canary together with authentication, and between two routes.

use serde_json::json;
use support::{Node, Upstream};

#[test]
fn anonymous_clients_are_divided_by_their_address() {
    let (old, new) = (Upstream::start("old"), Upstream::start("new"));
    let settings = [
        ("trusted_ips", "127.0.0.1"),
        ("real_ip_header", "X-Real-IP"),
    ];
    let node = Node::with_route_to(&old, &settings);
    for name in ["guest", "anna"] {
        node.admin.add("/consumers", json!({"username": name}));
    }
    (node.admin).add("/consumers/anna/key-auth", json!({"key": "secret"}));
    node.add_plugin("key-auth", json!({"anonymous": "guest"}));
    let config = json!({"upstream_port": new.address.port(), "percentage": 50});
    node.add_plugin("canary", config);

    let at_new_version = |path: &str| {
        let clients = (1..=40).map(|host| format!("192.0.2.{host}"));
        let responses = clients.map(|ip| node.proxy.send("GET", path, &[("X-Real-IP", &ip)], ""));
        responses.filter(|it| it.text() == "new").count()
    };
    let anonymous = at_new_version("/");
    assert!((10..=30).contains(&anonymous), "{anonymous} of 40");
    assert!([0, 40].contains(&at_new_version("/?apikey=secret")));
}

#[test]
fn groups_can_be_consumer_groups() {
    let (old, new) = (Upstream::start("old"), Upstream::start("new"));
    let node = Node::with_route_to(&old, &[]);
    for name in ["anna", "bob"] {
        node.admin.add("/consumers", json!({"username": name}));
        let path = format!("/consumers/{name}/key-auth");
        node.admin.add(&path, json!({"key": name}));
    }
    let group = json!({"name": "enterprise"});
    node.admin.add("/consumer_groups", group);
    let member = json!({"consumer": "anna"});
    node.admin
        .add("/consumer_groups/enterprise/consumers", member);
    node.add_plugin("key-auth", json!({}));

    for (hash, expected) in [("allow", ["new", "old"]), ("deny", ["old", "new"])] {
        let config = json!({"upstream_port": new.address.port(), "hash": hash,
            "groups": ["enterprise"]});
        let plugin = json!({"name": "canary", "config": config});
        node.admin.put("/plugins/release", plugin).expect(200);

        for (name, expected) in ["anna", "bob"].into_iter().zip(expected) {
            let response = node.proxy.get(&format!("/?apikey={name}"));
            assert_eq!(response.text(), expected, "{hash} {name}");
        }
    }
}

/// A node with the routes `stable` and `new`, of which the second has the plugin `release` at 0%.
fn two_routes(versions: &[Upstream; 2], new_created_at: u64) -> Node {
    let node = Node::start(&[]);
    let routes = [("stable", 2000), ("new", new_created_at)];
    for ((name, created_at), upstream) in routes.into_iter().zip(versions) {
        let service = json!({"name": name, "url": upstream.url()});
        node.admin.add("/services", service);
        let route = json!({"name": name, "paths": ["/"], "created_at": created_at});
        node.admin.add(&format!("/services/{name}/routes"), route);
    }

    let plugin = json!({"name": "canary", "instance_name": "release", "config": {"percentage": 0}});
    node.admin.add("/routes/new/plugins", plugin);
    node
}

#[test]
fn a_canary_is_not_deleted_if_its_route_could_get_all_requests() {
    let versions = ["old", "new"].map(Upstream::start);
    for created_at in [1000, 2000] {
        let node = two_routes(&versions, created_at);
        for enabled in [true, false] {
            let change = json!({"enabled": enabled});
            node.admin.patch("/plugins/release", change).expect(200);

            let refused = node.admin.delete("/plugins/release").expect(400);
            let message = refused["message"].as_str().expect("a message");
            assert!(message.contains("delete one of the routes"), "{message}");
            assert_eq!(node.proxy.get("/").text(), "old");
        }
    }
}

#[test]
fn a_release_between_two_routes_can_be_aborted_and_finished() {
    let versions = ["old", "new"].map(Upstream::start);
    for (created_at, deletions, expected) in [
        (3000, &["/plugins/release"][..], "old"),
        (1000, &["/routes/new"], "old"),
        (1000, &["/routes/stable", "/plugins/release"], "new"),
        (1000, &["/plugins/release?force=1"], "new"),
    ] {
        let node = two_routes(&versions, created_at);
        for path in deletions {
            node.admin.delete(path).expect(204);
        }
        assert_eq!(node.proxy.get("/").text(), expected, "{deletions:?}");
    }
}
