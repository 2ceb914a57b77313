//! Single entities: GET, PUT, PATCH and DELETE, also below a parent and through a child.

use serde_json::{Value, json};

use crate::in_memory::InMemoryNode;

const UNKNOWN: &str = "4e13f54a-bbf1-47a8-8777-255fed7116f2";

fn message(text: &str) -> Value {
    json!({"message": text})
}

#[test]
fn entities_are_found_by_id_and_name() {
    let node = InMemoryNode::start();
    let service = node.service();
    assert_eq!(node.admin.get("/services/svc").expect(200), service);
    assert_eq!(
        node.admin
            .get(&format!(
                "/services/{}",
                service["id"].as_str().unwrap_or_default()
            ))
            .expect(200),
        service
    );
    assert_eq!(
        node.admin.get("/services/none").expect(404)["message"],
        "Not found"
    );
    assert_eq!(
        node.admin.get(&format!("/services/{UNKNOWN}")).expect(404)["message"],
        "Not found"
    );
    node.admin.add("/consumers", json!({"username": "a b/c"}));
    assert_eq!(
        node.admin.get("/consumers/a%20b%2Fc").expect(200)["username"],
        "a b/c"
    );
}

#[test]
fn entities_without_a_name_are_found_only_by_id() {
    let node = InMemoryNode::start();
    let rejected = json!({
        "code": 1,
        "name": "invalid primary key",
        "message": "invalid primary key: '{id=\"expected a valid UUID\"}'",
        "fields": {"id": "expected a valid UUID"},
        "hint": "id: ca_certificates are identified by their ID, which GET /ca_certificates lists",
    });
    assert_eq!(
        node.admin.get("/ca_certificates/nope").expect(400),
        rejected
    );
    assert_eq!(
        node.admin.delete("/ca_certificates/nope").expect(400),
        rejected
    );
}

#[test]
fn put_creates_and_replaces() {
    let node = InMemoryNode::start();
    let created = node
        .admin
        .put(
            "/services/up",
            json!({"host": "one.test", "path": "/v1", "retries": 1}),
        )
        .expect(200);
    assert_eq!(
        (&created["name"], &created["retries"]),
        (&json!("up"), &json!(1))
    );
    let replaced = node
        .admin
        .put("/services/up", json!({"host": "two.test", "port": 81}))
        .expect(200);
    assert_eq!(replaced["id"], created["id"]);
    assert_eq!(
        (&replaced["path"], &replaced["retries"], &replaced["port"]),
        (&json!(null), &json!(5), &json!(81))
    );
    let by_id = node
        .admin
        .put(&format!("/services/{UNKNOWN}"), json!({"host": "h"}))
        .expect(200);
    assert_eq!(
        (&by_id["id"], &by_id["name"]),
        (&json!(UNKNOWN), &json!(null))
    );
}

#[test]
fn patch_merges_fields() {
    let node = InMemoryNode::start();
    node.admin.add(
        "/upstreams",
        json!({"name": "u", "healthchecks": {"active": {"timeout": 7}}}),
    );
    let patched = node
        .admin
        .patch(
            "/upstreams/u",
            json!({"healthchecks": {"active": {"concurrency": 3}}, "tags": ["x"]}),
        )
        .expect(200);
    assert_eq!(patched["healthchecks"]["active"]["timeout"], 7);
    assert_eq!(patched["healthchecks"]["active"]["concurrency"], 3);
    assert_eq!(
        node.admin
            .patch("/upstreams/u", json!({"tags": null}))
            .expect(200)["tags"],
        json!(null)
    );
    let rejected = node
        .admin
        .patch("/upstreams/u", json!({"name": null}))
        .expect(400);
    assert_eq!(
        rejected["fields"],
        json!({"name": "required field missing"})
    );
    let missing = node.admin.patch("/upstreams/none", json!({})).expect(404);
    let wanted = json!({
        "code": 6,
        "name": "not found",
        "message": "could not find the entity with '{name=\"none\"}'",
        "fields": {"name": "none"},
        "hint": "there is no upstream 'none'",
    });
    assert_eq!(missing, wanted);
    let missing = node
        .admin
        .patch(&format!("/upstreams/{UNKNOWN}"), json!({}))
        .expect(404);
    assert_eq!(
        missing["message"],
        format!("could not find the entity with primary key '{{id=\"{UNKNOWN}\"}}'")
    );
}

