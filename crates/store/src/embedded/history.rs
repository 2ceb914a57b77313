//! Saves the history of changes in the same transactions as the rows, so that both always agree.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{ReadableTable, Table, TableDefinition, WriteTransaction};
use schema::Object;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use troop_base::clock;
use troop_catalog::history::{AppliedChange, ChangedRow, HistoryPosition};
use troop_catalog::{Row, row};
use troop_plugin::entities;
use uuid::Uuid;

use super::bulk::insert_all;
use super::position::SharedHistory;
use super::{DatabaseFailure, METADATA, wrap};
use crate::{Encryption, HistoryLimits};

mod gaps;
mod parts;
#[cfg(test)]
mod tests;

/// (time in milliseconds since the Unix epoch, number) to the change, without its rows.
pub(super) const CHANGES: TableDefinition<(u64, u64), &[u8]> = TableDefinition::new("changes");
/// (number of the change, number of the row) to the row before and after.
pub(super) const CHANGED_ROWS: TableDefinition<(u64, u32), &[u8]> =
    TableDefinition::new("changed_rows");
/// (ID of a change or group, number of the change) to its time.
pub(super) const CHANGE_IDS: TableDefinition<(u128, u64), u64> = TableDefinition::new("change_ids");
/// ID of a row, then the time and number of a change.
pub(super) const CHANGES_OF_ROWS: TableDefinition<(u128, u64, u64), ()> =
    TableDefinition::new("changes_of_rows");

/// Metadata: since when the history is complete, the number of the next change, and the size of all
/// changed rows.
pub(super) const SINCE: &str = "history_since";
pub(super) const NEXT: &str = "history_next";
const BYTES: &str = "history_bytes";
/// Metadata: the same as [`SINCE`] if this node has missed changes before then.
const GAP: &str = "history_gap";
/// Metadata: the time of the last change that this node has made without a cluster.
const ALONE_UNTIL: &str = "history_alone_until";

/// What the indexes need for each row, in bytes.
const ROW_OVERHEAD: u64 = 100;
/// Minimum number of rows to delete per commit if the history is too long. More are deleted if the
/// commit adds more.
const PRUNED: u64 = 1_000;
/// How far the clock can be set back without changing the order of changes, in milliseconds.
/// Without a limit, one change from a distant future would give all later ones its time.
const MAX_SETBACK: u64 = 86_400_000;
/// Sources of changes that are not part of the history: tokens and sessions that plugins create,
/// the deletion of expired rows, copying a whole database, and ended sessions of the console.
const LEFT_OUT: &[&str] = &["plugin", "expiry", "copy", "sign_out"];

/// The limits that are in effect. There are none until they are set.
pub(super) struct HistoryRetention {
    age: AtomicU64,
    bytes: AtomicU64,
    /// When the last warning about a full history was written, in hours since the Unix epoch.
    warned: AtomicU64,
}

impl Default for HistoryRetention {
    fn default() -> Self {
        Self {
            age: AtomicU64::new(u64::MAX),
            bytes: AtomicU64::new(u64::MAX),
            warned: AtomicU64::new(0),
        }
    }
}

impl HistoryRetention {
    pub fn set(&self, limits: HistoryLimits) {
        self.age.store(limits.age, Ordering::Relaxed);
        self.bytes.store(limits.bytes, Ordering::Relaxed);
    }

    pub fn get(&self) -> HistoryLimits {
        HistoryLimits {
            age: self.age.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }
}

/// What the history needs of a change's origin.
#[derive(Deserialize)]
struct OriginFields {
    #[serde(default = "Uuid::new_v4")]
    id: Uuid,
    #[serde(default)]
    group: Option<Uuid>,
    #[serde(default = "row::now")]
    at: u64,
    #[serde(default)]
    source: String,
}

/// A change without its rows.
#[derive(Serialize)]
struct ChangeHeader<'a> {
    origin: &'a RawValue,
    rows: BTreeMap<&'a str, [u32; 3]>,
    bytes: u64,
}

/// The same, as it is read.
#[derive(Deserialize)]
pub(super) struct StoredHeader {
    pub origin: Object,
    pub rows: BTreeMap<String, [u32; 3]>,
    pub bytes: u64,
}

/// A row before and after a change, as [`wrap`] encodes it.
pub(super) struct EncodedChange {
    pub entity: &'static str,
    pub id: u128,
    pub before: Option<Vec<u8>>,
    pub after: Option<Vec<u8>>,
    /// See [`ChangedRow::missed`].
    pub missed: bool,
}

const HAS_BEFORE: u8 = 1;
const HAS_AFTER: u8 = 2;
const MISSED: u8 = 4;

