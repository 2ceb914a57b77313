//! Commands that report something print JSON with `--json`, and editors get a schema of files.

use std::process::Command;

use serde_json::{Value, json};
use support::{Folder, Node, Output, free_ports, output, program, root, troop, wait_for};

/// Standard output must have nothing but the JSON.
fn json_of(done: &Output) -> Value {
    serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:?}"))
}

#[test]
fn the_version_and_the_health() {
    let version = json_of(&troop(&["version", "--json"], &[]));
    assert_eq!(version["troop"], troop(&["version"], &[]).stdout.trim());
    assert_eq!(version["kong"], "3.10.0");

    let node = Node::start(&[]);
    assert_eq!(json_of(&node.run(&["health", "--json"]))["draining"], false);
    assert!(node.run(&["drain"]).success);
    assert_eq!(json_of(&node.run(&["health", "--json"]))["draining"], true);
}

#[test]
fn the_nodes_of_a_cluster_with_the_same_exit_code_as_the_table() {
    let [listen] = free_ports();
    let node = Node::start(&[
        ("cluster", "on"),
        ("cluster_insecure", "on"),
        ("cluster_listen", &listen.to_string()),
    ]);
    let status = || node.run(&["cluster", "status", "--json"]);
    wait_for("the node is ready", || status().success);
    assert_eq!(json_of(&status())[0]["id"], node.id());

    assert!(node.run(&["drain"]).success);
    let (draining, table) = (status(), node.run(&["cluster", "status"]));
    assert_eq!(json_of(&draining)[0]["draining"], true);
    assert!(table.stdout.contains("draining"), "{table:?}");
    assert!(!draining.success && !table.success);
}

#[test]
fn users_with_their_roles() {
    let node = Node::start(&[]);
    assert_eq!(json_of(&node.run(&["admin", "list", "--json"])), json!([]));
    assert!(node.run(&["admin", "create", "ops", "-r", "admin"]).success);
    assert_eq!(
        json_of(&node.run(&["admin", "list", "--json"])),
        json!([{"name": "ops", "roles": ["admin"], "enabled": true, "expires_at": null}])
    );
}

#[test]
fn new_tokens() {
    let node = Node::start(&[]);
    let create = ["admin", "create", "ops", "-r", "admin", "--json"];
    for command in [&create[..], &["admin", "token", "ops", "--json"]] {
        let printed = json_of(&node.run(command));
        assert_eq!(printed["name"], "ops");

        let token = ("Kong-Admin-Token", printed["token"].as_str().expect("text"));
        let response = node.admin.send("GET", "/services", &[token], "");
        assert_eq!(response.status, 200);
    }
}

#[test]
fn the_result_of_a_check_with_the_same_exit_code_as_the_text() {
    let folder = Folder::create();
    let check = |settings: &str| {
        let text = format!("prefix = {}\n{settings}", folder.path("prefix"));
        troop(&["check", &folder.write("troop.conf", text), "--json"], &[])
    };

    let valid = check("");
    assert!(valid.success);
    assert_eq!(json_of(&valid)["valid"], true);

    let invalid = check("log_level = loud");
    assert!(!invalid.success);
    let printed = json_of(&invalid);
    assert_eq!(printed["valid"], false);
    assert!(printed["errors"][0].to_string().contains("log_level"));
}

#[test]
fn a_secret_with_its_line_breaks() {
    let mut command = Command::new(program());
    command.args(["vault", "get", "env/two-lines", "--json"]);
    assert_eq!(
        json_of(&output(command.env_clear().env("TWO_LINES", "a\nb\n"))),
        json!({"reference": "{vault://env/two-lines}", "value": "a\nb\n"})
    );
}

#[test]
fn changes_with_all_their_rows_and_without_secrets() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    assert_eq!(json_of(&node.run(&["changes", "--json"])), json!([]));
    let consumers = (0..150).map(|number| {
        let key = json!({"key": format!("a-secret-{number}")});
        json!({"username": format!("c{number}"), "keyauth_credentials": [key]})
    });
    let document = json!({"_format_version": "3.0", "consumers": Value::from_iter(consumers)});
    let file = folder.write("kong.json", document.to_string());
    assert!(node.run(&["config", "sync", &file]).success);

    let listed = json_of(&node.run(&["changes", "--json"]));
    let id = listed[0]["id"].as_str().expect("an ID");
    let shown = json_of(&node.run(&["changes", "show", id, "--json"]));
    assert_eq!(shown["rows"].as_array().map(Vec::len), Some(300));

    let tried = json_of(&node.run(&["revert", id, "--dry-run", "--json"]));
    assert_eq!(tried["rows"][0]["action"], "deleted");
    assert_eq!(node.admin.get("/consumers/c0").status, 200);
    let undone = json_of(&node.run(&["undo", "--json"]));
    assert_eq!(node.admin.get("/consumers/c0").status, 404);
    assert_eq!(undone["reverts"], id);

    for printed in [listed, shown, tried, undone] {
        assert!(!printed.to_string().contains("a-secret"), "{printed}");
    }
}

