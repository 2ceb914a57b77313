//! Connections to a PostgreSQL server. Every wait has a timeout.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sqlx::postgres::{PgConnectOptions, PgListener, PgPoolOptions, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, PgConnection};

use super::error::ConnectionHints;
use super::login::{DatabaseLogin, SharedLogin};
use super::tls::{Relay, TlsClient, TlsParameters};
use super::{PostgresError, pooling};
use crate::Encryption;

/// How long a transaction can be idle before PostgreSQL ends it, in milliseconds: for nodes that
/// stop in the middle of a change. If a large configuration takes longer, the node locks it again.
/// PostgreSQL 9.5, which Kong's Compose file uses, has no such limit.
const IDLE_IN_TRANSACTION: u64 = 10_000;

/// How to reach a server: the settings `pg_*` or `pg_ro_*`.
#[derive(Clone)]
pub struct PostgresOptions {
    /// A host, or the directory of a Unix socket.
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: Option<String>,
    pub database: String,
    /// `None` for the user's default.
    pub schema: Option<String>,
    pub tls: PostgresTls,
    /// For connecting and for each query.
    pub timeout: Duration,
    /// Encrypts the configuration.
    pub encryption: Encryption,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PostgresTls {
    Off,
    /// Encrypted, but with any certificate.
    Unverified,
    /// The authorities in PEM format.
    Verified(String),
}

/// A server that a node uses.
#[derive(Clone)]
pub struct PostgresServer {
    /// Host and port, for messages.
    pub name: String,
    pub timeout: Duration,
    pub encryption: Encryption,
    pub login: Arc<SharedLogin>,
    hints: ConnectionHints,
    options: PgConnectOptions,
    /// `None` if connections are not encrypted.
    tls: Option<Arc<TlsClient>>,
    /// Whether it still has to be found out if a pooler shares sessions.
    checks_pooling: Arc<AtomicBool>,
    schema: Option<String>,
}

impl PostgresServer {
    pub fn new(options: &PostgresOptions, hints: ConnectionHints) -> Self {
        let mut connect = PgConnectOptions::new_without_pgpass()
            .host(&options.host)
            .port(options.port)
            .database(&options.database);
        let mut parameters = TlsParameters::of("");
        connect = match &options.tls {
            PostgresTls::Off => connect.ssl_mode(PgSslMode::Disable),
            PostgresTls::Unverified => connect.ssl_mode(PgSslMode::Require),
            PostgresTls::Verified(authorities) => {
                parameters.authorities = Some(authorities.clone()).filter(|pem| !pem.is_empty());
                connect.ssl_mode(PgSslMode::VerifyFull)
            }
        };

        Self {
            name: format!("{}:{}", options.host, options.port),
            timeout: options.timeout,
            encryption: options.encryption.clone(),
            login: Arc::new(SharedLogin::new(DatabaseLogin {
                user: options.user.clone(),
                password: options.password.clone(),
            })),
            hints,
            tls: TlsClient::new(&connect, parameters),
            options: with_common_options(connect),
            checks_pooling: Arc::new(true.into()),
            schema: options.schema.clone(),
        }
    }

    /// A server at an address such as `postgres://kong@host/kong`.
    pub fn at(address: &str, timeout: Duration) -> Result<Self, PostgresError> {
        if has_unescaped_password(address) {
            // errors would show a part of the password as the host or database
            let reason = ESCAPE_PASSWORD.to_owned();
            return Err(PostgresError::InvalidAddress { reason });
        }
        let options = PgConnectOptions::from_str(address).map_err(|error| {
            // the address may contain a password
            let expected = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE";
            let reason = match &error {
                sqlx::Error::Configuration(reason) if address.contains("://") => {
                    format!("{reason}; {expected}")
                }
                _ => expected.to_owned(),
            };
            PostgresError::InvalidAddress { reason }
        })?;

        let query = address.split_once('?').map_or("", |(_, query)| query);
        Ok(Self {
            name: format!("{}:{}", options.get_host(), options.get_port()),
            timeout,
            encryption: Encryption::default(),
            login: Arc::default(),
            hints: ConnectionHints::URL,
            tls: TlsClient::new(&options, TlsParameters::of(query)),
            options: with_common_options(options),
            checks_pooling: Arc::default(),
            schema: None,
        })
    }

