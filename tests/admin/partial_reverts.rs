//! Reverts of one entity of a change.

use serde_json::{Value, json};

use crate::support::Node;

fn id(row: &Value) -> &str {
    row["id"].as_str().expect("an ID")
}

#[test]
fn one_entity_is_reverted_with_its_plugins_and_the_rest_later() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    let service = admin.add("/services", json!({"name": "s", "host": "old.test"}));
    let route = admin.add("/services/s/routes", json!({"name": "r", "paths": ["/"]}));
    let plugin = admin.add("/routes/r/plugins", json!({"name": "key-auth"}));
    admin.add("/consumers", json!({"username": "anna"}));
    let batch = json!({"requests": [
        {"method": "PATCH", "path": "/services/s", "body": {"host": "new.test"}},
        {"method": "DELETE", "path": "/routes/r"},
        {"method": "DELETE", "path": "/consumers/anna"},
    ]});
    admin.post("/batch", batch).expect(200);
    let last = || admin.get("/changes?size=1").expect(200)["data"][0].clone();
    let change = last();
    let path = format!("/changes/{}/revert", id(&change));
    let revert = |only: &str| admin.post(&format!("{path}?only={only}"), json!({}));
    revert("").expect(400);
    revert(id(&change)).expect(404);

    revert(id(&service)).expect(200);
    assert_eq!(last()["reverts_only"], service["id"]);
    assert_eq!(admin.get("/services/s").expect(200)["host"], "old.test");
    admin.get("/routes/r").expect(404);

    assert!(
        node.run(&["revert", id(&change), "--only", id(&route)])
            .success
    );
    admin.get(&format!("/plugins/{}", id(&plugin))).expect(200);
    admin.get("/consumers/anna").expect(404);

    admin.post(&path, json!({})).expect(200);
    admin.get("/consumers/anna").expect(200);
    assert!(last()["reverts_only"].is_null());
}

#[test]
fn a_dry_run_names_a_route_that_comes_back_without_the_acl_of_its_service() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "s", "host": "bill.test"}));
    let route = admin.add("/services/s/routes", json!({"name": "r", "paths": ["/"]}));
    let acl = json!({"name": "acl", "instance_name": "fin", "config": {"allow": ["finance"]}});
    admin.add("/services/s/plugins", acl);
    let requests =
        ["/routes/r", "/plugins/fin"].map(|path| json!({"method": "DELETE", "path": path}));
    admin
        .post("/batch", json!({"requests": requests}))
        .expect(200);
    let change = admin.get("/changes?size=1").expect(200)["data"][0].clone();
    let warning = |query: &str| {
        let path = format!("/changes/{}/revert?dry_run=1{query}", id(&change));
        admin.post(&path, json!({})).expect(200)["restored_unrestricted"].clone()
    };
    assert_eq!(warning(""), Value::Null);
    let only = format!("&only={}", id(&route));
    assert_eq!(warning(&only), json!(["r without acl"]));
}
