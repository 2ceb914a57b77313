//! Commands of `troop` and their messages.

use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use support::{Folder, JSON, Node, Output, output, program, troop};

#[test]
fn an_export_contains_the_whole_configuration() {
    let node = Node::start(&[]);
    node.admin.add(
        "/services",
        json!({"name": "a-service", "url": "http://a.test"}),
    );
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin.add(
        "/consumers/anna/key-auth",
        json!({"key": "the-key", "ttl": 3599}),
    );
    node.admin.add(
        "/consumers/anna/basic-auth",
        json!({"username": "anna", "password": "secret"}),
    );
    node.admin.add("/consumer_groups", json!({"name": "gold"}));
    node.admin.add(
        "/consumer_groups/gold/consumers",
        json!({"consumer": "anna"}),
    );
    let pair = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    node.admin.add(
        "/certificates",
        json!({"cert": pair.cert.pem(),
        "key": pair.signing_key.serialize_pem(), "snis": ["a.test"]}),
    );
    node.admin.add("/upstreams", json!({"name": "u"}));
    node.admin.add(
        "/upstreams/u/targets",
        json!({"target": "10.1.2.3:80", "weight": 0}),
    );
    let folder = Folder::create();
    let live = folder.path("live.yml");
    let done = node.run(&["config", "db_export", &live]);
    assert!(done.success, "{}", done.stderr);
    let mode = std::fs::metadata(&live)
        .expect("a file")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600, "the file contains secrets");

    let other = folder.path("other");
    std::fs::create_dir(&other).expect("a folder");
    for command in [
        ["db_import", &live],
        ["db_export", &folder.path("again.yml")],
    ] {
        let done = troop(&["config", command[0], command[1]], &[("prefix", &other)]);
        assert!(done.success, "{}", done.stderr);
    }
    let exported = folder.read("again.yml");
    for part in [
        "a-service",
        "the-key",
        "expires_at: ",
        "basicauth_credentials:",
        "name: gold",
        "consumer_group_consumers:",
        "snis:",
        "a.test",
        "10.1.2.3:80",
    ] {
        assert!(exported.contains(part), "{part} is missing in\n{exported}");
    }
    assert!(!exported.contains("secret"), "passwords stay hashed");
}

#[test]
fn a_check_warns_about_settings_without_effect() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "prxy_listen = 0.0.0.0:80\nlog_level = info\n").expect("written");
    let path = file.path().display().to_string();
    let folder = Folder::create();
    let done = troop(&["check", &path], &[("prefix", &folder.path("prefix"))]);
    assert!(done.success, "{}", done.stderr);
    let valid = format!("configuration at {path} is valid, with 1 warning\n");
    assert_eq!(done.stdout, valid);
    assert_eq!(
        done.stderr,
        "prxy_listen has no effect: unknown setting; did you mean proxy_listen?\n"
    );
}

/// Checks a file with these lines, with these settings in the environment. Returns whether it is
/// valid, and the messages.
fn check(lines: &str, settings: &[(&str, &str)]) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), lines).expect("written");

    // Only root could create the default data directory.
    let folder = Folder::create();
    let prefix = folder.path("prefix");
    let settings = [&[("prefix", prefix.as_str())], settings].concat();
    let done = troop(&["check", &file.path().display().to_string()], &settings);
    (done.success, done.stderr)
}

