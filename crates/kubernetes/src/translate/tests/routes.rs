use super::*;

fn class(controller: &str) -> Manifest {
    Manifest::new(
        Kind::IngressClass,
        "kong",
        json!({"spec": {"controller": controller}}),
    )
}

#[test]
fn the_class_comes_from_the_annotation_the_spec_or_the_default() {
    let of_class = |name: &str, class: Value| {
        ingress(name, &[&format!("Prefix /{name} a")]).set("spec.ingressClassName", class)
    };
    let mut cluster = Cluster::new();
    cluster.apply([
        of_class("spec", json!("kong")),
        of_class("annotated", json!("nginx")).of_our_class(),
        of_class("other", json!("nginx")),
        of_class("none", Value::Null),
    ]);
    let responses = |cluster: &Cluster| {
        ["spec", "annotated", "other", "none"].map(|name| cluster.get(&format!("x/{name}")))
    };
    assert_eq!(responses(&cluster), ["a", "a", "404", "404"]);
    assert!(!cluster.translation.ours.iter().any(|id| id.name == "other"));

    let default = "ingressclass.kubernetes.io/is-default-class";
    cluster.apply([class("troop.test/ingress").with(default, "true")]);
    assert_eq!(responses(&cluster), ["a", "a", "404", "a"]);
}

#[test]
fn the_class_of_another_controller_is_not_taken() {
    let mut cluster = Cluster::new();
    cluster.apply([ingress("web", &["Prefix / a"]), class("example.com/other")]);
    assert_eq!(cluster.get("x/"), "404");
    cluster.assert_problem("IngressClass kong", "spec.controller", Reason::Conflict);
}

#[test]
fn paths_have_the_precedence_of_kubernetes_in_any_order() {
    let mut rules = [
        "Prefix x/ a",
        "Prefix x/aaa b",
        "Exact x/aaa c",
        "Prefix x/aaa/bbb/ d",
        "Exact x/v1.0 d",
        "Exact x/ d",
    ];
    for _ in 0..2 {
        let mut cluster = Cluster::new();
        let named = rules.iter().enumerate();
        cluster.apply(named.map(|(index, rule)| ingress(&format!("i{index}"), &[rule])));
        cluster.assert_no_problems();
        for (url, service) in [
            ("x/", "d"),
            ("x/aaa", "c"),
            ("x/aaa/", "b"),
            ("x/aaab", "a"),
            ("x/aaa/bbb", "d"),
            ("x/aaa/bbb/c", "d"),
            ("x/aaa/bbbc", "b"),
            ("x/v1.0", "d"),
            ("x/v1x0", "a"),
            ("x/v1.0/", "a"),
        ] {
            assert_eq!(cluster.get(url), service, "{url}");
        }
        rules.reverse();
    }
}

#[test]
fn an_exact_path_wins_over_a_pattern_without_a_priority() {
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("patterns", &["Specific x/~/.* a"]),
        ingress("exact", &["Exact x/one b", "Exact x/two b"]),
        ingress("urgent", &["Specific x/~/tw. c"]).with("regex-priority", "1"),
        ingress("own", &["Specific x/@/[0-9]+$ d"])
            .with("regex-prefix", "/@")
            .with("regex-priority", "1"),
    ]);
    let responses = ["x/other", "x/one", "x/two", "x/42"].map(|url| cluster.get(url));
    assert_eq!(responses, ["a", "b", "c", "d"]);
}

#[test]
fn hosts_come_before_wildcards_and_the_default_backend() {
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("fallback", &[]).set("spec.defaultBackend", backend("d")),
        ingress("second", &[]).set("spec.defaultBackend", backend("a")),
        ingress(
            "web",
            &["Prefix *.shop.test/long a", "Prefix www.shop.test/ b"],
        ),
    ]);
    let urls = ["eu.shop.test/long", "www.shop.test/long", "shop.test/long"];
    assert_eq!(urls.map(|url| cluster.get(url)), ["a", "b", "d"]);
    cluster.assert_problem(
        "Ingress shop/second",
        "spec.defaultBackend",
        Reason::Ignored,
    );

    cluster.apply([ingress("all", &["Prefix / c"])]);
    assert_eq!(cluster.get("shop.test/"), "c");
}

#[test]
fn the_older_ingress_keeps_a_path() {
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("old", &["Prefix x/api a"]),
        ingress("new", &["Prefix x/api/ b", "Prefix x/docs b"]),
    ]);
    assert_eq!(
        ["x/api", "x/api/1", "x/docs"].map(|url| cluster.get(url)),
        ["a", "a", "b"]
    );
    let field = "spec.rules[0].http.paths[0].path";
    cluster.assert_problem("Ingress shop/new", field, Reason::Conflict);
    assert!(cluster.is_accepted("Ingress shop/new"));

    assert_eq!(cluster.delete(Kind::Ingress, "old").get("x/api"), "b");
}

