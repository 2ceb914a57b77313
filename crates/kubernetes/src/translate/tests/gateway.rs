//! Gateways, their listeners, the attachment of routes, and status. After each step, the fixture
//! also checks that a translator without memos arrives at the same result.

use std::collections::BTreeSet;

use super::*;
use crate::translate::gateway::status::{Condition, ConditionType, ListenersStatus, WantedStatus};
use ConditionType::{Accepted, Conflicted, Programmed, ResolvedRefs};

/// A listener such as `web HTTP 80` or `shop HTTPS 443 *.shop.test`. Its Secret has its name.
fn listener(text: &str) -> Value {
    let words = Vec::from_iter(text.split(' '));
    let mut listener = json!({"name": words[0], "protocol": words[1],
        "port": words[2].parse::<u16>().unwrap(), "hostname": words.get(3)});
    match words[1] {
        "HTTPS" => listener["tls"] = json!({"certificateRefs": [{"name": words[0]}]}),
        "TLS" => listener["tls"] = json!({"mode": "Passthrough"}),
        _ => {}
    }
    listener
}

pub fn gateway(name: &str, listeners: &[&str]) -> Manifest {
    let listeners = Value::from_iter(listeners.iter().map(|text| listener(text)));
    let spec = json!({"gatewayClassName": "kong", "listeners": listeners});
    Manifest::new(Kind::Gateway, name, json!({"spec": spec}))
}

pub fn listener_set(name: &str, listeners: &[&str]) -> Manifest {
    let listeners = Value::from_iter(listeners.iter().map(|text| listener(text)));
    let spec = json!({"parentRef": {"name": "edge"}, "listeners": listeners});
    Manifest::new(Kind::ListenerSet, name, json!({"spec": spec}))
}

/// A route of the Gateway `edge` that sends everything to port 80 of a Service.
pub fn route(kind: Kind, name: &str, service: &str) -> Manifest {
    let rules = json!([{"backendRefs": [{"name": service, "port": 80}]}]);
    let spec = json!({"parentRefs": [{"name": "edge", "namespace": "shop"}], "rules": rules});
    Manifest::new(kind, name, json!({"spec": spec}))
}

pub fn http_route(name: &str, service: &str) -> Manifest {
    route(Kind::HttpRoute, name, service)
}

pub fn grant(from: Kind, to: Kind) -> Manifest {
    let from = json!([{"group": from.group(), "kind": from.name(), "namespace": "shop"}]);
    let spec = json!({"from": from, "to": [{"group": "", "kind": to.name()}]});
    Manifest::new(Kind::ReferenceGrant, "grant", json!({"spec": spec})).namespace("depot")
}

pub fn authority(name: &str) -> Manifest {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = parameters.self_signed(&rcgen::KeyPair::generate().unwrap());
    let data = json!({"ca.crt": certificate.unwrap().pem()});
    Manifest::new(Kind::ConfigMap, name, json!({"data": data}))
}