#[test]
fn a_check_reports_unknown_settings_and_errors_at_once() {
    let folder = tempfile::tempdir().expect("a folder");
    let document = folder.path().join("kong.yml").display().to_string();
    std::fs::write(
        &document,
        "_format_version: '3.0'\nservices:\n- name: payments\n",
    )
    .expect("written");
    let lines = format!(
        "databse = off\nlog_level = debgu\nssl_cert = /nowhere\ndatabase = off\ndeclarative_config \
            = {document}\n"
    );
    let (valid, said) = check(&lines, &[]);
    assert!(!valid);
    for part in [
        "did you mean database?",
        "log_level has an invalid value: 'debgu'",
        "ssl_cert_key must be specified",
        "service 'payments'",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
}

#[test]
fn a_failed_start_reports_misspelled_settings() {
    let prefix = tempfile::tempdir()
        .expect("a folder")
        .path()
        .display()
        .to_string();
    let said = troop(
        &["start", "-p", &prefix],
        &[("log_level", "debgu"), ("databse", "off")],
    )
    .stderr;
    assert!(
        said.contains("'debgu'") && said.contains("did you mean database?"),
        "{said}"
    );
}

#[test]
fn a_check_finds_errors_in_lines_that_the_environment_overrides() {
    for (line, name, value, part) in [
        (
            "proxy_listen = 127.0.0.1:20050 sll",
            "proxy_listen",
            "127.0.0.1:20050",
            "sll",
        ),
        (
            "plugins = bundled,rate-limitng",
            "plugins",
            "bundled",
            "did you mean 'rate-limiting'?",
        ),
        (
            "ssl_cipher_suite = modren",
            "ssl_cipher_suite",
            "modern",
            "modren",
        ),
    ] {
        let (valid, said) = check(&format!("{line}\n"), &[(name, value)]);
        assert!(
            !valid && said.contains(part) && said.contains("overridden by the environment"),
            "{line}: {said}"
        );
    }
}

#[test]
fn a_check_accepts_a_file_that_needs_the_environment() {
    let pair = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let (cert, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
    let (valid, said) = check(
        "ssl_cert = {vault://env/cert}\nlog_level = info\n",
        &[("ssl_cert", &cert), ("ssl_cert_key", &key)],
    );
    assert!(valid, "{said}");
}

/// The settings can be in a file or in the environment.
#[test]
fn an_unknown_plugin_in_the_settings_fails_the_check_and_the_start() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "plugins = bundled,ai-rag-injector\n").expect("written");
    let done = troop(&["check", &file.path().display().to_string()], &[]);
    assert!(!done.success);
    assert!(
        done.stderr
            .contains("plugins: 'ai-rag-injector' is not part of this release"),
        "{}",
        done.stderr
    );
    let prefix = tempfile::tempdir().expect("a directory");
    let prefix = prefix.path().display().to_string();
    let done = troop(
        &["start"],
        &[("prefix", &prefix), ("plugins", "bundled,rate-limitng")],
    );
    assert!(!done.success);
    assert!(
        done.stderr.contains("did you mean 'rate-limiting'?"),
        "{}",
        done.stderr
    );
}

#[test]
fn the_admin_api_says_why_a_plugin_cannot_be_configured() {
    let node = Node::start(&[("plugins", "key-auth, rate-limiting")]);
    for (name, message) in [
        (
            "ai-rag-injector",
            "plugin 'ai-rag-injector' is not part of this release",
        ),
        (
            "rate_limiting",
            "plugin 'rate_limiting' not enabled; did you mean 'rate-limiting'?",
        ),
        (
            "acl",
            "plugin 'acl' not enabled; add it to the 'plugins' configuration property",
        ),
    ] {
        let error = node.admin.post("/plugins", json!({"name": name})).json();
        assert_eq!(error["fields"]["name"], message);
    }
}

/// Otherwise `database: off` would start a gateway with a database.
#[test]
fn a_check_fails_for_lines_without_an_equals_sign() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "log_level = info\ndatabase: off\n").expect("written");
    let path = file.path().display().to_string();
    let done = troop(&["check", &path], &[]);
    assert!(!done.success);
    assert!(
        done.stderr.contains(&format!(
            "{path}:2: there is no `=`: write `database = VALUE`"
        )),
        "{}",
        done.stderr
    );
}