#[test]
fn delete_responds_with_204_even_if_the_entity_does_not_exist() {
    let node = InMemoryNode::start();
    node.service();
    node.admin
        .add("/services/svc/routes", json!({"name": "r", "paths": ["/"]}));
    let rejected = node.admin.delete("/services/svc").expect(400);
    let wanted = json!({"code": 4, "name": "foreign key violation", "message": "an existing \
        'routes' entity references this 'services' entity",
        "fields": {"@referenced_by": "routes"}});
    assert_eq!(rejected, wanted);
    for path in [
        "/routes/r",
        "/services/svc",
        "/services/svc",
        &format!("/services/{UNKNOWN}"),
    ] {
        let response = node.admin.delete(path);
        assert_eq!(
            (
                response.status,
                response.text(),
                response.header("content-type")
            ),
            (204, String::new(), None),
            "{path}"
        );
    }
}

#[test]
fn children_are_only_found_below_their_parent() {
    let node = InMemoryNode::start();
    node.service();
    node.admin
        .add("/services", json!({"name": "other", "host": "h"}));
    node.admin
        .add("/services/svc/routes", json!({"name": "r", "paths": ["/"]}));
    assert_eq!(
        node.admin.get("/services/svc/routes/r").expect(200)["name"],
        "r"
    );
    for path in [
        "/services/other/routes/r",
        "/services/none/routes/r",
        "/services/svc/routes/none",
    ] {
        assert_eq!(node.admin.get(path).expect(404)["message"], "Not found");
        assert_eq!(
            node.admin.patch(path, json!({})).expect(404)["message"],
            "Not found"
        );
        assert_eq!(node.admin.delete(path).expect(404)["message"], "Not found");
    }
    let put = node
        .admin
        .put("/services/other/routes/new", json!({"paths": ["/n"]}))
        .expect(200);
    assert_eq!(
        put["service"],
        json!({"id": node.admin.get("/services/other").expect(200)["id"]})
    );
    assert_eq!(
        node.admin
            .patch("/services/other/routes/new", json!({"paths": ["/m"]}))
            .expect(200)["paths"],
        json!(["/m"])
    );
    assert_eq!(node.admin.delete("/services/other/routes/new").status, 204);
    assert_eq!(node.admin.get("/routes/new").status, 404);
}

#[test]
fn parents_are_found_through_their_children() {
    let node = InMemoryNode::start();
    let service = node.service();
    node.admin
        .add("/services/svc/routes", json!({"name": "r", "paths": ["/"]}));
    node.admin
        .add("/routes", json!({"name": "alone", "paths": ["/a"]}));
    assert_eq!(
        node.admin.get("/routes/r/service").expect(200)["id"],
        service["id"]
    );
    assert_eq!(
        node.admin
            .patch("/routes/r/service", json!({"port": 82}))
            .expect(200)["port"],
        82
    );
    assert_eq!(
        node.admin
            .put(
                "/routes/r/service",
                json!({"name": "svc", "host": "new.test"})
            )
            .expect(200)["host"],
        "new.test"
    );
    for (method, body) in [("GET", Value::Null), ("PATCH", json!({"port": 1}))] {
        assert_eq!(
            node.admin
                .json(method, "/routes/alone/service", body.clone())
                .expect(404)["message"],
            "Not found"
        );
        assert_eq!(
            node.admin
                .json(method, "/routes/none/service", body)
                .expect(404)["message"],
            "Not found"
        );
    }
    let made = node
        .admin
        .put("/routes/alone/service", json!({"host": "made.test"}))
        .expect(200);
    assert_eq!(
        node.admin.get("/routes/alone").expect(200)["service"]["id"],
        made["id"]
    );
    assert_eq!(
        node.admin.delete("/routes/r/service").expect(405),
        message("Method not allowed")
    );
}

