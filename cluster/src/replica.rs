//! The records of a node, with their digest and the information which of them are in effect. Does
//! no I/O.

mod conflicts;
mod index;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use conflicts::{Conflict, ConflictError, ConflictReason, Conflicts};
use index::RecordIndex;

use crate::effective::{Effective, UniqueValue};
use crate::id::RecordKey;
use crate::record::{BUCKETS, Claim, Record, RecordVersion, bucket_of};

/// Summarizes a node's records: the sum of their hashes, their number, and the horizon of purged
/// tombstones. Nodes with equal digests have equal records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Digest {
    pub root: u128,
    pub count: u64,
    /// Tombstones up to this time were purged, in milliseconds.
    pub horizon: u64,
}

#[derive(Debug, Default)]
struct RecordBucket {
    sum: u128,
    records: BTreeMap<RecordKey, Record>,
}

/// The result of applying a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// It is now the current version.
    Applied,
    /// There is already the same or a greater version.
    Known,
    /// It belongs to an old life that started before the horizon. The record may have been deleted
    /// in the meantime.
    TooOld,
}

/// A change to put into effect: a record was changed, or is now in effect or not, or has gained or
/// lost a unique value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordChange {
    pub key: RecordKey,
    /// The record, if it is in effect; `None` if it does not exist, was deleted, lacks a parent, or
    /// has lost an exclusive value.
    pub effective: Option<Record>,
    /// The unique values that belong to other records.
    pub lost: Vec<UniqueValue>,
    /// The record has crashed the node, and no previous version can replace it. What it protects
    /// must not be accessible.
    pub closed: bool,
}

/// The records of a node.
#[derive(Debug)]
pub struct Replica {
    buckets: Vec<RecordBucket>,
    digest: Digest,
    /// Number of records that are not deleted.
    alive: u64,
    index: RecordIndex,
    conflicts: Conflicts,
    /// Keys that have changed since the last call of `take_changes`.
    changed: BTreeSet<RecordKey>,
}

impl Default for Replica {
    fn default() -> Self {
        Self {
            buckets: std::iter::repeat_with(RecordBucket::default)
                .take(BUCKETS)
                .collect(),
            digest: Digest::default(),
            alive: 0,
            index: RecordIndex::default(),
            conflicts: Conflicts::default(),
            changed: BTreeSet::new(),
        }
    }
}

impl Replica {
    /// Creates a replica from stored records and the stored horizon.
    pub fn load(records: impl IntoIterator<Item = Record>, horizon: u64) -> Self {
        let mut replica = Self::default();
        for record in records {
            replica.apply(record);
        }
        replica.raise_horizon(horizon);
        replica.conflicts = Conflicts::default();
        replica.changed.clear();
        replica
    }

    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Number of records that are not deleted, whether or not they are in effect.
    pub fn alive(&self) -> u64 {
        self.alive
    }

    pub fn conflicts(&self) -> &Conflicts {
        &self.conflicts
    }

    /// Restores the stored conflict log.
    pub fn restore_conflicts(&mut self, conflicts: Conflicts) {
        self.conflicts = conflicts;
    }

    /// Whether a conflict is resolved: the record was deleted, or edited with knowledge of the lost
    /// version, or a record dropped as too old was created again.
    pub fn is_resolved(&self, conflict: &Conflict) -> bool {
        let here = self.get(&conflict.record.key);
        match conflict.reason {
            ConflictReason::Concurrent => {
                here.is_none_or(|here| !here.is_alive() || here.base >= conflict.record.version)
            }
            ConflictReason::TooOld => here.is_some_and(Record::is_alive),
        }
    }

    pub fn get(&self, key: &RecordKey) -> Option<&Record> {
        self.bucket(key).records.get(key)
    }

    pub fn version(&self, key: &RecordKey) -> RecordVersion {
        self.get(key)
            .map_or(RecordVersion::NONE, |record| record.version)
    }

    pub fn records(&self) -> impl Iterator<Item = &Record> + Clone {
        self.buckets
            .iter()
            .flat_map(|bucket| bucket.records.values())
    }

    /// The sums of all buckets.
    pub fn sums(&self) -> Vec<u128> {
        self.buckets.iter().map(|bucket| bucket.sum).collect()
    }

