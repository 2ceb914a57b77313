use super::*;

const BACKEND_FIELD: &str = "spec.rules[0].http.paths[0].backend";

fn serving(service: Manifest) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply([service, ingress("web", &["Prefix x/ a"])]);
    cluster
}

fn policy(spec: Value) -> Manifest {
    Manifest::new(Kind::KongUpstreamPolicy, "policy", json!({"spec": spec}))
}

#[test]
fn a_port_is_one_upstream_by_name_or_number() {
    let mut cluster = serving(service("a"));
    let named = json!({"service": {"name": "a", "port": {"name": "http"}}});
    cluster.apply([ingress("named", &[]).set("spec.defaultBackend", named)]);

    assert_eq!(cluster.get("other/"), "a");
    assert_eq!(
        cluster.row("services")["host"],
        cluster.row("upstreams")["name"]
    );
    let target = cluster.row("targets");
    assert_eq!(target["target"], "a.shop.svc:80");
    assert_eq!(target["tags"][1], "troop:endpoints=http");
}

#[test]
fn a_missing_service_or_port_refuses_only_its_path() {
    let mut cluster = Cluster::new();
    cluster.apply([ingress("web", &["Prefix x/api gone", "Prefix x/ a"])]);
    assert_eq!(["x/api", "x/"].map(|url| cluster.get(url)), ["503", "a"]);
    cluster.assert_problem("Ingress shop/web", BACKEND_FIELD, Reason::NotFound);

    let udp = json!([{"port": 80, "protocol": "UDP"}]);
    assert_eq!(
        cluster
            .apply([service("gone").set("spec.ports", udp)])
            .get("x/api"),
        "503"
    );
    assert_eq!(cluster.apply([service("gone")]).get("x/api"), "gone");
}

#[test]
fn some_targets_are_left_to_dns() {
    let external = json!({"type": "ExternalName", "externalName": "api.example.com"});
    let by_cluster_ip = service("a")
        .with("ingress.kubernetes.io/service-upstream", "true")
        .set("spec.selector", json!({"app": "a"}));
    for (service, address) in [
        (service("a").set("spec", external), "api.example.com:80"),
        (by_cluster_ip, "a.shop.svc:80"),
    ] {
        let target = serving(service).row("targets");
        assert_eq!(target["target"], address);
        assert_eq!(target["tags"], json!(["troop:owner=Service:shop:a"]));
    }
}

#[test]
fn a_target_has_the_port_on_which_the_addresses_of_its_name_listen() {
    let external = json!({"type": "ExternalName", "externalName": "api.example.com"});
    let headless = json!({"clusterIP": "None", "selector": {"app": "a"}});
    for (spec, target_port, expected) in [
        (&external, json!(8443), "api.example.com:8443"),
        (&external, json!("web"), "api.example.com:80"),
        (&headless, json!(8080), "a.shop.svc:8080"),
        (&headless, json!(null), "a.shop.svc:80"),
        (&headless, json!("web"), "a.shop.svc:0"),
        (&json!({"clusterIP": "None"}), json!(80), "a.shop.svc:0"),
    ] {
        let ports = json!([{"name": "http", "port": 80, "targetPort": target_port}]);
        let service = service("a")
            .set("spec", spec.clone())
            .set("spec.ports", ports);
        assert_eq!(serving(service).row("targets")["target"], expected);
    }
}

#[test]
fn the_target_port_of_an_external_name_cannot_be_a_protected_one() {
    let spec = json!({"type": "ExternalName", "externalName": "api.example.com",
        "ports": [{"port": 80, "targetPort": 8001}]});
    let cluster = serving(service("a").set("spec", spec));
    cluster.assert_problem("Service shop/a", "spec.externalName", Reason::NotAllowed);
    assert_eq!(cluster.get("x/"), "503");
}

#[test]
fn an_external_name_is_verified_unless_an_annotation_says_otherwise() {
    let in_cluster = || service("a").with("protocol", "https");
    let spec = json!({"type": "ExternalName", "externalName": "api.example.com"});
    let external = || in_cluster().set("spec", spec.clone());

    for (service, expected) in [
        (in_cluster(), Value::Null),
        (external(), true.into()),
        (external().with("tls-verify", "false"), false.into()),
    ] {
        assert_eq!(serving(service).row("services")["tls_verify"], expected);
    }
}

