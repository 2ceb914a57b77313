//! Runs existing tests with `proxy_workers = actix-web`.

use std::process::Command;

use super::output;

/// The one variable of a test's environment that its gateways get. It switches all tests to other
/// workers, apart from those that choose `proxy_workers` themselves.
pub const WORKERS_VARIABLE: &str = "TROOP_PROXY_WORKERS";

/// The tests that can't pass on actix-web, each with its reason from `docs/how-to/actix-web.md`.
const DIFFERENCES: &[(&str, &str)] = &[(
    "tls::responses_have_the_gateways_own_version_of_http",
    "the status line has the request's version of HTTP",
)];

/// Runs the tests of this suite that match `filters` on workers of actix-web, apart from long
/// trials and [`DIFFERENCES`]. Without filters, it runs all of them.
pub fn run_on_actix_web(filters: &[&str]) {
    let mut command = Command::new(std::env::current_exe().expect("the binary of this test"));
    command.env(WORKERS_VARIABLE, "actix-web");
    command.args([
        "--include-ignored",
        "--test-threads=3",
        "--skip=actix_web",
        "--skip=long::",
    ]);
    command.args(DIFFERENCES.iter().map(|(name, _)| format!("--skip={name}")));

    let done = output(command.args(filters));
    assert!(done.success, "{}{}", done.stdout, done.stderr);
    for filter in filters {
        let mut lines = done.stdout.lines();
        let has_run = lines.any(|line| line.starts_with("test ") && line.contains(filter));
        assert!(has_run, "no test matches {filter}");
    }
}
