use super::*;

fn external(host: &str, port: u16) -> [Manifest; 3] {
    let backend = json!({"service": {"name": "out", "port": {"number": port}}});
    [
        service("db").namespace("bank"),
        service("out").set(
            "spec",
            json!({"type": "ExternalName", "externalName": host}),
        ),
        ingress("web", &[]).set("spec.defaultBackend", backend),
    ]
}

#[test]
fn an_external_name_stays_out_of_other_namespaces_and_the_gateway() {
    for (host, port) in [
        ("localhost", 80),
        ("127.0.0.1", 80),
        ("127.0.0.01", 80),
        ("127.000.000.001", 80),
        ("0x7f.0.0.1", 80),
        ("127.0.0.0x1", 80),
        ("169.254.0.1", 80),
        ("169.254.000.001", 80),
        ("db.bank.svc.cluster.local", 80),
        ("DB.bank.svc.cluster.local.", 80),
        ("0.db.bank.svc", 80),
        ("db.bank", 80),
        ("out.shop.svc", 80),
        ("troop-admin", 80),
        ("troop-admin.gateway", 80),
        ("anywhere.example.com", 8001),
    ] {
        let mut cluster = Cluster::new();
        assert_eq!(
            cluster.apply(external(host, port)).get("x/"),
            "503",
            "{host}"
        );
        cluster.assert_problem("Service shop/out", "spec.externalName", Reason::NotAllowed);

        let mut trusting = Cluster::trusting(&["shop"]);
        assert_eq!(
            trusting.apply(external(host, port)).get("x/"),
            "out",
            "{host}"
        );
    }

    for host in [
        "example.com",
        "a.shop.svc.cluster.local",
        "a.shop",
        "192.0.2.1",
    ] {
        assert_eq!(
            Cluster::new().apply(external(host, 443)).get("x/"),
            "out",
            "{host}"
        );
    }
}

#[test]
fn the_admin_api_is_not_published_from_its_own_namespace() {
    for (target_port, response) in [
        (json!(8001), "503"),
        (json!("admin"), "503"),
        (json!(3000), "a"),
    ] {
        let ports = json!([{"port": 80, "targetPort": target_port}]);
        let mut cluster = Cluster::new();
        cluster.apply([
            service("a").namespace("gateway").set("spec.ports", ports),
            ingress("web", &["Prefix x/ a"]).namespace("gateway"),
        ]);
        assert_eq!(cluster.get("x/"), response, "{target_port}");
    }
}

#[test]
fn only_trusted_plugins_reach_beyond_their_namespace() {
    let log = |url: &str| json!({"http_endpoint": url});
    for (name, config, field) in [
        (
            "pre-function",
            json!({"access": ["return"]}),
            "config.access",
        ),
        ("file-log", json!({"path": "/tmp/log"}), "config.path"),
        ("http-log", log("{vault://env/url}"), "config.http_endpoint"),
        (
            "http-log",
            log("http://[::1]:9000/"),
            "config.http_endpoint",
        ),
        (
            "http-log",
            log("http://logs.example.com:8001/"),
            "config.http_endpoint",
        ),
        (
            "tcp-log",
            json!({"host": "db.bank.svc", "port": 80}),
            "config.host",
        ),
        ("statsd", json!({"port": 8001}), "config.port"),
        (
            "route-transformer-advanced",
            json!({"port": "$(headers.port)"}),
            "config.port",
        ),
        (
            "canary",
            json!({"upstream_host": "db.bank.80.svc", "percentage": 5}),
            "config.upstream_host",
        ),
        (
            "key-auth",
            json!({"anonymous": "banker"}),
            "config.anonymous",
        ),
    ] {
        let apply = |mut cluster: Cluster, plugin: Manifest| {
            let banker = consumer("banker", &[]).namespace("bank");
            cluster.apply(guarded_by("far")).apply([plugin, banker]);
            cluster
        };

        let refused = apply(Cluster::new(), plugin("far", name, config.clone()));
        assert_eq!(refused.get("shop.test/admin"), "503", "{name}");
        refused.assert_problem("KongPlugin shop/far", field, Reason::NotAllowed);

        apply(
            Cluster::trusting(&["*"]),
            plugin("far", name, config.clone()),
        )
        .assert_no_problems();
        apply(Cluster::new(), cluster_plugin("far", name, config)).assert_no_problems();
    }
}

