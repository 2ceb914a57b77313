//! The history of changes, and requests that depend on versions or are only tried.

use std::net::Shutdown;

use serde_json::{Value, json};
use support::{JSON, Node, Output, moment, wait_for};

pub fn id(row: &Value) -> &str {
    row["id"].as_str().expect("an ID")
}

/// The changes that a node remembers, newest first.
pub fn changes(node: &Node, query: &str) -> Vec<Value> {
    let page = node.admin.get(&format!("/changes{query}")).expect(200);
    page["data"].as_array().expect("a list").clone()
}

/// A gateway with a consumer `anna`, who has a key.
fn node_with_consumer() -> (Node, Value) {
    let node = Node::start(&[]);
    let anna = node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin
        .add("/consumers/anna/key-auth", json!({"key": "s3cret-key"}));
    (node, anna)
}

#[test]
fn a_change_has_its_author_and_its_rows_without_secrets() {
    let (node, anna) = node_with_consumer();
    let renamed = json!({"username": "anne"});
    node.admin.patch("/consumers/anna", renamed).expect(200);
    let all = changes(&node, "");
    assert_eq!(all.len(), 3, "{all:?}");
    assert_eq!(all[0]["source"], "admin_api");
    assert_eq!(all[0]["client"], "127.0.0.1");
    assert_eq!(all[0]["group"], all[2]["group"], "made in quick succession");
    assert_eq!(
        all[0]["entities"]["consumers"],
        json!({"created": 0, "updated": 1, "deleted": 0})
    );
    let one = node
        .admin
        .get(&format!("/changes/{}", id(&all[0])))
        .expect(200);
    let row = &one["rows"][0];
    assert_eq!(
        (&row["before"]["username"], &row["after"]["username"]),
        (&json!("anna"), &json!("anne"))
    );
    let key = node.admin.get(&format!("/changes/{}", id(&all[1])));
    assert!(!key.text().contains("s3cret-key"), "{}", key.text());
    assert_eq!(key.expect(200)["rows"][0]["after"]["key"], "******");
    // filters and pages
    assert_eq!(changes(&node, "?entity=key-auths").len(), 1);
    assert_eq!(changes(&node, &format!("?id={}", id(&anna))).len(), 2);
    assert_eq!(changes(&node, "?source=import").len(), 0);
    assert_eq!(changes(&node, "?before=1h").len(), 0);
    let first = node.admin.get("/changes?size=2").expect(200);
    let next = first["next"].as_str().expect("another page");
    let last = node.admin.get(next).expect(200);
    assert_eq!((&last["data"][0], &last["next"]), (&all[2], &Value::Null));
    for wrong in ["?entity=x", "?id=x", "?after=x", "?offset=x", "?size=0"] {
        node.admin.get(&format!("/changes{wrong}")).expect(400);
    }
    node.admin.get("/changes/none").expect(400);
    node.admin.get("/changes/00000000").expect(404);
}

#[test]
fn reverting_a_deletion_restores_everything_that_it_took_along() {
    let (node, anna) = node_with_consumer();
    let key = node.admin.get("/consumers/anna/key-auth").expect(200)["data"][0].clone();
    node.admin.delete("/consumers/anna").expect(204);
    let last = &changes(&node, "?size=1")[0];
    let path = format!("/changes/{}/revert", id(last));
    let reverted = node.admin.json("POST", &path, Value::Null).expect(200);
    assert_eq!(reverted["rows"].as_array().map(Vec::len), Some(2));
    let restored = node.admin.get("/consumers/anna/key-auth").expect(200);
    assert_eq!(id(&restored["data"][0]), id(&key));
    assert_eq!(restored["data"][0]["key"], "s3cret-key");
    let consumer = node.admin.get("/consumers/anna").expect(200);
    assert_eq!(consumer["id"], anna["id"]);
    let last = &changes(&node, "?size=1")[0];
    assert_eq!(
        (&last["id"], &last["reverts"]),
        (&reverted["id"], &reverted["reverts"])
    );
    let again = node.admin.json("POST", &path, Value::Null).expect(200);
    assert_eq!(again["rows"], json!([]));
    assert_eq!(changes(&node, "?size=1")[0]["id"], reverted["id"]);
}

