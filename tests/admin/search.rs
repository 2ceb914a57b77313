//! Searching, filtering and sorting lists, and all entities.

use std::sync::Arc;

use schema::EntityType;
use serde_json::{Value, json};
use support::{avoid_end_of_minute, wait_for};
use troop::model::Consumer;
use troop_catalog::{Catalog, Row};
use uuid::Uuid;

use crate::in_memory::InMemoryNode;

fn node() -> InMemoryNode {
    let node = InMemoryNode::start();
    for (name, host, retries, tag) in [
        ("payments", "pay.test", 1, "shop"),
        ("search", "search.test", 5, "shop"),
        ("legacy", "old.test", 9, "old"),
    ] {
        let service = json!({"name": name, "host": host, "retries": retries, "tags": [tag]});
        node.admin.add("/services", service);
    }
    node.admin.add(
        "/services/payments/routes",
        json!({"name": "pay", "paths": ["/pay"]}),
    );
    node
}

fn names(page: &Value) -> Vec<&str> {
    let data = page["data"].as_array().expect("a list").iter();
    data.filter_map(|row| row["name"].as_str()).collect()
}

#[test]
fn a_later_page_follows_its_own_search_and_each_change() {
    let node = node();
    let expect_rest = |query: &str, expected: &[&str]| {
        let page = node.admin.get(&format!("/services?offset=1&{query}"));
        let page = page.expect(200);
        assert_eq!(names(&page), expected, "{query}");
        assert_eq!(page["total"], expected.len() + 1, "{query}");
    };
    for _ in 0..2 {
        expect_rest("sort=name", &["payments", "search"]);
        expect_rest("sort=-name", &["payments", "legacy"]);
        expect_rest("sort=name&tags=shop", &["search"]);
    }

    let renamed = node.admin.patch("/services/legacy", json!({"name": "zoo"}));
    renamed.expect(200);
    expect_rest("sort=name", &["search", "zoo"]);
}

#[test]
fn lists_can_be_searched_filtered_and_sorted() {
    let node = node();
    for (query, expected) in [
        ("q=PAY", &["payments"][..]),
        ("q=tag:shop&sort=-retries", &["search", "payments"]),
        ("where=retries%3E1&sort=name", &["legacy", "search"]),
        ("where=retries%3E1&where=tags=old", &["legacy"]),
        ("sort=host", &["legacy", "payments", "search"]),
    ] {
        let page = node.admin.get(&format!("/services?{query}")).expect(200);
        assert_eq!(names(&page), expected, "{query}");
        assert_eq!(page["total"], expected.len(), "{query}");
    }
    let below = node
        .admin
        .get("/services/payments/routes?q=/pay")
        .expect(200);
    assert_eq!((names(&below), &below["total"]), (vec!["pay"], &json!(1)));
}

#[test]
fn pages_of_a_search_follow_each_other() {
    let node = node();
    let first = node.admin.get("/services?sort=name&size=2").expect(200);
    assert_eq!(names(&first), ["legacy", "payments"]);
    assert_eq!(first["total"], 3);
    let next = first["next"].as_str().expect("a second page");
    let second = node.admin.get(next).expect(200);
    assert_eq!(
        (names(&second), &second["next"]),
        (vec!["search"], &Value::Null)
    );
}

#[test]
fn without_these_parameters_lists_are_those_of_kong() {
    let page = node().admin.get("/services?size=2").expect(200);
    assert_eq!(page.get("total"), None);
    assert!(
        page["offset"]
            .as_str()
            .is_some_and(|offset| offset.len() > 10)
    );
}

#[test]
fn mistakes_in_searches_are_explained_and_secrets_stay_secret() {
    let node = node();
    for (path, part) in [
        ("/services?sort=naem", "did you mean 'name'?"),
        ("/services?where=retries", "as in retries>3"),
        ("/key-auths?where=key=x", "is secret"),
        ("/search", "expected one or more words"),
    ] {
        let error = node.admin.get(path).expect(400).to_string();
        assert!(error.contains(part), "{path}: {error}");
    }
}

