//! `config diff`, `sync`, `dump` and `lint`.

use std::io::Write;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;
use support::{Folder, Node, Response, Upstream, output, program, troop};

const SHOP: &str = "\
_format_version: '3.0'
_info:
  defaults:
    service: {retries: 1}
_plugin_configs:
  limit: {minute: 5, policy: local}
services:
- name: shop
  url: http://shop.test
  routes:
  - name: shop
    paths: [/shop]
    plugins:
    - {name: rate-limiting, _config: limit}
consumers:
- username: anna
  keyauth_credentials:
  - key: ${{ env \"DECK_KEY\" }}
  groups:
  - name: gold
consumer_groups:
- name: gold
upstreams:
- name: pool
  algorithm: consistent-hashing
  targets:
  - target: 10.0.0.1
";

/// Runs a command with the variable of the file. Returns the exit code and everything printed.
fn run(arguments: &[&str]) -> (i32, String) {
    let done = Command::new(program())
        .args(arguments)
        .env_clear()
        .env("DECK_KEY", "a-secret-key-of-anna")
        .output()
        .expect("the program runs");
    let text = [done.stdout, done.stderr].concat();
    (
        done.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

#[test]
fn a_sync_makes_the_configuration_that_of_the_file() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let file = folder.write("shop.yml", SHOP);
    let old = json!({"name": "old", "host": "old.test"});
    node.admin.add("/services", old);
    let prefix = node.prefix_text();
    let diff = [
        "config",
        "diff",
        &file,
        "-p",
        prefix,
        "--non-zero-exit-code",
    ];
    let (code, text) = run(&diff);
    assert_eq!(code, 2, "{text}");
    for part in [
        "+ service 'shop'",
        "- service 'old'",
        "retries: 1",
        "service: \"shop\"",
        "1 to delete",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("a-secret-key"), "{text}");
    let (code, text) = run(&["config", "sync", &file, "-p", prefix, "--dry-run"]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(node.admin.get("/services/shop").status, 404);
    let (code, text) = run(&["config", "sync", &file, "-p", prefix]);
    assert_eq!(code, 0, "{text}");
    let address = node.admin.to_string();
    let (code, text) = run(&[
        "config",
        "diff",
        &file,
        "-a",
        &address,
        "--non-zero-exit-code",
    ]);
    assert_eq!((code, text.trim()), (0, "No differences."));
    let plugins = node.admin.get("/routes/shop/plugins").expect(200);
    assert_eq!(plugins["data"][0]["config"]["minute"], 5);
    let groups = node
        .admin
        .get("/consumers/anna/consumer_groups")
        .expect(200);
    assert_eq!(groups["data"][0]["name"], "gold");
    assert_eq!(node.admin.get("/services/old").status, 404);

    let changed = folder.write("changed.yml", SHOP.replace("minute: 5", "minute: 6"));
    let (_, text) = run(&["config", "diff", &changed, "-p", prefix]);
    assert!(text.contains("config.minute: 5 -> 6"), "{text}");
    assert!(text.contains("1 to update."), "{text}");
}

#[test]
fn two_files_are_compared_without_a_node() {
    let folder = Folder::create();
    let diff = |old: &str, new: &str| {
        let (old, new) = (folder.write("old.yml", old), folder.write("new.yml", new));
        let against = format!("--against={old}");
        run(&["config", "diff", &new, &against, "--non-zero-exit-code"])
    };
    for same in [SHOP, LOGINS] {
        let (code, text) = diff(same, same);
        assert_eq!(code, 0, "{text}");
    }
    let (code, text) = diff(SHOP, &SHOP.replace("minute: 5", "minute: 6"));
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("config.minute: 5 -> 6"), "{text}");
    assert!(text.contains("1 to update."), "{text}");
}

#[test]
fn a_dump_can_be_synced_to_another_node() {
    let (first, second) = (Node::start(&[]), Node::start(&[]));
    let folder = Folder::create();
    let file = folder.write("shop.yml", SHOP);
    let dump = folder.path("dump.yml");
    for arguments in [
        ["config", "sync", &file, "-p", first.prefix_text()],
        [
            "config",
            "dump",
            "-p",
            first.prefix_text(),
            &format!("-o{dump}"),
        ],
        ["config", "sync", &dump, "-p", second.prefix_text()],
    ] {
        let (code, text) = run(&arguments);
        assert_eq!(code, 0, "{text}");
    }
    let dumped = folder.read("dump.yml");
    assert!(
        !dumped.contains("created_at") && !dumped.contains("connect_timeout"),
        "{dumped}"
    );
    let (_, text) = run(&["config", "diff", &file, "-p", second.prefix_text()]);
    assert_eq!(text.trim(), "No differences.");
}

const LOGINS: &str = "\
_format_version: '3.0'
consumers:
- username: anna
  basicauth_credentials:
  - {username: anna, password: sesame}
  keyauth_enc_credentials:
  - key: a-key-of-anna
  oauth2_credentials:
  - {name: app, client_id: app, client_secret: a-secret, hash_secret: true}
routes:
- {name: all, paths: [/]}
plugins:
- name: basic-auth
- {name: request-termination, config: {status_code: 200}}
";

/// The status of a request with Anna's password, and of one with its hash.
fn logins(node: &Node, hash: &str) -> [u16; 2] {
    ["sesame", hash].map(|password| {
        let login = BASE64_STANDARD.encode(format!("anna:{password}"));
        let login = format!("Basic {login}");
        let headers = [("Authorization", login.as_str())];
        node.proxy.send("GET", "/", &headers, b"").status
    })
}

#[test]
fn passwords_and_tokens_survive_a_sync() {
    let (first, second) = (Node::start(&[]), Node::start(&[]));
    let folder = Folder::create();
    let (file, dump) = (folder.write("shop.yml", LOGINS), folder.path("dump.yml"));
    let prefix = first.prefix_text();
    let (code, text) = run(&["config", "sync", &file, "-p", prefix]);
    assert_eq!(code, 0, "{text}");
    let stored = first.admin.get("/basic-auths/anna").expect(200);
    let hash = stored["password"].as_str().expect("a hash").to_owned();
    assert_eq!(logins(&first, &hash), [200, 401]);

    let client = first.admin.get("/oauth2/app").expect(200);
    let token = json!({"credential": {"id": client["id"]}, "access_token": "t", "expires_in": 0});
    first.admin.add("/oauth2_tokens", token);
    let (_, text) = run(&["config", "diff", &file, "-p", prefix]);
    assert_eq!(text.trim(), "No differences.");
    let changed = folder.write("new.yml", LOGINS.replace("name: app,", "name: new,"));
    let (code, text) = run(&["config", "sync", &changed, "-p", prefix]);
    assert_eq!(code, 0, "{text}");
    first.admin.get("/oauth2_tokens/t").expect(200);

    // another node has the same names with other IDs
    second.admin.add("/consumers", json!({"username": "anna"}));
    let login = json!({"username": "anna", "password": "old"});
    second.admin.add("/consumers/anna/basic-auth", login);
    for arguments in [
        ["config", "dump", "-p", prefix, &format!("-o{dump}")],
        ["config", "sync", &dump, "-p", second.prefix_text()],
    ] {
        let (code, text) = run(&arguments);
        assert_eq!(code, 0, "{text}");
    }
    assert!(!folder.read("dump.yml").contains("oauth2_tokens"));
    assert_eq!(logins(&second, &hash), [200, 401]);
    let (_, text) = run(&["config", "diff", &dump, "-p", second.prefix_text()]);
    assert_eq!(text.trim(), "No differences.");
}

#[test]
fn the_hashes_in_a_dump_of_deck_are_not_taken_for_passwords() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let prefix = node.prefix_text();
    let sync = |text: &str| {
        let (code, text) = run(&["config", "sync", &folder.write("a.yml", text), "-p", prefix]);
        assert_eq!(code, 0, "{text}");
        text
    };
    sync(LOGINS);
    let stored = node.admin.get("/basic-auths/anna").expect(200);
    let hash = stored["password"].as_str().expect("a hash");
    let dump = LOGINS.replace("sesame", &format!("'{hash}'"));
    assert_eq!(sync(&dump).trim(), "No differences.");
    for changed in [
        &dump.replace("anna, password", "anna, tags: [a], password"),
        &dump,
    ] {
        let text = sync(changed);
        assert!(text.contains("1 to update"), "{text}");
        assert_eq!(logins(&node, hash), [200, 401]);
    }
    let (code, text) = run(&["config", "lint", &folder.path("a.yml")]);
    assert_eq!(code, 0, "{text}");
}

#[test]
fn a_dump_has_the_structure_that_deck_expects() {
    let node = Node::start(&[]);
    let pair = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let (cert, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
    let id = node
        .admin
        .add("/certificates", json!({"cert": cert, "key": key}))["id"]
        .clone();
    // entities of different kinds can have the same ID
    let service = json!({"id": id, "name": "s", "url": "https://s.test", "tags": [],
        "client_certificate": {"id": id}});
    node.admin.add("/services", service);
    let upstream = json!({"name": "u", "client_certificate": {"id": id}});
    node.admin.add("/upstreams", upstream);
    node.admin.add("/consumers", json!({"username": "anna"}));
    node.admin.add("/consumers/anna/jwt", json!({}));

    let (folder, prefix) = (Folder::create(), node.prefix_text());
    let file = folder.path("dump.json");
    let (code, text) = run(&["config", "dump", "--json", "-p", prefix, "-o", &file]);
    assert_eq!(code, 0, "{text}");
    let dump: serde_json::Value = serde_json::from_str(&folder.read("dump.json")).expect("JSON");
    assert_eq!(dump["services"][0]["client_certificate"], id);
    assert_eq!(dump["upstreams"][0]["client_certificate"]["id"], id);
    assert_eq!(dump["consumers"][0]["jwt_secrets"][0]["algorithm"], "HS256");
    let (_, text) = run(&["config", "diff", &file, "-p", prefix]);
    assert_eq!(text.trim(), "No differences.");
}

#[test]
fn tags_say_which_entities_belong_to_a_file() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let text = "_format_version: '3.0'\n_info: {select_tags: [team-a]}\nservices:\n- {name: a, \
        host: a.test}\n";
    let file = folder.write("a.yml", text);
    let other = json!({"name": "b", "host": "b.test", "tags": ["team-b"]});
    node.admin.add("/services", other);
    let old = json!({"name": "old", "host": "b.test", "tags": ["team-a"]});
    node.admin.add("/services", old);
    let (code, text) = run(&["config", "sync", &file, "-p", node.prefix_text()]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(node.admin.get("/services/b").status, 200);
    assert_eq!(node.admin.get("/services/old").status, 404);
    assert_eq!(
        node.admin.get("/services/a").expect(200)["tags"],
        json!(["team-a"])
    );
    let taken = folder.write("b.yml", folder.read("a.yml").replace("name: a", "name: b"));
    let (code, text) = run(&["config", "sync", &taken, "-p", node.prefix_text()]);
    assert_eq!(code, 1);
    assert!(
        text.contains("service 'b'") && text.contains("another file"),
        "{text}"
    );
}

/// The Admin API has no tags for memberships and routes of `degraphql`.
#[test]
fn entities_without_tags_belong_to_a_file_too() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let text = r#"
_format_version: "3.0"
_info: {select_tags: [t]}
consumer_groups:
- name: gold
consumers:
- username: anna
  groups: [{name: gold}]
services:
- name: a
  host: a.test
  degraphql_routes: [{uri: /a, query: "{ a }"}]
"#;
    let file = folder.write("t.yml", text);
    for expected in ["is in sync", "No differences."] {
        let (code, text) = run(&["config", "sync", &file, "-p", node.prefix_text()]);
        assert!(code == 0 && text.contains(expected), "{text}");
    }
    let dump = [
        "config",
        "dump",
        "--select-tag",
        "t",
        "-p",
        node.prefix_text(),
    ];
    let (_, text) = run(&dump);
    assert!(
        text.contains("degraphql_routes:") && text.contains("groups:"),
        "{text}"
    );
}

#[test]
fn an_invalid_entity_changes_nothing() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let used = json!({"name": "s", "host": "a.test"});
    node.admin.add("/services", used);
    let file = folder.write("bad.yml", "_format_version: '3.0'\nservices:\n- name: a\n");
    let (code, text) = run(&["config", "sync", &file, "-p", node.prefix_text()]);
    assert_eq!(code, 1);
    assert!(
        text.contains("line 3: service 'a': host: required field missing"),
        "{text}"
    );
    assert_eq!(node.admin.get("/services/s").status, 200);
}

#[test]
fn an_entity_that_the_file_refers_to_is_not_deleted() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let prefix = node.prefix_text();
    let sync = |text: &str| run(&["config", "sync", &folder.write("a.yml", text), "-p", prefix]);
    assert_eq!(sync(SHOP).0, 0);
    let (code, text) = sync(&SHOP.replace("consumer_groups:\n- name: gold\n", ""));
    assert_eq!(code, 1);
    assert!(text.contains("would delete them: group 'gold'"), "{text}");
    assert_eq!(sync(SHOP).1.trim(), "No differences.");
}