#[test]
fn annotations_set_the_fields_of_routes() {
    let mut cluster = Cluster::new();
    cluster.apply([ingress("web", &["Prefix shop.test/api a"])
        .with("strip-path", "True")
        .with("preserve-host", "false")
        .with("protocols", "https, wss")
        .with("https-redirect-status-code", "308")
        .with("methods", "get,POST")
        .with("host-aliases", "alias.test")
        .with("headers.x-version", "1;2")
        .with("headers-separator", ";")
        .with("request-buffering", "false")
        .with("tags", "team-a")]);
    cluster.assert_no_problems();

    let route = cluster.row("routes");
    let expected = json!({
        "name": "shop.web.a.shop.test.80", "strip_path": true, "preserve_host": false,
        "protocols": ["https"], "https_redirect_status_code": 308, "methods": ["GET", "POST"],
        "request_buffering": false, "tags": ["troop:owner=Ingress:shop:web", "team-a"],
    });
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(route[field], *value, "{field}");
    }
    assert_eq!(
        cluster.send("POST", "alias.test/api", &[("X-Version", "2")]),
        "a"
    );
    assert_eq!(cluster.send("POST", "alias.test/api", &[]), "404");
}

#[test]
fn a_rewrite_becomes_a_transformer() {
    let mut cluster = Cluster::new();
    cluster.apply([ingress("web", &["Specific x/~/v1/(.*) a"]).with("rewrite", "/api/$1")]);
    let uri = &cluster.row("plugins")["config"]["replace"]["uri"];
    assert_eq!(uri, "/api/$(uri_captures[1])");
}

#[test]
fn an_invalid_annotation_refuses_only_its_ingress() {
    for (name, value) in [
        ("strip-path", "yes"),
        ("protocols", "htps"),
        ("methods", "GET POST"),
        ("regex-priority", "high"),
        ("host-aliases", "a b"),
        ("rewrite", "/$x"),
    ] {
        let mut cluster = Cluster::new();
        let admin = ingress("admin", &["Prefix x/admin b"]).with(name, value);
        cluster.apply([admin, ingress("site", &["Prefix x/ a"])]);
        let responses = ["x/admin", "x/admin/users", "x/"].map(|url| cluster.get(url));
        assert_eq!(responses, ["503", "503", "a"], "{name}");

        let field = format!("metadata.annotations[konghq.com/{name}]");
        cluster.assert_problem("Ingress shop/admin", &field, Reason::Invalid);
        assert!(!cluster.is_accepted("Ingress shop/admin"));
    }
}

#[test]
fn an_invalid_pattern_closes_its_start_but_takes_no_valid_rule() {
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("bad", &["Specific x/~/admin/(a b", "Specific x/~/(b c"]),
        ingress("site", &["Prefix x/ a"]),
    ]);
    assert_eq!(
        ["x/admin/a", "x/other"].map(|url| cluster.get(url)),
        ["503", "a"]
    );
    let field = "spec.rules[0].http.paths[0].path";
    cluster.assert_problem("Ingress shop/bad", field, Reason::Invalid);
}

#[test]
fn annotations_that_may_restrict_access_are_never_skipped() {
    for name in [
        "nginx.ingress.kubernetes.io/auth-url",
        "nginx.ingress.kubernetes.io/whitelist-source-range",
        "nginx.ingress.kubernetes.io/configuration-snippet",
        "traefik.ingress.kubernetes.io/router.middlewares",
        "alb.ingress.kubernetes.io/inbound-cidrs",
        "alb.ingress.kubernetes.io/auth-type",
        "haproxy.org/auth-type",
        "haproxy.org/allow-list",
        "haproxy-ingress.github.io/auth-url",
        "k8s.apisix.apache.org/blocklist-source-range",
        "nginx.com/jwt-key",
        "konghq.com/plugin",
        "plugins.konghq.com",
    ] {
        let mut cluster = Cluster::new();
        let admin = ingress("admin", &["Specific x/admin(/|$)(.*) b"]).with(name, "value");
        cluster.apply([admin, ingress("site", &["Prefix x/ a"])]);
        assert_eq!(cluster.get("x/admin/users"), "503", "{name}");
    }
}