/// Typical mistakes of new users.
#[test]
fn errors_of_commands_say_what_to_do_next() {
    let folder = Folder::create();
    let declarative = folder.write("kong.yaml", "_format_version: '3.0'\nservices: []\n");
    let prefix = folder.path("");
    let parse = format!("'troop config parse {declarative}'");
    for (words, setting, part) in [
        (
            &["relod"][..],
            ("prefix", "/nowhere"),
            "did you mean 'troop reload'?",
        ),
        (
            &["config", "import"],
            ("prefix", "/nowhere"),
            "'troop config db_import'",
        ),
        (
            &["debug"],
            ("prefix", "/nowhere"),
            "PUT /debug/node/log-level/",
        ),
        (&["check", &declarative], ("prefix", "/nowhere"), &parse),
        (
            &["reload", "-p", &prefix],
            ("log_level", "info"),
            &format!("'troop start -p {prefix}'"),
        ),
        (&["check"], ("plugins", "bundeld"), "did you mean 'bundled'"),
        (
            &["check"],
            ("nginx_http_client_max_body_size", "128 MB"),
            "did you mean '128m'?",
        ),
        (
            &["check"],
            ("nginx_http_keepalive_timeout", "5min"),
            "did you mean '5m'?",
        ),
        (
            &["check"],
            ("plugins", "bundled key-auth"),
            "separate names with commas",
        ),
        (&["check"], ("proxy_listen", "8000"), "0.0.0.0:8000"),
        (&["check"], ("admin_listen", "8001"), "127.0.0.1:8001"),
        (
            &["undo", "--token", "a"],
            ("prefix", "/nowhere"),
            "--token needs --address",
        ),
        (
            &["check"],
            ("proxy_listen", "0.0.0.0:8000 0.0.0.0:8443 ssl"),
            "separate addresses with commas",
        ),
        (
            &["start", "--proxy-listen", "0.0.0.0:80"],
            ("prefix", "/nowhere"),
            "TROOP_PROXY_LISTEN",
        ),
        (
            &["start", &declarative],
            ("prefix", "/nowhere"),
            "config db_import",
        ),
        (
            &["stop", "--timeout", "5"],
            ("prefix", "/nowhere"),
            "'troop quit --timeout SECONDS'",
        ),
    ] {
        let done = troop(words, &[setting]);
        let said = done.stderr;
        assert!(
            !done.success && said.contains(part),
            "{words:?} {setting:?}: {said}"
        );
    }
}

#[test]
fn a_second_start_names_the_command_that_stops_the_first() {
    let node = Node::start(&[]);
    let prefix = node.prefix().display().to_string();
    let done = troop(&["start", "-p", &prefix], &[]);
    assert!(
        done.stderr.contains(&format!("'troop stop -p {prefix}'")),
        "{}",
        done.stderr
    );
}

#[test]
fn errors_in_declarative_files_say_what_to_do_next() {
    let file = tempfile::NamedTempFile::with_suffix(".yml").expect("a file");
    let path = file.path().display().to_string();
    for (document, part) in [
        ("services: []", "write _format_version: '3.0'"),
        ("service:\n- name: a", "did you mean 'services'?"),
        (
            "services:\n- name: a\n  host: a\n  route: []",
            "did you mean 'routes'?",
        ),
        (
            "services:\n- name: a\n  host: a\n  plugins: [key-auth]",
            "as in `- name: ...`",
        ),
        ("services:\n- name: a\n\thost: a", "indent with spaces"),
        (
            "plugins:\n- name: ratelimit",
            "did you mean 'rate-limiting'?",
        ),
        ("plugins:\n- name: kafka-log", "use 'http-log' instead"),
        (
            "plugins:\n- name: my-plugin",
            "there is no plugin 'my-plugin'; if it is your own, add it to the setting plugins",
        ),
        (
            "services:\n- name: a\n  host: a\n  routes:\n  - expression: 'true'",
            "router_flavor = expressions",
        ),
        (
            "routes:\n- {name: a, paths: [/], protocols: [ws]}",
            "WebSockets work with the protocols http and https",
        ),
        (
            "routes:\n- {name: a, paths: [/], protocols: [https, wss]}",
            "WebSockets work with the protocols http and https",
        ),
        ("filter_chains: []", "not part of this release"),
        ("_info: {select_tags: [a]}", "'troop config sync'"),
    ] {
        let format = if document == "services: []" {
            ""
        } else {
            "_format_version: '3.0'\n"
        };
        std::fs::write(&path, format!("{format}{document}\n")).expect("written");
        let done = troop(&["config", "parse", &path], &[]);
        assert!(
            !done.success && done.stderr.contains(part),
            "{document}: {}",
            done.stderr
        );
    }
}

