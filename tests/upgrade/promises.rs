//! Records this version like the releases, and compares: it has all names of the last release, and
//! writes what that can read.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use support::{Folder, PostgresServer, program, root, troop};

use super::format_1::Layout;
use super::{RELEASES, decompressed, fixtures, patiently, restored, run, unpack};

fn last_release() -> PathBuf {
    fixtures(RELEASES.last().expect("a release"))
}

fn record(options: &[&str]) -> Folder {
    let folder = Folder::create();
    let mut command = Command::new("python3");
    command.args(["-B", "tests/upgrade/record/record.py", program()]);
    run(command
        .arg(folder.as_ref())
        .args(options)
        .current_dir(root()));
    folder
}

fn assert_same(released: &Layout, current: &Layout) {
    let mut gone = Vec::from_iter(released.0.difference(&current.0));
    let mut new = Vec::from_iter(current.0.difference(&released.0));

    // A purge is a row of `sessions` with an expiry time, which the last release can read.
    gone.retain(|line| !line.starts_with("proxy_cache_purges"));
    gone.retain(|line| !line.starts_with("troop_commands"));
    new.retain(|line| *line != "troop_changes.edits[].expires: number");

    // The last release knows these fields, but has no default for them.
    new.retain(|line| !line.ends_with(".allow_other_models: boolean"));
    new.retain(|line| !line.ends_with(".seal_conversations: boolean"));
    new.retain(|line| !line.ends_with(".config.sync_rate: number"));

    // The last release shows the entries of the audit log as they are, with any field.
    new.retain(|line| *line != "audit/1.rbac_user_name: string");

    // using a new plugin or kind of entity is a choice
    new.retain(|line| {
        let kind = line.split(['.', ':']).next().unwrap_or_default();
        released.0.contains(&format!("{kind}: object")) && !line.starts_with("change.rows.")
    });
    assert!(
        gone.is_empty() && new.is_empty(),
        "the last release can't read this; see docs/internals/formats.md\n\
         gone: {gone:#?}\nnew: {new:#?}"
    );
}

fn assert_same_store(current: &Folder, store: &str, directory: &str) {
    let layout = |recorded: &Path| {
        Layout::of_store(&unpack(recorded, store, &Folder::create()).join(directory))
    };
    assert_same(&layout(&last_release()), &layout(current.as_ref()));
}

#[test]
#[ignore = "needs python"]
fn a_single_node_writes_the_released_store_and_export() {
    let current = record(&["--embedded"]);
    assert_same_store(&current, "embedded", "");
    // the keys of a YAML file, with their indentation
    let keys = |recorded: &Path| {
        let export = decompressed(recorded, "export.yml");
        let keys = export
            .lines()
            .filter_map(|line| match line.starts_with('_') {
                true => Some(line.to_owned()),
                false => Some(line.split_once(':')?.0.replace("- ", "  ")),
            });
        keys.collect::<BTreeSet<_>>()
    };
    let gone = &keys(&last_release()) - &keys(current.as_ref());
    assert!(gone.is_empty(), "no longer in exports: {gone:#?}");
}

#[test]
#[ignore = "needs python"]
fn a_cluster_node_has_all_released_names_and_writes_the_released_store() {
    let current = record(&["--cluster", "--source", "."]);
    let present = decompressed(current.as_ref(), "interface.txt");
    let present = BTreeSet::from_iter(present.lines());
    let promised = decompressed(&last_release(), "interface.txt");
    let gone: Vec<_> = promised
        .lines()
        .filter(|name| !present.contains(name))
        .collect();
    assert!(gone.is_empty(), "gone since the last release: {gone:#?}");

    assert_same_store(&current, "cluster", "");
}

#[test]
#[ignore = "needs python"]
fn a_follower_writes_the_released_copy() {
    let current = Folder::create();
    let member = "embedded.tar.gz";
    std::fs::copy(last_release().join(member), current.path(member)).expect("a copy");

    let mut command = Command::new("python3");
    command.args([
        "-B",
        "tests/upgrade/record/followers.py",
        "record",
        program(),
    ]);
    run(command.arg(current.as_ref()).current_dir(root()));

    assert_same_store(&current, "follower", "follower");
}

#[test]
#[ignore = "needs postgres, python"]
fn a_node_writes_the_released_rows_to_postgres() {
    let server = restored(&last_release());
    server.query("CREATE DATABASE new");
    let current = record(&["--postgres", &server.address("new")]);
    assert_same_store(&current, "postgres", "postgres");
    assert_same(
        &json_columns(&server, "kong"),
        &json_columns(&server, "new"),
    );
    // a migration that was changed instead of added leaves them different
    let arguments = ["migrations", "up", "-p", &current.path("prefix")];
    let migrated = troop(&arguments, &patiently(&server.settings()));
    assert!(migrated.success, "{migrated:?}");

    // No migration makes the table of the usage ledger: a node does, when it first needs it.
    let tables = "SELECT concat_ws(' ', table_name, column_name, data_type, is_nullable) \
        FROM information_schema.columns WHERE table_schema = 'public' \
        AND table_name <> 'troop_usage' \
        UNION SELECT indexdef FROM pg_indexes WHERE schemaname = 'public' \
        AND tablename <> 'troop_usage' ORDER BY 1";
    assert_eq!(server.run("kong", tables), server.run("new", tables));
}

fn json_columns(server: &PostgresServer, database: &str) -> Layout {
    let mut layout = Layout::default();
    for (table, columns) in [
        ("troop_entities", "fields"),
        ("troop_changes", "origin, edits"),
        ("troop_history", "origin, edits"),
        ("troop_commands", "command::json"),
    ] {
        let query = format!("SELECT row_to_json(r) FROM (SELECT {columns} FROM {table}) r");
        for row in server.run(database, &query).lines() {
            layout.add(table, &serde_json::from_str(row).expect("JSON"));
        }
    }
    layout
}
