//! What a node has learned stays in effect when its process is replaced.

use serde_json::{Value, json};
use support::{Folder, Node, Response, Upstream, program, wait_for};

use crate::handover::{EventStream, add_events, add_route, script, upgrade, upgrade_fails};

/// The ways in which another process takes over.
const REPLACEMENTS: [fn(&Node); 2] = [|node| upgrade(node, &[]), fail_to_upgrade];

/// The new program passes its check. It then fails at its last step, which binds the ports.
fn fail_to_upgrade(node: &Node) {
    let (folder, taken) = (Folder::create(), Upstream::start(""));
    let (checked, port, troop) = (folder.path("checked"), taken.address, program());
    let commands = format!(
        "test -e {checked} && export KONG_STATUS_LISTEN={port}\ntouch {checked}\nexec {troop} $1"
    );

    let failing = script(&folder, "failing", &commands);
    upgrade_fails(node, &["--program", &failing], "cannot listen on");
}

fn failing() -> Upstream {
    Upstream::respond(|_| Response {
        status: 500,
        ..Response::ok("failed")
    })
}

/// Adds the route `/NAME` to an upstream with these health checks and targets.
fn add_pool(node: &Node, name: &str, checks: Value, targets: &[String]) {
    (node.admin).add("/upstreams", json!({"name": name, "healthchecks": checks}));
    for target in targets {
        let path = format!("/upstreams/{name}/targets");
        node.admin.add(&path, json!({"target": target}));
    }
    (node.admin).add("/services", json!({"name": name, "host": name}));
    let route = json!({"paths": [format!("/{name}")]});
    node.admin.add(&format!("/services/{name}/routes"), route);
}

/// Adds a canary to the route `canary`, and waits until it is rolled back. Returns its ID.
fn roll_back_canary(node: &Node, new_version: &Upstream) -> String {
    let config = json!({"upstream_port": new_version.address.port(), "percentage": 100,
        "rollback_error_percentage": 33.3, "rollback_minimum_requests": 1});
    let plugin = json!({"name": "canary", "config": config});
    let plugin = node.admin.add("/routes/canary/plugins", plugin);
    wait_for("the canary is rolled back", || node.proxy.is_ok("/canary"));
    plugin["id"].as_str().expect("an ID").to_owned()
}

#[test]
#[ignore = "slow"]
fn what_was_taken_out_of_service_gets_no_requests() {
    let (good, bad, node) = (Upstream::start("good"), failing(), Node::start(&[]));
    add_route(&node, "canary", &good);
    roll_back_canary(&node, &bad);

    add_route(&node, "circuit", &bad);
    let config = json!({"error_threshold": 1, "error_threshold_percentage": 33.3,
        "retry_after": 3_600});
    let plugin = json!({"name": "circuit-breaker", "config": config});
    node.admin.add("/routes/circuit/plugins", plugin);
    wait_for("the circuit opens", || {
        node.proxy.responds_with(503, "/circuit")
    });

    // A name has no addresses yet when a process starts.
    let checks = json!({"passive": {"unhealthy": {"http_failures": 1}}});
    let named = format!("localhost:{}", bad.address.port());
    let [good_target, bad_target] = [&good, &bad].map(|it| it.address.to_string());
    add_pool(
        &node,
        "checked",
        checks.clone(),
        &[good_target.clone(), named],
    );
    add_pool(&node, "marked", checks, &[good_target, bad_target.clone()]);
    wait_for("a request fails", || {
        node.proxy.responds_with(500, "/checked")
    });
    let path = format!("/upstreams/marked/targets/{bad_target}/unhealthy");
    node.admin.put(&path, Value::Null).expect(204);

    let failed_requests = bad.count();
    for replace in REPLACEMENTS {
        replace(&node);
        for path in ["/canary", "/checked", "/marked"].repeat(4) {
            assert_eq!(node.proxy.get(path).text(), "good", "{path}");
        }
        assert_eq!(node.proxy.get("/circuit").status, 503);
        assert_eq!(bad.count(), failed_requests);
    }
}

#[test]
fn an_inherited_circuit_closes_when_its_service_has_recovered() {
    let upstream = Upstream::respond(|request| Response {
        status: if request.path == "/fail" { 500 } else { 200 },
        ..Response::ok("")
    });
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"error_threshold": 1, "retry_after": 3, "half_open_requests": 1});
    node.add_plugin("circuit-breaker", config);
    wait_for("it opens", || node.proxy.responds_with(503, "/fail"));

    upgrade(&node, &[]);
    wait_for("it closes", || {
        let circuits = node.admin.get("/circuit-breakers").json();
        node.proxy.is_ok("/") && circuits["data"][0]["state"] == "closed"
    });
}

