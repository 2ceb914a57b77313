use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use troop_store::load;

use futures_util::future::join_all;
use parking_lot::Mutex;
use schema::json;
use troop_catalog::{Row, RowKey, StoredChange};
use troop_plugin::entities;
use troop_store::{EmbeddedStore, MemoryStore, StoredRows};
use uuid::Uuid;

use super::*;

/// A store that counts commits and fails when told to.
#[derive(Default)]
struct FailingStore {
    commits: AtomicUsize,
    fails: AtomicBool,
}

impl Store for FailingStore {
    fn load(&self) -> Result<StoredRows, StoreError> {
        MemoryStore.load()
    }

    fn commit(&self, _: &[StoredChange]) -> Result<(), StoreError> {
        self.commits.fetch_add(1, Ordering::Relaxed);
        if self.fails.load(Ordering::Relaxed) {
            return Err(StoreError::Io {
                path: "x".into(),
                source: std::io::ErrorKind::StorageFull.into(),
            });
        }
        Ok(())
    }

    fn name(&self) -> &'static str {
        "fussy"
    }
}

fn schemas() -> Schemas {
    Schemas::bare()
}

fn start(store: Arc<dyn Store>, publish: Arc<BuildSnapshot>) -> CatalogHandle {
    let catalog = load(&*store).expect("a store that can be read");
    CatalogHandle::start(
        &actix_rt::Arbiter::current(),
        Some(store),
        catalog,
        schemas(),
        publish,
    )
}

async fn write(configuration: &CatalogHandle, change: Change) -> Result<Written, WriteError> {
    let origin = ChangeOrigin::new(ChangeSource::AdminApi, None);
    let decided = configuration.decide(change, origin, WriteConcern::default());
    decided.await.map(|(written, _)| written)
}

fn consumer(name: &str) -> Change {
    let input = json!({"username": name})
        .as_object()
        .cloned()
        .expect("an object");
    Change::Create {
        entity: entities::entity("consumers").expect("an entity"),
        input,
    }
}

#[actix_rt::test]
async fn a_change_is_live_when_it_is_answered() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shown = seen.clone();
    let configuration = start(
        Arc::new(MemoryStore),
        Arc::new(move |catalog, edits| {
            let (shown, now) = (shown.clone(), (catalog.len("consumers"), edits.len()));
            Box::new(move || shown.lock().push(now))
        }),
    );
    let written = write(&configuration, consumer("a"))
        .await
        .expect("a new consumer");
    assert!(written.created);
    assert_eq!(*seen.lock(), [(1, 1)]);
    assert!(
        configuration
            .catalog()
            .find("consumers", "username", "a")
            .is_some()
    );
    let error = write(&configuration, consumer("a"))
        .await
        .expect_err("the name is taken");
    assert_eq!(error.code, 5);
    assert_eq!(
        seen.lock().len(),
        1,
        "nothing changed, nothing is published"
    );
}

#[actix_rt::test]
async fn changes_that_wait_are_made_together() {
    let store = Arc::new(FailingStore::default());
    let configuration = start(store.clone(), Arc::new(|_, _| Box::new(|| {})));
    let writes = (0..200).map(|n| write(&configuration, consumer(&format!("user-{}", n % 150))));
    let answers = join_all(writes).await;
    assert_eq!(answers.iter().filter(|answer| answer.is_ok()).count(), 150);
    assert_eq!(configuration.catalog().len("consumers"), 150);
    let commits = store.commits.load(Ordering::Relaxed);
    assert!(commits < 20, "{commits} commits for 200 changes");
}

#[actix_rt::test]
async fn large_invalid_changes_are_rejected_before_others_wait_for_them() {
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let configuration = start(
        Arc::new(MemoryStore),
        Arc::new(move |_, _| {
            let _ = released.lock().recv();
            Box::new(|| {})
        }),
    );
    let busy = configuration.clone();
    let first = actix_rt::spawn(async move { write(&busy, consumer("a")).await });
    actix_rt::task::yield_now().await;
    let input = json!({"host": "h", "tags": vec![1; 2_000]});
    let large = Change::Create {
        entity: entities::entity("services").expect("an entity"),
        input: input.as_object().cloned().expect("an object"),
    };
    let error = write(&configuration, large).await.expect_err("invalid");
    assert_eq!(error.status(), 400);
    assert!(!first.is_finished());
    drop(release);
    first.await.expect("no panic").expect("a new consumer");
}

