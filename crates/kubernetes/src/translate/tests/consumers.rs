use super::*;

/// A cluster in which `anna` and `ben` have their names as keys, and `/admin` has these plugins.
fn with_consumers(plugins: &str) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(guarded_by(plugins)).apply([
        plugin("keys", "key-auth", json!({})),
        plugin("teapot", "request-termination", json!({"status_code": 418})),
        api_key("anna-key", "anna"),
        api_key("ben-key", "ben"),
        consumer("anna", &["anna-key"]),
        consumer("ben", &["ben-key"]),
    ]);
    cluster
}

fn as_both(cluster: &Cluster, path: &str) -> [String; 2] {
    ["anna", "ben"].map(|key| cluster.send("GET", &format!("shop.test{path}"), &[("apikey", key)]))
}

fn group(name: &str) -> Manifest {
    Manifest::new(Kind::KongConsumerGroup, name, json!({})).of_our_class()
}

#[test]
fn keys_follow_their_secrets() {
    let mut cluster = with_consumers("keys");
    assert_eq!(as_both(&cluster, "/admin"), ["b", "b"]);
    cluster.apply([api_key("anna-key", "changed")]);
    assert_eq!(as_both(&cluster, "/admin"), ["401", "b"]);
    cluster.delete(Kind::Secret, "ben-key");
    assert_eq!(as_both(&cluster, "/admin"), ["401", "401"]);
}

#[test]
fn all_types_of_credentials_are_read() {
    let types = [
        ("acl", "acls", json!({"group": "staff"})),
        (
            "basic-auth",
            "basicauth_credentials",
            json!({"username": "a", "password": "p"}),
        ),
        (
            "header-cert-auth",
            "header_cert_auth_credentials",
            json!({"subject_name": "a"}),
        ),
        (
            "hmac-auth",
            "hmacauth_credentials",
            json!({"username": "a", "secret": "s"}),
        ),
        (
            "jwt",
            "jwt_secrets",
            json!({"key": "a", "secret": "s", "note": "other keys stay"}),
        ),
        (
            "key-auth-enc",
            "keyauth_enc_credentials",
            json!({"key": "k"}),
        ),
        (
            "mtls-auth",
            "mtls_auth_credentials",
            json!({"subject_name": "a"}),
        ),
        (
            "oauth2",
            "oauth2_credentials",
            json!({"name": "a", "client_id": "a", "client_secret": "s", "hash_secret": "false",
                "redirect_uris": "https://a.test/1,https://a.test/2"}),
        ),
    ];
    for (kind, entity, data) in types {
        let mut cluster = Cluster::new();
        let credential = secret("login", data).label("konghq.com/credential", kind);
        cluster.apply([credential, consumer("anna", &["login"])]);
        cluster.assert_no_problems();
        assert_eq!(
            cluster.row(entity)["consumer"]["id"],
            cluster.row("consumers")["id"]
        );
    }
}

#[test]
fn the_older_consumer_keeps_a_key_and_a_username() {
    let mut cluster = with_consumers("keys");
    cluster.apply([
        consumer("ben", &["anna-key", "ben-key"]),
        consumer("anna", &[]).namespace("other"),
    ]);
    assert_eq!(as_both(&cluster, "/admin"), ["b", "b"]);
    cluster.assert_problem("KongConsumer shop/ben", "credentials[0]", Reason::Conflict);
    cluster.assert_problem("KongConsumer other/anna", "username", Reason::Conflict);
    assert!(cluster.is_accepted("KongConsumer shop/anna"));
}

#[test]
fn an_entity_without_an_owner_keeps_its_name() {
    let mut cluster = Cluster::new();
    cluster.create("consumers", json!({"username": "anna"}));
    cluster.apply([consumer("anna", &[])]);
    cluster.assert_problem("KongConsumer shop/anna", "username", Reason::Conflict);
    assert!(cluster.row("consumers")["tags"].is_null());
}

#[test]
fn a_missing_secret_only_closes_a_consumer_that_a_deny_list_may_name() {
    let mut cluster = with_consumers("keys");
    cluster.apply([consumer("anna", &["anna-key", "gone"])]);
    assert_eq!(as_both(&cluster, "/admin"), ["b", "b"]);
    cluster.assert_problem("KongConsumer shop/anna", "credentials[1]", Reason::NotFound);

    let staff = secret("staff", json!({"group": "staff"})).label("konghq.com/credential", "acl");
    cluster.apply(guarded_by("keys,deny")).apply([
        plugin("deny", "acl", json!({"deny": ["banned"]})),
        staff,
        consumer("ben", &["ben-key", "staff"]),
    ]);
    assert_eq!(as_both(&cluster, "/admin"), ["401", "b"]);
}

#[test]
fn a_plugin_of_a_consumer_is_limited_to_the_routes_that_name_it_too() {
    let mut cluster = with_consumers("keys");
    cluster.apply([
        consumer("anna", &["anna-key"]).with("plugins", "teapot"),
        ingress("tea", &["Prefix shop.test/tea c"]).with("plugins", "keys"),
    ]);
    assert_eq!(as_both(&cluster, "/admin"), ["418", "b"]);

    cluster.apply([ingress("tea", &["Prefix shop.test/tea c"]).with("plugins", "keys,teapot")]);
    assert_eq!(as_both(&cluster, "/admin"), ["b", "b"]);
    assert_eq!(as_both(&cluster, "/tea"), ["418", "c"]);
}

#[test]
fn a_consumer_cannot_take_authentication_off_a_route() {
    let mut cluster = with_consumers("keys");
    cluster.apply([consumer("anna", &["anna-key"]).with("plugins", "keys")]);
    assert_eq!(cluster.get("shop.test/admin"), "401");
    assert_eq!(as_both(&cluster, "/admin"), ["401", "b"]);
    cluster.assert_problem("KongConsumer shop/anna", PLUGINS_FIELD, Reason::Invalid);
}

#[test]
fn a_consumer_without_its_plugin_is_rejected_however_it_is_identified() {
    let mut cluster = with_consumers("keys");
    cluster.apply([
        consumer("anna", &["anna-key"]).with("plugins", "gone"),
        consumer("thief", &["anna-key"]),
    ]);
    assert_eq!(as_both(&cluster, "/admin"), ["401", "b"]);

    cluster.apply([plugin("keys", "key-auth", json!({"anonymous": "anna"}))]);
    assert_eq!(cluster.get("shop.test/admin"), "503");
}

#[test]
fn members_get_the_plugins_of_their_group_or_are_refused() {
    let mut cluster = with_consumers("keys");
    cluster.apply([consumer("anna", &["anna-key"]).set("consumerGroups", json!(["gold"]))]);
    assert_eq!(as_both(&cluster, "/admin"), ["401", "b"]);
    cluster.assert_problem(
        "KongConsumer shop/anna",
        "consumerGroups[0]",
        Reason::NotFound,
    );

    cluster.apply([group("gold").with("plugins", "teapot")]);
    assert_eq!(as_both(&cluster, "/admin"), ["418", "b"]);

    cluster.apply([group("gold").with("plugins", "gone")]);
    assert_eq!(as_both(&cluster, "/admin"), ["401", "b"]);
}
