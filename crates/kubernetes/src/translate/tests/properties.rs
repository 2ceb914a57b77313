use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

/// Replaces a value somewhere in a manifest with one that is probably wrong there.
pub fn damage(value: &mut Value, random: &mut StdRng) {
    let mut children: Vec<&mut Value> = match value {
        Value::Object(fields) => fields.values_mut().collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => Vec::new(),
    };
    if !children.is_empty() && random.random_ratio(9, 10) {
        let index = random.random_range(0..children.len());
        return damage(children[index], random);
    }

    let texts = [
        "", "/", "/~", "/~/(", "/%", "é$\\", "*", "a,b/c", "keys", "a", "-1", "\n",
    ];
    let others = [
        json!(null),
        json!(-1),
        json!(true),
        json!([]),
        json!({}),
        json!([{}]),
    ];
    *value = match random.random_bool(0.7) {
        true => (*texts.choose(random).unwrap()).into(),
        false => others.choose(random).unwrap().clone(),
    };
}

#[test]
#[ignore = "slow"]
fn damaged_objects_leave_a_consistent_configuration_and_other_namespaces_alone() {
    let source = json!({"secretKeyRef": {"name": "settings", "key": "limit"}});
    let originals = [
        service("a")
            .with("upstream-policy", "policy")
            .with("retries", "1"),
        Manifest::new(
            Kind::KongUpstreamPolicy,
            "policy",
            json!({"spec": {"hashOn": {"input": "ip"}}}),
        ),
        ingress(
            "web",
            &["Prefix shop.test/a a", "Specific shop.test/~/b/(.*) a"],
        )
        .with("plugins", "keys,limit")
        .with("rewrite", "/$1")
        .with("headers.x-a", "1")
        .set(
            "spec.tls",
            json!([{"hosts": ["shop.test"], "secretName": "tls"}]),
        ),
        tls_secret("tls"),
        plugin("keys", "key-auth", json!({"key_names": ["apikey"]})),
        plugin("limit", "rate-limiting", json!({})).set(
            "configPatches",
            json!([{"path": "/minute", "valueFrom": source}]),
        ),
        secret("settings", json!({"limit": "5"})),
        api_key("key", "secret"),
        Manifest::new(Kind::KongConsumerGroup, "gold", json!({})).of_our_class(),
        consumer("anna", &["key"])
            .with("plugins", "limit")
            .set("consumerGroups", json!(["gold"])),
    ];

    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut manifests = originals.clone();
        for _ in 0..3 {
            let index = random.random_range(0..manifests.len());
            damage(&mut manifests[index].1, &mut random);
        }

        let mut cluster = Cluster::new();
        cluster.apply([
            service("safe").namespace("bank"),
            ingress("safe", &["Prefix bank.test/ safe"]).namespace("bank"),
        ]);
        cluster.apply(manifests);
        assert_eq!(cluster.get("bank.test/"), "safe", "seed {seed}");
    }
}

#[test]
fn one_new_ingress_among_many_is_one_edit() {
    let numbered = |n: usize| ingress(&format!("i{n}"), &[&format!("Specific x/{n}/ a")]);
    let mut cluster = Cluster::new();
    cluster.apply((0..1_000).map(numbered));

    let Manifest(kind, manifest) = numbered(1_000);
    cluster.objects.insert(Object::read(kind, &manifest));
    let translation = cluster
        .translator
        .translate(&cluster.objects, &cluster.catalog);
    assert_eq!(translation.edits(&cluster.catalog).len(), 1);
}
