//! Ingresses that were written for ingress-nginx.

use super::*;
use crate::translate::nginx::{PREFIX, field};

impl Manifest {
    fn nginx(self, name: &str, value: &str) -> Self {
        self.with(&format!("{PREFIX}{name}"), value)
    }
}

fn following(manifests: impl IntoIterator<Item = Manifest>) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.options.nginx_annotations = true;
    cluster.restart().apply(manifests);
    cluster
}

fn web() -> Manifest {
    ingress("web", &["Prefix shop.test/ a"])
}

#[test]
fn plain_http_is_redirected_for_hosts_with_tls_or_by_force() {
    let with_tls = |ingress: Manifest| ingress.set("spec.tls", json!([{"hosts": ["shop.test"]}]));
    let neighbor = with_tls(ingress("other", &["Prefix shop.test/b b"]));

    for (index, (manifests, redirects)) in [
        (vec![with_tls(web())], true),
        (vec![with_tls(web()).nginx("ssl-redirect", "false")], false),
        (vec![web().nginx("ssl-redirect", "true")], false),
        (
            vec![
                web()
                    .nginx("ssl-redirect", "false")
                    .nginx("force-ssl-redirect", "True"),
            ],
            true,
        ),
        (vec![web(), neighbor.clone()], true),
        (vec![web(), neighbor.namespace("blog")], false),
    ]
    .into_iter()
    .enumerate()
    {
        let routes = following(manifests).rows("routes");
        let route = routes
            .iter()
            .find(|route| route["paths"] == json!(["/"]))
            .unwrap();
        assert_eq!(route["protocols"] == json!(["https"]), redirects, "{index}");
        assert_eq!(route["https_redirect_status_code"] == 308, redirects);
    }
}

#[test]
fn a_target_replaces_the_whole_path() {
    for (rule, target, path, expected) in [
        (
            "Specific x/users(/|$)(.*) a",
            "/$2",
            "/USERS/x/y?a=1",
            "/x/y?a=1",
        ),
        ("Prefix x/users(/|$)(.*) a", "/$2", "/users", "/"),
        ("Prefix x/?(.*) a", "/v2/$1", "/a", "/v2/a"),
        ("Prefix x/api(/.*) a", "$1", "/api/a", "/a"),
        ("Prefix x/api a", "/", "/api/a", "/"),
        ("Prefix x/ a", "/", "/a", "/a"),
    ] {
        let cluster = following([ingress("web", &[rule]).nginx("rewrite-target", target)]);
        cluster.assert_no_problems();
        assert_eq!(cluster.forwarded(&format!("x{path}")).0, expected, "{rule}");
    }
}

#[test]
fn the_longest_path_of_a_host_wins_over_a_pattern() {
    let cluster = following([
        ingress("all", &["Specific x/(.*) a", "Prefix x/api/docs a"]).nginx("use-regex", "true"),
        ingress("api", &["Prefix x/api b"]).nginx("whitelist-source-range", "192.0.2.0/24"),
        ingress("bad", &["Specific x/admin/(a b"]),
        ingress("blog", &["Prefix x/blog c"]).namespace("blog"),
        service("c").namespace("blog"),
    ]);
    for (url, expected) in [
        ("x/page", "a"),
        ("x/api/a", "403"),
        ("x/API/a", "403"),
        ("x/api/docs/a", "a"),
        ("x/admin/a", "503"),
        ("x/blog", "c"),
        ("x/blog/a", "c"),
        ("x/blogger", "a"),
    ] {
        assert_eq!(cluster.get(url), expected, "{url}");
    }
}

#[test]
fn a_pattern_takes_no_equal_path_of_another_namespace() {
    let blog = |rule| {
        ingress("old", &[rule])
            .nginx("use-regex", "true")
            .namespace("blog")
    };
    let mut cluster = following([
        blog("Prefix blog.test/ c"),
        service("c").namespace("blog"),
        web(),
    ]);
    assert_eq!(
        cluster
            .apply([blog("Prefix shop.test/ c")])
            .get("shop.test/a"),
        "a"
    );
}

