//! Whether PostgreSQL can be used, for the log, metrics and the Admin API.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::PostgresError;
use super::copy::LocalCopy;
use crate::embedded::position::Position;

/// How long a write to the copy may take before the node counts as behind.
const MAX_SAVE_TIME: Duration = Duration::from_secs(10);
/// How much longer it may take for each row, as a node with a CPU limit is slow but not stuck.
const TIME_PER_ROW: Duration = Duration::from_millis(2);

#[derive(Default)]
pub struct PostgresHealth {
    outage: Mutex<Option<Outage>>,
    /// The version that is in effect on this node.
    position: watch::Sender<Option<Position>>,
    /// Whether a task notices when PostgreSQL is available again.
    is_watched: AtomicBool,
    has_caught_up: AtomicBool,
    /// Why the node can't read changes that the database has.
    behind: Mutex<Option<PostgresError>>,
    /// Why the node can't find out whether the database has changed, although the server responds.
    refusal: Mutex<Option<PostgresError>>,
    /// The first and the latest time at which the server has refused the node's login or queries,
    /// since it has last accepted them.
    refused_between: Mutex<Option<(Instant, Instant)>>,
    /// The database's time when it last had all changes of the node, in milliseconds since the Unix
    /// epoch.
    contact: Mutex<Option<i64>>,
    /// The state of an empty or another database, whose configuration the node doesn't take.
    refused_database: Mutex<Option<Position>>,
    /// Whether the node has a configuration, while the database has no tables or is refused.
    keeps_configuration: watch::Sender<bool>,
    /// When the current write to the node's copy must be done.
    save_deadline: Mutex<Option<Instant>>,
    is_copy_behind: AtomicBool,
    /// Whether the server was read-only since the node last read changes.
    may_have_moved: AtomicBool,
}

struct Outage {
    since: Instant,
    /// Whether a change has already waited in vain.
    is_certain: bool,
    error: PostgresError,
}

impl PostgresHealth {
    /// Whether PostgreSQL responds to this node's queries with a database that the node follows,
    /// even if it accepts no changes.
    pub fn is_reachable(&self) -> bool {
        self.refusal().is_none()
            && !self
                .problem()
                .is_some_and(|error| error.is_lost_connection() || error.is_disagreement())
    }

    /// Why PostgreSQL can't be used.
    pub fn problem(&self) -> Option<PostgresError> {
        let outage = self.outage.lock();
        outage.as_ref().map(|outage| outage.error.clone())
    }

    /// Why the node can't read changes that it knows the database to have. This outlasts outages.
    pub fn behind(&self) -> Option<PostgresError> {
        self.behind.lock().clone()
    }

    /// The database has changes that can't be read. Commands and nodes that are starting fail or
    /// read everything instead.
    pub(super) fn fell_behind(&self, error: &PostgresError) {
        if self.is_watched.load(Ordering::Relaxed)
            && self.behind.lock().replace(error.clone()).is_none()
        {
            tracing::error!(%error, "cannot follow the changes of other nodes; this node is not \
                ready, and its Admin API is closed");
        }
    }

    /// Whether the node's copy, and with it its history, lacks changes that are in effect.
    pub fn is_copy_behind(&self) -> bool {
        self.is_copy_behind.load(Ordering::Acquire)
    }

    /// Writes the copy's unsaved rows and this many new ones, and records how that goes.
    pub(super) fn write_copy(
        &self,
        copy: &mut LocalCopy,
        new_rows: usize,
        write: impl FnOnce(&mut LocalCopy),
    ) {
        let limit = save_limit(copy.unsaved_rows() + new_rows);
        *self.save_deadline.lock() = Some(Instant::now() + limit);
        write(copy);
        *self.save_deadline.lock() = None;
        self.is_copy_behind
            .store(copy.is_behind(), Ordering::Release);
    }

    /// Whether a write to the copy keeps all changes from taking effect, including its own.
    pub(super) fn disk_hangs(&self) -> bool {
        let deadline = *self.save_deadline.lock();
        deadline.is_some_and(|deadline| Instant::now() > deadline)
    }

    /// Why PostgreSQL refuses this node, while others may make changes. This outlasts outages.
    fn refusal(&self) -> Option<PostgresError> {
        self.refusal.lock().clone()
    }

    /// For how long PostgreSQL has refused the node's login or queries. An outage after the latest
    /// refusal doesn't count, because no other node can make changes then.
    pub fn refused_for(&self) -> Duration {
        let times = *self.refused_between.lock();
        times.map_or(Duration::ZERO, |(first, latest)| latest - first)
    }

    /// Why the node may lack changes of others, although the server responds.
    pub fn outdated(&self) -> Option<PostgresError> {
        self.behind().or_else(|| self.refusal())
    }

