//! Any edit of one object leaves the other namespaces alone, and can be undone without a trace.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use uuid::Uuid;

use super::gateway::{gateway, http_route, listener_set, route};
use super::holders::shared_gateway;
use super::properties::damage;
use super::*;
use crate::owner_of;
use crate::translate::gateway::namespace_of_listener;
use crate::translate::gateway::wanted::WantedPort;

/// The teams' namespaces. They share the Gateway `edge` of the namespace `shop`.
const TEAMS: [&str; 2] = ["blog", "bank"];

/// The objects of a team. Its hosts, names and keys derive from `identity`.
fn objects_of(namespace: &str, identity: &str) -> Vec<Manifest> {
    let host = format!("{identity}.test");
    let rules = ["/", "/api"].map(|path| format!("Prefix {host}{path} {namespace}"));
    let objects = [
        service(namespace),
        plugin("keys", "key-auth", json!({})),
        tls_secret("tls"),
        api_key("key", identity),
        consumer("client", &["key"]).set("username", json!(identity)),
        ingress("web", &[&rules[0], &rules[1]])
            .with("plugins", "keys")
            .set("spec.tls", json!([{"hosts": [host], "secretName": "tls"}])),
        gateway("own", &["web HTTP 80", "db TCP 5432"]),
        listener_set("more", &[&format!("more HTTP 8080 {host}")])
            .set("spec.parentRef.namespace", json!("shop")),
        http_route("site", namespace).set("spec.hostnames", json!([host])),
        route(Kind::TlsRoute, "secure", namespace).set("spec.hostnames", json!([host])),
    ];
    objects.map(|object| object.namespace(namespace)).into()
}

/// Adds a wrong annotation to an object, or damages one of its fields.
fn mistake_in(original: &Manifest, other_team: &str, random: &mut StdRng) -> Manifest {
    if random.random_ratio(1, 3) {
        let other_host = format!("{other_team}.test");
        let annotations = [
            ("plugins", "gone"),
            ("methods", "GET;POST"),
            ("host-aliases", &other_host),
            ("kubernetes.io/ingress.class", "other"),
        ];
        let (name, value) = annotations.choose(random).unwrap();
        return original.clone().with(name, value);
    }

    // With another name, it would be another object.
    let mut edited = original.clone();
    let fields = edited.1.as_object_mut().unwrap().iter_mut();
    let mut fields = Vec::from_iter(fields.filter(|(name, _)| *name != "metadata"));
    let index = random.random_range(0..fields.len());
    damage(fields[index].1, random);
    edited
}

/// A cluster with the load balancers that the controller would keep for its Gateways.
struct Cloud {
    cluster: Cluster,
    /// The address and the ports of each Gateway's Service.
    balancers: BTreeMap<ObjectRef, (usize, Vec<WantedPort>)>,
    /// No address is given out twice.
    addresses_used: usize,
}

/// All that a namespace has.
#[derive(Debug, PartialEq)]
struct Holdings {
    rows: BTreeMap<Uuid, schema::Object>,
    balancers: Vec<(usize, Vec<WantedPort>)>,
}

impl Cloud {
    fn new(teams: impl IntoIterator<Item = Manifest>) -> Self {
        let mut cloud = Self {
            cluster: Cluster::new(),
            balancers: BTreeMap::new(),
            addresses_used: 0,
        };
        cloud.apply([shared_gateway(&["web HTTP 80", "secure TLS 443"])]);
        cloud.apply(teams);
        cloud.cluster.assert_no_problems();
        cloud
    }

    fn apply(&mut self, manifests: impl IntoIterator<Item = Manifest>) {
        let translation = &self.cluster.apply(manifests).translation;
        self.balancers.retain(|gateway, _| {
            translation.idle_gateways.contains(gateway)
                || translation
                    .services
                    .iter()
                    .any(|wanted| wanted.gateway == *gateway)
        });
        for wanted in &translation.services {
            self.addresses_used += 1;
            let balancer = self.balancers.entry(wanted.gateway.clone());
            balancer.or_insert((self.addresses_used, Vec::new())).1 = wanted.ports.clone();
        }

        let ports = self
            .balancers
            .iter()
            .flat_map(|(gateway, (_, ports))| ports.iter().map(|port| (gateway.clone(), *port)));
        self.cluster.translator.service_ports = ports.collect();
    }

    fn holdings_of(&self, namespace: &str) -> Holdings {
        let mut rows = BTreeMap::new();
        for row in &self.cluster.translation.rows {
            let is_own = match row.schema.name {
                "listeners" => namespace_of_listener(&row.name().unwrap()) == namespace,
                _ => owner_of(row).unwrap().namespace == namespace,
            };
            if is_own {
                let mut fields = row.object();
                fields.retain(|name, _| name != "created_at" && name != "updated_at");
                rows.insert(row.id, fields);
            }
        }

        let balancers = self
            .balancers
            .iter()
            .filter(|(gateway, _)| gateway.namespace == namespace);
        Holdings {
            rows,
            balancers: balancers.map(|(_, balancer)| balancer.clone()).collect(),
        }
    }

    /// The Services that a team's client reaches through its Ingress and through its HTTPRoute.
    fn backends_of(&self, team: &str) -> [String; 2] {
        let url = format!("{team}.test/api");
        [
            self.cluster.send("GET", &url, &[("apikey", team)]),
            self.cluster.get_at("edge", &url),
        ]
    }

    fn assert_harmless(
        &mut self,
        original: &Manifest,
        edited: Manifest,
        other_team: &str,
        changes_leader: bool,
    ) {
        let namespaces = [TEAMS[0], TEAMS[1], "shop"];
        let before = namespaces.map(|namespace| self.holdings_of(namespace));
        let of_other_team = self.holdings_of(other_team);
        let edit = format!("{:?} {}", edited.0, edited.1);

        self.apply([edited]);
        assert_eq!(self.holdings_of(other_team), of_other_team, "{edit}");
        assert_eq!(self.backends_of(other_team), [other_team; 2], "{edit}");

        if changes_leader {
            self.cluster.restart();
        }
        self.apply([original.clone()]);
        assert_eq!(
            namespaces.map(|namespace| self.holdings_of(namespace)),
            before,
            "{edit}"
        );
        assert_eq!(self.cluster.translation.problems, [], "{edit}");
    }
}

fn undo_random_mistakes(seeds: u64) {
    let objects = TEAMS.map(|team| objects_of(team, team));
    let mut cloud = Cloud::new(objects.concat());

    for seed in 0..seeds {
        let mut random = StdRng::seed_from_u64(seed);
        let team = random.random_range(0..TEAMS.len());
        let original = objects[team].choose(&mut random).unwrap();
        let edited = mistake_in(original, TEAMS[1 - team], &mut random);
        cloud.assert_harmless(original, edited, TEAMS[1 - team], random.random_bool(0.5));
    }
}

#[test]
fn pasting_the_host_name_or_key_of_another_team_is_harmless() {
    let objects = TEAMS.map(|team| objects_of(team, team));
    let mut cloud = Cloud::new(objects.concat());

    for (team, originals) in objects.iter().enumerate() {
        let pasted = objects_of(TEAMS[team], TEAMS[1 - team]);
        for (original, edited) in originals.iter().zip(pasted) {
            cloud.assert_harmless(original, edited, TEAMS[1 - team], false);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_random_mistake_is_harmless() {
    undo_random_mistakes(100);
}

mod long {
    #[test]
    #[ignore = "takes minutes"]
    fn thousands_of_random_mistakes_are_harmless() {
        super::undo_random_mistakes(3_000);
    }
}