/// A BackendTLSPolicy for a Service, which trusts the ConfigMap `ca`.
pub fn tls_policy(name: &str, service: &str) -> Manifest {
    let spec = json!({
        "targetRefs": [{"group": "", "kind": "Service", "name": service}],
        "validation": {"hostname": "inside.test",
            "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]},
    });
    Manifest::new(Kind::BackendTlsPolicy, name, json!({"spec": spec}))
}

/// A condition as text, such as `False NotAllowed`.
fn summary(conditions: &[Condition], wanted: ConditionType) -> String {
    let found = conditions.iter().find(|each| each.r#type == wanted);
    let found = found.unwrap_or_else(|| panic!("no {wanted:?} in {conditions:?}"));
    format!(
        "{} {}",
        if found.is_true { "True" } else { "False" },
        found.reason
    )
}

impl Cluster {
    fn status(&self, name: &str) -> &Arc<WantedStatus> {
        let mut statuses = self.translation.statuses.iter();
        let found = statuses.find(|(id, _)| id.name == name);
        found.unwrap_or_else(|| panic!("{name} has no status")).1
    }

    fn listeners_status(&self, name: &str) -> &ListenersStatus {
        match &**self.status(name) {
            WantedStatus::Listeners(status) => status,
            other => panic!("{other:?}"),
        }
    }

    /// A condition of an object, or of its first parent.
    pub(super) fn condition(&self, name: &str, wanted: ConditionType) -> String {
        match &**self.status(name) {
            WantedStatus::Class(conditions) => summary(conditions, wanted),
            WantedStatus::Listeners(status) => summary(&status.conditions, wanted),
            WantedStatus::Parents(parents) => summary(&parents[0].conditions, wanted),
        }
    }

    fn listener_conditions(&self, name: &str, wanted: ConditionType) -> Vec<String> {
        let listeners = self.listeners_status(name).listeners.iter();
        listeners
            .map(|each| summary(&each.conditions, wanted))
            .collect()
    }

    fn attached_routes(&self, name: &str) -> Vec<usize> {
        let listeners = self.listeners_status(name).listeners.iter();
        listeners.map(|each| each.attached_routes).collect()
    }

    /// The port of the pods that a Gateway's first port leads to.
    pub(super) fn pod_port(&self, gateway: &str) -> u16 {
        let mut services = self.translation.services.iter();
        services
            .find(|each| each.gateway.name == gateway)
            .unwrap()
            .ports[0]
            .pod_port
    }

    /// Like [`Cluster::get`], on the first port of a Gateway.
    pub(super) fn get_at(&self, gateway: &str, url: &str) -> String {
        self.send_to(Some(self.pod_port(gateway)), "GET", url, &[])
    }

    /// The name of the Service of each stream route, or `closed`, with the route's weight.
    pub(super) fn stream_backends(&self) -> Vec<String> {
        let backends = self.rows("routes").into_iter().map(|route| {
            let services = self.rows("services");
            let service = services
                .iter()
                .find(|each| each["id"] == route["service"]["id"]);
            let name = service.and_then(|service| service["name"].as_str()?.split('.').nth(1));
            let mut tags = route["tags"].as_array().unwrap().iter();
            let weight = tags.find_map(|tag| tag.as_str()?.strip_prefix("troop:weight"));
            format!("{}{}", name.unwrap_or("closed"), weight.unwrap_or_default())
        });
        let mut backends = Vec::from_iter(backends);
        backends.sort();
        backends
    }
}

#[test]
fn gateways_with_the_same_port_and_ingresses_never_share_traffic() {
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        gateway("inner", &["web HTTP 80"]),
        http_route("public", "a"),
        ingress("site", &["Prefix shop.test/ c"]),
    ]);
    cluster.assert_no_problems();
    assert_eq!(cluster.get_at("edge", "shop.test/"), "a");
    assert_eq!(cluster.get_at("inner", "shop.test/"), "404");
    assert_eq!(cluster.get("shop.test/"), "c");
    assert_eq!(cluster.get("other.test/"), "404");
}

#[test]
fn a_port_of_the_pods_stays_with_its_gateway() {
    let mut cluster = Cluster::new();
    cluster.options.listener_ports = Some(20_000..=20_001);
    cluster
        .restart()
        .apply(["edge", "inner", "late"].map(|name| gateway(name, &["web HTTP 80"])));
    let (edge, inner) = (cluster.pod_port("edge"), cluster.pod_port("inner"));
    assert_eq!(
        cluster.listener_conditions("late", Accepted),
        ["False PortUnavailable"]
    );

    cluster
        .restart()
        .apply([gateway("inner", &["renamed HTTP 80 shop.test"])]);
    assert_eq!(cluster.pod_port("inner"), inner);

    // The Service of the deleted Gateway still leads to its port, so that isn't given away at once.
    cluster
        .objects
        .remove(&ObjectRef::new(Kind::Gateway, "shop", "edge"));
    let translation = cluster
        .translator
        .translate(&cluster.objects, &cluster.catalog);
    assert_eq!(translation.services.len(), 1);
    cluster.catalog = cluster.catalog.edited(&translation.edits(&cluster.catalog));
    assert_eq!(cluster.translate().pod_port("late"), edge);
}

#[test]
fn objects_of_other_controllers_get_no_rows_and_no_status() {
    let class = |controller: &str| {
        let spec = json!({"controllerName": controller});
        Manifest::new(Kind::GatewayClass, "kong", json!({"spec": spec}))
    };
    let mut cluster = Cluster::new();
    cluster.apply([
        class("other.test/x"),
        gateway("edge", &["web HTTPS 443"]),
        http_route("site", "a"),
        tls_policy("policy", "a"),
    ]);
    assert!(cluster.translation.rows.is_empty());
    assert!(cluster.translation.statuses.is_empty());
    assert!(cluster.translation.secrets.is_empty());

    cluster.apply([class("troop.test/ingress")]);
    assert_eq!(cluster.condition("kong", Accepted), "True Accepted");
    assert_eq!(cluster.condition("site", Accepted), "True Accepted");
}

