//! The placeholders of hidden secrets: where they appear, and that no write stores them.

use serde_json::{Value, json};
use support::{Folder, Node, certificates, troop};

use crate::teams::Installation;

const HIDDEN: &str = "******";
const ERROR: &str = "placeholder of a hidden secret";

/// Entities with a placeholder: the path of their collection, their list in a file, and fields.
fn with_placeholders() -> Vec<(&'static str, &'static str, Value)> {
    let headers = json!({"add": {"headers": [format!("X-Gateway-Key:{HIDDEN}")]}});
    let log = json!({"http_endpoint": "http://REDACTED@127.0.0.1:1/"});
    vec![
        ("key-auth", "keyauth_credentials", json!({"key": HIDDEN})),
        (
            "key-auth-enc",
            "keyauth_enc_credentials",
            json!({"key": HIDDEN}),
        ),
        (
            "basic-auth",
            "basicauth_credentials",
            json!({"username": "a", "password": HIDDEN}),
        ),
        (
            "jwt",
            "jwt_secrets",
            json!({"key": "app", "secret": HIDDEN}),
        ),
        (
            "plugins",
            "plugins",
            json!({"name": "request-transformer", "config": headers}),
        ),
        (
            "plugins",
            "plugins",
            json!({"name": "zipkin", "config": log}),
        ),
    ]
}

#[track_caller]
fn assert_rejected(text: &str) {
    assert!(text.contains(ERROR), "{text}");
}

#[test]
#[ignore = "slow"]
fn no_way_of_writing_stores_a_placeholder() {
    let (node, dbless) = (Node::start(&[]), Node::start(&[("database", "off")]));
    let folder = Folder::create();
    node.admin.add("/consumers", json!({"username": "anna"}));

    for (collection, list, body) in with_placeholders() {
        let path = format!("/consumers/anna/{collection}");
        let element = format!("{path}/00000000-0000-4000-8000-000000000001");
        let batch = json!({"requests": [{"method": "POST", "path": path, "body": body}]});
        assert_rejected(&node.admin.post(&path, body.clone()).text());
        assert_rejected(&node.admin.put(&element, body.clone()).text());
        assert_rejected(&node.admin.post("/batch", batch).text());

        let consumer = json!({"username": "anna", list: [body]});
        let document = json!({"_format_version": "3.0", "consumers": [consumer]});
        let file = folder.write("kong.json", document.to_string());
        assert_rejected(&dbless.admin.post("/config", document).text());
        for command in ["sync", "db_import", "lint", "parse"] {
            let done = node.run(&["config", command, &file]);
            assert!(!done.success, "{command}: {done:?}");
            assert_rejected(&done.stderr);
        }
    }
    let changes = node.admin.get("/changes").expect(200);
    assert!(changes["data"][1].is_null(), "{changes}");
}

#[test]
fn an_update_does_not_replace_a_secret_with_a_placeholder() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/consumers", json!({"username": "anna"}));
    admin.add("/consumers/anna/key-auth", json!({"key": "real"}));
    let config = json!({"minute": 5, "redis": {"password": "real"}});
    admin.add(
        "/plugins",
        json!({"name": "rate-limiting", "instance_name": "p", "config": config}),
    );

    let redis = json!({"config": {"redis": {"password": HIDDEN}}});
    for response in [
        admin.patch("/key-auths/real", json!({"key": HIDDEN})),
        admin.put(&format!("/consumers/anna/key-auth/{HIDDEN}"), json!({})),
        admin.patch("/plugins/p", redis),
        admin.form("PATCH", "/plugins/p", "config.redis_password=******"),
        admin.post("/rbac/users", json!({"name": "a", "user_token": HIDDEN})),
    ] {
        assert_rejected(&response.expect(400).to_string());
    }
}

#[test]
fn asterisks_that_stand_for_no_secret_are_stored() {
    let node = Node::start(&[]);
    let masking = json!({"replace": {"json": [format!("password:{HIDDEN}")]}});
    node.add_plugin("response-transformer", masking);
    node.add_plugin("request-termination", json!({"message": HIDDEN}));
    let consumer = json!({"username": HIDDEN, "tags": [format!("key:{HIDDEN}")]});
    node.admin.add("/consumers", consumer);
    let key = json!({"key": format!("a{HIDDEN}b"), "consumer": {"username": HIDDEN}});
    node.admin.add("/key-auths", key);
}

/// A file for the tag `shop` with secrets of many kinds.
fn file_with_secrets(folder: &Folder) -> Value {
    let keys = tempfile::tempdir().expect("a folder");
    let [_, cert, key] = certificates::create(keys.path(), "shop.test")
        .map(|path| std::fs::read_to_string(path).expect("a file"));
    let headers = json!({"add": {"headers": ["X-Gateway-Key:s3cret-header"]}});
    let document = json!({
        "_format_version": "3.0",
        "_info": {"select_tags": ["files"]},
        "certificates": [{"cert": cert, "key": key, "snis": [{"name": "shop.test"}]}],
        "services": [{"name": "files", "host": "a.test",
            "plugins": [{"name": "request-transformer", "config": headers}]}],
        "consumers": [
            {"username": "anna",
                "keyauth_credentials": [{"key": "s3cret-1"}, {"key": "s3cret-2"}],
                "keyauth_enc_credentials": [{"key": "s3cret-3"}],
                "basicauth_credentials": [{"username": "anna", "password": "s3cret-4"}],
                "jwt_secrets": [{"key": "anna", "secret": "s3cret-5"}]},
            {"username": "bob", "keyauth_credentials": [{}, {}]},
        ],
    });
    folder.write("kong.json", document.to_string());
    document
}