#[actix_rt::test]
async fn a_change_that_cannot_be_stored_is_not_made() {
    let store = Arc::new(FailingStore::default());
    let configuration = start(store.clone(), Arc::new(|_, _| Box::new(|| {})));
    store.fails.store(true, Ordering::Relaxed);
    let error = write(&configuration, consumer("a"))
        .await
        .expect_err("the store fails");
    assert_eq!(error.status(), 503);
    assert!(
        error.message.contains("no storage space"),
        "{}",
        error.message
    );
    assert!(configuration.catalog().is_empty());
    store.fails.store(false, Ordering::Relaxed);
    write(&configuration, consumer("a"))
        .await
        .expect("the store works again");
}

#[actix_rt::test]
async fn a_change_that_no_snapshot_can_be_made_of_fails_alone_and_is_not_stored() {
    let prefix = tempfile::tempdir().expect("a directory");
    let store = Arc::new(EmbeddedStore::open(prefix.path()).expect("a store"));
    let configuration = start(
        store.clone(),
        Arc::new(|catalog, _| {
            assert!(
                catalog.find("consumers", "username", "bad").is_none(),
                "a panic that the test asks for"
            );
            Box::new(|| {})
        }),
    );
    let names = ["a", "b", "bad", "c", "d"];
    let answers = join_all(names.map(|name| write(&configuration, consumer(name)))).await;
    assert_eq!(
        answers.iter().map(Result::is_ok).collect::<Vec<_>>(),
        names.map(|name| name != "bad")
    );
    write(&configuration, consumer("bad"))
        .await
        .expect_err("it is alone, too");
    write(&configuration, consumer("e"))
        .await
        .expect("later changes are made");
    for catalog in [
        Catalog::clone(&configuration.catalog()),
        load(&*store).expect("a store that can be read"),
    ] {
        assert_eq!(
            (
                catalog.len("consumers"),
                catalog.find("consumers", "username", "bad").is_none()
            ),
            (5, true)
        );
    }
}

#[actix_rt::test]
async fn what_is_stored_is_read_again() {
    let prefix = tempfile::tempdir().expect("a directory");
    let configuration = start(
        Arc::new(EmbeddedStore::open(prefix.path()).expect("a store")),
        Arc::new(|_, _| Box::new(|| {})),
    );
    write(&configuration, consumer("a"))
        .await
        .expect("a new consumer");
    write(&configuration, consumer("b"))
        .await
        .expect("a new consumer");
    let key = RowKey::Unique {
        field: "username",
        value: "a".to_owned(),
    };
    let entity = entities::entity("consumers").expect("an entity");
    write(
        &configuration,
        Change::Delete {
            entity,
            key,
            scope: None,
        },
    )
    .await
    .expect("a deletion");
    configuration.close().await;
    let store = loop {
        // The last hands let go of the file a moment later.
        match EmbeddedStore::open(prefix.path()) {
            Ok(store) => break store,
            Err(_) => actix_rt::task::yield_now().await,
        }
    };
    let catalog = load(&store).expect("a store that can be read");
    assert_eq!(catalog.rows("consumers").count(), 1);
    assert!(catalog.find("consumers", "username", "b").is_some());
}

