//! A PostgreSQL database that nodes share.
//!
//! The database decides: a node locks the state, reads what others have changed, plans its own
//! changes against that, and commits. Other nodes are notified and read the log of changes. Each
//! node keeps a copy on disk, so that it also starts when PostgreSQL is not available.

mod commands;
mod copy;
mod counters;
mod encrypt_again;
mod error;
mod health;
mod history;
pub mod kong;
mod log;
mod login;
mod peers;
mod pooling;
pub mod rewind;
mod rows;
mod schema;
mod server;
pub mod takeover;
mod tls;
mod watch;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::PgConnection;
use tokio::runtime::{Builder, Runtime};
use troop_catalog::{Edit, StoredChange};
use uuid::Uuid;

use self::copy::LocalCopy;
use self::error::ConnectionHints;
use self::rewind::SavedLosses;
use self::server::PostgresServer;
use super::embedded::position::Position;
use super::{EmbeddedStore, HistoryLimits, Store, StoreError, StoredRows};
pub use commands::CommandTable;
pub use counters::{
    CountExchange, CountingPeers, CountsByProcess, NodeCounters, OpenCount, SharedWindow,
};
pub use error::PostgresError;
pub use health::PostgresHealth;
pub use kong::KongDatabase;
pub use log::NewChanges;
pub use login::{DatabaseLogin, LoginSource};
pub use peers::{MAX_ANNOUNCEMENT, PeerNode, PeerRoster};
pub use schema::MigrationState;
pub use server::{PostgresOptions, PostgresTls};
pub use watch::DatabaseCheck;

/// Pause between attempts to reach the server.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to find out whether a change was stored after the connection was lost, as a multiple of
/// `pg_timeout`.
const CONFIRMATION: u32 = 3;
/// Maximum time for migrations, besides waiting for other nodes.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(600);

/// A database that several nodes share.
pub struct PostgresStore {
    /// Separate from the node's threads, so that calls can wait for it. `None` when dropped.
    runtime: Option<Runtime>,
    server: PostgresServer,
    /// Only for reading, if `server` is not available.
    replica: Option<PostgresServer>,
    session: Arc<Mutex<DatabaseSession>>,
    health: Arc<PostgresHealth>,
    peers: Arc<PeerRoster>,
    /// `None` for commands, which only add to the history.
    history_limits: Option<HistoryLimits>,
    /// What the database has lost. `None` for commands.
    lost: Option<SavedLosses>,
    /// [`log::DatabaseState::tables`] of the last read that has found all of the node's changes.
    tables: Mutex<Option<u64>>,
}

#[derive(Default)]
struct DatabaseSession {
    connection: Option<PgConnection>,
    /// Whether a transaction has locked the state.
    locked: bool,
    /// The version that is in effect on this node.
    position: Option<Position>,
    /// `None` for commands, which only use the database.
    copy: Option<LocalCopy>,
    /// What the copy has recorded of [`PostgresStore::tables`].
    saved_tables: Option<u64>,
    /// The ID of the database in which this session has stored a configuration. No takeover can
    /// become due there.
    configured_database: Option<Uuid>,
}

impl DatabaseSession {
    fn disconnect(&mut self) {
        // PostgreSQL ends the transaction
        self.connection = None;
        self.locked = false;
    }
}

/// The connection in `slot`, or a new one.
async fn connected<'a>(
    slot: &'a mut Option<PgConnection>,
    server: &PostgresServer,
) -> Result<&'a mut PgConnection, PostgresError> {
    let connection = match slot.take() {
        Some(connection) => connection,
        None => server.connect_to_own_session().await?,
    };
    Ok(slot.insert(connection))
}

/// Begins a transaction in which no other node can change anything.
async fn lock(server: &PostgresServer, connection: &mut PgConnection) -> Result<(), PostgresError> {
    let begin = sqlx::raw_sql("BEGIN").execute(&mut *connection);
    server.within(begin).await?;
    let state = log::state(server, connection, true).await?;
    state.migrations.check()
}

