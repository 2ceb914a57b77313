//! Commands to all nodes, such as purges of the response cache. They are kept in a table, so that
//! disconnected nodes execute them later.

mod messages;
mod parked;
mod queries;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use sqlx::{Connection, PgConnection};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use uuid::Uuid;

use self::messages::{PARKED_ROWS, TableMessage};
use self::queries::{QueryHandler, QueryResponses};
use super::peers::PeerRoster;
use super::server::PostgresServer;
use super::watch::{RECONNECT_DELAY, subscribe, wait};
use super::{PostgresError, PostgresHealth};

const CHANNEL: &str = "troop_commands";
/// How long commands are kept.
const TTL: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of commands per query.
const BATCH: i64 = 1_000;
/// How long commands wait for the configuration that they may refer to.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a sender waits until it has read its own command.
const ECHO_TIMEOUT: Duration = Duration::from_millis(500);

/// Gets a command, and whether this node has sent it.
type ExecuteCommand = Arc<dyn Fn(&str, bool) + Send + Sync>;

/// Sends commands to the other nodes, and receives theirs.
pub struct CommandTable {
    runtime: Handle,
    server: PostgresServer,
    health: Arc<PostgresHealth>,
    peers: Arc<PeerRoster>,
    /// The number of the last command that was executed; 0 before the first connection.
    executed: watch::Sender<i64>,
    /// Earlier commands don't concern this process.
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
            executed: watch::Sender::default(),
            started: Instant::now(),
            connection: Mutex::default(),
            may_have_parked: AtomicBool::new(true),
            handler: OnceLock::new(),
            responses: watch::Sender::default(),
        }
    }

    /// Whether other nodes are known to use the database.
    pub fn has_receivers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub fn peers(&self) -> &PeerRoster {
        &self.peers
    }

    /// Returns once the command is stored. It may be stored twice if a connection is lost.
    pub async fn send(self: &Arc<Self>, command: String) -> Result<(), PostgresError> {
        self.send_row((self.peers.process, command)).await
    }

    async fn send_row(self: &Arc<Self>, row: (Uuid, String)) -> Result<(), PostgresError> {
        let table = Arc::clone(self);
        let sent = self.runtime.spawn(async move { table.store(&row).await });
        let number = sent.await.unwrap_or(Err(PostgresError::Unconfirmed))?;
        // otherwise, it could undo the client's next command for a moment
        let mut executed = self.executed.subscribe();
        let _ = timeout(ECHO_TIMEOUT, executed.wait_for(|last| *last >= number)).await;
        Ok(())
    }

    /// Stores the columns `node` and `command`, and returns the number of the row.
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

    /// The last commands, oldest first, and since when the list is complete. All times are in
    /// milliseconds since the Unix epoch.
    pub async fn earlier(self: &Arc<Self>) -> Result<(Vec<(u64, String)>, u64), PostgresError> {
        let table = Arc::clone(self);
        let reading = self.runtime.spawn(async move {
            let mut connection = table.server.connect().await?;
            let query = sqlx::query_as::<_, (i64, String)>(
                "SELECT number / 1000, command FROM troop_commands ORDER BY number DESC LIMIT $1",
            );
            let rows = query.bind(BATCH).fetch_all(&mut connection);
            table.server.within(rows).await
        });
        let rows = reading.await.unwrap_or(Err(PostgresError::Unconfirmed))?;
        let rows = rows.into_iter().rev();
        let commands = Vec::from_iter(rows.map(|(at, text)| (at.unsigned_abs(), text)));

        // A command is only deleted when another one is stored, a day or more after it.
        let since = match (commands.first(), commands.last()) {
            (Some((oldest, _)), _) if commands.len() as i64 == BATCH => *oldest,
            (_, Some((newest, _))) => newest.saturating_sub(TTL.as_millis() as u64),
            _ => 0,
        };
        Ok((commands, since))
    }

    /// From now on, executes all commands in the order of the table. `execute` may block.
    pub fn follow(self: &Arc<Self>, execute: ExecuteCommand) {
        let table = Arc::clone(self);
        self.runtime.spawn(async move {
            let mut logged = None;
            loop {
                // the other connections report outages
                if let Err(error) = table.listen(&execute).await
                    && !error.is_transient()
                    && logged.as_ref() != Some(&error)
                {
                    tracing::warn!(%error, "cannot read the commands of other nodes");
                    logged = Some(error);
                }
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        });
    }

    /// Executes new commands until the connection is lost.
    async fn listen(self: &Arc<Self>, execute: &ExecuteCommand) -> Result<(), PostgresError> {
        let server = &self.server;
        let mut listener = subscribe(server, CHANNEL).await?;
        if *self.executed.borrow() == 0 {
            // a number in the table, as the database's clock can be set back
            let last = sqlx::query_scalar(
                "SELECT coalesce(max(number), 1) FROM troop_commands \
                 WHERE number < (extract(epoch FROM now()) * 1e6)::bigint - $1",
            );
            let last = last.bind(self.started.elapsed().as_micros() as i64);
            let before_start = server.within(last.fetch_one(&mut listener)).await?;
            self.executed.send_replace(before_start);
        }
        loop {
            let query = sqlx::query_as::<_, (i64, String, bool, i64)>(
                "SELECT number, command, node = $1::uuid, (SELECT version FROM troop_state) \
                 FROM troop_commands WHERE number > $2 ORDER BY number LIMIT $3",
            );
            let query = query
                .bind(self.peers.process.to_string())
                .bind(*self.executed.borrow())
                .bind(BATCH);
            let new = server.within(query.fetch_all(&mut listener)).await?;
            match new.first() {
                Some((.., version)) => self.wait_for_config(*version).await,
                None if wait(server, &mut listener).await? => {}
                None => return Ok(()),
            }
            for (number, command, is_own, _) in new {
                if let Some(message) = TableMessage::parse(&command) {
                    self.receive(number, message);
                } else {
                    let execute = Arc::clone(execute);
                    if let Err(error) = spawn_blocking(move || execute(&command, is_own)).await {
                        tracing::error!(%error, "cannot execute a command to all nodes");
                    }
                }
                self.executed.send_replace(number);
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
            tracing::warn!("executing commands to all nodes with an outdated configuration");
        }
    }
}