#[test]
fn a_protocol_or_cookie_only_applies_to_its_ingress() {
    let cluster = following([
        ingress("tls", &["Prefix x/1 a", "Prefix y/1 a"]).nginx("backend-protocol", "HTTPS"),
        ingress("plain", &["Prefix x/2 a"]),
        ingress("sticky", &["Prefix x/3 a", "Prefix x/4 b"]).nginx("affinity", "cookie"),
    ]);
    cluster.assert_no_problems();

    let sorted = |entity, field: &str| {
        let rows = cluster.rows(entity);
        let mut values = Vec::from_iter(
            rows.iter()
                .filter_map(|row| row[field].as_str().map(str::to_owned)),
        );
        values.sort();
        values
    };
    assert_eq!(
        sorted("services", "protocol"),
        ["http", "http", "http", "https"]
    );
    assert_eq!(
        sorted("upstreams", "algorithm"),
        ["round-robin", "sticky-sessions", "sticky-sessions"]
    );
    let cookies = sorted("upstreams", "sticky_sessions_cookie");
    assert_ne!(cookies[0], cookies[1]);
}

#[test]
fn annotations_configure_their_plugins() {
    for (name, value, option, expected) in [
        (
            "proxy-body-size",
            "8M",
            "allowed_payload_size",
            json!(8 << 20),
        ),
        ("proxy-read-timeout", "600", "read_timeout", json!(600_000)),
        ("limit-rps", "10", "limit", json!([50])),
        ("limit-rpm", "10", "window_size", json!([300])),
        (
            "denylist-source-range",
            "192.0.2.1",
            "deny",
            json!(["192.0.2.1"]),
        ),
        (
            "temporal-redirect",
            "https://a.test/b",
            "status_code",
            json!(302),
        ),
        (
            "permanent-redirect",
            "https://a.test$request_uri",
            "keep_incoming_path",
            json!(true),
        ),
        ("limit-connections", "3", "limit", json!(3)),
        ("enable-cors", "true", "credentials", json!(false)),
        (
            "auth-url",
            "https://$host/auth",
            "url",
            json!("https://shop.test/auth"),
        ),
    ] {
        let cluster = following([web().nginx(name, value)]);
        cluster.assert_no_problems();
        assert_eq!(cluster.row("plugins")["config"][option], expected, "{name}");
    }
}

#[test]
fn what_is_not_followed_is_refused_by_name() {
    for (name, value, reason) in [
        (
            "permanent-redirect",
            "https://a.test/$1",
            Reason::Unsupported,
        ),
        ("rewrite-target", "https://a.test/$1", Reason::Unsupported),
        ("rewrite-target", "/a?b=$1", Reason::Invalid),
        ("denylist-source-range", "192.0.2", Reason::Invalid),
        (
            "permanent-redirect",
            "https://a.test/b$request_uri",
            Reason::Unsupported,
        ),
        ("whitelist-source-ranges", "192.0.2.1", Reason::Invalid),
        (
            "whitelist-source-range",
            "192.0.2.1;192.0.2.2",
            Reason::Invalid,
        ),
        ("limit-rps", "many", Reason::Invalid),
        ("auth-type", "digest", Reason::Unsupported),
        ("auth-url", "http://login.blog.svc/auth", Reason::NotAllowed),
        ("auth-url", "http://$host/auth", Reason::NotAllowed),
        ("backend-protocol", "FCGI", Reason::Unsupported),
        (
            "configuration-snippet",
            "add_header A b; deny all;",
            Reason::Unsupported,
        ),
        (
            "configuration-snippet",
            "if ($a) { return 403; }",
            Reason::Unsupported,
        ),
        (
            "configuration-snippet",
            "add_header A $ssl_cipher;",
            Reason::Invalid,
        ),
    ] {
        let admin = ingress("admin", &["Prefix /admin b"]).nginx("upstream-vhost", "b.test");
        let cluster = following([ingress("site", &["Prefix / a"]), admin.nginx(name, value)]);
        assert_eq!(
            ["x/admin", "x/"].map(|url| cluster.get(url)),
            ["503", "a"],
            "{name}: {value}"
        );
        cluster.assert_problem("Ingress shop/admin", &field(name), reason);
    }
}

