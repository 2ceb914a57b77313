//! A snapshot that was made by what has changed is the one that would be made from nothing.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use schema::{Object, ValidationContext, Value, json};
use tokio::sync::oneshot;
use troop_catalog::{Catalog, Change, Row, RowKey};
use troop_model::Route;
use troop_plugin::entities::entity;
use troop_plugin::testing::{exchange, run};
use troop_plugin::{Descriptor, Services, registry};
use troop_routing::balancer::Resolver;
use troop_routing::balancer::dns::{DnsLookup, DnsResult};
use troop_routing::router::RouterFlavor;
use uuid::Uuid;

use super::{ServiceDefaults, Snapshot, SnapshotBuilder};

/// No name is ever asked for.
struct NoLookup;

impl DnsLookup for NoLookup {
    fn look_up(&self, _: &str, _: Option<oneshot::Sender<DnsResult>>) -> bool {
        false
    }

    fn reload(&self, _: oneshot::Sender<()>) {}
}

fn builder() -> SnapshotBuilder {
    let resolver = Resolver::new(Arc::default(), Arc::new(NoLookup));
    SnapshotBuilder::new(
        RouterFlavor::TraditionalCompatible,
        ServiceDefaults::default(),
        Arc::new(Services::default()),
        resolver,
    )
}

fn object(value: Value) -> Object {
    value.as_object().cloned().expect("an object")
}

/// What is asked of a snapshot: for paths and hosts the route, the service and the plugins that
/// run.
fn answers(snapshot: &Snapshot) -> Vec<String> {
    let mut answers = Vec::new();
    for host in ["a.test", "b.test", "x.c.test"] {
        for path in 0..8 {
            let mut x = exchange("GET", &format!("/p{path}/x"), &[("Host", host)]);
            let found = snapshot.find_route(&x).map(|found| {
                found.entry.plan.add_remaining_plugins(&mut x, 0);
                let plugins: Vec<_> = x.plugins.iter().map(|instance| instance.id).collect();
                let service = found.entry.service.as_ref().map(|s| s.service.updated_at);
                (
                    found.entry.route.id,
                    found.entry.route.updated_at,
                    service,
                    plugins,
                )
            });
            answers.push(format!("{host} {path} {found:?}"));
        }
    }
    answers.push(format!(
        "{:?}",
        snapshot
            .global_plan()
            .plugins
            .iter()
            .map(|slot| slot.name)
            .collect::<Vec<_>>()
    ));
    answers
}

fn ids(catalog: &Catalog, kind: &str) -> Vec<Uuid> {
    catalog.rows(kind).map(|row| row.id).collect()
}

/// A reference to one of these rows, or null.
fn any(random: &mut StdRng, ids: &[Uuid]) -> Value {
    match ids.choose(random) {
        Some(id) if random.random_bool(0.7) => json!({"id": id.to_string()}),
        _ => Value::Null,
    }
}

#[test]
fn what_is_built_by_changes_is_what_is_built_at_once() {
    for seed in 0..4 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut catalog = Catalog::default();
        let mut by_changes = builder();
        for step in 0..60 {
            let context = ValidationContext {
                find_subschema: &|entity, name| {
                    registry::plugin(name)
                        .filter(|_| entity == "plugins")
                        .map(Descriptor::subschema)
                },
                now: f64::from(1_700_000_000 + step),
                ..ValidationContext::bare()
            };
            let kind = *["services", "routes", "routes", "plugins"]
                .choose(&mut random)
                .expect("some");
            let (services, routes) = (ids(&catalog, "services"), ids(&catalog, "routes"));
            let host = *["a.test", "*.c.test"].choose(&mut random).expect("some");
            let plugin = *["bot-detection", "correlation-id"]
                .choose(&mut random)
                .expect("some");
            let input = match kind {
                "services" => json!({"host": "127.0.0.1", "enabled": random.random_bool(0.8)}),
                "routes" => json!({
                    "paths": [format!("/p{}", random.random_range(0..8)),
                        format!("~/p{}/\\w", random.random_range(0..8))],
                    "hosts": if random.random_bool(0.5) { json!([host]) } else { Value::Null },
                    "service": any(&mut random, &services),
                }),
                _ => json!({
                    "name": plugin,
                    "route": any(&mut random, &routes), "service": any(&mut random, &services),
                    "enabled": random.random_bool(0.8),
                }),
            };
            let (entity, present) = (entity(kind).expect("an entity"), ids(&catalog, kind));
            let key = present.choose(&mut random).map(|id| RowKey::Id(*id));
            let change = match (random.random_range(0..4), key) {
                (0, Some(key)) => Change::Delete {
                    entity,
                    key,
                    scope: None,
                },
                (1, Some(key)) => Change::Upsert {
                    entity,
                    key,
                    scope: None,
                    input: object(input),
                },
                _ => Change::Create {
                    entity,
                    input: object(input),
                },
            };
            // some are refused: a service that has routes, a plugin that is there already
            let Ok(plan) = catalog.plan(change, &context) else {
                continue;
            };
            catalog = plan.next;
            let shared = Arc::new(catalog.clone());
            let one = answers(&by_changes.build(Arc::clone(&shared), Arc::default()));
            let other = answers(&builder().build(shared, Arc::default()));
            assert_eq!(one, other, "seed {seed}, step {step}");
        }
    }
}

