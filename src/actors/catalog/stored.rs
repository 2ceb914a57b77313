//! Reads and changes a store that no running node uses.

use crate::actors::authority::ChangeOrigin;
use crate::catalog::{Catalog, Change, Schemas, StoredChange, WriteError};
use crate::store::{Store, StoreError};

/// Loads the configuration from a store.
pub fn load(store: &dyn Store) -> Result<Catalog, StoreError> {
    Ok(Catalog::of(store.load()?.rows))
}

/// Makes a change in a store that no running node uses: when a node starts, and for `config
/// db_import`. `present` is what the store contains. Returns the new catalog, or why the change was
/// rejected.
pub fn change_stored(
    store: &dyn Store,
    present: &Catalog,
    schemas: &Schemas,
    change: Change,
    origin: &ChangeOrigin,
) -> Result<Result<Catalog, WriteError>, StoreError> {
    let plan = match present.plan(change, &schemas.context()) {
        Ok(plan) => plan,
        Err(error) => return Ok(Err(error)),
    };
    if !plan.edits.is_empty() {
        store.commit(&[StoredChange {
            origin: origin.text(),
            edits: plan.edits.clone(),
        }])?;
    }
    origin.log(&plan.edits);
    Ok(Ok(plan.next))
}
