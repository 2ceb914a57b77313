//! The table through which nodes send each other queries and responses. It also keeps the usage of
//! models that a stopping node leaves behind.

mod messages;
mod parked;
mod queries;

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use sqlx::{Connection, PgConnection};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use uuid::Uuid;

use self::messages::{PARKED_ROWS, TableMessage};
use self::queries::{QueryHandler, QueryResponses};
use super::peers::PeerRoster;
use super::server::PostgresServer;
use super::watch::{RECONNECT_DELAY, subscribe, wait};
use super::{PostgresError, PostgresHealth};

const CHANNEL: &str = "troop_commands";
/// How long rows are kept that nobody deletes.
const TTL: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of rows that are read at once.
const BATCH: i64 = 1_000;
/// How long queries wait for the configuration that they may refer to.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends queries to the other nodes, and responds to theirs.
pub struct CommandTable {
    runtime: Handle,
    server: PostgresServer,
    health: Arc<PostgresHealth>,
    peers: Arc<PeerRoster>,
    /// The number of the last row that was read; 0 before the first connection.
    last_read: AtomicI64,
    /// Earlier rows don't concern this process.
    started: Instant,
    /// For sending.
    connection: Mutex<Option<PgConnection>>,
    /// Whether the table may have [`parked`] counts.
    may_have_parked: AtomicBool,
    handler: OnceLock<QueryHandler>,
    responses: watch::Sender<QueryResponses>,
}

impl CommandTable {
    pub(super) fn new(
        runtime: Handle,
        server: PostgresServer,
        health: Arc<PostgresHealth>,
        peers: Arc<PeerRoster>,
    ) -> Self {
        Self {
            runtime,
            server,
            health,
            peers,
            last_read: AtomicI64::new(0),
            started: Instant::now(),
            connection: Mutex::default(),
            may_have_parked: AtomicBool::new(true),
            handler: OnceLock::new(),
            responses: watch::Sender::default(),
        }
    }

    pub fn peers(&self) -> &PeerRoster {
        &self.peers
    }

    /// During a known outage, waits until the node has tried to connect again. Until then, it would
    /// reject a change without noticing that PostgreSQL is back.
    pub async fn wait_for_reconnect(&self) {
        let end = Instant::now() + 2 * RECONNECT_DELAY;
        while self.health.known_outage(self.server.timeout).is_some() && Instant::now() < end {
            tokio::time::sleep(RECONNECT_DELAY / 20).await;
        }
    }

    /// Stores the columns `node` and `command`, and returns the number of the row. It may be
    /// stored twice if a connection is lost.
    async fn store(&self, row: &(Uuid, String)) -> Result<i64, PostgresError> {
        let server = &self.server;
        let mut slot = server
            .within(async { Ok(self.connection.lock().await) })
            .await?;
        // the server may have closed an idle connection
        if let Some(mut idle) = slot.take()
            && let Ok(number) = server.within(self.insert(&mut idle, row)).await
        {
            *slot = Some(idle);
            return Ok(number);
        }
        let mut new = server.connect().await?;
        let number = server.within(self.insert(&mut new, row)).await?;
        *slot = Some(new);
        Ok(number)
    }

    async fn insert(
        &self,
        connection: &mut PgConnection,
        (node, command): &(Uuid, String),
    ) -> sqlx::Result<i64> {
        let mut transaction = connection.begin().await?;
        // readers would skip a lower number that is committed later
        let lock = sqlx::query("LOCK TABLE troop_commands IN SHARE ROW EXCLUSIVE MODE");
        lock.execute(&mut *transaction).await?;
        let query = sqlx::query_scalar(
            "WITH new AS ( \
                 INSERT INTO troop_commands (number, node, command) \
                 SELECT greatest(max(number) + 1, (extract(epoch FROM now()) * 1e6)::bigint), \
                     $1::uuid, $2 \
                 FROM troop_commands RETURNING number \
             ), old AS (DELETE FROM troop_commands \
                 WHERE number < (SELECT number FROM new) - $3 AND node <> $5::uuid) \
             SELECT number, pg_notify($4, '') FROM new",
        );
        let query = query.bind(node.to_string()).bind(command.as_str());
        let query = query.bind(TTL.as_micros() as i64).bind(CHANNEL);
        let query = query.bind(PARKED_ROWS.to_string());
        let number = query.fetch_one(&mut *transaction).await?;
        transaction.commit().await?;
        Ok(number)
    }