/// A file with many consumers.
fn consumers(count: usize) -> String {
    let consumers = (0..count).map(|number| format!("- username: user-{number}\n"));
    format!(
        "_format_version: '3.0'\nconsumers:\n{}",
        consumers.collect::<String>()
    )
}

fn count(node: &Node, entity: &str) -> serde_json::Value {
    node.admin
        .get(&format!("/{entity}?total=1&size=1"))
        .expect(200)["total"]
        .clone()
}

#[test]
#[ignore = "slow"]
fn thousands_of_differences_are_one_change() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let file = folder.write("many.yml", consumers(1_500));
    let (code, text) = run(&["config", "sync", &file, "-p", node.prefix_text()]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(count(&node, "consumers"), 1_500);
    let changes = node.admin.get("/changes").expect(200);
    assert_eq!(changes["data"].as_array().map(Vec::len), Some(1));
    assert!(node.run(&["undo"]).success);
    assert_eq!(count(&node, "consumers"), 0);
}

#[test]
#[ignore = "slow"]
fn a_sync_that_is_too_large_changes_nothing_unless_it_may_be_made_in_parts() {
    let node = Node::start(&[("nginx_admin_client_max_body_size", "200k")]);
    let folder = Folder::create();
    let file = folder.write("many.yml", consumers(2_000));
    let address = node.admin.to_string();
    let sync = ["config", "sync", &file, "--address", &address, "--in-parts"];
    let (code, text) = run(&sync[..5]);
    assert!(code == 1 && text.contains("--in-parts"), "{text}");
    assert_eq!(count(&node, "consumers"), 0);
    let (code, text) = run(&sync);
    assert_eq!(code, 0, "{text}");
    assert_eq!(count(&node, "consumers"), 2_000);
}

