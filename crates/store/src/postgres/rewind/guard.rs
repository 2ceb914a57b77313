//! Keeps new nodes from starting with an empty database while others still have a configuration.
//!
//! A node without a copy can't tell a database that was replaced from that of a new installation.
//! It would be ready without any route, and a rolling update would then replace the nodes that have
//! the last copies. So those nodes hold an advisory lock, which new nodes look for.

use std::convert::Infallible;
use std::sync::Arc;

use sqlx::PgConnection;
use uuid::Uuid;

use crate::postgres::server::PostgresServer;
use crate::postgres::watch::{CHECK_INTERVAL, RECONNECT_DELAY};
use crate::postgres::{PostgresError, PostgresHealth};

/// The two keys of a database's lock. They are positive, as `pg_locks` shows them without a sign.
fn keys(database: Uuid) -> (i32, i32) {
    let (high, low) = database.as_u64_pair();
    let [high, low] = [high, low].map(|half| half as i32 & i32::MAX);
    (high, low)
}

/// Holds the lock whenever the node refuses its database, until the node stops.
pub async fn run(server: PostgresServer, health: Arc<PostgresHealth>) {
    let mut refused = health.refused_databases();
    loop {
        let Some(database) = refused.borrow_and_update().map(|state| state.database) else {
            // The sender lives as long as `health`.
            let _ = refused.changed().await;
            continue;
        };

        let has_ended = async {
            let other = refused.wait_for(|now| now.map(|state| state.database) != Some(database));
            drop(other.await);
        };
        tokio::select! {
            () = has_ended => {}
            Err(error) = hold(&server, database) => {
                // The other connections report outages.
                tracing::debug!(%error, "cannot keep new nodes from using an empty database");
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        }
    }
}

/// Holds the lock until the connection is lost.
async fn hold(server: &PostgresServer, database: Uuid) -> Result<Infallible, PostgresError> {
    let mut connection = server.connect().await?;
    let (high, low) = keys(database);
    let lock = sqlx::query("SELECT pg_advisory_lock_shared($1, $2)");
    let lock = lock.bind(high).bind(low);
    server.within(lock.execute(&mut connection)).await?;

    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let check = sqlx::query("SELECT 1").execute(&mut connection);
        server.within(check).await?;
    }
}

/// Fails if a running node holds the lock.
pub async fn check(
    server: &PostgresServer,
    connection: &mut PgConnection,
    database: Uuid,
) -> Result<(), PostgresError> {
    let (high, low) = keys(database);
    let query = sqlx::query_scalar::<_, bool>(
        "SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' \
         AND classid::bigint = $1 AND objid::bigint = $2 AND objsubid = 2)",
    );
    let query = query.bind(high).bind(low);
    if !server.within(query.fetch_one(connection)).await? {
        return Ok(());
    }

    Err(PostgresError::Unavailable {
        server: server.name.clone(),
        reason: "the database is empty, but running nodes still have a configuration. On one of \
            them, run `troop changes lost --apply` to fill the database, or `--discard` to give up \
            that configuration"
            .to_owned(),
    })
}