#[test]
fn later_changes_are_named_and_only_overwritten_by_force() {
    let (node, anna) = node_with_consumer();
    for name in ["b", "c"] {
        let path = format!("/consumers/{}", id(&anna));
        node.admin
            .patch(&path, json!({"username": name}))
            .expect(200);
    }
    let all = changes(&node, "");
    let path = format!("/changes/{}/revert", id(&all[1]));
    let conflict = node.admin.json("POST", &path, Value::Null).expect(409);
    assert_eq!(conflict["entities"][0]["id"], anna["id"]);
    assert_eq!(conflict["changes"][0]["id"], all[0]["id"]);
    let forced = format!("{path}?force=1");
    node.admin.json("POST", &forced, Value::Null).expect(200);
    node.admin.get("/consumers/anna").expect(200);
}

#[test]
fn a_folded_page_continues_below_a_large_group() {
    let node = Node::start(&[]);
    for (command, size) in [(1, 1), (2, 1), (3, 25)] {
        let id = format!("00000000-0000-4000-8000-00000000000{command}");
        for at in 0..size {
            let headers = [JSON[0], ("X-Troop-Command", id.as_str())];
            let body = json!({"username": format!("user-{command}-{at}")}).to_string();
            let created = node.admin.send("POST", "/consumers", &headers, body);
            created.expect(201);
        }
    }
    let page = node.admin.get("/changes?fold=1&size=2").expect(200);
    assert_eq!(page["data"].as_array().map(Vec::len), Some(21));
    assert_eq!(page["data"][19]["folded"], 5);
    assert_eq!(page["data"][19]["entities"]["consumers"]["created"], 6);
    let next = page["next"].as_str().expect("a link");
    let rest = node.admin.get(next).expect(200);
    assert_eq!(rest["data"][0]["first"][0]["name"], "user-1-0");
    let page = node.admin.get("/changes?fold=all&size=2").expect(200);
    assert_eq!(page["data"][0]["summary"], "25 consumers created");
    assert_eq!(page["data"][1]["first"][0]["name"], "user-2-0");
}

#[test]
fn a_group_of_changes_is_reverted_at_once() {
    let (node, _) = node_with_consumer();
    let group = changes(&node, "?size=1")[0]["group"].clone();
    let path = format!("/changes/{}/revert", group.as_str().expect("an ID"));
    let reverted = node.admin.json("POST", &path, Value::Null).expect(200);
    assert_eq!(reverted["rows"].as_array().map(Vec::len), Some(2));
    assert_eq!(node.admin.get("/consumers").expect(200)["data"], json!([]));
}

#[test]
fn the_configuration_of_an_earlier_time_can_be_imported() {
    let (node, _) = node_with_consumer();
    let then = moment();
    node.admin.delete("/consumers/anna").expect(204);
    node.admin.add("/consumers", json!({"username": "later"}));
    // it is in the history of the store, not of the process
    let node = node.restart();
    let config = node.admin.get(&format!("/config?at={then}"));
    assert_eq!(config.status, 200, "{}", config.text());
    let (directory, text) = (tempfile::tempdir().expect("a directory"), config.text());
    assert!(text.contains("anna") && !text.contains("later"), "{text}");
    let file = directory.path().join("then.yml");
    std::fs::write(&file, &text).expect("written");
    let other = Node::start(&[
        ("database", "off"),
        ("declarative_config", file.to_str().expect("a path")),
    ]);
    let keys = other.admin.get("/key-auths").expect(200);
    assert_eq!(keys["data"][0]["key"], "s3cret-key");
    let hidden = node.admin.get(&format!("/config?at={then}&hide_secrets=1"));
    let text = hidden.text();
    assert!(text.contains("anna") && !text.contains("s3cret"), "{text}");
    node.admin.get("/config?at=400d").expect(404);
    node.admin.get("/config?at=9999999999").expect(400);
    node.admin.get("/config").expect(400);
}

