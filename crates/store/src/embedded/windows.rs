//! Saves the counters of shared limits with long windows, for cluster nodes.

use redb::{ReadableDatabase, ReadableTable, TableDefinition, TableError};

use super::{EmbeddedStore, METADATA, begin_write};
use crate::StoreError;

/// (end in milliseconds since the Unix epoch, name) to the window and its counters.
pub(super) const WINDOWS: TableDefinition<(u64, u128), &[u8]> = TableDefinition::new("limits");
/// Metadata: 1 if the node stopped normally after saving all counters.
const COMPLETE: &str = "limits_complete";

/// The end of a window, its name, and its counters.
pub type SavedWindow = (u64, u128, Vec<u8>);

impl EmbeddedStore {
    /// Passes the counters to `each`, and returns whether they are complete. Marks them as
    /// incomplete from now on.
    pub fn read_windows(&self, each: &mut dyn FnMut(&[u8])) -> Result<bool, StoreError> {
        let complete = self.with(|database| {
            let read = database.begin_read()?;
            let complete = read
                .open_table(METADATA)?
                .get(COMPLETE)?
                .is_some_and(|fact| fact.value() == 1);
            match read.open_table(WINDOWS) {
                Err(TableError::TableDoesNotExist(_)) => Ok(complete),
                Err(error) => Err(error.into()),
                Ok(windows) => {
                    for entry in windows.iter()? {
                        each(entry?.1.value());
                    }
                    Ok(complete)
                }
            }
        })?;
        if complete {
            self.save_windows(&[], 0, false)?;
        }
        Ok(complete)
    }

    /// Saves counters, replaces older ones of the same windows, and deletes windows that ended
    /// before `now` or are given without counters.
    pub fn save_windows(
        &self,
        windows: &[SavedWindow],
        now: u64,
        complete: bool,
    ) -> Result<(), StoreError> {
        self.write(|database| {
            let write = begin_write(database)?;
            {
                let mut table = write.open_table(WINDOWS)?;
                table.retain_in(..(now, 0), |_, _| false)?;
                for (end, name, window) in windows {
                    if window.is_empty() {
                        table.remove((*end, *name))?;
                    } else {
                        table.insert((*end, *name), window.as_slice())?;
                    }
                }
                write
                    .open_table(METADATA)?
                    .insert(COMPLETE, u64::from(complete))?;
            }
            Ok(write.commit()?)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(end: u64, name: u128, text: &str) -> (u64, u128, Vec<u8>) {
        (end, name, text.as_bytes().to_vec())
    }

    fn load_windows(store: &EmbeddedStore) -> (Vec<Vec<u8>>, bool) {
        let mut windows = Vec::new();
        let is_complete = store.read_windows(&mut |window| windows.push(window.to_vec()));
        (windows, is_complete.expect("a readable store"))
    }

    #[test]
    fn books_survive_until_their_window_is_over_and_are_complete_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = EmbeddedStore::open(directory.path()).expect("a new store");
        assert_eq!(load_windows(&store), (vec![], false));
        store
            .save_windows(&[window(10, 1, "short"), window(20, 2, "old")], 5, false)
            .expect("a commit");
        store
            .save_windows(&[window(20, 2, "new")], 15, true)
            .expect("a commit");
        drop(store);
        let store = EmbeddedStore::open(directory.path()).expect("the store");
        assert_eq!(load_windows(&store), (vec![b"new".to_vec()], true));
        assert_eq!(load_windows(&store), (vec![b"new".to_vec()], false));
    }
}
