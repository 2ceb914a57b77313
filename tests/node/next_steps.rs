//! Errors say what was wrong and what to do next.

use serde_json::json;
use support::{Folder, Node, Output, PostgresServer, program, shell, troop};

#[track_caller]
fn fails_with(output: &Output, text: &str) {
    assert!(
        !output.success && output.stderr.contains(text),
        "{output:?}"
    );
}

#[test]
fn an_unknown_role_lists_the_roles() {
    let node = Node::start(&[]);
    node.admin.add("/rbac/roles", json!({"name": "shop"}));
    let created = node.run(&["admin", "create", "anna", "--role", "reader"]);
    fails_with(
        &created,
        "read-only, operator, admin, super-admin, viewer, shop",
    );
}

#[test]
fn the_first_user_is_told_that_tokens_are_now_required() {
    let (node, open) = (Node::start(&[]), Node::start(&[("enforce_rbac", "off")]));
    for (node, user, warns) in [(&node, "a", true), (&node, "b", false), (&open, "a", false)] {
        let created = node.run(&["admin", "create", user, "--role", "read-only"]);
        assert_eq!(created.stdout.lines().count(), 1, "{created:?}");
        assert_eq!(created.stderr.contains("now require a token"), warns);
    }
}

#[test]
fn commands_say_how_to_send_a_token() {
    let node = Node::start(&[]);
    node.run(&["admin", "create", "anna", "--role", "admin"]);
    let address = node.admin.to_string();
    for command in [
        &["changes"][..],
        &["undo"],
        &["config", "dump"],
        &["explain", "/"],
    ] {
        let output = troop(&[command, &["-a", &address]].concat(), &[]);
        fails_with(&output, "--token @FILE");
    }
}

#[test]
fn commands_say_that_an_address_is_not_the_admin_api() {
    let node = Node::start(&[]);
    for address in [node.status.to_string(), node.proxy.to_string()] {
        let dump = troop(&["config", "dump", "-a", &address], &[]);
        fails_with(&dump, "this isn't the Admin API");
        let changes = troop(&["changes", "-a", &address], &[]);
        fails_with(&changes, "is this the Admin API");
    }
}

#[test]
fn cluster_commands_say_that_a_node_is_not_in_a_cluster() {
    let node = Node::start(&[]);
    for command in ["status", "leave", "release"] {
        let output = node.run(&["cluster", command]);
        fails_with(&output, "Error: this node isn't part of a cluster");
    }
}

#[test]
fn a_cluster_without_a_secret_is_one_error() {
    let folder = Folder::create();
    let checked = troop(
        &["check"],
        &[("cluster", "on"), ("prefix", &folder.path("data"))],
    );
    fails_with(&checked, "requires cluster_secret");
    assert!(!checked.stderr.contains("cluster_cert"), "{checked:?}");
}

#[test]
fn help_after_a_command_prints_its_usage() {
    for command in ["explain", "start", "check", "config sync", "config"] {
        let words: Vec<&str> = command.split(' ').chain(["help"]).collect();
        let output = troop(&words, &[]);
        let usage = format!("Usage: troop {command}");
        assert!(
            output.success && output.stdout.contains(&usage),
            "{output:?}"
        );
    }
}