impl EncodedChange {
    pub fn of(change: &ChangedRow, encryption: &Encryption) -> Self {
        Self {
            entity: change.entity.name,
            id: change.id.as_u128(),
            before: (change.before.as_deref()).map(|row| wrap(row, encryption)),
            after: (change.after.as_deref()).map(|row| wrap(row, encryption)),
            missed: change.missed,
        }
    }

    /// Whether the row is the same as before. Its encryption differs each time.
    fn is_unchanged(&self, encryption: &Encryption) -> bool {
        if self.before.is_none() || self.after.is_none() {
            return self.before == self.after;
        }

        let [before, after] = [&self.before, &self.after].map(|bytes| {
            let (end, text) = super::checked(self.entity, self.id, bytes.as_deref()?)?;
            let text = std::str::from_utf8(text).ok()?;
            let text = encryption.open(self.entity, Uuid::from_u128(self.id), text);
            Some((end, text.ok()?))
        });
        self.before == self.after || before.is_some() && before == after
    }

    /// Flags, length of `before`, and its bytes; then those of `after`.
    pub fn encode(&self) -> Vec<u8> {
        let [before, after] =
            [&self.before, &self.after].map(|bytes| bytes.as_deref().unwrap_or_default());
        let mut flags = 0;
        for (flag, is_set) in [
            (HAS_BEFORE, self.before.is_some()),
            (HAS_AFTER, self.after.is_some()),
            (MISSED, self.missed),
        ] {
            flags |= if is_set { flag } else { 0 };
        }
        let mut out = Vec::with_capacity(64 + before.len() + after.len());
        out.push(flags);
        out.push(u8::try_from(self.entity.len()).expect("names of entities are short"));
        out.extend(self.entity.as_bytes());
        out.extend(self.id.to_le_bytes());
        out.extend((before.len() as u64).to_le_bytes());
        out.extend(before);
        out.extend(after);
        out
    }

    /// Whether this has the row's real previous version, and `saved` doesn't.
    fn improves(&self, saved: &Self) -> bool {
        saved.missed && !self.missed
    }

    /// Index in a header's counts: created, updated, deleted.
    fn kind(&self) -> usize {
        match (&self.before, &self.after) {
            (_, None) => 2,
            (None, Some(_)) if !self.missed => 0,
            _ => 1,
        }
    }
}

/// An encoded row before and after a change.
pub(super) struct DecodedChange<'a> {
    pub entity: &'a str,
    pub id: u128,
    pub before: Option<&'a [u8]>,
    pub after: Option<&'a [u8]>,
    pub missed: bool,
}

impl<'a> DecodedChange<'a> {
    /// `None` if the bytes are damaged.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&[flags, length], rest) = bytes.split_first_chunk::<2>()?;
        let (entity, rest) = rest.split_at_checked(usize::from(length))?;
        let (id, rest) = rest.split_first_chunk::<16>()?;
        let (length, rest) = rest.split_first_chunk::<8>()?;
        let length = usize::try_from(u64::from_le_bytes(*length)).ok()?;
        let (before, after) = rest.split_at_checked(length)?;
        Some(Self {
            entity: std::str::from_utf8(entity).ok()?,
            id: u128::from_le_bytes(*id),
            before: (flags & HAS_BEFORE != 0).then_some(before),
            after: (flags & HAS_AFTER != 0).then_some(after),
            missed: flags & MISSED != 0,
        })
    }

    /// `None` if this version doesn't know the entity.
    fn into_owned(self) -> Option<EncodedChange> {
        let [before, after] = [self.before, self.after].map(|row| row.map(<[u8]>::to_vec));
        self.owned_with(before, after)
    }

    /// The change with other encoded rows; `None` if this version doesn't know the entity.
    pub fn with_rows(&self, before: Option<Vec<u8>>, after: Option<Vec<u8>>) -> Option<Vec<u8>> {
        Some(self.owned_with(before, after)?.encode())
    }

    fn owned_with(&self, before: Option<Vec<u8>>, after: Option<Vec<u8>>) -> Option<EncodedChange> {
        Some(EncodedChange {
            entity: entities::entity(self.entity)?.name,
            id: self.id,
            before,
            after,
            missed: self.missed,
        })
    }
}

