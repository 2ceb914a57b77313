//! `troop check` names the entities that the stricter handling of requests and secrets affects.

use serde_json::{Value, json};
use support::Node;

#[test]
fn check_names_only_the_affected_entities() {
    let node = Node::start(&[]);
    let claim = json!({"x-consumer-groups": ["gold"]});
    node.admin
        .add("/routes", json!({"name": "claim", "headers": claim}));
    node.add_plugin("file-log", json!({"path": "/dev/null"}));
    node.admin.add("/rbac/users", json!({"name": "vera"}));

    for (name, plugin, config) in [
        (
            "body",
            "request-transformer",
            json!({"remove": {"body": ["admin"]}}),
        ),
        (
            "header",
            "request-transformer",
            json!({"remove": {"headers": ["X-A"]}}),
        ),
        (
            "host",
            "request-transformer",
            json!({"replace": {"headers": ["Host:a.test"]}}),
        ),
        (
            "copy",
            "request-transformer",
            json!({"add": {"headers": ["X-A:$(headers.x_b)"]}}),
        ),
        (
            "response",
            "response-transformer",
            json!({"remove": {"json": ["password"]}}),
        ),
        ("code", "pre-function", json!({"access": ["return"]})),
    ] {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        node.admin.add("/routes", route);
        let plugin = json!({"name": plugin, "config": config});
        node.admin.add(&format!("/routes/{name}/plugins"), plugin);
    }

    let inner = json!({"name": "inner", "paths": ["/host/admin"]});
    node.admin.add("/routes", inner);
    let key = json!({"name": "key-auth"});
    node.admin.add("/routes/inner/plugins", key);

    let checked = node.run(&["check", "--json"]);
    let report: Value = serde_json::from_str(&checked.stdout).expect("JSON");
    let notices = report["changed_defaults"].as_array().expect("a list");
    for (name, routes) in [
        ("claimed-identity", &["claim"][..]),
        ("encoded-paths", &["inner"]),
        ("guarded-json-fields", &["body"]),
        ("hidden-response-fields", &["response"]),
        ("headers-in-templates", &["copy"]),
        ("added-values-in-logs", &["copy"]),
        ("hidden-from-viewers", &["code", "copy"]),
    ] {
        let notice = notices.iter().find(|notice| notice["name"] == name);
        let affected = notice.unwrap_or_else(|| panic!("no {name} in {report}"))["affects"].clone();
        assert_eq!(
            affected.as_array().map(Vec::len),
            Some(routes.len()),
            "{affected}"
        );
        for route in routes {
            assert!(
                affected.to_string().contains(&format!("'{route}'")),
                "{affected}"
            );
        }
    }
}