#[test]
fn an_empty_declarative_file_is_rejected_as_empty() {
    let file = tempfile::NamedTempFile::with_suffix(".yml").expect("a file");
    std::fs::write(file.path(), "# nothing yet\n").expect("written");
    let said = troop(
        &["config", "parse", &file.path().display().to_string()],
        &[],
    )
    .stderr;
    assert!(
        said.contains("the file is empty; begin with _format_version: '3.0'"),
        "{said}"
    );
}

/// Imports a declarative configuration into a store in this folder.
fn import(folder: &Folder, text: &str) -> Output {
    let file = folder.write("in.yml", text);
    let prefix = folder.path("data");
    troop(&["config", "db_import", &file], &[("prefix", &prefix)])
}

#[test]
fn an_import_adds_everything_or_nothing_to_a_running_node() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    node.admin.add("/consumers", json!({"username": "anna"}));
    let import = |consumers: &str| {
        let text = format!("_format_version: '3.0'\nconsumers: [{consumers}]\n");
        node.run(&["config", "db_import", &folder.write("add.yml", text)])
    };
    let id = "11111111-1111-4111-8111-111111111111";
    let ben = format!("{{username: ben, id: {id}}}");
    let anna = "{username: anna, id: 22222222-2222-4222-8222-222222222222}";
    let failed = import(&format!("{ben}, {anna}"));
    assert!(failed.stderr.contains("already has it"), "{failed:?}");
    assert_eq!(node.admin.get("/consumers/ben").status, 404);

    let done = import(&ben);
    assert!(done.success, "{done:?}");
    assert_eq!(node.admin.get("/consumers/ben").expect(200)["id"], id);
    assert_eq!(node.admin.get("/consumers/anna").status, 200);
    // only the control socket has the endpoint
    assert_eq!(node.admin.post("/import", json!({})).status, 404);
}

#[test]
fn a_store_is_only_deleted_on_request() {
    let folder = Folder::create();
    let text = "_format_version: '3.0'\nconsumers: [{username: anna}]\n";
    assert!(import(&folder, text).success);
    let prefix = folder.path("data");
    let run = |words: &[&str]| troop(words, &[("prefix", &prefix)]);
    let has_anna = |file: &str| {
        let file = folder.path(file);
        assert!(run(&["config", "db_export", &file]).success);
        let exported = std::fs::read_to_string(file).expect("a file");
        exported.contains("anna")
    };
    assert!(!run(&["migrations", "reset", "-y", "staging.conf"]).success);
    assert!(run(&["migrations", "up", "&&", "kong", "migrations", "finish"]).success);
    assert!(has_anna("before.yml"));
    let forced = run(&["migrations", "bootstrap", "--force", "--quiet"]);
    assert!(forced.success && forced.stdout.is_empty(), "{forced:?}");
    assert!(!has_anna("after.yml"));
}

#[test]
fn a_failed_dump_keeps_the_old_file() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let file = folder.write("out.yml", "old");
    folder.write("out.yml.partial", "");
    assert!(!node.run(&["config", "dump", "-f", "-o", &file]).success);
    assert_eq!(std::fs::read_to_string(file).expect("a file"), "old");
}

#[test]
fn a_settings_file_and_the_address_of_deck_are_ambiguous() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let conf = folder.write("a.conf", format!("prefix = {}\n", node.prefix_text()));
    let done = output(
        std::process::Command::new(program())
            .args(["config", "dump", "-c", &conf])
            .env_clear()
            .env("DECK_KONG_ADDR", "http://127.0.0.1:1"),
    );
    assert!(
        !done.success && done.stderr.contains("choose one"),
        "{done:?}"
    );
}

