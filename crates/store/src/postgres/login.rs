//! The user and password for a server, which can change while a node runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::server::PostgresServer;
use super::{PostgresError, PostgresStore};

/// Minimum time between two reads of a login, as each can ask a vault.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// A user and its password.
#[derive(Clone, PartialEq, Eq)]
pub struct DatabaseLogin {
    pub user: String,
    pub password: Option<String>,
}

/// Reads a login again from where it came. It may block, and logs its own errors.
pub type LoginSource = Arc<dyn Fn() -> Option<DatabaseLogin> + Send + Sync>;

/// The login that all connections to a server use.
#[derive(Default)]
pub struct SharedLogin {
    /// `None` if it is part of the server's URL.
    current: Mutex<Option<DatabaseLogin>>,
    source: Mutex<Option<LoginSource>>,
    /// When the source was last read. It is locked during a read, so that connections which are
    /// refused together cause only one.
    read_at: tokio::sync::Mutex<Option<Instant>>,
}

impl SharedLogin {
    pub fn new(login: DatabaseLogin) -> Self {
        Self {
            current: Mutex::new(Some(login)),
            ..Self::default()
        }
    }

    pub fn current(&self) -> Option<DatabaseLogin> {
        self.current.lock().clone()
    }
}

impl PostgresServer {
    /// Looks for another login after the server has refused one. Returns whether there is one now.
    pub async fn renew_login(&self, refused: Option<DatabaseLogin>) -> bool {
        let Some(source) = self.login.source.lock().clone() else {
            return false;
        };

        // A slow vault must not delay the caller beyond `pg_timeout`. The task then goes on, and a
        // later connection gets its result.
        let renewal = tokio::spawn(self.clone().read_login(source, refused.clone()));
        let _ = tokio::time::timeout(self.timeout, renewal).await;
        self.login.current() != refused
    }

    async fn read_login(self, source: LoginSource, refused: Option<DatabaseLogin>) {
        let mut read_at = self.login.read_at.lock().await;
        let is_too_early = read_at.is_some_and(|at| at.elapsed() < READ_INTERVAL);
        if is_too_early || self.login.current() != refused {
            return;
        }

        tracing::debug!(server = self.name, "login refused; reading it again");
        let read = tokio::task::spawn_blocking(move || source()).await;
        if let Ok(Some(login)) = read
            && let Err(error) = self.change_login(login).await
        {
            tracing::warn!(%error, "the new login for PostgreSQL doesn't work either");
        }
        *read_at = Some(Instant::now());
    }

    /// Uses a login for all further connections, but only if the server accepts it. So a file that
    /// is half written, or a vault that is down, never costs the node a password that works.
    async fn change_login(&self, login: DatabaseLogin) -> Result<(), PostgresError> {
        let login = Some(login);
        if self.login.current() == login {
            return Ok(());
        }

        let connection = self.log_in(login.as_ref()).await?;
        *self.login.current.lock() = login;
        tracing::info!(server = self.name, "using a new login for PostgreSQL");

        // It is closed in any case.
        let _ = self.within(sqlx::Connection::close(connection)).await;
        Ok(())
    }
}

impl PostgresStore {
    /// Says where to look for another login when the server or its replica refuses one.
    pub fn read_logins_from(&self, primary: LoginSource, replica: LoginSource) {
        *self.server.login.source.lock() = Some(primary);
        if let Some(server) = &self.replica {
            *server.login.source.lock() = Some(replica);
        }
    }

    /// Uses these logins for further connections. Returns the error of each server that hasn't
    /// accepted its new one, and so keeps the former. Blocks.
    pub fn change_logins(
        &self,
        primary: DatabaseLogin,
        replica: DatabaseLogin,
    ) -> Vec<PostgresError> {
        let mut errors = Vec::from_iter(self.wait(self.server.change_login(primary)).err());
        if let Some(server) = &self.replica {
            errors.extend(self.wait(server.change_login(replica)).err());
        }
        errors
    }
}
