//! A persistent hash index of rows. Rows contain their keys, so each takes only 16 bytes here.
//!
//! A small index is one array, sorted by hash. Unlike a `FlatMap`, it has no empty slots, which
//! halves its memory. Hashes are spread evenly, so a lookup can guess where its entry is. A larger
//! index consists of 16 smaller ones.

use std::hash::Hash;
use std::sync::{Arc, LazyLock};

use ahash::RandomState;
use uuid::Uuid;

use super::Row;
use super::fields::ValuePosition;

/// An array with more entries is divided into parts. A change copies one array.
const MAX_ENTRIES: usize = 48;
/// How many bits of a hash select a part, starting with the highest.
const PART_BITS: u32 = 4;

/// Seeded at random, so that clients cannot cause collisions.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// What rows are looked up by.
pub(super) trait IndexKey: Hash {
    /// Whether this is the key of a row that was inserted with this position.
    fn is_of(&self, row: &Row, position: ValuePosition) -> bool;
}

impl IndexKey for Uuid {
    fn is_of(&self, row: &Row, _: ValuePosition) -> bool {
        row.id == *self
    }
}

impl IndexKey for str {
    fn is_of(&self, row: &Row, position: ValuePosition) -> bool {
        position.has_value(row, self)
    }
}

/// See the [module](self). A clone is cheap and does not change.
#[derive(Clone)]
pub(super) enum RowIndex {
    Entries(Arc<[IndexEntry]>),
    /// At least one isn't empty.
    Parts(Arc<[RowIndex; 1 << PART_BITS]>),
}

#[derive(Clone, Default)]
pub(super) struct IndexEntry {
    /// Without the bits that lead to its array; see [`split_hash`].
    hash: u32,
    position: ValuePosition,
    /// Only `None` after [`take_entries`].
    row: Option<Arc<Row>>,
}

impl Default for RowIndex {
    fn default() -> Self {
        Self::Entries(Arc::default())
    }
}

impl RowIndex {
    /// The number of rows. Visits all arrays.
    pub fn count(&self) -> usize {
        match self {
            Self::Entries(entries) => entries.len(),
            Self::Parts(parts) => parts.iter().map(Self::count).sum(),
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self, Self::Entries(entries) if entries.is_empty())
    }

    pub fn get<K: IndexKey + ?Sized>(&self, key: &K) -> Option<&Arc<Row>> {
        if self.is_empty() {
            return None;
        }
        self.find(hash_of(key), key).map(|(_, row)| row)
    }

    /// Inserts a row, or replaces the one with the same key.
    pub fn insert<K>(&mut self, key: &K, row: Arc<Row>, position: ValuePosition)
    where
        K: IndexKey + ?Sized,
    {
        self.remove(key);
        self.add(IndexEntry {
            hash: hash_of(key),
            position,
            row: Some(row),
        });
    }

    pub fn remove<K: IndexKey + ?Sized>(&mut self, key: &K) -> Option<Arc<Row>> {
        let hash = hash_of(key);
        let (at, _) = self.find(hash, key)?;
        self.remove_at(hash, at)
    }

    /// The row with this key, and where in its array it is.
    #[inline]
    fn find<K: IndexKey + ?Sized>(&self, mut hash: u32, key: &K) -> Option<(usize, &Arc<Row>)> {
        let mut index = self;
        let entries = loop {
            match index {
                Self::Entries(entries) => break entries,
                Self::Parts(parts) => {
                    let (part, rest) = split_hash(hash);
                    (index, hash) = (&parts[part], rest);
                }
            }
        };
        let mut at = count_below(entries, hash);
        loop {
            let entry = entries.get(at).filter(|entry| entry.hash == hash)?;
            let row = entry.row.as_ref()?;
            if key.is_of(row, entry.position) {
                return Some((at, row));
            }
            at += 1;
        }
    }

    /// Adds an entry whose key is new.
    fn add(&mut self, entry: IndexEntry) {
        match self {
            Self::Parts(parts) => {
                let (part, hash) = split_hash(entry.hash);
                Arc::make_mut(parts)[part].add(IndexEntry { hash, ..entry });
            }
            Self::Entries(entries) => {
                let mut all = take_entries(entries);
                all.insert(count_below(&all, entry.hash), entry);
                // equal hashes cannot be divided
                if all.len() <= MAX_ENTRIES || all[0].hash == all[all.len() - 1].hash {
                    *entries = all.into();
                    return;
                }
                *self = Self::Parts(Arc::default());
                for entry in all {
                    self.add(entry);
                }
            }
        }
    }

