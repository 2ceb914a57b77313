//! Requests that an author has meant for one Ingress don't end up with another.

use futures_util::FutureExt;

use super::*;

const SOURCE_RANGE: &str = "nginx.ingress.kubernetes.io/whitelist-source-range";

impl Cluster {
    /// The target that the backend gets for a request, and whether it still has `X-User`.
    pub(super) fn forwarded(&self, url: &str) -> (String, bool) {
        let (host, target) = url.split_at(url.find('/').unwrap());
        let snapshot = Arc::new(offline::snapshot(
            self.catalog.clone(),
            RouterFlavor::default(),
        ));
        let mut x = exchange("GET", target, &[("Host", host), ("X-User", "ben")]);
        x.configuration = snapshot.clone();

        let found = snapshot.find_route(&x).expect("a route");
        x.captures = found.captures;
        for planned in &found.entry.plan.plugins {
            let instance = planned.pick(None, &[]).expect("a plugin for all clients");
            let result = instance.access(&mut x).now_or_never();
            assert!(matches!(result, Some(Ok(()))), "{url}");
        }

        (
            String::from(&*x.upstream.target),
            x.request.headers.contains("x-user"),
        )
    }
}

/// A cluster in which `/` of the hosts `x` and `alias` is open.
fn beside_open_site(guarded: Manifest) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply([
        plugin("keys", "key-auth", json!({})),
        ingress("site", &["Prefix x/ a", "Prefix alias/ a"]),
        guarded,
    ]);
    cluster
}

#[test]
fn a_refused_guard_covers_its_whole_pattern() {
    for path in ["/(admin|internal)", "/(?!public)(admin|internal)"] {
        let admin = ingress("admin", &[&format!("Specific x{path} b")])
            .with("nginx.ingress.kubernetes.io/use-regex", "true")
            .with(SOURCE_RANGE, "192.0.2.0/24");
        let cluster = beside_open_site(admin);
        let responses = ["x/admin", "x/INTERNAL/a", "x/other"].map(|url| cluster.get(url));
        assert_eq!(responses, ["503", "503", "a"], "{path}");
    }
}

#[test]
fn a_refused_pattern_takes_no_path_of_another_namespace() {
    let all = ingress("all", &["Specific x/(.*) b"]).with(SOURCE_RANGE, "192.0.2.0/24");
    assert_eq!(beside_open_site(all.namespace("blog")).get("x/page"), "a");
}

#[test]
fn a_refusal_covers_the_aliases_whichever_condition_is_wrong() {
    for rule in ["Prefix x/admin b", "Specific x/~/(admin|internal) b"] {
        for (name, value) in [("methods", "GET;POST"), ("host-aliases", "alias,a b")] {
            let admin = ingress("admin", &[rule]).with("plugins", "keys");
            let cluster = beside_open_site(admin.with("host-aliases", "alias").with(name, value));
            let responses = ["x/admin", "alias/admin/a", "alias/"].map(|url| cluster.get(url));
            assert_eq!(responses, ["503", "503", "a"], "{rule} {name}");
        }
    }
}

#[test]
fn mistyped_methods_stay_closed_beside_an_open_rule_for_the_same_path() {
    let writes = ingress("writes", &["Prefix x/ b"]).with("plugins", "keys");
    let cluster = beside_open_site(writes.with("methods", "PUT;POST"));
    assert_eq!(
        ["POST", "GET"].map(|method| cluster.send(method, "x/", &[])),
        ["503", "a"]
    );
}

#[test]
fn a_contested_alias_leaves_no_other_host_open() {
    let mut cluster = beside_open_site(ingress("old", &["Prefix y/admin c"]).namespace("blog"));
    let admin = ingress("admin", &["Prefix x/admin b"]).with("plugins", "keys");
    cluster.apply([
        service("c").namespace("blog"),
        admin.with("host-aliases", "y"),
    ]);
    assert_eq!(
        ["x/admin", "y/admin"].map(|url| cluster.get(url)),
        ["503", "c"]
    );
}

#[test]
fn plugins_under_labels_refuse_their_object() {
    let admin = ingress("admin", &["Prefix x/admin b"]);
    let mut cluster = beside_open_site(admin.clone().label("konghq.com/plugins", "keys"));
    assert_eq!(cluster.get("x/admin"), "503");
    let field = "metadata.labels[konghq.com/plugins]";
    cluster.assert_problem("Ingress shop/admin", field, Reason::Invalid);

    cluster.apply([admin, service("b").label("konghq.com/plugins", "keys")]);
    assert_eq!(cluster.get("x/admin"), "503");
}

#[test]
fn a_rewrite_leaves_other_transformers_in_effect() {
    let config = || json!({"remove": {"headers": ["X-User"]}});
    let global = |name: &str| cluster_plugin(name, name, config()).label("global", "true");
    let web = ingress("web", &["Specific x/~/v1/(.*) a"]).with("rewrite", "/$1");

    for others in [
        vec![global("request-transformer")],
        vec![
            global("request-transformer"),
            global("request-transformer-advanced"),
        ],
        vec![
            plugin("clean", "request-transformer", config()),
            service("a").with("plugins", "clean"),
        ],
    ] {
        let mut cluster = Cluster::new();
        cluster
            .apply([web.clone()])
            .apply(others)
            .assert_no_problems();
        assert_eq!(cluster.forwarded("x/v1/a?b"), ("/a?b".to_owned(), false));
    }

    let mut cluster = Cluster::new();
    cluster.create(
        "plugins",
        json!({"name": "request-transformer", "config": config()}),
    );
    assert_eq!(
        cluster.apply([web]).forwarded("x/v1/a"),
        ("/a".to_owned(), false)
    );
}

#[test]
fn a_pattern_of_the_type_prefix_captures_the_last_segment() {
    let mut cluster = Cluster::new();
    cluster.apply([ingress("web", &["Prefix x/~/api/(.*) a"]).with("rewrite", "/$1")]);
    for path in ["/users/7/avatar", "/users/", "/"] {
        assert_eq!(cluster.forwarded(&format!("x/api{path}")).0, path);
    }
}

#[test]
fn a_default_backend_gets_the_rest_of_its_own_hosts() {
    let blog = ingress("web", &["Prefix blog.test/api c"]).set("spec.defaultBackend", backend("d"));
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("web", &["Prefix shop.test/api a"]).set("spec.defaultBackend", backend("b"))
    ]);
    cluster.apply([blog, service("c"), service("d")].map(|object| object.namespace("blog")));
    cluster.assert_no_problems();

    let urls = [
        "shop.test/login",
        "blog.test/login",
        "blog.test/api",
        "other.test/",
    ];
    assert_eq!(urls.map(|url| cluster.get(url)), ["b", "d", "c", "b"]);

    cluster.apply([ingress("everywhere", &["Prefix /login a"])]);
    assert_eq!(urls.map(|url| cluster.get(url)), ["a", "d", "c", "b"]);
}