/// These are more writes than fit into one batch. Each commit has one snapshot.
#[actix_rt::test]
async fn a_thousand_writes_share_their_commits() {
    let prefix = tempfile::tempdir().expect("a directory");
    let store = Arc::new(EmbeddedStore::open(prefix.path()).expect("a store"));
    let snapshots = Arc::new(AtomicUsize::new(0));
    let counter = snapshots.clone();
    let configuration = start(
        store.clone(),
        Arc::new(move |_, _| {
            counter.fetch_add(1, Ordering::Relaxed);
            Box::new(|| {})
        }),
    );

    let answers =
        join_all((0..1000).map(|n| write(&configuration, consumer(&format!("user-{n}"))))).await;

    assert!(answers.iter().all(Result::is_ok));
    let stored = load(&*store).expect("a store that can be read");
    assert_eq!(stored.len("consumers"), 1000);
    let commits = snapshots.load(Ordering::Relaxed);
    assert!(commits < 20, "{commits} commits for 1,000 changes");
}

fn row(entity: &str, id: u128, body: schema::Value) -> Edit {
    let mut body = body.as_object().cloned().expect("an object");
    body.insert("id".to_owned(), Uuid::from_u128(id).to_string().into());
    Edit::Put(Arc::new(Row::new(
        entities::entity(entity).expect("an entity"),
        Uuid::from_u128(id),
        &body,
    )))
}

fn consumer_row(id: u128, username: &str) -> Edit {
    row(
        "consumers",
        id,
        json!({"username": username, "custom_id": null, "tags": ["t"], "created_at": 1,
            "updated_at": 1}),
    )
}

/// Puts a consumer into an ACL group.
fn acl_row(id: u128, consumer: u128) -> Edit {
    let consumer = json!({"id": Uuid::from_u128(consumer).to_string()});
    row(
        "acls",
        id,
        json!({"group": "g", "consumer": consumer, "tags": null, "created_at": 1}),
    )
}

/// What is refused: kind and number.
async fn follow(configuration: &CatalogHandle, edits: Vec<Edit>) -> Vec<(&'static str, u128)> {
    let refused = configuration.apply_replicated(edits).await;
    refused
        .into_iter()
        .map(|(entity, id, _)| (entity.name, id.as_u128()))
        .collect()
}

#[actix_rt::test]
async fn what_refers_to_a_row_that_can_no_longer_be_used_goes_with_it() {
    let arbiter = actix_rt::Arbiter::current();
    let configuration = CatalogHandle::start(
        &arbiter,
        None,
        Catalog::default(),
        schemas(),
        Arc::new(|_, _| Box::new(|| {})),
    );
    let (consumer, group) = (consumer_row(1, "a"), acl_row(2, 1));
    // Children that come without their parent are refused, and come again with it.
    assert_eq!(
        follow(&configuration, vec![group.clone()]).await,
        [("acls", 2)]
    );
    assert!(
        follow(&configuration, vec![group, consumer])
            .await
            .is_empty()
    );
    assert_eq!(configuration.catalog().len("acls"), 1);
    let broken = row("consumers", 1, json!({"username": ["not", "a", "name"]}));
    assert_eq!(
        follow(&configuration, vec![broken]).await,
        [("consumers", 1), ("acls", 2)]
    );
    assert!(configuration.catalog().is_empty());
    configuration.catalog().check_invariants();
}

#[actix_rt::test]
async fn a_plugin_without_its_fields_stays_to_reject_requests() {
    let arbiter = actix_rt::Arbiter::current();
    let configuration = CatalogHandle::start(
        &arbiter,
        None,
        Catalog::default(),
        schemas(),
        Arc::new(|_, _| Box::new(|| {})),
    );
    let plugin = row("plugins", 1, json!({"name": "key-auth"}));
    let of_nothing = row(
        "plugins",
        2,
        json!({"name": "key-auth", "route": {"id": Uuid::from_u128(9).to_string()}}),
    );
    assert_eq!(
        follow(&configuration, vec![plugin, of_nothing]).await,
        [("plugins", 1), ("plugins", 2)]
    );
    assert_eq!(
        configuration
            .catalog()
            .rows("plugins")
            .map(|row| row.id.as_u128())
            .collect::<Vec<_>>(),
        [1]
    );
}