#[test]
fn the_errors_of_a_file_with_their_lines() {
    let folder = Folder::create();
    let parse = |services: &str| {
        let file = folder.write(
            "a.yml",
            format!("_format_version: '3.0'\nservices:\n{services}"),
        );
        let done = troop(&["config", "parse", &file, "--json"], &[]);
        (done.success, json_of(&done))
    };

    let valid = json!({"valid": true, "errors": [], "warnings": []});
    assert_eq!(parse("- {name: a, host: a.test}"), (true, valid));
    let error = json!({"line": 3, "entity": "service 'a'", "field": "host",
        "message": "required field missing"});
    let invalid = json!({"valid": false, "errors": [error], "warnings": []});
    assert_eq!(parse("- name: a"), (false, invalid));
}

/// What Python's `jsonschema` finds in files.
fn schema_errors(folder: &Folder, files: &[String]) -> String {
    let schema = folder.write("schema.json", troop(&["config", "schema"], &[]).stdout);
    let mut python = Command::new("python3");
    python.arg(root().join("tests/node/validate_files.py"));
    let done = output(python.arg(schema).args(files));
    assert!(done.success, "{done:?}");
    done.stdout
}

#[test]
#[ignore = "needs python"]
fn the_schema_accepts_examples_dumps_and_exports() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let path = |name: &str| root().join(name).display().to_string();
    let example = path("config/declarative.example.yml");
    assert!(node.run(&["config", "sync", &example]).success);

    let placeholders = "vaults: [{name: env, prefix: own, config: {prefix: OWN_}}]\n\
        services:\n\
        - host: a.test\n  port: ${{ env \"DECK_PORT\" }}\n\
        plugins:\n\
        - {name: rate-limiting, config: {redis: {port: '{vault://own/port}'}}}\n";
    let mut files = vec![
        folder.write("placeholders.yml", placeholders),
        folder.write("dump.yml", node.run(&["config", "dump"]).stdout),
        folder.write("export.yml", node.run(&["config", "db_export", "-"]).stdout),
        example,
        path("config/canary.yml"),
        path("examples/mcp/kong.yml"),
        path("examples/mcp-stdio/kong.yml"),
        path("tests/stock/mcp/openapi2mcp.yml"),
    ];
    let pages = std::fs::read_dir(root().join("docs/plugins")).expect("the pages of plugins");
    files.extend(
        pages
            .flatten()
            .map(|page| page.path().display().to_string()),
    );
    assert_eq!(schema_errors(&folder, &files), "");
}

#[test]
#[ignore = "needs python"]
fn the_schema_finds_mistakes() {
    let mistakes = [
        ("service: []", "$"),
        ("services: [{port: 70000}]", "$.services[0].port"),
        (
            "services: [{routes: [{pats: [/a]}]}]",
            "$.services[0].routes[0]",
        ),
        ("routes: [{paths: /a}]", "$.routes[0].paths"),
        ("plugins: [{name: rate-limit}]", "$.plugins[0].name"),
        (
            "plugins: [{name: cors, config: {origin: a}}]",
            "$.plugins[0].config",
        ),
        (
            "plugins: [{name: rate-limiting, config: {policy: global}}]",
            "$.plugins[0].config.policy",
        ),
        (
            "vaults: [{name: env, config: {prefx: a}}]",
            "$.vaults[0].config",
        ),
    ];
    let folder = Folder::create();
    let (mut files, mut expected) = (Vec::new(), String::new());
    for (number, (text, place)) in mistakes.into_iter().enumerate() {
        files.push(folder.write(&format!("{number}.yml"), text));
        expected.push_str(&format!("{number}.yml {place}\n"));
    }
    assert_eq!(schema_errors(&folder, &files), expected);
}