    /// The last commands with which 0.4.0 has set the health of targets, each with its time in
    /// milliseconds since the Unix epoch.
    pub async fn health_commands(self: &Arc<Self>) -> Result<Vec<(i64, String)>, PostgresError> {
        // A node that starts from its copy must not wait for the database again.
        if !self.health.has_caught_up() {
            return Ok(Vec::new());
        }

        let table = Arc::clone(self);
        let reading = self.runtime.spawn(async move {
            let mut connection = table.server.connect().await?;
            let query = sqlx::query_as::<_, (i64, String)>(
                "SELECT number / 1000, command FROM troop_commands \
                 WHERE command LIKE '{\"health\":%' ORDER BY number DESC LIMIT $1",
            );
            let rows = query.bind(BATCH).fetch_all(&mut connection);
            table.server.within(rows).await
        });
        reading.await.unwrap_or(Err(PostgresError::Unconfirmed))
    }

    /// From now on, reads all new rows in their order.
    fn follow(self: &Arc<Self>) {
        let table = Arc::clone(self);
        self.runtime.spawn(async move {
            let mut logged = None;
            loop {
                // the other connections report outages
                if let Err(error) = table.listen().await
                    && !error.is_transient()
                    && logged.as_ref() != Some(&error)
                {
                    tracing::warn!(%error, "cannot read the queries of other nodes");
                    logged = Some(error);
                }
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        });
    }

    /// Reads new rows until the connection is lost.
    async fn listen(self: &Arc<Self>) -> Result<(), PostgresError> {
        let server = &self.server;
        let mut listener = subscribe(server, CHANNEL).await?;
        if self.last_read.load(Ordering::Relaxed) == 0 {
            // a number in the table, as the database's clock can be set back
            let last = sqlx::query_scalar(
                "SELECT coalesce(max(number), 1) FROM troop_commands \
                 WHERE number < (extract(epoch FROM now()) * 1e6)::bigint - $1",
            );
            let last = last.bind(self.started.elapsed().as_micros() as i64);
            let before_start = server.within(last.fetch_one(&mut listener)).await?;
            self.last_read.store(before_start, Ordering::Relaxed);
        }
        loop {
            let query = sqlx::query_as::<_, (i64, String, i64)>(
                "SELECT number, command, (SELECT version FROM troop_state) \
                 FROM troop_commands WHERE number > $1 ORDER BY number LIMIT $2",
            );
            let query = query
                .bind(self.last_read.load(Ordering::Relaxed))
                .bind(BATCH);
            let new = server.within(query.fetch_all(&mut listener)).await?;
            match new.first() {
                Some((.., version)) => self.wait_for_config(*version).await,
                None if wait(server, &mut listener).await? => {}
                None => return Ok(()),
            }
            for (number, command, _) in new {
                if let Some(message) = TableMessage::parse(&command) {
                    self.receive(number, message);
                }
                self.last_read.store(number, Ordering::Relaxed);
            }
        }
    }

    fn receive(self: &Arc<Self>, number: i64, message: TableMessage) {
        match message {
            TableMessage::Query {
                query,
                sender,
                topic,
                body,
            } if sender != self.peers.process => self.respond(query, &topic, &body),
            TableMessage::Response {
                query,
                sender,
                body,
            } => self.add_response(number, query, sender, &body),
            TableMessage::Parked(_) => self.may_have_parked.store(true, Ordering::Relaxed),
            TableMessage::Query { .. } | TableMessage::Taken => {}
        }
    }

    async fn wait_for_config(&self, version: i64) {
        let mut positions = self.health.positions();
        let current = positions.wait_for(|own| own.is_some_and(|own| own.version >= version));
        if timeout(CONFIG_TIMEOUT, current).await.is_err() {
            tracing::warn!("responding to other nodes with an outdated configuration");
        }
    }
}