#[test]
fn an_import_lists_all_conflicts_with_their_lines() {
    let folder = Folder::create();
    let [one, two] = [
        "11111111-1111-4111-8111-111111111111",
        "22222222-2222-4222-8222-222222222222",
    ];
    let first = format!(
        "_format_version: '3.0'\nservices:\n- {{id: {one}, name: demo, host: a}}\nconsumers:\n- \
            {{id: {two}, username: anna}}\n"
    );
    assert!(import(&folder, &first).success);
    let second = first.replace("services:\n", "services:\n- {name: new, host: a}\n");
    let done = import(&folder, &second.replace("-4", "-5"));
    let said = done.stderr;
    assert!(!done.success);
    assert!(
        said.contains(&format!(
            "line 4: service 'demo': the store already has it with the ID {one}\n"
        )),
        "{said}"
    );
    assert!(
        said.contains(&format!(
            "line 6: consumer 'anna': the store already has it with the ID {two}\n"
        )),
        "{said}"
    );
    assert!(said.contains("migrations reset"), "{said}");
}

#[test]
fn errors_name_missing_entities_in_the_path() {
    let node = Node::start(&[]);
    node.admin
        .add("/services", json!({"name": "demo", "host": "a.test"}));
    node.admin
        .add("/services/demo/plugins", json!({"name": "cors"}));
    for (method, path, hint) in [
        (
            "POST",
            "/services/dmeo/plugins",
            "there is no service 'dmeo'; did you mean 'demo'?",
        ),
        (
            "GET",
            "/services/dmeo",
            "there is no service 'dmeo'; did you mean 'demo'?",
        ),
        (
            "POST",
            "/consumers/jo/key-auth",
            "there is no consumer 'jo'",
        ),
        (
            "PATCH",
            "/services/demo/plugins/cors",
            "plugins are identified by their ID or instance_name, not by 'cors'; GET /plugins \
                lists them",
        ),
        // keys are secret
        ("GET", "/key-auths/my-secret-key", ""),
    ] {
        let plugin = json!({"name": "key-auth"});
        let error = node.admin.json(method, path, plugin).json();
        let given = error["hint"].as_str().unwrap_or_default();
        assert_eq!(given, hint, "{method} {path}");
    }
}

