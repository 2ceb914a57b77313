//! Reads the history of changes. Changes can be saved in the meantime.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use redb::{ReadTransaction, ReadableDatabase, ReadableTable};
use troop_catalog::history::{
    ChangeHistory, ChangedRow, FormerRow, HistoryFilter, HistoryPage, HistoryPosition, MAX_FOUND,
    PastChange,
};
use troop_catalog::{WriteError, row};
use troop_plugin::entities;
use uuid::Uuid;

use super::history::{
    CHANGE_IDS, CHANGED_ROWS, CHANGES, CHANGES_OF_ROWS, DecodedChange, NEXT, SINCE, StoredHeader,
    decoded,
};
use super::records::CLUSTERED;
use super::{DatabaseFailure, EmbeddedStore, METADATA, guarded};
use crate::StoreError;

/// Maximum number of changes to read for a page. With a filter, a page can therefore be incomplete.
const MAX_READ: usize = 20_000;

impl EmbeddedStore {
    /// The rows of a change from the `first` on, or only those with an ID.
    fn changed_rows(
        &self,
        change: &PastChange,
        first: u32,
        id: Option<Uuid>,
        size: usize,
    ) -> Result<Vec<ChangedRow>, WriteError> {
        let number = change.position.1;
        self.read_history(|read| {
            let rows = read.open_table(CHANGED_ROWS)?;
            let mut found = Vec::new();
            for entry in rows.range((number, first)..=(number, u32::MAX))? {
                if found.len() == size {
                    break;
                }
                let (_, bytes) = entry?;
                let row = DecodedChange::decode(bytes.value()).ok_or_else(damaged)?;
                if id.is_some_and(|id| id.as_u128() != row.id) {
                    continue;
                }
                // a later version may have saved others
                let Some(entity) = entities::entity(row.entity) else {
                    continue;
                };
                found.push(ChangedRow {
                    entity,
                    id: Uuid::from_u128(row.id),
                    before: decoded(row.entity, row.id, row.before, &self.encryption)?,
                    after: decoded(row.entity, row.id, row.after, &self.encryption)?,
                    missed: row.missed,
                });
            }
            Ok(found)
        })
    }

    fn read_history<T: Default>(
        &self,
        work: impl FnOnce(&ReadTransaction) -> Result<T, DatabaseFailure>,
    ) -> Result<T, WriteError> {
        let read = self.with(|database| Ok(database.begin_read()?));
        let done = read.and_then(|read| guarded(&self.path, || if_saved(work(&read))));
        done.map_err(|error| {
            if !matches!(error, StoreError::Closed { .. }) && !self.is_released() {
                tracing::error!(%error, "cannot read the history of changes");
            }
            WriteError::unavailable("cannot read the history of changes; the log has the reason")
        })
    }
}

/// Nothing, if no change was ever saved.
fn if_saved<T: Default>(read: Result<T, DatabaseFailure>) -> Result<T, DatabaseFailure> {
    match read {
        Err(DatabaseFailure::Redb(error))
            if matches!(*error, redb::Error::TableDoesNotExist(_)) =>
        {
            Ok(T::default())
        }
        read => read,
    }
}

impl ChangeHistory for EmbeddedStore {
    fn since(&self) -> Result<u64, WriteError> {
        self.read_history(|read| {
            let facts = read.open_table(METADATA)?;
            Ok(facts
                .get(SINCE)?
                .map_or_else(row::now, |since| since.value()))
        })
    }

    fn last_number(&self) -> Result<Option<u64>, WriteError> {
        self.read_history(|read| {
            let facts = read.open_table(METADATA)?;
            let is_clustered = facts.get(CLUSTERED)?.is_some_and(|fact| fact.value() == 1);
            let next = facts.get(NEXT)?.map_or(0, |fact| fact.value());
            Ok(next.checked_sub(1).filter(|_| !is_clustered))
        })
    }

