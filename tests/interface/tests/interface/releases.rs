//! Compares today's source with the recordings in `tests/upgrade/fixtures/`.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use troop_interface::{
    Interface, PUBLIC_CRATES, Workspace, breaks, new_exhaustive_types, record,
    unreleased_compat_paths,
};

/// The releases, from the first to the latest.
const RELEASES: &[&str] = &["008ec616", "741415d9", "3338ef70", "8cc40bf3"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn fixture(release: &str, name: &str) -> PathBuf {
    root()
        .join("tests/upgrade/fixtures")
        .join(release)
        .join(name)
}

fn recorded(release: &str) -> Interface {
    let file = File::open(fixture(release, "rust.txt.gz")).expect("a recording");
    let text = std::io::read_to_string(GzDecoder::new(file)).expect("a text");
    text.parse().expect("an interface")
}

fn entries(list: &str) -> BTreeSet<String> {
    let lines = list
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

/// The breaks that were released before this test existed. Only the first two releases have any.
fn known_breaks(release: &str) -> BTreeSet<String> {
    if !RELEASES[..2].contains(&release) {
        return BTreeSet::new();
    }
    entries(&std::fs::read_to_string(fixture(release, "rust-breaks.txt")).expect("a list"))
}

/// Describes each new break once, for the latest release that it affects.
fn unexpected_breaks(current: &Interface) -> Vec<String> {
    let (mut problems, mut reported) = (Vec::new(), BTreeSet::new());
    for release in RELEASES.iter().rev() {
        let (found, known) = (breaks(&recorded(release), current), known_breaks(release));
        for change in &found {
            if !known.contains(&change.to_string()) && reported.insert(change.to_string()) {
                let advice = change.advice().replace('\n', "\n    ");
                problems.push(format!(
                    "{change}\n    This breaks programs for {release}.\n    {advice}"
                ));
            }
        }

        let found: BTreeSet<String> = found.iter().map(ToString::to_string).collect();
        for repaired in known.difference(&found) {
            problems.push(format!(
                "{repaired}\n    This is no longer true. Remove it from {release}/rust-breaks.txt."
            ));
        }
    }
    problems
}

/// This one test checks four rules, because reading the source takes seconds.
#[test]
fn the_interface_keeps_what_was_released_and_only_grows_on_purpose() -> anyhow::Result<()> {
    let workspace = Workspace::read(&root())?;
    let current = record(&workspace, PUBLIC_CRATES)?;
    let mut problems = unexpected_breaks(&current);

    for export in workspace.wholesale_exports() {
        problems.push(format!(
            "{export}\n    Its future items would be public. List names instead."
        ));
    }

    let releases = Vec::from_iter(RELEASES.iter().copied().map(recorded));
    for path in unreleased_compat_paths(&workspace, &releases)? {
        problems.push(format!(
            "{path} is in src/compat/, but in no release\n    Import it from its crate instead."
        ));
    }

    let latest = &releases[releases.len() - 1];
    for name in new_exhaustive_types(latest, &current) {
        problems.push(format!(
            "{name} is new, and could never grow\n    Give it a private field or #[non_exhaustive]."
        ));
    }

    assert!(
        problems.is_empty(),
        "\n{}\n\nSee \"The Rust interface\" in docs/internals/formats.md. \
         Don't edit the recordings.",
        problems.join("\n\n")
    );
    Ok(())
}

#[test]
fn the_known_breaks_between_741415d9_and_3338ef70_are_found() {
    let found = breaks(&recorded("741415d9"), &recorded("3338ef70"));
    let found: BTreeSet<String> = found.iter().map(ToString::to_string).collect();

    let restored = std::fs::read_to_string(fixture("741415d9", "rust-restored.txt"));
    assert_eq!(
        found,
        &known_breaks("741415d9") | &entries(&restored.expect("a list"))
    );
}

#[test]
fn every_release_with_fixtures_is_compared() {
    let mut released = BTreeSet::new();
    for folder in root()
        .join("tests/upgrade/fixtures")
        .read_dir()
        .expect("a folder")
        .flatten()
    {
        if folder.path().join("interface.txt.gz").exists() {
            released.insert(folder.file_name().to_string_lossy().into_owned());
        }
    }

    assert_eq!(released, entries(&RELEASES.join("\n")));
}
