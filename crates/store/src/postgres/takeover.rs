//! Stores the takeover of a Kong database: the entities, a marker, and a record of each copied row.
//! What is taken over is decided in `crates/node/src/takeover/`. Calls block.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sqlx::{AssertSqlSafe, PgConnection};
use troop_catalog::{Catalog, StoredChange, is_access_control};
use uuid::Uuid;

use super::rows::{MAX_TIME, STATEMENT_ROWS};
use super::server::PostgresServer;
use super::{MIGRATION_TIMEOUT, PostgresError, PostgresStore, RETRY_DELAY, history, log, schema};
use crate::embedded::position::Position;

/// Kong's counts are stored like those of a node with this ID.
const KONG_NODE: Uuid = Uuid::nil();

/// Whether a database is taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakeoverState {
    /// It has no tables of Kong, or no longer.
    NoKong,
    /// It has Kong's tables, but Troop has been configured without them.
    OwnConfiguration,
    /// It has Kong's tables, and Troop has never had a configuration in it.
    Due,
    Done(TakeoverMarker),
}

/// What a database remembers about its takeover. `tables.sql` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TakeoverMarker {
    pub workspace: Uuid,
    pub activity: String,
    pub accepted: Vec<String>,
    pub losses: Vec<String>,
}

/// A row of Kong, as it was when it was taken over.
pub struct RowRecord {
    pub entity: &'static str,
    pub id: Uuid,
    pub version: i64,
    pub digests: Vec<u8>,
    /// In milliseconds since the Unix epoch.
    pub expires: Option<u64>,
}

/// What Kong has counted in a window of a rate limit.
pub struct KongCount {
    /// The name that the window has on all nodes.
    pub name: u128,
    /// In milliseconds since the Unix epoch.
    pub end: u64,
    pub count: i64,
}

/// Everything that one comparison with Kong's tables stores.
pub struct TakeoverWrites {
    pub changes: Vec<StoredChange>,
    pub records: Vec<RowRecord>,
    /// The entities and IDs of records whose rows Kong no longer has.
    pub forgotten: Vec<(&'static str, Uuid)>,
    pub counts: Vec<KongCount>,
    pub marker: TakeoverMarker,
}

/// A version of the configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConfigurationVersion(Option<Position>);

impl ConfigurationVersion {
    /// The version that the store has last read or written.
    pub fn of(store: &PostgresStore) -> Self {
        Self(store.health.position())
    }
}

/// A connection of its own. Drop it after an error, which ends its transaction.
pub struct TakeoverConnection {
    connection: PgConnection,
    store: Arc<PostgresStore>,
    /// The database's version, while the state is locked.
    locked: Option<Position>,
}

impl TakeoverConnection {
    pub fn open(store: &Arc<PostgresStore>) -> Result<Self, PostgresError> {
        Ok(Self {
            connection: store.wait(store.server.connect_to_own_session())?,
            store: Arc::clone(store),
            locked: None,
        })
    }

    pub fn store(&self) -> &Arc<PostgresStore> {
        &self.store
    }

    pub fn state(&mut self) -> Result<TakeoverState, PostgresError> {
        let (store, connection) = (&self.store, &mut self.connection);
        store.wait(store.server.within(read_state(connection)))
    }

    /// A text that changes when Kong's tables do, and once an hour. Getting it reads none of the
    /// configuration. Fails on a read-only server, as Kong may now be writing to another one.
    pub fn activity(&mut self) -> Result<String, PostgresError> {
        let (store, connection) = (&self.store, &mut self.connection);
        store.wait(store.server.require_writable(connection))?;
        store.wait(store.server.within(read_activity(connection)))
    }

