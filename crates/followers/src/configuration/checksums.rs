//! The checksums with which two nodes find the rows in which they differ.
//!
//! A row's ID decides its bucket, and a bucket's checksum is the sum of its rows' hashes. So the
//! checksums don't depend on the order of changes, and a change updates them cheaply.

use std::sync::Arc;

use troop_catalog::{Catalog, Row};
use troop_plugin::entities::ENTITIES;
use uuid::Uuid;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::wire::WireError;

/// The number of buckets. It is part of the protocol.
pub const BUCKETS: usize = 1_024;

pub fn bucket_of(id: Uuid) -> usize {
    (xxh3_64(id.as_bytes()) % BUCKETS as u64) as usize
}

/// The rows of all entities, including those that have expired but weren't deleted yet.
pub fn all_rows(catalog: &Catalog) -> impl Iterator<Item = &Arc<Row>> {
    ENTITIES.iter().flat_map(move |entity| {
        let ids = catalog.ids(entity.name);
        ids.filter_map(move |id| catalog.get_including_expired(entity.name, &id))
    })
}

/// What a row adds to the checksums.
#[derive(Clone, Copy, Debug)]
pub struct RowHash {
    bucket: usize,
    hash: u128,
}

impl RowHash {
    pub fn of(row: &Row) -> Self {
        let key = xxh3_64(row.id.as_bytes());
        let seed = key ^ xxh3_64(row.schema.name.as_bytes()) ^ row.expires().unwrap_or(0);
        Self {
            bucket: bucket_of(row.id),
            hash: xxh3_128_with_seed(row.text().as_bytes(), seed),
        }
    }
}

/// The checksums of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checksums {
    buckets: Vec<u64>,
    digest: u128,
}

impl Default for Checksums {
    fn default() -> Self {
        Self {
            buckets: vec![0; BUCKETS],
            digest: 0,
        }
    }
}

impl Checksums {
    pub fn of(catalog: &Catalog) -> Self {
        let mut checksums = Self::default();
        for row in all_rows(catalog) {
            checksums.add(RowHash::of(row));
        }
        checksums
    }

    pub fn add(&mut self, row: RowHash) {
        let bucket = &mut self.buckets[row.bucket];
        *bucket = bucket.wrapping_add(row.hash as u64);
        self.digest = self.digest.wrapping_add(row.hash);
    }

    pub fn remove(&mut self, row: RowHash) {
        let hash = row.hash.wrapping_neg();
        self.add(RowHash { hash, ..row });
    }

    /// The sum over all rows. It identifies a configuration, but isn't cryptographic.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    /// The checksums of the buckets, with eight bytes each in little-endian order.
    pub fn encode(&self) -> Vec<u8> {
        let buckets = self.buckets.iter();
        buckets.flat_map(|bucket| bucket.to_le_bytes()).collect()
    }

    /// The buckets that differ from the [encoded](Self::encode) checksums of another node.
    pub fn differing_from(&self, encoded: &[u8]) -> Result<Vec<usize>, WireError> {
        let (others, rest) = encoded.as_chunks::<8>();
        if others.len() != BUCKETS || !rest.is_empty() {
            return Err(WireError::Malformed);
        }

        let differs = |bucket: &usize| self.buckets[*bucket].to_le_bytes() != others[*bucket];
        Ok((0..BUCKETS).filter(differs).collect())
    }
}
