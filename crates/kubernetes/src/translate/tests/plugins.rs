use super::*;

fn global(name: &str, plugin: &str, config: Value) -> Manifest {
    cluster_plugin(name, plugin, config).label("global", "true")
}

fn from_secret(key: &str) -> Value {
    json!({"secretKeyRef": {"name": "settings", "key": key}})
}

#[test]
fn plugins_apply_to_ingresses_and_services() {
    let mut cluster = Cluster::new();
    cluster.apply(guarded_by("keys, keys")).apply([
        plugin("keys", "key-auth", json!({})).set("instance_name", json!("keys")),
        cluster_plugin("teapot", "request-termination", json!({"status_code": 418})),
        service("c").with("plugins", "teapot"),
        ingress("tea", &["Prefix shop.test/tea c"]),
    ]);
    cluster.assert_no_problems();
    let urls = ["shop.test/", "shop.test/admin", "shop.test/tea"];
    assert_eq!(urls.map(|url| cluster.get(url)), ["a", "401", "418"]);
    assert!(cluster.is_accepted("KongPlugin shop/keys"));
}

#[test]
fn a_route_never_serves_without_its_plugin() {
    let keys = || plugin("keys", "key-auth", json!({}));
    for (broken, field) in [
        (keys().set("plugin", json!("key-auht")), "plugin"),
        (
            keys().set("config.hide_credentials", json!("maybe")),
            "config.hide_credentials",
        ),
        (keys().set("disabled", json!("no")), "disabled"),
        (
            keys().set("ordering", json!({"before": {"access": ["acl"]}})),
            "ordering",
        ),
    ] {
        let mut cluster = Cluster::new();
        cluster.apply(guarded_by("keys")).apply([broken]);
        let urls = ["shop.test/admin", "shop.test/admin/users", "shop.test/"];
        assert_eq!(
            urls.map(|url| cluster.get(url)),
            ["503", "503", "a"],
            "{field}"
        );
        cluster.assert_problem("KongPlugin shop/keys", field, Reason::Invalid);
        cluster.assert_problem("Ingress shop/admin", PLUGINS_FIELD, Reason::Invalid);

        assert_eq!(cluster.apply([keys()]).get("shop.test/admin"), "401");
        assert_eq!(
            cluster
                .delete(Kind::KongPlugin, "keys")
                .get("shop.test/admin"),
            "503"
        );
        cluster.assert_problem("Ingress shop/admin", PLUGINS_FIELD, Reason::NotFound);
    }
}

#[test]
fn two_configurations_of_one_plugin_refuse_the_route() {
    let mut cluster = Cluster::new();
    let limit = |name| plugin(name, "rate-limiting", json!({"minute": 5}));
    cluster
        .apply(guarded_by("one,two"))
        .apply([limit("one"), limit("two")]);
    assert_eq!(cluster.get("shop.test/admin"), "503");
    cluster.assert_problem("Ingress shop/admin", PLUGINS_FIELD, Reason::Conflict);
}

