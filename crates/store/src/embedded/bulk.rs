//! Inserts many entries into a table without searching for the place of each.

use std::ops::Bound;

use redb::{CursorError, Key, Table};

use super::DatabaseFailure;

/// Inserts entries, or replaces their values.
///
/// Entries that end up next to each other are written as whole pages. So this is fastest if they
/// are sorted by key, but the result is the same in any order.
pub(super) fn insert_all<'k, K: Key + 'static>(
    table: &mut Table<'_, K, &'static [u8]>,
    entries: impl Iterator<Item = (K::SelfType<'k>, Vec<u8>)>,
) -> Result<(), DatabaseFailure> {
    let mut entries = entries.peekable();
    while let Some((first, value)) = entries.next() {
        if table.insert(&first, value.as_slice())?.is_some() {
            continue;
        }
        if entries.peek().is_none() {
            break;
        }

        // The cursor takes entries until one doesn't belong in the gap after the previous one.
        let mut cursor = table.lower_bound_mut(Bound::Excluded(&first))?;
        while let Some((key, value)) = entries.peek() {
            match cursor.insert_before(key, value.as_slice()) {
                Err(CursorError::UnorderedKey) => break,
                inserted => inserted?,
            }
            entries.next();
        }
        cursor.close()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use redb::backends::InMemoryBackend;
    use redb::{Builder, ReadableTable, TableDefinition};

    use super::*;

    const TABLE: TableDefinition<u64, &[u8]> = TableDefinition::new("test");

    #[test]
    fn the_result_is_that_of_inserting_one_entry_after_the_other() {
        let database = Builder::new().create_with_backend(InMemoryBackend::new());
        let database = database.expect("a database");
        let write = database.begin_write().expect("a transaction");
        let mut table = write.open_table(TABLE).expect("a table");
        let mut expected = BTreeMap::new();

        // The keys fill an empty table, then its gaps and its end, and then come in no order.
        let batches: [Vec<u64>; 3] = [
            (0..2_000).step_by(100).collect(),
            (0..3_000).collect(),
            vec![5_000, 5_001, 5_001, 4_000, 7, 4_001, 5_000],
        ];
        for (batch, keys) in batches.into_iter().enumerate() {
            let value = |nth: usize| format!("entry {nth} of batch {batch}").into_bytes();
            let entries = keys.into_iter().enumerate();
            let entries: Vec<_> = entries.map(|(nth, key)| (key, value(nth))).collect();
            expected.extend(entries.clone());
            assert!(insert_all(&mut table, entries.into_iter()).is_ok());
        }

        let mut saved = BTreeMap::new();
        for entry in table.range(0..u64::MAX).expect("the entries") {
            let (key, value) = entry.expect("an entry");
            saved.insert(key.value(), value.value().to_vec());
        }
        assert_eq!(saved, expected);
    }
}