#[test]
fn a_node_without_a_database_remembers_its_configurations() {
    let node = Node::start(&[("database", "off")]);
    let times = ["first", "second"].map(|name| {
        let document = json!({"_format_version": "3.0", "consumers": [{"username": name}]});
        node.admin.post("/config", document).expect(201);
        moment()
    });
    let (all, then) = (changes(&node, ""), &times[0]);
    let first = node.admin.get(&format!("/config?at={then}"));
    assert!(first.text().contains("first"), "{}", first.text());
    let path = format!("/changes/{}/revert", id(&all[0]));
    let rejected = node.admin.json("POST", &path, Value::Null);
    assert!(
        rejected.text().contains("POST /config"),
        "{}",
        rejected.text()
    );
    let header = ("Content-Type", "application/yaml");
    let restored = node.admin.send("POST", "/config", &[header], first.text());
    assert_eq!(restored.status, 201, "{}", restored.text());
    let consumers = node.admin.get("/consumers").expect(200);
    assert_eq!(consumers["data"][0]["username"], "first");
}

#[test]
fn a_whole_configuration_only_replaces_the_expected_version() {
    let node = Node::start(&[("database", "off")]);
    let headers = [JSON[0], ("If-Match", "\"1\"")];
    let document = json!({"_format_version": "3.0", "consumers": [{"username": "anna"}]});
    let sent = (node.admin).send("POST", "/config", &headers, document.to_string());
    sent.expect(412);
    node.admin.get("/consumers/anna").expect(404);

    let version = || {
        let read = node.admin.get("/config");
        read.header("ETag").expect("a version").to_owned()
    };
    let deploy = |key: &str, tag: &str| {
        let document = json!({"_format_version": "3.0", "consumers": [{"username": "anna",
            "keyauth_credentials": [{"id": "3b9f6c1e-5a52-4f0b-9d67-0c2f4e8a7b11", "key": key}]}]});
        let headers = [JSON[0], ("If-Match", tag)];
        let sent = (node.admin).send("POST", "/config", &headers, document.to_string());
        sent.status
    };
    assert_eq!(deploy("first", &version()), 201);
    let tag = version();
    let tried = node
        .admin
        .post("/consumers?dry_run=1", json!({"username": "bob"}));
    assert_eq!(tried.expect(200)["config_etag"], tag);
    assert_eq!(deploy("second", &tag), 201);
    assert_eq!(deploy("third", &tag), 412);

    // the version is checked before the document
    let invalid = json!({"_format_version": "3.0", "consumers": [{"unknown": true}]});
    for (tag, status) in [(tag, 412), (version(), 400)] {
        let headers = [JSON[0], ("If-Match", tag.as_str())];
        let sent = (node.admin).send("POST", "/config", &headers, invalid.to_string());
        assert_eq!(sent.status, status, "{}", sent.text());
    }
}

pub fn run(node: &Node, arguments: &[&str]) -> Output {
    let done = node.run(arguments);
    assert!(done.success, "{arguments:?}: {}", done.stderr);
    done
}

#[test]
fn commands_list_show_and_revert_changes() {
    let (node, _) = node_with_consumer();
    let list = run(&node, &["changes"]).stdout;
    assert!(
        list.contains("2 changes: 1 consumer and 1 API key created"),
        "{list}"
    );
    let group = list.split(' ').next().expect("an ID");
    let shown = run(&node, &["changes", "show", group]).stdout;
    assert!(shown.contains("+ consumer anna created"), "{shown}");
    let tried = run(&node, &["undo", "--dry-run"]).stdout;
    assert!(tried.contains(&format!("revert {group}")), "{tried}");
    assert_ne!(node.admin.get("/key-auths").expect(200)["data"], json!([]));
    run(&node, &["undo"]);
    assert_eq!(node.admin.get("/key-auths").expect(200)["data"], json!([]));
    node.admin.get("/consumers/anna").expect(200);
    run(&node, &["revert", group]);
    node.admin.get("/consumers/anna").expect(404);
    // the next one restores it, and the one after that deletes it again
    run(&node, &["undo", "--force"]);
    node.admin.get("/consumers/anna").expect(200);
    run(&node, &["undo"]);
    node.admin.get("/consumers/anna").expect(404);
    let undone = run(&node, &["changes", "-n", "1"]).stdout;
    let revert = undone.split(' ').next().expect("an ID");
    run(&node, &["revert", revert, "--force"]);
    let listed = run(&node, &["changes", "-n", "1"]).stdout;
    assert!(
        listed.contains(&format!("(revert of {revert})")),
        "{listed}"
    );
    node.admin.get("/consumers/anna").expect(200);
    let unknown = node.run(&["revert", "00000000"]);
    assert!(
        !unknown.success && unknown.stderr.contains("no change with this ID"),
        "{unknown:?}"
    );
    let none = run(&node, &["changes", "--entity", "services"]);
    assert_eq!(none.stderr, "no changes match\n");
}

