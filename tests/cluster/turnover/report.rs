//! Records what the trial does and which rules were broken, so that a failure can be understood.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The folder with the nodes' logs and the trial's journal.
pub const LOGS: &str = "/run/logs";

const STEP: &str = "STEP: ";

/// Some conditions take half a minute even on an idle machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// Each trial has a process of its own, so this only counts for one of them.
static VIOLATIONS: AtomicUsize = AtomicUsize::new(0);
/// Has the seed, and tells the output of trials apart that run side by side.
pub static TITLE: OnceLock<String> = OnceLock::new();

/// Like [`support::wait_for`], but it waits longer, and leaves more of the processor to the nodes.
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        let waited = started.elapsed();
        assert!(waited < PATIENCE, "timed out waiting until {what}");
        std::thread::sleep(waited.clamp(Duration::from_millis(20), Duration::from_millis(100)));
    }
}

/// Adds a line to the journal, with the time in UTC, which the nodes' logs have too.
pub fn note(event: impl Display) {
    let line = format!("{} {event}\n", time::OffsetDateTime::now_utc().time());
    let mut options = File::options();
    let journal = options.create(true).append(true);
    let mut journal = journal.open(format!("{LOGS}/journal")).expect("a file");
    journal.write_all(line.as_bytes()).expect("written");
}

/// Notes the beginning of a step. A failure prints all of these.
pub fn step(what: impl Display) {
    note(format!("{STEP}{what}"));
}

pub fn print(text: impl Display) {
    let title = TITLE.get().map(|title| format!("{title}: "));
    let line = format!("{}{text}\n", title.unwrap_or_default());
    let _ = std::io::stderr().write_all(line.as_bytes());
}

pub fn print_recent_events() {
    let journal = std::fs::read_to_string(format!("{LOGS}/journal")).unwrap_or_default();
    let lines = Vec::from_iter(journal.lines());
    let (earlier, recent) = lines.split_at(lines.len().saturating_sub(30));
    let steps = earlier.iter().filter(|line| line.contains(STEP));
    let shown: Vec<&str> = steps.chain(recent).copied().collect();
    print(format!(
        "the steps, and the last events:\n{}",
        shown.join("\n")
    ));
}

/// Reports a broken rule. The trial goes on, so that one run shows all that is wrong.
pub fn violation(what: impl Display) {
    let text = format!("VIOLATION: {what}");
    note(&text);
    match VIOLATIONS.fetch_add(1, Ordering::Relaxed) {
        0 => print_recent_events(),
        _ => print(text),
    }
}

pub fn violations() -> usize {
    VIOLATIONS.load(Ordering::Relaxed)
}

/// Copies the logs to a folder that outlasts the trial's namespaces.
pub fn keep_logs() -> std::io::Result<()> {
    let folder = tempfile::TempDir::with_prefix("troop-turnover-")?.keep();
    for file in std::fs::read_dir(LOGS)?.flatten() {
        std::fs::copy(file.path(), folder.join(file.file_name()))?;
    }

    print(format!(
        "The journal and all logs are in {}",
        folder.display()
    ));
    Ok(())
}
