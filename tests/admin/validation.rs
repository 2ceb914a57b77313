//! Compares responses to valid and invalid requests with those of Kong 3.10.

use std::sync::Arc;

use serde_json::{Value, json};
use troop_catalog::Catalog;
use troop_plugin::entities;

use crate::in_memory::InMemoryNode;

/// The parent that the examples name.
const PARENT: &str = "c1f7cb2e-5d7c-4a43-8f2e-5a56b26d7b4b";

/// Examples whose messages may differ, and why. The status and the error code must be equal.
const OTHER_MESSAGES: &[(&str, &str)] = &[
    (
        "route invalid regex",
        "the text is that of Kong's regex engine",
    ),
    (
        "upstream algorithm bad",
        "the list of algorithms has sticky-sessions",
    ),
    (
        "key missing kid",
        "the order of the fields in the text is not stable in Kong",
    ),
    (
        "key both",
        "the order of the fields in the text is not stable in Kong",
    ),
];

/// Examples that do not apply, and why.
const NOT_HERE: &[(&str, &str)] = &[
    (
        "plugin proxy-cache dict",
        "Kong's shared dictionaries do not exist here; any name is accepted",
    ),
    ("target no upstream", "there is no path to post it to"),
];

fn examples(kind: &str) -> Vec<Value> {
    let text = support::with_verification(include_str!("../golden/validation-examples.json"));
    let all: Value = serde_json::from_str(&text).expect("the golden file is JSON");
    all[kind].as_array().expect("a list").clone()
}

#[test]
fn invalid_bodies_get_the_responses_of_kong() {
    let node = InMemoryNode::start();
    let mut wrong = Vec::new();
    for example in examples("admin_api") {
        let case = example["case"].as_str().unwrap_or_default();
        let entity = example["entity"].as_str().unwrap_or_default();
        let Some(entity) = entities::entity(entity) else {
            continue;
        };
        let plugin = example["request"]["name"]
            .as_str()
            .filter(|_| entity.name == "plugins")
            .unwrap_or("nope");
        let built = plugin == "nope" || troop_plugin::registry::plugin(plugin).is_some();
        if !built || NOT_HERE.iter().any(|(name, _)| *name == case) {
            continue;
        }
        node.catalog.store(Arc::new(Catalog::default()));
        node.admin
            .put(
                &format!("/consumers/{PARENT}"),
                json!({"username": "parent"}),
            )
            .expect(200);
        node.admin
            .put(&format!("/upstreams/{PARENT}"), json!({"name": "parent"}))
            .expect(200);
        let request = example["request"].clone();
        let path = match entity.name {
            "targets" => format!("/upstreams/{PARENT}/targets"),
            _ => format!("/{}", entity.path()),
        };
        let response = node.admin.post(&path, request);
        let got = response.json();
        let same_body = if OTHER_MESSAGES.iter().any(|(name, _)| *name == case) {
            example["response"]["code"] == got["code"]
        } else {
            holds(&example["response"], &got)
        };
        if response.status != example["status"] || !same_body {
            wrong.push(format!(
                "{case}\n  want {} {}\n   got {} {got}",
                example["status"], example["response"], response.status
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} differ:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

#[test]
fn declarative_documents_get_the_responses_of_kong() {
    let mut wrong = Vec::new();
    for example in examples("config") {
        let case = example["case"].as_str().unwrap_or_default();
        if case == "nested ok" && troop_plugin::registry::plugin("cors").is_none() {
            continue;
        }
        let node = InMemoryNode::dbless();
        let flat = if case.contains("flatten_errors") {
            "?flatten_errors=1"
        } else {
            ""
        };
        let response = node
            .admin
            .post(&format!("/config{flat}"), example["request"].clone());
        let (got, want) = (
            in_order(response.json()),
            in_order(example["response_json"].clone()),
        );
        if response.status != example["status"] || !holds(&want, &got) {
            wrong.push(format!(
                "{case}\n  want {} {}\n   got {} {got}",
                example["status"], example["response_json"], response.status
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} differ:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

/// Sorts flattened errors, and replaces random IDs.
fn in_order(mut response: Value) -> Value {
    if let Some(errors) = response
        .get_mut("flattened_errors")
        .and_then(Value::as_array_mut)
    {
        errors.sort_by_key(Value::to_string);
    }
    if let Some(rows) = response
        .get_mut("keyauth_credentials")
        .and_then(Value::as_object_mut)
    {
        *rows = std::mem::take(rows)
            .into_values()
            .map(|row| ("a random id".to_owned(), row))
            .collect();
    }
    response
}

/// Whether a response contains all expected fields. `<auto>` and generated keys match any value.
fn holds(want: &Value, got: &Value) -> bool {
    match (want, got) {
        (Value::Object(want), Value::Object(got)) => want
            .iter()
            .all(|(k, v)| got.get(k).is_some_and(|g| holds(v, g))),
        (Value::Array(want), Value::Array(got)) => {
            want.len() == got.len() && want.iter().zip(got).all(|(w, g)| holds(w, g))
        }
        (Value::String(want), _)
            if want == "<auto>" || want == "<random>" || want.starts_with("0000000000") =>
        {
            !got.is_null()
        }
        (Value::Number(want), Value::Number(got)) => want.as_f64() == got.as_f64(),
        (want, got) => want == got,
    }
}