    /// Converts an error of this server.
    pub fn error(&self, error: &sqlx::Error) -> PostgresError {
        PostgresError::of(&self.name, self.hints, error)
    }

    /// Waits for a server's response, for up to `pg_timeout`.
    pub async fn within<T>(
        &self,
        work: impl Future<Output = Result<T, sqlx::Error>>,
    ) -> Result<T, PostgresError> {
        self.within_limit(self.timeout, work).await
    }

    pub async fn within_limit<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T, sqlx::Error>>,
    ) -> Result<T, PostgresError> {
        match tokio::time::timeout(limit, work).await {
            Ok(done) => done.map_err(|error| self.error(&error)),
            Err(_) => Err(PostgresError::Timeout {
                server: self.name.clone(),
                limit,
            }),
        }
    }

    /// Opens a connection whose queries use the configured schema.
    pub async fn connect(&self) -> Result<PgConnection, PostgresError> {
        let mut connection = self.open().await?;
        let preparation = sqlx::raw_sql(AssertSqlSafe(self.preparation()));
        self.within(preparation.execute(&mut connection)).await?;
        Ok(connection)
    }

    /// Opens a connection, with a new login if the server refuses the current one.
    async fn open(&self) -> Result<PgConnection, PostgresError> {
        let login = self.login.current();
        let error = match self.log_in(login.as_ref()).await {
            Err(error @ PostgresError::Refused { .. }) => error,
            opened => return opened,
        };
        if !self.renew_login(login).await {
            return Err(error);
        }
        self.log_in(self.login.current().as_ref()).await
    }

    /// Opens a connection with this login, or with that of the server's URL.
    pub async fn log_in(
        &self,
        login: Option<&DatabaseLogin>,
    ) -> Result<PgConnection, PostgresError> {
        let options = self.options_with(login);
        let Some(tls) = &self.tls else {
            return self.within(PgConnection::connect_with(&options)).await;
        };

        self.within(async {
            let relay = Relay::start(tls).await?;
            let connected = PgConnection::connect_with(&relay.redirect(options)).await;
            connected.map_err(|error| relay.explain(error))
        })
        .await
    }

    /// Like [`PostgresServer::connect`], but the first time, fails if a pooler shares sessions.
    pub async fn connect_to_own_session(&self) -> Result<PgConnection, PostgresError> {
        if self.checks_pooling.load(Ordering::Relaxed) {
            let mut first = self.open().await?;
            // if it can't be found out, as on a standby, the next connection tries again
            match pooling::shares_sessions(self, &mut first).await {
                Ok(true) => {
                    return Err(PostgresError::SharedSessions {
                        server: self.name.clone(),
                    });
                }
                Ok(false) => self.checks_pooling.store(false, Ordering::Relaxed),
                Err(error) => tracing::debug!(%error, "cannot check for a connection pooler"),
            }
            // it is closed in any case
            let _ = self.within(first.close()).await;
        }
        self.connect().await
    }

    /// Fails with `ReadOnly` if a connection can't write. It must not be kept then: after a
    /// switchover, the former primary can stay up, while new connections lead to the new one.
    pub async fn require_writable(
        &self,
        connection: &mut PgConnection,
    ) -> Result<(), PostgresError> {
        let query = sqlx::query_scalar::<_, bool>(
            "SELECT current_setting('transaction_read_only') = 'off'",
        );
        if self.within(query.fetch_one(connection)).await? {
            return Ok(());
        }
        let server = self.name.clone();
        Err(PostgresError::ReadOnly { server })
    }

    /// A connection for notifications, without [`PostgresServer::preparation`].
    pub async fn listener(&self) -> Result<PgListener, PostgresError> {
        let login = self.login.current();
        let error = match self.open_listener().await {
            Err(error @ PostgresError::Refused { .. }) => error,
            opened => return opened,
        };
        if !self.renew_login(login).await {
            return Err(error);
        }
        self.open_listener().await
    }

