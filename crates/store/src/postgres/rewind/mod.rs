//! Makes a node agree again with a database that has gone back in time.
//!
//! The node locks the database and compares it with its own copy. After a failover, it writes the
//! lost changes again before it takes the database's configuration, so requests never notice that
//! they were gone. After a restore, it only writes the revocations. What it doesn't write, it saves
//! on its disk first. It doesn't take an empty or another database until a note in that database's
//! log says that somebody has confirmed it.
//!
//! The database can also lose both the creation and the revocation of a credential. The node then
//! announces the revocation, so that no node with an older copy, and no comparison with Kong's
//! tables, brings the credential back.

mod compare;
mod fork;
pub(super) mod guard;
mod merge;
mod notes;
mod saved;

use std::collections::HashSet;

use troop_catalog::history::ChangedRow;
use troop_catalog::{Catalog, Edit, StoredChange};
use uuid::Uuid;

use self::compare::{Comparison, NodeCopy, RewindCause};
use self::notes::RecoveryNote;
use super::log::{self, DatabaseState};
use super::{DatabaseSession, PostgresError, PostgresStore, connected, takeover};
use crate::StoreError;
pub use merge::{
    applicable, differences, is_revocation, is_superseded, revocations, sort_by_urgency,
};
pub(super) use saved::SavedLosses;

/// Maximum number of lost revocations that are logged one by one.
const MAX_LOGGED: usize = 100;

impl PostgresStore {
    /// The changes that the database has lost and this node has saved, revocations first. In each
    /// row, `after` is the version that was lost.
    pub fn lost_rows(&self) -> Vec<ChangedRow> {
        self.lost.as_ref().map_or_else(Vec::new, SavedLosses::list)
    }

    /// Makes all nodes forget these lost rows when they next follow the database. Blocks.
    pub fn discard_lost_rows(&self, rows: &[ChangedRow]) -> Result<(), PostgresError> {
        self.write_notes(&notes::discarding(rows.iter().map(notes::discard_mark)))
    }

    /// Whether the node keeps its configuration because the database is empty or another one.
    pub fn is_replaced(&self) -> bool {
        self.health.refused_database().is_some()
    }

    /// What [`Self::fill`] would change in a replaced database. Blocks.
    pub fn missing_rows(&self) -> Result<Vec<ChangedRow>, PostgresError> {
        self.in_transaction(async |session| {
            let (_, mut found) = self.compare_replaced(session).await?;
            merge::sort_by_urgency(&mut found.differences);
            Ok(found.differences)
        })
    }

    /// Gives a replaced database this node's configuration, after which all nodes follow it. Fails
    /// if that would change other rows than `expected`. Blocks.
    pub fn fill(&self, expected: &[ChangedRow]) -> Result<(), PostgresError> {
        let expected: HashSet<_> = expected.iter().map(merge::name).collect();
        self.in_transaction(async |session| {
            let (state, found) = self.compare_replaced(session).await?;
            let mut edits = Vec::with_capacity(found.differences.len());
            for row in found.differences {
                if !expected.contains(&merge::name(&row)) {
                    return Err(PostgresError::Conflict);
                }
                edits.push(match row.after {
                    Some(after) => Edit::Put(after),
                    None => Edit::Remove(row.entity, row.id),
                });
            }

            let changes = [found.note.change(edits)];
            self.write(session, &changes, state.position).await?;
            Ok(())
        })
    }

    /// Makes all nodes give up their configuration for that of a replaced database. Blocks.
    pub fn accept_replacement(&self) -> Result<(), PostgresError> {
        self.in_transaction(async |session| {
            let (state, mut found) = self.compare_replaced(session).await?;
            found.note.discards_all = true;
            let changes = [found.note.change(Vec::new())];
            self.write(session, &changes, state.position).await?;
            Ok(())
        })
    }