#[test]
fn undo_reverts_only_the_last_command() {
    let node = Node::start(&[]);
    let none = run(&node, &["changes"]);
    assert_eq!(none.stderr, "there are no changes yet\n");
    let file = node.prefix().join("kong.yml");
    let text = "_format_version: '3.0'\nservices: [{name: s, url: 'http://s.test'}]\n";
    std::fs::write(&file, text).expect("written");
    run(&node, &["config", "sync", file.to_str().expect("a path")]);
    let created = run(&node, &["admin", "create", "root", "--role", "super-admin"]);
    let headers = [("Kong-Admin-Token", created.stdout.trim())];
    let created = run(&node, &["admin", "create", "ola", "--role", "operator"]);
    // the newest changes are hidden from operators
    let address = format!("http://{}", node.admin);
    let access = ["--address", &address, "--token", created.stdout.trim()];
    let refused = node.run(&[&["undo", "--dry-run"], &access[..]].concat());
    let named = refused.stderr.contains("service s created");
    assert!(
        named && refused.stderr.contains("isn't yours"),
        "{refused:?}"
    );
    let undone = run(&node, &["undo"]);
    assert!(!undone.stderr.contains("warning"), "{}", undone.stderr);
    node.admin.get("/services/s").expect(401);
    node.admin
        .send("GET", "/services/s", &headers, "")
        .expect(200);
    let root = run(&node, &["changes", "-n", "3"]).stdout;
    let root = root.lines().last().and_then(|line| line.split(' ').next());
    let undone = run(&node, &["revert", root.expect("an ID"), "--force"]);
    assert!(
        undone.stderr.contains("no user of the Admin API is left"),
        "{}",
        undone.stderr
    );
    node.admin.get("/services/s").expect(401);
}

