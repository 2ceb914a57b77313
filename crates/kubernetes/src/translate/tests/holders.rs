//! Whoever holds a host, a name or a key keeps it against older objects. After each step, the
//! fixture also checks that a new leader would decide the same.

use super::gateway::{gateway, http_route};
use super::*;
use crate::owner_of;

const PATH_FIELD: &str = "spec.rules[0].http.paths[0].path";

impl Cluster {
    /// The object that owns the row with this unique value.
    fn holder_of(&self, entity: &str, field: &str, value: &str) -> String {
        let row = self.catalog.find(entity, field, value).expect("a row");
        owner_of(row).expect("an owner").to_string()
    }
}

/// A Gateway whose listeners take the routes and ListenerSets of all namespaces.
pub fn shared_gateway(listeners: &[&str]) -> Manifest {
    let all = json!({"namespaces": {"from": "All"}});
    let mut edge = gateway("edge", listeners).set("spec.allowedListeners", all.clone());
    for listener in edge.1["spec"]["listeners"].as_array_mut().unwrap() {
        listener["allowedRoutes"] = all.clone();
    }
    edge
}

#[test]
fn a_host_stays_with_its_ingress_until_that_gives_it_up() {
    for (namespace, trusted) in [("blog", ""), ("blog", "blog"), ("blog", "*"), ("shop", "")] {
        let old = |rule| ingress("old", &[rule]).namespace(namespace);
        let holder = ingress("web", &["Prefix shop.test/pay a"]);
        let mut cluster = Cluster::trusting(&[trusted]);
        cluster.apply([
            service("posts").namespace(namespace),
            old("Prefix blog.test/pay posts"),
            holder.clone(),
        ]);

        cluster.apply([old("Prefix shop.test/pay posts")]);
        assert_eq!(cluster.get("shop.test/pay"), "a", "{namespace} {trusted}");
        cluster.assert_problem(
            &format!("Ingress {namespace}/old"),
            PATH_FIELD,
            Reason::Conflict,
        );
        assert_eq!(cluster.translation.problems.len(), 1);

        // A mistake of the holder gives nothing up.
        for (annotation, value) in [("plugins", "gone"), ("strip-path", "maybe")] {
            cluster.apply([holder.clone().with(annotation, value)]);
            assert_eq!(cluster.get("shop.test/pay"), "503");
            assert_eq!(
                cluster
                    .restart()
                    .apply([holder.clone()])
                    .get("shop.test/pay"),
                "a"
            );
        }

        cluster
            .apply([ingress("web", &["Prefix store.test/pay a"])])
            .assert_no_problems();
        assert_eq!(cluster.get("shop.test/pay"), "posts");
    }
}

#[test]
fn a_default_backend_keeps_its_requests_against_another_but_not_against_a_rule() {
    let fallback = |name, service| ingress(name, &[]).set("spec.defaultBackend", backend(service));
    let mut cluster = Cluster::new();
    cluster.apply([ingress("old", &[]), fallback("new", "a")]);
    assert_eq!(cluster.apply([fallback("old", "b")]).get("x/"), "a");

    let rule = [service("posts"), ingress("all", &["Prefix / posts"])];
    assert_eq!(
        cluster
            .apply(rule.map(|each| each.namespace("blog")))
            .get("x/"),
        "posts"
    );
}

#[test]
fn a_server_name_stays_with_its_ingress_while_its_secret_is_replaced() {
    let secured = |name: &str, host: &str| {
        ingress(name, &[]).set("spec.tls", json!([{"hosts": [host], "secretName": name}]))
    };
    let mut cluster = Cluster::new();
    cluster.apply([tls_secret("old"), tls_secret("new")]);
    cluster.apply([secured("old", "blog.test"), secured("new", "shop.test")]);

    cluster.apply([secured("old", "shop.test")]);
    assert_eq!(
        cluster.holder_of("snis", "name", "shop.test"),
        "Ingress shop/new"
    );
    cluster.assert_problem("Ingress shop/old", "spec.tls[0].hosts", Reason::Conflict);

    let certificate = cluster.row("snis")["certificate"].clone();
    cluster
        .delete(Kind::Secret, "new")
        .apply([tls_secret("new")]);
    assert_eq!(cluster.row("snis")["certificate"], certificate);
}

