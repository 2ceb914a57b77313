//! A namespace can't take the requests of another one's guarded Ingress.

use super::*;
use crate::translate::nginx::PREFIX;

const PATH_FIELD: &str = "spec.rules[0].http.paths[0].path";

fn admin() -> Manifest {
    ingress("admin", &["Prefix shop.test/admin a"])
}

fn of_bank(rule: &str) -> Manifest {
    ingress("other", &[rule]).namespace("bank")
}

/// A cluster with the plugin `keys` in both namespaces, and the Service `x` in `bank`.
fn two_namespaces(trusted: &[&str]) -> Cluster {
    let keys = plugin("keys", "key-auth", json!({}));
    let mut cluster = Cluster::trusting(trusted);
    cluster.apply([
        keys.clone(),
        keys.namespace("bank"),
        service("x").namespace("bank"),
    ]);
    cluster
}

/// Rules that the router would prefer to [`admin`] for `shop.test/admin/users`.
fn overtaking_rules() -> [Manifest; 7] {
    [
        of_bank("Prefix shop.test/admin/users x"),
        of_bank("Exact shop.test/admin/users x"),
        of_bank("Specific shop.test/~/.* x"),
        of_bank("Specific shop.test/~/bank|/admin/ x"),
        of_bank("Prefix shop.test/ x").with("methods", "GET"),
        of_bank("Prefix *.test/ x").with("methods", "GET"),
        of_bank("Prefix bank.test/admin/users x").with("host-aliases", "shop.test"),
    ]
}

#[test]
fn a_rule_that_would_take_guarded_requests_is_refused() {
    for guard in [
        vec![admin().with("plugins", "keys")],
        vec![admin(), service("a").with("plugins", "keys")],
    ] {
        for rule in overtaking_rules() {
            let mut cluster = two_namespaces(&[]);
            cluster.apply(guard.clone()).apply([rule.clone()]);
            assert_eq!(cluster.get("shop.test/admin/users"), "401", "{}", rule.1);
            let message =
                cluster.assert_problem("Ingress bank/other", PATH_FIELD, Reason::Conflict);
            assert!(message.contains("Ingress shop/admin"), "{message}");

            // A new store has no routes that say who was first.
            let mut cluster = two_namespaces(&[]);
            cluster.apply(guard.iter().cloned().chain([rule]));
            assert_eq!(cluster.get("shop.test/admin/users"), "401");
        }
    }
}

#[test]
fn a_trusted_namespace_or_an_open_ingress_lets_it_have_them() {
    for rule in overtaking_rules() {
        for (trusted, first) in [
            (&["bank"][..], admin().with("plugins", "keys")),
            (&[], admin()),
        ] {
            let mut cluster = two_namespaces(trusted);
            cluster.apply([first]).apply([rule.clone()]);
            assert_eq!(cluster.get("shop.test/admin/users"), "x", "{}", rule.1);
        }
    }
}

#[test]
fn rules_beside_a_guarded_one_are_served() {
    for (rule, url) in [
        ("Prefix shop.test/ x", "shop.test/bank"),
        (
            "Prefix shop.test/administrators x",
            "shop.test/administrators",
        ),
        ("Specific shop.test/~/bank/(a|b) x", "shop.test/bank/a"),
        ("Prefix bank.test/admin/users x", "bank.test/admin/users"),
        ("Specific *.test/~/.* x", "bank.test/admin"),
        ("Specific /~/.* x", "bank.test/admin"),
    ] {
        let mut cluster = two_namespaces(&[]);
        cluster.apply([admin().with("plugins", "keys")]);
        cluster.apply([of_bank(rule)]).assert_no_problems();
        assert_eq!(cluster.get(url), "x", "{rule}");
        assert_eq!(cluster.get("shop.test/admin/users"), "401", "{rule}");
    }
}

#[test]
fn an_older_ingress_cannot_be_changed_to_take_guarded_requests() {
    for rule in overtaking_rules() {
        let mut cluster = two_namespaces(&[]);
        cluster.apply([of_bank("Prefix shop.test/ x")]);
        cluster.apply([admin().with("plugins", "keys")]);

        cluster.restart().apply([rule.clone()]);
        assert_eq!(cluster.get("shop.test/admin/users"), "401", "{}", rule.1);
    }
}

#[test]
fn a_new_guard_takes_no_path_from_another_namespace() {
    for rule in overtaking_rules() {
        let mut cluster = two_namespaces(&[]);
        cluster.apply([admin()]).apply([rule.clone()]);

        cluster.apply([admin().with("plugins", "keys")]);
        assert_eq!(cluster.get("shop.test/admin/users"), "x", "{}", rule.1);
    }
}

#[test]
fn a_refused_guard_does_not_block_the_namespace_that_has_the_requests() {
    let mut cluster = two_namespaces(&[]);
    cluster.apply([admin().with("plugins", "keys")]);
    cluster.apply([of_bank("Prefix shop.test/admin/users x").with("plugins", "keys")]);

    cluster.apply([ingress("more", &["Prefix shop.test/admin/users/help b"])]);
    assert_eq!(cluster.get("shop.test/admin/users/help"), "b");
}

#[test]
fn the_annotations_of_ingress_nginx_are_guards_too() {
    for (rule, is_served) in [
        ("Specific shop.test/admin/(.*)", false),
        ("Specific shop.test/(.*)", true),
        ("Specific shop.test/ad(/|$)(.*)", true),
    ] {
        let mut cluster = two_namespaces(&[]);
        cluster.options.nginx_annotations = true;
        let list = format!("{PREFIX}whitelist-source-range");
        cluster
            .restart()
            .apply([admin().with(&list, "203.0.113.9")]);

        let other = of_bank(&format!("{rule} x"));
        cluster.apply([other.with(&format!("{PREFIX}use-regex"), "true")]);
        assert_eq!(
            cluster.is_accepted("Ingress bank/other"),
            is_served,
            "{rule}"
        );
        assert_ne!(cluster.get("shop.test/admin/users"), "x", "{rule}");
    }
}