    /// Tells the nodes that still have a copy of a former database that this one has got its
    /// configuration, up to a version. They then follow this one. Blocks.
    pub fn supersede(&self, former: Uuid, version: u64) -> Result<(), PostgresError> {
        let note = RecoveryNote {
            database: former,
            fork: 0,
            until: i64::try_from(version).unwrap_or(i64::MAX),
            discards_all: false,
        };
        self.write_notes(&[note.change(Vec::new())])
    }

    /// Tells the nodes that still have a copy of one of these former databases to give it up, and
    /// to follow this one. Blocks.
    pub fn discard_databases(&self, former: &[Uuid]) -> Result<(), PostgresError> {
        let notes = former.iter().map(|database| RecoveryNote {
            database: *database,
            fork: 0,
            until: 0,
            discards_all: true,
        });
        let changes: Vec<_> = notes.map(|note| note.change(Vec::new())).collect();
        self.write_notes(&changes)
    }

    fn write_notes(&self, changes: &[StoredChange]) -> Result<(), PostgresError> {
        if changes.is_empty() {
            return Ok(());
        }

        // The node's own session may be in the middle of a change.
        let session = &mut DatabaseSession::default();
        self.wait(async {
            let state = self.lock_state(session).await?;
            self.write(session, changes, state.position).await?;
            Ok(())
        })
    }

    /// Runs work that locks a replaced database, and releases the lock if the work hasn't.
    fn in_transaction<T>(
        &self,
        work: impl AsyncFnOnce(&mut DatabaseSession) -> Result<T, PostgresError>,
    ) -> Result<T, PostgresError> {
        let mut session = self.session.lock();
        // If the catalog's actor is planning a change, the node follows the database again.
        if session.locked {
            return Err(PostgresError::Conflict);
        }

        // The server may have closed a connection that was idle.
        session.disconnect();
        let done = self.wait(work(&mut session));
        session.disconnect();
        done
    }

    /// Saves what the database has lost, or writes it again. Afterwards, the node can take the
    /// database's configuration. Fails with `LostChanges` if it must not.
    pub(super) async fn rejoin(&self, session: &mut DatabaseSession) -> Result<(), PostgresError> {
        let Some(saved) = &self.lost else {
            // A command has nothing to save, and reads the database anew when it is repeated.
            return Err(PostgresError::Conflict);
        };
        if self.is_still_replaced(session).await? {
            return Err(PostgresError::LostChanges);
        }

        let (state, found) = self.compare(session).await?;
        let mut lost = found.lost;
        let wanted = match found.cause {
            RewindCause::Failover => lost.clone(),
            RewindCause::Restore => merge::revocations(&lost),
            RewindCause::Replacement => {
                self.health.refuse_database(state.position);
                return Err(PostgresError::LostChanges);
            }
        };

        let mut edits = Vec::new();
        if !wanted.is_empty() {
            edits = replay(&Catalog::of(found.rows), &wanted, &mut lost);
        }
        let (written, left) = (edits.len(), lost.len());
        log_revocations(&lost);
        saved.add(lost).map_err(|error| unsaved(&error))?;

        let connection = connected(&mut session.connection, &self.server).await?;
        takeover::keep_out(&self.server, connection, &found.vanished).await?;
        let mut changes = notes::discarding(found.vanished.into_iter().map(notes::creation_mark));

        // Even without edits, the note keeps a node with fewer changes from writing them.
        if found.cause == RewindCause::Failover && (written > 0 || !found.is_noted) {
            changes.push(found.note.change(edits));
        } else if written > 0 {
            // A note would make the other nodes write all of their lost changes.
            changes.push(notes::import(edits));
        }
        if !changes.is_empty() {
            self.write(session, &changes, state.position).await?;
        }
        session.disconnect();

        tracing::warn!(
            cause = ?found.cause,
            written_again = written,
            saved = left,
            "the database lacked changes of this node, which now follows it again; `troop changes \
             lost` lists those that were saved"
        );
        Ok(())
    }