#[test]
fn attached_routes_follow_every_change() {
    let mut cluster = Cluster::new();
    let twice = json!([{"name": "edge"}, {"name": "edge", "sectionName": "all"}]);
    cluster.apply([
        gateway("edge", &["all HTTP 80", "shop HTTP 80 *.shop.test"]),
        http_route("one", "a").set("spec.parentRefs", twice),
        http_route("two", "b").set("spec.hostnames", json!(["other.test"])),
    ]);
    assert_eq!(cluster.attached_routes("edge"), [2, 1]);

    cluster.apply([gateway(
        "edge",
        &["all HTTP 80 all.test", "shop HTTP 80 *.shop.test"],
    )]);
    assert_eq!(cluster.attached_routes("edge"), [1, 1]);
    assert_eq!(
        cluster.condition("two", Accepted),
        "False NoMatchingListenerHostname"
    );

    cluster.apply([http_route("one", "a").set("spec.parentRefs", json!([{"name": "gone"}]))]);
    assert_eq!(cluster.attached_routes("edge"), [0, 0]);
    assert!(cluster.rows("routes").is_empty());
}

#[test]
fn a_route_is_only_translated_again_if_its_inputs_change() {
    let mut cluster = Cluster::new();
    cluster.apply([gateway("edge", &["web HTTP 80"]), http_route("first", "a")]);
    cluster.apply([http_route("second", "a").set("spec.hostnames", json!(["second.test"]))]);
    assert!(Arc::ptr_eq(
        cluster.status("first"),
        cluster.status("second")
    ));

    // The first route has added the service that both use.
    cluster.apply([service("e"), http_route("third", "e")]);
    assert_eq!(cluster.translation.translated_routes, 1);
    cluster.delete(Kind::HttpRoute, "first");
    assert_eq!(cluster.translation.translated_routes, 0);
    assert_eq!(cluster.get_at("edge", "second.test/"), "a");

    cluster.delete(Kind::Service, "a");
    assert_eq!(
        cluster.condition("second", ResolvedRefs),
        "False BackendNotFound"
    );
}

#[test]
fn an_unchanged_route_follows_its_plugin_and_the_plugins_consumers() {
    let mut cluster = Cluster::new();
    let closed = plugin("closed", "request-termination", json!({"status_code": 403}));
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        http_route("site", "a").with("plugins", "closed"),
        closed,
    ]);
    assert_eq!(cluster.get_at("edge", "shop.test/"), "403");

    cluster.apply([consumer("anna", &[]).with("plugins", "closed")]);
    assert_eq!(cluster.get_at("edge", "shop.test/"), "a");
    cluster.delete(Kind::KongConsumer, "anna");
    assert_eq!(cluster.get_at("edge", "shop.test/"), "403");

    cluster.delete(Kind::KongPlugin, "closed");
    assert!(cluster.get_at("edge", "shop.test/").starts_with("50"));
}

#[test]
fn a_selector_follows_the_labels_of_namespaces() {
    let namespace =
        |team: &str| Manifest::new(Kind::Namespace, "depot", json!({})).label("team", team);
    let mut edge = gateway("edge", &["web HTTP 80"]);
    let not_guests = json!([{"key": "team", "operator": "NotIn", "values": ["guests"]}]);
    edge.1["spec"]["listeners"][0]["allowedRoutes"] =
        json!({"namespaces": {"from": "Selector", "selector": {"matchExpressions": not_guests}}});

    // The labels of an unknown namespace could be anything.
    let mut cluster = Cluster::new();
    cluster.apply([edge, http_route("site", "a").namespace("depot")]);
    assert_eq!(
        cluster.condition("site", Accepted),
        "False NotAllowedByListeners"
    );
    cluster.apply([namespace("staff")]);
    assert_eq!(cluster.condition("site", Accepted), "True Accepted");
    cluster.apply([namespace("guests")]);
    assert_eq!(
        cluster.condition("site", Accepted),
        "False NotAllowedByListeners"
    );
}