#[test]
fn a_configuration_can_come_from_a_secret() {
    let mut cluster = Cluster::new();
    let stop =
        plugin("stop", "request-termination", Value::Null).set("configFrom", from_secret("all"));
    assert_eq!(
        cluster
            .apply(guarded_by("stop"))
            .apply([stop])
            .get("shop.test/admin"),
        "503"
    );

    for (text, status) in [
        ("status_code: 418", "418"),
        (r#"{"status_code": 410}"#, "410"),
    ] {
        cluster.apply([secret("settings", json!({"all": text}))]);
        assert_eq!(cluster.get("shop.test/admin"), status);
    }
}

#[test]
fn patches_create_their_parents() {
    let patches = json!([
        {"path": "/add/headers/-", "valueFrom": from_secret("second")},
        {"path": "/add/headers/0", "valueFrom": from_secret("first")},
    ]);
    let mut cluster = Cluster::new();
    cluster.apply(guarded_by("add")).apply([
        plugin("add", "request-transformer", json!({})).set("configPatches", patches),
        secret(
            "settings",
            json!({"first": r#""a:1""#, "second": r#""b:2""#}),
        ),
    ]);
    assert_eq!(
        cluster.row("plugins")["config"]["add"]["headers"],
        json!(["a:1", "b:2"])
    );
}

#[test]
fn problems_contain_no_values_of_secrets() {
    let patches = json!([{"path": "/allow", "valueFrom": from_secret("allow")}]);
    let mut cluster = Cluster::new();
    cluster.apply(guarded_by("ips")).apply([
        plugin("ips", "ip-restriction", json!({})).set("configPatches", patches),
        secret("settings", json!({"allow": r#"["hunter2"]"#})),
    ]);
    assert_eq!(cluster.get("shop.test/admin"), "503");
    let problems = format!("{:?}", cluster.translation.problems);
    assert!(
        problems.contains("(secret)") && !problems.contains("hunter2"),
        "{problems}"
    );
}

#[test]
fn a_refused_global_plugin_closes_all_routes() {
    let mut cluster = Cluster::new();
    cluster.create("services", json!({"name": "manual", "host": "manual.test"}));
    let manual = cluster.row("services")["id"].clone();
    cluster.create(
        "routes",
        json!({"paths": ["/manual"], "service": {"id": manual}}),
    );

    cluster.apply([
        ingress("web", &["Prefix x/web a"]).with("plugins", "rarely"),
        plugin("rarely", "request-termination", json!({"trigger": "stop"})),
        global("keys", "key-auht", json!({})),
    ]);
    assert_eq!(
        ["x/web", "x/manual"].map(|url| cluster.get(url)),
        ["503", "503"]
    );

    cluster.apply([global("keys", "key-auth", json!({}))]);
    assert_eq!(
        ["x/web", "x/manual"].map(|url| cluster.get(url)),
        ["401", "401"]
    );
}

#[test]
fn a_global_plugin_keeps_its_last_valid_version() {
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("web", &["Prefix x/ a"]),
        global("keys", "key-auth", json!({})),
    ]);
    cluster.apply([global("keys", "key-auth", json!({"typo": true}))]);
    assert_eq!(cluster.get("x/"), "401");
    assert!(!cluster.is_accepted("KongClusterPlugin keys"));
}

#[test]
fn a_global_plugin_that_only_observes_or_comes_second_fails_alone() {
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("web", &["Prefix x/ a"]),
        global("log", "http-log", json!({})),
        global("older", "cors", json!({})),
        global("newer", "cors", json!({})),
    ]);
    assert_eq!(cluster.get("x/"), "a");
    cluster.assert_problem(
        "KongClusterPlugin log",
        "config.http_endpoint",
        Reason::Invalid,
    );
    cluster.assert_problem("KongClusterPlugin newer", "plugin", Reason::Conflict);
}

#[test]
fn a_typo_in_a_new_global_plugin_only_stops_traffic_if_it_may_be_a_guard() {
    for (name, config, expected) in [
        (
            "response-transformer",
            json!({"add": {"header": ["a:b"]}}),
            "a",
        ),
        ("correlation-id", json!({"header": "X-Id"}), "a"),
        (
            "request-transformer",
            json!({"remove": {"header": ["X-User"]}}),
            "503",
        ),
        (
            "request-transformer",
            json!({"remov": {"headers": ["X-User"]}}),
            "503",
        ),
        ("ip-restriction", json!({"alow": ["192.0.2.1"]}), "503"),
    ] {
        let mut cluster = Cluster::new();
        cluster.apply([
            ingress("web", &["Prefix x/ a"]),
            global("typo", name, config),
        ]);
        assert_eq!(cluster.get("x/"), expected, "{name}");
        assert!(!cluster.is_accepted("KongClusterPlugin typo"), "{name}");
    }
}

#[test]
fn a_global_guard_is_not_left_out_because_its_instance_name_is_taken() {
    let named = |name| global(name, name, json!({})).set("instance_name", json!("all"));
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("web", &["Prefix x/ a"]),
        named("cors"),
        named("key-auth"),
    ]);
    assert_eq!(cluster.get("x/"), "503");
}

#[test]
fn a_global_plugin_without_a_class_is_reported() {
    let keys = global("keys", "key-auth", json!({}));
    let mut cluster = Cluster::new();
    cluster.apply([keys.clone().set("metadata.annotations", json!({}))]);
    let field = "metadata.annotations[kubernetes.io/ingress.class]";
    cluster.assert_problem("KongClusterPlugin keys", field, Reason::Invalid);

    cluster
        .apply([keys.with("kubernetes.io/ingress.class", "other")])
        .assert_no_problems();
}

#[test]
fn generated_values_survive_a_new_translator() {
    let mut cluster = Cluster::trusting(&["*"]);
    cluster
        .apply(guarded_by("session"))
        .apply([plugin("session", "session", json!({}))]);
    cluster.assert_no_problems();

    let mut successor = Cluster::trusting(&["*"]).translator;
    let translation = successor.translate(&cluster.objects, &cluster.catalog);
    assert!(translation.edits(&cluster.catalog).is_empty());
}
