//! Reads of a catalog: keys, parents, pages, tags.

use schema::{Value, json};
use troop_plugin::entities;

use super::*;

fn row(entity: &str, id: u128, body: Value) -> Arc<Row> {
    let schema = entities::entity(entity).expect("an entity of the model");
    let id = Uuid::from_u128(id);
    let mut body = body.as_object().cloned().unwrap_or_default();
    body.insert("id".to_owned(), id.to_string().into());
    Arc::new(Row::new(schema, id, &body))
}

fn of(id: u128) -> Value {
    json!({ "id": Uuid::from_u128(id).to_string() })
}

#[test]
fn a_tag_is_in_memory_once() {
    let schema = entities::entity("consumers").expect("an entity");
    let catalog = Catalog::of((1..=3).map(|n| {
        let id = Uuid::from_u128(n);
        let text = format!(r#"{{"id":"{id}","username":"{n}","tags":["a","b"]}}"#);
        Arc::new(Row::from_text(schema, id, text.into()))
    }));
    let table = catalog.table("consumers").expect("a table");
    let texts: std::collections::HashSet<*const u8> =
        table.tags.iter().map(|(tag, _)| tag.as_ptr()).collect();
    assert_eq!((table.tags.len(), texts.len()), (6, 2));
}

fn scope(upstream: u128) -> Option<ParentScope> {
    Some(ParentScope {
        field: "upstream",
        parent: Uuid::from_u128(upstream),
    })
}

#[test]
fn rows_are_found_by_their_keys() {
    let catalog = Catalog::of([
        row("services", 1, json!({"name": "a", "host": "h"})),
        row("routes", 2, json!({"name": "r", "service": of(1)})),
        row(
            "plugins",
            3,
            json!({"name": "cors", "service": of(1), "route": null}),
        ),
        row("upstreams", 4, json!({"name": "u"})),
        row("targets", 5, json!({"upstream": of(4), "target": "h:80"})),
    ]);
    let parent = Uuid::from_u128(1);
    assert_eq!(
        catalog.find("services", "name", "a").map(|r| r.id),
        Some(parent)
    );
    assert!(catalog.find("services", "host", "h").is_none());
    assert_eq!(catalog.children("routes", "service", parent).count(), 1);
    let same = json!({"name": "cors", "service": of(1)});
    assert!(
        catalog
            .find_compound("plugins", same.as_object().unwrap())
            .is_some()
    );
    let other = json!({"name": "cors", "service": null});
    assert!(
        catalog
            .find_compound("plugins", other.as_object().unwrap())
            .is_none()
    );
    let key = RowKey::Unique {
        field: "target",
        value: "h:80".to_owned(),
    };
    assert!(catalog.select("targets", &key, scope(4)).is_some());
    assert!(catalog.select("targets", &key, scope(9)).is_none());
    assert!(
        catalog
            .select("targets", &RowKey::Id(Uuid::from_u128(5)), scope(9))
            .is_none()
    );
}

#[test]
fn a_version_does_not_change() {
    let before = Catalog::of([row("consumers", 1, json!({"username": "a"}))]);
    let mut after = before.clone();
    after.insert(row("consumers", 1, json!({"username": "b"})));
    assert!(before.find("consumers", "username", "a").is_some());
    assert!(after.find("consumers", "username", "a").is_none());
    assert!(after.find("consumers", "username", "b").is_some());
}

#[test]
fn a_part_of_a_version_is_comparable_and_keeps_no_other_rows() {
    let consumer = row("consumers", 1, json!({"username": "a"}));
    let mut catalog = Catalog::of([consumer.clone(), row("services", 2, json!({}))]);
    let part = catalog.only(|entity| entity.name == "services");
    catalog.remove(consumer.schema, &consumer.id);
    assert_eq!(Arc::strong_count(&consumer), 1);
    assert!(part.same_rows(&catalog, "services"));
    catalog.insert(row("services", 3, json!({})));
    assert!(!part.same_rows(&catalog, "services"));
}

/// A consumer that expires at this time.
fn expiring(at: u64) -> Arc<Row> {
    let schema = entities::entity("consumers").unwrap();
    let row = Row::from_text(schema, Uuid::from_u128(1), r#"{"username":"a"}"#.into());
    Arc::new(row.expiring(Some(at)))
}

#[test]
fn expired_rows_are_not_seen() {
    let gone = Catalog::of([expiring(row::now() - 1)]);
    assert!(gone.find("consumers", "username", "a").is_none());
    assert_eq!(gone.rows("consumers").count(), 0);
    let live = Catalog::of([expiring(row::now() + 60_000)]);
    let row = live
        .find("consumers", "username", "a")
        .expect("a minute is left");
    assert_eq!(row.ttl(), Some(60));
}

#[test]
fn pages_follow_one_another() {
    let catalog =
        Catalog::of((1..=25).map(|n| row("consumers", n, json!({"username": n.to_string()}))));
    let mut from = Some(Uuid::nil());
    let mut seen = Vec::new();
    while let Some(start) = from {
        let page = catalog.page("consumers", &Page::new(start, 10));
        seen.extend(page.rows.iter().map(|row| row.id.as_u128()));
        from = page.next;
    }
    assert_eq!(seen, (1..=25).collect::<Vec<u128>>());
}

fn tagged(id: u128, tags: &[&str]) -> Arc<Row> {
    let body = json!({"username": id.to_string(), "tags": tags});
    row("consumers", id, body)
}

#[test]
fn tags_join_and_meet() {
    let catalog = Catalog::of([
        tagged(1, &["a", "b"]),
        tagged(2, &["b"]),
        tagged(3, &["a"]),
        tagged(4, &["a", "b", "c"]),
    ]);
    for (filter, expected) in [
        (TagFilter::All(vec!["a".into(), "b".into()]), &[1, 4][..]),
        (TagFilter::All(vec!["a".into(), "x".into()]), &[]),
        (TagFilter::Any(vec!["c".into(), "a".into()]), &[1, 3, 4]),
    ] {
        let page = catalog.page("consumers", &Page::new(Uuid::nil(), 10).tagged(filter));
        let ids: Vec<u128> = page.rows.iter().map(|row| row.id.as_u128()).collect();
        assert_eq!(ids, expected);
    }
    let (lines, next) = catalog.tagged(None, None, 3);
    assert_eq!(
        lines
            .iter()
            .map(|l| (&*l.tag, l.entity_id.as_u128()))
            .collect::<Vec<_>>(),
        [("a", 1), ("a", 3), ("a", 4)]
    );
    let (lines, next) = catalog.tagged(None, next.as_ref(), 10);
    assert_eq!(lines.len(), 4);
    assert!(next.is_none());
    assert_eq!(catalog.tagged(Some("c"), None, 10).0.len(), 1);
}

#[test]
fn pages_of_many_rows_are_full_with_every_kind_of_filter() {
    let catalog = Catalog::of((0..2_500).map(|n: u128| {
        let tags = if n.is_multiple_of(2) {
            json!(["all", "half"])
        } else {
            json!(["all"])
        };
        let body = json!({"username": format!("user-{n}"), "tags": tags});
        row("consumers", n, body)
    }));

    let tagged = |filter| Page::new(Uuid::nil(), 1000).tagged(filter);
    for (page, next) in [
        (Page::new(Uuid::from_u128(1250), 1000), 2250),
        (tagged(TagFilter::All(vec!["half".into()])), 2000),
        (
            tagged(TagFilter::All(vec!["all".into(), "half".into()])),
            2000,
        ),
        (
            tagged(TagFilter::Any(vec!["all".into(), "half".into()])),
            1000,
        ),
    ] {
        let found = catalog.page("consumers", &page);
        assert_eq!(found.rows.len(), 1000, "{page:?}");
        assert_eq!(found.next, Some(Uuid::from_u128(next)), "{page:?}");
    }
}

#[test]
fn an_expired_key_is_known_after_its_deletion_until_it_is_used_again() {
    use troop_plugin::ConfigView;

    const KEYS: &str = "keyauth_credentials";
    let key = |id: u128| row(KEYS, id, json!({"key": "k", "consumer": of(9)}));
    let expired = Arc::into_inner(key(1))
        .expect("a new row")
        .expiring(Some(5));
    let deleted = |catalog: &Catalog, id: u128| {
        let entity = entities::entity(KEYS).expect("an entity");
        catalog.edited(&[Edit::Remove(entity, Uuid::from_u128(id))])
    };

    let swept = deleted(&Catalog::of([Arc::new(expired)]), 1);
    let found = swept.find_expired_key(KEYS, "k");
    assert_eq!(found, Some((Uuid::from_u128(9), 5)));
    assert_eq!(swept.find_expired_key(KEYS, "other"), None);

    let revoked = deleted(&swept.edited(&[Edit::Put(key(2))]), 2);
    assert_eq!(revoked.find_expired_key(KEYS, "k"), None);
}