#[test]
fn duplicate_names_and_unknown_references_are_rejected() {
    let node = InMemoryNode::start();
    node.service();
    let twice = node
        .admin
        .post("/services", json!({"name": "svc", "host": "h"}))
        .expect(409);
    let wanted = json!({"code": 5, "name": "unique constraint violation", "message": "UNIQUE \
        violation detected on '{name=\"svc\"}'", "fields": {"name": "svc"}});
    assert_eq!(twice, wanted);
    let rejected = node
        .admin
        .post(
            "/routes",
            json!({"paths": ["/x"], "service": {"id": UNKNOWN}}),
        )
        .expect(400);
    assert_eq!(
        rejected["message"],
        format!(
            "the foreign key '{{id=\"{UNKNOWN}\"}}' does not reference an existing 'services' \
                entity."
        )
    );
    let rejected = node
        .admin
        .post(
            "/routes",
            json!({"methods": ["GET"], "service": {"name": "no"}}),
        )
        .expect(400);
    assert_eq!(rejected["code"], 13);
    let rejected = node
        .admin
        .post("/services", json!({"host": "h", "ttl": 5}))
        .expect(400);
    assert_eq!(rejected["fields"], json!({"ttl": "unknown field"}));
}

/// The targets in a list.
fn listed_targets(node: &InMemoryNode, path: &str) -> Vec<String> {
    let page = node.admin.get(path).expect(200);
    let rows = page["data"].as_array().expect("rows").iter();
    rows.map(|row| row["target"].as_str().expect("text").to_owned())
        .collect()
}

#[test]
fn targets_are_found_by_id_and_address() {
    let node = InMemoryNode::start();
    node.admin.add("/upstreams", json!({"name": "u"}));
    node.admin.add("/upstreams", json!({"name": "other"}));
    let first = node
        .admin
        .add("/upstreams/u/targets", json!({"target": "127.0.0.1"}));
    assert_eq!(first["target"], "127.0.0.1:8000");
    std::thread::sleep(std::time::Duration::from_millis(2));
    node.admin.add(
        "/upstreams/u/targets",
        json!({"target": "127.0.0.1:9101", "weight": 0}),
    );
    assert_eq!(
        listed_targets(&node, "/upstreams/u/targets"),
        ["127.0.0.1:9101", "127.0.0.1:8000"]
    );
    assert_eq!(listed_targets(&node, "/upstreams/u/targets/all").len(), 2);
    let first_page = node
        .admin
        .get("/upstreams/u/targets/all?size=1")
        .expect(200);
    let next = first_page["next"].as_str().expect("a link");
    assert!(next.starts_with("/upstreams/u/targets/all?"), "{next}");
    assert_eq!(listed_targets(&node, next).len(), 1);
    let page = node.admin.get("/upstreams/u/targets?size=1").expect(200);
    assert_eq!(
        (&page["offset"], &page["next"]),
        (&json!("1"), &json!("/upstreams/u/targets?offset=1&size=1"))
    );
    assert_eq!(
        listed_targets(&node, "/upstreams/u/targets?offset=1&size=1"),
        ["127.0.0.1:8000"]
    );
    assert_eq!(node.admin.get("/upstreams/u/targets?offset=x").status, 400);
    for named in [
        "127.0.0.1:8000",
        "127.0.0.1",
        first["id"].as_str().unwrap_or_default(),
    ] {
        assert_eq!(
            node.admin
                .get(&format!("/upstreams/u/targets/{named}"))
                .expect(200)["id"],
            first["id"]
        );
        assert_eq!(
            node.admin
                .get(&format!("/upstreams/other/targets/{named}"))
                .status,
            404
        );
    }
    assert_eq!(
        node.admin
            .patch("/upstreams/u/targets/127.0.0.1:8000", json!({"weight": 5}))
            .expect(200)["weight"],
        5
    );
    assert_eq!(
        node.admin
            .put("/upstreams/u/targets/127.0.0.1:8000", json!({"weight": 6}))
            .expect(200)["weight"],
        6
    );
    assert_eq!(
        node.admin
            .put("/upstreams/u/targets/nope:1", json!({"weight": 6}))
            .expect(404)["message"],
        "Not found"
    );
    let twice = node
        .admin
        .post("/upstreams/u/targets", json!({"target": "127.0.0.1:9101"}))
        .expect(409);
    assert_eq!(twice["fields"]["target"], "127.0.0.1:9101");
    assert_eq!(
        node.admin
            .delete("/upstreams/u/targets/127.0.0.1:8000")
            .status,
        204
    );
    assert_eq!(
        node.admin
            .delete("/upstreams/u/targets/127.0.0.1:8000")
            .status,
        404
    );
}

