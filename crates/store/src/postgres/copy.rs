//! A node's own copy of the configuration, with which it starts if PostgreSQL is not available.

use std::sync::Arc;

use troop_catalog::{StoredChange, row};

use super::NewChanges;
use crate::embedded::position::{Position, SharedHistory};
use crate::{EmbeddedStore, Store, StoreError, StoredRows};

/// Maximum number of changes that are kept while the copy can't be written.
const MAX_UNSAVED: usize = 10_000;

pub struct LocalCopy {
    store: Arc<EmbeddedStore>,
    /// Changes that could not be saved yet.
    unsaved: Vec<StoredChange>,
    /// The version that could not be saved yet.
    pending: Option<Position>,
    /// If `unsaved` starts with all entities: the changes that have led to them.
    history: Option<SharedHistory>,
    /// Whether changes were given up, so that the copy stays at an older version.
    outdated: bool,
}

impl LocalCopy {
    pub fn new(store: Arc<EmbeddedStore>) -> Self {
        Self {
            store,
            unsaved: Vec::new(),
            pending: None,
            history: None,
            outdated: false,
        }
    }

    pub fn position(&self) -> Result<Option<Position>, StoreError> {
        self.store.position()
    }

    /// Whether it lacks changes that are in effect.
    pub fn is_behind(&self) -> bool {
        self.pending.is_some() || self.outdated
    }

    /// How many rows the next write has besides new ones.
    pub fn unsaved_rows(&self) -> usize {
        self.unsaved.iter().map(|change| change.edits.len()).sum()
    }

    pub fn load(&self) -> Result<StoredRows, StoreError> {
        self.store.load()
    }

    /// Saves changes that are in effect. Errors are logged, as PostgreSQL has the changes.
    pub fn save(&mut self, new: &NewChanges) {
        let position = new.position;
        if let Some(mut history) = new.history.clone() {
            if !history.replaces && (self.outdated || !self.unsaved.is_empty()) {
                // the changes before these were never saved
                (history.since, history.replaces) = (row::now(), true);
            }
            self.unsaved.clear();
            (self.history, self.outdated) = (Some(history), false);
        }
        if self.outdated {
            return;
        }
        let had_error = self.pending.replace(position).is_some();
        self.unsaved.extend_from_slice(&new.changes);
        let Err(error) = self.retry() else { return };
        if !had_error {
            tracing::error!(%error, "cannot save this node's copy of the configuration; \
                if it restarts while PostgreSQL is not available, it uses an older one");
        } else if !new.complete && self.unsaved.len() > MAX_UNSAVED {
            tracing::error!("too many unsaved changes; the copy stays outdated until a restart");
            self.unsaved.clear();
            (self.pending, self.outdated) = (None, true);
        }
    }

    /// Saves the changes that are still missing, if there are any.
    pub fn retry(&mut self) -> Result<(), StoreError> {
        if let Some(position) = self.pending {
            // After an upgrade, the next process keeps the copy.
            if !self.store.is_released() {
                self.store
                    .commit_copy(&self.unsaved, self.history.as_ref(), position)?;
            }
            self.unsaved.clear();
            (self.pending, self.history) = (None, None);
        }
        Ok(())
    }
}