#[test]
fn a_canary_of_nginx_leaves_its_paths_to_the_main_ingress() {
    let mut cluster = Cluster::new();
    let canary = "nginx.ingress.kubernetes.io/canary";
    cluster.apply([
        ingress("canary", &["Prefix x/ b"]).with(canary, "true"),
        ingress("main", &["Prefix x/ a"]),
    ]);
    assert_eq!(cluster.get("x/"), "a");
}

#[test]
fn other_annotations_and_kinds_are_named() {
    let mut cluster = Cluster::new();
    let names = [
        "nginx.ingress.kubernetes.io/proxy-body-size",
        "konghq.com/strip-paths",
    ];
    cluster.apply([
        ingress("web", &["Prefix x/ a"])
            .with(names[0], "1m")
            .with(names[1], "true"),
        Manifest::new(Kind::TcpIngress, "db", json!({})).of_our_class(),
    ]);
    assert_eq!(cluster.get("x/"), "a");
    for name in names {
        let field = format!("metadata.annotations[{name}]");
        cluster.assert_problem("Ingress shop/web", &field, Reason::Ignored);
    }
    cluster.assert_problem("TCPIngress shop/db", "kind", Reason::Unsupported);
}

fn with_tls(ingress: Manifest, secret: &str) -> Manifest {
    ingress.set(
        "spec.tls",
        json!([{"hosts": ["shop.test"], "secretName": secret}]),
    )
}

#[test]
fn a_host_is_refused_until_its_certificate_exists() {
    let mut cluster = Cluster::new();
    let rules = ["Prefix shop.test/ a", "Prefix plain.test/ a"];
    cluster.apply([with_tls(ingress("web", &rules), "tls")]);
    assert_eq!(
        ["shop.test/", "plain.test/"].map(|url| cluster.get(url)),
        ["503", "a"]
    );
    cluster.assert_problem(
        "Ingress shop/web",
        "spec.tls[0].secretName",
        Reason::NotFound,
    );
    assert!(
        cluster
            .translation
            .secrets
            .contains(&ObjectRef::new(Kind::Secret, "shop", "tls"))
    );

    assert_eq!(cluster.apply([tls_secret("tls")]).get("shop.test/"), "a");
    let first = cluster.row("certificates");
    assert_eq!(cluster.row("snis")["certificate"]["id"], first["id"]);

    let renewed = cluster.apply([tls_secret("tls")]).row("certificates");
    assert_eq!(renewed["id"], first["id"]);
    assert_ne!(renewed["cert"], first["cert"]);
}

#[test]
fn the_older_ingress_keeps_a_server_name() {
    let mut cluster = Cluster::new();
    let first = tls_secret("first");
    cluster.apply([
        first.clone().set("metadata.name", json!("copy")),
        first,
        tls_secret("second"),
        with_tls(ingress("one", &["Prefix shop.test/1 a"]), "first"),
        with_tls(ingress("two", &["Prefix shop.test/2 a"]), "first"),
        with_tls(ingress("three", &["Prefix shop.test/3 a"]), "copy"),
    ]);
    cluster.assert_no_problems();

    cluster.apply([with_tls(
        ingress("four", &["Prefix shop.test/4 a"]),
        "second",
    )]);
    cluster.assert_problem("Ingress shop/four", "spec.tls[0].hosts", Reason::Conflict);
    assert_eq!(
        cluster.row("snis")["tags"][0],
        "troop:owner=Ingress:shop:one"
    );
    assert_eq!(cluster.get("shop.test/4"), "a");
}

#[test]
fn the_challenge_of_cert_manager_passes_redirects_and_plugins() {
    let url = "shop.test/.well-known/acme-challenge/token";
    let solver = format!("Specific {url} cm-acme-http-solver-x");
    let site = "Specific shop.test/~/.* a";

    // cert-manager either creates an Ingress, or adds a path to the one that needs the certificate.
    for (own_rules, solver_rules) in [(vec![site], vec![&*solver]), (vec![site, &solver], vec![])] {
        let web = with_tls(ingress("web", &own_rules), "not-yet-issued")
            .with("protocols", "https")
            .with("methods", "GET")
            .with("plugins", "keys");
        let mut cluster = Cluster::new();
        cluster.apply([
            web,
            plugin("keys", "key-auth", json!({})),
            service("cm-acme-http-solver-x"),
            ingress("solver", &solver_rules),
        ]);
        assert_eq!(cluster.get(url), "cm-acme-http-solver-x");
        assert_eq!(cluster.get(&format!("{url}/more")), "503");

        let routes = cluster.rows("routes");
        let served = routes.iter().find(|route| !route["service"].is_null());
        assert_eq!(served.unwrap()["protocols"], json!(["http", "https"]));
    }
}