    fn page(
        &self,
        filter: &HistoryFilter,
        before: Option<HistoryPosition>,
        size: usize,
    ) -> Result<HistoryPage, WriteError> {
        let last = (filter.until, u64::MAX);
        let end = match before {
            Some((at, number)) if (at, number) <= last => match number.checked_sub(1) {
                Some(number) => (at, number),
                None => (at.saturating_sub(1), u64::MAX),
            },
            _ => last,
        };
        if end < (filter.from, 0) {
            return Ok(HistoryPage::default());
        }
        self.read_history(|read| {
            let changes = read.open_table(CHANGES)?;
            let mut page = UnfinishedPage::new(filter, size);
            match filter.row {
                Some(row) => {
                    let (id, of_row) = (row.as_u128(), read.open_table(CHANGES_OF_ROWS)?);
                    let range = (id, filter.from, 0)..=(id, end.0, end.1);
                    for entry in of_row.range(range)?.rev() {
                        let (_, at, number) = entry?.0.value();
                        if let Some(header) = changes.get((at, number))?
                            && !page.add((at, number), header.value())
                        {
                            return Ok(page.continued());
                        }
                    }
                }
                None => {
                    for entry in changes.range((filter.from, 0)..=end)?.rev() {
                        let (position, header) = entry?;
                        if !page.add(position.value(), header.value()) {
                            return Ok(page.continued());
                        }
                    }
                }
            }
            Ok(page.page)
        })
    }

    fn find(&self, first: Uuid, last: Uuid) -> Result<Vec<(Uuid, PastChange)>, WriteError> {
        self.read_history(|read| {
            let (ids, changes) = (read.open_table(CHANGE_IDS)?, read.open_table(CHANGES)?);
            let mut found = Vec::new();
            for entry in ids.range((first.as_u128(), 0)..=(last.as_u128(), u64::MAX))? {
                let (key, at) = entry?;
                let (id, number) = key.value();
                if let Some(header) = changes.get((at.value(), number))? {
                    let change = past_change((at.value(), number), header.value());
                    found.extend(change.map(|change| (Uuid::from_u128(id), change)));
                }
                if found.len() == MAX_FOUND {
                    break;
                }
            }
            Ok(found)
        })
    }

    fn rows_from(
        &self,
        change: &PastChange,
        first: u32,
        size: usize,
    ) -> Result<Vec<ChangedRow>, WriteError> {
        self.changed_rows(change, first, None, size)
    }

    fn row(&self, change: &PastChange, id: Uuid) -> Result<Option<ChangedRow>, WriteError> {
        Ok(self.changed_rows(change, 0, Some(id), 1)?.pop())
    }

    fn rows_at(&self, time: u64) -> Result<Vec<FormerRow>, WriteError> {
        self.read_history(|read| {
            let (changes, rows) = (read.open_table(CHANGES)?, read.open_table(CHANGED_ROWS)?);
            // the first change of a row is the one with the smallest number: clocks may differ
            let mut first: HashMap<(&'static str, u128), (u64, Option<Vec<u8>>)> = HashMap::new();
            for change in changes.range((time.saturating_add(1), 0)..)? {
                let (_, number) = change?.0.value();
                for entry in rows.range((number, 0)..=(number, u32::MAX))? {
                    let (_, bytes) = entry?;
                    let row = DecodedChange::decode(bytes.value()).ok_or_else(damaged)?;
                    let Some(entity) = entities::entity(row.entity) else {
                        continue;
                    };
                    match first.entry((entity.name, row.id)) {
                        Entry::Occupied(known) if known.get().0 <= number => {}
                        entry => drop(entry.insert_entry((number, row.before.map(<[u8]>::to_vec)))),
                    }
                }
            }
            let mut found = Vec::with_capacity(first.len());
            for ((name, id), (_, before)) in first {
                if let Some(entity) = entities::entity(name) {
                    let row = decoded(name, id, before.as_deref(), &self.encryption)?;
                    found.push((entity, Uuid::from_u128(id), row));
                }
            }
            Ok(found)
        })
    }
}

/// A page to which changes are added, newest first.
struct UnfinishedPage<'a> {
    filter: &'a HistoryFilter,
    size: usize,
    read: usize,
    last: Option<HistoryPosition>,
    page: HistoryPage,
}

