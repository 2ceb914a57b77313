use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdout, Command, Stdio};

use schema::json;

use super::*;

fn consumer(n: u128) -> Arc<Row> {
    let id = Uuid::from_u128(n);
    let body = json!({"id": id.to_string(), "username": format!("user-{n}")});
    let entity = entities::entity("consumers").expect("an entity of the model");
    Arc::new(Row::new(entity, id, body.as_object().expect("an object")))
}

fn put(n: u128) -> Edit {
    Edit::Put(consumer(n))
}

fn commit(store: &EmbeddedStore, edits: &[Edit]) {
    let change = StoredChange {
        origin: r#"{"source":"admin_api"}"#.into(),
        edits: edits.to_vec(),
    };
    store.commit(&[change]).unwrap();
}

fn ids(store: &EmbeddedStore) -> Vec<u128> {
    let mut ids: Vec<_> = store
        .load()
        .expect("a store that can be read")
        .rows
        .iter()
        .map(|row| row.id.as_u128())
        .collect();
    ids.sort_unstable();
    ids
}

#[test]
fn a_closed_file_needs_no_repair() {
    let prefix = tempfile::tempdir().unwrap();
    let store = EmbeddedStore::open(prefix.path()).unwrap();
    commit(&store, &[put(1)]);
    store.close();
    assert!(Builder::new().open_read_only(store.path()).is_ok());
}

/// A closed store of 200 rows: its directory and its file.
fn stored() -> (tempfile::TempDir, PathBuf) {
    let prefix = tempfile::tempdir().unwrap();
    let store = EmbeddedStore::open(prefix.path()).unwrap();
    commit(&store, &(1..=200).map(put).collect::<Vec<_>>());
    let path = store.path().to_owned();
    drop(store);
    (prefix, path)
}

#[test]
fn rows_survive() {
    let prefix = tempfile::tempdir().unwrap();
    let store = EmbeddedStore::open(prefix.path()).unwrap();
    assert_eq!(ids(&store), [0; 0]);
    let entity = entities::entity("consumers").unwrap();
    let ending = Row::from_text(entity, Uuid::from_u128(9), "{}".into()).expiring(Some(77));
    commit(&store, &[put(1), put(2), Edit::Put(Arc::new(ending))]);
    commit(
        &store,
        &[
            Edit::Remove(entity, Uuid::from_u128(1)),
            Edit::Remove(entity, Uuid::from_u128(5)),
        ],
    );
    let mode = store.path().metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    drop(store);
    let store = EmbeddedStore::open(prefix.path()).unwrap();
    assert_eq!(ids(&store), [2, 9]);
    let rows = store.load().unwrap().rows;
    assert_eq!(
        rows.iter()
            .find(|row| row.id.as_u128() == 9)
            .unwrap()
            .expires(),
        Some(77)
    );
    assert_eq!(
        rows.iter()
            .find(|row| row.id.as_u128() == 2)
            .unwrap()
            .text(),
        consumer(2).text()
    );
}

#[test]
fn a_second_process_is_refused() {
    let prefix = tempfile::tempdir().unwrap();
    let _store = EmbeddedStore::open(prefix.path()).unwrap();
    let error = EmbeddedStore::open(prefix.path()).err().unwrap();
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
}

#[test]
fn an_unwritable_prefix_is_named() {
    let prefix = tempfile::tempdir().unwrap();
    std::fs::write(prefix.path().join("data"), "not a directory").unwrap();
    let error = EmbeddedStore::open(prefix.path()).err().unwrap();
    assert!(matches!(error, StoreError::Io { .. }), "{error}");
}

#[test]
fn a_store_that_closes_during_a_read_is_not_called_damaged() {
    let error = explain(Path::new("troop.redb"), redb::Error::DatabaseClosed);
    assert!(matches!(error, StoreError::Closed { .. }), "{error}");
}

#[test]
fn a_foreign_file_is_refused() {
    for content in [&b""[..], b"x", &[b'{'; 100_000]] {
        let (prefix, path) = stored();
        std::fs::write(&path, content).unwrap();
        let error = EmbeddedStore::open(prefix.path()).err().expect("no store");
        assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
        assert!(
            error.to_string().contains("restore it from a backup"),
            "{error}"
        );
    }
}

#[test]
fn a_later_format_is_refused() {
    let (prefix, path) = stored();
    let database = Builder::new().open(&path).unwrap();
    let write = database.begin_write().unwrap();
    write
        .open_table(METADATA)
        .unwrap()
        .insert("format", 2)
        .unwrap();
    write.commit().unwrap();
    drop(database);
    let error = EmbeddedStore::open(prefix.path()).err().unwrap();
    assert!(
        matches!(
            error,
            StoreError::Newer {
                found: 2,
                known: 1,
                ..
            }
        ),
        "{error}"
    );
}