#[test]
fn only_trusted_namespaces_add_servers_to_mcp_listeners() {
    let apply = |mut cluster: Cluster| {
        let source = plugin("far", "ai-mcp-proxy", json!({"mode": "upstream-server"}));
        cluster
            .apply(guarded_by("far"))
            .apply([source.with("tags", "company")]);
        cluster
    };

    let field = "metadata.annotations[konghq.com/tags]";
    apply(Cluster::new()).assert_problem("KongPlugin shop/far", field, Reason::NotAllowed);
    apply(Cluster::trusting(&["shop"])).assert_no_problems();
}

#[test]
fn ordinary_plugins_need_no_trust() {
    for (name, config) in [
        ("cors", json!({"origins": ["http://localhost:3000"]})),
        ("file-log", json!({"path": "/dev/stdout"})),
        (
            "http-log",
            json!({"http_endpoint": "http://logs.shop.svc:8080/"}),
        ),
        (
            "canary",
            json!({"upstream_host": "c.shop.80.svc", "percentage": 5}),
        ),
        ("statsd", json!({})),
    ] {
        let mut cluster = Cluster::new();
        cluster
            .apply(guarded_by("near"))
            .apply([plugin("near", name, config)]);
        cluster.assert_no_problems();
    }
}

#[test]
fn secrets_and_plugins_of_other_namespaces_are_out_of_reach() {
    let source = json!({"secretKeyRef": {"namespace": "bank", "name": "settings", "key": "all"}});
    let mut cluster = Cluster::new();
    cluster.apply(guarded_by("keys,bank:keys")).apply([
        secret("settings", json!({"all": "{}"})).namespace("bank"),
        plugin("keys", "key-auth", json!({})).namespace("bank"),
        plugin("keys", "key-auth", Value::Null).set("configFrom", source),
    ]);
    cluster.assert_problem(
        "KongPlugin shop/keys",
        "configFrom.secretKeyRef",
        Reason::NotAllowed,
    );
    cluster.assert_problem("Ingress shop/admin", PLUGINS_FIELD, Reason::NotAllowed);
    assert!(cluster.translation.secrets.is_empty());
}

#[test]
fn a_tls_secret_cannot_refer_to_a_vault() {
    let references = json!({"tls.crt": "{vault://env/cert}", "tls.key": "{vault://env/key}"});
    let web = ingress("web", &["Prefix x/ a"]).set("spec.tls", json!([{"secretName": "tls"}]));
    let mut cluster = Cluster::new();
    cluster.apply([secret("tls", references), web]);
    cluster.assert_problem(
        "Ingress shop/web",
        "spec.tls[0].secretName",
        Reason::NotAllowed,
    );
    assert_eq!(cluster.rows("certificates").len(), 0);
}

#[test]
fn namespaces_share_no_counters() {
    let config = json!({"limit": [5], "window_size": [60], "namespace": "common"});
    let mut cluster = Cluster::new();
    cluster
        .apply(guarded_by("limit"))
        .apply([plugin("limit", "rate-limiting-advanced", config)]);
    assert_eq!(cluster.row("plugins")["config"]["namespace"], "shop.common");
}

#[test]
fn an_object_cannot_pose_as_another_owner() {
    let web = ingress("web", &["Prefix x/ a"]).with("tags", "troop:owner=Ingress:bank:web");
    let mut cluster = Cluster::new();
    assert_eq!(
        cluster.apply([web]).row("routes")["tags"],
        json!(["troop:owner=Ingress:shop:web"])
    );
}