    /// Whether the database is unchanged since the node has refused it. A restore may still be
    /// loading the entities of the node's own database, so that is compared each time.
    async fn is_still_replaced(
        &self,
        session: &mut DatabaseSession,
    ) -> Result<bool, PostgresError> {
        let Some((refused, own)) = self.health.refused_database().zip(session.position) else {
            return Ok(false);
        };
        let connection = connected(&mut session.connection, &self.server).await?;
        let latest = log::state(&self.server, connection, false).await?.position;
        Ok(latest == refused && (latest.database != own.database || latest.version == 0))
    }

    /// Locks the database, and compares it with the node's copy.
    async fn compare(
        &self,
        session: &mut DatabaseSession,
    ) -> Result<(DatabaseState, Comparison), PostgresError> {
        let (Some(saved), Some(copy), Some(position)) =
            (&self.lost, &mut session.copy, session.position)
        else {
            return Err(PostgresError::Conflict);
        };

        // The first error of the copy has been logged.
        self.health.write_copy(copy, 0, |copy| drop(copy.retry()));
        if copy.is_behind() {
            return Err(PostgresError::Diverged);
        }
        let own = NodeCopy::read(&saved.store, position).map_err(|error| unsaved(&error))?;

        let state = self.lock_state(session).await?;
        let connection = connected(&mut session.connection, &self.server).await?;
        let contact = self.health.contact();
        let found = compare::compare(&self.server, connection, &own, &state, contact).await?;
        Ok((state, found))
    }

    /// The same, but fails if the database is not replaced, as another node may have filled it.
    async fn compare_replaced(
        &self,
        session: &mut DatabaseSession,
    ) -> Result<(DatabaseState, Comparison), PostgresError> {
        let (state, found) = self.compare(session).await?;
        match found.cause {
            RewindCause::Replacement => Ok((state, found)),
            _ => Err(PostgresError::Conflict),
        }
    }

    /// Begins a transaction in which no other node can change anything.
    async fn lock_state(
        &self,
        session: &mut DatabaseSession,
    ) -> Result<DatabaseState, PostgresError> {
        let connection = connected(&mut session.connection, &self.server).await?;
        let begin = sqlx::raw_sql("BEGIN").execute(&mut *connection);
        self.server.within(begin).await?;
        session.locked = true;

        let state = log::state(&self.server, connection, true).await?;
        state.migrations.check()?;
        Ok(state)
    }
}

/// The edits that write the `wanted` rows again without undoing newer changes. Removes those that
/// it writes from `lost`.
fn replay(catalog: &Catalog, wanted: &[ChangedRow], lost: &mut Vec<ChangedRow>) -> Vec<Edit> {
    let chosen = applicable(catalog, wanted, false);
    let names: HashSet<_> = chosen.iter().map(merge::name).collect();
    match merge::plan(catalog, chosen, false) {
        Ok(plan) => {
            lost.retain(|row| !names.contains(&merge::name(row)));
            plan.edits
        }
        Err(error) => {
            tracing::debug!(code = error.code, "lost changes don't fit together");
            Vec::new()
        }
    }
}

/// Names the lost revocations in the log, which may outlive the node's disk.
fn log_revocations(lost: &[ChangedRow]) {
    let mut revocations = Vec::from_iter(lost.iter().filter(|row| is_revocation(row)).cloned());
    merge::sort_by_urgency(&mut revocations);
    let named = revocations.iter().take(MAX_LOGGED);
    let named = Vec::from_iter(named.map(|row| format!("{} {}", row.entity.name, row.id)));
    if !named.is_empty() {
        tracing::error!(
            count = revocations.len(),
            rows = named.join(", "),
            "the database has lost revocations; make them again with `troop changes lost --apply`"
        );
    }
}

/// Logs why the node's disk has failed, as the resulting error has no room for that.
fn unsaved(error: &StoreError) -> PostgresError {
    tracing::error!(%error, "cannot save the changes that the database has lost");
    PostgresError::Diverged
}