/// What becomes of a request to a path.
fn status(snapshot: &Snapshot, path: &str) -> u16 {
    status_for(snapshot, path, None)
}

/// The same for a consumer, whom key-auth lets through.
fn status_for(snapshot: &Snapshot, path: &str, consumer: Option<Uuid>) -> u16 {
    let mut x = exchange("GET", path, &[]);
    let Some(found) = snapshot.find_route(&x) else {
        return 404;
    };
    let mut authenticated = None;
    for slot in &found.entry.plan.plugins {
        if slot.name == "key-auth" {
            authenticated = consumer;
        } else if let Some(instance) = slot.pick(authenticated, &[])
            && let Err(reply) = run(instance.access(&mut x))
        {
            return reply.status;
        }
    }
    200
}

fn reference(id: u128) -> Value {
    json!({"id": Uuid::from_u128(id).to_string()})
}

/// A row with these fields, which are not checked.
fn row(kind: &str, id: u128, fields: Value) -> Arc<Row> {
    let mut body = object(fields);
    body.extend(object(reference(id)));
    let entity = entity(kind).expect("an entity");
    Arc::new(Row::new(entity, Uuid::from_u128(id), &body))
}

fn route(id: u128, path: &str) -> Arc<Row> {
    let input = object(json!({"id": Uuid::from_u128(id).to_string(), "paths": [path]}));
    let entity = entity("routes").expect("an entity");
    let body =
        schema::validate::insert(entity, input, &ValidationContext::bare()).expect("a good route");
    row("routes", id, Value::Object(body))
}

/// A plugin for a route.
fn plugin(id: u128, name: &str, route: u128, config: Value) -> Arc<Row> {
    let fields = json!({"name": name, "route": reference(route), "config": config,
        "enabled": true, "protocols": ["http"], "created_at": 0, "updated_at": 0});
    row("plugins", id, fields)
}

#[test]
fn a_route_whose_plugin_cannot_be_used_rejects_requests() {
    let mut rows: Vec<_> = (1..=4).map(|id| route(id, &format!("/{id}"))).collect();
    rows.push(plugin(11, "ip-restriction", 1, json!({"allow": 7})));
    rows.push(plugin(12, "of-a-later-release", 2, json!({})));
    rows.push(plugin(13, "of-a-later-release-too", 2, json!({})));
    rows.push(plugin(14, "file-log", 3, json!({"path": 7})));
    let mut builder = builder();
    let all = Catalog::of(rows.clone());
    let snapshot = builder.build(Arc::new(all), Arc::default());
    assert_eq!(
        [1, 2, 3, 4].map(|id| status(&snapshot, &format!("/{id}"))),
        [503, 503, 200, 200]
    );
    let listed = snapshot.plugin_problems().values();
    let listed: Vec<_> = listed
        .map(|problem| (problem.id.as_u128(), problem.rejects, problem.rejects_all()))
        .collect();
    assert_eq!(
        listed,
        [
            (11, true, false),
            (12, true, false),
            (13, true, false),
            (14, false, false)
        ]
    );
    // One of the two that protect a route goes, then the other.
    for (gone, expected) in [(13, 503), (12, 200)] {
        rows.retain(|row| row.id != Uuid::from_u128(gone));
        let snapshot = builder.build(Arc::new(Catalog::of(rows.clone())), Arc::default());
        assert_eq!(status(&snapshot, "/2"), expected);
        assert!(
            !snapshot
                .plugin_problems()
                .contains_key(&Uuid::from_u128(gone))
        );
    }
}

