//! Protection that neither another namespace nor a small mistake may take away.

use super::gateway::{authority, gateway, grant, http_route, listener_set, route, tls_policy};
use super::*;
use crate::translate::gateway::status::ConditionType::{Accepted, ResolvedRefs};

/// A labelled Secret with a new CA certificate.
fn labelled_authority(namespace: &str, id: &str) -> Manifest {
    let pem = authority("any").1["data"]["ca.crt"].clone();
    let labelled = secret("root", json!({"id": id, "cert": pem}));
    let labelled = labelled.label("konghq.com/ca-cert", "true");
    labelled.of_our_class().namespace(namespace)
}

fn allowing(name: &str, range: &str) -> Manifest {
    plugin(name, "ip-restriction", json!({"allow": [range]}))
}

/// A Gateway, and a route to a Service of the namespace `depot` that only one address may use.
fn granted(kind: Kind, listener: &str) -> [Manifest; 6] {
    let rules = json!([{"backendRefs": [{"name": "stock", "namespace": "depot", "port": 80}]}]);
    [
        route(kind, "site", "stock").set("spec.rules", rules),
        gateway("edge", &[listener]),
        grant(kind, Kind::Service),
        service("stock").namespace("depot").with("plugins", "few"),
        allowing("few", "192.0.2.1").namespace("depot"),
        allowing("all", "0.0.0.0/0"),
    ]
}

#[test]
fn a_secret_cannot_choose_the_id_that_is_derived_for_a_ca() {
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        http_route("site", "a"),
        tls_policy("inside", "a"),
        authority("ca"),
    ]);
    let before = cluster.row("ca_certificates");

    cluster.apply([labelled_authority("bank", before["id"].as_str().unwrap())]);
    cluster.assert_problem("Secret bank/root", "data.id", Reason::NotAllowed);
    assert_eq!(cluster.row("ca_certificates"), before);
    assert_eq!(
        cluster.condition("inside", ResolvedRefs),
        "True ResolvedRefs"
    );
}

#[test]
fn an_older_secret_cannot_take_the_id_that_another_has_chosen() {
    let id = "cce8c384-721f-4f58-85dd-50834e3e733a";
    let mut cluster = Cluster::new();
    cluster.apply([
        secret("root", json!({})).namespace("bank"),
        labelled_authority("shop", id),
    ]);
    let before = cluster.row("ca_certificates");

    cluster.apply([labelled_authority("bank", id)]);
    cluster.assert_problem("Secret bank/root", "data", Reason::Conflict);
    assert_eq!(cluster.row("ca_certificates"), before);
}

#[test]
fn a_credential_cannot_name_the_ca_of_another_namespace() {
    let id = "cce8c384-721f-4f58-85dd-50834e3e733a";
    let subject = secret(
        "subject",
        json!({"subject_name": "anna", "ca_certificate": id}),
    );
    let mut cluster = Cluster::new();
    cluster.apply([
        labelled_authority("bank", id),
        subject.label("konghq.com/credential", "mtls-auth"),
        consumer("anna", &["subject"]),
    ]);
    cluster.assert_problem(
        "KongConsumer shop/anna",
        "credentials[0]",
        Reason::NotAllowed,
    );
}

#[test]
fn a_route_cannot_replace_the_plugin_of_a_granted_service() {
    let field = "spec.rules[0].backendRefs[0]";
    let objects = granted(Kind::HttpRoute, "web HTTP 80");
    let of_route = objects[0].clone().with("plugins", "all");
    let of_consumer = consumer("anna", &[]).with("plugins", "all");

    for replacing in [of_route, of_consumer] {
        let mut cluster = Cluster::new();
        cluster.apply(objects.clone()).assert_no_problems();
        cluster.apply([replacing.clone()]);
        assert_eq!(cluster.get_at("edge", "x/"), "500");
        cluster.assert_problem("HTTPRoute shop/site", field, Reason::NotAllowed);

        let mut trusting = Cluster::trusting(&["shop"]);
        trusting
            .apply(objects.clone())
            .apply([replacing])
            .assert_no_problems();
    }
}

#[test]
fn a_stream_route_cannot_replace_the_plugin_of_a_granted_service() {
    let objects = granted(Kind::TcpRoute, "db TCP 5432");
    let mut cluster = Cluster::new();
    assert_eq!(cluster.apply(objects.clone()).stream_backends(), ["stock"]);

    cluster.apply([objects[0].clone().with("plugins", "all")]);
    assert_eq!(cluster.stream_backends(), ["closed"]);
    assert_eq!(
        cluster.condition("site", ResolvedRefs),
        "False RefNotPermitted"
    );
}

