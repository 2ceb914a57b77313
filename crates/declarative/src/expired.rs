//! Keeps a sync from creating an API key again that has expired, but is still in the file.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use troop_catalog::Row;
use troop_catalog::expired::key_of;
use troop_model::hex;
use uuid::Uuid;

use crate::diff::TTL_TOLERANCE;

/// An entry of `GET /expired-keys`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExpiredKey {
    pub entity: String,
    pub consumer: Uuid,
    /// See [`digest_of`]. Viewers don't get it.
    pub digest: Option<String>,
    /// The seconds from the key's creation to its expiry.
    pub lifetime: u64,
}

impl ExpiredKey {
    pub fn of(row: &Row) -> Option<Self> {
        let created = row.object().get("created_at").and_then(Value::as_u64)?;
        Some(Self {
            entity: row.schema.name.to_owned(),
            consumer: consumer_of(row)?,
            digest: digest_of(row),
            lifetime: (row.expires()? / 1000).saturating_sub(created),
        })
    }

    /// Whether a file's row is this key. A longer `ttl` renews the key, so that is another one.
    pub fn is_declared_by(&self, row: &Row) -> bool {
        self.entity == row.schema.name
            && consumer_of(row) == Some(self.consumer)
            && row
                .ttl()
                .is_some_and(|ttl| ttl <= self.lifetime + TTL_TOLERANCE)
            && (self.digest.is_none() || self.digest == digest_of(row))
    }
}

/// The SHA-256 hash of a row's key, in hexadecimal.
pub fn digest_of(row: &Row) -> Option<String> {
    Some(hex(&Sha256::digest(key_of(row)?.as_bytes())))
}

fn consumer_of(row: &Row) -> Option<Uuid> {
    let (_, consumer) = row.parents().into_iter().next()?;
    Some(consumer)
}