#[test]
#[ignore = "slow"]
fn a_sync_in_parts_never_opens_a_route() {
    let node = Node::start(&[("nginx_admin_client_max_body_size", "8k")]);
    let (folder, address) = (Folder::create(), node.admin.to_string());
    let services = |prefix: &str, plugins: &[&str]| -> Vec<_> {
        let plugins = Vec::from_iter(plugins.iter().map(|name| json!({"name": name})));
        let service = |at| {
            json!({"name": format!("{prefix}{at}"), "url": "http://127.0.0.1:1",
            "routes": [{"name": format!("r{at}"), "paths": [format!("/{at}")]}],
            "plugins": plugins})
        };
        (0..40).map(service).collect()
    };
    let consumer = |at| {
        json!({"username": format!("c{at}"),
        "plugins": [{"name": "request-termination", "route": "r0"}]})
    };
    let consumers = Vec::from_iter((0..40).map(consumer));
    let guarded = services("a", &["key-auth"]);
    let (synced, refused) = ("is in sync", "can't be divided");
    for (mut state, expected) in [
        (json!({"services": guarded}), synced),
        (json!({"services": guarded, "consumers": consumers}), synced),
        (
            json!({"services": services("b", &[]), "plugins": [{"name": "key-auth"}]}),
            refused,
        ),
    ] {
        state["_format_version"] = "3.0".into();
        let file = folder.write("state.json", state.to_string());
        let arguments = ["config", "sync", &file, "--address", &address, "--in-parts"];
        let (code, text) = std::thread::scope(|scope| {
            let sync = scope.spawn(|| run(&arguments));
            for at in (0..40).cycle().take_while(|_| !sync.is_finished()) {
                let status = node.proxy.get(&format!("/{at}")).status;
                assert!(matches!(status, 401 | 404), "{status}");
            }
            sync.join().expect("a result")
        });
        assert!(text.contains(expected), "{text}");
        assert!(text.contains("several changes"), "{text}");
        assert_eq!(code == 0, expected == synced);
    }
}