#[test]
fn a_plugin_that_closes_a_stream_route_is_reported() {
    let site = route(Kind::TcpRoute, "site", "a");
    for user in [site.clone(), service("a")] {
        let mut cluster = Cluster::new();
        cluster.apply([
            gateway("edge", &["db TCP 5432"]),
            plugin("keys", "key-auth", json!({})),
            site.clone(),
            user.with("plugins", "keys"),
        ]);
        assert_eq!(cluster.stream_backends(), ["closed"]);
        assert_eq!(
            cluster.condition("site", ResolvedRefs),
            "False BackendNotFound"
        );
    }
}

#[test]
fn a_plugin_that_streams_skip_gets_a_warning() {
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["db TCP 5432"]),
        plugin("limit", "rate-limiting", json!({"minute": 5})),
        route(Kind::TcpRoute, "site", "a").with("plugins", "limit"),
    ]);
    assert_eq!(cluster.stream_backends(), ["a"]);
    cluster.assert_problem("TCPRoute shop/site", PLUGINS_FIELD, Reason::Ignored);
}

#[test]
fn a_misspelled_prefix_refuses_the_ingress() {
    let with = |name: &str| {
        let web = ingress("web", &["Prefix x/ a"]);
        let mut cluster = Cluster::new();
        cluster.apply([web.set("metadata.annotations", json!({name: "keys"}))]);
        cluster
    };

    for name in [
        "kong.com/plugins",
        "konghq.io/plugins",
        "konhq.com/plugins",
        "konghq/plugins",
        "KongHQ.com/plugins",
        "konghq.com.plugins",
    ] {
        let (cluster, field) = (with(name), format!("metadata.annotations[{name}]"));
        assert_eq!(cluster.get("x/"), "503", "{name}");
        cluster.assert_problem("Ingress shop/web", &field, Reason::Invalid);
    }
    for name in [
        "example.com/plugins",
        "kong.example.com/team",
        "argocd.argoproj.io/plugin",
    ] {
        with(name).assert_no_problems();
    }
}

#[test]
fn plugins_on_a_gateway_or_listener_set_refuse_it() {
    let edge = gateway("edge", &["web HTTP 80"]);
    let edge = edge.set("spec.allowedListeners.namespaces.from", json!("Same"));
    let mut cluster = Cluster::new();
    cluster
        .apply([edge.clone().with("gatewayclass-unmanaged", "true")])
        .assert_no_problems();

    cluster.apply([listener_set("more", &["other HTTP 81"]).with("plugins", "keys")]);
    cluster.assert_problem("ListenerSet shop/more", PLUGINS_FIELD, Reason::Unsupported);
    assert_eq!(cluster.rows("listeners").len(), 1);

    cluster.apply([edge.with("plugins", "keys")]);
    cluster.assert_problem("Gateway shop/edge", PLUGINS_FIELD, Reason::Unsupported);
    assert_eq!(cluster.rows("listeners").len(), 0);
}

#[test]
fn more_conditions_take_no_path_from_another_namespace() {
    for newer in [
        ingress("web", &["Prefix shop.test/pay vault"]),
        ingress("web", &["Specific shop.test/pay vault"]),
        ingress("web", &["Prefix bank.test/pay vault"]).with("host-aliases", "shop.test"),
    ] {
        let objects = [
            ingress("web", &["Prefix shop.test/pay a"]),
            service("vault").namespace("bank"),
            newer.with("methods", "GET").namespace("bank"),
        ];
        let mut cluster = Cluster::new();
        assert_eq!(cluster.apply(objects.clone()).get("shop.test/pay/now"), "a");
        let field = "spec.rules[0].http.paths[0].path";
        cluster.assert_problem("Ingress bank/web", field, Reason::Conflict);

        let mut trusting = Cluster::trusting(&["bank"]);
        assert_eq!(trusting.apply(objects).get("shop.test/pay/now"), "vault");
    }
}

#[test]
fn a_tls_policy_for_a_missing_port_never_results_in_plain_text() {
    let target = json!([{"group": "", "kind": "Service", "name": "a", "sectionName": "htpp"}]);
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        http_route("site", "a"),
        authority("ca"),
        tls_policy("typo", "a").set("spec.targetRefs", target),
    ]);
    assert_eq!(cluster.get_at("edge", "x/"), "500");
    assert_eq!(cluster.condition("typo", Accepted), "False TargetNotFound");
    cluster.assert_problem(
        "BackendTLSPolicy shop/typo",
        "spec.targetRefs",
        Reason::NotFound,
    );

    cluster.apply([tls_policy("whole", "a")]);
    assert_eq!(cluster.get_at("edge", "x/"), "a");
}