#[test]
fn all_entities_can_be_searched_together() {
    let node = node();
    let found = node.admin.get("/search?q=pay").expect(200);
    assert_eq!(
        names(&found),
        ["pay", "payments"],
        "the best match is first"
    );
    assert_eq!(found["total"], json!({"routes": 1, "services": 1}));
    assert_eq!(found["data"][0]["entity"], "routes");
}

#[test]
fn searches_without_results_suggest_similar_words() {
    let node = node();
    for path in ["/services?q=paymetns", "/search?q=paymetns"] {
        let page = node.admin.get(path).expect(200);
        assert_eq!(page["data"], json!([]), "{path}");
        assert_eq!(page["similar"], "payments", "{path}");
    }
}

#[test]
fn found_entities_name_what_they_belong_to() {
    let node = node();
    node.admin.add("/upstreams", json!({"name": "pool"}));
    let target = json!({"target": "10.0.0.1:80"});
    let target = node.admin.add("/upstreams/pool/targets", target);
    let found = node.admin.get("/search?q=10.0.0.1").expect(200);
    let found = &found["data"][0];
    assert_eq!(found["id"], target["id"]);
    assert_eq!(found["parents"][0]["entity"], "upstreams");
    assert_eq!(found["parents"][0]["name"], "pool");
}

#[test]
fn the_owner_of_a_credential_is_found() {
    let node = InMemoryNode::start();
    node.admin.add("/consumers", json!({"username": "anna"}));
    for (kind, key) in [("key-auth", "first-key"), ("key-auth-enc", "second-key")] {
        let path = format!("/consumers/anna/{kind}");
        node.admin.add(&path, json!({"key": key}));
    }
    for (credential, expected) in [
        ("first-key", json!("keyauth_credentials")),
        ("second-key", json!("keyauth_enc_credentials")),
        ("first", json!(null)),
        ("anna", json!(null)),
    ] {
        let request = json!({"credential": credential});
        let found = node.admin.post("/search", request).expect(200);
        let owner = &found["data"][0];
        assert_eq!(owner["credential"]["entity"], expected, "{credential}");
        assert_eq!(owner["name"] == "anna", !expected.is_null());
    }
    node.admin.post("/search", json!({})).expect(400);
}

#[test]
fn the_owner_of_an_expired_key_is_found() {
    let node = InMemoryNode::start();
    node.admin.add("/consumers", json!({"username": "anna"}));
    let key = json!({"key": "old-key", "ttl": 1});
    node.admin.add("/consumers/anna/key-auth", key);

    wait_for("the key has expired", || {
        let request = json!({"credential": "old-key"});
        let found = node.admin.post("/search", request).expect(200);
        assert_eq!(found["data"][0]["name"], "anna");
        found["data"][0]["expired_at"].is_string()
    });
}

#[test]
fn credentials_cannot_be_guessed() {
    let node = InMemoryNode::start();
    avoid_end_of_minute();
    for number in 0..60 {
        let request = json!({"credential": format!("guess-{number}")});
        node.admin.post("/search", request).expect(200);
    }
    let request = json!({"credential": "guess"});
    let rejected = node.admin.post("/search", request).expect(429);
    let message = rejected["message"].as_str().unwrap_or_default();
    assert!(
        message.starts_with("too many unknown credentials"),
        "{message}"
    );
}

#[test]
fn a_search_counts_the_matches_beyond_its_page() {
    let rows = (0..1_000_u128).map(|number| {
        let body = json!({"id": Uuid::from_u128(number), "username": format!("user-{number}"),
            "custom_id": format!("id-{number}"), "created_at": 1, "updated_at": 1, "tags": null});
        let body = body.as_object().cloned().expect("an object");
        Arc::new(Row::new(Consumer::entity(), Uuid::from_u128(number), &body))
    });
    let node = InMemoryNode::start();
    node.catalog.store(Arc::new(Catalog::of(rows)));

    // The matches are user-99, and user-990 to user-999.
    let page = node.admin.get("/consumers?q=user-99&size=1").expect(200);
    assert_eq!(page["total"], 11);
    assert_eq!(page["data"].as_array().map(Vec::len), Some(1));
}