#[test]
#[ignore = "slow"]
fn a_rollback_survives_restarts_until_the_release_is_continued() {
    let (good, bad, mut node) = (Upstream::start("good"), failing(), Node::start(&[]));
    add_route(&node, "canary", &good);
    let id = roll_back_canary(&node, &bad);
    let is_saved = |node: &Node| {
        let files = std::fs::read_dir(node.prefix().join("cache")).into_iter();
        let mut paths = files.flatten().flatten().map(|file| file.path());
        paths.any(|path| {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            path.extension().is_some_and(|it| it == "json")
                && text.contains("canary rollbacks")
                && text.contains(&id)
        })
    };
    wait_for("the rollback is saved", || is_saved(&node));

    assert!(node.run(&["stop"]).success);
    assert_eq!(node.exit_code(), Some(0));
    let node = node.restart();
    assert_eq!(node.proxy.get("/canary").text(), "good");
    assert_eq!(node.admin.get("/canaries").json()["data"][0]["failures"], 1);

    let path = format!("/canaries/{id}/rollback");
    node.admin.delete(&path).expect(204);
    wait_for("the rollback is forgotten", || !is_saved(&node));
    assert_eq!(node.restart().proxy.get("/canary").text(), "failed");
}

#[test]
#[ignore = "slow"]
fn the_last_post_config_stays_in_effect_until_the_file_is_edited() {
    let (upstream, folder) = (Upstream::start("hello"), Folder::create());
    let document = |path: &str| {
        let route = json!({"name": "r", "paths": [path]});
        let service = json!({"name": "s", "url": upstream.url(), "routes": [route]});
        json!({"_format_version": "3.0", "services": [service]})
    };
    let write_file = |path: &str| folder.write("troop.json", document(path).to_string());
    let file = write_file("/file");
    let node = Node::start(&[("database", "off"), ("declarative_config", &file)]);
    let in_effect = || {
        let served = ["/file", "/posted", "/edited"].map(|path| node.proxy.is_ok(path));
        let status = node.admin.get("/status").json();
        let hash = status["configuration_hash"].clone();
        (served, hash, status["differs_from_file"] == true)
    };

    node.admin.post("/config", document("/posted")).expect(201);
    let posted = in_effect();
    assert_eq!((posted.0, posted.2), ([false, true, false], true));
    upgrade(&node, &[]);
    assert_eq!(in_effect(), posted);

    // The process that fails has already stored the edited file.
    write_file("/edited");
    fail_to_upgrade(&node);
    assert_eq!(in_effect(), posted);

    upgrade(&node, &[]);
    wait_for("the file is in effect", || node.proxy.is_ok("/edited"));
    assert!(!in_effect().2);
    assert!(node.log().contains("replaces the last POST /config"));
}

#[test]
#[ignore = "slow"]
fn streams_keep_their_slots_through_several_upgrades() {
    let upstream = Upstream::start("hello");
    let node = Node::with_route_to(&upstream, &[]);
    let events = add_events(&node);
    let config = json!({"limit": 1, "limit_by": "ip"});
    node.add_plugin("concurrency-limiting", config);
    let mut stream = EventStream::open(&node, &events);

    // By the end of each upgrade, the process before the replaced one would have ended.
    for _ in 0..3 {
        upgrade(&node, &[]);
        assert_eq!(node.proxy.get("/").status, 503);
    }
    stream.check();

    drop(stream);
    wait_for("the slot is free", || node.proxy.is_ok("/"));
    wait_for("the replaced processes end", || {
        node.log().matches("before the upgrade have ended").count() == 3
    });
}

#[test]
fn a_replaced_process_stops_its_health_checks() {
    let (upstream, node) = (Upstream::start("hello"), Node::start(&[]));
    let checks = |path: &str| {
        let healthy = json!({"interval": 0.05, "successes": 1});
        json!({"active": {"http_path": path, "healthy": healthy}})
    };
    let target = upstream.address.to_string();
    add_pool(&node, "pool", checks("/old"), &[target]);
    let mut stream = EventStream::open(&node, &add_events(&node));

    // Only the new process learns of this change.
    upgrade(&node, &[]);
    let change = json!({"healthchecks": checks("/new")});
    node.admin.patch("/upstreams/pool", change).expect(200);
    wait_for("only the new process checks", || {
        let requests = upstream.requests();
        let latest = requests.iter().rev();
        latest.take_while(|check| check.path == "/new").count() >= 20
    });
    stream.check();
}
