//! What decK and its library go-kong rely on.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::in_memory::InMemoryNode;

/// Endpoints that only Kong Enterprise and Troop have.
const MORE_HERE: &[&str] = &[
    "/consumer_groups",
    "/degraphql_routes",
    "/graphql-rate-limiting-advanced/costs",
    "/mtls-auths",
];

/// Repeats the requests of decK's `reset`, `sync` (twice), `diff`, `validate` and `dump`, and
/// compares the responses with those of Kong 3.10.
#[test]
fn deck_gets_the_responses_of_kong() {
    let text = support::with_verification(include_str!("../golden/deck-calls.json"));
    let calls: Vec<Value> = serde_json::from_str(&text).expect("the golden file is JSON");
    let node = InMemoryNode::start();
    for (path, prefix) in [("/services", "/services?"), ("/routes", "/routes?")] {
        let at_first = calls
            .iter()
            .find(|c| c["path"].as_str().is_some_and(|p| p.starts_with(prefix)))
            .expect("a listing");
        for row in at_first["answer"]["data"].as_array().expect("rows") {
            node.admin
                .put(
                    &format!("{path}/{}", row["id"].as_str().unwrap_or_default()),
                    row.clone(),
                )
                .expect(200);
        }
    }
    let mut wrong = Vec::new();
    for call in &calls {
        let method = call["method"].as_str().unwrap_or_default();
        let path = call["path"].as_str().unwrap_or_default();
        if MORE_HERE.iter().any(|prefix| path.starts_with(prefix)) || needs_what_is_not_built(call)
        {
            continue;
        }
        let mut want = call["answer"].clone();
        if let Some(rows) = want
            .get_mut("data")
            .and_then(Value::as_array_mut)
            .filter(|_| path.starts_with("/plugins?"))
        {
            rows.retain(|row| is_built(row["name"].as_str().unwrap_or_default()));
        }
        let response = node.admin.json(method, path, call["body"].clone());
        let got = if response.body.is_empty() {
            Value::Null
        } else {
            response.json()
        };
        if response.status != call["status"] || !holds(&want, &got, "") {
            wrong.push(format!(
                "{method} {path}\n  want {want}\n   got {} {got}",
                response.status
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} differ:\n{}",
        wrong.len(),
        calls.len(),
        wrong.join("\n")
    );
}

#[test]
fn the_remaining_ttl_is_rounded_down_but_never_to_zero() {
    let node = InMemoryNode::start();
    node.admin.add("/consumers", json!({"username": "anna"}));
    for (ttl, shown) in [(10, 9), (1, 1)] {
        let key = node
            .admin
            .add("/consumers/anna/key-auth", json!({"ttl": ttl}));
        assert_eq!(key["ttl"], shown);
    }
}

/// decK sends null for generated fields that aren't in its file.
#[test]
fn a_required_secret_is_not_generated_for_null() {
    let node = InMemoryNode::start();
    let config = json!({"enable_password_grant": true, "provision_key": null});
    let response = node.admin.put(
        "/plugins/login",
        json!({"name": "oauth2", "config": config}),
    );
    assert_eq!(
        response.expect(400)["fields"]["config"],
        json!({"provision_key": "required field missing"})
    );
}

#[test]
fn null_keeps_a_generated_value_when_a_plugin_is_replaced() {
    let node = InMemoryNode::start();
    let limit = json!({"limit": [1], "window_size": [60], "namespace": null});
    for (name, field, config) in [
        ("session", "secret", json!({"secret": null})),
        ("rate-limiting-advanced", "namespace", limit),
    ] {
        let path = format!("/plugins/my-{name}");
        let mut plugin = json!({"name": name, "config": config});
        let first = node.admin.put(&path, plugin.clone()).expect(200);
        assert!(first["config"][field].is_string(), "{first}");
        let second = node.admin.put(&path, plugin.clone()).expect(200);
        assert_eq!(second["config"][field], first["config"][field]);
        plugin["config"][field] = "chosen".into();
        let third = node.admin.put(&path, plugin).expect(200);
        assert_eq!(third["config"][field], "chosen");
    }
}

/// decK always sends `hash_on`, which overrides the algorithm.
#[test]
fn an_unknown_algorithm_is_rejected_together_with_hash_on() {
    let node = InMemoryNode::start();
    let upstream = json!({"algorithm": "random", "hash_on": "none"});
    let error = node.admin.put("/upstreams/shop", upstream).expect(400);
    assert!(error["fields"]["algorithm"].is_string(), "{error}");
}

/// Dumps from Kong have null for the options of other login methods.
#[test]
fn unused_login_options_of_a_vault_can_be_null() {
    let node = InMemoryNode::start();
    let config = json!({"token": "t", "kube_api_token_file": null, "kube_auth_path": null,
        "approle_auth_path": null, "approle_response_wrapping": null});
    node.admin
        .put("/vaults/team", json!({"name": "hcv", "config": config}))
        .expect(200);
}

fn with_redis(redis: Value) -> Value {
    json!({"name": "rate-limiting-advanced",
        "config": {"limit": [1], "window_size": [60], "redis": redis}})
}

/// Otherwise decK would always find differences in files that have them, such as dumps from Kong.
#[test]
fn deprecated_redis_options_are_returned_and_described() {
    let node = InMemoryNode::start();
    let old = json!({"timeout": 300, "cluster_addresses": ["10.0.0.1:7000"]});
    let plugin = node.admin.add("/plugins", with_redis(old));
    let redis = &plugin["config"]["redis"];
    assert_eq!([&redis["timeout"], &redis["read_timeout"]], [300, 300]);
    assert_eq!(redis["cluster_addresses"], json!(["10.0.0.1:7000"]));
    assert_eq!(
        redis["cluster_nodes"],
        json!([{"ip": "10.0.0.1", "port": 7000}])
    );
    assert_eq!(redis.get("sentinel_addresses"), Some(&Value::Null));

    let schema = node
        .admin
        .get("/schemas/plugins/rate-limiting-advanced")
        .expect(200);
    let config = field(&schema["fields"], "config");
    let redis = field(&config["fields"], "redis");
    assert_eq!(
        field(&redis["shorthand_fields"], "timeout")["deprecation"]["replaced_with"],
        json!([{"path": ["connect_timeout"]}, {"path": ["send_timeout"]},
            {"path": ["read_timeout"]}])
    );
}

#[test]
fn redis_options_can_be_sent_back_unchanged() {
    let node = InMemoryNode::start();
    let redis = json!({"connect_timeout": 100, "send_timeout": 200, "read_timeout": 300,
        "cluster_nodes": [{"ip": "::1"}, {"ip": "redis.test", "port": 7000}]});
    let first = node
        .admin
        .put("/plugins/limit", with_redis(redis))
        .expect(200);
    let second = node.admin.put("/plugins/limit", first.clone()).expect(200);
    assert_eq!(second["config"], first["config"]);
    assert_eq!(second["config"]["redis"]["read_timeout"], 300);
}

#[test]
fn deprecated_redis_options_must_match_the_new_ones() {
    let node = InMemoryNode::start();
    let redis = json!({"timeout": 100, "connect_timeout": 200});
    let error = node.admin.post("/plugins", with_redis(redis)).expect(400);
    assert!(
        error["fields"]["config"]["redis"]["timeout"].is_string(),
        "{error}"
    );
}

/// A field in a list of a schema.
fn field<'a>(fields: &'a Value, name: &str) -> &'a Value {
    let mut fields = fields.as_array().into_iter().flatten();
    fields.find_map(|field| field.get(name)).expect("the field")
}

