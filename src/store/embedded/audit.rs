//! Saves the audit log of the Admin API.

use redb::{ReadableDatabase, ReadableTable, Table, TableDefinition, TableError, WriteTransaction};

use super::{DatabaseFailure, Embedded, METADATA};
use crate::catalog::WriteError;
use crate::catalog::audit::{AuditKind, AuditPage, AuditRecord, AuditStorage};
use crate::catalog::history::HistoryPosition;
use crate::store::StoreError;

/// Kind, time in milliseconds since the Unix epoch, and number, to the entry.
pub(super) const AUDIT: TableDefinition<(u8, u64, u64), &[u8]> = TableDefinition::new("audit");

/// Metadata: the number of the next entry, and the size of all entries.
const NEXT: &str = "audit_next";
const BYTES: &str = "audit_bytes";
/// Maximum size of all entries, in bytes. The oldest ones are deleted first.
const MAX_BYTES: u64 = 256 << 20;
/// Minimum number of entries to delete per commit if there are too many.
const PRUNED: usize = 1_000;
/// What an entry is encrypted for.
pub(super) const NAME: &str = "audit";

fn number_of(kind: AuditKind) -> u8 {
    match kind {
        AuditKind::Requests => 0,
        AuditKind::Objects => 1,
    }
}

impl AuditStorage for Embedded {
    fn append(&self, records: &[AuditRecord], oldest: u64) -> Result<(), WriteError> {
        let saved = self.write(|database| {
            let write = database.begin_write()?;
            {
                let mut facts = write.open_table(METADATA)?;
                let mut next = facts.get(NEXT)?.map_or(0, |fact| fact.value());
                let mut bytes = facts.get(BYTES)?.map_or(0, |fact| fact.value());
                let mut log = write.open_table(AUDIT)?;
                for record in records {
                    let name = (NAME, &next.to_le_bytes()[..]);
                    let text = self
                        .encryption
                        .seal_bytes(name, record.text.as_bytes().into());
                    bytes += text.len() as u64;
                    log.insert((number_of(record.kind), record.at, next), &*text)?;
                    next += 1;
                }
                facts.insert(NEXT, next)?;
                facts.insert(BYTES, bytes)?;
            }
            prune(&write, oldest, records.len())?;
            Ok(write.commit()?)
        });
        saved.map_err(WriteError::unavailable)
    }

    fn read(
        &self,
        kind: AuditKind,
        (from, until): (u64, u64),
        before: Option<HistoryPosition>,
        size: usize,
    ) -> Result<AuditPage, WriteError> {
        let kind = number_of(kind);
        let end = before.map_or((until, 0), |before| before.min((until, 0)));
        if end < (from, 0) {
            return Ok(AuditPage::default());
        }
        let read = self.with(|database| Ok(database.begin_read()?));
        let page =
            read.and_then(|read| self.page_of(&read, (kind, from, 0), (kind, end.0, end.1), size));
        page.map_err(WriteError::unavailable)
    }
}

impl Embedded {
    fn page_of(
        &self,
        read: &redb::ReadTransaction,
        first: (u8, u64, u64),
        end: (u8, u64, u64),
        size: usize,
    ) -> Result<AuditPage, StoreError> {
        super::guarded(&self.path, || {
            let log = match read.open_table(AUDIT) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(AuditPage::default()),
                log => log?,
            };
            let mut page = AuditPage::default();
            for entry in log.range(first..end)?.rev() {
                let (key, text) = entry?;
                if page.records.len() == size {
                    page.next = page.records.last().map(|(position, _)| *position);
                    break;
                }
                let (_, at, number) = key.value();
                let name = (NAME, &number.to_le_bytes()[..]);
                let text = self.encryption.open_bytes(name, text.value())?;
                let text = String::from_utf8_lossy(&text).into_owned();
                page.records.push(((at, number), text));
            }
            Ok(page)
        })
    }
}

/// Deletes a batch of entries that are from before `oldest` or don't fit, after `added` new ones.
/// Returns whether there were any.
pub(super) fn prune(
    write: &WriteTransaction,
    oldest: u64,
    added: usize,
) -> Result<bool, DatabaseFailure> {
    let mut facts = write.open_table(METADATA)?;
    let mut bytes = facts.get(BYTES)?.map_or(0, |fact| fact.value());
    let mut log = write.open_table(AUDIT)?;
    let mut has_deleted = false;
    for _ in 0..PRUNED.max(added * 2) {
        let Some(deleted) = delete_first(&mut log, oldest, bytes > MAX_BYTES)? else {
            break;
        };
        bytes = bytes.saturating_sub(deleted);
        has_deleted = true;
    }
    facts.insert(BYTES, bytes)?;
    Ok(has_deleted)
}

/// Deletes the oldest entry if it is from before `oldest`, or in any case. Returns its size.
fn delete_first(
    log: &mut Table<'_, (u8, u64, u64), &'static [u8]>,
    oldest: u64,
    in_any_case: bool,
) -> Result<Option<u64>, DatabaseFailure> {
    let mut first: Option<(u8, u64, u64)> = None;
    for kind in [AuditKind::Requests, AuditKind::Objects].map(number_of) {
        let mut entries = log.range((kind, 0, 0)..=(kind, u64::MAX, u64::MAX))?;
        if let Some(entry) = entries.next() {
            let key = entry?.0.value();
            first = Some(first.map_or(key, |first| if key.1 < first.1 { key } else { first }));
        }
    }
    let Some(key) = first.filter(|(_, at, _)| in_any_case || *at < oldest) else {
        return Ok(None);
    };
    let deleted = log.remove(key)?;
    Ok(deleted.map(|text| text.value().len() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: AuditKind, at: u64) -> AuditRecord {
        AuditRecord {
            kind,
            at,
            text: at.to_string(),
        }
    }

    fn texts(store: &Embedded, span: (u64, u64), size: usize) -> (Vec<String>, bool) {
        let page = store
            .read(AuditKind::Requests, span, None, size)
            .expect("a page");
        let texts = page.records.into_iter().map(|(_, text)| text);
        (texts.collect(), page.next.is_some())
    }

    #[test]
    fn entries_are_kept_until_they_are_too_old() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = Embedded::open(directory.path()).expect("a new store");
        assert_eq!(texts(&store, (0, 99), 9), (vec![], false));
        let records = [10, 20, 30].map(|at| record(AuditKind::Requests, at));
        store.append(&records, 0).expect("a commit");
        assert_eq!(texts(&store, (0, 99), 2).0, ["30", "20"]);
        assert!(texts(&store, (0, 99), 2).1, "there is another page");
        assert_eq!(
            texts(&store, (10, 30), 9),
            (vec!["20".into(), "10".into()], false)
        );
        let objects = [record(AuditKind::Objects, 15)];
        store.append(&objects, 20).expect("a commit");
        assert_eq!(texts(&store, (0, 99), 9).0, ["30", "20"]);
        let objects = store
            .read(AuditKind::Objects, (0, 99), None, 9)
            .expect("a page");
        assert!(objects.records.is_empty());
        // also without new entries
        assert!(store.delete_expired(21).expect("a commit"));
        assert_eq!(texts(&store, (0, 99), 9).0, ["30"]);
        assert!(!store.delete_expired(21).expect("no error"));
    }
}