#[actix_rt::test]
async fn what_is_in_effect_as_it_comes_is_left_as_it_is() {
    let arbiter = actix_rt::Arbiter::current();
    let snapshots = Arc::new(AtomicUsize::new(0));
    let made = snapshots.clone();
    let both = vec![consumer_row(1, "a"), consumer_row(2, "b")];
    let configuration = CatalogHandle::start(
        &arbiter,
        None,
        Catalog::default(),
        schemas(),
        Arc::new(move |_, _| {
            made.fetch_add(1, Ordering::Relaxed);
            Box::new(|| {})
        }),
    );
    assert!(follow(&configuration, both.clone()).await.is_empty());
    let there = configuration
        .catalog()
        .get("consumers", &Uuid::from_u128(1))
        .cloned()
        .expect("a row");
    assert!(follow(&configuration, both).await.is_empty());
    assert_eq!(
        snapshots.load(Ordering::Relaxed),
        1,
        "a group of rows is one snapshot, and none when nothing is new"
    );
    assert!(
        follow(
            &configuration,
            vec![consumer_row(1, "a"), consumer_row(2, "c")]
        )
        .await
        .is_empty()
    );
    let catalog = configuration.catalog();
    assert!(Arc::ptr_eq(
        catalog
            .get("consumers", &Uuid::from_u128(1))
            .expect("a row"),
        &there
    ));
    assert!(
        catalog.find("consumers", "username", "c").is_some()
            && catalog.find("consumers", "username", "b").is_none()
    );
}

#[test]
fn a_row_whose_time_is_over_is_found_by_its_values() {
    let Edit::Put(short) = row(
        "keyauth_credentials",
        1,
        json!({"key": "k", "consumer": null, "tags": null, "created_at": 1}),
    ) else {
        panic!("a row")
    };
    let Edit::Put(other) = row(
        "keyauth_credentials",
        2,
        json!({"key": "k", "consumer": null, "tags": null, "created_at": 1}),
    ) else {
        panic!("a row")
    };
    let [over, lasting] = [1, u64::MAX].map(|end| {
        let row = Row::new(short.schema, short.id, &short.object());
        Catalog::of([Arc::new(row.expiring(Some(end)))])
    });
    assert_eq!(
        over.expired_conflicts(&other)
            .iter()
            .map(|row| row.id)
            .collect::<Vec<_>>(),
        [short.id]
    );
    assert!(
        over.expired_conflicts(&short).is_empty()
            && over
                .get_including_expired("keyauth_credentials", &short.id)
                .is_some()
    );
    assert!(lasting.expired_conflicts(&other).is_empty());
}

#[actix_rt::test]
async fn a_row_that_no_snapshot_can_be_made_of_keeps_no_others_away() {
    let arbiter = actix_rt::Arbiter::current();
    let seen = Arc::new(Mutex::new(0));
    let shown = seen.clone();
    let configuration = CatalogHandle::start(
        &arbiter,
        None,
        Catalog::default(),
        schemas(),
        Arc::new(move |catalog, _| {
            assert!(
                catalog.find("consumers", "username", "bad").is_none(),
                "a panic that the test asks for"
            );
            let (shown, now) = (
                shown.clone(),
                catalog.len("consumers") + catalog.len("acls"),
            );
            Box::new(move || *shown.lock() = now)
        }),
    );
    let mut edits: Vec<Edit> = (0..20)
        .map(|id| consumer_row(id, &format!("user-{id}")))
        .chain((0..20).map(|id| acl_row(id, id)))
        .collect();
    edits[7] = consumer_row(7, "bad");
    let mut refused = follow(&configuration, edits).await;
    refused.sort_unstable();
    assert_eq!(refused, [("acls", 7), ("consumers", 7)]);
    assert_eq!(*seen.lock(), 38);
    // One that could be used before is taken out, with what refers to it.
    let mut refused = follow(
        &configuration,
        vec![consumer_row(3, "bad"), consumer_row(30, "good")],
    )
    .await;
    refused.sort_unstable();
    assert_eq!(refused, [("acls", 3), ("consumers", 3)]);
    assert_eq!(*seen.lock(), 37);
    configuration.catalog().check_invariants();
}