fn is_built(plugin: &str) -> bool {
    troop_plugin::registry::plugin(plugin).is_some()
}

/// Whether a call is about a plugin that does not exist.
fn needs_what_is_not_built(call: &Value) -> bool {
    let path = call["path"].as_str().unwrap_or_default();
    let of_row = path.starts_with("/plugins/") || path == "/schemas/plugins/validate";
    let named = match path.strip_prefix("/schemas/plugins/") {
        Some(name) if name != "validate" => Some(name),
        _ => call["body"]["name"].as_str().filter(|_| of_row),
    };
    named.is_some_and(|name| !is_built(name))
}

/// Whether a response contains all expected fields. Timestamps may differ, and so may the order of
/// lists.
fn holds(want: &Value, got: &Value, name: &str) -> bool {
    match (want, got) {
        (Value::Object(want), Value::Object(got)) => want
            .iter()
            .all(|(k, v)| got.get(k).is_some_and(|g| holds(v, g, k))),
        // Schemas have more here: plugins can be scoped to groups of consumers.
        (Value::Array(want), Value::Array(got)) if name == "fields" => {
            want.iter().all(|w| got.iter().any(|g| holds(w, g, "")))
        }
        (Value::Array(want), Value::Array(got)) => {
            want.len() == got.len()
                && by_id(want)
                    .into_values()
                    .zip(by_id(got).into_values())
                    .all(|(w, g)| holds(w, g, ""))
        }
        (Value::Number(_), Value::Number(_)) if matches!(name, "created_at" | "updated_at") => true,
        (Value::Number(want), Value::Number(got)) => want.as_f64() == got.as_f64(),
        (want, got) => want == got,
    }
}

/// Entities by their IDs, fields of a schema by their names, other elements by their positions.
fn by_id(list: &[Value]) -> BTreeMap<String, &Value> {
    let mut elements = BTreeMap::new();
    for (position, element) in list.iter().enumerate() {
        let key = match element {
            Value::Object(fields) => match fields.get("id") {
                Some(Value::String(id)) => id.clone(),
                _ => fields.keys().next().cloned().unwrap_or_default(),
            },
            _ => format!("{position:05}"),
        };
        elements.insert(key, element);
    }
    elements
}