    async fn open_listener(&self) -> Result<PgListener, PostgresError> {
        let mut options = self.options_with(self.login.current().as_ref());

        // the listener needs a pool
        let mut pool = PgPoolOptions::new()
            .max_connections(1)
            .acquire_timeout(self.timeout)
            // outages have their own log lines
            .acquire_slow_threshold(Duration::MAX)
            .idle_timeout(None)
            .max_lifetime(None);
        if let Some(tls) = &self.tls {
            let relay = self.within(Relay::start(tls)).await?;
            options = relay.redirect(options);

            // The pool can connect again, so it owns the relay through this callback.
            pool = pool.after_connect(move |_, _| {
                let _owned = &relay;
                Box::pin(async { Ok(()) })
            });
        }

        let pool = pool.connect_lazy_with(options);
        let mut listener = self.within(PgListener::connect_with(&pool)).await?;
        listener.eager_reconnect(false);
        Ok(listener)
    }

    fn options_with(&self, login: Option<&DatabaseLogin>) -> PgConnectOptions {
        let options = self.options.clone();
        match login {
            Some(DatabaseLogin { user, password }) => options
                .username(user)
                .password(password.as_deref().unwrap_or_default()),
            None => options,
        }
    }

    /// Sets up a new connection. The limits also apply if this node stops responding.
    pub fn preparation(&self) -> String {
        let timeout = self.timeout.as_millis();
        // PostgreSQL should say that there was a lock, before this node gives up
        let lock_timeout = timeout * 4 / 5;
        let mut sql = format!(
            "SET TIME ZONE 'UTC'; SET lock_timeout = {lock_timeout}; \
             SET statement_timeout = {timeout}; \
             SET default_transaction_isolation = 'read committed'; \
             SELECT set_config(name, '{IDLE_IN_TRANSACTION}', false) FROM pg_settings \
             WHERE name = 'idle_in_transaction_session_timeout';"
        );
        if let Some(schema) = &self.schema {
            sql.push_str(&format!(" SET search_path TO {};", quoted(schema)));
        }
        sql
    }

    /// The configured schema, quoted for statements.
    pub fn schema(&self) -> Option<String> {
        self.schema.as_deref().map(quoted)
    }
}

fn with_common_options(options: PgConnectOptions) -> PgConnectOptions {
    options
        .application_name("troop")
        // The relay adds TLS.
        .ssl_mode(PgSslMode::Disable)
        // PgBouncer rejects it
        .extra_float_digits(None)
        // statements contain no values, but slow ones would fill the log
        .disable_statement_logging()
}

/// A name in SQL.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

const ESCAPE_PASSWORD: &str = "percent-encode special characters in the password (@ as %40, # as \
    %23, / as %2F, ? as %3F), or leave it out and set PGPASSWORD";

/// Whether the host of a URL starts too early, because the password contains `#`, `/` or `?`.
fn has_unescaped_password(address: &str) -> bool {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let after_host = rest.find(['/', '?']).map_or("", |at| &rest[at..]);
    let (path, query) = after_host.split_once('?').unwrap_or((after_host, ""));
    // the values of parameters may contain an @
    let first_name = query.split('=').next().unwrap_or_default();
    address.contains('#') || path.contains('@') || first_name.contains('@')
}

#[cfg(test)]
mod tests {
    use super::{has_unescaped_password, quoted};

    #[test]
    fn passwords_must_be_escaped() {
        for (address, expected) in [
            ("postgres://kong:p@ss#w@db/kong", true),
            ("postgres://kong:p@ss/w@db/kong", true),
            ("postgres://kong:12?w@db/kong", true),
            ("postgres://kong:12/abc=@db/kong", true),
            ("postgres://kong:p%40ss%23w@db/kong", false),
            ("postgres://db/kong?user=anna@db", false),
        ] {
            assert_eq!(has_unescaped_password(address), expected, "{address}");
        }
    }

    #[test]
    fn names_are_quoted() {
        assert_eq!(quoted("kong"), "\"kong\"");
        assert_eq!(quoted("a\"; DROP"), "\"a\"\"; DROP\"");
    }
}