#[test]
fn the_health_of_targets_is_shown() {
    let node = InMemoryNode::start();
    node.admin.add("/upstreams", json!({"name": "u"}));
    node.admin
        .add("/upstreams/u/targets", json!({"target": "127.0.0.1:9101"}));
    node.admin.add(
        "/upstreams/u/targets",
        json!({"target": "127.0.0.1:9102", "weight": 0}),
    );
    let mut health = node.admin.get("/upstreams/u/health").expect(200);
    assert_eq!(health["node_id"], "00000000-0000-0000-0000-000000000001");
    let rows = health["data"].as_array_mut().expect("rows");
    rows.sort_by_key(|row| row["target"].to_string());
    assert_eq!(rows.len(), 2);
    assert_eq!(rows[0]["health"], "HEALTHY");
    let data = json!({
        "host": "127.0.0.1", "port": 9101, "dns": "A", "nodeWeight": 100,
        "weight": {"total": 100, "available": 100, "unavailable": 0},
        "addresses": [{"ip": "127.0.0.1", "port": 9101, "weight": 100, "health": "HEALTHY"}],
    });
    assert_eq!(rows[0]["data"], data);
    assert_eq!(rows[1]["health"], "HEALTHCHECKS_OFF");
    assert_eq!(node.admin.get("/upstreams/none/health").status, 404);
}

#[test]
fn the_health_of_an_upstream_is_shown() {
    let node = InMemoryNode::start();
    let upstream = node.admin.add("/upstreams", json!({"name": "u"}));
    let balancer = node
        .admin
        .get("/upstreams/u/health?balancer_health=1")
        .expect(200);
    assert_eq!(balancer["data"]["id"], upstream["id"]);
    assert_eq!(
        (
            &balancer["data"]["health"],
            &balancer["data"]["balancer_health"]
        ),
        (&json!("HEALTHY"), &json!("HEALTHY"))
    );
    assert_eq!(
        balancer["data"]["details"]["hosts"][0]["addresses"][0]["healthy"],
        true
    );
}

#[test]
fn the_next_page_of_targets_has_the_same_tags() {
    let node = InMemoryNode::start();
    node.admin.add("/upstreams", json!({"name": "u"}));
    for target in ["127.0.0.1:1", "127.0.0.1:2"] {
        let target = json!({"target": target, "tags": ["a"]});
        node.admin.add("/upstreams/u/targets", target);
    }
    for path in ["/upstreams/u/targets", "/upstreams/u/health"] {
        let page = node.admin.get(&format!("{path}?tags=a&size=1")).expect(200);
        assert_eq!(page["next"], format!("{path}?offset=1&tags=a&size=1"));
    }
}

