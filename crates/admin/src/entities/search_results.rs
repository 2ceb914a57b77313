//! Keeps the results of the last searches, so that reading all pages doesn't search for each one.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use troop_catalog::{Catalog, row};
use uuid::Uuid;

/// Maximum number of results. Each takes 16 bytes for a row.
const CAPACITY: usize = 8;

/// The newest result is the last.
static RESULTS: Mutex<Vec<SearchResult>> = Mutex::new(Vec::new());

struct SearchResult {
    /// The version that was searched. A user who can't read all entities has one without them.
    catalog: Weak<Catalog>,
    request: String,
    ids: Arc<[Uuid]>,
}

/// The IDs that `search` finds in a catalog. `request` must have all else that they depend on.
pub fn cached(
    catalog: &Arc<Catalog>,
    request: String,
    search: impl FnOnce() -> Arc<[Uuid]>,
) -> Arc<[Uuid]> {
    // An expired row leaves the results before it is deleted from the catalog.
    if catalog.next_expiry().is_some_and(|at| at <= row::now()) {
        return search();
    }

    let catalog = Arc::downgrade(catalog);
    let is_same =
        |known: &&SearchResult| known.catalog.ptr_eq(&catalog) && known.request == request;
    if let Some(known) = RESULTS.lock().iter().find(is_same) {
        return Arc::clone(&known.ids);
    }

    let ids = search();
    let mut results = RESULTS.lock();
    results.retain(|known| known.catalog.strong_count() > 0);
    if results.len() == CAPACITY {
        results.remove(0);
    }
    results.push(SearchResult {
        catalog,
        request,
        ids: Arc::clone(&ids),
    });
    ids
}
