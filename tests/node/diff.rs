//! What `config diff` and `config sync` print: every change, and no secret.

use std::process::Command;

use serde_json::{Value, json};
use support::{Folder, Node, Output, output, program};

/// A node, and the commands that a pipeline runs for it.
struct Pipeline {
    node: Node,
    folder: Folder,
}

type Variables<'a> = &'a [(&'a str, &'a str)];

impl Pipeline {
    fn start() -> Self {
        Self {
            node: Node::start(&[]),
            folder: Folder::create(),
        }
    }

    /// Writes a file in which `<NAME>` stands for the variable `DECK_NAME`.
    fn write(&self, name: &str, entities: &str) -> String {
        let text = entities.replace('<', "${{ env \"DECK_");
        let text = format!("_format_version: '3.0'\n{}", text.replace('>', "\" }}"));
        self.folder.write(name, text)
    }

    fn run(&self, arguments: &[&str], entities: &str, variables: Variables) -> Output {
        let file = self.write("kong.yml", entities);
        let mut command = Command::new(program());
        command.arg("config").args(arguments).env_clear();
        command.args([&file, "-p", self.node.prefix_text()]);
        for (name, value) in variables {
            command.env(format!("DECK_{name}"), value);
        }

        // The names of temporary folders are random, so they can contain a short secret by chance.
        let mut done = output(&mut command);
        for text in [&mut done.stdout, &mut done.stderr] {
            *text = text.replace(self.node.prefix_text(), "PREFIX");
            *text = text.replace(&file, "kong.yml");
        }
        done
    }

    /// Everything that a successful sync prints.
    fn sync(&self, entities: &str, variables: Variables) -> String {
        let done = self.run(&["sync"], entities, variables);
        assert!(done.success, "{done:?}");
        done.stdout + &done.stderr
    }

    fn json(&self, command: &str, entities: &str, variables: Variables) -> Value {
        let done = self.run(&[command, "--json"], entities, variables);
        serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:?}"))
    }
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is missing in\n{text}");
    }
}

#[track_caller]
fn assert_lacks(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(!text.contains(part), "{part} is in\n{text}");
    }
}

const WITH_VARIABLES: &str = r#"
_info:
  defaults:
    route:
      headers: {x-from: ['<S>']}
_plugin_configs:
  gold:
    add:
      headers: ['X-Gateway-Key:<S>', 'X-Plain:visible']
      querystring: ['appid:<S>']
services:
- name: hooks
  url: http://hooks.test/hooks/<S>
  routes:
  - {name: hooks, paths: [/hooks]}
  plugins:
  - {name: request-transformer, _config: <TIER>}
  - name: pre-function
    config:
      access:
      - |
        local first = 1
        kong.service.request.set_header("X-A", "<S>")
        local last = 2
- name: whole
  url: <URL>
- name: map
  host: map.test
  routes:
  - name: map
    headers: {'x-<S>': [a]}
upstreams:
- name: pool
  targets:
  - target: <S>.test
consumers:
- username: user-<S>
  acls: [{group: staff}]
"#;