    /// The sum of a bucket; 0 for an invalid number.
    pub fn sum_of(&self, bucket: usize) -> u128 {
        self.buckets.get(bucket).map_or(0, |bucket| bucket.sum)
    }

    /// The records of a bucket, sorted by key; empty for an invalid number.
    pub fn in_bucket(&self, bucket: usize) -> impl Iterator<Item = &Record> {
        self.buckets
            .get(bucket)
            .into_iter()
            .flat_map(|bucket| bucket.records.values())
    }

    /// Whether the record with this key is in effect.
    pub fn is_effective(&self, key: &RecordKey) -> bool {
        self.index.is_effective(key)
    }

    /// The records that reference this one, whether or not they are in effect.
    pub fn children(&self, key: &RecordKey) -> Vec<RecordKey> {
        self.index.children_of(key)
    }

    /// The record that owns a value.
    pub fn owner(&self, value: &UniqueValue) -> Option<&RecordKey> {
        self.index.owner(value)
    }

    /// Everything that is in effect, in the format of the specification.
    pub fn effective(&self) -> Effective {
        self.index.effective()
    }

    /// The result that `apply` would return.
    pub fn outcome_of(&self, record: &Record) -> ApplyOutcome {
        match self.get(&record.key) {
            Some(here) if record.beats(here) => ApplyOutcome::Applied,
            Some(_) => ApplyOutcome::Known,
            None if record.is_purged_by(self.digest.horizon) => ApplyOutcome::Known,
            None if record.is_alive()
                && self.digest.horizon > 0
                && record.born.millis() <= self.digest.horizon =>
            {
                ApplyOutcome::TooOld
            }
            None => ApplyOutcome::Applied,
        }
    }

    /// Applies a record if it is newer than the current one.
    pub fn apply(&mut self, record: Record) -> ApplyOutcome {
        let outcome = self.outcome_of(&record);
        let bucket = bucket_of(&record.key);
        match outcome {
            ApplyOutcome::TooOld => self.conflicts.add(record, ConflictReason::TooOld),
            ApplyOutcome::Known => {
                if let Some(here) = self.buckets[bucket].records.get(&record.key)
                    && record.conflicts_with(here)
                {
                    self.conflicts.add(record, ConflictReason::Concurrent);
                }
            }
            ApplyOutcome::Applied => self.replace(bucket, record),
        }
        outcome
    }

    fn replace(&mut self, bucket: usize, record: Record) {
        self.index.remove(&record.key, &mut self.changed);
        self.changed.insert(record.key.clone());
        self.add_to_digest(bucket, &record);
        self.index.insert(&record, &mut self.changed);
        let key = record.key.clone();
        if let Some(old) = self.buckets[bucket].records.insert(key, record) {
            self.subtract_from_digest(bucket, &old);
            let new = self.buckets[bucket].records.get(&old.key);
            if new.is_some_and(|new| new.conflicts_with(&old)) {
                self.conflicts.add(old, ConflictReason::Concurrent);
            }
        }
    }

    /// Removes a record completely: a purged tombstone, or a record that was not in a complete
    /// snapshot.
    fn remove(&mut self, key: &RecordKey) -> Option<Record> {
        let bucket = bucket_of(key);
        let old = self.buckets[bucket].records.remove(key)?;
        self.subtract_from_digest(bucket, &old);
        if old.is_alive() {
            self.changed.insert(key.clone());
        }
        self.index.remove(key, &mut self.changed);
        Some(old)
    }

    fn add_to_digest(&mut self, bucket: usize, record: &Record) {
        let sum = &mut self.buckets[bucket].sum;
        *sum = sum.wrapping_add(record.hash());
        self.digest.root = self.digest.root.wrapping_add(record.hash());
        self.digest.count += 1;
        self.alive += u64::from(record.is_alive());
    }

    fn subtract_from_digest(&mut self, bucket: usize, record: &Record) {
        let sum = &mut self.buckets[bucket].sum;
        *sum = sum.wrapping_sub(record.hash());
        self.digest.root = self.digest.root.wrapping_sub(record.hash());
        self.digest.count -= 1;
        self.alive -= u64::from(record.is_alive());
    }