#[test]
fn a_backend_in_another_namespace_is_only_served_with_a_grant() {
    let rules = json!([{"backendRefs": [{"name": "stock", "namespace": "depot", "port": 80}]}]);
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        service("stock").namespace("depot"),
        http_route("site", "").set("spec.rules", rules),
        grant(Kind::HttpRoute, Kind::Service),
    ]);
    assert_eq!(cluster.get_at("edge", "shop.test/"), "stock");

    cluster.apply([grant(Kind::GrpcRoute, Kind::Service)]);
    assert_eq!(
        cluster.condition("site", ResolvedRefs),
        "False RefNotPermitted"
    );
    assert_eq!(cluster.get_at("edge", "shop.test/"), "500");
}

#[test]
fn a_secret_in_another_namespace_is_not_even_read_without_a_grant() {
    let mut edge = gateway("edge", &["web HTTPS 443"]);
    edge.1["spec"]["listeners"][0]["tls"]["certificateRefs"][0]["namespace"] = "depot".into();
    let mut cluster = Cluster::new();
    cluster.apply([edge, tls_secret("web").namespace("depot")]);
    assert_eq!(
        cluster.listener_conditions("edge", ResolvedRefs),
        ["False RefNotPermitted"]
    );
    assert!(cluster.translation.secrets.is_empty());

    cluster.apply([grant(Kind::Gateway, Kind::Secret)]);
    assert_eq!(cluster.condition("edge", Programmed), "True Programmed");
}

#[test]
fn a_listener_without_its_certificate_keeps_its_port_and_hosts_but_serves_nothing() {
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTPS 443 shop.test"]),
        tls_secret("web"),
        http_route("site", "a"),
    ]);
    let port = cluster.pod_port("edge");

    cluster.delete(Kind::Secret, "web");
    assert_eq!(
        cluster.listener_conditions("edge", ResolvedRefs),
        ["False InvalidCertificateRef"]
    );
    assert_eq!(cluster.condition("edge", Programmed), "False Invalid");
    assert_eq!(cluster.attached_routes("edge"), [1]);
    assert_eq!(cluster.pod_port("edge"), port);
    assert_eq!(cluster.row("listeners")["certificates"], json!([]));
    assert!(cluster.rows("routes").is_empty());
}

#[test]
fn a_listener_never_serves_without_the_authorities_for_its_clients() {
    let validation =
        json!({"caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]});
    let frontend = json!({"default": {"validation": validation},
        "perPort": [{"port": 8443, "tls": {}}]});
    let edge = gateway("edge", &["strict HTTPS 443", "open HTTPS 8443"]);
    let mut cluster = Cluster::new();
    cluster.apply([
        edge.set("spec.tls.frontend", frontend),
        tls_secret("strict"),
        tls_secret("open"),
        authority("ca"),
    ]);
    let listeners = cluster.rows("listeners");
    let mut checking = listeners
        .iter()
        .filter(|row| row["ca_certificates"].is_array());
    assert_eq!(checking.next().unwrap()["external_port"], 443);
    assert_eq!(checking.next(), None);

    cluster.delete(Kind::ConfigMap, "ca");
    let accepted = cluster.listener_conditions("edge", Accepted);
    assert_eq!(accepted, ["False NoValidCACertificate", "True Accepted"]);
    let listeners = cluster.rows("listeners");
    let strict = listeners.iter().find(|row| row["external_port"] == 443);
    assert_eq!(strict.unwrap()["certificates"], json!([]));
}

#[test]
fn listeners_of_one_object_all_lose_a_conflict_and_others_by_age() {
    let edge = gateway(
        "edge",
        &["a HTTP 80 a.test", "b HTTP 81", "c TCP 81", "d UDP 80"],
    );
    let mut cluster = Cluster::new();
    cluster.apply([
        edge.set("spec.allowedListeners.namespaces.from", "Same".into()),
        listener_set(
            "older",
            &["a HTTP 80 a.test", "b TCP 80", "c HTTP 80 c.test"],
        ),
        listener_set("newer", &["c HTTP 80 c.test"]),
        listener_set("stranger", &["d HTTP 80 d.test"])
            .namespace("depot")
            .set("spec.parentRef.namespace", "shop".into()),
    ]);

    let [none, hostname, protocol] = [
        "False NoConflicts",
        "True HostnameConflict",
        "True ProtocolConflict",
    ];
    assert_eq!(
        cluster.listener_conditions("edge", Conflicted),
        [none, protocol, protocol, none]
    );
    assert_eq!(
        cluster.listener_conditions("older", Conflicted),
        [hostname, protocol, none]
    );
    assert_eq!(
        cluster.condition("newer", Accepted),
        "False ListenersNotValid"
    );
    assert_eq!(
        cluster.condition("stranger", Programmed),
        "False NotAllowed"
    );
    assert_eq!(cluster.listeners_status("edge").attached_listener_sets, 1);
    assert_eq!(cluster.rows("listeners").len(), 3);
}

#[test]
fn a_refused_gateway_accepts_no_route() {
    let addresses = json!([{"type": "Hostname", "value": "lb.test"}]);
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]).set("spec.addresses", addresses),
        http_route("site", "a"),
    ]);
    assert_eq!(
        cluster.condition("edge", Accepted),
        "False UnsupportedAddress"
    );
    assert_eq!(
        cluster.condition("site", Accepted),
        "False NoMatchingParent"
    );
    assert_eq!(cluster.translation.services, []);
}

