//! A namespace that can't be read keeps its last state, and holds up nothing else.

use super::gateway::{authority, gateway, grant, http_route, listener_set};
use super::holders::shared_gateway;
use super::*;

impl Cluster {
    /// Lets a new leader take over that can't read this namespace. That must change no row.
    fn deny(&mut self, namespace: &str) {
        let all = self.objects.clone();
        for object in Kind::ALL
            .iter()
            .flat_map(|kind| all.in_namespace(*kind, namespace))
        {
            self.objects.remove(&object.id);
        }
        self.translator
            .denied_namespaces
            .insert(namespace.to_owned());

        let before = self.catalog.clone();
        let edits = self.restart().translate().translation.edits(&before);
        assert!(edits.is_empty(), "{edits:?}");
    }
}

/// A cluster in which the namespace `depot` has a guarded Ingress and a consumer.
fn with_depot() -> Cluster {
    let depot = [
        service("stock"),
        ingress("web", &["Prefix depot.test/ stock"]).with("plugins", "keys"),
        api_key("key", "dora"),
        consumer("dora", &["key"]),
    ];
    let mut cluster = Cluster::new();
    cluster.apply([
        cluster_plugin("keys", "key-auth", json!({})),
        api_key("key", "anna"),
        consumer("anna", &["key"]),
    ]);
    cluster
        .apply(depot.map(|each| each.namespace("depot")))
        .assert_no_problems();
    cluster
}

#[test]
fn other_namespaces_can_revoke_keys_but_take_nothing() {
    let mut cluster = with_depot();
    cluster.deny("depot");

    cluster.delete(Kind::Secret, "key").apply([
        ingress("web", &["Prefix depot.test/ a"]).with("methods", "GET"),
        consumer("dora", &[]),
    ]);
    let responses =
        ["anna", "dora"].map(|key| cluster.send("GET", "depot.test/", &[("apikey", key)]));
    assert_eq!(responses, ["401", "stock"]);
    cluster.assert_problem("KongConsumer shop/dora", "username", Reason::Conflict);
}

#[test]
fn a_namespace_that_is_known_to_be_deleted_keeps_nothing() {
    let mut cluster = with_depot();
    cluster.deny("depot");

    cluster.apply([Manifest::new(Kind::Namespace, "shop", json!({}))]);
    assert_eq!(cluster.get("depot.test/"), "404");
    assert_eq!(cluster.row("consumers")["username"], "anna");
}

#[test]
fn what_crosses_the_border_of_the_namespace_stays_too() {
    let rules = json!([{"backendRefs": [{"name": "stock", "namespace": "depot", "port": 80}]}]);
    let set = listener_set("more", &["more HTTP 81"]).namespace("depot");

    for denied in ["shop", "depot"] {
        let mut cluster = with_depot();
        cluster.apply([
            shared_gateway(&["web HTTP 80"]),
            grant(Kind::HttpRoute, Kind::Service),
            service("stock").namespace("depot").with("plugins", "keys"),
            ingress("web", &[]).namespace("depot"),
            http_route("granted", "stock").set("spec.rules", rules.clone()),
            http_route("guest", "stock")
                .namespace("depot")
                .set("spec.hostnames", json!(["depot.test"])),
            set.clone().set("spec.parentRef.namespace", json!("shop")),
        ]);
        cluster.assert_no_problems();

        cluster.deny(denied);
        let dependent = if denied == "shop" {
            "HTTPRoute depot/guest"
        } else {
            "HTTPRoute shop/granted"
        };
        cluster.assert_problem(dependent, "", Reason::NotFound);
    }
}

#[test]
fn a_gateway_keeps_trusting_the_ca_of_the_namespace() {
    let named = json!([{"group": "", "kind": "ConfigMap", "namespace": "depot", "name": "ca"}]);
    let field = "spec.tls.frontend.default.validation.caCertificateRefs";
    let mut cluster = Cluster::new();
    cluster.apply([
        tls_secret("web"),
        authority("ca").namespace("depot"),
        grant(Kind::Gateway, Kind::ConfigMap),
        gateway("edge", &["web HTTPS 443"]).set(field, named),
    ]);
    cluster.assert_no_problems();

    cluster.deny("depot");
    cluster.assert_problem("Gateway shop/edge", "", Reason::NotFound);
}