#[test]
#[ignore = "slow"]
fn a_viewer_compares_everything_except_secrets() {
    let (gateway, folder) = (Installation::start(), Folder::create());
    let mut document = file_with_secrets(&folder);
    let file = folder.path("kong.json");
    let synced = gateway.run("ada", &["config", "sync", &file]);
    assert!(synced.success, "{synced:?}");

    let diff = ["config", "diff", "--non-zero-exit-code", &file];
    for (name, is_viewer) in [("ada", false), ("vera", true), ("vic", true)] {
        let same = gateway.run(name, &diff);
        assert!(same.success, "{name}: {same:?}");
        assert_eq!(same.stderr.contains("secrets weren't compared"), is_viewer);
    }

    let keys = &mut document["consumers"][0]["keyauth_credentials"];
    keys.as_array_mut().expect("a list").pop();
    document["services"][0]["plugins"][0]["config"]["add"]["headers"] = json!([]);
    folder.write("kong.json", document.to_string());
    for name in ["ada", "vera", "vic"] {
        let changed = gateway.run(name, &diff);
        assert!(
            changed.stdout.contains("1 to delete, 1 to update."),
            "{name}: {changed:?}"
        );
        assert!(
            changed.stdout.contains("X-Gateway-Key:******"),
            "{name}: {changed:?}"
        );
        assert!(
            !format!("{changed:?}").contains("s3cret"),
            "{name}: {changed:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_dump_says_if_its_secrets_are_hidden() {
    let (gateway, folder) = (Installation::start(), Folder::create());
    for (name, is_hidden) in [
        ("ada", false),
        ("tom", false),
        ("max", false),
        ("vera", true),
    ] {
        let dump = gateway.run(name, &["config", "dump"]);
        assert_eq!(
            dump.stdout.starts_with("# secrets are hidden"),
            is_hidden,
            "{dump:?}"
        );
        assert_eq!(
            dump.stderr.contains("secrets are hidden"),
            is_hidden,
            "{dump:?}"
        );

        let file = folder.write("dump.yml", &dump.stdout);
        let parsed = troop(&["config", "parse", &file], &[]);
        assert_eq!(parsed.stderr.contains(ERROR), is_hidden, "{parsed:?}");
    }
}

#[test]
fn an_empty_variable_does_not_become_a_random_key() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let run = |command: &str, consumer: &str| {
        let text = format!("_format_version: '3.0'\nconsumers:\n- username: anna\n{consumer}");
        let file = folder.write("kong.yml", text);
        let mut program = std::process::Command::new(support::program());
        program.args(["config", command, &file, "-p", node.prefix_text()]);
        support::output(program.env_clear().env("DECK_EMPTY", ""))
    };
    for command in ["lint", "sync"] {
        let refused = run(
            command,
            "  keyauth_credentials:\n  - key: ${{ env \"DECK_EMPTY\" }}",
        );
        assert!(
            !refused.success && refused.stderr.contains("DECK_EMPTY"),
            "{refused:?}"
        );
        let optional = run(command, "  custom_id: ${{ env \"DECK_EMPTY\" }}");
        assert!(optional.success, "{optional:?}");
    }
    assert_eq!(node.admin.get("/key-auths").expect(200)["data"], json!([]));
}

#[test]
fn a_node_starts_with_a_placeholder_that_lets_nobody_in() {
    let upstream = support::Upstream::start("ok");
    let service = |name: &str| {
        json!({"name": name, "url": upstream.url(), "plugins": [{"name": name}],
            "routes": [{"paths": [format!("/{name}")]}]})
    };
    let anna = json!({"username": "anna", "keyauth_credentials": [{"key": HIDDEN}],
        "basicauth_credentials": [{"username": "anna", "password": HIDDEN}]});
    let bob = json!({"username": "bob", "keyauth_credentials": [{"key": "bobs-key"}]});
    let document = json!({"_format_version": "3.0", "consumers": [anna, bob],
        "services": [service("key-auth"), service("basic-auth")]});
    let text = document.to_string();
    let node = Node::start(&[("database", "off"), ("declarative_config_string", &text)]);

    assert_eq!(node.proxy.get("/key-auth?apikey=bobs-key").status, 200);
    assert_eq!(node.proxy.get("/key-auth?apikey=******").status, 401);
    let password = [("Authorization", "Basic YW5uYToqKioqKio=")];
    let response = node.proxy.send("GET", "/basic-auth", &password, "");
    assert_eq!(response.status, 401);

    support::wait_for("both credentials have an alert", || {
        let alerts = node.admin.get("/alerts").expect(200).to_string();
        alerts.matches("of consumer 'anna' has no secret").count() == 2
    });
}
