//! Holds the records of a replica. Each has a slot, by which the indexes refer to it.

use std::ops::Index;

use crate::id::RecordKey;
use crate::record::{BUCKETS, PackedRecord, Record, hash_of};

/// The place of a record in the table. Reused after the record is removed.
pub type Slot = u32;

#[derive(Clone, Copy, Debug)]
struct BucketEntry {
    /// The upper half of the key's hash. A search only reads the records that match it, because
    /// reading one misses the processor's cache twice.
    fingerprint: u32,
    slot: Slot,
}

/// The bucket and the fingerprint of a key.
fn locate(key: &RecordKey) -> (usize, u32) {
    let hash = hash_of(key);
    (hash as usize % BUCKETS, (hash >> 32) as u32)
}

#[derive(Debug)]
pub(super) struct RecordTable {
    slots: Vec<Option<PackedRecord>>,
    free: Vec<Slot>,
    /// The records of each bucket, sorted by key.
    buckets: Vec<Vec<BucketEntry>>,
}

impl Default for RecordTable {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            buckets: vec![Vec::new(); BUCKETS],
        }
    }
}

impl Index<Slot> for RecordTable {
    type Output = PackedRecord;

    fn index(&self, slot: Slot) -> &PackedRecord {
        let record = self.slots[slot as usize].as_ref();
        record.expect("a record leaves all indexes before it is removed")
    }
}

impl RecordTable {
    /// The bucket of a key that is in the table, and its position there.
    fn search(&self, key: &RecordKey) -> Option<(usize, usize)> {
        let (bucket, fingerprint) = locate(key);
        let position = self.buckets[bucket].iter().position(|entry| {
            entry.fingerprint == fingerprint && self[entry.slot].cmp_key(key).is_eq()
        });
        Some((bucket, position?))
    }

    pub fn find(&self, key: &RecordKey) -> Option<Slot> {
        let (bucket, position) = self.search(key)?;
        Some(self.buckets[bucket][position].slot)
    }

    /// Adds a record whose key isn't in the table.
    pub fn insert(&mut self, record: &Record) -> Slot {
        let (bucket, fingerprint) = locate(&record.key);
        let entries = &self.buckets[bucket];
        let is_before = |entry: &BucketEntry| self[entry.slot].cmp_key(&record.key).is_lt();

        // The records of a snapshot or a store arrive sorted, so they need no search.
        let position = if entries.last().is_none_or(is_before) {
            entries.len()
        } else {
            entries.partition_point(is_before)
        };

        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            Slot::try_from(self.slots.len() - 1).expect("memory runs out before slots do")
        });
        self.slots[slot as usize] = Some(PackedRecord::of(record));
        self.buckets[bucket].insert(position, BucketEntry { fingerprint, slot });
        slot
    }

    pub fn remove(&mut self, key: &RecordKey) {
        if let Some((bucket, position)) = self.search(key) {
            let slot = self.buckets[bucket].remove(position).slot;
            self.slots[slot as usize] = None;
            self.free.push(slot);
        }
    }

    /// Sorted by bucket and key.
    pub fn iter(&self) -> impl Iterator<Item = &PackedRecord> {
        self.buckets.iter().flatten().map(|entry| &self[entry.slot])
    }

    /// Sorted by key; empty for an invalid number.
    pub fn in_bucket(&self, bucket: usize) -> impl Iterator<Item = &PackedRecord> {
        let entries = self.buckets.get(bucket).into_iter().flatten();
        entries.map(|entry| &self[entry.slot])
    }
}
