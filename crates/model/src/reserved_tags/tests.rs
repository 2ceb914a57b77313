use serde_json::json;

use super::{ALL, TagMistake, mistakes, weight_in_thousandths};

#[track_caller]
fn only_mistake(entity: &str, tags: &[&str]) -> TagMistake {
    let mut found = mistakes(entity, &json!({"tags": tags}));
    assert_eq!(found.len(), 1, "{tags:?}: {found:?}");
    found.remove(0)
}

#[test]
fn the_examples_and_the_users_own_tags_are_valid() {
    for entity in ["routes", "services", "targets", "consumers"] {
        let known = ALL.iter().filter(|tag| tag.applies_to(entity));
        let mut tags = Vec::from_iter(known.map(|tag| tag.with(tag.example)));
        tags.extend(["troop", "troopers:1", "tls_san=a.test"].map(String::from));

        let found = mistakes(entity, &json!({"tags": tags}));
        assert!(found.is_empty(), "{found:?}");
    }
}

#[test]
fn misspelt_tags_are_corrected() {
    for tag in [
        "troop:tls-san=a.test",
        "troop:tls_san:a.test",
        "troop:tls_sans=a.test",
        "troop: tls_san = a.test",
        "Troop:TLS_SAN=a.test",
    ] {
        let mistake = only_mistake("services", &[tag]);
        assert_eq!(mistake.correction().unwrap(), "troop:tls_san=a.test");
        assert!(mistake.is_unread_tls_tag(), "{tag}");
    }
}

#[test]
fn a_flag_that_is_turned_off_is_not_corrected_to_one_that_is_on() {
    let mistake = only_mistake("routes", &["troop:upgrades=false"]);
    assert_eq!(mistake.correction(), None);
}

#[test]
fn only_tags_about_tls_are_taken_for_such() {
    for (tag, expected) in [
        ("troop:tls_verify", true),
        ("troop:sni=a.test", true),
        ("troop:tls_san a.test", true),
        ("troop:sandbox", false),
        ("troop:team=tls", false),
        ("troop:weight=1", false),
    ] {
        let mistake = only_mistake("services", &[tag]);
        assert_eq!(mistake.is_unread_tls_tag(), expected, "{tag}");
    }
}

#[test]
fn values_are_checked_by_their_type() {
    for (entity, tag) in [
        ("routes", "troop:weight=99.5"),
        ("routes", "troop:weight=90%"),
        ("routes", "troop:weight="),
        ("services", "troop:tls_name=a.test:443"),
        ("services", "troop:tls_name=*.a.test"),
        ("services", "troop:tls_san=a.*"),
        ("services", "troop:tls_uri=a.test"),
    ] {
        let mistake = only_mistake(entity, &[tag]);
        assert_eq!(mistake.problem(), "has an invalid value", "{tag}");
    }
}

#[test]
fn valid_tags_without_an_effect_are_mistakes() {
    let repeated = only_mistake("routes", &["troop:weight=1", "troop:weight=2"]);
    assert_eq!(repeated.tag(), "troop:weight=2");

    let unweighted = only_mistake("routes", &["troop:split=a"]);
    assert_eq!(unweighted.problem(), "needs a weight");

    let plain = json!({"protocol": "http", "tags": ["troop:tls_san=a.test"]});
    let found = mistakes("services", &plain);
    assert_eq!(found[0].problem(), "needs a protocol with TLS");
}

#[test]
fn a_weight_counts_as_its_evident_number_or_as_zero() {
    for (value, expected) in [
        ("4294967295", 4_294_967_295_000),
        ("99.5", 99_500),
        ("90%", 90_000),
        ("-1", 0),
        ("inf", 0),
        ("NaN", 0),
        ("half", 0),
    ] {
        assert_eq!(weight_in_thousandths(value), expected, "{value}");
    }
}
