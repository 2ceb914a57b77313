//! Tools for tests of a running gateway: [`Node`] starts it, [`Upstream`] is the service behind it,
//! and [`Client`] sends requests to both. CONTRIBUTING.md has an example.

#![allow(
    clippy::disallowed_methods,
    reason = "servers that tests start run on threads of their own"
)]

pub mod acme;
pub mod certificates;
mod client;
mod command;
mod folder;
pub mod http2;
pub mod mcp;
mod message;
mod namespaces;
mod node;
pub mod oauth2;
mod ports;
mod postgres;
mod recordings;
pub mod redis;
mod tls_server;
mod upstream;
mod workers;
mod yaml;

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

pub use client::{Client, Connection, JSON};
pub use command::{Output, curl, output, program, send_signal, shell, tool_path, troop};
pub use folder::Folder;
pub use message::{Request, Response};
pub use namespaces::{in_namespaces, run_each_in_namespaces, run_in_namespaces};
pub use node::{HTTP2, Node, Process};
pub use ports::free_ports;
pub use postgres::PostgresServer;
pub use recordings::with_verification;
pub use tls_server::TlsTestServer;
pub use upstream::Upstream;
pub use workers::{WORKERS_VARIABLE, run_on_actix_web};
pub use yaml::yaml_documents;

/// The folder of the repository.
pub fn root() -> &'static Path {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.ancestors().nth(2).expect("this is tests/support")
}

/// How long tests wait for something on a busy machine. Less than the gateway's usual timeouts of
/// a minute, so that those can't make a test pass.
pub const PATIENCE: Duration = Duration::from_secs(50);

/// Waits until a condition holds. Panics if it doesn't within [`PATIENCE`].
#[track_caller]
pub fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < PATIENCE,
            "timed out waiting until {what}"
        );
        // long waits ask less often, and leave the processor to other tests
        let pause = started.elapsed() / 20;
        std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(60)));
    }
}

/// The current time in Unix seconds, as the Admin API accepts it. Whatever comes next is later.
pub fn moment() -> String {
    let now = unix_millis();
    wait_for("the time passes", || unix_millis() > now);
    format!("{}.{:03}", now / 1000, now % 1000)
}

/// Waits for the next minute if less than 10 seconds of this one are left. Call it right before
/// requests that must count in the same window of a limit, which starts again with each minute.
pub fn avoid_end_of_minute() {
    wait_for("the next minute starts", || unix_millis() % 60_000 < 50_000);
}

/// Waits for the next second, so that entities get another `created_at` and `updated_at`.
pub fn wait_for_next_second() {
    let second = unix_millis() / 1_000;
    wait_for("the next second starts", || unix_millis() / 1_000 > second);
}

fn unix_millis() -> u128 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.expect("a time after 1970").as_millis()
}