#[test]
fn a_key_stays_with_its_consumer_through_its_mistakes() {
    let holder = consumer("new", &["key"]);
    let mut cluster = Cluster::new();
    cluster.apply([
        consumer("old", &[]),
        api_key("key", "secret"),
        holder.clone(),
    ]);
    cluster.apply([consumer("old", &["key"])]);
    cluster.assert_problem("KongConsumer shop/old", "credentials[0]", Reason::Conflict);

    for mistaken in [
        holder.clone().with("plugins", "gone"),
        holder.clone().set("username", json!("old")),
        holder.clone().set("consumerGroup", json!("gold")),
    ] {
        cluster.apply([mistaken]);
        assert_eq!(cluster.rows("keyauth_credentials").len(), 0);
        assert_eq!(cluster.rows("consumers").len(), 2);

        cluster.restart().apply([holder.clone()]);
        assert_eq!(
            cluster.holder_of("keyauth_credentials", "key", "secret"),
            "KongConsumer shop/new"
        );
    }

    cluster.apply([consumer("new", &[])]).assert_no_problems();
    assert_eq!(
        cluster.holder_of("keyauth_credentials", "key", "secret"),
        "KongConsumer shop/old"
    );
}

#[test]
fn two_consumers_can_swap_their_names() {
    let named = |object, username: &str| consumer(object, &[]).set("username", json!(username));
    let mut cluster = Cluster::new();
    cluster.apply([named("one", "anna"), named("two", "ben")]);

    cluster
        .apply([named("one", "ben"), named("two", "anna")])
        .assert_no_problems();
    assert_eq!(
        cluster.holder_of("consumers", "username", "ben"),
        "KongConsumer shop/one"
    );
}

#[test]
fn a_global_plugin_stays_when_an_older_one_becomes_global() {
    let stop = |name, status: u16| {
        cluster_plugin(name, "request-termination", json!({"status_code": status}))
    };
    let mut cluster = Cluster::new();
    cluster.apply([
        ingress("web", &["Prefix x/ a"]),
        stop("old", 410),
        stop("new", 418).label("global", "true"),
    ]);

    cluster.apply([stop("old", 410).label("global", "true")]);
    assert_eq!(cluster.get("x/"), "418");
    cluster.assert_problem("KongClusterPlugin old", "plugin", Reason::Conflict);
}

#[test]
fn an_http_route_only_loses_the_host_and_listener_that_another_namespace_holds() {
    let old = |hosts| {
        http_route("old", "posts")
            .namespace("blog")
            .set("spec.hostnames", hosts)
    };
    let holder = http_route("new", "a")
        .set("spec.hostnames", json!(["shop.test"]))
        .set(
            "spec.parentRefs",
            json!([{"name": "edge", "sectionName": "web"}]),
        );
    let mut cluster = Cluster::new();
    cluster.apply([
        shared_gateway(&["web HTTP 80", "other HTTP 81"]),
        service("posts").namespace("blog"),
        old(json!(["blog.test"])),
        holder,
    ]);

    cluster.apply([old(json!(["blog.test", "shop.test"]))]);
    cluster.assert_problem(
        "HTTPRoute blog/old",
        "spec.rules[0].matches[0]",
        Reason::Ignored,
    );
    assert_eq!(cluster.get_at("edge", "shop.test/"), "a");
    assert_eq!(cluster.get_at("edge", "blog.test/"), "posts");
    let other = cluster.translation.services[0].ports[1].pod_port;
    assert_eq!(
        cluster.send_to(Some(other), "GET", "shop.test/", &[]),
        "posts"
    );

    cluster.delete(Kind::HttpRoute, "new").assert_no_problems();
    assert_eq!(cluster.get_at("edge", "shop.test/"), "posts");
}

#[test]
fn within_a_namespace_the_oldest_http_route_wins() {
    let site =
        |name, service, host: &str| http_route(name, service).set("spec.hostnames", json!([host]));
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        site("old", "a", "blog.test"),
        site("new", "b", "shop.test"),
    ]);

    cluster.apply([site("old", "a", "shop.test")]);
    assert_eq!(cluster.get_at("edge", "shop.test/"), "a");
}

#[test]
fn an_empty_host_name_does_not_stand_for_all_hosts() {
    let site = http_route("site", "a").set("spec.hostnames", json!([""]));
    let mut cluster = Cluster::new();
    cluster.apply([gateway("edge", &["web HTTP 80"]), site]);
    assert_eq!(cluster.get_at("edge", "shop.test/"), "404");
}
