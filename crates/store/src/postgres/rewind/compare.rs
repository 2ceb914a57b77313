//! Compares a node's copy with a database that lacks some of its changes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use sqlx::PgConnection;
use troop_catalog::Row;
use troop_catalog::history::{ChangeHistory, ChangedRow, HistoryFilter};
use troop_plugin::entities;

use super::fork::{self, LoggedChange};
use super::merge::{self, FormerVersion, RowName};
use super::notes::{OriginNotes, RecoveryNote, creation_mark, discard_mark};
use crate::embedded::journal::{JournalEntry, change_mark};
use crate::embedded::position::Position;
use crate::embedded::revocations::Revocation;
use crate::postgres::log::{self, DatabaseState, LoggedEdit};
use crate::postgres::server::PostgresServer;
use crate::postgres::{PostgresError, history};
use crate::{EmbeddedStore, Store, StoreError};

/// Number of changes whose edits are read with one query.
const PAGE: usize = 100;
/// How far a node's corrected clock may be behind the database's, in milliseconds.
const CLOCK_TOLERANCE: u64 = 1_000;

/// What a node has on its disk.
pub struct NodeCopy {
    pub position: Position,
    pub rows: Vec<Arc<Row>>,
    /// It ends with `position`.
    journal: Vec<JournalEntry>,
    revocations: Vec<Revocation>,
    /// See [`DatabaseState::tables`].
    tables: Option<u64>,
}

impl NodeCopy {
    pub fn read(store: &EmbeddedStore, position: Position) -> Result<Self, StoreError> {
        let mut journal = store.journal()?;
        if journal.last().map(|entry| entry.version) != Some(position.version) {
            // An earlier version of Troop has written the copy. Its history tells how recent it is.
            let newest = store.page(&HistoryFilter::default(), None, 1).ok();
            let newest = newest.and_then(|page| Some(page.changes.first()?.position.0));
            journal = vec![JournalEntry {
                version: position.version,
                mark: position.commit.as_u128(),
                at: newest.unwrap_or_else(troop_catalog::row::now),
                is_change: false,
            }];
        }

        Ok(Self {
            position,
            rows: store.load()?.rows,
            journal,
            revocations: store.revocations()?,
            tables: store.tables_id()?,
        })
    }

    /// The credentials that the node has seen deleted since a time, and that it still lacks.
    fn revoked_since(&self, time: u64) -> HashSet<RowName> {
        let recent = self.revocations.iter();
        let recent = recent.filter(|revoked| revoked.at + CLOCK_TOLERANCE >= time);
        let mut names: HashSet<RowName> = recent
            .map(|revoked| (revoked.entity.name, revoked.id))
            .collect();

        for row in &self.rows {
            names.remove(&(row.schema.name, row.id));
        }
        names
    }
}

/// What has happened to a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewindCause {
    /// A standby has taken over without the last changes.
    Failover,
    /// Somebody has wanted an earlier state, or a standby that was far behind has taken over.
    Restore,
    /// It is empty or another database, and nobody has confirmed that.
    Replacement,
}

/// How a database differs from a node's copy.
pub struct Comparison {
    pub cause: RewindCause,
    /// The database's rows.
    pub rows: Vec<Arc<Row>>,
    /// All rows that differ, whichever side has changed them.
    pub differences: Vec<ChangedRow>,
    /// Those of them that have a lost change.
    pub lost: Vec<ChangedRow>,
    /// The credentials whose creation and revocation are both lost, so that neither side has them.
    /// It leaves out those that another node has already announced.
    pub vanished: Vec<RowName>,
    /// Tells other nodes that this one has dealt with its lost versions.
    pub note: RecoveryNote,
    /// Whether another node has already said that about all these versions.
    pub is_noted: bool,
}