    /// The node has failed to look for changes. The error replaces earlier reasons for that.
    pub(super) fn failed_to_check(&self, error: &PostgresError) {
        for reason in [&self.behind, &self.refusal] {
            if let Some(reason) = &mut *reason.lock() {
                reason.clone_from(error);
            }
        }
        let is_configured = self.position().is_some_and(|own| own.version > 0);
        if *error == PostgresError::NeedsBootstrap && is_configured {
            self.keeps_configuration.send_replace(true);
        }

        // the server has responded to the queries, and the node knows whether it is behind
        let is_compared = *error == PostgresError::LostChanges
            || (error.prevents_following() && !error.is_refusal() && self.behind().is_some());
        if is_compared {
            *self.refusal.lock() = None;
        }

        // Nobody can revoke a credential in a database without tables.
        if is_compared || *error == PostgresError::NeedsBootstrap {
            *self.refused_between.lock() = None;
        } else if error.is_refusal() {
            let now = Instant::now();
            self.refused_between.lock().get_or_insert((now, now)).1 = now;
        }

        if error.is_refusal()
            && self.is_watched.load(Ordering::Relaxed)
            && self.refusal.lock().replace(error.clone()).is_none()
        {
            tracing::error!(%error, "PostgreSQL refuses this node; it handles requests with a \
                configuration that may be outdated, and its Admin API is closed");
        }
    }

    /// The server is or was read-only, so open connections may lead to a former primary.
    pub(super) fn set_may_have_moved(&self) {
        self.may_have_moved.store(true, Ordering::Release);
    }

    pub(super) fn take_may_have_moved(&self) -> bool {
        self.may_have_moved.swap(false, Ordering::Acquire)
    }

    pub(super) fn contact(&self) -> Option<i64> {
        *self.contact.lock()
    }

    pub(super) fn set_contact(&self, time: i64) {
        *self.contact.lock() = Some(time);
    }

    pub(super) fn refused_database(&self) -> Option<Position> {
        *self.refused_database.lock()
    }

    pub(super) fn keeps_configuration(&self) -> watch::Receiver<bool> {
        self.keeps_configuration.subscribe()
    }

    /// The node keeps its configuration, until it has caught up with some database.
    pub(super) fn refuse_database(&self, state: Position) {
        *self.refused_database.lock() = Some(state);
        self.keeps_configuration.send_replace(true);
    }

    /// Whether the node has had the database's configuration since its start, not only its copy.
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    /// The database's configuration is in effect on this node.
    pub(super) fn caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Release);
        *self.refused_database.lock() = None;
        self.keeps_configuration.send_if_modified(std::mem::take);
        *self.refused_between.lock() = None;
        let refusal = self.refusal.lock().take();
        if refusal.is_some() {
            self.recover_from(PostgresError::is_refusal);
        }
        let behind = self.behind.lock().take();
        if let Some(reason) = behind.or(refusal) {
            self.recover_from(|error| *error == reason && error.prevents_following());
            tracing::info!("following the changes of other nodes again");
        }
    }

    /// The version that is in effect on this node.
    pub fn position(&self) -> Option<Position> {
        *self.position.borrow()
    }

    pub(super) fn positions(&self) -> watch::Receiver<Option<Position>> {
        self.position.subscribe()
    }

    pub(super) fn set_position(&self, position: Option<Position>) {
        self.position.send_replace(position);
    }

    /// Whether a version of the same database is later than the one in effect.
    pub(super) fn lacks(&self, other: Position) -> bool {
        self.position()
            .is_none_or(|own| own.database == other.database && own.version < other.version)
    }

    pub(super) fn watch(&self) {
        self.is_watched.store(true, Ordering::Relaxed);
    }

    /// Why changes are rejected without asking PostgreSQL: it has not been available for longer
    /// than `patience`.
    pub(super) fn known_outage(&self, patience: Duration) -> Option<PostgresError> {
        let outage = self.outage.lock();
        let outage = outage.as_ref()?;
        let is_known = self.is_watched.load(Ordering::Relaxed)
            && outage.error.is_lost_connection()
            && (outage.is_certain || outage.since.elapsed() > patience);
        is_known.then(|| outage.error.clone())
    }

    /// PostgreSQL responds.
    pub(super) fn reached(&self) {
        self.recover_from(PostgresError::is_lost_connection);
    }

    /// The database has the same version as this node, for example after another restore.
    pub(super) fn matches(&self) {
        self.recover_from(PostgresError::is_disagreement);
    }

    /// Changes were read, but not written.
    pub(super) fn read(&self) {
        self.recover_from(|error| !error.prevents_writes());
    }

    /// The server accepts writes, unless its disk is full.
    pub(super) fn writable(&self) {
        self.recover_from(|error| matches!(error, PostgresError::ReadOnly { .. }));
    }

    /// No other session holds a lock that changes need.
    pub(super) fn unlocked(&self) {
        self.recover_from(|error| *error == PostgresError::Locked);
    }

    /// Changes were written.
    pub(super) fn written(&self) {
        self.recover_from(|_| true);
    }

    fn recover_from(&self, recovered: impl Fn(&PostgresError) -> bool) {
        let ended = self
            .outage
            .lock()
            .take_if(|outage| recovered(&outage.error));
        if let Some(outage) = ended {
            let seconds = outage.since.elapsed().as_secs();
            tracing::info!(seconds, "PostgreSQL can be used again");
        }
    }

    /// Further changes don't need to wait.
    pub(super) fn give_up(&self) {
        if let Some(outage) = &mut *self.outage.lock() {
            outage.is_certain = true;
        }
    }

    pub(super) fn failed(&self, error: &PostgresError) {
        if *error == PostgresError::Conflict {
            return;
        }
        let mut outage = self.outage.lock();
        match &mut *outage {
            Some(outage) if outage.error == *error => {}
            Some(outage) => {
                tracing::warn!(%error, "still cannot use PostgreSQL");
                outage.error = error.clone();
            }
            None => {
                tracing::error!(%error, "cannot use PostgreSQL; changes of the configuration are \
                    rejected, requests are handled as before");
                *outage = Some(Outage {
                    since: Instant::now(),
                    is_certain: false,
                    error: error.clone(),
                });
            }
        }
    }
}

