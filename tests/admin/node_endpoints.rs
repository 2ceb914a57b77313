//! Endpoints for the node itself, and the status listener.

use serde_json::{Value, json};
use support::Client;

use crate::in_memory::InMemoryNode;

#[test]
fn the_root_names_versions_and_hides_secrets() {
    let node = InMemoryNode::start();
    let root = node.admin.get("/").expect(200);
    assert_eq!(root["version"], "3.10.0");
    assert_eq!(root["troop_version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(root["troop_commit"], "0123abcd");
    assert_eq!(root["tagline"], "Welcome to kong");
    assert_eq!(root["edition"], "community");
    assert_eq!(root["hostname"], "node.test");
    assert_eq!(root["node_id"], "00000000-0000-0000-0000-000000000001");
    assert_eq!(root["configuration"]["pg_password"], "******");
    assert!(
        root["plugins"]["available_on_server"].is_object()
            && root["plugins"]["enabled_in_cluster"].is_array()
    );
}

/// As decK does with `--workspace default`.
#[test]
fn there_is_one_workspace() {
    let node = InMemoryNode::start();
    assert_eq!(
        node.admin.get("/default/kong").expect(200)["version"],
        "3.10.0"
    );
    let workspace = node.admin.get("/workspaces/default").expect(200);
    assert_eq!(workspace["name"], "default");
    assert_eq!(
        node.admin.get("/workspaces").expect(200)["data"],
        json!([workspace])
    );
    let service = json!({"name": "svc", "url": "http://upstream.test"});
    node.admin.add("/default/services", service);
    assert_eq!(node.admin.get("/services/svc").status, 200);

    assert_eq!(node.admin.get("/workspaces/team").status, 404);
    let missing = node.admin.get("/team/services/svc").expect(404);
    assert_eq!(missing["message"], "Workspace 'team' not found");
    let created = node.admin.post("/workspaces", json!({"name": "team"}));
    assert_eq!(created.status, 400);
}

#[test]
fn the_status_has_counters_and_memory() {
    let node = InMemoryNode::start();
    for client in [node.admin, node.status] {
        let status = client.get("/status").expect(200);
        assert_eq!(status["server"]["connections_accepted"], 7);
        assert_eq!(status["server"]["total_requests"], 9);
        assert_eq!(status["database"], json!({"reachable": true}));
        let memory = &status["memory"]["workers_lua_vms"][0]["http_allocated_gc"];
        assert!(
            memory
                .as_str()
                .is_some_and(|memory| memory.ends_with(" MiB"))
        );
    }
    assert_eq!(node.admin.get("/status?unit=x").status, 400);
}

/// Changes the readiness of a node. Returns the status code of the response.
fn set_readiness(client: Client, status: &str) -> u16 {
    let body = json!({"status": status});
    client.post("/status/ready", body).status
}

#[test]
fn both_listeners_show_and_change_the_readiness() {
    let node = InMemoryNode::start();
    for client in [node.admin, node.status] {
        let ready = client.get("/status/ready").expect(200);
        assert_eq!(ready, json!({"message": "ready"}));
        assert_eq!(set_readiness(client, "sleeping"), 400);
        assert_eq!(set_readiness(client, "draining"), 204);
        let draining = node.status.get("/status/ready").expect(503);
        assert_eq!(draining, json!({"message": "draining"}));
        assert_eq!(set_readiness(client, "ready"), 204);
        assert_eq!(node.status.get("/status/ready").status, 200);
    }
}

#[test]
fn the_status_listener_has_only_status_endpoints() {
    let node = InMemoryNode::start();
    assert_eq!(node.status.get("/status/dns").status, 501);
    let metrics = node.status.get("/metrics");
    let content_type = metrics.header("Content-Type");
    assert_eq!(content_type, Some("text/plain; charset=UTF-8"));
    assert_eq!(node.status.get("/services").status, 404);
    assert_eq!(node.status.get("/upstreams/u/health").status, 404);
}

#[test]
fn without_a_database_the_status_has_a_configuration_hash() {
    let node = InMemoryNode::dbless();
    let status = node.admin.get("/status").expect(200);
    assert_eq!(status["configuration_hash"], "0".repeat(32));
    assert_eq!(status.get("database"), None);
    assert_eq!(
        node.status.get("/upstreams/u/health").expect(404),
        json!({"message": "Not found"})
    );
}

#[test]
fn endpoints_are_listed_in_order() {
    let node = InMemoryNode::start();
    let listed = node.admin.get("/endpoints").expect(200);
    let paths: Vec<&str> = listed["data"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(Value::as_str)
        .collect();
    assert_eq!(paths.first(), Some(&"/"));
    for path in [
        "/endpoints",
        "/services/{services}/routes/{routes}",
        "/upstreams/{upstreams}/targets/{targets}/healthy",
        "/tags/{tags}",
    ] {
        assert!(paths.contains(&path), "{path}");
    }
    let mut sorted = paths.clone();
    sorted.sort_by(|a, b| a.split('/').cmp(b.split('/')));
    assert_eq!(paths[1..], sorted[1..]);
}

#[test]
fn the_log_level_can_be_changed() {
    let node = InMemoryNode::start();
    let path = "/debug/node/log-level";
    assert_eq!(
        node.admin.get(path).expect(200),
        json!({"message": "log level: notice"})
    );
    for (level, body, status, message) in [
        ("notice", Value::Null, 200, "log level is already notice"),
        ("debug", json!({"timeout": 5}), 200, "log level changed"),
        ("loud", Value::Null, 400, "unknown log level: loud"),
    ] {
        let response = node.admin.put(&format!("{path}/{level}"), body);
        assert_eq!(response.expect(status), json!({"message": message}));
    }
    assert_eq!(
        node.admin.get(path).expect(200),
        json!({"message": "log level: debug"})
    );
}

#[test]
fn commands_for_another_node_are_rejected() {
    let node = InMemoryNode::start();
    let root = node.admin.get("/").expect(200);
    let own = root["node_id"].as_str().expect("an ID");
    let other = "12345678-0000-4000-8000-000000000000";
    for (id, statuses, level) in [(other, [412, 412], "notice"), (own, [204, 200], "debug")] {
        let path = format!("/status/ready?node_id={id}");
        let drained = node.admin.post(&path, json!({"status": "draining"}));
        let path = format!("/debug/node/log-level/debug?node_id={id}");
        let changed = node.admin.put(&path, Value::Null);
        assert_eq!([drained.status, changed.status], statuses);
        let current = node.admin.get("/debug/node/log-level").expect(200);
        assert_eq!(current["message"], format!("log level: {level}"));
    }
}

#[test]
fn reads_check_the_node_id_too() {
    let node = InMemoryNode::start();
    let other = "12345678-0000-4000-8000-000000000000";
    for path in ["/status/ready", "/debug/node/log-level"] {
        for (id, status) in [(other, 412), ("gw-1", 400)] {
            node.admin
                .get(&format!("{path}?node_id={id}"))
                .expect(status);
        }
    }
}

#[test]
fn the_log_level_of_the_cluster_can_be_changed() {
    let node = InMemoryNode::start();
    let path = "/debug/cluster/control-planes-nodes/log-level/info";
    assert_eq!(node.admin.put(path, Value::Null).status, 200);
    let path = "/debug/cluster/log-level/info";
    let negative = node.admin.put(path, json!({"timeout": -1}));
    assert_eq!(
        negative.expect(400),
        json!({"message": "timeout must be greater than or equal to 0"})
    );
}

#[test]
fn without_a_database_the_log_level_cannot_be_changed() {
    let node = InMemoryNode::dbless();
    let response = node.admin.put("/debug/node/log-level/debug", Value::Null);
    assert_eq!(
        response.expect(405),
        json!({"message": "cannot change log level when not using a database"})
    );
}

#[test]
fn endpoints_of_other_modes_are_rejected() {
    let node = InMemoryNode::start();
    let control_plane = "this endpoint is only available when Kong is configured to run as Control \
        Plane for the cluster";
    for path in ["/clustering/data-planes", "/clustering/status"] {
        assert_eq!(
            node.admin.get(path).expect(400),
            json!({"message": control_plane})
        );
    }
    let wasm = json!({"message": "this endpoint is only available when wasm is enabled"});
    for path in [
        "/filter-chains",
        "/filter-chains/x",
        "/services/x/filter-chains",
        "/services/x/filter-chains/y",
        "/routes/x/filter-chains",
        "/routes/x/filter-chains/y",
        "/routes/x/filters/all",
        "/routes/x/filters/enabled",
        "/routes/x/filters/disabled",
    ] {
        assert_eq!(node.admin.get(path).expect(400), wasm);
    }
    assert_eq!(
        node.admin.get("/schemas/filters/x").expect(404),
        json!({"message": "Filter 'x' not found"})
    );
    let dbless = json!({"message": "this endpoint is only available when Kong is configured to not \
        use a database"});
    assert_eq!(node.admin.get("/config").expect(400), dbless);
    assert_eq!(
        node.admin
            .post("/config", json!({"_format_version": "3.0"}))
            .expect(400),
        dbless
    );
    assert_eq!(node.admin.put("/config", json!({})).status, 405);
}

#[test]
fn diagnostic_endpoints_of_kong_respond() {
    let node = InMemoryNode::start();
    let admin = node.admin;
    assert!(admin.get("/plugins/enabled").expect(200)["enabled_plugins"].is_array());
    assert!(admin.get("/timers").expect(200)["worker"]["count"].is_number());
    let robots = admin.get("/robots.txt").text();
    assert_eq!(robots, "User-agent: *\nDisallow: /");
    let metrics = admin.get("/metrics").text();
    assert_eq!(metrics, "# TYPE kong_node_info gauge\n");
    let message = "not implemented with the legacy DNS client";
    let dns = admin.get("/status/dns").expect(501);
    assert_eq!(dns, json!({"message": message}));
}

#[test]
fn the_cache_of_kong_shows_entities_and_can_be_purged() {
    let node = InMemoryNode::start();
    let service = node.service();
    let cached = node.admin.get("/cache/services:svc:::::").expect(200);
    assert_eq!(cached, service);
    let missing = node.admin.get("/cache/services:none:::::").expect(404);
    assert_eq!(missing, json!({"message": "Not found"}));
    let path = "/cache/services:svc:::::";
    assert_eq!(node.admin.delete(path).status, 204);
    assert_eq!(node.admin.delete("/cache").status, 204);
}

#[test]
fn schemas_validate_without_saving() {
    let node = InMemoryNode::start();
    let good = json!({"message": "schema validation successful"});
    assert_eq!(
        node.admin
            .post(
                "/schemas/services/validate",
                json!({"name": "s", "host": "h"})
            )
            .expect(200),
        good
    );
    let error = node
        .admin
        .post("/schemas/services/validate", json!({"name": "s"}))
        .expect(400);
    assert_eq!(
        (&error["code"], &error["fields"]),
        (&json!(2), &json!({"host": "required field missing"}))
    );
    assert_eq!(
        node.admin
            .post("/schemas/nope/validate", json!({}))
            .expect(404),
        json!({"message": "No entity named 'nope'"})
    );
    let plugin = node.admin.post(
        "/schemas/plugins/validate",
        json!({"name": "rate-limiting", "config": {"minute": 1}}),
    );
    assert_eq!(plugin.expect(200), good);
    assert_eq!(
        node.admin
            .post("/schemas/plugins/validate", json!({}))
            .expect(400)["fields"],
        json!({"name": "required field missing"})
    );
    assert_eq!(
        node.admin
            .post("/schemas/vaults/validate", json!({}))
            .status,
        400
    );
    assert_eq!(node.admin.get("/services").expect(200)["data"], json!([]));
}

fn field_names(schema: &Value) -> Vec<&str> {
    let fields = schema["fields"].as_array().expect("a list").iter();
    fields
        .filter_map(|field| field.as_object()?.keys().next())
        .map(String::as_str)
        .collect()
}

#[test]
fn schemas_are_shown() {
    let node = InMemoryNode::start();
    let services = node.admin.get("/schemas/services").expect(200);
    assert!(field_names(&services).contains(&"connect_timeout"));
    assert!(services["entity_checks"].is_array());
    assert_eq!(
        field_names(&node.admin.get("/schemas/tags").expect(200)),
        ["tag", "entity_name", "entity_id"]
    );
    assert_eq!(
        node.admin.get("/schemas/nope").expect(404),
        json!({"message": "No entity named 'nope'"})
    );
    for path in [
        "/schemas/plugins/rate-limiting",
        "/plugins/schema/rate-limiting",
        "/schemas/vaults/env",
    ] {
        let schema = node.admin.get(path).expect(200);
        assert!(field_names(&schema).contains(&"config"), "{path}");
    }
    assert_eq!(
        node.admin.get("/schemas/plugins/nope").expect(404),
        json!({"message": "No plugin named 'nope'"})
    );
    assert_eq!(
        node.admin.get("/schemas/vaults/nope").expect(404),
        json!({"message": "No vault named 'nope'"})
    );
}

#[test]
fn series_are_limited_to_what_is_kept() {
    let node = InMemoryNode::start();
    let empty = node.admin.get("/series?of=route&from=2d").expect(200);
    assert_eq!((&empty["data"], &empty["step"]), (&json!([]), &json!(3600)));
    for (query, message) in [
        (
            "",
            "of: expected all, node, service, route, target or consumer",
        ),
        ("of=all&step=7", "step: expected 10, 30, 300 or 3600"),
        (
            "of=all&step=10&from=1h",
            "from: points with this step aren't kept for so long",
        ),
        (
            "of=all&from=8d",
            "from: expected a time within the last 7 days",
        ),
        (
            "of=all&from=1h&until=2h",
            "from: expected a time before until",
        ),
        (
            "of=target&id=x",
            "id: expected an IP address and a port, such as 10.0.0.1:80",
        ),
        ("of=node&id=x", "id: expected a node's ID"),
    ] {
        let response = node.admin.get(&format!("/series?{query}")).expect(400);
        assert_eq!(response["message"], message, "{query}");
    }
    assert_eq!(node.admin.get("/series?of=route&id=x").status, 404);
    assert_eq!(node.admin.get("/series?of=all&measure=x").status, 400);
}

#[test]
fn a_healthy_node_has_no_alerts() {
    let node = InMemoryNode::start();
    let alerts = node.admin.get("/alerts").expect(200);
    assert_eq!(alerts["data"], json!([]));
    assert_eq!(alerts["missing_nodes"], json!([]));
}

#[test]
fn the_usage_of_models_starts_empty_and_rejects_unknown_filters() {
    let node = support::Node::start(&[]);
    let usage = node.admin.get("/model-usage").expect(200);
    assert_eq!(usage["total"]["calls"], 0);
    assert_eq!(usage["models"], json!([]));
    assert_eq!(usage["consumers"], json!([]));
    assert_eq!(usage["callers"], json!([]));

    assert_eq!(node.admin.get("/model-usage?consumer=nobody").status, 404);
    assert_eq!(node.admin.get("/model-usage?rout=a").status, 400);
}
