//! Runs existing tests with `proxy_workers = actix-web`.

use std::process::Command;

use super::output;

/// The one variable of a test's environment that its gateways get. It switches all tests to other
/// workers, apart from those that choose `proxy_workers` themselves.
pub const WORKERS_VARIABLE: &str = "TROOP_PROXY_WORKERS";

/// Whether [`WORKERS_VARIABLE`] has switched the tests to actix-web.
pub fn uses_actix_web() -> bool {
    std::env::var(WORKERS_VARIABLE).is_ok_and(|workers| workers == "actix-web")
}

/// Runs the tests of this suite that match `filters` on workers of actix-web, apart from those
/// that match `skipped`.
pub fn run_on_actix_web(filters: &[&str], skipped: &[&str]) {
    let mut command = Command::new(std::env::current_exe().expect("the binary of this test"));
    command.env(WORKERS_VARIABLE, "actix-web");
    command.args([
        "--include-ignored",
        "--test-threads=3",
        "--skip=actix_web",
        "--skip=long::",
    ]);
    command.args(skipped.iter().map(|name| format!("--skip={name}")));

    let done = output(command.args(filters));
    assert!(done.success, "{}{}", done.stdout, done.stderr);
    for filter in filters {
        let mut lines = done.stdout.lines();
        let has_run = lines.any(|line| line.starts_with("test ") && line.contains(filter));
        assert!(has_run, "no test matches {filter}");
    }
}
