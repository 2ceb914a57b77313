//! Permissions for single entities.

use serde_json::json;

use super::access::add_user;
use crate::support::InMemoryNode;

#[test]
fn ids_in_upper_case_are_the_same_ids() {
    const ID: &str = "FF5A4B97-CB6B-4D34-8291-A73AF928955E";
    let node = InMemoryNode::start();
    let root = add_user(&node, None, "root", "super-admin");
    let add = |path: &str, body| root.send("POST", path, body).expect(201);
    let service = add("/services", json!({"id": ID, "name": "pay", "host": "a"}));
    assert_eq!(service["id"], ID.to_lowercase());
    let route = add("/routes", json!({"service": {"id": ID}, "paths": ["/"]}));
    assert_eq!(route["service"]["id"], service["id"]);
    let endpoint = json!({"endpoint": format!("/services/{ID}")});
    let entity = json!({"entity_id": ID, "entity_type": "services"});
    for (kind, mut rule) in [("endpoints", endpoint), ("entities", entity)] {
        add("/rbac/roles", json!({"name": kind}));
        let all = json!({"entity_id": "*", "entity_type": "wildcard", "actions": "*"});
        add(&format!("/rbac/roles/{kind}/entities"), all);
        (rule["actions"], rule["negative"]) = ("update".into(), true.into());
        add(&format!("/rbac/roles/{kind}/{kind}"), rule);
        let user = add_user(&node, Some(&root), kind, &format!("admin,{kind}"));
        let changed = user.send("PATCH", "/services/pay", json!({"host": "b"}));
        assert_eq!(changed.status, 403, "{kind}");
    }
}

#[test]
fn errors_do_not_quote_hidden_entities() {
    let node = InMemoryNode::start();
    let root = add_user(&node, None, "root", "super-admin");
    let add = |path: &str, body| root.send("POST", path, body).expect(201);
    let config = json!({"allow": ["staff"]});
    add(
        "/plugins",
        json!({"name": "acl", "instance_name": "hidden", "config": config}),
    );
    let own = add("/services", json!({"host": "a"}));
    add("/rbac/roles", json!({"name": "team"}));
    let rule = json!({"entity_id": own["id"], "entity_type": "services", "actions": "*"});
    add("/rbac/roles/team/entities", rule);
    let user = add_user(&node, Some(&root), "ann", "admin,team");
    let response = user.send(
        "PATCH",
        "/plugins/hidden",
        json!({"name": "ip-restriction"}),
    );
    assert_eq!(
        response.expect(403)["message"],
        "your role doesn't include this entity"
    );
}
