//! The last API keys that have expired, so that a request with one of them can be explained. They
//! are only kept in memory.

use std::sync::Arc;

use imbl::{HashMap, OrdMap};
use schema::EntitySchema;
use uuid::Uuid;

use crate::Row;

/// Maximum number of keys of each entity.
const MAX_KEYS: usize = 10_000;
/// The field with the key.
const KEY: &str = "key";

/// Whether the rows of an entity are API keys that can expire. Tokens and sessions aren't.
pub fn has_expiring_keys(entity: &EntitySchema) -> bool {
    entity.ttl && !entity.issued && entity.record.get(KEY).is_some()
}

/// The key of such a row, as it is stored.
pub fn key_of(row: &Row) -> Option<String> {
    Some(row.object().get(KEY)?.as_str()?.to_owned())
}

/// Rows that were deleted after they had expired. A clone is cheap.
#[derive(Clone, Default)]
pub(crate) struct ExpiredKeys {
    by_key: HashMap<String, Arc<Row>>,
    /// The keys by the expiry and the ID of their rows.
    by_expiry: OrdMap<(u64, Uuid), String>,
}

impl ExpiredKeys {
    pub fn get(&self, key: &str) -> Option<&Arc<Row>> {
        self.by_key.get(key)
    }

    /// Notes the deletion of a row.
    pub fn note_deleted(&mut self, row: &Arc<Row>) {
        let is_relevant = row.expired() || !self.by_key.is_empty();
        if !is_relevant || !has_expiring_keys(row.schema) {
            return;
        }
        let Some(key) = key_of(row) else { return };

        // A key that was created again and then revoked is unknown, whatever it was before.
        if let Some(earlier) = self.by_key.remove(&key) {
            let expiry = earlier.expires().unwrap_or_default();
            self.by_expiry.remove(&(expiry, earlier.id));
        }
        let Some(expiry) = row.expires().filter(|_| row.expired()) else {
            return;
        };
        self.by_key.insert(key.clone(), Arc::clone(row));
        self.by_expiry.insert((expiry, row.id), key);

        if self.by_expiry.len() > MAX_KEYS
            && let Some((first, key)) = self.by_expiry.get_min().cloned()
        {
            self.by_expiry.remove(&first);
            self.by_key.remove(&key);
        }
    }
}
