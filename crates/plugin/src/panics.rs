//! Handles panics of plugins: they affect one request, never a worker.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt;
use parking_lot::Mutex;

use crate::{PhaseResult, Reply};

static COUNTS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// Number of panics since the start, by plugin.
pub fn counts() -> BTreeMap<&'static str, u64> {
    COUNTS.lock().clone()
}

/// Runs a method that may return a response. A panic becomes status 500.
pub async fn guard(plugin: &'static str, hook: impl Future<Output = PhaseResult>) -> PhaseResult {
    let caught = AssertUnwindSafe(hook).catch_unwind().await;
    caught.unwrap_or_else(|_| fail(plugin))
}

/// The same for a method that doesn't wait.
pub(crate) fn guard_now(plugin: &'static str, hook: impl FnOnce() -> PhaseResult) -> PhaseResult {
    catch_unwind(AssertUnwindSafe(hook)).unwrap_or_else(|_| fail(plugin))
}

fn fail(plugin: &'static str) -> PhaseResult {
    count(plugin);
    Err(Reply::status(500))
}

/// Runs a method that cannot return a response. After a panic, the request continues without the
/// plugin.
pub fn guard_sync(plugin: &'static str, hook: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(hook)).is_err() {
        count(plugin);
    }
}

fn count(plugin: &'static str) {
    *COUNTS.lock().entry(plugin).or_default() += 1;
    tracing::error!(plugin, "plugin panicked; this is a bug in the plugin");
}

#[cfg(test)]
mod tests {
    use super::{counts, guard, guard_now, guard_sync};

    #[actix_rt::test]
    async fn a_panic_becomes_an_answer_and_is_counted() {
        let flow = guard("broken", async { panic!("on purpose") }).await;
        assert_eq!(flow.expect_err("an answer").status, 500);
        guard_sync("broken", || panic!("on purpose"));
        let flow = guard_now("broken", || panic!("on purpose"));
        assert_eq!(flow.expect_err("a response").status, 500);
        assert_eq!(counts().get("broken"), Some(&3));
        assert!(guard("sound", async { Ok(()) }).await.is_ok());
        assert_eq!(counts().get("sound"), None);
    }
}