#[test]
fn an_empty_allow_list_admits_only_those_that_ingress_nginx_admits() {
    let [newer, older] = ["allowlist-source-range", "whitelist-source-range"];
    for (name, reason, response) in [
        (newer, Reason::Invalid, "503"),
        (older, Reason::Ignored, "a"),
    ] {
        let cluster = following([web().nginx(name, "")]);
        assert_eq!(cluster.get("shop.test/"), response, "{name}");
        cluster.assert_problem("Ingress shop/web", &field(name), reason);
    }

    let cluster = following([web().nginx(newer, "").nginx(older, "192.0.2.1")]);
    cluster.assert_no_problems();
    assert_eq!(cluster.get("shop.test/"), "403");
}

#[test]
fn a_refused_guard_of_a_host_covers_its_other_ingresses() {
    let guard = ingress("guard", &["Prefix shop.test/b b"]).nginx("auth-tls-secret", "shop/ca");
    assert_eq!(following([web(), guard.clone()]).get("shop.test/"), "503");
    assert_eq!(
        following([web(), guard.namespace("blog")]).get("shop.test/"),
        "a"
    );
}

#[test]
fn an_annotation_lifts_no_global_guard() {
    let bans = cluster_plugin("bans", "ip-restriction", json!({"deny": ["192.0.2.1"]}));
    let name = "whitelist-source-range";
    let cluster = following([bans.label("global", "true"), web().nginx(name, "0.0.0.0/0")]);
    cluster.assert_problem("Ingress shop/web", &field(name), Reason::Conflict);
}

#[test]
fn names_that_only_look_like_guards_are_served() {
    let web = web()
        .nginx("cors-allow-methods", "GET")
        .nginx("rate-limit", "100");
    assert_eq!(Cluster::new().apply([web.clone()]).get("shop.test/"), "a");
    assert_eq!(following([web]).get("shop.test/"), "a");
}

#[test]
fn the_challenge_of_cert_manager_has_no_annotations() {
    let url = "x/.well-known/acme-challenge/token";
    let rules = [
        "Specific x/(.*) a",
        &format!("Specific {url} cm-acme-http-solver-x"),
    ];
    let web = ingress("web", &rules)
        .nginx("rewrite-target", "/app/$1")
        .nginx("whitelist-source-range", "192.0.2.1");
    let cluster = following([web, service("cm-acme-http-solver-x")]);
    assert_eq!(cluster.forwarded(url).0, url[1..]);
}

#[test]
fn a_guard_covers_its_path_with_encoded_slashes() {
    for (rule, is_pattern) in [
        ("Prefix x/a/b b", "false"),
        ("Specific x/a/b(/|$) b", "true"),
    ] {
        let guarded = ingress("guarded", &[rule]).nginx("use-regex", is_pattern);
        let cluster = following([
            ingress("site", &["Prefix x/ a", "Prefix x/a/b/public a"]),
            guarded.nginx("whitelist-source-range", "192.0.2.1"),
        ]);
        cluster.assert_no_problems();

        for url in ["x/a/b", "x/a%2Fb", "x/a/b%2Fc", "x/a/%2Fb/c"] {
            assert_eq!(cluster.get(url), "403", "{rule}: {url}");
        }
        for url in ["x/a/bc", "x/a%2Fc", "x/a/b/public/c"] {
            assert_eq!(cluster.get(url), "a", "{rule}: {url}");
        }
    }
}