/// A change that is being saved: its rows, each with its first and last version.
pub(super) struct ChangeInProgress {
    origin: Arc<str>,
    fields: OriginFields,
    rows: Vec<EncodedChange>,
    places: HashMap<(&'static str, u128), usize>,
}

impl ChangeInProgress {
    /// `None` if the change is not part of the history.
    pub fn new(origin: &Arc<str>) -> Option<Self> {
        let origin = match serde_json::from_str::<&RawValue>(origin) {
            Ok(_) => Arc::clone(origin),
            Err(_) => "{}".into(),
        };
        // a later version may write other fields
        let fields = serde_json::from_str(&origin).or_else(|_| serde_json::from_str("{}"));
        let fields: OriginFields = fields.ok()?;
        (!LEFT_OUT.contains(&&*fields.source)).then(|| Self {
            origin,
            fields,
            rows: Vec::new(),
            places: HashMap::new(),
        })
    }

    pub fn add(&mut self, row: EncodedChange) {
        // The working data of plugins, such as users' tokens, can be deleted with its parent.
        let entity = entities::entity(row.entity).filter(|entity| !entity.exported);
        if entity.is_some_and(|entity| entity.record.foreign_keys().next().is_some()) {
            return;
        }

        match self.places.get(&(row.entity, row.id)) {
            Some(place) => self.rows[*place].after = row.after,
            None => {
                self.places.insert((row.entity, row.id), self.rows.len());
                self.rows.push(row);
            }
        }
    }
}

/// When a change with this origin was made, in milliseconds since the Unix epoch; `None` if it is
/// not part of the history.
pub fn recorded_at(origin: &Arc<str>) -> Option<u64> {
    ChangeInProgress::new(origin).map(|change| change.fields.at)
}

/// Adds changes from a shared database to the history, or replaces it.
pub(super) fn save_shared(
    write: &WriteTransaction,
    shared: &SharedHistory,
    limits: &HistoryRetention,
    encryption: &Encryption,
) -> Result<(), DatabaseFailure> {
    if shared.replaces {
        write.delete_table(CHANGES)?;
        write.delete_table(CHANGED_ROWS)?;
        write.delete_table(CHANGE_IDS)?;
        write.delete_table(CHANGES_OF_ROWS)?;
    }
    let mut history = HistoryTables::open(write)?;
    if shared.replaces {
        (history.since, history.bytes) = (0, 0);
    }
    history.since = history.since.max(shared.since);
    history.close()?;
    save_applied(
        write,
        &shared.changes,
        HistoryOrder::ByTime,
        limits,
        encryption,
    )
}

/// Adds changes that any node may have made to the history.
pub(super) fn save_applied(
    write: &WriteTransaction,
    changes: &[AppliedChange],
    order: HistoryOrder,
    limits: &HistoryRetention,
    encryption: &Encryption,
) -> Result<(), DatabaseFailure> {
    let mut saved = Vec::with_capacity(changes.len());
    for change in changes {
        let Some(mut next) = ChangeInProgress::new(&change.origin) else {
            continue;
        };
        change
            .rows
            .iter()
            .for_each(|row| next.add(EncodedChange::of(row, encryption)));
        saved.push(next);
    }
    save(write, saved, order, limits, encryption)
}

/// Makes the history start now, as earlier changes may be missing.
pub(super) fn restart(write: &WriteTransaction) -> Result<(), DatabaseFailure> {
    let (mut facts, now) = (write.open_table(METADATA)?, row::now());
    facts.insert(SINCE, now)?;
    facts.insert(GAP, now)?;
    Ok(())
}

/// Where new changes are placed in the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HistoryOrder {
    /// After all others, even if the clock was set back. For a single node.
    AsSaved,
    /// At the time of their origin, which is the same on all nodes.
    ByTime,
    /// The same, but joined with what the history has of them. In a cluster, a change can arrive in
    /// parts, and after a copy of it.
    Joined,
}

/// Adds changes to the history and deletes old ones.
pub(super) fn save(
    write: &WriteTransaction,
    changes: Vec<ChangeInProgress>,
    order: HistoryOrder,
    limits: &HistoryRetention,
    encryption: &Encryption,
) -> Result<(), DatabaseFailure> {
    let mut history = HistoryTables::open(write)?;
    let mut added = 0;
    for mut change in changes {
        change
            .rows
            .retain(|row| row.missed || !row.is_unchanged(encryption));
        if !change.rows.is_empty() {
            added += change.rows.len() as u64;
            if order == HistoryOrder::AsSaved {
                let latest = change.fields.at + MAX_SETBACK;
                change.fields.at = change.fields.at.max(history.newest_time(latest)?);
                history.facts.insert(ALONE_UNTIL, change.fields.at)?;
            }
            match order {
                HistoryOrder::Joined => history.join(change)?,
                _ => history.add(&change)?,
            }
        }
    }
    if added > 0 {
        history.prune(limits, PRUNED.max(added * 2))?;
        history.close()?;
    }
    Ok(())
}