    /// The tombstones that this horizon would purge.
    pub fn purged_by(&self, horizon: u64) -> Vec<RecordKey> {
        self.records()
            .filter(|record| record.is_purged_by(horizon))
            .map(|record| record.key.clone())
            .collect()
    }

    /// Purges tombstones up to this time and returns their keys. The horizon is never lowered.
    pub fn raise_horizon(&mut self, millis: u64) -> Vec<RecordKey> {
        if millis <= self.digest.horizon {
            return Vec::new();
        }
        self.digest.horizon = millis;
        let purged = self.purged_by(millis);
        for key in &purged {
            self.remove(key);
        }
        purged
    }

    /// Drops records that are not in a complete snapshot and whose life started before the horizon.
    /// They may have been deleted while this node was offline, so they are added to the conflict
    /// log.
    pub fn drop_missing(&mut self, seen: &BTreeSet<RecordKey>, horizon: u64) -> Vec<RecordKey> {
        let unseen: Vec<RecordKey> = self.missing_from(seen, horizon);
        for key in &unseen {
            if let Some(record) = self.remove(key)
                && record.is_alive()
            {
                self.conflicts.add(record, ConflictReason::TooOld);
            }
        }
        unseen
    }

    /// The records that `drop_missing` would drop.
    pub fn missing_from(&self, seen: &BTreeSet<RecordKey>, horizon: u64) -> Vec<RecordKey> {
        let old = self.records().filter(|record| {
            record.born.millis() <= horizon && !record.version.is_deleted_default()
        });
        old.filter(|record| !seen.contains(&record.key))
            .map(|record| record.key.clone())
            .collect()
    }

    /// The changes since the last call.
    pub fn take_changes(&mut self) -> Vec<RecordChange> {
        std::mem::take(&mut self.changed)
            .into_iter()
            .map(|key| self.change(key))
            .collect()
    }

    /// Includes the key in the next changes.
    pub fn mark_changed(&mut self, key: RecordKey) {
        self.changed.insert(key);
    }

    /// The current state of a key.
    pub fn change(&self, key: RecordKey) -> RecordChange {
        let record = self.get(&key);
        let effective = record.filter(|_| self.index.is_effective(&key)).cloned();
        let claims = record
            .filter(|_| self.index.is_rooted(&key))
            .map_or(&[][..], |record| &record.claims);
        let lost = claims
            .iter()
            .map(Claim::unique_value)
            .filter(|value| self.index.owner(value).is_some_and(|owner| *owner != key))
            .collect();
        RecordChange {
            key,
            effective,
            lost,
            closed: false,
        }
    }

    /// Records that exist but are not in effect, with the values that they have lost.
    pub fn ineffective(&self) -> impl Iterator<Item = RecordChange> {
        let records = self
            .records()
            .filter(|record| record.is_alive() && !self.index.is_effective(&record.key));
        records.map(|record| self.change(record.key.clone()))
    }

    /// Records that are in effect without some of their values.
    pub fn without_some_values(&self) -> impl Iterator<Item = RecordChange> {
        let records = self
            .records()
            .filter(|record| !record.claims.is_empty() && self.index.is_effective(&record.key));
        records
            .map(|record| self.change(record.key.clone()))
            .filter(|change| !change.lost.is_empty())
    }

    /// Recomputes and corrects all sums. Returns whether they were correct. An error is caused by a
    /// bug or faulty memory.
    pub fn scrub(&mut self) -> bool {
        let mut root = 0_u128;
        let mut count = 0_u64;
        let mut right = true;
        for bucket in &mut self.buckets {
            let sum = bucket
                .records
                .values()
                .fold(0_u128, |sum, record| sum.wrapping_add(record.hash()));
            right &= sum == bucket.sum;
            bucket.sum = sum;
            root = root.wrapping_add(sum);
            count += bucket.records.len() as u64;
        }
        right &= root == self.digest.root && count == self.digest.count;
        self.digest.root = root;
        self.digest.count = count;
        right
    }

    fn bucket(&self, key: &RecordKey) -> &RecordBucket {
        &self.buckets[bucket_of(key)]
    }
}