fn save_limit(rows: usize) -> Duration {
    MAX_SAVE_TIME + TIME_PER_ROW * u32::try_from(rows).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_write_may_take_longer() {
        assert_eq!(save_limit(1).as_secs(), 10);
        assert_eq!(save_limit(20_000).as_secs(), 50);
    }

    fn unavailable() -> PostgresError {
        PostgresError::Unavailable {
            server: "db:5432".to_owned(),
            reason: "connection refused".to_owned(),
        }
    }

    #[test]
    fn changes_fail_immediately_only_during_known_outages() {
        let health = PostgresHealth::default();
        assert!(health.is_reachable());
        health.failed(&unavailable());
        assert!(!health.is_reachable());
        assert_eq!(health.known_outage(Duration::ZERO), None);
        health.watch();
        assert_eq!(health.known_outage(Duration::ZERO), Some(unavailable()));
        assert_eq!(health.known_outage(Duration::from_secs(60)), None);
        health.give_up();
        let known = health.known_outage(Duration::from_secs(60));
        assert_eq!(known, Some(unavailable()));
        health.reached();
        assert_eq!(health.known_outage(Duration::ZERO), None);
    }

    /// Reports an error as `PostgresStore::follow` does.
    fn fail(health: &PostgresHealth, error: &PostgresError) {
        health.watch();
        if error.prevents_following() && !error.is_refusal() {
            health.fell_behind(error);
        }
        health.failed(error);
        health.failed_to_check(error);
    }

    #[test]
    fn the_latest_error_is_the_reason() {
        use PostgresError::{Diverged, LostChanges, NeedsBootstrap, NeedsMigrations};
        for first in [NeedsBootstrap, NeedsMigrations, Diverged] {
            for (last, is_reachable) in [
                (NeedsBootstrap, false),
                (unavailable(), false),
                (NeedsMigrations, true),
                (LostChanges, false),
                (Diverged, false),
            ] {
                let health = PostgresHealth::default();
                fail(&health, &first);
                fail(&health, &last);
                // an empty database alone doesn't close the Admin API
                let is_empty = first == NeedsBootstrap && last == LostChanges;
                let case = format!("{first:?}, {last:?}");
                assert_eq!(
                    health.outdated(),
                    (!is_empty).then(|| last.clone()),
                    "{case}"
                );
                assert_eq!(health.problem(), Some(last), "{case}");
                assert_eq!(health.is_reachable(), is_reachable, "{case}");
                health.caught_up();
                health.matches();
                health.reached();
                assert_eq!(health.outdated().or(health.problem()), None, "{case}");
            }
        }
    }

    #[test]
    fn only_refusals_count_toward_the_time_that_a_node_is_refused() {
        let refused = PostgresError::Refused {
            server: "db:5432".to_owned(),
            reason: "password authentication failed".to_owned(),
        };
        let health = PostgresHealth::default();
        let start = Instant::now() - Duration::from_secs(1);
        *health.refused_between.lock() = Some((start, start));

        fail(&health, &unavailable());
        assert_eq!(health.refused_for(), Duration::ZERO);
        fail(&health, &refused);
        fail(&health, &unavailable());
        assert!(health.refused_for() >= Duration::from_secs(1));
        fail(&health, &PostgresError::NeedsBootstrap);
        assert_eq!(health.refused_for(), Duration::ZERO);
    }

    #[test]
    fn a_full_disk_is_only_over_after_a_write() {
        let health = PostgresHealth::default();
        let server = "db:5432".to_owned();
        health.failed(&PostgresError::Full { server });
        health.reached();
        health.read();
        assert!(health.problem().is_some() && health.is_reachable());
        health.written();
        assert_eq!(health.problem(), None);
    }
}