#[test]
fn a_route_with_an_unknown_field_is_not_accepted_and_rejects_its_requests() {
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        http_route("site", "a"),
        http_route("admin", "b")
            .set("spec.hostnames", json!(["admin.test"]))
            .set("spec.rules", json!([{"externalAuth": {}}])),
    ]);
    assert_eq!(
        cluster.condition("admin", Accepted),
        "False UnsupportedValue"
    );
    assert_eq!(cluster.attached_routes("edge"), [1]);
    assert!(cluster.get_at("edge", "admin.test/").starts_with("50"));
    assert_eq!(cluster.get_at("edge", "shop.test/"), "a");
}

#[test]
fn the_oldest_policy_wins_and_follows_its_config_map() {
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["web HTTP 80"]),
        http_route("site", "a"),
        tls_policy("older", "a"),
        tls_policy("newer", "a"),
    ]);
    assert_eq!(
        cluster.condition("older", Accepted),
        "False NoValidCACertificate"
    );
    assert_eq!(cluster.condition("newer", Accepted), "False Conflicted");
    assert!(cluster.get_at("edge", "shop.test/").starts_with("50"));

    cluster.apply([authority("ca")]);
    assert_eq!(cluster.condition("older", Accepted), "True Accepted");
    assert_eq!(cluster.row("services")["protocol"], "https");
}

#[test]
fn the_oldest_stream_route_gets_a_listener_even_if_it_is_refused() {
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["db TCP 5432"]),
        route(Kind::TcpRoute, "older", "a"),
        route(Kind::TcpRoute, "newer", "b"),
    ]);
    assert_eq!(cluster.attached_routes("edge"), [2]);
    assert_eq!(cluster.stream_backends(), ["a"]);

    cluster.apply([route(Kind::TcpRoute, "older", "a").with("plugins", "missing")]);
    assert_eq!(cluster.stream_backends(), ["closed"]);
    cluster.delete(Kind::TcpRoute, "older");
    assert_eq!(cluster.stream_backends(), ["b"]);
}

#[test]
fn an_invalid_backend_keeps_its_share_of_connections() {
    let backends = [("a", 7), ("missing", 3), ("b", 0)];
    let backends =
        backends.map(|(name, weight)| json!({"name": name, "port": 80, "weight": weight}));
    let mut cluster = Cluster::new();
    cluster.apply([
        gateway("edge", &["tls TLS 443 *.shop.test"]),
        route(Kind::TlsRoute, "db", "")
            .set("spec.hostnames", json!(["db.shop.test", "db.other.test"]))
            .set("spec.rules", json!([{"backendRefs": backends}])),
    ]);
    assert_eq!(
        cluster.condition("db", ResolvedRefs),
        "False BackendNotFound"
    );
    assert_eq!(cluster.stream_backends(), ["a=7", "closed=3"]);
}

#[test]
fn tcp_and_udp_routes_use_their_own_port_of_a_service() {
    let ports =
        json!([{"name": "tcp", "port": 80}, {"name": "udp", "port": 80, "protocol": "UDP"}]);
    let mut cluster = Cluster::new();
    cluster.apply([
        service("dns").set("spec.ports", ports),
        gateway("edge", &["tcp TCP 53", "udp UDP 53"]),
        route(Kind::TcpRoute, "over-tcp", "dns"),
        route(Kind::UdpRoute, "over-udp", "dns"),
    ]);
    cluster.assert_no_problems();
    let targets = cluster.rows("targets").into_iter();
    let tags = BTreeSet::from_iter(targets.map(|target| target["tags"][1].to_string()));
    assert_eq!(
        Vec::from_iter(tags),
        [r#""troop:endpoints=tcp""#, r#""troop:endpoints=udp""#]
    );
}