#[test]
fn a_change_between_those_of_a_group_is_named_and_kept() {
    let node = Node::start(&[]);
    let [first, second] = ["1", "2"].map(|digit| digit.repeat(32));
    for (command, method, path, body) in [
        (&first, "POST", "/consumers", r#"{"username": "anna"}"#),
        (&second, "PATCH", "/consumers/anna", r#"{"custom_id": "1"}"#),
        (&first, "PATCH", "/consumers/anna", r#"{"tags": ["a"]}"#),
    ] {
        let headers = [JSON[0], ("X-Troop-Command", command.as_str())];
        let done = node.admin.send(method, path, &headers, body);
        assert!(done.status < 300, "{}", done.text());
    }
    let all = changes(&node, "");
    assert_eq!(all[0]["group"], all[2]["group"]);
    let group = all[0]["group"].as_str().expect("an ID");
    let path = format!("/changes/{group}/revert");
    let conflict = node.admin.json("POST", &path, Value::Null).expect(409);
    assert_eq!(conflict["changes"].as_array().map(Vec::len), Some(1));
    assert_eq!(conflict["changes"][0]["id"], all[1]["id"]);
}

#[test]
fn an_update_of_an_outdated_version_is_rejected() {
    let (node, _) = node_with_consumer();
    let read = node.admin.get("/consumers/anna");
    let tag = read.header("ETag").expect("a version").to_owned();
    let is_same = [("If-None-Match", tag.as_str())];
    let cached = node.admin.send("GET", "/consumers/anna", &is_same, "");
    assert_eq!(cached.status, 304);
    let matching = [JSON[0], ("If-Match", tag.as_str())];
    let update = r#"{"custom_id": "1"}"#;
    let first = node
        .admin
        .send("PATCH", "/consumers/anna", &matching, update);
    assert_eq!(first.status, 200, "{}", first.text());
    let late = node
        .admin
        .send("PATCH", "/consumers/anna", &matching, update);
    assert_eq!(late.status, 412, "{}", late.text());
    let newest = first.header("ETag").expect("the new version");
    assert!(
        late.text().contains(newest.trim_matches('"')),
        "{}",
        late.text()
    );
    let new = [JSON[0], ("If-None-Match", "*")];
    for (path, status) in [("/consumers/anna", 412), ("/consumers/ben", 200)] {
        let put = node.admin.send("PUT", path, &new, "{}");
        assert_eq!(put.status, status, "{path}: {}", put.text());
    }
    let list = node.admin.get("/consumers");
    let list = [("If-None-Match", list.header("ETag").expect("a version"))];
    assert_eq!(node.admin.send("GET", "/consumers", &list, "").status, 304);
}

#[test]
fn dry_run_in_a_body_is_rejected() {
    let (node, _) = node_with_consumer();
    let admin = &node.admin;
    let revert = format!("/changes/{}/revert", id(&changes(&node, "")[0]));
    let delete = json!({"method": "DELETE", "path": "/consumers/anna"});
    let mut tried = delete.clone();
    tried["body"] = json!({"dry_run": true});
    for response in [
        admin.post("/batch", json!({"dry_run": true, "requests": [delete]})),
        admin.post("/batch", json!({"requests": [tried]})),
        admin.form("POST", &revert, "dry_run=1"),
        admin.form("POST", &revert, r#"{"dry_run":true}"#),
        admin.form("DELETE", "/consumers/anna", "dry-run=1"),
        admin.form("POST", "/config", "config=a&dry_run=1"),
    ] {
        let text = response.expect(400).to_string();
        assert!(text.contains("use ?dry_run=1"), "{text}");
    }
    let unknown = json!({"preview": true, "requests": [delete]});
    admin.post("/batch", unknown).expect(400);
    assert_eq!(changes(&node, "").len(), 2);
}

#[test]
fn a_misspelled_collection_gets_a_suggestion() {
    let node = Node::start(&[]);
    let said = node.run(&["changes", "--entity", "route"]).stderr;
    assert!(said.contains("did you mean 'routes'?"), "{said}");
}

#[test]
fn a_summary_names_the_services_of_a_moved_route() {
    let node = Node::start(&[]);
    let [_, new] = ["old", "new"].map(|name| {
        let service = json!({"name": name, "host": "a.test"});
        node.admin.add("/services", service)
    });
    let route = json!({"name": "r", "paths": ["/"]});
    node.admin.add("/services/old/routes", route);
    let moved = json!({"service": {"id": id(&new)}});
    node.admin.patch("/routes/r", moved).expect(200);
    assert_eq!(changes(&node, "")[0]["summary"], "r service old → new");
}

#[test]
fn a_dry_run_shows_what_would_change() {
    let (node, anna) = node_with_consumer();
    let tried = node.admin.delete("/consumers/anna?dry_run=1").expect(200);
    let rows = tried["rows"].as_array().expect("a list");
    let mut deleted: Vec<&str> = rows
        .iter()
        .map(|row| row["entity"].as_str().expect("a name"))
        .collect();
    deleted.sort_unstable();
    assert_eq!(deleted, ["consumers", "keyauth_credentials"]);
    assert!(!tried.to_string().contains("s3cret-key"), "{tried}");
    assert_eq!(node.admin.get("/consumers/anna").expect(200), anna);
    let taken = json!({"username": "anna"});
    node.admin.post("/consumers?dry_run=1", taken).expect(409);
    // requests that do something else than change the configuration
    let other = json!({"status": "draining"});
    node.admin
        .post("/status/ready?dry_run=1", other)
        .expect(400);
    // typos must not make the change
    for typo in ["dryrun=1", "dry_run", "dry_run=2"] {
        let path = format!("/consumers/anna?{typo}");
        node.admin.delete(&path).expect(400);
    }
    assert_eq!(changes(&node, "").len(), 2);
}

#[test]
fn a_batch_takes_effect_completely_or_not_at_all() {
    let node = Node::start(&[]);
    let mut requests = json!([
        {"method": "POST", "path": "/services", "body": {"name": "s", "url": "http://s.test"}},
        {"method": "POST", "path": "/services/s/routes", "body": {"name": "r", "paths": ["/r"]}},
        {"method": "PUT", "path": "/plugins/4e13f54a-bbf1-47a8-8777-255fed7116f2",
            "body": {"name": "cors", "route": {"name": "r"}}},
        {"method": "DELETE", "path": "/services/nobody"},
    ]);
    let done = node
        .admin
        .post("/batch", json!({"requests": requests}))
        .expect(200);
    let statuses: Vec<&Value> = (done["results"].as_array().expect("a list").iter())
        .map(|result| &result["status"])
        .collect();
    assert_eq!(statuses, [201, 201, 200, 204]);
    let route = node.admin.get("/routes/r").expect(200);
    assert_eq!(route, done["results"][1]["body"]);
    assert_eq!(changes(&node, "").len(), 1, "it is one change");
    // the name is taken
    requests[0]["body"]["name"] = "another".into();
    let body = json!({"requests": requests, "results": false});
    let failed = node.admin.post("/batch", body).expect(409);
    assert_eq!(failed["rejected"], 1);
    assert_eq!(failed["results"].as_array().map(Vec::len), Some(1));
    node.admin.get("/services/another").expect(404);
    for (request, status) in [
        (
            json!({"method": "POST", "path": "/status/ready", "body": {}}),
            404,
        ),
        (json!({"method": "POST", "path": "/batch", "body": {}}), 404),
        (
            json!({"method": "POST", "path": "/services", "headers": {}}),
            400,
        ),
        (
            json!({"method": "DELETE", "path": "/services/s?dry_run=1"}),
            400,
        ),
    ] {
        let body = json!({"requests": [request]});
        node.admin.post("/batch", body).expect(status);
    }
}

#[test]
fn the_size_of_a_batchs_responses_is_limited() {
    let node = Node::start(&[]);
    let config = json!({"status_code": 403, "body": "a".repeat(1 << 20)});
    let plugin = node.add_plugin("request-termination", config);
    let path = format!("/plugins/{}", id(&plugin));
    let read = json!({"method": "GET", "path": path});
    let small = json!({"requests": vec![read.clone(); 2]});
    let done = node.admin.post("/batch", small).expect(200);
    assert_eq!(done["results"][1]["body"], plugin);
    let large = json!({"requests": vec![read; 40]});
    node.admin.post("/batch", large).expect(413);
}

#[test]
fn a_batch_stops_when_its_client_has_gone() {
    let node = Node::start(&[]);
    let create = |number| {
        json!({"method": "POST", "path": "/consumers",
        "body": {"username": format!("c{number}")}})
    };
    let requests: Vec<Value> = (0..1_000).map(create).collect();
    let body = json!({"requests": requests}).to_string();
    let request = node.admin.request("POST", "/batch", JSON, body.as_bytes());
    let mut connection = node.admin.connect();
    connection.send(request);
    let closed = connection.stream().shutdown(Shutdown::Write);
    closed.expect("an open connection");
    assert_eq!(connection.response().status, 499);
    assert_eq!(node.admin.get("/consumers").expect(200)["data"], json!([]));
}

#[test]
fn only_one_of_several_concurrent_updates_of_a_version_is_accepted() {
    let (node, _) = node_with_consumer();
    let tag = node.admin.get("/consumers/anna");
    let headers = [
        JSON[0],
        ("If-Match", tag.header("ETag").expect("a version")),
    ];
    let statuses = std::thread::scope(|scope| {
        let updates = [1, 2, 3, 4, 5, 6].map(|number| {
            let (admin, headers) = (&node.admin, &headers);
            scope.spawn(move || {
                let body = json!({"custom_id": number.to_string()}).to_string();
                admin.send("PATCH", "/consumers/anna", headers, body).status
            })
        });
        updates.map(|update| update.join().expect("a response"))
    });
    let accepted = statuses.iter().filter(|status| **status == 200).count();
    let rejected = statuses.iter().filter(|status| **status == 412).count();
    assert_eq!((accepted, rejected), (1, 5), "{statuses:?}");
}

#[test]
fn users_only_see_and_revert_what_they_are_allowed_to() {
    let (node, _) = node_with_consumer();
    node.admin.delete("/consumers/anna").expect(204);
    let deletion = changes(&node, "?size=1")[0].clone();
    let created = run(&node, &["admin", "create", "ola", "--role", "operator"]);
    let headers = [("Kong-Admin-Token", created.stdout.trim())];
    let path = format!("/changes/{}", id(&deletion));
    let seen = node.admin.send("GET", &path, &headers, "");
    assert!(
        !seen.text().contains("keyauth_credentials"),
        "{}",
        seen.text()
    );
    let list = node.admin.send("GET", "/changes", &headers, "");
    assert!(
        !list.text().contains("keyauth_credentials"),
        "{}",
        list.text()
    );
    assert!(!list.text().contains("rbac_users"), "{}", list.text());
    for query in ["", "?force=1", "?dry_run=1"] {
        let revert = format!("{path}/revert{query}");
        node.admin.send("POST", &revert, &headers, "").expect(403);
    }
    node.admin
        .send("GET", "/config?at=1s", &headers, "")
        .expect(403);
}

#[test]
fn values_of_headers_for_other_servers_are_hidden() {
    let node = Node::start(&[("audit_log", "on")]);
    let (url, headers) = ("http://127.0.0.1:1/", json!({"x-api": "s3cret"}));
    node.add_plugin(
        "opentelemetry",
        json!({"traces_endpoint": url, "headers": headers}),
    );
    node.add_plugin(
        "http-log",
        json!({"http_endpoint": url, "headers": headers}),
    );
    let checks = json!({"active": {"headers": {"x-api": ["s3cret"]}}});
    node.admin
        .add("/upstreams", json!({"name": "a", "healthchecks": checks}));
    let mut paths = vec!["/audit/objects".to_owned(), "/audit/requests".to_owned()];
    let all = node.admin.get("/changes").expect(200);
    let all = all["data"].as_array().expect("a list");
    paths.extend(all.iter().map(|change| format!("/changes/{}", id(change))));
    for path in paths {
        wait_for("the change is recorded", || {
            node.admin.get(&path).text().contains("x-api")
        });
        let shown = node.admin.get(&path).text();
        assert!(!shown.contains("s3cret"), "{path}: {shown}");
    }
}

#[test]
fn changes_are_searched_without_their_secrets() {
    let (node, _) = node_with_consumer();
    let services = (0..20).map(|number| {
        let body = json!({"name": format!("shop-{number}"), "host": "a.test"});
        json!({"method": "POST", "path": "/services", "body": body})
    });
    let batch = json!({"requests": services.collect::<Value>()});
    node.admin.post("/batch", batch).expect(200);
    let fields = json!({"retries": 1, "port": 81, "write_timeout": 7, "connect_timeout": 7});
    node.admin.patch("/services/shop-19", fields).expect(200);
    let key = json!({"key": "s3cret-too"});
    node.admin
        .patch("/consumers/anna/key-auth/s3cret-key", key)
        .expect(200);
    for (words, expected) in [
        ("SHOP-19", 2),
        ("shop-19+write_timeout", 1),
        ("127.0.0.1+consumers+anna", 1),
        ("key-auths+of+consumer+anna", 2),
        ("key-auths", 2),
        ("s3cret", 0),
    ] {
        let found = changes(&node, &format!("?q={words}"));
        assert_eq!(found.len(), expected, "{words}: {found:?}");
    }
    let first = node.admin.get("/changes?q=shop-19&size=1").expect(200);
    let second = node
        .admin
        .get(first["next"].as_str().expect("another page"));
    let created = &second.expect(200)["data"][0]["entities"]["services"]["created"];
    assert_eq!(created, 20);
}

#[test]
fn changes_say_which_tool_has_made_them() {
    let (node, _) = node_with_consumer();
    let deck = [("User-Agent", "decK/v1.64.0"), JSON[0]];
    let bob = json!({"username": "bob"}).to_string();
    node.admin
        .send("POST", "/consumers", &deck, bob)
        .expect(201);
    let synced = changes(&node, "?tool=deck");
    assert_eq!(synced.len(), 1);
    assert_eq!(synced[0]["tool"], "deck");
    assert_eq!(changes(&node, "?tool=none").len(), 2);
    assert_eq!(node.admin.get("/changes?tool=hammer").status, 400);
}

#[test]
fn changes_are_found_by_what_their_entities_belong_to() {
    let node = Node::start(&[]);
    let pool = node.admin.add("/upstreams", json!({"name": "pool"}));
    node.admin.add("/upstreams", json!({"name": "other"}));
    node.admin
        .add("/upstreams/other/targets", json!({"target": "127.0.0.1:1"}));
    let consumers = (0..8).map(|at| ("/consumers", json!({"username": format!("c{at}")})));
    let target = ("/upstreams/pool/targets", json!({"target": "127.0.0.1:2"}));
    let requests = consumers.chain([target]);
    let requests =
        requests.map(|(path, body)| json!({"method": "POST", "path": path, "body": body}));
    let batch = json!({"requests": requests.collect::<Vec<_>>()});
    node.admin.post("/batch", batch).expect(200);
    node.admin
        .delete("/upstreams/pool/targets/127.0.0.1:2")
        .expect(204);

    let found = changes(&node, &format!("?parent={}", id(&pool)));
    let summaries: Vec<&Value> = found.iter().map(|change| &change["summary"]).collect();
    let expected = [
        "Target 127.0.0.1:2 of upstream pool deleted",
        "Target 127.0.0.1:2 of upstream pool created; 8 other entities changed",
    ];
    assert_eq!(summaries, expected);
    let query = format!("?entity=consumers&parent={}", id(&pool));
    assert!(changes(&node, &query).is_empty());
    node.admin.get("/changes?parent=pool").expect(400);
}

#[test]
fn summaries_call_entities_as_people_do() {
    let (node, _) = node_with_consumer();
    let latest = || changes(&node, "")[0]["summary"].to_string();
    assert!(latest().starts_with("\"API key "), "{}", latest());
    let made = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).expect("valid");
    let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let certificate = json!({"cert": cert, "key": key, "snis": ["shop.test"]});
    let added = node.admin.add("/certificates", certificate);
    assert!(latest().contains("Certificate shop.test created; 1 other entity"));

    let path = format!("/certificates/{}", id(&added));
    let snis = json!({"snis": ["shop.test", "www.shop.test"]});
    node.admin.patch(&path, snis).expect(200);
    assert!(latest().contains("www.shop.test created"), "{}", latest());
}

#[test]
fn a_summary_begins_with_what_the_other_rows_belong_to() {
    let (node, _) = node_with_consumer();
    // more than the list has of each change
    for _ in 0..6 {
        node.admin.add("/consumers/anna/key-auth", json!({}));
    }
    node.admin.delete("/consumers/anna").expect(204);
    let deleted = &changes(&node, "")[0];
    let summary = |action| format!("Consumer anna {action}; 7 other entities changed");
    assert_eq!(deleted["summary"], summary("deleted"));
    let revert = format!("/changes/{}/revert", id(deleted));
    node.admin.post(&revert, json!({})).expect(200);
    assert_eq!(changes(&node, "")[0]["summary"], summary("created"));
}

#[test]
fn a_refused_revert_names_the_author_and_a_dry_run_the_values() {
    let node = Node::start(&[]);
    node.admin
        .add("/services", json!({"name": "s", "host": "h"}));
    node.admin
        .patch("/services/s", json!({"retries": 2}))
        .expect(200);
    let change = node.admin.get("/changes").expect(200)["data"][0].clone();
    let id = change["id"].as_str().expect("an ID");
    let tried = node.run(&["revert", id, "--dry-run"]);
    assert!(tried.stdout.contains("retries: 2 -> 5"), "{}", tried.stdout);
    node.admin
        .patch("/services/s", json!({"retries": 3}))
        .expect(200);
    let refused = node.run(&["revert", id]);
    assert!(refused.stderr.contains("127.0.0.1"), "{}", refused.stderr);
}