/// The ways in which an allow list with this entry can apply to the Ingress `web`.
fn allow_lists(entry: &str) -> [Vec<Manifest>; 4] {
    let allow = json!({"allow": ["192.0.2.0/24", entry]});
    let list = plugin("list", "ip-restriction", allow.clone());
    let global = cluster_plugin("all", "ip-restriction", allow).label("global", "true");
    [
        vec![web().nginx("whitelist-source-range", entry)],
        vec![list.clone(), web().with("plugins", "list")],
        vec![list, web(), service("a").with("plugins", "list")],
        vec![global, web()],
    ]
}

#[test]
fn an_allow_list_of_private_networks_is_refused_while_the_addresses_of_clients_are_hidden() {
    for manifests in allow_lists("10.0.0.0/8") {
        let mut cluster = following(manifests);
        cluster.assert_no_problems();

        cluster.translator.hides_client_addresses = true;
        assert!(!cluster.translate().is_accepted("Ingress shop/web"));
        let message = cluster.assert_problem("Ingress shop/web", "", Reason::Unsupported);
        assert!(message.contains("externalTrafficPolicy"));
    }
}

#[test]
fn what_else_depends_on_hidden_addresses_of_clients_gets_a_warning() {
    let lists = ["203.0.113.0/24", "10.0.0.7/32", "0.0.0.0/0"].map(allow_lists);
    let limit = vec![web().nginx("limit-rps", "1")];
    for manifests in lists.into_iter().flatten().chain([limit]) {
        let mut cluster = following(manifests);
        cluster.assert_no_problems();

        cluster.translator.hides_client_addresses = true;
        assert!(cluster.translate().is_accepted("Ingress shop/web"));
        let message = cluster.assert_problem("Ingress shop/web", "", Reason::Ignored);
        assert!(message.contains("externalTrafficPolicy"));
    }

    let mut cluster = following([web()]);
    cluster.translator.hides_client_addresses = true;
    cluster.translate().assert_no_problems();
}

