//! Commands to all nodes, such as purges of the response cache. They are kept in a table, so that
//! disconnected nodes execute them later.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sqlx::{Connection, PgConnection};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use uuid::Uuid;

use super::PostgresError;
use super::server::PostgresServer;
use super::watch::{RECONNECT_DELAY, subscribe, wait};

const CHANNEL: &str = "troop_commands";
/// How long commands are kept.
const TTL: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of commands per query.
const BATCH: i64 = 1_000;

type ExecuteCommand = Arc<dyn Fn(&str) + Send + Sync>;

/// Sends commands to the other nodes, and receives theirs.
pub struct CommandTable {
    runtime: Handle,
    server: PostgresServer,
    node: String,
    /// Earlier commands don't concern this process.
    started: Instant,
    /// For sending.
    connection: Mutex<Option<PgConnection>>,
}

impl CommandTable {
    pub(super) fn new(runtime: Handle, server: PostgresServer) -> Self {
        Self {
            runtime,
            server,
            node: Uuid::new_v4().to_string(),
            started: Instant::now(),
            connection: Mutex::default(),
        }
    }

    /// Returns once the command is stored. It may be stored twice if a connection is lost.
    pub async fn send(self: &Arc<Self>, command: String) -> Result<(), PostgresError> {
        let table = Arc::clone(self);
        let sent = self
            .runtime
            .spawn(async move { table.store(&command).await });
        sent.await.unwrap_or(Err(PostgresError::Unconfirmed))
    }

    async fn store(&self, command: &str) -> Result<(), PostgresError> {
        let server = &self.server;
        let mut slot = server
            .within(async { Ok(self.connection.lock().await) })
            .await?;
        // the server may have closed an idle connection
        if let Some(mut idle) = slot.take()
            && server.within(self.insert(&mut idle, command)).await.is_ok()
        {
            *slot = Some(idle);
            return Ok(());
        }
        let mut new = server.connect().await?;
        server.within(self.insert(&mut new, command)).await?;
        *slot = Some(new);
        Ok(())
    }

    async fn insert(&self, connection: &mut PgConnection, command: &str) -> sqlx::Result<()> {
        let mut transaction = connection.begin().await?;
        // readers would skip a lower number that is committed later
        let lock = sqlx::query("LOCK TABLE troop_commands IN SHARE ROW EXCLUSIVE MODE");
        lock.execute(&mut *transaction).await?;
        let query = sqlx::query(
            "WITH new AS ( \
                 INSERT INTO troop_commands (number, node, command) \
                 SELECT greatest(max(number) + 1, (extract(epoch FROM now()) * 1e6)::bigint), \
                     $1::uuid, $2 \
                 FROM troop_commands RETURNING number \
             ), old AS (DELETE FROM troop_commands WHERE number < (SELECT number FROM new) - $3) \
             SELECT pg_notify($4, '')",
        );
        let query = query.bind(&self.node).bind(command);
        let query = query.bind(TTL.as_micros() as i64).bind(CHANNEL);
        query.execute(&mut *transaction).await?;
        transaction.commit().await
    }

    /// From now on, executes the commands of other nodes in their order. `execute` may block.
    pub fn follow(self: &Arc<Self>, execute: ExecuteCommand) {
        let table = Arc::clone(self);
        self.runtime.spawn(async move {
            let (mut last, mut logged) = (None, None);
            loop {
                // the other connections report outages
                if let Err(error) = table.listen(&mut last, &execute).await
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

    /// Executes the commands after `last` until the connection is lost.
    async fn listen(
        &self,
        last: &mut Option<i64>,
        execute: &ExecuteCommand,
    ) -> Result<(), PostgresError> {
        let server = &self.server;
        let mut listener = subscribe(server, CHANNEL).await?;
        let now = sqlx::query_scalar("SELECT (extract(epoch FROM now()) * 1e6)::bigint");
        let now: i64 = server.within(now.fetch_one(&mut listener)).await?;
        let last = last.get_or_insert(now - self.started.elapsed().as_micros() as i64);
        loop {
            let query = sqlx::query_as::<_, (i64, Option<String>)>(
                "SELECT number, CASE WHEN node <> $1::uuid THEN command END FROM troop_commands \
                 WHERE number > $2 ORDER BY number LIMIT $3",
            );
            let query = query.bind(&self.node).bind(*last).bind(BATCH);
            let new = server.within(query.fetch_all(&mut listener)).await?;
            if new.is_empty() && !wait(server, &mut listener).await? {
                return Ok(());
            }
            for (number, command) in new {
                *last = number;
                if let Some(command) = command {
                    let execute = Arc::clone(execute);
                    if let Err(error) = self.runtime.spawn_blocking(move || execute(&command)).await
                    {
                        tracing::error!(%error, "cannot execute the command of another node");
                    }
                }
            }
        }
    }
}
