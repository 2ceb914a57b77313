//! Upgrades and rollbacks. `fixtures/` has what earlier versions wrote when `record/record.py` ran
//! them. See `docs/internals/formats.md`.

mod check;
mod damage;
mod earlier;
mod format_1;
mod later;
mod messages;
mod promises;
mod setups;
mod state;
mod stored_values;

use std::collections::BTreeMap;
use std::io::read_to_string;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use flate2::read::GzDecoder;
use nix::sys::signal::Signal;
use support::{Folder, Node, PostgresServer, output, root};

/// The first version whose data must open. It has no users, history, encryption or PostgreSQL.
const FIRST: &str = "a88247f";
/// The later versions with fixtures. A rollback to the last one must work.
const RELEASES: &[&str] = &["008ec616", "741415d9", "3338ef70", "8cc40bf3", "bd3dc140"];
/// The stores of 008ec616, as bd3dc140 has left them after opening them.
const AGED: &str = "bd3dc140/aged";

/// What the fixtures were recorded with.
static SETTINGS: LazyLock<BTreeMap<&str, &str>> =
    LazyLock::new(|| serde_json::from_str(include_str!("record/settings.json")).expect("JSON"));

fn fixtures(version: &str) -> PathBuf {
    root().join("tests/upgrade/fixtures").join(version)
}

fn run(command: &mut Command) {
    let done = output(command);
    assert!(done.success, "{command:?}: {}", done.stderr);
}

/// Returns the data directory of a node with this kind of store.
fn unpack(recorded: &Path, store: &str, folder: &Folder) -> PathBuf {
    let prefix = folder.as_ref().join("prefix");
    std::fs::create_dir(&prefix).expect("a directory");
    let archive = recorded.join(format!("{store}.tar.gz"));
    run(Command::new("tar")
        .arg("-xzof")
        .arg(archive)
        .current_dir(&prefix));
    prefix
}

fn decompressed(recorded: &Path, name: &str) -> String {
    let file = std::fs::File::open(recorded.join(format!("{name}.gz"))).expect("a fixture");
    read_to_string(GzDecoder::new(file)).expect("a text")
}

/// Starts a server with the recorded database.
fn restored(recorded: &Path) -> PostgresServer {
    let (server, folder) = (PostgresServer::start(), Folder::create());
    let dump = folder.write("dump.sql", decompressed(recorded, "postgres.sql"));
    server.query(&format!("\\i {dump}"));
    server
}

/// These tests have no outages, and the machine may be busy.
const PATIENT: (&str, &str) = ("pg_timeout", "30000");

/// The settings of a PostgreSQL server, with [`PATIENT`].
fn patiently<'a>(settings: &'a [(&'static str, String)]) -> Vec<(&'a str, &'a str)> {
    let mut all = Vec::from_iter(settings.iter().map(|(name, value)| (*name, value.as_str())));
    all.push(PATIENT);
    all
}

fn stop(node: &mut Node) {
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
}
