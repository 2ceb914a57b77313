//! Notices a pooler that shares sessions between clients, like PgBouncer in transaction mode.
//!
//! Queries succeed through it, but notifications of changes are lost, and this node's timeouts and
//! schema are set for other applications.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, Row};
use uuid::Uuid;

use super::PostgresError;
use super::server::PostgresServer;

/// How long a notification may take.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether connections like `first` lack a session of their own.
pub async fn shares_sessions(
    server: &PostgresServer,
    first: &mut PgConnection,
) -> Result<bool, PostgresError> {
    let mut second = server.log_in(server.login.current().as_ref()).await?;
    // Some poolers, such as RDS Proxy, only share a session until it has state.
    let is_shared = server.within(processes_vary(first, &mut second)).await?
        && !is_notified(server, &mut second).await?;
    // it is closed in any case
    let _ = server.within(second.close()).await;
    Ok(is_shared)
}

/// Whether two connections use the same process of the server, or one uses several.
async fn processes_vary(
    first: &mut PgConnection,
    second: &mut PgConnection,
) -> Result<bool, sqlx::Error> {
    let own = (process(first).await?, process(second).await?);
    for _ in 0..3 {
        // in the other order, for poolers that rotate their sessions
        if process(second).await? != own.1 || process(first).await? != own.0 {
            return Ok(true);
        }
    }
    Ok(own.0 == own.1)
}

async fn process(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    // not prepared, which older poolers don't support
    let query = sqlx::raw_sql("SELECT pg_backend_pid()");
    connection.fetch_one(query).await?.try_get(0)
}

/// Whether a new connection gets a notification from `sender`.
async fn is_notified(
    server: &PostgresServer,
    sender: &mut PgConnection,
) -> Result<bool, PostgresError> {
    let channel = format!("troop_{}", Uuid::new_v4().simple());
    let mut listener = server.listener().await?;
    server.within(listener.listen(&channel)).await?;
    let notify = sqlx::raw_sql(AssertSqlSafe(format!("NOTIFY {channel}")));
    server.within(sender.execute(notify)).await?;
    let received = tokio::time::timeout(NOTIFICATION_TIMEOUT, listener.try_recv()).await;
    Ok(received.is_ok())
}
