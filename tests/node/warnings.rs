//! Warnings of `config lint`, `diff`, `sync` and `undo`.

use serde_json::json;
use support::{Folder, Node, troop};

const USES: &str = "\
_format_version: '3.0'
services: [{name: pay, host: pool}]
plugins:
- {name: key-auth, service: pay, config: {anonymous: guest}}
- {name: acl, config: {deny: [gold], include_consumer_groups: true}}
- {name: rate-limiting, config: {minute: 1, redis: {password: '{vault://team/redis}'}}}
";
const USED: &str = "\
upstreams: [{name: pool}]
consumers: [{username: guest}]
consumer_groups: [{name: gold}]
vaults: [{name: env, prefix: team}]
";

#[test]
fn a_diff_warns_about_names_that_are_still_used() {
    let folder = Folder::create();
    let old = folder.write("old.yml", format!("{USES}{USED}"));
    let new = folder.write("new.yml", USES);
    let text = troop(&["config", "diff", &new, "--against", &old], &[]).stderr;
    for part in [
        "plugin 'key-auth' of service 'pay' still has 'guest' in config.anonymous",
        "upstream will have the name pool, which is used by service 'pay'.",
        "group will have the name gold, which is used by plugin 'acl'.",
        "vault will have the prefix team, which is used by plugin 'rate-limiting'.",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn undo_warns_about_an_upstream_that_is_still_used() {
    let node = Node::start(&[]);
    let admin = &node.admin;
    admin.add("/services", json!({"name": "pay", "host": "pool"}));
    admin.add("/services", json!({"host": "pool", "enabled": false}));
    admin.add("/upstreams", json!({"name": "pool"}));
    let text = troop(&["undo", "-p", node.prefix_text()], &[]).stderr;
    assert!(
        text.contains("upstream will have the name pool, which is used by service 'pay'."),
        "{text}"
    );
}

#[test]
fn a_sync_reports_another_id_and_deleted_tokens() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let admin = &node.admin;
    admin.add("/consumers", json!({"username": "anna"}));
    admin.add("/consumers/anna/oauth2", json!({"name": "idle"}));
    let client = admin.add("/consumers/anna/oauth2", json!({"name": "app"}));
    let token = json!({"credential": {"id": client["id"]}, "expires_in": 0});
    admin.add("/oauth2_tokens", token);
    let id = "11111111-1111-4111-8111-111111111111";
    let file = json!({"_format_version": "3.0", "consumers": [{"username": "anna", "id": id}]});
    let file = folder.write("anna.json", file.to_string());
    let done = troop(&["config", "sync", &file, "-p", node.prefix_text()], &[]);
    let (text, warnings) = (done.stdout, done.stderr);
    assert!(text.contains("'anna', as the ID differs"), "{text}");
    assert!(warnings.contains("deletes each oauth2 token"), "{warnings}");
    assert!(!warnings.contains("idle"), "{warnings}");
}

#[test]
fn a_sync_warns_about_a_new_reference_to_nothing() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let file = json!({"_format_version": "3.0", "consumers": [{"username": "guest"}],
        "plugins": [{"name": "key-auth", "config": {"anonymous": "gest"}},
            {"name": "jwt", "config": {"anonymous": "guest"}}]});
    let file = folder.write("kong.json", file.to_string());
    let text = node.run(&["config", "sync", &file]).stderr;
    assert!(text.contains("'gest' in config.anonymous"), "{text}");
    assert!(!text.contains("jwt"), "{text}");
}

#[test]
fn lint_fails_for_a_repeated_key_and_for_a_shell_variable() {
    let folder = Folder::create();
    for (text, rule) in [
        ("consumers:\n- username: a\n  username: a", "duplicate-key"),
        ("consumers: [{username: $USER_NAME}]", "shell-variable"),
    ] {
        let file = folder.write("kong.yml", format!("_format_version: '3.0'\n{text}"));
        let done = troop(&["config", "lint", &file, "--fail-on", "warning"], &[]);
        assert!(!done.success && done.stdout.contains(rule), "{done:?}");
    }
}

#[test]
fn the_name_of_a_variable_is_no_secret() {
    let folder = Folder::create();
    for (key, is_valid) in [
        ("${API_KEY}", false),
        ("$API_KEY", false),
        ("${API_KEY:-changeme}", false),
        ("$PASSW0RD", true),
    ] {
        let consumer = json!({"username": "a", "keyauth_credentials": [{"key": key}]});
        let document = json!({"_format_version": "3.0", "consumers": [consumer]});
        let file = folder.write("kong.json", document.to_string());

        let prefix = folder.path("prefix");
        let settings = [
            ("database", "off"),
            ("declarative_config", &*file),
            ("prefix", &*prefix),
        ];
        for done in [
            troop(&["config", "parse", &file], &[]),
            troop(&["check"], &settings),
        ] {
            assert_eq!(done.success, is_valid, "{done:?}");
            assert_eq!(
                done.stderr.contains("only the name of the variable"),
                !is_valid
            );
        }
    }
}

#[test]
fn parse_warns_about_a_shell_variable() {
    let folder = Folder::create();
    let file = folder.write(
        "kong.yml",
        "_format_version: '3.0'\nconsumers: [{username: $A_B}]",
    );
    let text = troop(&["config", "parse", &file], &[]).stderr;
    assert!(text.contains("$A_B is not replaced"), "{text}");
}

