//! A route that needs a credential doesn't start to share its requests with one that needs none.

use serde_json::{Value, json};
use support::{Folder, Node, Upstream};

fn weight(weight: u32) -> Value {
    json!({"tags": [format!("troop:weight={weight}")]})
}

/// The route `r` needs a key. The route `new` has the same conditions and no plugin.
fn gateway(upstream: &Upstream) -> Node {
    let node = Node::with_route_to(upstream, &[]);
    let key_auth = json!({"name": "key-auth"});
    node.admin.add("/routes/r/plugins", key_auth);
    let route = json!({"name": "new", "paths": ["/"]});
    node.admin.add("/services/s/routes", route);
    node
}

#[test]
fn an_open_route_gets_no_weight_beside_a_protected_one() {
    let node = gateway(&Upstream::start("ok"));
    let admin = &node.admin;
    admin.patch("/routes/r", weight(90)).expect(200);
    admin.patch("/routes/new", weight(0)).expect(200);

    let refused = admin.patch("/routes/new", weight(10)).expect(400);
    let message = refused["message"].as_str().expect("a message");
    assert!(message.contains("'new' has no authentication"), "{message}");
    let third = json!({"paths": ["/"], "tags": ["troop:weight=10"]});
    admin.post("/services/s/routes", third).expect(400);
    assert_eq!(node.proxy.get("/").status, 401);

    admin.add("/routes/new/plugins", json!({"name": "basic-auth"}));
    admin.patch("/routes/new", weight(10)).expect(200);
}

#[test]
fn a_split_that_was_forced_can_still_be_changed() {
    let node = gateway(&Upstream::start("ok"));
    let admin = &node.admin;
    admin.patch("/routes/r", weight(90)).expect(200);
    admin.patch("/routes/new?force=1", weight(10)).expect(200);

    admin.patch("/routes/new", weight(20)).expect(200);
    admin.patch("/routes/r", weight(0)).expect(200);
    assert_eq!(node.proxy.get("/").status, 200);
}

#[test]
fn the_routes_of_a_split_can_be_protected_one_after_the_other() {
    let node = Node::with_route_to(&Upstream::start("ok"), &[]);
    node.admin.patch("/routes/r", weight(90)).expect(200);
    let route = json!({"name": "new", "paths": ["/"], "tags": ["troop:weight=10"]});
    node.admin.add("/services/s/routes", route);

    for path in ["/routes/r/plugins", "/routes/new/plugins"] {
        node.admin.add(path, json!({"name": "key-auth"}));
    }
    assert_eq!(node.proxy.get("/").status, 401);
}

#[test]
fn a_canary_needs_authentication_on_both_routes() {
    let node = gateway(&Upstream::start("ok"));
    let admin = &node.admin;
    let canary = json!({"name": "canary", "config": {"percentage": 10}});
    for path in ["/routes/r/plugins", "/routes/new/plugins"] {
        admin.post(path, canary.clone()).expect(400);
    }

    // An anonymous consumer says that the route is meant to be public.
    admin.add("/consumers", json!({"username": "guest"}));
    let optional = json!({"name": "key-auth", "config": {"anonymous": "guest"}});
    admin.add("/routes/new/plugins", optional);
    admin.add("/routes/new/plugins", canary);
}

/// Syncs two routes with the same conditions, which have these plugins. `None` omits a route.
fn sync(node: &Node, plugins: [Option<Value>; 2], flags: &[&str]) -> Result<(), String> {
    let routes = ["old", "new"].into_iter().zip(plugins);
    let routes = routes.filter_map(|(name, plugins)| {
        Some(json!({"name": name, "paths": ["/"], "plugins": plugins?}))
    });
    let service = json!({"name": "s", "host": "a.test", "routes": Vec::from_iter(routes)});
    let document = json!({"_format_version": "3.0", "services": [service]});

    let folder = Folder::create();
    let file = folder.write("kong.json", document.to_string());
    let done = node.run(&[&["config", "sync", &file], flags].concat());
    if done.success {
        Ok(())
    } else {
        Err(done.stderr)
    }
}

#[test]
fn a_sync_is_judged_by_its_result_and_can_be_forced() {
    let canary = || Some(json!([{"name": "canary", "config": {"percentage": 10}}]));
    let key_auth = || Some(json!([{"name": "key-auth"}]));
    let plain = || Some(json!([]));
    let node = Node::start(&[]);

    // These abort a release, finish it, and delete everything.
    for result in [[plain(), None], [None, plain()], [None, None]] {
        sync(&node, [None, None], &[]).expect("no routes");
        sync(&node, [plain(), canary()], &[]).expect("a release");
        sync(&node, result, &[]).expect("its end");
    }

    let refusal = sync(&node, [key_auth(), canary()], &[]).expect_err("an open split");
    assert!(refusal.contains("--force"), "{refusal}");
    sync(&node, [key_auth(), canary()], &["--force"]).expect("a forced split");
}