/// Deletes a batch of expired changes. Returns whether there were any.
pub(super) fn delete_expired(
    write: &WriteTransaction,
    limits: &HistoryRetention,
) -> Result<bool, DatabaseFailure> {
    let mut history = HistoryTables::open(write)?;
    let has_deleted = history.prune(limits, PRUNED)?;
    history.close()?;
    Ok(has_deleted)
}

enum IndexEdit {
    Add,
    Remove,
}

struct HistoryTables<'t> {
    changes: Table<'t, (u64, u64), &'static [u8]>,
    rows: Table<'t, (u64, u32), &'static [u8]>,
    ids: Table<'t, (u128, u64), u64>,
    by_row: Table<'t, (u128, u64, u64), ()>,
    /// The keys that [`Self::update_index`] still has to add to `by_row`, or to remove from it.
    index_edits: Vec<((u128, u64, u64), IndexEdit)>,
    facts: Table<'t, &'static str, u64>,
    since: u64,
    next: u64,
    bytes: u64,
}

impl<'t> HistoryTables<'t> {
    fn open(write: &'t WriteTransaction) -> Result<Self, DatabaseFailure> {
        let facts = write.open_table(METADATA)?;
        let since = facts.get(SINCE)?.map_or_else(row::now, |fact| fact.value());
        let next = facts.get(NEXT)?.map_or(0, |fact| fact.value());
        let bytes = facts.get(BYTES)?.map_or(0, |fact| fact.value());
        Ok(Self {
            changes: write.open_table(CHANGES)?,
            rows: write.open_table(CHANGED_ROWS)?,
            ids: write.open_table(CHANGE_IDS)?,
            by_row: write.open_table(CHANGES_OF_ROWS)?,
            index_edits: Vec::new(),
            facts,
            since,
            next,
            bytes,
        })
    }

    fn add(&mut self, change: &ChangeInProgress) -> Result<(), DatabaseFailure> {
        let (at, number) = (change.fields.at, self.next);
        self.next += 1;
        let mut header = ChangeHeader {
            origin: serde_json::from_str(&change.origin).expect("it was parsed before"),
            rows: BTreeMap::new(),
            bytes: 0,
        };

        // The number is new, so the rows replace nothing.
        let mut sizes = Vec::with_capacity(change.rows.len());
        let entries = (0_u32..).zip(&change.rows).map(|(nth, row)| {
            let bytes = row.encode();
            sizes.push(bytes.len() as u64 + ROW_OVERHEAD);
            ((number, nth), bytes)
        });
        insert_all(&mut self.rows, entries)?;
        for (row, size) in change.rows.iter().zip(sizes) {
            self.count_row(at, row, size, &mut header)?;
        }

        self.index_rows((at, number), &change.rows);
        self.put_header((at, number), &header)?;
        for id in [Some(change.fields.id), change.fields.group]
            .into_iter()
            .flatten()
        {
            self.ids.insert((id.as_u128(), number), at)?;
        }
        Ok(())
    }

    /// Saves a row of a change, and counts it in the header.
    fn put_row(
        &mut self,
        (at, number): HistoryPosition,
        nth: u32,
        row: &EncodedChange,
        header: &mut ChangeHeader<'_>,
    ) -> Result<(), DatabaseFailure> {
        let bytes = row.encode();
        let replaced = self.rows.insert((number, nth), bytes.as_slice())?;
        let freed = replaced.map_or(0, |former| former.value().len() as u64 + ROW_OVERHEAD);
        for total in [&mut header.bytes, &mut self.bytes] {
            *total = total.saturating_sub(freed);
        }
        self.count_row(at, row, bytes.len() as u64 + ROW_OVERHEAD, header)
    }

    /// Counts a saved row of this size in the header of its change, and in the whole history.
    fn count_row(
        &mut self,
        at: u64,
        row: &EncodedChange,
        size: u64,
        header: &mut ChangeHeader<'_>,
    ) -> Result<(), DatabaseFailure> {
        header.bytes += size;
        self.bytes += size;
        header.rows.entry(row.entity).or_default()[row.kind()] += 1;
        if row.missed {
            // the clock of another node may be wrong
            self.mark_gap(at.min(row::now()))?;
        }
        Ok(())
    }

    /// Lets a change be found by these rows.
    fn index_rows(&mut self, (at, number): HistoryPosition, rows: &[EncodedChange]) {
        for row in rows {
            self.index_edits
                .push(((row.id, at, number), IndexEdit::Add));
        }
    }

