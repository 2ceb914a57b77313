//! `config sync` with `select_tags`, beside the entities of others.

use serde_json::json;
use support::{Folder, Node};

#[test]
fn a_file_with_tags_deletes_its_entities_below_those_of_others() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    node.admin.add("/upstreams", json!({"name": "pool"}));
    node.admin.add("/consumer_groups", json!({"name": "gold"}));
    let sync = |entities: &str| {
        let text = format!("_format_version: '3.0'\n_info: {{select_tags: [a]}}\n{entities}");
        let file = folder.write("a.yml", text);
        let done = node.run(&["config", "sync", &file]);
        assert!(done.success, "{}", done.stderr);
    };

    for (with, without, list) in [
        (
            "targets: [{target: 10.0.0.1, upstream: pool}]",
            "",
            "/upstreams/pool/targets",
        ),
        (
            "consumers: [{username: anna, groups: [{name: gold}]}]",
            "consumers: [{username: anna}]",
            "/consumer_groups/gold/consumers",
        ),
    ] {
        sync(with);
        assert!(node.admin.get(list).expect(200)["data"][0].is_object());
        sync(without);
        assert_eq!(node.admin.get(list).expect(200)["data"], json!([]));
    }
}

#[test]
fn a_file_with_tags_is_checked_against_the_entities_of_others() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let other = json!({"name": "other", "host": "shared.test"});
    node.admin.add("/services", other);
    let route = json!({"name": "guarded", "paths": ["/api"]});
    node.admin.add("/services/other/routes", route);
    (node.admin).add("/routes/guarded/plugins", json!({"name": "key-auth"}));
    let sync = |routes: &str| {
        let text = format!(
            "_format_version: '3.0'\n_info: {{select_tags: [a]}}\n\
             services: [{{name: own, host: shared.test, routes: [{routes}]}}]"
        );
        let file = folder.write("a.yml", text);
        let done = node.run(&["config", "sync", &file]);
        (done.success, done.stdout + &done.stderr)
    };

    let (succeeded, text) = sync("{name: open, paths: [/api/orders]}");
    let warning = "requests of guarded will go to the route open";
    assert!(succeeded && text.contains(warning), "{text}");

    // The deletion of the route would take this plugin along.
    (node.admin).add("/routes/open/plugins", json!({"name": "cors"}));
    let (succeeded, text) = sync("");
    assert!(!succeeded && text.contains("cors"), "{text}");
    assert_eq!(node.admin.get("/routes/open").status, 200);
}