    /// Removes an entry from the array for this hash.
    fn remove_at(&mut self, hash: u32, at: usize) -> Option<Arc<Row>> {
        match self {
            Self::Parts(parts) => {
                let (part, hash) = split_hash(hash);
                let removed = Arc::make_mut(parts)[part].remove_at(hash, at);
                if parts.iter().all(Self::is_empty) {
                    *self = Self::default();
                }
                removed
            }
            Self::Entries(entries) => {
                let mut all = take_entries(entries);
                let removed = all.remove(at);
                *entries = all.into();
                removed.row
            }
        }
    }
}

fn hash_of<K: Hash + ?Sized>(key: &K) -> u32 {
    (HASHER.hash_one(key) >> u32::BITS) as u32
}

/// The part that a hash selects, and the hash within that part.
fn split_hash(hash: u32) -> (usize, u32) {
    let part = hash >> (u32::BITS - PART_BITS);
    (part as usize, hash << PART_BITS)
}

/// How many entries have a lower hash. Reads fewer cache lines than a binary search.
#[inline]
fn count_below(entries: &[IndexEntry], hash: u32) -> usize {
    let mut at = ((u64::from(hash) * entries.len() as u64) >> u32::BITS) as usize;
    while at < entries.len() && entries[at].hash < hash {
        at += 1;
    }
    while at > 0 && entries[at - 1].hash >= hash {
        at -= 1;
    }
    at
}

/// The entries of an array that is about to be replaced, with room for another one. They are moved
/// unless another version has them too, as cloning writes to each row.
fn take_entries(entries: &mut Arc<[IndexEntry]>) -> Vec<IndexEntry> {
    let mut taken = Vec::with_capacity(entries.len() + 1);
    match Arc::get_mut(entries) {
        Some(own) => taken.extend(own.iter_mut().map(std::mem::take)),
        None => taken.extend_from_slice(entries),
    }
    taken
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::hash::Hasher;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use schema::EntityType;
    use troop_model::Consumer;

    use super::*;

    const KEYS: u128 = 1_500;

    /// The first 100 have the same hash, and the others share theirs in pairs.
    struct CollidingKey(u128);

    impl Hash for CollidingKey {
        fn hash<H: Hasher>(&self, state: &mut H) {
            state.write_u128(self.0.max(99) / 2);
        }
    }

    impl IndexKey for CollidingKey {
        fn is_of(&self, row: &Row, _: ValuePosition) -> bool {
            row.id.as_u128() == self.0
        }
    }

    fn insert(index: &mut RowIndex, key: u128) -> Arc<Row> {
        let id = Uuid::from_u128(key);
        let row = Arc::new(Row::from_text(Consumer::entity(), id, "{}".into()));
        index.insert(&CollidingKey(key), row.clone(), ValuePosition::default());
        row
    }

    #[test]
    fn each_version_has_the_rows_of_a_map() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut index, mut model) = (RowIndex::default(), HashMap::new());
        let mut versions = Vec::new();
        for (steps, puts) in [(30, 1.0), (4_000, 0.9), (500, 0.5), (6_000, 0.0)].repeat(2) {
            for _ in 0..steps {
                let key = random.random_range(0..KEYS);
                if random.random_bool(puts) {
                    model.insert(key, insert(&mut index, key));
                } else {
                    assert_eq!(index.remove(&CollidingKey(key)), model.remove(&key));
                }
            }
            versions.push((index.clone(), model.clone()));
        }
        for (index, model) in versions {
            assert_eq!(index.count(), model.len());
            for key in 0..KEYS {
                assert_eq!(index.get(&CollidingKey(key)), model.get(&key));
            }
        }
    }

    #[test]
    fn a_change_copies_one_array() {
        let mut index = RowIndex::default();
        let rows = Vec::from_iter((100..KEYS).map(|key| insert(&mut index, key)));
        let _before = index.clone();
        insert(&mut index, KEYS);
        let copied = rows.iter().filter(|row| Arc::strong_count(row) > 2);
        assert!(copied.count() <= MAX_ENTRIES);
    }

    #[test]
    fn an_emptied_index_has_no_parts() {
        let mut index = RowIndex::default();
        for key in 0..KEYS {
            insert(&mut index, key);
        }
        for key in 0..KEYS {
            index.remove(&CollidingKey(key));
        }
        assert!(index.is_empty());
    }
}
