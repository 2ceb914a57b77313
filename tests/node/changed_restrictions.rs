//! `troop check` names the plugins whose restrictions are stricter than in Kong.

use serde_json::{Value, json};
use support::{Folder, troop};

/// The names of the changed defaults that affect a route with these plugins.
fn changed_defaults(plugins: &Value) -> Vec<String> {
    let document = json!({
        "_format_version": "3.0",
        "consumer_groups": [{"name": "banned"}],
        "routes": [{"paths": ["/"], "plugins": plugins}],
    });
    let folder = Folder::create();
    let file = folder.write("kong.json", document.to_string());
    let (prefix, empty) = (folder.path("prefix"), folder.write("troop.conf", ""));
    let settings = [
        ("prefix", prefix.as_str()),
        ("database", "off"),
        ("declarative_config", file.as_str()),
    ];

    let done = troop(&["check", "--json", &empty], &settings);
    assert!(done.success, "{}{}", done.stdout, done.stderr);
    let report: Value = serde_json::from_str(&done.stdout).expect("JSON");
    let notices = report["changed_defaults"].as_array().expect("a list");
    let names = notices.iter().filter_map(|notice| notice["name"].as_str());
    names.map(str::to_owned).collect()
}

fn plugin(name: &str, config: Value) -> Value {
    json!([{"name": name, "config": config}])
}

fn with_options(name: &str, mut config: Value, more: Value) -> Value {
    for (option, value) in more.as_object().expect("an object") {
        config[option] = value.clone();
    }
    plugin(name, config)
}

#[test]
fn only_the_plugins_that_may_need_a_step_are_named() {
    let login = |more| {
        let config = json!({"issuer": "http://127.0.0.1:1", "auth_methods": ["bearer"]});
        with_options("openid-connect", config, more)
    };
    let canary = |group: &str| {
        let config = json!({"upstream_port": 81, "hash": "allow", "groups": [group]});
        plugin("canary", config)
    };
    let mcp = |mode: &str, reads: Value, acl: Value| {
        let session = json!({"client": {"secrets": ["a secret for the sessions"]}});
        let server = json!({"tag": "all", "session": session, "read_unlisted_resources": reads});
        let config = json!({"mode": mode, "server": server,
            "default_acl": [{"allow": ["anna"]}], "tools": [{"name": "a", "acl": acl}]});
        plugin("ai-mcp-proxy", config)
    };
    let redirected = |status: u16| {
        json!([{"name": "request-termination", "config": {"status_code": status}},
            {"name": "redirect", "config": {"location": "https://a.test"}}])
    };
    let cors = |origin: &str| plugin("cors", json!({"origins": [origin], "credentials": true}));
    let lua = |code: &str| plugin("pre-function", json!({"access": [code]}));
    let guard = json!({"name": "ai-prompt-guard", "config": {"deny_patterns": ["a"]}});
    let lambda = |more| {
        let config = json!({"function_name": "f", "aws_region": "eu-central-1", "aws_key": "key",
            "aws_secret": "secret", "host": "127.0.0.1", "port": 1});
        with_options("aws-lambda", config, more)
    };
    let budget = |unit: &str| {
        let limit = json!({"limit": 5, "window_size": 60, "tokens_count_strategy": unit});
        let config = json!({"policies": [{"limits": [limit]}]});
        plugin("ai-rate-limiting-advanced", config)
    };
    let (denies, allows) = (json!({"deny": ["eve"]}), json!({"allow": ["bob"]}));

    for (name, affected, unaffected) in [
        (
            "token-audience",
            login(json!({})),
            login(json!({"audience_required": ["api"]})),
        ),
        (
            "bound-tokens",
            login(json!({})),
            login(json!({"ignore_certificate_binding": true})),
        ),
        (
            "group-strings",
            login(json!({"groups_required": ["staff"]})),
            login(json!({})),
        ),
        ("early-termination", redirected(403), redirected(200)),
        (
            "early-prompt-guard",
            json!([guard, redirected(200)[1]]),
            json!([guard, {"name": "request-transformer"}]),
        ),
        ("unpriced-models", budget("cost"), budget("total_tokens")),
        (
            "failed-functions",
            lambda(json!({})),
            lambda(json!({"unhandled_status": 200})),
        ),
        (
            "empty-arrays",
            lambda(json!({})),
            lambda(json!({"empty_arrays_mode": "legacy"})),
        ),
        (
            "denied-groups",
            plugin("acl", json!({"deny": ["banned"]})),
            plugin("acl", json!({"deny": ["other"]})),
        ),
        (
            "tool-deny-lists",
            mcp("passthrough-listener", Value::Null, denies),
            mcp("passthrough-listener", Value::Null, allows.clone()),
        ),
        (
            "unlisted-resources",
            mcp("listener", Value::Null, allows.clone()),
            mcp("listener", json!(true), allows),
        ),
        (
            "cors-filter-first",
            json!([{"name": "cors"}, {"name": "cors-filter"}]),
            json!([{"name": "cors-filter"}]),
        ),
        (
            "canary-consumer-groups",
            canary("banned"),
            canary("testers"),
        ),
        ("cors-credentials", cors("*"), cors("https://a.test")),
        (
            "missing-secrets",
            lua("kong.vault.get('{vault://env/a}')"),
            lua("pcall(kong.vault.get, '{vault://env/a}')"),
        ),
    ] {
        let is_named = |plugins: &Value| changed_defaults(plugins).iter().any(|own| own == name);
        assert!(is_named(&affected), "{name}: {affected}");
        assert!(!is_named(&unaffected), "{name}: {unaffected}");
    }
}