#[test]
fn a_part_of_a_url_is_shown_as_the_name_of_its_variable() {
    let (pipeline, service) = (Pipeline::start(), "services:\n- name: s\n  url: <API>\n");
    pipeline.sync(service, &[("API", "http://api.test:8471/a")]);

    let text = pipeline.sync(service, &[("API", "http://api.test:8472/a")]);
    assert_has(&text, &[r#"port: "******" -> "${DECK_API}""#]);
    assert_lacks(&text, &["847", "api.test"]);
}

/// The secrets are short, so that only their places can tell that they must be hidden.
#[test]
fn the_new_and_the_earlier_values_of_variables_are_hidden() {
    let pipeline = Pipeline::start();
    let mut text = String::new();
    for secret in ["zqold", "zqnew"] {
        let url = format!("https://{secret}.test/{secret}");
        let variables = [("S", secret), ("URL", url.as_str()), ("TIER", "gold")];
        let json = pipeline.json("diff", WITH_VARIABLES, &variables);
        assert_lacks(&json.to_string(), &["zq"]);
        text = pipeline.sync(WITH_VARIABLES, &variables);
        assert_lacks(&text, &["zq"]);
    }

    assert_has(
        &text,
        &[
            r#"path: "/hooks/******" -> "/hooks/${DECK_S}""#,
            r#"- "X-Gateway-Key:******""#,
            r#"+ "X-Gateway-Key:${DECK_S}""#,
            r#"+ "appid:${DECK_S}""#,
            r#"- 2: kong.service.request.set_header("X-A", "******")"#,
            "+ consumer 'user-${DECK_S}'",
            "- consumer 'user-******'",
        ],
    );
    let service = pipeline.node.admin.get("/services/hooks").expect(200);
    assert_eq!(service["path"], "/hooks/zqnew");
}

#[test]
fn equal_text_in_other_places_stays_readable() {
    let entities = "services:\n\
        - {name: payments, host: payments, path: '/<S>', retries: <N>}\n\
        - {name: other, host: payments, path: /payments, retries: 3}";
    let text = Pipeline::start().sync(entities, &[("S", "payments"), ("N", "3")]);
    assert_has(
        &text,
        &[
            "+ service 'payments'",
            r#"host: "payments""#,
            r#"path: "/${DECK_S}""#,
            r#"retries: "${DECK_N}""#,
            r#"path: "/payments""#,
            "retries: 3",
        ],
    );
}

fn with_headers(headers: &str) -> String {
    format!("plugins:\n- name: request-transformer\n  config: {{add: {{headers: [{headers}]}}}}")
}

#[test]
fn a_variable_in_a_list_does_not_hide_the_changes_of_other_elements() {
    let (pipeline, variables) = (Pipeline::start(), [("S", "X-A:zq")]);
    pipeline.sync(&with_headers("'<S>', 'X-B:old'"), &variables);
    let text = pipeline.sync(&with_headers("'<S>', 'X-B:new'"), &variables);
    assert_has(&text, &[r#"- "X-B:******""#, r#"+ "X-B:new""#]);
    assert_lacks(&text, &["zq"]);
}

#[test]
fn an_earlier_value_is_hidden_if_the_text_around_its_variable_changes_too() {
    let pipeline = Pipeline::start();
    pipeline.sync(&with_headers("'X-Old:<S>'"), &[("S", "zqold")]);
    let text = pipeline.sync(&with_headers("'X-New:<S>'"), &[("S", "zqnew")]);
    assert_has(&text, &[r#"- "******""#, r#"+ "X-New:${DECK_S}""#]);
}

#[test]
fn an_earlier_value_is_hidden_if_its_variable_moves_to_another_key() {
    let route = |header| format!("routes:\n- {{name: hook, headers: {{{header}: ['<S>']}}}}");
    let pipeline = Pipeline::start();
    pipeline.sync(&route("x-old"), &[("S", "zqold")]);
    let text = pipeline.sync(&route("x-new"), &[("S", "zqnew")]);
    assert_has(&text, &["x-old", "x-new", "${DECK_S}"]);
    assert_lacks(&text, &["zqold", "zqnew"]);
}

#[test]
fn a_value_stays_hidden_when_the_file_no_longer_has_its_variable() {
    let (pipeline, variables) = (Pipeline::start(), [("S", "zq-a-long-secret")]);
    pipeline.sync(&with_headers("'X-A:<S>', 'X-B:b'"), &variables);
    let text = pipeline.sync(&with_headers("'X-B:b'"), &variables);
    assert_has(&text, &[r#"- "X-A:${DECK_S}""#]);
}

#[test]
fn an_added_value_stays_hidden_when_its_variable_is_no_longer_set() {
    let pipeline = Pipeline::start();
    pipeline.sync(&with_headers("'X-A:<S>', 'X-B:b'"), &[("S", "zq")]);
    let text = pipeline.sync(&with_headers("'X-B:b'"), &[]);
    assert_has(&text, &[r#"- "X-A:******""#]);
    assert_lacks(&text, &["zq", "X-B"]);
}

#[test]
fn values_with_several_lines_are_hidden() {
    let pipeline = Pipeline::start();
    let entities = "plugins:\n- name: request-termination\n  config:\n    body: 'text: <S>'";
    for secret in ["zq1\nzq2\n\nzq3", "zq4\nzq2\n\nzq5", "zq6\nzq7"] {
        let text = pipeline.sync(entities, &[("S", secret)]);
        assert_has(&text, &["config.body"]);
        assert_lacks(&text, &["zq"]);
    }
}

#[test]
fn all_earlier_lines_are_hidden_when_a_value_shrinks_to_one_line() {
    let pipeline = Pipeline::start();
    for body in ["text: <S>", "<S>", "<S>;", "[<S>]"] {
        let entities =
            format!("plugins: [{{name: request-termination, config: {{body: '{body}'}}}}]");
        pipeline.sync(&entities, &[("S", "zq1]\nzq2")]);
        for remaining in ["zq1]", "zq2", "zq3"] {
            let done = pipeline.run(&["diff"], &entities, &[("S", remaining)]);
            assert_has(&done.stdout, &["config.body"]);
            assert_lacks(&done.stdout, &["zq"]);
        }
    }
}

#[test]
fn a_variable_in_code_does_not_hide_the_changes_of_other_lines() {
    let with_last_line = |line: &str| {
        let plugin = "plugins:\n- name: pre-function\n  config:\n    access:\n    - |";
        format!("{plugin}\n      kong.log('<S>')\n      {line}")
    };
    let (pipeline, variables) = (Pipeline::start(), [("S", "zq")]);
    pipeline.sync(&with_last_line("kong.response.exit(403)"), &variables);
    let text = pipeline.sync(&with_last_line("return"), &variables);
    assert_has(&text, &["- 2: kong.response.exit(403)", "+ 2: return"]);
    assert_lacks(&text, &["zq"]);
}

#[test]
fn old_names_of_options_and_plugins_that_are_left_out_hide_their_variables_too() {
    let entities = "plugins:\n\
        - {name: kafka-log, config: {topic: a}}\n\
        - {name: rate-limiting, config: {minute: 5, policy: redis, redis_host: '<S>'}}";
    let arguments = ["diff", "--without-plugins", "kafka-log"];
    let done = Pipeline::start().run(&arguments, entities, &[("S", "zq.test")]);
    assert_has(&done.stdout, &[r#"config.redis.host: "${DECK_S}""#]);
}

#[test]
fn errors_and_findings_do_not_quote_variables() {
    let (pipeline, variables) = (Pipeline::start(), [("S", "zq-a-long-secret")]);
    for command in ["diff", "sync", "lint"] {
        let done = pipeline.run(&[command], "routes: [{service: <S>}]", &variables);
        assert_has(&done.stderr, &["'${DECK_S}' does not exist"]);
    }
    let route = "routes: [{name: r, paths: ['/<S>/{id}']}]";
    let done = pipeline.run(&["lint", "--json"], route, &variables);
    assert_has(&done.stdout, &["/${DECK_S}/{id}"]);
}

#[test]
fn two_files_hide_the_variables_of_both() {
    let pipeline = Pipeline::start();
    let old = pipeline.write("old.yml", &with_headers("'X-A:<S>', 'X-B:b'"));
    let new = with_headers("'X-C:<S>'");
    let done = pipeline.run(&["diff", "--against", &old], &new, &[("S", "zq")]);
    let expected = [
        r#"- "X-A:${DECK_S}""#,
        r#"- "X-B:b""#,
        r#"+ "X-C:${DECK_S}""#,
    ];
    assert_has(&done.stdout, &expected);
}

#[test]
fn an_option_shows_variables_but_no_credentials() {
    let entities = "consumers: [{username: <S>, keyauth_credentials: [{key: <KEY>}]}]";
    let (pipeline, variables) = (Pipeline::start(), [("S", "anna"), ("KEY", "zq")]);
    for option in ["--show-variables", "--no-mask-deck-env-vars-value"] {
        let done = pipeline.run(&["diff", option], entities, &variables);
        assert_has(&done.stdout, &["+ consumer 'anna'"]);
        assert_lacks(&done.stdout, &["zq"]);
    }
}

#[test]
fn files_whose_entities_depend_on_variables_are_not_printed() {
    let entities = "<LIST>: [{username: <S>}]";
    let variables = [("LIST", "consumers"), ("S", "zq")];
    let done = Pipeline::start().run(&["diff"], entities, &variables);
    assert_has(&done.stderr, &["--show-variables"]);
    assert_eq!((done.success, done.stdout.as_str()), (false, ""));
}

fn with_addresses(more: &[&str]) -> String {
    let mut allowed = Vec::from_iter((10..24).map(|last| format!("198.51.100.{last}/32")));
    allowed.extend(more.iter().map(|address| (*address).to_owned()));
    let plugin = json!({"name": "ip-restriction", "config": {"allow": allowed}});
    format!("plugins: [{plugin}]")
}

#[test]
fn long_lists_show_what_is_added_and_removed() {
    let pipeline = Pipeline::start();
    let created = pipeline.sync(&with_addresses(&["203.0.113.1"]), &[]);
    assert_has(&created, &["203.0.113.1"]);

    let text = pipeline.sync(&with_addresses(&["0.0.0.0/0"]), &[]);
    let expected = "    config.allow:\n      - \"203.0.113.1\"\n      + \"0.0.0.0/0\"\n";
    assert_has(&text, &[expected]);
}

#[test]
fn a_new_order_is_a_change_of_a_list_but_not_of_a_set() {
    let pipeline = Pipeline::start();
    pipeline.sync(
        "routes: [{name: r, paths: [/a, /b], methods: [GET, PUT]}]",
        &[],
    );
    let changed = "routes: [{name: r, paths: [/b, /a], methods: [PUT, POST, GET]}]";
    let text = pipeline.sync(changed, &[]);
    assert_has(&text, &["+ \"/b\"\n      + \"/a\"", "+ \"POST\""]);
    assert_lacks(&text, &["GET"]);
}

#[test]
fn code_shows_its_changed_lines_also_after_a_secret() {
    let with_last_line = |line: &str| {
        let padding = "-- a comment\n".repeat(30);
        let code = format!("local token = 'zq'\n{padding}{line}");
        let plugin = json!({"name": "pre-function", "config": {"access": [code]}});
        format!("plugins: [{plugin}]")
    };
    let pipeline = Pipeline::start();
    let created = pipeline.sync(&with_last_line("kong.response.exit(403)"), &[]);
    assert_has(&created, &["exit(403)"]);
    assert_lacks(&created, &["zq"]);

    let text = pipeline.sync(&with_last_line("return"), &[]);
    let expected = "config.access[0]:\n      - 32: kong.response.exit(403)\n      + 32: return\n";
    assert_has(&text, &[expected]);
}

#[test]
fn json_has_the_changes_the_warnings_and_whether_they_were_applied() {
    let pipeline = Pipeline::start();
    let guarded = "routes: [{name: r, paths: [/a], plugins: [{name: key-auth}]}]";
    let synced = pipeline.json("sync", guarded, &[]);
    assert_eq!(synced["applied"], true);
    assert_eq!(
        synced["summary"],
        json!({"create": 2, "update": 0, "delete": 0})
    );
    let again = pipeline.json("sync", guarded, &[]);
    assert_eq!(
        (&again["applied"], &again["changes"]),
        (&json!(false), &json!([]))
    );

    let report = pipeline.json("diff", "routes: [{name: r, paths: [/a, /admin]}]", &[]);
    let id = &pipeline.node.admin.get("/routes/r").expect(200)["id"];
    let expected = json!({
        "action": "update", "entity": "routes", "id": id, "label": "route 'r'", "replaces": null,
        "fields": [{"path": "paths", "before": ["/a"], "after": ["/a", "/admin"],
            "removed": [], "added": ["/admin"]}],
    });
    assert_eq!(report["changes"][0], expected);
    assert_eq!(report["changes"][1]["action"], "delete");
    assert_has(&report["warnings"].to_string(), &["routes public"]);
}