#[test]
fn annotations_set_the_fields_of_services() {
    let cluster = serving(
        service("a")
            .with("protocol", "https")
            .with("path", "/v1")
            .with("retries", "0")
            .with("read-timeout", "500")
            .with("tls-verify", "true")
            .with("host-header", "inner.test"),
    );
    cluster.assert_no_problems();
    let service = cluster.row("services");
    let fields = ["protocol", "path", "retries", "read_timeout", "tls_verify"];
    let values = Value::from_iter(fields.map(|field| service[field].clone()));
    assert_eq!(values, json!(["https", "/v1", 0, 500, true]));
    assert_eq!(cluster.row("upstreams")["host_header"], "inner.test");
}

#[test]
fn a_service_that_cannot_be_applied_refuses_its_routes() {
    for (name, value, reason) in [
        ("protocol", "tcp", Reason::Invalid),
        ("retries", "many", Reason::Invalid),
        ("plugins", "gone", Reason::NotFound),
        ("client-cert", "gone", Reason::NotFound),
        ("upstream-policy", "gone", Reason::NotFound),
        ("ca-certificates-configmaps", "roots", Reason::Unsupported),
    ] {
        let cluster = serving(service("a").with(name, value));
        assert_eq!(cluster.get("x/"), "503", "{name}");
        let field = format!("metadata.annotations[konghq.com/{name}]");
        cluster.assert_problem("Service shop/a", &field, reason);
        cluster.assert_problem("Ingress shop/web", BACKEND_FIELD, reason);
        assert_eq!(cluster.rows("upstreams").len(), 0);
    }
}

#[test]
fn services_share_a_ca_certificate() {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let pem = parameters.self_signed(&key).unwrap().pem();
    let id = "cce8c384-721f-4f58-85dd-50834e3e733a";

    let verifying = service("a")
        .with("protocol", "https")
        .with("client-cert", "client")
        .with("ca-certificates-secrets", "copy");
    let mut cluster = serving(verifying);
    let labelled =
        secret("root", json!({"id": id, "cert": pem})).label("konghq.com/ca-cert", "true");
    cluster.apply([
        labelled.of_our_class(),
        secret("copy", json!({"ca.crt": pem})),
        tls_secret("client"),
    ]);

    cluster.assert_no_problems();
    let service = cluster.row("services");
    assert_eq!(service["ca_certificates"], json!([id]));
    assert_eq!(
        service["client_certificate"]["id"],
        cluster.row("certificates")["id"]
    );
}

#[test]
fn a_policy_sets_the_fields_of_the_upstream() {
    let mut cluster = serving(service("a").with("upstream-policy", "policy"));
    cluster.apply([policy(json!({
        "algorithm": "consistent-hashing",
        "hashOn": {"queryArg": "user"},
        "hashOnFallback": {"cookie": "session", "cookiePath": "/app"},
        "healthchecks": {"active": {
            "httpPath": "/up", "headers": {"X-Probe": ["1"]}, "unhealthy": {"tcpFailures": 2},
        }},
    }))]);

    cluster.assert_no_problems();
    let upstream = cluster.row("upstreams");
    for (pointer, value) in [
        ("/hash_on", json!("query_arg")),
        ("/hash_on_query_arg", json!("user")),
        ("/hash_fallback", json!("cookie")),
        ("/hash_on_cookie_path", json!("/app")),
        ("/healthchecks/active/http_path", json!("/up")),
        ("/healthchecks/active/headers", json!({"X-Probe": ["1"]})),
        ("/healthchecks/active/unhealthy/tcp_failures", json!(2)),
    ] {
        assert_eq!(upstream.pointer(pointer), Some(&value), "{pointer}");
    }
}

#[test]
fn an_invalid_policy_is_reported_in_its_own_spelling() {
    let mut cluster = serving(service("a").with("upstream-policy", "policy"));
    cluster.apply([policy(
        json!({"healthchecks": {"active": {"httpPath": "up"}}}),
    )]);
    let field = "spec.healthchecks.active.httpPath";
    cluster.assert_problem("KongUpstreamPolicy shop/policy", field, Reason::Invalid);
    assert_eq!(cluster.get("x/"), "503");
}
