//! Commands that tests run.

use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

/// What nodes of tests get instead of the system's certificate authorities. That makes them the
/// same on every machine, and reading the real ones is most of the work of an unoptimized start.
pub(crate) const SYSTEM_AUTHORITIES: (&str, &str) = (
    "SSL_CERT_FILE",
    concat!(env!("CARGO_MANIFEST_DIR"), "/ssl/system-authority.crt"),
);

const NEEDS_TOOLS: &str = "A test that uses a tool needs a mark such as \
    `#[ignore = \"needs curl\"]`. It then finds the tool under `./test all` and `./test with`.";

/// The program under test. Cargo puts it beside the folder that has the binaries of tests.
pub fn program() -> &'static str {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let test = std::env::current_exe().expect("the binary of this test");
        let folder = test.parent().expect("its folder");
        folder.with_file_name("troop").display().to_string()
    });
    &PROGRAM
}

/// Sends a signal. After SIGSTOP, it waits until all threads have stopped: on a busy machine, they
/// can otherwise still respond to the next request.
pub fn send_signal(process: &Child, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(process.id()).expect("process IDs are small"));
    kill(pid, signal).expect("the process is running");

    if signal == Signal::SIGSTOP {
        let until = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(pid), until).expect("the process is a child of this one");
    }
}

/// The path in one of the variables that `tests/tools/environment.sh` sets.
pub fn tool_path(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| panic!("{variable} is not set. {NEEDS_TOOLS}"))
}

/// What a command printed, and whether it succeeded.
#[derive(Debug)]
pub struct Output {
    pub success: bool,
    pub stdout: String,
    pub stderr: String,
}

/// Runs `troop` with these settings, and without the environment of the test.
pub fn troop(arguments: &[&str], settings: &[(&str, &str)]) -> Output {
    let mut command = Command::new(program());
    command.args(arguments).env_clear();
    command.envs([SYSTEM_AUTHORITIES]);
    for (name, value) in settings {
        command.env(format!("TROOP_{}", name.to_uppercase()), value);
    }
    output(&mut command)
}

/// Runs a shell script.
pub fn shell(script: &str) -> Output {
    output(Command::new("sh").args(["-c", script]))
}

/// Runs curl, which trusts any certificate.
pub fn curl(arguments: &[&str]) -> Output {
    output(
        Command::new("curl")
            .args(["-sk", "--max-time", "20"])
            .args(arguments),
    )
}

/// Runs a command to its end.
pub fn output(command: &mut Command) -> Output {
    let output = command
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}. {NEEDS_TOOLS}"));
    Output {
        success: output.status.success(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
