//! Lists of entities: pages, filters by tag, and children of a parent.

use std::sync::Arc;

use serde_json::json;
use support::Node;
use troop_catalog::{Catalog, Row};

use crate::in_memory::InMemoryNode;

/// Follows the links of a list of consumers. Returns their names in order, and the number of pages.
fn names_and_pages(node: &InMemoryNode, first: &str) -> (String, usize) {
    let (mut names, mut pages, mut next) = (Vec::new(), 0, Some(first.to_owned()));
    while let Some(path) = next {
        let page = node.admin.get(&path).expect(200);
        for consumer in page["data"].as_array().expect("rows") {
            names.push(consumer["username"].as_str().expect("text").to_owned());
        }
        assert_eq!(page.get("offset").is_some(), !page["next"].is_null());
        next = page["next"].as_str().map(str::to_owned);
        pages += 1;
    }
    names.sort_unstable();
    (names.join(" "), pages)
}

#[test]
fn lists_are_paginated_and_filtered_by_tags() {
    let node = InMemoryNode::start();
    for n in 0..5 {
        let tags = if n % 2 == 0 {
            json!(["even", "all"])
        } else {
            json!(["odd", "all"])
        };
        node.admin
            .put(
                &format!("/consumers/c{n}"),
                json!({"custom_id": format!("id{n}"), "tags": tags}),
            )
            .expect(200);
    }
    for (path, names, pages) in [
        ("/consumers?size=2", "c0 c1 c2 c3 c4", 3),
        ("/consumers?size=1&tags=even", "c0 c2 c4", 3),
        ("/consumers?tags=even,all", "c0 c2 c4", 1),
        ("/consumers?tags=even/odd&size=4", "c0 c1 c2 c3 c4", 2),
        ("/consumers?tags=even,odd", "", 1),
    ] {
        let expected = (names.to_owned(), pages);
        assert_eq!(names_and_pages(&node, path), expected, "{path}");
    }
    let page = node.admin.get("/consumers?size=2&tags=all").expect(200);
    let link = page["next"].as_str().expect("a link");
    assert!(
        link.starts_with("/consumers?offset=") && link.ends_with("&tags=all&size=2"),
        "{link}"
    );
}

#[test]
fn the_next_page_has_the_same_additions() {
    let node = Node::start(&[]);
    for name in ["anna", "bob"] {
        node.admin.add("/consumers", json!({"username": name}));
    }
    for sort in ["", "&sort=username"] {
        let path = format!("/consumers?size=1&details=1&usage=1{sort}");
        let first = node.admin.get(&path).expect(200);
        let link = first["next"].as_str().expect("a link");
        let second = node.admin.get(link).expect(200);
        assert!(second["data"][0]["details"].is_object(), "{second}");
        assert!(second["usage_since"].is_u64(), "{second}");
    }
}

#[test]
fn invalid_list_options_are_rejected() {
    let node = InMemoryNode::start();
    let size = json!({"code": 9, "name": "invalid size", "message": "size must be a number"});
    let offset = json!({"code": 7, "name": "invalid offset", "message": "'x' is not a valid \
        offset: bad base64 encoding"});
    let tags = json!({"code": 11, "name": "invalid options", "message": "invalid option (tags: \
        invalid filter syntax)", "options": {"tags": "invalid filter syntax"}});
    for (query, error) in [("size=x", size), ("offset=x", offset), ("tags=a,b/c", tags)] {
        assert_eq!(
            node.admin.get(&format!("/routes?{query}")).expect(400),
            error
        );
    }
    let size = "size must be an integer between 1 and 1000";
    for (query, message) in [
        ("size=0", size),
        ("size=1001", size),
        ("size=1.5", size),
        ("tags=", "invalid option (tags: cannot be null)"),
        (
            "tags=a,b,c,d,e,f",
            "invalid option (tags: cannot query more than 5 tags)",
        ),
    ] {
        let error = node.admin.get(&format!("/routes?{query}")).expect(400);
        assert_eq!(error["message"], message, "{query}");
    }
}

