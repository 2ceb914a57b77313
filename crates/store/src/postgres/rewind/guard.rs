//! Keeps new nodes from starting with a new database while others still have a configuration.
//!
//! A node without a copy can't tell a database that was replaced from that of a new installation.
//! It would be ready without any route, or with what Kong had before the takeover, and a rolling
//! update would then replace the nodes that have the last copies. So those nodes hold an advisory
//! lock, which new nodes look for. They take it as soon as the tables are gone, because a new pod
//! creates the tables and starts sooner than they would notice that.

use std::convert::Infallible;
use std::sync::Arc;

use sqlx::PgConnection;
use troop_catalog::is_access_control;
use xxhash_rust::xxh3::xxh3_64;

use crate::postgres::server::PostgresServer;
use crate::postgres::watch::{CHECK_INTERVAL, RECONNECT_DELAY};
use crate::postgres::{NewChanges, PostgresError, PostgresHealth};

/// The first key of the lock.
const CLASS: i32 = 0x7472_6f70;

/// The second key, as each schema can have an installation of its own. It is positive, because
/// `pg_locks` shows it without a sign.
fn schema_key(server: &PostgresServer) -> i32 {
    xxh3_64(server.schema().unwrap_or_default().as_bytes()) as i32 & i32::MAX
}

/// Holds the lock whenever the database lacks the node's configuration, until the node stops.
pub async fn run(server: PostgresServer, health: Arc<PostgresHealth>) {
    let mut is_needed = health.keeps_configuration();
    loop {
        // The sender lives as long as `health`.
        drop(is_needed.wait_for(|is_needed| *is_needed).await);

        let has_ended = async { drop(is_needed.wait_for(|is_needed| !*is_needed).await) };
        tokio::select! {
            () = has_ended => {}
            Err(error) = hold(&server) => {
                // The other connections report outages.
                tracing::debug!(%error, "cannot keep new nodes from using an empty database");
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        }
    }
}

/// Holds the lock until the connection is lost.
async fn hold(server: &PostgresServer) -> Result<Infallible, PostgresError> {
    let mut connection = server.connect().await?;
    let lock = sqlx::query("SELECT pg_advisory_lock_shared($1, $2)");
    let lock = lock.bind(CLASS).bind(schema_key(server));
    server.within(lock.execute(&mut connection)).await?;

    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let check = sqlx::query("SELECT 1").execute(&mut connection);
        server.within(check).await?;
    }
}

/// Whether a database with these contents is new: it has no configuration, or has only been filled
/// once, as a takeover of Kong's tables does. A database that is in use isn't guarded, so that a
/// node of another installation with a wrong `pg_host` can't keep its nodes from starting.
fn is_new(contents: &NewChanges) -> bool {
    let mut edits = contents.changes.iter().flat_map(|change| &change.edits);
    contents.position.version <= 1 || edits.all(|edit| is_access_control(edit.entity()))
}

/// Fails if the database is new, and a running node holds the lock. `contents` has all entities.
pub async fn check(
    server: &PostgresServer,
    connection: &mut PgConnection,
    contents: &NewChanges,
) -> Result<(), PostgresError> {
    if !is_new(contents) {
        return Ok(());
    }

    let query = sqlx::query_scalar::<_, bool>(
        "SELECT EXISTS (SELECT FROM pg_locks JOIN pg_database ON pg_database.oid = database \
         WHERE datname = current_database() AND locktype = 'advisory' \
         AND classid::bigint = $1 AND objid::bigint = $2 AND objsubid = 2)",
    );
    let query = query.bind(CLASS).bind(schema_key(server));
    if !server.within(query.fetch_one(connection)).await? {
        return Ok(());
    }

    Err(PostgresError::Unavailable {
        server: server.name.clone(),
        reason: "the database is empty or was replaced, but running nodes still have their \
            configuration. On one of them, run `troop changes lost --apply` to fill the database, \
            or `--discard` to give up that configuration"
            .to_owned(),
    })
}
