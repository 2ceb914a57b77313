//! Namespaces in which any user is root, for tests that need networks or file systems of their own.

use std::ffi::OsStr;
use std::fmt::Debug;
use std::process::Command;

use super::{Folder, shell};

/// Names the file that the copy of a test creates when it has passed.
const PASSED: &str = "TROOP_TEST_PASSED";
/// Has the number of the case that the copy runs.
const CASE: &str = "TROOP_TEST_CASE";

/// A command that runs as root of new namespaces, with its own network, mounts and processes. All
/// that it has started ends with it.
pub fn in_namespaces(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--ipc"]);
    command.args(["--pid", "--mount-proc", "--kill-child"]);
    command.arg(program);
    command
}

/// Runs the body of the current test as root of new namespaces, with only a loopback interface.
///
/// A process that has threads can't enter a user namespace, so this starts the same test again in
/// another process. It must therefore be all that the test does.
pub fn run_in_namespaces(body: impl FnOnce()) {
    run_each_in_namespaces(&["the test"], |_| body());
}

/// The same for several cases, which run side by side, each in namespaces of its own.
pub fn run_each_in_namespaces<T: Debug>(cases: &[T], body: impl FnOnce(&T)) {
    if let Some(passed) = std::env::var_os(PASSED) {
        // `ip netns` keeps its files in /run.
        let prepared = shell("ip link set lo up && mount -t tmpfs none /run");
        assert!(prepared.success, "{}", prepared.stderr);

        let number = std::env::var(CASE).expect("it is set with the other variable");
        body(&cases[number.parse::<usize>().expect("a number")]);
        return std::fs::write(passed, "").expect("a writable folder");
    }

    let thread = std::thread::current();
    let test = thread.name().expect("a test's thread has its name");
    let folder = Folder::create();

    let mut copies = Vec::new();
    for (number, case) in cases.iter().enumerate() {
        let passed = folder.path(&format!("passed-{number}"));
        let mut command = in_namespaces(std::env::current_exe().expect("the binary of this test"));
        command.args(["--exact", test, "--include-ignored", "--nocapture"]);
        command.env(PASSED, &passed).env(CASE, number.to_string());
        copies.push((case, passed, command.spawn().expect("unshare starts")));
    }

    // The file shows that the name has matched a test. Running no test would also succeed.
    let mut failed = Vec::new();
    for (case, passed, mut copy) in copies {
        if !copy.wait().expect("a child").success() || !std::path::Path::new(&passed).exists() {
            failed.push(case);
        }
    }
    assert!(failed.is_empty(), "failed or did not run: {failed:?}");
}