impl<'a> UnfinishedPage<'a> {
    fn new(filter: &'a HistoryFilter, size: usize) -> Self {
        Self {
            filter,
            size,
            read: 0,
            last: None,
            page: HistoryPage::default(),
        }
    }

    /// Adds a change if it matches. Returns false if it belongs to the next page.
    fn add(&mut self, position: HistoryPosition, header: &[u8]) -> bool {
        let change = past_change(position, header).filter(|change| self.filter.matches(change));
        if self.read == MAX_READ || change.is_some() && self.page.changes.len() == self.size {
            return false;
        }
        self.read += 1;
        self.last = Some(position);
        self.page.changes.extend(change);
        true
    }

    /// The page, if there are more changes.
    fn continued(self) -> HistoryPage {
        HistoryPage {
            next: self.last,
            ..self.page
        }
    }
}

fn damaged() -> DatabaseFailure {
    DatabaseFailure::Damaged("a row in the history of changes is damaged".to_owned())
}

/// `None` if the header is damaged.
fn past_change(position: HistoryPosition, header: &[u8]) -> Option<PastChange> {
    let header: StoredHeader = serde_json::from_slice(header).ok()?;
    Some(PastChange {
        position,
        origin: header.origin,
        rows: header.rows,
        bytes: header.bytes,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use schema::{EntityType, json};
    use troop_catalog::history::AppliedChange;
    use troop_catalog::{Edit, Row, StoredChange};
    use troop_model::Consumer;

    use super::*;
    use crate::{HistoryLimits, RecordHistory, RecordName, Store, StoredRecord};

    fn consumer(name: &str) -> Arc<Row> {
        let id = Uuid::from_u128(7);
        let body = json!({"id": id, "username": name});
        Arc::new(Row::new(
            Consumer::entity(),
            id,
            body.as_object().expect("an object"),
        ))
    }

    fn origin(source: &str, at: u64) -> Arc<str> {
        json!({"id": Uuid::from_u128(at.into()), "source": source, "at": at})
            .to_string()
            .into()
    }

    fn store() -> (tempfile::TempDir, EmbeddedStore) {
        let directory = tempfile::tempdir().expect("a directory");
        let store = EmbeddedStore::open(directory.path()).expect("a new store");
        (directory, store)
    }

    /// Renames the consumer, a second after the previous change.
    fn rename(store: &EmbeddedStore, source: &str, name: &str, at: u64) {
        let change = StoredChange {
            origin: origin(source, at),
            edits: vec![Edit::Put(consumer(name))],
        };
        store.commit(&[change]).expect("a commit");
    }

    fn names(store: &EmbeddedStore) -> Vec<String> {
        let all = HistoryFilter::default();
        let page = store.page(&all, None, 100).expect("a page");
        let rows = page.changes.iter().flat_map(|change| {
            let rows = store.rows(change, 10).expect("rows");
            rows.into_iter().filter_map(|row| row.after)
        });
        rows.map(|row| {
            row.object()["username"]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        })
        .collect()
    }

    #[test]
    fn changes_are_read_from_the_newest_to_the_oldest() {
        let (_directory, store) = store();
        let now = row::now();
        rename(&store, "admin_api", "a", now);
        rename(&store, "plugin", "b", now + 1);
        rename(&store, "import", "c", now + 2);
        assert_eq!(names(&store), ["c", "a"], "without those of plugins");
        let before = store.rows_at(now).expect("rows");
        let [(_, _, Some(former))] = &before[..] else {
            panic!("one row: {before:?}")
        };
        assert_eq!(former.object()["username"], "b");
        let first = store
            .page(&HistoryFilter::default(), None, 1)
            .expect("a page");
        let next = store
            .page(&HistoryFilter::default(), first.next, 1)
            .expect("a page");
        assert_eq!(next.changes[0].position.0, now);
        assert_eq!(next.next, None);
    }

    #[test]
    fn the_order_is_kept_if_the_clock_is_set_back() {
        let (directory, store) = store();
        let now = row::now();
        rename(&store, "admin_api", "a", now + 7_200_000);
        rename(&store, "admin_api", "b", now + 1);
        drop(store);
        let store = EmbeddedStore::open(directory.path()).expect("the same store");
        rename(&store, "admin_api", "c", now);
        assert_eq!(names(&store), ["c", "b", "a"]);
        // a time that is days ahead doesn't spread
        rename(&store, "admin_api", "d", now + 200_000_000);
        rename(&store, "admin_api", "e", now);
        assert_eq!(names(&store), ["d", "e", "c", "b", "a"]);
    }

    #[test]
    fn the_last_change_is_known_whatever_the_clock_said() {
        let (now, day) = (row::now(), 86_400_000);
        // the times of two changes, and the place of the second one in the list
        for (first, second, place) in [
            (now, now - 2 * day, 1),
            (now + 2 * day, now, 1),
            (now + 600_000, now, 0),
        ] {
            let (_directory, store) = store();
            rename(&store, "admin_api", "a", first);
            rename(&store, "admin_api", "b", second);
            rename(&store, "plugin", "c", now);
            assert_eq!(names(&store)[place], "b");
            let page = store.page(&HistoryFilter::default(), None, 2);
            let number = page.expect("a page").changes[place].position.1;
            assert_eq!(store.last_number().expect("a read"), Some(number));
            store.become_clustered().expect("a commit");
            assert_eq!(store.last_number().expect("a read"), None);
        }
    }

    #[test]
    fn old_changes_are_deleted_and_the_history_says_so() {
        let (_directory, store) = store();
        let now = row::now();
        let limit = |age, bytes| store.limit_history(HistoryLimits { age, bytes });
        troop_base::clock::assume_steady();
        limit(60_000, 1 << 20);
        rename(&store, "admin_api", "old", now - 50_000);
        rename(&store, "admin_api", "new", now);
        assert_eq!(names(&store), ["new", "old"]);
        limit(10_000, 1 << 20);
        rename(&store, "admin_api", "newer", now);
        assert_eq!(names(&store), ["newer", "new"]);
        assert!(store.since().expect("a time") > now - 50_000);
        // the last change is larger than all that may be kept
        limit(10_000, 1);
        rename(&store, "admin_api", "newest", now);
        assert!(names(&store).is_empty());
        assert!(store.since().expect("a time") > now);
    }

    struct NoRecord;

    impl StoredRecord for NoRecord {
        fn name(&self) -> RecordName<'_> {
            ("", "")
        }

        fn write(&self, _: &mut Vec<u8>) {}
    }

    #[test]
    fn a_missed_change_makes_the_history_start_later() {
        let (_directory, store) = store();
        let at = store.since().expect("a time") + 1;
        while row::now() < at {
            std::hint::spin_loop();
        }
        let row = ChangedRow {
            entity: Consumer::entity(),
            id: Uuid::from_u128(7),
            before: None,
            after: Some(consumer("a")),
            missed: true,
        };
        let history = RecordHistory {
            changes: vec![AppliedChange {
                origin: origin("admin_api", at),
                rows: vec![row],
            }],
            gap: false,
        };
        store
            .commit_records(&[] as &[NoRecord], [], [], &[], &history)
            .expect("a commit");
        assert_eq!(store.since().expect("a time"), at);
        assert_eq!(names(&store), ["a"]);
    }
}
