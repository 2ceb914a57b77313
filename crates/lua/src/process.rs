//! What all Lua states know about their process. Plugins need it before there is a node.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use serde_json::Value;

static SETTINGS: OnceLock<Value> = OnceLock::new();
static CONFIGURED_WORKERS: OnceLock<usize> = OnceLock::new();
static STARTED_WORKERS: AtomicUsize = AtomicUsize::new(0);
/// Only a start or a reload writes this.
static VARIABLES: RwLock<BTreeMap<String, String>> = RwLock::new(BTreeMap::new());

thread_local! {
    static WORKER_ID: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Sets the settings, as `GET /` shows them, and the number of workers. Like the files of plugins,
/// they stay as they were first read.
pub fn configure(settings: schema::Object, workers: usize) {
    SETTINGS.get_or_init(|| Value::Object(settings));
    CONFIGURED_WORKERS.get_or_init(|| workers);
}

pub fn settings() -> &'static Value {
    SETTINGS.get().unwrap_or_default()
}

/// Sets the variables that nginx's `set` gives a constant, by their names in lower case.
pub fn set_variables(variables: &BTreeMap<String, String>) {
    VARIABLES.write().clone_from(variables);
}

/// The value with which such a variable starts in each request.
pub fn variable(name: &str) -> Option<String> {
    VARIABLES.read().get(name).cloned()
}

/// Gives this thread the next ID, unless it has one.
pub fn register_worker() {
    if WORKER_ID.get().is_none() {
        WORKER_ID.set(Some(STARTED_WORKERS.fetch_add(1, Ordering::Relaxed)));
    }
}

/// Starts at 0.
pub fn worker_id() -> usize {
    WORKER_ID.get().unwrap_or(0)
}

pub fn worker_count() -> usize {
    let configured = CONFIGURED_WORKERS.get().copied().unwrap_or(1);
    // a reload can add workers
    configured.max(STARTED_WORKERS.load(Ordering::Relaxed))
}