impl PostgresStore {
    /// Does not connect yet. With a copy, [`Store::load`] succeeds without the database.
    pub fn new(
        options: &PostgresOptions,
        replica: Option<&PostgresOptions>,
        copy: Option<Arc<EmbeddedStore>>,
    ) -> Result<Self, StoreError> {
        let replica = replica.map(|replica| PostgresServer::new(replica, ConnectionHints::REPLICA));
        let server = PostgresServer::new(options, ConnectionHints::PRIMARY);
        Self::with(server, replica, copy)
    }

    /// A database at an address such as `postgres://kong@host/kong`.
    pub fn at(address: &str, timeout: Duration) -> Result<Self, StoreError> {
        Self::with(PostgresServer::at(address, timeout)?, None, None)
    }

    fn with(
        server: PostgresServer,
        replica: Option<PostgresServer>,
        copy: Option<Arc<EmbeddedStore>>,
    ) -> Result<Self, StoreError> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("postgres")
            .enable_all()
            .build()
            .map_err(|source| StoreError::Io {
                path: "/proc/self/task".into(),
                source,
            })?;
        let health = Arc::<PostgresHealth>::default();
        Ok(Self {
            runtime: Some(runtime),
            peers: Arc::new(PeerRoster::new(server.clone(), Arc::clone(&health))),
            server,
            replica,
            history_limits: copy.as_ref().map(|copy| copy.history_limits()),
            lost: copy.clone().map(SavedLosses::new),
            tables: Mutex::default(),
            session: Arc::new(Mutex::new(DatabaseSession {
                copy: copy.map(LocalCopy::new),
                ..DatabaseSession::default()
            })),
            health,
        })
    }

    pub fn health(&self) -> Arc<PostgresHealth> {
        Arc::clone(&self.health)
    }

    fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        let runtime = self.runtime.as_ref();
        runtime
            .expect("it is only taken when dropped")
            .block_on(work)
    }

    /// The migrations of the database.
    pub fn migrations(&self) -> Result<MigrationState, PostgresError> {
        let mut session = self.session.lock();
        self.wait(async {
            let connection = connected(&mut session.connection, &self.server).await?;
            self.server.within(schema::state(connection)).await
        })
    }

    /// Executes new migrations and returns their names. Waits for other nodes that do the same, for
    /// up to `lock_timeout`.
    pub fn migrate(&self, lock_timeout: Duration) -> Result<Vec<&'static str>, PostgresError> {
        let mut session = self.session.lock();
        let limit = lock_timeout + MIGRATION_TIMEOUT;
        self.wait(async {
            let connection = connected(&mut session.connection, &self.server).await?;
            let migration = schema::migrate(connection, &self.server, lock_timeout);
            self.server.within_limit(limit, migration).await
        })
    }

    /// For commands: waits until the running nodes have what was written, for up to `pg_timeout`.
    /// Returns whether they have confirmed it.
    pub fn wait_for_nodes(&self) -> bool {
        self.health.position().is_none() || self.wait(self.peers.confirm())
    }

    /// Deletes Troop's tables.
    pub fn reset(&self) -> Result<(), PostgresError> {
        let mut session = self.session.lock();
        self.wait(async {
            let connection = connected(&mut session.connection, &self.server).await?;
            self.server.within(schema::reset(connection)).await
        })
    }

    /// Starts checking the database regularly and after each change of another node.
    pub fn watch(&self, report: impl Fn(DatabaseCheck) + Send + Sync + 'static) {
        let (server, replica) = (self.server.clone(), self.replica.clone());
        let health = Arc::clone(&self.health);
        health.watch();
        if let Some(runtime) = &self.runtime {
            runtime.spawn(Arc::clone(&self.peers).run());
            runtime.spawn(repair_copy(
                Arc::downgrade(&self.session),
                Arc::clone(&health),
            ));
            runtime.spawn(rewind::guard::run(server.clone(), Arc::clone(&health)));
            runtime.spawn(watch::run(server, replica, health, report));
        }
    }

    /// Starts deleting expired changes from the history: now, and then after each `interval`.
    pub fn expire_history(&self, interval: Duration) {
        if let (Some(runtime), Some(limits)) = (&self.runtime, self.history_limits) {
            runtime.spawn(history::expire(self.server.clone(), limits, interval));
        }
    }

    /// Starts exchanging the counts of rate limits with other nodes.
    pub fn share_counters(&self, state: Arc<CountExchange>, counters: impl NodeCounters) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(counters::make_durable(self.server.clone()));
            runtime.spawn(counters::run(self.server.clone(), state, counters));
        }
    }

    /// What all nodes have counted in up to `limit` open windows. This blocks.
    pub fn open_counts(&self, limit: usize) -> Result<Vec<OpenCount>, PostgresError> {
        self.wait(counters::open_counts(&self.server, limit))
    }

    /// The other nodes that count requests. This blocks.
    pub fn counting_peers(&self) -> Result<CountingPeers, PostgresError> {
        self.wait(counters::call_roll(&self.server, &mut None, &[]))
    }

    /// Starts announcing each new list of texts to all nodes, and passes theirs to `receive`. A
    /// text has at most [`MAX_ANNOUNCEMENT`] bytes.
    pub fn exchange_announcements(
        &self,
        mut outgoing: tokio::sync::watch::Receiver<Vec<String>>,
        receive: impl Fn(&str) + Send + Sync + 'static,
    ) {
        let peers = Arc::clone(&self.peers);
        peers.receive.get_or_init(|| Box::new(receive));
        if let Some(runtime) = &self.runtime {
            runtime.spawn(async move {
                while outgoing.changed().await.is_ok() {
                    (peers.outgoing).send_replace(outgoing.borrow_and_update().clone());
                }
            });
        }
    }

    /// For queries to the other nodes.
    pub fn command_table(&self) -> Option<Arc<CommandTable>> {
        let runtime = self.runtime.as_ref()?.handle().clone();
        Some(Arc::new(CommandTable::new(
            runtime,
            self.server.clone(),
            self.health(),
            Arc::clone(&self.peers),
        )))
    }

    /// Reads the changes that this node doesn't have. With `lock`, other nodes can't change
    /// anything until the end of the transaction.
    async fn read(
        &self,
        server: &PostgresServer,
        connection: &mut PgConnection,
        known: Option<Position>,
        lock: bool,
    ) -> Result<NewChanges, PostgresError> {
        let begin = if lock {
            "BEGIN"
        } else {
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
        };
        let begin = sqlx::raw_sql(begin).execute(&mut *connection);
        server.within(begin).await?;
        let state = log::state(server, connection, lock).await?;
        let new = self.read_changes(server, connection, known, &state).await;
        match &new {
            Ok(_) => {
                self.health.set_contact(state.now);
                *self.tables.lock() = Some(state.tables);
            }
            // A database that has gone back in time has nothing that the node could miss.
            Err(error) if error.prevents_following() && self.health.lacks(state.position) => {
                self.health.fell_behind(error);
            }
            Err(_) => {}
        }
        let new = new?;
        if !lock {
            let end = sqlx::raw_sql("COMMIT").execute(connection);
            server.within(end).await?;
        }
        Ok(new)
    }

    /// The changes up to `state`. Call it in the transaction that has read it.
    async fn read_changes(
        &self,
        server: &PostgresServer,
        connection: &mut PgConnection,
        known: Option<Position>,
        state: &log::DatabaseState,
    ) -> Result<NewChanges, PostgresError> {
        state.migrations.check()?;
        let latest = state.position;
        let Some(mut new) = log::changes_since(server, connection, known, latest).await? else {
            if state.is_replica {
                // it may still receive them
                let server = server.name.clone();
                return Err(PostgresError::ReadOnly { server });
            }
            return Err(PostgresError::LostChanges);
        };
        if new.complete && self.history_limits.is_some() {
            // the node's history stays if it certainly is the beginning of the database's
            let mut after = None;
            if let Some(known) = known {
                let commit = log::commit_at(server, connection, known, new.position).await?;
                after = (commit == Some(known.commit)).then_some(known.version);
            }
            new.history = Some(history::read(server, connection, after).await?);
        }
        Ok(new)
    }

    /// [`Self::read`] on the session's connection. If the database has gone back in time, returns
    /// all of its entities, after the node has dealt with what is lost.
    async fn read_session(
        &self,
        session: &mut DatabaseSession,
        lock: bool,
    ) -> Result<NewChanges, PostgresError> {
        let (server, known) = (&self.server, session.position);
        let connection = connected(&mut session.connection, server).await?;
        match self.read(server, connection, known, lock).await {
            Err(PostgresError::LostChanges) => session.disconnect(),
            read => return read,
        }

        self.rejoin(session).await?;
        let connection = connected(&mut session.connection, server).await?;
        self.read(server, connection, None, lock).await
    }

    /// The same, with more attempts if the server is restarting.
    async fn read_patiently(
        &self,
        session: &mut DatabaseSession,
        lock: bool,
    ) -> Result<NewChanges, PostgresError> {
        let started = Instant::now();
        loop {
            let error = match self.read_session(session, lock).await {
                Ok(new) => {
                    session.locked = lock;
                    self.health.read();
                    return Ok(new);
                }
                Err(error) => error,
            };
            session.disconnect();
            if !error.is_transient() || started.elapsed() >= self.server.timeout {
                self.health.failed(&error);
                self.health.give_up();
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Fails if a node would start with a new database that running nodes refuse.
    async fn check_not_replaced(
        &self,
        session: &mut DatabaseSession,
        first: &NewChanges,
    ) -> Result<(), PostgresError> {
        let is_new_node = session.copy.is_some() && session.position.is_none();
        if let Some(connection) = &mut session.connection
            && is_new_node
        {
            rewind::guard::check(&self.server, connection, first).await?;
        }
        Ok(())
    }

    /// Writes changes after the version `last`, and finds out whether they were stored if the
    /// connection is lost. Writes nothing and returns `None` if that would cancel a takeover.
    async fn write(
        &self,
        session: &mut DatabaseSession,
        changes: &[StoredChange],
        last: Position,
    ) -> Result<Option<Position>, PostgresError> {
        let (commit, started) = (Uuid::new_v4(), Instant::now());
        let (mut is_sent, mut is_retry) = (false, false);
        loop {
            let attempt = self.attempt(session, changes, last, commit, &mut is_sent);
            let error = match attempt.await {
                Ok(position) => return Ok(position),
                Err(error) => error,
            };
            session.disconnect();
            let may_continue = is_sent || error.is_transient();
            if !may_continue || started.elapsed() >= self.server.timeout * CONFIRMATION {
                self.health.failed(&error);
                return Err(match error {
                    _ if is_sent => PostgresError::Unconfirmed,
                    PostgresError::Conflict if is_retry => PostgresError::Interrupted,
                    error => error,
                });
            }
            is_retry = true;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Tries to write changes. `is_sent` says whether an earlier attempt may have succeeded.
    async fn attempt(
        &self,
        session: &mut DatabaseSession,
        changes: &[StoredChange],
        last: Position,
        commit: Uuid,
        is_sent: &mut bool,
    ) -> Result<Option<Position>, PostgresError> {
        let server = &self.server;
        let may_be_first =
            session.configured_database != Some(last.database) && takeover::configures(changes);
        let DatabaseSession {
            connection, locked, ..
        } = session;
        let connection = connected(connection, server).await?;
        if !*locked {
            let begin = sqlx::raw_sql("BEGIN").execute(&mut *connection);
            server.within(begin).await?;
            *locked = true;
            // waits until an earlier attempt has ended
            let state = log::state(server, connection, true).await?;
            if *is_sent && log::is_committed(server, connection, commit).await? {
                // The server has the changes, but a synchronous standby may not. A later commit is
                // only confirmed when the standby has everything before it.
                let confirm = sqlx::raw_sql("UPDATE troop_state SET version = version; COMMIT");
                server.within(confirm.execute(connection)).await?;
                *locked = false;
                return Ok(Some(Position {
                    version: last.version + changes.len() as i64,
                    commit,
                    ..last
                }));
            }
            *is_sent = false;
            if state.position != last {
                return Err(PostgresError::Conflict);
            }
        }

        if may_be_first && server.within(takeover::is_due(connection)).await? {
            return Ok(None);
        }

        history::write(server, connection, changes, last.version).await?;
        if let Some(limits) = self.history_limits {
            history::prune(server, connection, limits).await?;
        }
        let position = log::write(server, connection, changes, last, commit).await?;
        *is_sent = true;
        let end = sqlx::raw_sql("COMMIT").execute(connection);
        server.within(end).await?;
        *locked = false;
        Ok(Some(position))
    }

    /// The changes in the read-only replica, if it has some that this node lacks.
    fn read_replica(&self, session: &DatabaseSession) -> Option<NewChanges> {
        let (replica, known) = (self.replica.as_ref()?, session.position);
        let read = self.wait(async {
            let mut connection = replica.connect().await?;
            self.read(replica, &mut connection, known, false).await
        });
        match read {
            Ok(new) => Some(new),
            // it is behind this node
            Err(PostgresError::ReadOnly { .. } | PostgresError::LostChanges) => None,
            Err(error) => {
                tracing::warn!(%error, "cannot read the configuration from pg_ro_host");
                None
            }
        }
    }

    /// Records that changes are in effect on this node, and saves them in its copy.
    fn advance(&self, session: &mut DatabaseSession, new: &NewChanges) {
        let before = session.position.replace(new.position);
        self.health.set_position(session.position);
        if before.is_some_and(|it| {
            it.database != new.position.database || it.version >= new.position.version
        }) {
            // The database has gone back in time, or is another one.
            self.peers.forget_versions();
        }
        self.health.caught_up();
        let (Some(copy), Some(lost)) = (&mut session.copy, &self.lost) else {
            return;
        };

        let rows = new.changes.iter().map(|change| change.edits.len()).sum();
        let tables = *self.tables.lock();
        self.health.write_copy(copy, rows, |copy| {
            copy.save(new);

            // After an error, the next change tries again. Until then, a failover counts as a
            // restore.
            if let Some(id) = tables.filter(|_| tables != session.saved_tables)
                && lost.store.save_tables_id(id).is_ok()
            {
                session.saved_tables = tables;
            }

            if new.complete {
                let edits = new.changes.iter().flat_map(|change| &change.edits);
                lost.settle_all(edits.filter_map(|edit| match edit {
                    Edit::Put(row) => Some(row),
                    Edit::Remove(..) => None,
                }));
            } else {
                lost.settle(&new.changes);
            }
        });
    }
}

/// Brings the copy up to date after its disk was full, even if nothing changes any more.
async fn repair_copy(session: Weak<Mutex<DatabaseSession>>, health: Arc<PostgresHealth>) {
    loop {
        tokio::time::sleep(watch::CHECK_INTERVAL).await;
        let Some(session) = session.upgrade().filter(|_| health.is_copy_behind()) else {
            continue;
        };
        let health = Arc::clone(&health);
        let retry = move || {
            if let Some(copy) = &mut session.lock().copy {
                // the first error has been logged
                health.write_copy(copy, 0, |copy| drop(copy.retry()));
            }
        };
        let _ = tokio::task::spawn_blocking(retry).await;
    }
}

impl Store for PostgresStore {
    fn load(&self) -> Result<StoredRows, StoreError> {
        let session = &mut *self.session.lock();
        if let Some(copy) = &session.copy {
            session.position = copy.position()?;
        }
        if let Some(lost) = &self.lost {
            lost.load()?;
            session.saved_tables = lost.store.tables_id()?;
        }
        let new = match self.wait(self.read_patiently(session, false)) {
            Ok(new) => Some(new),
            // The node serves its copy, and the alert says what to do.
            Err(error) if error.is_disagreement() => None,
            Err(error) if error.is_outage() => {
                let new = self.read_replica(session);
                if new.is_none() && session.position.is_none() {
                    return Err(error.into());
                }
                self.health.failed(&error);
                new
            }
            Err(error) => return Err(error.into()),
        };
        self.health.set_position(session.position);
        if let Some(new) = &new {
            self.wait(self.check_not_replaced(session, new))?;
            self.advance(session, new);
        }
        let rows = match (&session.copy, new) {
            (Some(copy), _) if copy.is_behind() => {
                // its disk is full, so only the database has everything
                session.position = None;
                let all = self.wait(self.read_patiently(session, false))?;
                self.advance(session, &all);
                all.into_rows()
            }
            (Some(copy), _) => copy.load()?.rows,
            (None, new) => new.map_or_else(Vec::new, NewChanges::into_rows),
        };
        if let Some(lost) = &self.lost {
            lost.settle_all(rows.iter());
        }
        Ok(StoredRows { rows })
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn wait_for_others(&self, limit: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move { drop(self.peers.behind(limit).await) })
    }

    fn begin(&self) -> Result<Option<NewChanges>, StoreError> {
        if let Some(error) = self.health.known_outage(self.server.timeout) {
            return Err(error.into());
        }
        let mut session = self.session.lock();
        let new = self.wait(self.read_patiently(&mut session, true))?;
        Ok((!new.is_empty()).then_some(new))
    }

    fn follow(&self) -> Result<Option<NewChanges>, StoreError> {
        let mut session = self.session.lock();
        if self.health.take_may_have_moved() {
            session.disconnect();
        }

        let new = if self.health.known_outage(Duration::ZERO).is_some() {
            self.read_replica(&session)
        } else {
            let read = self.wait(self.read_patiently(&mut session, false));
            Some(read.inspect_err(|error| self.health.failed_to_check(error))?)
        };
        Ok(new.filter(|new| !new.is_empty()))
    }

    fn accept(&self, new: &NewChanges) {
        self.advance(&mut self.session.lock(), new);
    }

    fn commit(&self, changes: &[StoredChange]) -> Result<(), StoreError> {
        let mut changes = changes.to_vec();
        changes.retain(|change| !change.edits.is_empty());
        if changes.is_empty() {
            return Ok(());
        }
        let mut session = self.session.lock();
        let last = session.position.ok_or(PostgresError::Conflict)?;
        let Some(position) = self.wait(self.write(&mut session, &changes, last))? else {
            session.disconnect();
            return Err(takeover::due_error(&self.server).into());
        };

        if takeover::configures(&changes) {
            session.configured_database = Some(position.database);
        }
        self.health.written();
        let new = NewChanges {
            changes,
            complete: false,
            position,
            history: None,
        };
        self.advance(&mut session, &new);
        Ok(())
    }

    fn end(&self) {
        let mut session = self.session.lock();
        if !session.locked {
            return;
        }
        let ended = self.wait(async {
            let connection = connected(&mut session.connection, &self.server).await?;
            let end = sqlx::raw_sql("ROLLBACK").execute(connection);
            self.server.within(end).await
        });
        session.locked = false;
        if ended.is_err() {
            session.disconnect();
        }
    }

    fn name(&self) -> &'static str {
        "postgres"
    }
}

impl Drop for PostgresStore {
    fn drop(&mut self) {
        // it may be dropped where nothing may wait
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