/// The error when a store is opened after this change of its rows.
fn error_after(change: impl FnOnce(&mut redb::Table<(&str, u128), &[u8]>)) -> String {
    let (prefix, path) = stored();
    let database = Builder::new().open(&path).unwrap();
    let write = database.begin_write().unwrap();
    change(&mut write.open_table(ROWS).unwrap());
    write.commit().unwrap();
    drop(database);
    let store = EmbeddedStore::open(prefix.path()).unwrap();
    store.load().err().expect("a damaged store").to_string()
}

#[test]
fn a_lost_or_altered_row_is_noticed() {
    let lost = error_after(|rows| drop(rows.remove(("consumers", 7)).unwrap()));
    assert!(lost.contains("expected 200 rows, found 199"), "{lost}");
    let altered = error_after(|rows| {
        let mut bytes = rows
            .get(("consumers", 7))
            .unwrap()
            .unwrap()
            .value()
            .to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        rows.insert(("consumers", 7), bytes.as_slice()).unwrap();
    });
    assert!(altered.contains("does not match its checksum"), "{altered}");
}

/// Damage anywhere in the file gives an error or does no harm; it never makes rows disappear in
/// silence.
#[test]
fn damage_is_never_silent() {
    let (_origin, path) = stored();
    let whole = std::fs::read(&path).unwrap();
    for step in 0..60 {
        let prefix = tempfile::tempdir().unwrap();
        std::fs::create_dir(prefix.path().join("data")).unwrap();
        let mut bytes = whole.clone();
        if step < 10 {
            bytes.truncate(whole.len() * step / 10);
        } else {
            let at = whole.len() * (step - 10) / 50;
            let end = (at + 64).min(whole.len());
            bytes[at..end].iter_mut().for_each(|byte| *byte = !*byte);
        }
        std::fs::write(prefix.path().join("data/troop.redb"), bytes).unwrap();
        match EmbeddedStore::open(prefix.path()).and_then(|store| store.load()) {
            Ok(loaded) => assert_eq!(loaded.rows.len(), 200, "step {step}"),
            Err(error) => assert!(
                matches!(error, StoreError::Damaged { .. }),
                "step {step}: {error}"
            ),
        }
    }
}

const PREFIX: &str = "TROOP_TEST_STORE_PREFIX";

/// What [`an_acknowledged_commit_survives_a_kill`] runs in a process that it kills.
fn write_until_killed(prefix: &Path) {
    let store = EmbeddedStore::open(prefix).unwrap();
    let mut out = std::io::stdout();
    for n in 1..=1000 {
        commit(&store, &[put(n)]);
        writeln!(out, "\nacknowledged {n}").unwrap();
        out.flush().unwrap();
    }
}

/// The next row that the writer reports as committed.
fn acknowledged(lines: &mut Lines<BufReader<ChildStdout>>) -> Option<u128> {
    lines.find_map(|line| {
        line.ok()?
            .strip_prefix("acknowledged ")?
            .parse::<u128>()
            .ok()
    })
}

#[test]
fn an_acknowledged_commit_survives_a_kill() {
    // The writer is this same test, in another process.
    if let Some(prefix) = std::env::var_os(PREFIX) {
        return write_until_killed(Path::new(&prefix));
    }

    let prefix = tempfile::tempdir().unwrap();
    for kill_after in [1, 40, 333] {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "embedded::tests::an_acknowledged_commit_survives_a_kill",
                "--nocapture",
            ])
            .env(PREFIX, prefix.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut last = 0;
        while last < kill_after {
            last = acknowledged(&mut lines).expect("the writer goes on");
        }
        child.kill().unwrap();
        while let Some(n) = acknowledged(&mut lines) {
            last = n;
        }
        child.wait().unwrap();
        let store = EmbeddedStore::open(prefix.path()).unwrap();
        let ids = ids(&store);
        assert!(
            (1..=last).all(|n| ids.binary_search(&n).is_ok()),
            "acknowledged {last}, found {}",
            ids.len()
        );
    }
}

#[test]
fn the_last_edit_of_a_row_counts() {
    let prefix = tempfile::tempdir().unwrap();
    let store = EmbeddedStore::open(prefix.path()).unwrap();
    let remove = |n| Edit::Remove(consumer(n).schema, Uuid::from_u128(n));
    let edits = (1..=100).rev().map(put).chain((1..=100).map(remove));
    commit(&store, &Vec::from_iter(edits.chain([put(70), put(7)])));
    assert_eq!(ids(&store), [7, 70]);
}