#[test]
fn without_a_database_a_sync_replaces_the_configuration() {
    let folder = Folder::create();
    let declared = folder.write("kong.yml", "_format_version: '3.0'\n");
    let node = Node::start(&[("database", "off"), ("declarative_config", &declared)]);
    let file = folder.write("shop.yml", SHOP);
    let address = node.admin.to_string();
    for expected in ["kong.yml and discards these changes", "No differences."] {
        let (code, text) = run(&["config", "sync", &file, "--address", &address]);
        assert!(code == 0 && text.contains(expected), "{text}");
    }
}

#[test]
fn without_a_database_concurrent_syncs_keep_each_others_entities() {
    let (node, folder) = (Node::start(&[("database", "off")]), Folder::create());
    let address = &node.admin.to_string();
    std::thread::scope(|scope| {
        for team in ["a", "b", "c", "d"] {
            let text = format!(
                "_format_version: '3.0'\n_info: {{select_tags: [{team}]}}\n\
                 consumers: [{{username: {team}}}]\n"
            );
            let file = folder.write(&format!("{team}.yml"), text);
            scope.spawn(move || {
                let (code, text) = run(&["config", "sync", &file, "--address", address]);
                assert_eq!(code, 0, "{text}");
            });
        }
    });
    assert_eq!(count(&node, "consumers"), 4);
}

