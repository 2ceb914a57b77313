//! Troop's tables, and the migrations that create them.
//!
//! Other tables aren't touched, so a database can contain Kong's at the same time.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection, PgConnection};
use troop_catalog::versions::ADDITIVE;
use uuid::Uuid;

use super::PostgresError;
use super::server::PostgresServer;

/// A migration and its statements. Migrations are never changed, only added.
struct Migration {
    name: &'static str,
    sql: &'static str,
}

const MIGRATIONS: &[Migration] = &[
    Migration {
        name: "000_base",
        sql: include_str!("000_base.sql"),
    },
    Migration {
        name: "001_counters",
        sql: include_str!("001_counters.sql"),
    },
    Migration {
        name: "002_history",
        sql: include_str!("002_history.sql"),
    },
    Migration {
        name: "003_commands",
        sql: include_str!("003_commands.sql"),
    },
];

/// The lock that is held while tables are changed, and while Kong's rows are taken over.
pub const LOCK: i64 = 0x74_726f_6f70;

/// PostgreSQL's maximum, in milliseconds.
const MAX_LOCK_TIMEOUT: u128 = i32::MAX as u128;

/// The migrations of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationState {
    pub executed: Vec<String>,
    /// Migrations of this version that were not executed yet.
    pub new: Vec<&'static str>,
    /// Whether the database contains Kong's tables, while Troop's have no services or routes.
    pub has_only_kong: bool,
}

impl MigrationState {
    pub(super) fn after(executed: Vec<String>) -> Self {
        let new = MIGRATIONS.iter().map(|migration| migration.name);
        let new = new.filter(|name| !executed.iter().any(|done| done == name));
        Self {
            new: new.collect(),
            executed,
            has_only_kong: false,
        }
    }

    pub fn needs_bootstrap(&self) -> bool {
        self.executed.is_empty()
    }

    /// A migration of a later version that this one can't ignore.
    fn unknown(&self) -> Option<&String> {
        self.executed
            .iter()
            .filter(|name| !name.ends_with(ADDITIVE))
            .find(|name| !MIGRATIONS.iter().any(|known| known.name == **name))
    }

    /// Fails if this version can't use the database.
    pub fn check(&self) -> Result<(), PostgresError> {
        if self.needs_bootstrap() {
            Err(PostgresError::NeedsBootstrap)
        } else if let Some(migration) = self.unknown() {
            Err(PostgresError::Newer {
                migration: migration.clone(),
            })
        } else if self.new.is_empty() {
            Ok(())
        } else {
            Err(PostgresError::NeedsMigrations)
        }
    }
}

/// Reads which migrations were executed.
pub async fn state(connection: &mut PgConnection) -> Result<MigrationState, sqlx::Error> {
    let (bootstrapped, has_kong) = sqlx::query_as::<_, (bool, bool)>(
        "SELECT to_regclass('troop_migrations') IS NOT NULL, \
         to_regclass('schema_meta') IS NOT NULL",
    )
    .fetch_one(&mut *connection)
    .await?;
    let executed: Vec<String> = if bootstrapped {
        sqlx::query_scalar("SELECT name FROM troop_migrations ORDER BY name")
            .fetch_all(&mut *connection)
            .await?
    } else {
        Vec::new()
    };
    let has_only_kong = if has_kong && bootstrapped {
        sqlx::query_scalar::<_, bool>(
            "SELECT NOT EXISTS (SELECT FROM troop_entities WHERE entity IN ('services', 'routes'))",
        )
        .fetch_one(connection)
        .await?
    } else {
        has_kong
    };
    Ok(MigrationState {
        has_only_kong,
        ..MigrationState::after(executed)
    })
}

/// Executes new migrations in one transaction, and returns their names. Waits for other nodes that
/// do the same.
pub async fn migrate(
    connection: &mut PgConnection,
    server: &PostgresServer,
    lock_timeout: Duration,
) -> Result<Vec<&'static str>, sqlx::Error> {
    let mut transaction = connection.begin().await?;
    let limit = lock_timeout.as_millis().clamp(1, MAX_LOCK_TIMEOUT);
    let limits = format!("SET LOCAL lock_timeout = {limit}; SET LOCAL statement_timeout = 0");
    sqlx::raw_sql(AssertSqlSafe(limits))
        .execute(&mut *transaction)
        .await?;
    sqlx::query("SELECT pg_advisory_xact_lock($1)")
        .bind(LOCK)
        .execute(&mut *transaction)
        .await?;
    let new = execute_new(&mut transaction, server).await?;
    transaction.commit().await?;
    Ok(new)
}

/// Executes new migrations and returns their names. Call it in a transaction that has [`LOCK`].
pub async fn execute_new(
    connection: &mut PgConnection,
    server: &PostgresServer,
) -> Result<Vec<&'static str>, sqlx::Error> {
    if let Some(schema) = server.schema() {
        let sql = format!("CREATE SCHEMA IF NOT EXISTS {schema}");
        let exists: bool = sqlx::query_scalar("SELECT current_schema() IS NOT NULL")
            .fetch_one(&mut *connection)
            .await?;
        if !exists {
            sqlx::raw_sql(AssertSqlSafe(sql))
                .execute(&mut *connection)
                .await?;
        }
    }
    let new = state(connection).await?.new;
    for migration in MIGRATIONS
        .iter()
        .filter(|migration| new.contains(&migration.name))
    {
        sqlx::raw_sql(migration.sql)
            .execute(&mut *connection)
            .await?;
        sqlx::query("INSERT INTO troop_migrations (name) VALUES ($1)")
            .bind(migration.name)
            .execute(&mut *connection)
            .await?;
    }
    sqlx::query(
        "INSERT INTO troop_state (database, commit) VALUES ($1::uuid, $2::uuid) \
         ON CONFLICT DO NOTHING",
    )
    .bind(Uuid::new_v4().to_string())
    .bind(Uuid::new_v4().to_string())
    .execute(&mut *connection)
    .await?;
    Ok(new)
}

/// Deletes Troop's tables, with the configuration.
pub async fn reset(connection: &mut PgConnection) -> Result<(), sqlx::Error> {
    sqlx::raw_sql(
        "DROP TABLE IF EXISTS troop_state, troop_entities, troop_changes, troop_counters, \
         troop_history, troop_commands, troop_migrations, troop_takeover, troop_takeover_rows, \
         troop_usage",
    )
    .execute(connection)
    .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(executed: &[&str], new: &[&'static str]) -> MigrationState {
        MigrationState {
            executed: executed.iter().map(|name| (*name).to_owned()).collect(),
            new: new.to_vec(),
            has_only_kong: false,
        }
    }

    #[test]
    fn a_database_has_the_known_migrations_and_only_additive_others() {
        assert_eq!(state(&["000_base"], &[]).check(), Ok(()));
        assert_eq!(
            state(&[], &["000_base"]).check(),
            Err(PostgresError::NeedsBootstrap)
        );
        assert_eq!(
            state(&["000_base"], &["001_next"]).check(),
            Err(PostgresError::NeedsMigrations)
        );
        let newer = PostgresError::Newer {
            migration: "900_later".to_owned(),
        };
        let later = state(&["000_base", "900_later"], &[]);
        assert_eq!(later.check(), Err(newer));
        assert_eq!(state(&["000_base", "900_additive"], &[]).check(), Ok(()));
    }
}
