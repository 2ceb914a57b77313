//! Dumps keep the order of routes, and the parts of a sync never let a request miss its guard.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use support::{Client, Folder, Node, Response, Upstream, troop};

const PAIRS: usize = 8;

/// Adds routes that respond with 401, and newer ones with the same priority that respond with 200.
/// `age` is the difference in seconds. Within one second, the IDs decide.
fn add_tied_routes(node: &Node, age: usize) {
    for pair in 0..PAIRS {
        for (rank, name, path, status) in [(0, "admin", "admin.*", 401), (1, "open", ".*", 200)] {
            let name = format!("{name}{pair}");
            let route = json!({
                "id": format!("00000000-0000-4000-8000-0000000000{pair}{rank}"),
                "name": name,
                "paths": [format!("~/{pair}/{path}")],
                "created_at": 1_700_000_000 + rank * age,
            });
            node.admin.add("/routes", route);
            let plugin = json!({"name": "request-termination", "config": {"status_code": status}});
            node.admin.add(&format!("/routes/{name}/plugins"), plugin);
        }
    }
}

fn assert_guarded(node: &Node) {
    for pair in 0..PAIRS {
        let statuses =
            ["admin", "other"].map(|end| node.proxy.get(&format!("/{pair}/{end}")).status);
        assert_eq!(statuses, [401, 200], "pair {pair}");
    }
}

fn dump(node: &Node) -> Value {
    let done = node.run(&["config", "dump", "--json"]);
    serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:?}"))
}

fn sync(node: &Node, document: &Value) -> String {
    let folder = Folder::create();
    let file = folder.write("kong.json", document.to_string());
    let done = node.run(&["config", "sync", &file]);
    assert!(done.success, "{done:?}");
    done.stdout
}

fn routes_of(document: &mut Value) -> &mut Vec<Value> {
    document["routes"].as_array_mut().expect("routes")
}

#[test]
fn a_dump_keeps_the_order_of_routes_with_the_same_priority() {
    for (age, database) in [(0, "embedded"), (60, "embedded"), (0, "off")] {
        let first = Node::start(&[]);
        add_tied_routes(&first, age);
        assert_guarded(&first);
        let dumped = dump(&first);
        assert_eq!(sync(&first, &dumped).trim(), "No differences.");

        let second = Node::start(&[("database", database)]);
        sync(&second, &dumped);
        assert_guarded(&second);
    }
}

#[test]
fn a_sync_corrects_the_order_of_existing_routes() {
    let (first, second) = (Node::start(&[]), Node::start(&[]));
    add_tied_routes(&first, 60);
    let dumped = dump(&first);

    let mut reversed = dumped.clone();
    for route in routes_of(&mut reversed) {
        let time = route["created_at"].as_i64().expect("a time");
        route["created_at"] = (3_400_000_000 - time).into();
    }
    sync(&second, &reversed);
    assert_eq!(second.proxy.get("/0/admin").status, 200);

    let printed = sync(&second, &dumped);
    assert!(printed.contains("created_at"), "{printed}");
    assert_guarded(&second);
}

#[test]
fn a_route_keeps_its_requests_when_a_sync_changes_it() {
    let node = Node::start(&[]);
    add_tied_routes(&node, 60);

    let mut document = dump(&node);
    for route in routes_of(&mut document) {
        route.as_object_mut().expect("a route").remove("created_at");
        if route["name"] == "admin0" {
            route["tags"] = json!(["changed"]);
        }
    }
    sync(&node, &document);
    assert_guarded(&node);
}

/// Syncs in parts, and returns the statuses that requests for `paths` get after each part.
fn statuses_between_parts(node: &Node, mut document: Value, paths: Vec<String>) -> Vec<u16> {
    let statuses = Arc::new(Mutex::new(Vec::new()));
    let (admin, proxy) = (node.admin.address, node.proxy.address);
    let seen = Arc::clone(&statuses);
    let relay = Upstream::respond(move |request| {
        let headers = [("Content-Type", "application/json")];
        let sent = Client::to(admin).send(&request.method, &request.path, &headers, request.text());
        if request.path == "/batch" && sent.status == 200 {
            let responses = paths.iter().map(|path| Client::to(proxy).get(path));
            let mut seen = seen.lock().expect("a lock");
            seen.extend(responses.map(|response| response.status));
        }
        Response {
            status: sent.status,
            ..Response::ok(sent.text())
        }
    });

    let folder = Folder::create();
    document["_format_version"] = "3.0".into();
    let file = folder.write("kong.json", document.to_string());
    let done = troop(
        &["config", "sync", &file, "--in-parts", "-a", &relay.url()],
        &[],
    );
    assert!(done.success, "{done:?}");
    assert!(done.stderr.contains("several changes"), "{done:?}");
    std::mem::take(&mut *statuses.lock().expect("a lock"))
}

fn with_small_parts() -> Node {
    Node::start(&[("nginx_admin_client_max_body_size", "8k")])
}

fn responding_with(status: u16) -> Value {
    json!({"name": "request-termination", "config": {"status_code": status}})
}

#[test]
fn a_new_public_route_never_gets_the_requests_of_a_new_guarded_one() {
    let route = |path: &str, status| json!({"paths": [path], "plugins": [responding_with(status)]});
    let paths: Vec<String> = (0..20).map(|number| format!("/admin{number}")).collect();
    let mut routes = vec![route("/", 200)];
    routes.extend(paths.iter().map(|path| route(path, 401)));

    let statuses = statuses_between_parts(&with_small_parts(), json!({"routes": routes}), paths);
    assert!(statuses.contains(&404) && statuses.contains(&401));
    assert!(!statuses.contains(&200), "{statuses:?}");
}

/// A configuration with a banned consumer, and with others whose tags change with the group's name.
fn with_ban(kind: &str, group: &str) -> Value {
    let mut document = json!({"_format_version": "3.0",
        "routes": [{"name": "all", "paths": ["/"], "plugins": [responding_with(200)]}]});
    let mut eve = json!({"username": "eve", "keyauth_credentials": [{"key": "key-of-eve"}]});
    let deny = json!({"name": "acl", "config": {"deny": [group]}});
    document["plugins"] = json!([{"name": "key-auth"}, deny]);

    if kind == "acl group" {
        eve["acls"] = json!([{"group": group}]);
    } else {
        eve["groups"] = json!([{"name": group}]);
        document["consumer_groups"] = json!([{"name": group}]);
    }
    if kind == "plugin of a group" {
        let mut plugin = responding_with(403);
        plugin["consumer_group"] = group.into();
        plugin["route"] = "all".into();
        document["plugins"][1] = plugin;
    }

    let others = (0..80).map(|number| json!({"username": format!("c{number}"), "tags": [group]}));
    document["consumers"] = others.chain([eve]).collect();
    document
}

#[test]
fn a_banned_consumer_stays_banned_while_its_group_is_renamed() {
    for kind in ["acl group", "consumer group", "plugin of a group"] {
        let (node, path) = (with_small_parts(), "/?apikey=key-of-eve".to_owned());
        statuses_between_parts(&node, with_ban(kind, "banned"), Vec::new());
        assert_eq!(node.proxy.get(&path).status, 403, "{kind}");

        let statuses = statuses_between_parts(&node, with_ban(kind, "blocked"), vec![path]);
        assert!(statuses.len() > 1, "{kind}");
        assert!(
            statuses.iter().all(|status| *status == 403),
            "{kind}: {statuses:?}"
        );
    }
}