#[test]
fn consumers_are_found_by_custom_id() {
    let node = InMemoryNode::start();
    let bob = node
        .admin
        .add("/consumers", json!({"username": "bob", "custom_id": "b-1"}));
    assert_eq!(
        node.admin.get("/consumers?custom_id=b-1").expect(200),
        json!({"data": [bob], "next": null})
    );
    assert_eq!(
        node.admin.get("/consumers?custom_id=none").expect(200),
        json!({"data": [], "next": null})
    );
    for query in ["custom_id=", "custom_id", "custom_id=a&custom_id=b"] {
        let error = node.admin.get(&format!("/consumers?{query}")).expect(400);
        assert_eq!(
            error,
            json!({"message": "custom_id must be an unempty string"})
        );
    }
}

#[test]
fn lists_below_a_parent_contain_only_its_children() {
    let node = InMemoryNode::start();
    let service = node.service();
    for n in 0..3 {
        let route = node
            .admin
            .add("/services/svc/routes", json!({"paths": [format!("/{n}")]}));
        assert_eq!(route["service"]["id"], service["id"]);
    }
    node.admin.add("/routes", json!({"paths": ["/other"]}));
    assert_eq!(
        node.admin.get("/services/svc/routes").expect(200)["data"]
            .as_array()
            .map(Vec::len),
        Some(3)
    );
    let page = node.admin.get("/services/svc/routes?size=2").expect(200);
    let next = page["next"].as_str().expect("a link");
    assert!(next.starts_with("/services/svc/routes?offset="), "{next}");
    assert_eq!(
        node.admin.get(next).expect(200)["data"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    assert_eq!(
        node.admin.get("/services/none/routes").expect(404)["message"],
        "Not found"
    );
    assert_eq!(
        node.admin
            .post("/services/none/routes", json!({"paths": ["/"]}))
            .expect(404)["message"],
        "Not found"
    );
}

#[test]
fn tags_are_listed_for_all_entities() {
    let node = InMemoryNode::start();
    let service = node
        .admin
        .add("/services", json!({"host": "h", "tags": ["a", "b"]}));
    let consumer = node
        .admin
        .add("/consumers", json!({"username": "u", "tags": ["a"]}));
    let tagged = node.admin.get("/tags/a").expect(200);
    let tagged = tagged["data"].as_array().expect("rows");
    assert_eq!(tagged.len(), 2);
    assert!(
        tagged.contains(
            &json!({"tag": "a", "entity_name": "consumers", "entity_id": consumer["id"]})
        )
    );
    assert_eq!(
        node.admin.get("/tags/b").expect(200)["data"],
        json!([{"tag": "b", "entity_name": "services", "entity_id": service["id"]}])
    );
    let (mut seen, mut path) = (0, Some("/tags?size=1".to_owned()));
    while let Some(at) = path {
        let page = node.admin.get(&at).expect(200);
        seen += page["data"].as_array().map_or(0, Vec::len);
        path = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(seen, 3);
    assert_eq!(node.admin.get("/tags?offset=!").status, 400);
    assert_eq!(node.admin.get("/tags?offset=e30").status, 400);
}

fn consumer(n: u128) -> Arc<Row> {
    let id = uuid::Uuid::from_u128(n * 7919);
    let body = json!({"id": id, "username": format!("user-{n}"), "custom_id": null,
        "tags": ["all"], "created_at": 1, "updated_at": 1});
    Arc::new(Row::new(
        troop_plugin::entities::entity("consumers").expect("an entity"),
        id,
        body.as_object().expect("a table"),
    ))
}

#[test]
fn a_page_can_have_1000_consumers() {
    let node = InMemoryNode::start();
    let catalog = Catalog::of((0..1_001).map(consumer));
    node.catalog.store(Arc::new(catalog));

    for path in ["/consumers?size=1000", "/consumers?size=1000&tags=all"] {
        let page = node.admin.get(path).expect(200);
        assert_eq!(page["data"].as_array().map(Vec::len), Some(1000), "{path}");
        assert!(page["next"].is_string(), "{path}");
    }
}
