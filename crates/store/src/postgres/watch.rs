//! Waits for changes of other nodes, and notices when PostgreSQL stops responding or is available
//! again.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sqlx::postgres::PgListener;
use sqlx::{Acquire, AssertSqlSafe};

use super::server::PostgresServer;
use super::{PostgresError, PostgresHealth, log};

/// How often to check the server if it sends no notifications.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pause before connecting again.
pub const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Differences between clocks that don't matter, in milliseconds.
const CLOCK_TOLERANCE: i64 = 100;

/// What a node learns from a check of the server.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseCheck {
    /// Whether the database has another version than this node.
    pub has_changed: bool,
    /// How far this machine's clock is behind the database's, in milliseconds.
    pub clock_behind: i64,
}

/// Checks the server regularly and after each change of another node.
pub async fn run(
    server: PostgresServer,
    replica: Option<PostgresServer>,
    health: Arc<PostgresHealth>,
    report: impl Fn(DatabaseCheck) + Send + Sync + 'static,
) {
    loop {
        let error = match listen(&server, &health, &report).await {
            Ok(()) => PostgresError::Unavailable {
                server: server.name.clone(),
                reason: "connection closed".to_owned(),
            },
            Err(error) => error,
        };
        health.failed(&error);
        if let Some(replica) = &replica
            && let Ok(mut connection) = replica.connect().await
            && let Ok(state) = log::state(replica, &mut connection, false).await
        {
            report(DatabaseCheck {
                // it may lack the last changes
                has_changed: health.lacks(state.position),
                clock_behind: 0,
            });
        } else {
            health.failed_to_check(&error);
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// A new connection that receives the notifications of a channel.
pub async fn subscribe(
    server: &PostgresServer,
    channel: &str,
) -> Result<PgListener, PostgresError> {
    let mut listener = server.listener().await?;
    let preparation = sqlx::raw_sql(AssertSqlSafe(server.preparation()));
    let connection = server.within(listener.acquire()).await?;
    server.within(preparation.execute(connection)).await?;
    server.within(listener.listen(channel)).await?;
    Ok(listener)
}

/// Listens until the connection is lost.
async fn listen(
    server: &PostgresServer,
    health: &PostgresHealth,
    report: &(impl Fn(DatabaseCheck) + Send + Sync),
) -> Result<(), PostgresError> {
    let mut listener = subscribe(server, log::CHANNEL).await?;
    loop {
        report(check(server, &mut listener, health).await?);
        if !wait(server, &mut listener).await? {
            return Ok(());
        }
    }
}

/// Waits for notifications, or until the next check is due. False if the connection was closed.
pub async fn wait(
    server: &PostgresServer,
    listener: &mut PgListener,
) -> Result<bool, PostgresError> {
    match tokio::time::timeout(CHECK_INTERVAL, listener.try_recv()).await {
        Err(_) => {}
        Ok(Ok(Some(_))) => while listener.next_buffered().is_some() {},
        Ok(Ok(None)) => return Ok(false),
        Ok(Err(error)) => return Err(server.error(&error)),
    }
    Ok(true)
}

async fn check(
    server: &PostgresServer,
    listener: &mut PgListener,
    health: &PostgresHealth,
) -> Result<DatabaseCheck, PostgresError> {
    let connection = server.within(listener.acquire()).await?;
    let asked = machine_millis();
    let state = log::state(server, connection, false).await?;
    let answered = machine_millis();
    let has_changed = health.position() != Some(state.position);
    if !has_changed {
        health.set_contact(state.now);
    }
    if health.disk_hangs() {
        health.fell_behind(&PostgresError::DiskHangs);
    } else if !has_changed {
        health.caught_up();
        health.matches();
    }
    health.reached();
    // a standby may have been promoted, and no write would tell this node
    if matches!(health.problem(), Some(PostgresError::ReadOnly { .. })) {
        let query = sqlx::query_scalar("SELECT current_setting('transaction_read_only') = 'off'");
        // old sessions keep the settings of their database
        if let Ok(mut new) = server.connect().await
            && server.within(query.fetch_one(&mut new)).await == Ok(true)
        {
            health.writable();
        }
    }
    if health.problem() == Some(PostgresError::Locked) {
        match try_locks(server).await {
            Ok(()) => health.unlocked(),
            Err(error) => health.failed(&error),
        }
    }
    let behind = state.now - (asked + answered) / 2;
    Ok(DatabaseCheck {
        has_changed,
        clock_behind: match behind.abs() > CLOCK_TOLERANCE + (answered - asked) {
            true => behind,
            false => 0,
        },
    })
}

/// Takes the locks that a change needs without waiting, and releases them.
async fn try_locks(server: &PostgresServer) -> Result<(), PostgresError> {
    let locks = sqlx::raw_sql(
        "BEGIN; \
         LOCK TABLE troop_state, troop_entities, troop_changes IN ROW EXCLUSIVE MODE NOWAIT; \
         SELECT FROM troop_state FOR UPDATE NOWAIT; ROLLBACK",
    );
    let mut connection = server.connect().await?;
    server.within(locks.execute(&mut connection)).await?;
    Ok(())
}

/// This machine's clock.
fn machine_millis() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as i64)
}