#[test]
#[ignore = "slow"]
fn identical_concurrent_syncs_all_succeed() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let address = &node.admin.to_string();
    let consumers: Vec<_> = (0..200)
        .map(|n| json!({"username": format!("c{n}")}))
        .collect();
    let document = json!({"_format_version": "3.0", "consumers": consumers});
    let file = &folder.write("consumers.json", document.to_string());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(move || {
                let (code, text) = run(&["config", "sync", file, "--address", address]);
                assert_eq!(code, 0, "{text}");
            });
        }
    });
}

#[test]
fn without_a_database_a_sync_keeps_unchanged_entities() {
    let folder = Folder::create();
    let document = |more: &str| {
        format!("_format_version: '3.0'\nservices:\n- {{name: a, host: a.test{more}}}\n")
    };
    let declared = folder.write("kong.yml", document(", created_at: 1000, updated_at: 1000"));
    let node = Node::start(&[("database", "off"), ("declarative_config", &declared)]);
    let before = node.admin.get("/services/a").expect(200);
    let file = folder.write("new.yml", document("") + "- {name: b, host: b.test}\n");
    let (code, text) = run(&[
        "config",
        "sync",
        &file,
        "--address",
        &node.admin.to_string(),
    ]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(node.admin.get("/services/a").expect(200), before);
}

#[test]
fn a_password_that_is_typed_into_a_dump_is_hashed() {
    let upstream = Upstream::start("ok");
    let (node, folder) = (Node::with_route_to(&upstream, &[]), Folder::create());
    node.add_plugin("basic-auth", json!({}));
    node.admin.add("/consumers", json!({"username": "anna"}));
    let credential = json!({"username": "anna", "password": "old"});
    let stored = node.admin.add("/consumers/anna/basic-auth", credential);
    let address = node.admin.to_string();
    let dump = troop(&["config", "dump", "--address", &address], &[]).stdout;
    let hash = stored["password"].as_str().expect("a hash");
    let file = folder.write("kong.yml", dump.replace(hash, "sesame"));
    let (code, text) = run(&["config", "sync", &file, "--address", &address]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(logins(&node, hash), [200, 401]);
}

#[test]
fn a_file_can_have_the_ids_of_memberships_and_swap_custom_ids() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let address = node.admin.to_string();
    let sync = |anna: u8, bob: u8| {
        let document = json!({"_format_version": "3.0", "consumer_groups": [{"name": "g"}],
            "consumers": [{"username": "anna", "custom_id": anna.to_string()},
                {"username": "bob", "custom_id": bob.to_string()}],
            "consumer_group_consumers": [{"id": "5e9f0b3c-7d2a-4c1e-8f6b-0a1b2c3d4e5f",
                "consumer": "anna", "consumer_group": "g"}]});
        let file = folder.write("kong.json", document.to_string());
        let (code, text) = run(&["config", "sync", &file, "--address", &address]);
        assert_eq!(code, 0, "{text}");
        node.admin.get("/consumers/anna").expect(200)["id"].clone()
    };
    assert_eq!(sync(1, 2), sync(2, 1));
}

#[test]
fn lint_reports_mistakes_with_their_reasons() {
    let folder = Folder::create();
    let document = "_format_version: '3.0'\nservices:\n- name: a\n  host: a.test\n  routes:\n  - \
        {name: one, paths: [/a]}\n  - {name: two, paths: [/a]}\n";
    let file = folder.write("kong.yml", document);
    let lint = troop(&["config", "lint", &file], &[]);
    assert!(!lint.success);
    for part in [
        "competes for its requests",
        "is open to everybody",
        "  why: ",
        "  fix: ",
    ] {
        assert!(lint.stdout.contains(part), "{part}: {}", lint.stdout);
    }
    assert!(troop(&["config", "lint", &file, "--fail-on", "never"], &[]).success);
    let unknown = folder.write("typo.yml", document.replace("paths", "pats"));
    let lint = troop(&["config", "lint", &unknown], &[]);
    assert!(
        lint.stderr.contains("did you mean 'paths'?"),
        "{}",
        lint.stderr
    );
}

#[test]
fn files_with_grpc_services_get_no_warning() {
    let folder = Folder::create();
    let document = "_format_version: '3.0'\nservices:\n- name: g\n  url: grpc://g.test:50051\n";
    let file = folder.write("kong.yml", document);
    let parse = troop(&["config", "parse", &file], &[]);
    assert!(
        parse.success && !parse.stderr.contains("'g'"),
        "{}",
        parse.stderr
    );
}

#[test]
fn lint_accepts_plugins_that_use_redis() {
    let folder = Folder::create();
    let document = "_format_version: '3.0'\nplugins:\n- name: rate-limiting\n  config: {minute: 5, \
        policy: redis, redis: {host: redis.test}}\n";
    let file = folder.write("kong.yml", document);
    let lint = troop(&["config", "lint", &file], &[]);
    assert!(lint.success, "{}{}", lint.stdout, lint.stderr);
}

#[test]
fn a_wrong_address_says_what_to_do() {
    let mut command = Command::new(program());
    let done = output(
        command
            .args(["config", "diff", "-", "--address", "http://127.0.0.1:1"])
            .env_clear(),
    );
    assert!(
        !done.success && done.stderr.contains("doesn't respond"),
        "{}",
        done.stderr
    );
}

/// Kong has no `/batch`.
#[test]
fn a_kong_gets_a_request_for_each_difference() {
    let kong = Upstream::respond(|request| {
        let body = match (request.method.as_str(), request.path.as_str()) {
            ("GET", "/") => json!({"version": "3.10.0", "configuration": {"database": "postgres"}}),
            ("GET", _) => json!({"data": [], "next": null}),
            _ => request.text().parse().unwrap_or_default(),
        };
        Response::ok(body.to_string()).with("Content-Type", "application/json")
    });
    let folder = Folder::create();
    let document = "_format_version: '3.0'\nservices:\n- {name: a, host: a.test, routes: [{name: \
        r, paths: [/a]}]}\nconsumers:\n- username: anna\n  basicauth_credentials: [{username: \
        anna, password: sesame}]\n";
    let file = folder.write("kong.yml", document);
    let address = kong.url();
    let (code, text) = run(&["config", "sync", &file, "--address", &address]);
    // this one forgets what it gets
    assert!(
        code == 1 && text.contains("these differences remain"),
        "{text}"
    );
    let mut requests = kong.requests();
    requests.retain(|request| request.method != "GET");
    let paths: Vec<_> = requests
        .iter()
        .map(|request| request.path.as_str())
        .collect();
    assert_eq!(
        paths,
        ["/services", "/routes", "/consumers", "/basic-auths"]
    );
    let login: serde_json::Value =
        serde_json::from_str(&requests[requests.len() - 1].text()).expect("a credential");
    assert_eq!(login["password"], "sesame");

    let hashes = format!("_transform: false\n{document}");
    let hashes = folder.write("hashes.yml", hashes);
    let (code, text) = run(&["config", "sync", &hashes, "--address", &address]);
    assert_eq!(code, 1);
    assert!(text.contains("has hashes of passwords"), "{text}");
}

#[test]
fn a_lost_connection_leaves_no_false_certainty() {
    let node = Upstream::serve(|request, connection| {
        let body = match (request.method.as_str(), request.path.as_str()) {
            ("GET", "/") => json!({"troop_version": "0.1.0", "configuration": {}}),
            ("GET", _) => json!({"data": [], "next": null}),
            _ => return Err(std::io::ErrorKind::ConnectionReset.into()),
        };
        connection.write_all(&Response::ok(body.to_string()).to_bytes("GET"))
    });
    let folder = Folder::create();
    let file = folder.write("shop.yml", SHOP);
    let (code, text) = run(&["config", "sync", &file, "--address", &node.url()]);
    assert_eq!(code, 1);
    assert!(text.contains("may be in effect"), "{text}");
}

#[test]
fn a_dash_is_the_standard_output() {
    let node = Node::start(&[]);
    node.admin.add("/consumers", json!({"username": "anna"}));
    for arguments in [["config", "dump", "-o-"], ["config", "db_export", "-"]] {
        assert!(
            node.run(&arguments).stdout.contains("anna"),
            "{arguments:?}"
        );
    }
}

#[test]
fn passwords_that_stop_working_are_reported() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let backup = folder.path("backup.yml");
    node.admin.add("/consumers", json!({"username": "anna"}));
    assert!(node.run(&["config", "db_export", &backup]).success);
    assert_eq!(node.admin.delete("/consumers/anna").status, 204);
    let anna = node.admin.add("/consumers", json!({"username": "anna"}));
    let login = json!({"username": "app", "password": "sesame"});
    node.admin.add("/consumers/anna/basic-auth", login);
    let dump = node.run(&["config", "dump"]).stdout;
    let moved = dump.replace(
        anna["id"].as_str().expect("an ID"),
        &uuid::Uuid::new_v4().to_string(),
    );
    let moved = folder.write("moved.yml", moved.replace("anna", "ben"));
    let (_, text) = run(&["config", "diff", &moved, "-p", node.prefix_text()]);
    assert!(
        text.contains("the password of 'app' stops working"),
        "{text}"
    );
    let (_, text) = run(&["config", "db_import", &backup, "-p", node.prefix_text()]);
    assert!(text.contains("passwords again"), "{text}");
}

#[test]
fn single_nodes_with_a_store_derive_their_own_ids() {
    let folder = Folder::create();
    let file = folder.write("shop.yml", SHOP);
    for (settings, are_same) in [(&[][..], false), (&[("database", "off")], true)] {
        let [first, second] = [(); 2].map(|()| {
            let node = Node::start(settings);
            let (code, text) = run(&["config", "sync", &file, "-p", node.prefix_text()]);
            assert_eq!(code, 0, "{text}");
            ["/routes", "/consumers", "/plugins"]
                .map(|path| node.admin.get(path).expect(200)["data"][0]["id"].clone())
        });
        for (first, second) in first.iter().zip(&second) {
            assert_eq!(first == second, are_same, "{first} and {second}");
        }
    }
}

#[test]
fn each_sync_to_a_node_derives_the_same_ids() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let file = folder.write("shop.yml", SHOP);
    let [first, second] = [(); 2].map(|()| {
        run(&["config", "sync", &file, "-p", node.prefix_text()]);
        let route = node.admin.get("/routes/shop").expect(200);
        assert_eq!(node.admin.delete("/routes/shop").status, 204);
        route["id"].clone()
    });
    assert_eq!(first, second);
}