#[test]
fn json_that_is_sent_as_a_form_gets_a_hint() {
    let node = Node::start(&[]);
    let error = node
        .admin
        .form("POST", "/plugins", r#"{"name":"cors"}"#)
        .expect(400);
    assert_eq!(error["fields"]["name"], "required field missing");
    assert_eq!(
        error["hint"],
        "to send JSON, add the header Content-Type: application/json"
    );
}

#[test]
fn the_most_similar_path_is_suggested() {
    let node = Node::start(&[]);
    assert_eq!(
        node.admin.get("/servics").expect(404)["hint"],
        "did you mean /services?"
    );
}

#[test]
fn changes_of_commands_have_an_author() {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.run(&["undo"]);
    let listed = node.run(&["changes"]);
    assert!(listed.stdout.contains("local command"), "{listed:?}");
}

#[test]
fn routes_say_what_to_use_instead_of_look_around() {
    let node = Node::start(&[("router_flavor", "traditional_compatible")]);
    for route in [
        json!({"paths": ["~/a/(?!admin).*"]}),
        json!({"paths": [r"~/(a)/\1"]}),
        json!({"headers": {"x-team": ["~*(?!admin).*"]}}),
    ] {
        let response = node.admin.post("/routes", route);
        let text = response.text();
        assert_eq!(response.status, 400);
        assert!(
            text.contains("regex_priority") && !text.contains("PCRE"),
            "{text}"
        );
    }
}

#[test]
fn lint_says_that_a_regular_expression_needs_a_tilde() {
    let folder = Folder::create();
    for (path, is_error) in [("/a/(?<id>.+)", true), ("/a/.*", false)] {
        let text = format!("_format_version: '3.0'\nroutes: [{{name: r, paths: ['{path}']}}]\n");
        let linted = troop(&["config", "lint", &folder.write("kong.yml", text)], &[]);
        assert_eq!(linted.success, !is_error, "{linted:?}");
        assert!(linted.stdout.contains(&format!("'~{path}'")), "{linted:?}");
        assert!(!linted.stdout.contains("unreachable-route"), "{linted:?}");
    }
}

#[test]
fn arguments_in_the_wrong_form_get_the_right_one() {
    let shown = troop(&["changes", "b1086757"], &[]);
    fails_with(&shown, "did you mean 'troop changes show b1086757'?");
    let migrated = troop(&["migrate-from-kong", "db.internal/kong", "--dry-run"], &[]);
    fails_with(&migrated, "expected postgres://USER:PASSWORD@HOST");
}

#[test]
fn unknown_values_of_filters_list_the_valid_ones() {
    let node = Node::start(&[]);
    assert_eq!(
        node.admin.get("/events?type=nope").expect(400)["message"],
        "type: expected one of change, health, node, alert, quota, missed"
    );
    let error = node.admin.get("/changes?source=console,nope").expect(400);
    assert!(error.to_string().contains("admin_api"), "{error}");
}

#[test]
fn a_revert_that_fails_on_a_foreign_key_has_a_next_step() {
    let node = Node::start(&[]);
    node.admin
        .add("/services", json!({"name": "s", "host": "a.test"}));
    let changes = node.admin.get("/changes").expect(200);
    let id = changes["data"][0]["id"].as_str().expect("an ID");
    node.admin
        .add("/services/s/routes", json!({"paths": ["/"]}));
    fails_with(&node.run(&["revert", id]), "find it with 'troop changes'");
}

#[test]
fn undo_asks_on_a_terminal_before_it_reverts_several_changes() {
    let node = Node::start(&[]);
    let deck = [
        ("User-Agent", "decK/1.50"),
        ("Content-Type", "application/json"),
    ];
    for (path, body) in [
        ("/consumers", r#"{"username": "anna"}"#),
        ("/consumers/anna/key-auth", "{}"),
    ] {
        node.admin.send("POST", path, &deck, body).expect(201);
    }
    let undo = format!("{} undo -p {}", program(), node.prefix_text());
    let asked = shell(&format!("echo n | script -qc '{undo}' /dev/null")).stdout;
    assert!(asked.contains("this reverts 2 changes"), "{asked}");
    let keys = || node.admin.get("/consumers/anna/key-auth").expect(200)["data"].take();
    assert_ne!(keys(), json!([]));
    shell(&format!("echo y | script -qc '{undo}' /dev/null"));
    node.admin.get("/consumers/anna").expect(404);
}

#[test]
fn undo_names_the_command_that_reverts_the_earlier_calls() {
    let node = Node::start(&[]);
    node.admin
        .add("/services", json!({"name": "s", "host": "a.test"}));
    node.admin
        .patch("/services/s", json!({"host": "b.test"}))
        .expect(200);
    let undone = node.run(&["undo"]).stdout;
    assert_eq!(node.admin.get("/services/s").expect(200)["host"], "a.test");
    let group = undone.split_whitespace().last().expect("an ID");
    assert!(node.run(&["revert", group]).success);
    node.admin.get("/services/s").expect(404);
}

#[test]
fn filters_of_changes_say_what_they_expect() {
    let node = Node::start(&[]);
    let by_name = node.run(&["changes", "--id", "shop"]);
    fails_with(&by_name, "--id: expected an entity's ID; to find it");
    let by_time = node.run(&["changes", "--since", "lunch"]);
    fails_with(&by_time, "--after (--since): expected a time such as");
}

#[test]
#[ignore = "needs postgres"]
fn postgres_errors_name_the_setting_to_check() {
    let (server, folder) = (PostgresServer::start(), Folder::create());
    let (correct, prefix) = (server.settings(), folder.path("prefix"));
    for wrong in ["pg_port", "pg_database", "pg_password"] {
        let settings = correct.iter().map(|(name, value)| (*name, value.as_str()));
        let settings = Vec::from_iter(settings.chain([(wrong, "1")]));
        let listed = troop(&["migrations", "list", "-p", &prefix], &settings);
        fails_with(&listed, wrong);
    }
}

#[test]
fn a_header_that_yaml_reads_as_a_map_needs_quotes() {
    let folder = Folder::create();
    let file = folder.path("kong.yml");
    let text = "_format_version: '3.0'\n\
                plugins: [{name: request-transformer, config: {add: {headers: [X-A: b]}}}]";
    std::fs::write(&file, text).expect("written");
    let parsed = troop(&["config", "parse", &file], &[]);
    fails_with(&parsed, "expected a string; in YAML, put text");
}

#[test]
fn mistaken_command_lines_have_a_next_step() {
    for (line, advice) in [
        ("start kong.yml", "TROOP_DECLARATIVE_CONFIG=kong.yml"),
        ("start nope.conf", "use -c nope.conf"),
        ("start -d", "to run in the background"),
        ("start -c nope.conf", "create this settings file"),
        ("config exprot", "troop config db_export"),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        fails_with(&troop(&words, &[]), advice);
    }
}

#[test]
fn a_listener_without_an_address_gets_a_short_error() {
    let checked = troop(&["check"], &[("admin_listen", "8001")]);
    fails_with(
        &checked,
        "admin_listen: invalid entry '8001'; add an address: 127.0.0.1:8001",
    );
}

#[test]
fn sync_takes_files_as_deck_does() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let [a, b] = ["a", "b"].map(|name| {
        let text = format!("_format_version: '3.0'\nconsumers: [{{username: {name}}}]\n");
        folder.write(&format!("{name}.yml"), text)
    });
    let synced = node.run(&["config", "sync", "-s", &a, "--state", &b]);
    assert!(synced.success, "{synced:?}");
    node.admin.get("/consumers/a").expect(200);
    node.admin.get("/consumers/b").expect(200);
}

#[test]
fn changes_call_a_route_without_a_name_by_its_path() {
    let node = Node::start(&[]);
    node.admin.add("/routes", json!({"paths": ["/demo"]}));
    for (command, line) in [
        ("changes", "route /demo created"),
        ("undo", "route /demo deleted"),
    ] {
        let output = node.run(&[command]);
        assert!(output.stdout.contains(line), "{output:?}");
    }
}