#[test]
fn a_hash_without_the_id_of_its_consumer_is_reported() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    let warns = |consumer: &serde_json::Value| {
        let file = json!({"_format_version": "3.0", "_transform": false, "consumers": [consumer]});
        let done = node.run(&[
            "config",
            "diff",
            &folder.write("kong.json", file.to_string()),
        ]);
        done.stderr.contains("original ID")
    };
    let mut bob = json!({"username": "bob",
        "basicauth_credentials": [{"username": "bob", "password": "a".repeat(40)}]});
    assert!(warns(&bob));
    bob["id"] = "11111111-1111-4111-8111-111111111111".into();
    assert!(!warns(&bob));
}

#[test]
fn a_diff_warns_about_routes_that_lose_their_protection() {
    let folder = Folder::create();
    let write = |name: &str, routes: serde_json::Value| {
        let service = json!({"name": "s", "host": "s.test", "routes": routes});
        let document = json!({"_format_version": "3.0", "services": [service]});
        folder.write(name, document.to_string())
    };
    let protected = json!({"name": "a", "paths": ["/a"], "plugins": [{"name": "key-auth"}]});
    let old = write("old.json", json!([protected]));
    for (routes, part) in [
        (json!([{"name": "a", "paths": ["/a"]}]), "routes public: a"),
        (
            json!([protected, {"name": "b", "paths": ["/a/b"]}]),
            "requests of a will go to the route b",
        ),
    ] {
        let new = write("new.json", routes);
        let text = troop(&["config", "diff", &new, "--against", &old], &[]).stderr;
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn warnings_about_access_follow_renamed_services_and_moved_plugins() {
    let folder = Folder::create();
    let write = |file: &str, name: &str, [of_service, of_route]: [bool; 2]| {
        let plugin = json!({"name": "ip-restriction", "config": {"allow": ["10.0.0.1"]}});
        let plugins = |has: bool| Vec::from_iter(has.then_some(&plugin));
        let service = json!({"name": name, "host": "s.test", "plugins": plugins(of_service),
            "routes": [{"paths": ["/a"], "plugins": plugins(of_route)}]});
        let document = json!({"_format_version": "3.0", "services": [service]});
        folder.write(file, document.to_string())
    };
    let old = write("old.json", "s", [false, true]);
    for (name, places, warns) in [
        ("renamed", [false, false], true),
        ("renamed", [false, true], false),
        ("s", [false, false], true),
        ("s", [true, false], false),
    ] {
        let new = write("new.json", name, places);
        let text = troop(&["config", "diff", &new, "--against", &old], &[]).stderr;
        assert_eq!(text.contains("warning"), warns, "{name} {places:?}: {text}");
    }
}

#[test]
fn health_checks_that_cannot_work_get_a_warning_in_the_response() {
    let node = Node::start(&[("passive_recovery_interval", "0")]);
    let failures = json!({"unhealthy": {"tcp_failures": 2}});
    let probes = json!({"healthy": {"interval": 5}});
    let complete = json!({"healthy": {"interval": 5, "successes": 1},
        "unhealthy": {"interval": 5, "tcp_failures": 2}});

    for (name, checks, expected) in [
        (
            "passive",
            json!({"passive": failures}),
            Some("never recover"),
        ),
        ("active", json!({"active": probes}), Some("never mark")),
        ("complete", json!({"active": complete}), None),
        ("none", json!({}), None),
    ] {
        let upstream = json!({"name": name, "healthchecks": checks});
        let response = node.admin.post("/upstreams", upstream);
        let warning = response.header("X-Troop-Warning");
        assert_eq!(warning.is_some(), expected.is_some(), "{name}: {warning:?}");
        assert!(
            warning
                .unwrap_or_default()
                .contains(expected.unwrap_or_default())
        );
    }
}

#[test]
fn deleting_only_the_canary_between_two_routes_gets_a_warning() {
    let node = Node::start(&[]);
    for (name, created_at) in [("stable", 1000), ("new", 2000)] {
        let route = json!({"name": name, "paths": ["/a"], "created_at": created_at});
        node.admin.add("/routes", route);
    }
    let delete_canary = || {
        let canary = json!({"name": "canary", "instance_name": "c", "config": {"percentage": 5}});
        node.admin.add("/routes/new/plugins", canary);
        let response = node.admin.delete("/plugins/c");
        response.header("X-Troop-Warning").map(str::to_owned)
    };
    assert!(delete_canary().is_some_and(|warning| warning.contains("gets all requests")));

    node.admin.delete("/routes/stable").expect(204);
    assert_eq!(delete_canary(), None);
}

#[test]
fn check_warns_about_a_node_that_merges_with_any_cluster() {
    let folder = Folder::create();
    let (prefix, secret) = (folder.path("prefix"), "0123456789abcdef".repeat(4));
    let member = [
        ("prefix", prefix.as_str()),
        ("cluster", "on"),
        ("cluster_secret", secret.as_str()),
        ("cluster_allow_merge", "on"),
    ];

    let warns = |settings: &[(&str, &str)]| {
        let checked = troop(&["check"], settings);
        assert!(checked.success, "{}", checked.stderr);
        checked.stderr.contains("merges for good")
    };

    assert!(warns(&member));
    assert!(!warns(&member[..3]));
}
