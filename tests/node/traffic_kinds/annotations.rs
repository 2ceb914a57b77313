//! The rows for the values that annotations of Kubernetes objects set.
//!
//! The ingress controller's translator turns the annotations into entities. Their timeouts, retries
//! and plugins are then given to the service and route of each kind of traffic.

use std::sync::Arc;

use serde_json::{Value, json};
use troop_bundled as _;
use troop_catalog::{Catalog, Schemas};
use troop_kubernetes::{Kind as ObjectKind, Object, Objects, Options, Translator};
use troop_plugin::registry;

use super::target::Behavior::Serves;
use super::traffic::{Kind, Traffic, for_each_kind};
use super::{add_target_without_handshake, expect_retries, expect_timeout, hold};

const NO_INGRESS: (Kind, &str) = (Kind::Tcp, "an Ingress only routes HTTP");

/// The entities for an Ingress and its Service with these annotations, by collection.
fn translate(name: &str, of_service: Value, of_ingress: Value) -> Vec<(&'static str, Value)> {
    let metadata =
        |annotations: Value| json!({"name": name, "namespace": "shop", "annotations": annotations});
    let service = json!({"metadata": metadata(of_service), "spec": {"ports": [{"port": 80}]}});
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules = json!([{"host": "a.test", "http": {"paths": paths}}]);
    let ingress = json!({"metadata": metadata(of_ingress),
        "spec": {"ingressClassName": "kong", "rules": rules}});

    let mut objects = Objects::default();
    objects.insert(Object::read(ObjectKind::Service, &service));
    objects.insert(Object::read(ObjectKind::Ingress, &ingress));

    let schemas = Schemas {
        find_subschema: Arc::new(|_, name| Some(registry::plugin(name)?.subschema())),
        ..Schemas::bare()
    };
    let options = Options {
        nginx_annotations: true,
        ..Options::default()
    };
    let translation = Translator::new(options, schemas).translate(&objects, &Catalog::default());
    assert!(
        translation.problems.is_empty(),
        "{:?}",
        translation.problems
    );

    let rows = translation.rows.iter();
    rows.map(|row| (row.schema.name, json!(row.object())))
        .collect()
}

fn annotate(traffic: &Traffic<'_>, of_service: Value, of_ingress: Value) {
    for (collection, entity) in translate(&traffic.name, of_service, of_ingress) {
        if collection == "services" {
            let fields = [
                "connect_timeout",
                "read_timeout",
                "write_timeout",
                "retries",
            ];
            let fields = fields.map(|field| (field, entity[field].clone()));
            traffic.set("services", Value::from_iter(fields));
        } else if collection == "plugins" {
            let name = entity["name"].as_str().expect("a name");
            traffic.add_plugin(name, entity["config"].clone());
        }
    }
}

fn annotate_service(traffic: &Traffic<'_>, annotations: &[(&str, &str)]) {
    annotate(traffic, with_prefix("konghq.com", annotations), json!({}));
}

fn annotate_ingress(traffic: &Traffic<'_>, annotations: &[(&str, &str)]) {
    let annotations = with_prefix("nginx.ingress.kubernetes.io", annotations);
    annotate(traffic, json!({}), annotations);
}

fn with_prefix(prefix: &str, annotations: &[(&str, &str)]) -> Value {
    let annotations = annotations.iter();
    annotations
        .map(|(name, value)| (format!("{prefix}/{name}"), *value))
        .collect()
}

#[test]
fn the_timeouts_of_a_kubernetes_service_end_a_silent_exchange() {
    for_each_kind(&[], |traffic| {
        traffic.add_target(Serves);
        let timeouts = [
            ("read-timeout", "3000"),
            ("write-timeout", "3000"),
            ("retries", "0"),
        ];
        annotate_service(traffic, &timeouts);
        expect_timeout(traffic);
    });
}

#[test]
fn the_timeout_of_an_ingress_ends_a_silent_exchange() {
    for_each_kind(&[NO_INGRESS], |traffic| {
        traffic.add_target(Serves);
        annotate_ingress(
            traffic,
            &[("proxy-read-timeout", "3"), ("proxy-next-upstream", "off")],
        );
        expect_timeout(traffic);
    });
}

#[test]
fn the_connect_timeout_of_a_kubernetes_service_ends_a_silent_handshake() {
    for_each_kind(&[], |traffic| {
        let _target = add_target_without_handshake(traffic);
        annotate_service(traffic, &[("connect-timeout", "300")]);
        assert_eq!(traffic.attempt(), (None, false));
    });
}

#[test]
fn the_connect_timeout_of_an_ingress_ends_a_silent_handshake() {
    for_each_kind(&[NO_INGRESS], |traffic| {
        let _target = add_target_without_handshake(traffic);
        annotate_ingress(traffic, &[("proxy-connect-timeout", "1")]);
        assert_eq!(traffic.attempt(), (None, false));
    });
}

#[test]
fn the_retries_of_a_kubernetes_service_get_past_a_closed_target() {
    for_each_kind(&[], |traffic| {
        annotate_service(traffic, &[("retries", "1")]);
        expect_retries(traffic);
    });
}

#[test]
fn the_attempts_of_an_ingress_get_past_a_closed_target() {
    for_each_kind(&[NO_INGRESS], |traffic| {
        annotate_ingress(traffic, &[("proxy-next-upstream-tries", "2")]);
        expect_retries(traffic);
    });
}

#[test]
fn the_connection_limit_of_an_ingress_counts_open_exchanges() {
    for_each_kind(&[NO_INGRESS], |traffic| {
        traffic.add_target(Serves);
        annotate_ingress(traffic, &[("limit-connections", "2")]);

        let clients = hold(traffic, 2);
        assert!(clients.iter().all(|client| client.target.is_some()));
        assert_eq!(traffic.attempt(), (None, false));
    });
}

#[test]
fn the_rate_limit_of_an_ingress_counts_exchanges() {
    for_each_kind(&[NO_INGRESS], |traffic| {
        traffic.add_target(Serves);
        annotate_ingress(
            traffic,
            &[("limit-rps", "1"), ("limit-burst-multiplier", "5")],
        );

        assert!(traffic.attempt().1);
        support::wait_for("the limit is reached", || {
            traffic.attempt() == (None, false)
        });
    });
}