    /// Begins a transaction with the lock of migrations, and waits up to `patience` for that.
    /// Returns false, without a transaction, if another session still has it.
    pub fn begin(&mut self, patience: Duration) -> Result<bool, PostgresError> {
        self.execute("BEGIN".to_owned())?;
        self.allow_idling(MIGRATION_TIMEOUT)?;

        let started = Instant::now();
        loop {
            let lock = sqlx::query_scalar::<_, bool>("SELECT pg_try_advisory_xact_lock($1)");
            let lock = lock.bind(schema::LOCK).fetch_one(&mut self.connection);
            if self.store.wait(self.store.server.within(lock))? {
                return Ok(true);
            }
            if started.elapsed() >= patience {
                return self.roll_back().map(|()| false);
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    pub fn roll_back(&mut self) -> Result<(), PostgresError> {
        self.locked = None;
        self.execute("ROLLBACK".to_owned())
    }

    /// Creates the tables of the takeover, and Troop's other ones if they are missing.
    pub fn create_tables(&mut self) -> Result<(), PostgresError> {
        let (store, connection) = (&self.store, &mut self.connection);
        store.wait(store.server.within_limit(MIGRATION_TIMEOUT, async {
            schema::execute_new(connection, &store.server).await?;
            let tables = sqlx::raw_sql(include_str!("takeover/tables.sql"));
            tables.execute(connection).await.map(drop)
        }))
    }

    /// Keeps others from changing the configuration until the transaction ends, and returns it.
    /// `catalog` must have all changes up to `version`, and may have later ones. `max_idle` is how
    /// long the caller may take before it commits.
    pub fn lock_configuration(
        &mut self,
        catalog: &Catalog,
        version: ConfigurationVersion,
        max_idle: Duration,
    ) -> Result<Catalog, PostgresError> {
        self.allow_idling(max_idle)?;
        let (store, connection) = (&self.store, &mut self.connection);
        let server = &store.server;
        let new = store.wait(async {
            let state = log::state(server, connection, true).await?;
            state.migrations.check()?;
            log::changes_since(server, connection, version.0, state.position).await
        })?;

        let new = new.ok_or(PostgresError::LostChanges)?;
        self.locked = Some(new.position);
        if new.complete {
            return Ok(Catalog::of(new.into_rows()));
        }

        // Only the last edit of each row counts, as the catalog may have some of them already.
        let mut seen = HashSet::new();
        let edits = new.changes.iter().flat_map(|change| &change.edits).rev();
        let edits = edits.filter(|edit| seen.insert((edit.entity().name, edit.id())));
        Ok(catalog.edited(&Vec::from_iter(edits.cloned())))
    }

    /// Stores the result of a comparison, and ends the transaction. The configuration must be
    /// locked.
    pub fn commit(&mut self, writes: &TakeoverWrites) -> Result<(), PostgresError> {
        let last = self.locked.take().ok_or(PostgresError::Conflict)?;
        let (store, connection) = (&self.store, &mut self.connection);
        let server = &store.server;

        store.wait(async {
            if !writes.changes.is_empty() {
                history::write(server, connection, &writes.changes, last.version).await?;
                log::write(server, connection, &writes.changes, last, Uuid::new_v4()).await?;
            }
            for records in writes.records.chunks(STATEMENT_ROWS) {
                server.within(write_records(connection, records)).await?;
            }
            for keys in writes.forgotten.chunks(STATEMENT_ROWS) {
                server.within(delete_records(connection, keys)).await?;
            }
            for counts in writes.counts.chunks(STATEMENT_ROWS) {
                server.within(write_counts(connection, counts)).await?;
            }
            let marker = write_marker(connection, &writes.marker);
            server.within(marker).await
        })?;
        self.execute("COMMIT".to_owned())
    }

    /// Sets how long PostgreSQL waits for this transaction's next statement.
    fn allow_idling(&mut self, limit: Duration) -> Result<(), PostgresError> {
        self.execute(format!(
            "SELECT set_config(name, '{}', true) FROM pg_settings \
             WHERE name = 'idle_in_transaction_session_timeout'",
            limit.min(MIGRATION_TIMEOUT).as_millis()
        ))
    }

    fn execute(&mut self, sql: String) -> Result<(), PostgresError> {
        let statements = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut self.connection);
        let done = self.store.wait(self.store.server.within(statements));
        done.map(drop)
    }
}

/// Keeps the rows of Kong with these entities and IDs from being copied, as they were deleted in
/// Troop. Does nothing if the database wasn't taken over.
pub(super) async fn keep_out(
    server: &PostgresServer,
    connection: &mut PgConnection,
    deleted: &[(&'static str, Uuid)],
) -> Result<(), PostgresError> {
    let has_records =
        sqlx::query_scalar::<_, bool>("SELECT to_regclass('troop_takeover_rows') IS NOT NULL");
    if deleted.is_empty()
        || !server
            .within(has_records.fetch_one(&mut *connection))
            .await?
    {
        return Ok(());
    }

    // If Kong has such a row, the next comparison completes its record. If not, it drops the
    // record, and deletes no entity for it because it has expired.
    for keys in deleted.chunks(STATEMENT_ROWS) {
        let entities = Vec::from_iter(keys.iter().map(|(entity, _)| *entity));
        let ids = Vec::from_iter(keys.iter().map(|(_, id)| id.to_string()));
        let query = sqlx::query(
            "INSERT INTO troop_takeover_rows (entity, id, version, digests, expires_at) \
             SELECT entity, id, -1, ''::bytea, to_timestamp(0) \
             FROM unnest($1::text[], $2::text[]::uuid[]) AS deleted (entity, id) \
             ON CONFLICT DO NOTHING",
        );
        let query = query.bind(entities).bind(ids);
        server.within(query.execute(&mut *connection)).await?;
    }
    Ok(())
}

/// Whether these changes make a database count as configured, so that it is never taken over.
pub(super) fn configures(changes: &[StoredChange]) -> bool {
    let mut edits = changes.iter().flat_map(|change| &change.edits);
    edits.any(|edit| !is_access_control(edit.entity()))
}

/// A running node can find a takeover due if Kong's tables were created or restored after its
/// start.
pub(super) async fn is_due(connection: &mut PgConnection) -> Result<bool, sqlx::Error> {
    Ok(read_state(connection).await? == TakeoverState::Due)
}

/// The error for a change that would become the first configuration while a takeover is due.
pub(super) fn due_error(server: &PostgresServer) -> PostgresError {
    let reason = "it has Kong's tables, which a first change would leave unused; restart this \
        node to take them over, or rename Kong's table schema_meta to do without them";
    PostgresError::Unavailable {
        server: server.name.clone(),
        reason: reason.to_owned(),
    }
}

async fn read_state(connection: &mut PgConnection) -> Result<TakeoverState, sqlx::Error> {
    let tables = sqlx::query_scalar::<_, String>(
        "SELECT relname::text FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
         WHERE nspname = current_schema() \
         AND relname IN ('schema_meta', 'routes', 'troop_state', 'troop_takeover')",
    );
    let tables = tables.fetch_all(&mut *connection).await?;
    let has = |name: &str| tables.iter().any(|table| table == name);
    if !has("schema_meta") || !has("routes") {
        return Ok(TakeoverState::NoKong);
    }
    if !has("troop_state") {
        return Ok(TakeoverState::Due);
    }

    if has("troop_takeover") {
        let marker = sqlx::query_as::<_, (String, String, Vec<String>, Vec<String>)>(
            "SELECT workspace::text, activity, accepted, losses \
             FROM troop_takeover JOIN troop_state USING (database)",
        );
        let marker = marker.fetch_optional(&mut *connection).await?;
        if let Some((workspace, activity, accepted, losses)) = marker {
            return Ok(TakeoverState::Done(TakeoverMarker {
                workspace: log::uuid(&workspace),
                activity,
                accepted,
                losses,
            }));
        }
    }

    // The log shows a configuration that has been deleted again, which must not bring Kong's back.
    // Users of the Admin API don't count, as a node creates the first one by itself.
    let was_configured = sqlx::query_scalar::<_, bool>(
        "SELECT EXISTS (SELECT FROM troop_entities WHERE entity !~ '^rbac_') \
         OR EXISTS (SELECT FROM troop_changes \
             WHERE edits IS NULL OR edits::text ~ '\"entity\":\"(?!rbac_)')",
    );
    Ok(match was_configured.fetch_one(connection).await? {
        true => TakeoverState::OwnConfiguration,
        false => TakeoverState::Due,
    })
}

/// PostgreSQL counts the rows that are written to each table, but can take ten seconds to publish
/// that. Kong announces changes to its other nodes in `cluster_events`, where they show at once.
async fn read_activity(connection: &mut PgConnection) -> Result<String, sqlx::Error> {
    // TRUNCATE gives a table a new file. Without statistics, the text changes every five seconds.
    let statistics = sqlx::query_as::<_, (String, bool)>(
        "SELECT concat_ws(' ', count(*), sum(relfilenode::bigint), \
             sum(pg_stat_get_tuples_inserted(pg_class.oid) \
                 + pg_stat_get_tuples_updated(pg_class.oid) \
                 + pg_stat_get_tuples_deleted(pg_class.oid)), \
             floor(extract(epoch FROM now()) \
                 / CASE current_setting('track_counts') WHEN 'on' THEN 3600 ELSE 5 END)), \
         coalesce(bool_or(relname = 'cluster_events'), false) \
         FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
         WHERE nspname = current_schema() AND relkind = 'r' \
         AND relname !~ '^(troop_|clustering_|locks$)'",
    );
    let (statistics, has_events) = statistics.fetch_one(&mut *connection).await?;
    if !has_events {
        return Ok(statistics);
    }

    let sql = "SELECT coalesce(max(at)::text, '') FROM cluster_events";
    let last_event: String = sqlx::query_scalar(sql).fetch_one(connection).await?;
    Ok(format!("{statistics} {last_event}"))
}

async fn write_records(
    connection: &mut PgConnection,
    records: &[RowRecord],
) -> Result<(), sqlx::Error> {
    let entities = Vec::from_iter(records.iter().map(|record| record.entity));
    let ids = Vec::from_iter(records.iter().map(|record| record.id.to_string()));
    let versions = Vec::from_iter(records.iter().map(|record| record.version));
    let digests = Vec::from_iter(records.iter().map(|record| record.digests.as_slice()));
    let ends = records.iter().map(|record| record.expires.map(timestamp));

    let query = sqlx::query(
        "INSERT INTO troop_takeover_rows (entity, id, version, digests, expires_at) \
         SELECT entity, id::uuid, version, digests, to_timestamp(expires / 1000.0) \
         FROM unnest($1::text[], $2::text[], $3::bigint[], $4::bytea[], $5::bigint[]) \
         AS new (entity, id, version, digests, expires) \
         ON CONFLICT (entity, id) DO UPDATE SET version = excluded.version, \
         digests = excluded.digests, expires_at = excluded.expires_at",
    );
    let query = query.bind(entities).bind(ids).bind(versions).bind(digests);
    let query = query.bind(Vec::from_iter(ends));
    query.execute(connection).await.map(drop)
}

async fn delete_records(
    connection: &mut PgConnection,
    keys: &[(&str, Uuid)],
) -> Result<(), sqlx::Error> {
    let keys = keys.iter().map(|(entity, id)| (*entity, id.to_string()));
    let (entities, ids): (Vec<&str>, Vec<String>) = keys.unzip();

    let query = sqlx::query(
        "DELETE FROM troop_takeover_rows AS copied \
         USING unnest($1::text[], $2::text[]::uuid[]) AS gone (entity, id) \
         WHERE copied.entity = gone.entity AND copied.id = gone.id",
    );
    let query = query.bind(entities).bind(ids);
    query.execute(connection).await.map(drop)
}

/// Each count replaces Kong's earlier one, so nothing is counted twice.
async fn write_counts(
    connection: &mut PgConnection,
    counts: &[KongCount],
) -> Result<(), sqlx::Error> {
    let names = counts.iter().map(|count| Uuid::from_u128(count.name));
    let names = Vec::from_iter(names.map(|name| name.to_string()));
    let values = Vec::from_iter(counts.iter().map(|count| count.count));
    let ends = Vec::from_iter(counts.iter().map(|count| timestamp(count.end)));

    let query = sqlx::query(
        "INSERT INTO troop_counters (name, node, count, expires_at) \
         SELECT name, $1::uuid, count, to_timestamp(expires / 1000.0) \
         FROM unnest($2::text[]::uuid[], $3::bigint[], $4::bigint[]) AS new (name, count, expires) \
         WHERE NOT EXISTS (SELECT FROM troop_counters AS old \
             WHERE old.name = new.name AND old.node = $1::uuid AND old.count = new.count) \
         ON CONFLICT (name, node) DO UPDATE SET count = excluded.count",
    );
    let query = query.bind(KONG_NODE.to_string());
    let query = query.bind(names).bind(values).bind(ends);
    query.execute(connection).await.map(drop)
}

async fn write_marker(
    connection: &mut PgConnection,
    marker: &TakeoverMarker,
) -> Result<(), sqlx::Error> {
    let query = sqlx::query(
        "INSERT INTO troop_takeover (database, workspace, activity, accepted, losses) \
         SELECT database, $1::uuid, $2::text, $3::text[], $4::text[] FROM troop_state \
         ON CONFLICT (one_row) DO UPDATE SET activity = excluded.activity, \
         accepted = excluded.accepted, losses = excluded.losses",
    );
    let query = query.bind(marker.workspace.to_string());
    let query = query.bind(marker.activity.as_str());
    let query = query.bind(&marker.accepted).bind(&marker.losses);
    query.execute(connection).await.map(drop)
}

/// Milliseconds since the Unix epoch, within PostgreSQL's range.
fn timestamp(millis: u64) -> i64 {
    millis.min(MAX_TIME).cast_signed()
}
