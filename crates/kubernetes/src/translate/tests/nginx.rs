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
        ("denylist-source-range", "192.0.2.1", Reason::Unsupported),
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