#[test]
fn a_plugin_whose_row_cannot_be_read_rejects_the_requests_of_its_scope() {
    let mut rows: Vec<_> = (1..=5).map(|id| route(id, &format!("/{id}"))).collect();
    rows.push(row(
        "plugins",
        11,
        json!({"name": "ip-restriction", "route": reference(1)}),
    ));
    rows.push(row(
        "plugins",
        12,
        json!({"name": ["another", "form"], "route": reference(2), "enabled": "always"}),
    ));
    rows.push(row(
        "plugins",
        13,
        json!({"name": "file-log", "route": reference(3)}),
    ));
    rows.push(row(
        "plugins",
        14,
        json!({"name": "x", "route": reference(4), "enabled": false}),
    ));
    rows.push(row(
        "plugins",
        15,
        json!({"name": "key-auth", "route": reference(5), "config": {}, "protocols": [],
            "created_at": 0, "updated_at": 0}),
    ));
    rows.push(row(
        "plugins",
        16,
        json!({"name": "of-a-later-release", "route": reference(5), "consumer": reference(7)}),
    ));
    let snapshot = builder().build(Arc::new(Catalog::of(rows)), Arc::default());
    assert_eq!(
        [1, 2, 3, 4, 5].map(|id| status(&snapshot, &format!("/{id}"))),
        [503, 503, 200, 200, 200]
    );
    // A plugin for a consumer decides about no others, whose requests go on.
    assert_eq!(
        [7, 8].map(|consumer| status_for(&snapshot, "/5", Some(Uuid::from_u128(consumer)))),
        [503, 200]
    );
}

#[test]
fn a_new_route_does_not_rebuild_the_others() {
    let rows = Vec::from_iter((1..=300).map(|id| route(id, &format!("/r/{id}"))));
    let mut builder = builder();
    let catalog = Catalog::of(rows.clone());
    let before = builder.build(Arc::new(catalog.clone()), Arc::default());
    // A route only has an entry once it has been used.
    assert_eq!(before.served_routes().count(), rows.len());

    let change = Change::Import(vec![route(301, "/new")]);
    let plan = catalog
        .plan(change, &ValidationContext::bare())
        .expect("a good row");
    let after = builder.build(Arc::new(plan.next), Arc::default());

    assert!(after.route(Uuid::from_u128(301)).is_some());
    for row in &rows {
        let old_entry = before.route(row.id).expect("a served route");
        let new_entry = after.route(row.id).expect("a served route");
        assert!(Arc::ptr_eq(old_entry, new_entry), "{}", row.id);
    }
}

#[test]
fn routes_are_only_kept_parsed_after_their_first_use() {
    let mut rows = vec![route(1, "/1")];
    let is_parsed = |row: &Row| Arc::strong_count(&row.typed_once::<Route>().expect("a route")) > 1;
    let mut builder = builder();
    builder.build(Arc::new(Catalog::of(rows.clone())), Arc::default());
    rows.push(plugin(11, "of-a-later-release", 1, json!({})));
    let snapshot = builder.build(Arc::new(Catalog::of(rows.clone())), Arc::default());
    let entry = snapshot.route(rows[0].id).expect("a served route");
    assert!(entry.rewrite.strip_path && !entry.plan.plugins.is_empty());
    assert_eq!(snapshot.stream_routes().count(), 0);
    assert!(!is_parsed(&rows[0]));
    assert_eq!(entry.route.paths, Some(vec!["/1".to_owned()]));
    assert!(is_parsed(&rows[0]));
}

#[test]
fn a_snapshot_keeps_its_routes_when_their_numbers_are_reused() {
    let rows = Vec::from_iter((0..400).map(|id| route(id + 1, &format!("/{id}/"))));
    let mut builder = builder();
    let versions = [0..300, 200..300, 50..400].map(|range: std::ops::Range<usize>| {
        let catalog = Arc::new(Catalog::of(rows[range.clone()].to_vec()));
        (range, builder.build(catalog, Arc::default()))
    });
    for (range, snapshot) in versions {
        assert_eq!(snapshot.served_routes().count(), range.len());
        for (at, row) in rows.iter().enumerate() {
            let x = exchange("GET", &format!("/{at}/"), &[]);
            let found = snapshot.find_route(&x).map(|found| found.entry.route.id);
            assert_eq!(found, range.contains(&at).then_some(row.id));
        }
    }
}

#[test]
fn a_global_plugin_reaches_all_routes_without_rebuilding_them() {
    let mut rows = Vec::from_iter((1..=300).map(|id| route(id, &format!("/{id}/"))));
    let mut builder = builder();
    let before = builder.build(Arc::new(Catalog::of(rows.clone())), Arc::default());
    assert_eq!(status(&before, "/1/"), 200);

    // This plugin is invalid, so it rejects all requests.
    let global = json!({"name": "ip-restriction", "config": {"allow": 7}, "enabled": true,
        "protocols": ["http"], "created_at": 0, "updated_at": 0});
    rows.push(row("plugins", 999, global));
    let after = builder.build(Arc::new(Catalog::of(rows)), Arc::default());
    for ((_, old), (_, new)) in before.routes.sources().zip(after.routes.sources()) {
        assert!(std::ptr::eq(old, new), "{}", old.route.id);
    }

    // The old snapshot stays as it was, also for a route that it first uses now.
    for path in ["/1/", "/300/"] {
        assert_eq!((status(&after, path), status(&before, path)), (503, 200));
    }
}