/// The messages are those of Kong, so the advice is in a field of its own.
#[test]
fn rejected_changes_come_with_a_hint() {
    let node = Node::start(&[]);
    let form = &[("Content-Type", "application/x-www-form-urlencoded")][..];
    let json = JSON;
    for (path, headers, body, part) in [
        (
            "/plugins",
            form,
            "name=my-plugin",
            "add it to the setting plugins",
        ),
        ("/plugins", form, "name=kafka-log", "use 'http-log' instead"),
        (
            "/routes",
            form,
            "expression=true",
            "router_flavor = expressions",
        ),
        (
            "/plugins",
            form,
            "name=rate-limiting&config.minute=5&config.redis.host=redis://a:6379",
            "the port as 'config.redis.port'",
        ),
        (
            "/plugins",
            json,
            r#"{"name": "rate-limiting", "minute": 5}"#,
            "write it as 'config.minute'",
        ),
        (
            "/plugins",
            json,
            r#"{"name": "rate-limiting", "config": {"minutes": 5}}"#,
            "did you mean 'config.minute'?",
        ),
        (
            "/services",
            json,
            r#"{"name": "a", "hots": "a.test"}"#,
            "did you mean 'host'?",
        ),
        (
            "/services",
            json,
            r#"{"name": "a", "host": "a.test", "port": "80"}"#,
            "write the number without quotes",
        ),
        ("/routes", json, r#"{"paths": "/a"}"#, "paths: write a list"),
        (
            "/routes",
            json,
            r#"{"paths": ["/a"], "service": "a"}"#,
            "service: write ",
        ),
        ("/services", json, r#"{"name": "a",}"#, "at line 1"),
        (
            "/services",
            form,
            r#"{"name": "a", "host": "b"}"#,
            "Content-Type: application/json",
        ),
        (
            "/services",
            json,
            r#"{"name": "a", "url": "a.test"}"#,
            "begins with http://",
        ),
        (
            "/services",
            json,
            r#"{"name": "a", "host": "http://a.test"}"#,
            "the whole URL as 'url'",
        ),
        ("/routes", json, r#"{"methods": ["get"]}"#, "upper case"),
        (
            "/plugins",
            json,
            r#"{"name": "request-transformer", "config": {"http_method": "get"}}"#,
            "upper case",
        ),
        (
            "/plugins",
            json,
            r#"{"name": "request-transformer", "config": {"add": {"headers": ["x-a"]}}}"#,
            "with a colon",
        ),
        (
            "/plugins",
            json,
            r#"{"name": "opa", "config": {"opa_path": "/a", "include_body": true}}"#,
            "did you mean 'config.include_body_in_opa_input'?",
        ),
        (
            "/plugins",
            json,
            r#"{"name": "opa", "config": {"opa_path": "/a", "opa_host": "http://a.test"}}"#,
            "the port as 'config.opa_port'",
        ),
        (
            "/plugins",
            json,
            r#"{"name": "service-protection", "config": {"limit": 5, "window_size": [1]}}"#,
            "config.limit: write a list",
        ),
        (
            "/services",
            json,
            r#"{"host": "a.test", "client_certificate": {"id":
                "c1f7cb2e-5d7c-4a43-8f2e-5a56b26d7b4b"}}"#,
            "client_certificate: only services with the protocol https or tls",
        ),
        (
            "/plugins",
            json,
            r#"{"name": "acl", "config": {"allow": [false]}}"#,
            "config.allow: put it in quotes",
        ),
        ("/consumers", json, r#"{"username": 5}"#, "username: put it"),
        ("/consumers", json, r#"{"name": "anna"}"#, "username"),
        ("/service", json, "{}", "did you mean /services?"),
    ] {
        let response = node.admin.send("POST", path, headers, body).json();
        let hint = response["hint"].as_str().unwrap_or_default();
        assert!(hint.contains(part), "{path} {body}: {hint}");
    }
}

#[test]
fn a_check_reads_the_files_that_the_settings_name() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("kong.yml").display().to_string();
    std::fs::write(
        &file,
        "_format_version: '3.0'\nservices:\n- name: payments\n",
    )
    .expect("written");
    let done = troop(
        &["check"],
        &[("database", "off"), ("declarative_config", &file)],
    );
    assert!(!done.success);
    let said = done.stderr;
    assert!(
        said.contains("line 3: service 'payments': host: required field missing"),
        "{said}"
    );
}

#[test]
fn verbose_output_shows_settings_without_secrets() {
    let settings = [
        ("prefix", "/nowhere"),
        ("pg_password", "hunter2"),
        ("log_level", "warn"),
    ];
    let quiet = troop(&["health"], &settings);
    assert_eq!(
        quiet.stderr.lines().next(),
        Some("Error: no such prefix: /nowhere; set the node's prefix with -p or TROOP_PREFIX")
    );
    let shown = troop(&["health", "--v"], &settings).stderr;
    assert!(
        shown.contains("the prefix is /nowhere\n") && !shown.contains("log_level"),
        "{shown}"
    );
    let shown = troop(&["health", "--vv"], &settings).stderr;
    assert!(
        shown.contains("log_level = \"warn\"\n") && shown.contains("pg_password = \"******\"\n"),
        "{shown}"
    );
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[test]
fn drain_undo_makes_a_node_ready_again() {
    let node = Node::start(&[]);
    let settings = [("prefix", node.prefix_text())];
    assert!(troop(&["drain"], &settings).success);
    let health = troop(&["health"], &settings);
    assert!(health.success && health.stdout.contains("but draining"));
    assert_eq!(node.status.get("/status/ready").status, 503);
    let done = troop(&["drain", "--undo"], &settings);
    assert_eq!(
        done.stdout,
        "Troop's status successfully changed to 'ready'\n"
    );
    assert_eq!(node.status.get("/status/ready").status, 200);
}
