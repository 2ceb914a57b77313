//! New entities of a file don't inherit anything from others through their IDs.

use serde_json::{Value, json};

use crate::support::{Folder, Node};

fn sync(node: &Node, mut file: Value) {
    file["_format_version"] = "3.0".into();
    let folder = Folder::create();
    let done = node.run(&[
        "config",
        "sync",
        &folder.write("kong.json", file.to_string()),
    ]);
    assert!(done.success, "{done:?}");
}

#[test]
fn a_replaced_oauth2_client_loses_its_tokens() {
    let node = Node::start(&[]);
    let file = |client_id| {
        json!({"consumers": [{"username": "anna",
            "oauth2_credentials": [{"name": "app", "client_id": client_id}]}]})
    };
    sync(&node, file("leaked"));
    let client = node.admin.get("/oauth2/leaked").expect(200);
    let token = json!({"credential": {"id": client["id"]}, "expires_in": 0});
    node.admin.add("/oauth2_tokens", token);
    sync(&node, file("new"));
    assert_eq!(
        node.admin.get("/oauth2_tokens").expect(200)["data"],
        json!([])
    );
}

#[test]
fn the_old_name_of_a_renamed_service_is_free() {
    let node = Node::start(&[]);
    let file = json!({"_info": {"select_tags": ["a"]}, "services": [{"name": "pay", "host": "h"}]});
    sync(&node, file.clone());
    let renamed = json!({"name": "pay-old", "tags": ["b"]});
    node.admin.patch("/services/pay", renamed).expect(200);
    sync(&node, file);
    for path in ["/services/pay", "/services/pay-old"] {
        node.admin.get(path).expect(200);
    }
}

#[test]
fn a_consumer_that_is_created_again_has_another_id() {
    let node = Node::start(&[]);
    let [first, _, second] = ["bob", "anna", "bob"].map(|name| {
        sync(&node, json!({"consumers": [{"username": name}]}));
        node.admin.get(&format!("/consumers/{name}")).expect(200)["id"].clone()
    });
    assert_ne!(first, second);
}