    /// Brings `by_row` up to date. The IDs of each large change are spread over all of its pages,
    /// which don't fit into the cache. So the edits of all changes are made in one sorted pass.
    fn update_index(&mut self) -> Result<(), DatabaseFailure> {
        self.index_edits.sort_by_key(|(key, _)| *key);
        for (key, edit) in self.index_edits.drain(..) {
            match edit {
                IndexEdit::Add => self.by_row.insert(key, ())?,
                IndexEdit::Remove => self.by_row.remove(key)?,
            };
        }
        Ok(())
    }

    fn put_header(
        &mut self,
        position: HistoryPosition,
        header: &ChangeHeader<'_>,
    ) -> Result<(), DatabaseFailure> {
        let header = serde_json::to_vec(header).expect("a header has a text");
        self.changes.insert(position, header.as_slice())?;
        Ok(())
    }

    /// Notes that changes before this time may be missing.
    fn mark_gap(&mut self, at: u64) -> Result<(), DatabaseFailure> {
        if at >= self.since {
            self.since = at;
            self.facts.insert(GAP, at)?;
        }
        Ok(())
    }

    /// Deletes changes that are too old or too many, until about `rows` rows were deleted.
    /// Returns whether there were any.
    fn prune(&mut self, limits: &HistoryRetention, rows: u64) -> Result<bool, DatabaseFailure> {
        let HistoryLimits { age, bytes } = limits.get();
        let start = clock::expiry_cutoff(age);
        let mut deleted = 0;
        while deleted < rows {
            let Some((at, number, header)) = self.first()? else {
                break;
            };
            if at > start && self.bytes <= bytes {
                break;
            }
            let hour = row::now() / 3_600_000;
            if at > start && limits.warned.swap(hour, Ordering::Relaxed) != hour {
                tracing::warn!(
                    "the history has reached change_history_size; deleting changes before \
                     change_history_ttl"
                );
            }
            deleted += 1 + self.delete(at, number, &header)?;
        }
        Ok(deleted > 0)
    }

    /// The time of the newest change before `end`; 0 if there is none.
    fn newest_time(&self, end: u64) -> Result<u64, DatabaseFailure> {
        let newest = self.changes.range(..(end, 0))?.next_back().transpose()?;
        Ok(newest.map_or(0, |(key, _)| key.value().0))
    }

    fn first(&self) -> Result<Option<(u64, u64, Option<StoredHeader>)>, DatabaseFailure> {
        let Some((key, header)) = self.changes.first()? else {
            return Ok(None);
        };
        let (at, number) = key.value();
        Ok(Some((
            at,
            number,
            serde_json::from_slice(header.value()).ok(),
        )))
    }

    /// Returns the number of deleted rows.
    fn delete(
        &mut self,
        at: u64,
        number: u64,
        header: &Option<StoredHeader>,
    ) -> Result<u64, DatabaseFailure> {
        let mut ids = Vec::new();
        for entry in self.rows.range((number, 0)..=(number, u32::MAX))? {
            let (_, bytes) = entry?;
            ids.extend(DecodedChange::decode(bytes.value()).map(|row| row.id));
        }
        self.rows
            .retain_in((number, 0)..=(number, u32::MAX), |_, _| false)?;
        for id in &ids {
            self.index_edits
                .push(((*id, at, number), IndexEdit::Remove));
        }
        if let Some(header) = header {
            for field in ["id", "group"] {
                let id = header.origin.get(field).and_then(|id| id.as_str());
                if let Some(id) = id.and_then(|id| id.parse::<Uuid>().ok()) {
                    self.ids.remove((id.as_u128(), number))?;
                }
            }
            self.bytes = self.bytes.saturating_sub(header.bytes);
        }
        self.changes.remove((at, number))?;
        self.since = self.since.max(at.saturating_add(1));
        Ok(ids.len() as u64)
    }

    fn close(mut self) -> Result<(), DatabaseFailure> {
        self.update_index()?;
        for (name, number) in [(SINCE, self.since), (NEXT, self.next), (BYTES, self.bytes)] {
            self.facts.insert(name, number)?;
        }
        Ok(())
    }
}

/// The encoded row before an edit.
pub(super) fn former(bytes: Option<redb::AccessGuard<'_, &'static [u8]>>) -> Option<Vec<u8>> {
    bytes.map(|bytes| bytes.value().to_vec())
}

/// An encoded row; `None` if this version cannot read it.
pub(super) fn decoded(
    entity: &str,
    id: u128,
    bytes: Option<&[u8]>,
    encryption: &Encryption,
) -> Result<Option<Arc<Row>>, DatabaseFailure> {
    let Some(bytes) = bytes else { return Ok(None) };
    Ok(super::unwrap(entity, id, bytes, encryption)?
        .ok()
        .map(Arc::new))
}