#[test]
fn the_health_of_targets_can_be_set() {
    let node = InMemoryNode::start();
    node.admin.add("/upstreams", json!({"name": "u"}));
    node.admin
        .add("/upstreams/u/targets", json!({"target": "127.0.0.1:9101"}));
    for (path, status) in [
        ("/upstreams/u/targets/127.0.0.1:9101/healthy", 204),
        ("/upstreams/u/targets/127.0.0.1:9101/127.0.0.1/healthy", 204),
        ("/upstreams/u/targets/127.0.0.1:9101/9.9.9.9/unhealthy", 404),
        ("/upstreams/u/targets/none:1/healthy", 404),
    ] {
        assert_eq!(node.admin.put(path, Value::Null).status, status, "{path}");
    }
    let path = "/upstreams/u/targets/127.0.0.1:9101/unhealthy";
    assert_eq!(
        node.admin.put(path, Value::Null).expect(400),
        message("no healthchecker found for u")
    );
    assert_eq!(node.admin.post(path, json!({})).status, 405);
}

#[test]
fn credentials_can_have_a_ttl() {
    let node = InMemoryNode::start();
    node.admin.add("/consumers", json!({"username": "bob"}));
    let made = node
        .admin
        .form("POST", "/consumers/bob/key-auth", "key=abc&ttl=100")
        .expect(201);
    assert_eq!(made["ttl"], 99);
    assert!(
        node.admin.get("/key-auths/abc").expect(200)["ttl"]
            .as_u64()
            .is_some_and(|ttl| (90..100).contains(&ttl))
    );
    assert!(
        node.admin.get("/key-auths").expect(200)["data"][0]["ttl"]
            .as_u64()
            .is_some()
    );
    assert_eq!(
        node.admin
            .form("POST", "/consumers/bob/key-auth", "key=x&ttl=soon")
            .expect(400)["fields"],
        json!({"ttl": "expected a number"})
    );
    let endless = node
        .admin
        .put("/consumers/bob/key-auth/other", json!({}))
        .expect(200);
    assert_eq!(
        (&endless["key"], &endless["ttl"]),
        (&json!("other"), &Value::Null)
    );
    assert_eq!(
        node.admin.get("/key-auths/other/consumer").expect(200)["username"],
        "bob"
    );
}

#[test]
fn acls_are_found_by_group_below_their_consumer() {
    let node = InMemoryNode::start();
    node.admin.add("/consumers", json!({"username": "bob"}));
    let gold = node
        .admin
        .add("/consumers/bob/acls", json!({"group": "gold"}));
    assert_eq!(node.admin.get("/consumers/bob/acls/gold").expect(200), gold);
    assert_eq!(
        node.admin
            .put("/consumers/bob/acls/silver", json!({}))
            .expect(200)["group"],
        "silver"
    );
    assert_eq!(
        node.admin
            .patch("/consumers/bob/acls/silver", json!({"tags": ["a"]}))
            .expect(200)["tags"],
        json!(["a"])
    );
    assert_eq!(node.admin.delete("/consumers/bob/acls/gold").status, 204);
    assert_eq!(node.admin.get("/consumers/bob/acls/gold").status, 404);
    assert_eq!(node.admin.get("/acls/silver").expect(400)["code"], 1);
}

#[test]
fn entities_with_additional_fields_have_a_version_but_are_not_cached() {
    let node = InMemoryNode::start();
    for (path, query) in [
        ("/consumer_groups/a", "list_consumers"),
        ("/consumers/a", "details"),
        ("/consumers/b", "usage"),
        ("/upstreams/a", "health"),
    ] {
        let written = node.admin.put(path, json!({"tags": ["a"]}));
        let tag = written.header("ETag").expect("a version");
        let path = format!("{path}?{query}=1");
        let read = node.admin.send("GET", &path, &[("If-None-Match", tag)], "");
        assert_eq!(read.status, 200, "{path}");
        assert_eq!(read.header("ETag"), Some(tag), "{path}");
    }
}