/// Call it in the transaction that has locked `state`. `contact` is the database's time when it
/// last had the node's changes.
pub async fn compare(
    server: &PostgresServer,
    connection: &mut PgConnection,
    own: &NodeCopy,
    state: &DatabaseState,
    contact: Option<i64>,
) -> Result<Comparison, PostgresError> {
    let (latest, version) = (state.position, own.position.version);
    let is_same_database = latest.database == own.position.database;
    let log = read_log(server, connection).await?;
    let fork = match is_same_database {
        true if log.is_empty() => latest.version,
        true => fork::last_common(&own.journal, &log).unwrap_or(0),
        false => 0,
    };

    // Changes that other nodes have written again are not newer than those of this node.
    let (mut newer, mut notes, mut discarded) = (Vec::new(), Vec::new(), HashSet::new());
    for change in log.iter().filter(|change| change.version > fork) {
        let found = OriginNotes::of(&change.origin);
        discarded.extend(found.discards);
        match found.recovery.filter(|note| note.concerns(own.position)) {
            Some(note) => notes.push(note),
            None => newer.push(change),
        }
    }
    let (mut changed, has_all_edits) = changed_rows(server, connection, &newer, fork).await?;
    let is_certain = has_all_edits && log.first().is_none_or(|first| first.version <= fork + 1);

    // If a revoked credential is in the database again, another node has copied it from Kong's
    // tables without knowing of the revocation. That doesn't count as a newer change.
    let last_common = log.iter().find(|change| change.version == fork);
    let mut revoked = own.revoked_since(last_common.map_or(0, |change| change.at));
    changed.retain(|name, former| {
        !(matches!(former, FormerVersion::Known(None)) && revoked.contains(name))
    });

    let rows = log::everything(server, connection, latest).await?;
    let rows = rows.into_rows();
    let differences = merge::differences(&own.rows, &rows);
    let last_change = own.journal.last().map_or(0, |entry| entry.at);
    let mut lost = merge::lost(&differences, &changed, last_change);
    lost.retain(|row| !discarded.contains(&discard_mark(row)));
    lost.iter_mut().for_each(|row| row.missed |= !is_certain);

    for row in &differences {
        revoked.remove(&merge::name(row));
    }
    revoked.retain(|name| !discarded.contains(&creation_mark(*name)));

    // A node that was further ahead knows better, and so does whoever has confirmed the database.
    let is_overtaken = |note: &RecoveryNote| note.until > version || note.discards_all;
    if notes.iter().any(is_overtaken) || !is_same_database && own.rows.is_empty() {
        lost.clear();
    }

    let (contact, now) = (contact.map(i64::cast_unsigned), state.now.cast_unsigned());
    let has_same_files = is_same_database && own.tables == Some(state.tables);
    // A node that has restarted can't tell when the database failed, but another one may have.
    let is_recent = fork::is_within_lag(&own.journal, fork, contact, now) || !notes.is_empty();
    let has_target = has_recovery_target(server, connection).await?;
    let starts_anew = fork == 0 || rows.is_empty();
    let drops_rows = !own.rows.is_empty() && !differences.is_empty();
    let may_be_standby = has_same_files && !has_target;
    let cause = if may_be_standby && is_recent {
        RewindCause::Failover
    } else if starts_anew && drops_rows && notes.is_empty() {
        RewindCause::Replacement
    } else {
        RewindCause::Restore
    };
    tracing::debug!(
        ?cause,
        version,
        fork,
        latest = latest.version,
        is_same_database,
        has_same_files,
        is_recent,
        has_target,
        is_certain,
        "compared the database with this node's copy"
    );

    Ok(Comparison {
        cause,
        rows,
        differences,
        lost,
        vanished: Vec::from_iter(revoked),
        note: RecoveryNote {
            database: own.position.database,
            fork: fork.min(version - 1),
            until: version,
            discards_all: false,
        },
        is_noted: notes.iter().any(|note| note.until >= version),
    })
}

/// The database's log without its edits, oldest first.
async fn read_log(
    server: &PostgresServer,
    connection: &mut PgConnection,
) -> Result<Vec<LoggedChange>, PostgresError> {
    let query = sqlx::query_as::<_, (i64, String, i64, String, bool)>(
        "SELECT version, commit::text, floor(extract(epoch FROM at) * 1000)::bigint, \
         origin::text, edits IS NOT NULL FROM troop_changes ORDER BY version",
    );
    let log = server.within(query.fetch_all(connection)).await?;
    let changes = log
        .into_iter()
        .map(|(version, commit, at, origin, has_edits)| LoggedChange {
            version,
            commit: log::uuid(&commit).as_u128(),
            mark: change_mark(version, &origin),
            at: at.cast_unsigned(),
            origin,
            has_edits,
        });
    Ok(changes.collect())
}

/// The rows of these changes, which follow `fork`, and whether that is all of them. The history has
/// what rows were before, and large changes. Only the log has tokens and sessions.
async fn changed_rows(
    server: &PostgresServer,
    connection: &mut PgConnection,
    changes: &[&LoggedChange],
    fork: i64,
) -> Result<(HashMap<RowName, FormerVersion>, bool), PostgresError> {
    let history = history::read(server, connection, Some(fork)).await?;
    let mut recorded = HashMap::new();
    for change in history.changes {
        recorded.insert(change.origin, change.rows);
    }

    let (mut changed, mut is_complete) = (HashMap::new(), true);
    for page in changes.chunks(PAGE) {
        let mut versions = Vec::new();
        for change in page {
            if change.has_edits && !recorded.contains_key(change.origin.as_str()) {
                versions.push(change.version);
            }
        }
        let query = "SELECT version, edits::text FROM troop_changes WHERE version = ANY($1)";
        let query = sqlx::query_as::<_, (i64, String)>(query).bind(versions);
        let logged = server.within(query.fetch_all(&mut *connection)).await?;
        let logged: HashMap<i64, String> = logged.into_iter().collect();

        for change in page {
            if let Some(rows) = recorded.get(change.origin.as_str()) {
                for row in rows {
                    let former = FormerVersion::Known(row.before.clone());
                    changed.entry(merge::name(row)).or_insert(former);
                }
            } else if let Some(names) = logged.get(&change.version).and_then(|text| names(text)) {
                for name in names {
                    changed.entry(name).or_insert(FormerVersion::Unknown);
                }
            } else {
                is_complete = false;
            }
        }
    }
    Ok((changed, is_complete))
}

/// The rows in the edits of a logged change; `None` if the text can't be read.
fn names(edits: &str) -> Option<Vec<RowName>> {
    let edits: Vec<LoggedEdit> = serde_json::from_str(edits).ok()?;
    let names = edits
        .iter()
        .filter_map(|edit| Some((entities::entity(edit.entity)?.name, edit.id)));
    Some(names.collect())
}

/// Whether the server was recovered to a point in time. From PostgreSQL 12 on, that is a setting,
/// which stays when the recovery has ended.
async fn has_recovery_target(
    server: &PostgresServer,
    connection: &mut PgConnection,
) -> Result<bool, PostgresError> {
    let query = sqlx::query_scalar(
        "SELECT EXISTS (SELECT FROM pg_settings WHERE setting <> '' AND name IN ( \
         'recovery_target', 'recovery_target_lsn', 'recovery_target_name', \
         'recovery_target_time', 'recovery_target_xid'))",
    );
    server.within(query.fetch_one(connection)).await
}