#[test]
fn a_backend_can_name_the_port_of_the_pods() {
    let ports = json!([{"port": 80, "targetPort": 8080}, {"port": 81, "targetPort": "pods"}]);
    for (port, expected) in [
        (json!({"number": 8080}), "shop.a.80"),
        (json!({"name": "pods"}), "shop.a.81"),
    ] {
        let mut web = web();
        web.1["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["port"] = port;
        let manifests = [service("a").set("spec.ports", ports.clone()), web];
        assert_eq!(
            following(manifests.clone()).row("services")["name"],
            expected
        );
        assert_eq!(Cluster::new().apply(manifests).get("shop.test/"), "503");
    }
}

#[test]
fn requests_get_as_many_attempts_as_with_ingress_nginx() {
    for (web, retries) in [
        (web(), 2),
        (web().nginx("proxy-next-upstream", "error timeout"), 2),
        (web().nginx("proxy-next-upstream", "off"), 0),
        (web().nginx("proxy-next-upstream-tries", "5"), 4),
    ] {
        let cluster = following([web]);
        cluster.assert_no_problems();
        assert_eq!(cluster.row("services")["retries"], retries);
        assert_eq!(cluster.row("services")["name"], "shop.a.80");
    }

    let once = ingress("once", &["Prefix shop.test/b a"]).nginx("proxy-next-upstream", "off");
    assert_eq!(following([web(), once]).row("services")["retries"], 0);

    let annotated = following([web(), service("a").with("retries", "7")]);
    assert_eq!(annotated.row("services")["retries"], 7);
    assert_eq!(Cluster::new().apply([web()]).row("services")["retries"], 5);
}

#[test]
fn uploads_can_be_streamed() {
    for (value, is_buffered) in [("on", true), ("off", false)] {
        let cluster = following([web().nginx("proxy-request-buffering", value)]);
        cluster.assert_no_problems();
        assert_eq!(cluster.row("routes")["request_buffering"], is_buffered);
    }
}

#[test]
fn a_login_server_of_another_namespace_must_be_shared() {
    let private = |name| service(name).namespace("auth");
    let shared = |name| private(name).with("troop.internal/shared-auth", "true");
    let detour = json!({"type": "ExternalName", "externalName": "localhost"});

    for (host, is_allowed) in [
        ("login.auth", true),
        ("login.auth.svc.cluster.local:4180", true),
        ("private.auth.svc.cluster.local", false),
        ("login.auth.svc.private.auth.svc", false),
        ("login.auth.svc.example.com:8001", false),
        ("detour.auth.svc", false),
    ] {
        let mut cluster = following([]);
        cluster.options.trusted_namespaces = vec!["auth".to_owned()];
        cluster.restart().apply([
            shared("login"),
            shared("detour").set("spec", detour.clone()),
            private("private"),
            web().nginx("auth-url", &format!("http://{host}/check")),
        ]);
        assert_eq!(
            cluster.is_accepted("Ingress shop/web"),
            is_allowed,
            "{host}"
        );
    }

    let cluster = following([web().nginx("auth-url", "http://login.auth.svc/check")]);
    let message =
        cluster.assert_problem("Ingress shop/web", &field("auth-url"), Reason::NotAllowed);
    assert!(message.contains("Service auth/login the annotation troop.internal/shared-auth"));
}

#[test]
fn the_parameter_for_the_return_address_can_be_renamed() {
    let renamed = web().nginx("auth-signin-redirect-param", "back");
    assert_eq!(following([renamed.clone()]).get("shop.test/"), "a");

    let cluster = following([renamed
        .nginx("auth-url", "https://login.test/check")
        .nginx("auth-signin", "https://login.test/start?rd=1")]);
    assert_eq!(
        cluster.row("plugins")["config"]["signin_redirect"],
        "https://login.test/start?rd=1&back=$scheme://$http_host$escaped_request_uri"
    );
}

#[test]
fn a_secret_also_serves_the_unlisted_hosts_that_it_is_valid_for() {
    let names = ["shop.test", "*.shop.test"].map(str::to_owned);
    let pair = rcgen::generate_simple_self_signed(names).unwrap();
    let data = json!({"tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem()});
    let rules = [
        "Prefix shop.test/ a",
        "Prefix www.shop.test/ a",
        "Prefix a.b.shop.test/ a",
    ];
    let tls = |host, secret| json!([{"hosts": [host], "secretName": secret}]);
    let web = ingress("web", &rules).set("spec.tls", tls("shop.test", "wide"));

    let owners = |cluster: &Cluster| {
        let snis = cluster.catalog.rows("snis");
        let snis = snis.map(|row| (row.name().unwrap(), crate::owner_of(row).unwrap().name));
        let mut lines: Vec<_> = snis
            .map(|(host, owner)| format!("{host} {owner}"))
            .collect();
        lines.sort();
        lines
    };
    let mut cluster = following([secret("wide", data), web]);
    assert_eq!(owners(&cluster), ["shop.test web", "www.shop.test web"]);

    let own = ingress("own", &["Prefix www.shop.test/b b"]);
    cluster.apply([
        tls_secret("own"),
        own.set("spec.tls", tls("www.shop.test", "own")),
    ]);
    cluster.assert_no_problems();
    assert_eq!(owners(&cluster), ["shop.test web", "www.shop.test own"]);
}

#[test]
fn a_host_without_any_secret_gets_a_warning() {
    let mut cluster = following([web().set("spec.tls", json!([{"hosts": ["shop.test"]}]))]);
    let field = "spec.tls[0].secretName";
    let message = cluster.assert_problem("Ingress shop/web", field, Reason::Ignored);
    assert!(message.contains("shop.test"));

    let tls = json!([{"hosts": ["*.test"], "secretName": "all"}]);
    let wildcard = ingress("all", &["Prefix other.test/ b"]).set("spec.tls", tls);
    cluster
        .apply([tls_secret("all"), wildcard])
        .assert_no_problems();
}

#[test]
fn hosts_without_a_secret_are_named_until_there_is_a_default_certificate() {
    let without_secret = web().set("spec.tls", json!([{"hosts": ["shop.test"]}]));
    let redirected = web().nginx("force-ssl-redirect", "true");

    for (web, field) in [
        (without_secret, "spec.tls[0].secretName".to_owned()),
        (redirected, field("force-ssl-redirect")),
    ] {
        let mut cluster = following([web]);
        cluster.options.default_certificate = ObjectRef::of_secret("shop/all");
        cluster.restart().translate();
        let message = cluster.assert_problem("Ingress shop/web", &field, Reason::Ignored);
        assert!(message.contains("shop.test"));
        let setting = "ingress_default_certificate";
        cluster.assert_problem("Secret shop/all", setting, Reason::NotFound);

        cluster.apply([tls_secret("all")]).assert_no_problems();
        assert_eq!(cluster.row("snis")["name"], "*");

        let first = cluster.row("certificates");
        let renewed = cluster.apply([tls_secret("all")]).row("certificates");
        assert_ne!(renewed["cert"], first["cert"]);
    }
}

#[test]
fn the_default_certificate_stays_while_its_namespace_cannot_be_read() {
    let mut cluster = following([tls_secret("all").namespace("certificates"), web()]);
    cluster.options.default_certificate = ObjectRef::of_secret("certificates/all");
    let before = cluster.restart().translate().row("certificates");

    cluster.translator.denied_namespaces = ["certificates".to_owned()].into();
    cluster.translate().assert_no_problems();
    assert_eq!(cluster.row("snis")["certificate"]["id"], before["id"]);
}

#[test]
fn a_host_needs_no_certificate_if_a_trusted_load_balancer_may_end_tls() {
    let mut cluster = following([web().nginx("force-ssl-redirect", "true")]);
    cluster.options.has_trusted_ips = true;
    cluster.restart().translate().assert_no_problems();
}

#[test]
fn a_host_with_an_unusable_secret_is_served_over_https_with_a_warning() {
    let tls = json!([{"hosts": ["shop.test"], "secretName": "tls"}]);
    let placeholder = secret("tls", json!({"tls.crt": "replace", "tls.key": "this"}));

    for secrets in [vec![], vec![placeholder]] {
        let mut cluster = following([web().set("spec.tls", tls.clone())]);
        cluster.apply(secrets);
        let field = "spec.tls[0].secretName";
        cluster.assert_problem("Ingress shop/web", field, Reason::Ignored);
        assert!(cluster.is_accepted("Ingress shop/web"));
        assert_eq!(cluster.row("routes")["protocols"], json!(["https"]));
    }
}

#[test]
fn what_admits_nobody_if_it_is_omitted_only_gets_a_warning() {
    for (name, value) in [
        ("app-root", "/app"),
        ("from-to-www-redirect", "true"),
        ("server-alias", "other.test"),
        ("limit-whitelist", "192.0.2.1"),
    ] {
        let cluster = following([web().nginx(name, value)]);
        assert_eq!(cluster.get("shop.test/"), "a", "{name}");
        cluster.assert_problem("Ingress shop/web", &field(name), Reason::Ignored);
    }
}

#[test]
fn a_deny_list_is_refused_while_the_addresses_of_clients_are_hidden() {
    let name = "denylist-source-range";
    let mut cluster = following([web().nginx(name, "192.0.2.1")]);
    assert_eq!(cluster.get("shop.test/"), "a");

    cluster.translator.hides_client_addresses = true;
    assert_eq!(cluster.translate().get("shop.test/"), "503");
    cluster.assert_problem("Ingress shop/web", &field(name), Reason::Unsupported);
}
