//! Waits for changes of other nodes, and notices when PostgreSQL stops responding or is available
//! again.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use sqlx::postgres::PgListener;
use sqlx::{Acquire, AssertSqlSafe, Connection, PgConnection};
use troop_base::clock::local_unix_time;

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
        let error = match follow(&server, &health, &report).await {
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

/// Checks the server until a connection is lost.
async fn follow(
    server: &PostgresServer,
    health: &PostgresHealth,
    report: &(impl Fn(DatabaseCheck) + Send + Sync),
) -> Result<(), PostgresError> {
    loop {
        match listen(server, health, report).await {
            Err(PostgresError::ReadOnly { .. }) => poll(server, health, report).await?,
            ended => return ended,
        }
    }
}

/// Listens until the connection is lost, or the server turns out to be read-only.
async fn listen(
    server: &PostgresServer,
    health: &PostgresHealth,
    report: &(impl Fn(DatabaseCheck) + Send + Sync),
) -> Result<(), PostgresError> {
    let mut listener = subscribe(server, log::CHANNEL).await?;
    loop {
        let connection = server.within(listener.acquire()).await?;
        report(check(server, connection, health).await?);

        // Another connection has found the server read-only, and no write may tell when that ends.
        // This one can't tell either, as old sessions keep the settings of their database.
        if let Some(error @ PostgresError::ReadOnly { .. }) = health.problem() {
            return Err(error);
        }
        if !wait(server, &mut listener).await? {
            return Ok(());
        }
    }
}

/// Checks a read-only server until it can be written again. A standby gets changes but sends no
/// notifications. Each check has a new connection, which may lead to a new primary.
async fn poll(
    server: &PostgresServer,
    health: &PostgresHealth,
    report: &(impl Fn(DatabaseCheck) + Send + Sync),
) -> Result<(), PostgresError> {
    loop {
        let mut connection = server.connect().await?;
        health.set_may_have_moved();
        let is_writable = match server.require_writable(&mut connection).await {
            Ok(()) => {
                health.writable();
                true
            }
            Err(error @ PostgresError::ReadOnly { .. }) => {
                health.failed(&error);
                false
            }
            Err(error) => return Err(error),
        };
        report(check(server, &mut connection, health).await?);

        // It is closed in any case.
        let _ = server.within(connection.close()).await;
        if is_writable {
            return Ok(());
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// [`PostgresServer::require_writable`] for the connection of a listener.
pub async fn require_writable(
    server: &PostgresServer,
    listener: &mut PgListener,
) -> Result<(), PostgresError> {
    let connection = server.within(listener.acquire()).await?;
    server.require_writable(connection).await
}

/// Waits for notifications, or until the next check is due. False if the connection was closed.
/// Fails if the server is silent because it has become read-only.
pub async fn wait(
    server: &PostgresServer,
    listener: &mut PgListener,
) -> Result<bool, PostgresError> {
    match tokio::time::timeout(CHECK_INTERVAL, listener.try_recv()).await {
        Err(_) => require_writable(server, listener).await?,
        Ok(Ok(Some(_))) => while listener.next_buffered().is_some() {},
        Ok(Ok(None)) => return Ok(false),
        Ok(Err(error)) => return Err(server.error(&error)),
    }
    Ok(true)
}

async fn check(
    server: &PostgresServer,
    connection: &mut PgConnection,
    health: &PostgresHealth,
) -> Result<DatabaseCheck, PostgresError> {
    let asked = machine_millis();
    let state = log::state(server, connection, false).await?;
    let answered = machine_millis();

    // A standby that is behind this node has nothing new for it.
    let is_same = health.position() == Some(state.position);
    let has_changed = !is_same && (!state.is_replica || health.lacks(state.position));
    if is_same {
        health.set_contact(state.now);
    }
    if health.disk_hangs() {
        health.fell_behind(&PostgresError::DiskHangs);
    } else if is_same {
        health.caught_up();
        health.matches();
    }
    health.reached();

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
    local_unix_time(SystemTime::now()).as_millis() as i64
}
