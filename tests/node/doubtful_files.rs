//! Troop refuses a file that it would have to guess about, and accepts the ordinary ones.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use support::{Folder, Node, Output, troop};

fn write(folder: &Folder, mut document: Value) -> String {
    document["_format_version"] = "3.0".into();
    folder.write("kong.json", format!("{document:#}"))
}

/// Runs `troop config COMMAND` on a document, and returns its success and all of its output.
fn run_config(command: &str, document: Value) -> (bool, String) {
    let folder = Folder::create();
    let done = troop(&["config", command, &write(&folder, document)], &[]);
    (done.success, done.stdout + &done.stderr)
}

fn with_password(password: &str) -> Value {
    json!({
        "consumers": [{"id": "11111111-1111-4111-8111-111111111111", "username": "anna",
            "basicauth_credentials": [{"username": "anna", "password": password}]}],
        "routes": [{"name": "all", "paths": ["/"]}],
        "plugins": [{"name": "basic-auth"},
            {"name": "request-termination", "config": {"status_code": 200}}],
    })
}

fn sync(node: &Node, document: Value) -> Output {
    let folder = Folder::create();
    node.run(&["config", "sync", &write(&folder, document)])
}

fn login(node: &Node, password: &str) -> u16 {
    let encoded = BASE64_STANDARD.encode(format!("anna:{password}"));
    let value = format!("Basic {encoded}");
    let headers = [("Authorization", value.as_str())];
    node.proxy.send("GET", "/", &headers, "").status
}

#[test]
fn a_file_must_say_whether_a_digest_is_a_hash_or_a_password() {
    let (first, second) = (Node::start(&[]), Node::start(&[]));
    assert!(sync(&first, with_password("sesame")).success);
    let stored = first.admin.get("/basic-auths/anna").expect(200);
    let hash = stored["password"].as_str().expect("a hash");
    let mut dump = with_password(hash);

    let refused = sync(&second, dump.clone());
    assert!(!refused.success, "{refused:?}");
    assert!(refused.stderr.contains("_transform: false"), "{refused:?}");
    second.admin.get("/consumers/anna").expect(404);
    assert!(!run_config("parse", dump.clone()).0);

    dump["_transform"] = false.into();
    assert!(sync(&second, dump.clone()).success);
    assert_eq!([login(&second, "sesame"), login(&second, hash)], [200, 401]);

    let password = "0123456789abcdef".repeat(4);
    let mut file = with_password(&password);
    file["_transform"] = true.into();
    assert!(sync(&second, file).success);
    assert_eq!(login(&second, &password), 200);
}

#[test]
fn other_passwords_and_keys_need_no_mark() {
    for password in ["$uper$ecret$1".to_owned(), "a".repeat(32), "z".repeat(40)] {
        let mut document = with_password(&password);
        let keys = json!([{"key": "a".repeat(40)}]);
        document["consumers"][0]["keyauth_credentials"] = keys;
        let (is_valid, text) = run_config("parse", document);
        assert!(is_valid, "{password}: {text}");
    }
}

#[test]
fn nodes_with_a_common_name_refuse_what_each_would_choose_itself() {
    let canary = |mut config: Value| {
        config["upstream_port"] = 81.into();
        json!({"name": "canary", "config": config})
    };
    let with_secret = json!({"name": "session", "config": {"secret": "a-long-random-secret"}});

    for (plugin, missing) in [
        (json!({"name": "session"}), Some("config.secret")),
        (canary(json!({})), Some("config.start")),
        (canary(json!({"start": 0.1})), Some("config.start")),
        (with_secret, None),
        (json!({"name": "session", "enabled": false}), None),
        (canary(json!({"start": 1_800_000_000})), None),
        (canary(json!({"percentage": 10})), None),
    ] {
        let folder = Folder::create();
        let file = write(&folder, json!({"plugins": [{"name": "cors"}, plugin]}));
        let check = |name: &str| {
            let settings = [
                ("database", "off"),
                ("declarative_config", file.as_str()),
                ("cluster_name", name),
            ];
            troop(&["check", "-p", &folder.path("prefix")], &settings)
        };

        let (alone, named) = (check(""), check("production"));
        assert!(alone.success, "{plugin}: {alone:?}");
        assert_eq!(named.success, missing.is_none(), "{plugin}: {named:?}");
        if let Some(option) = missing {
            assert!(named.stderr.contains(option), "{named:?}");
        }
    }
}

fn with_redis_password(password: &str) -> Value {
    let redis = json!({"host": "redis.test", "password": password});
    let config = json!({"hour": 2, "policy": "redis", "redis": redis});
    json!({"plugins": [{"name": "rate-limiting", "config": config}]})
}

#[test]
fn variables_in_parentheses_are_named() {
    let (is_valid, text) = run_config("parse", with_redis_password("$(REDIS_PASSWORD)"));
    assert!(!is_valid && text.contains("REDIS_PASSWORD"), "{text}");

    for (value, is_variable) in [("$(PROVIDER_API_KEY)", true), ("$(headers.key)", false)] {
        let config = json!({"add": {"headers": [format!("Authorization:Bearer {value}")]}});
        let plugins = json!([{"name": "request-transformer", "config": config}]);
        let (_, text) = run_config("lint", json!({"plugins": plugins}));
        assert_eq!(text.contains("shell-variable"), is_variable, "{text}");
    }
}

#[test]
fn lint_only_reports_references_that_a_node_takes_as_text() {
    let reference = "{vault://env/redis-secret}";
    let (_, text) = run_config("lint", with_redis_password(reference));
    assert_eq!(text, "No mistakes found.\n");

    let plugin = json!({"name": "request-termination", "config": {"message": reference}});
    let (_, text) = run_config("lint", json!({"plugins": [plugin]}));
    assert!(text.contains("literal-reference"), "{text}");
}

#[test]
fn nan_is_named_as_no_number() {
    for value in ["NaN", "Infinity"] {
        let folder = Folder::create();
        let service = format!(r#"{{"host": "a.test", "read_timeout": {value}}}"#);
        let text = format!(r#"{{"_format_version": "3.0", "services": [{service}]}}"#);
        let done = troop(&["config", "parse", &folder.write("kong.json", text)], &[]);
        let expected = format!("{value} isn't a number");
        assert!(done.stderr.contains(&expected), "{done:?}");
    }
}

#[test]
fn a_byte_order_mark_is_no_part_of_a_password_or_token() {
    let folder = Folder::create();
    let password = "a-long-password-of-the-admin";
    let file = folder.write("password", format!("\u{feff}{password}\r\n"));
    let node = Node::start(&[("password_file", &file)]);

    let address = node.admin.to_string();
    for token in [password, &format!("@{file}")] {
        let done = troop(&["config", "dump", "-a", &address, "--token", token], &[]);
        assert!(done.success, "{done:?}");
    }
}
