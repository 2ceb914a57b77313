//! Connects the driver to a TLS connection, through a Unix socket that only this process can use.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use sqlx::postgres::PgConnectOptions;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::{ServerStream, TlsClient};
use crate::postgres::RETRY_DELAY;

/// Why the server has ended a connection, if TLS has a reason.
type TlsFailure = Arc<Mutex<Option<io::Error>>>;

/// Listens for the driver until it is dropped. Connections that are open then stay open.
///
/// Keep it for as long as the driver may connect. Afterwards, another process could take the
/// socket's name, and would get the login.
pub struct Relay {
    /// What the driver takes for the directory of PostgreSQL's socket.
    directory: String,
    listening: JoinHandle<()>,
    failure: TlsFailure,
}

impl Relay {
    /// Connects to the server first, so that the caller gets the errors of the handshake.
    pub async fn start(client: &Arc<TlsClient>) -> Result<Self, sqlx::Error> {
        let first = client.connect().await?;

        // A name in Linux's abstract namespace needs no writable directory, and leaves no file.
        let directory = format!("\0troop-{}", Uuid::new_v4().simple());
        let listener = UnixListener::bind(format!("{directory}/.s.PGSQL.{}", client.port))?;

        let failure = TlsFailure::default();
        let listening = listen(listener, Arc::clone(client), first, Arc::clone(&failure));
        Ok(Self {
            directory,
            listening: tokio::spawn(listening),
            failure,
        })
    }

    /// Makes the options lead to this relay.
    pub fn redirect(&self, options: PgConnectOptions) -> PgConnectOptions {
        options.socket(&self.directory)
    }

    /// Replaces the driver's error by that of TLS, if there is one. With TLS 1.3, a server only
    /// rejects a client certificate after the handshake, and the driver just sees the end.
    pub fn explain(&self, error: sqlx::Error) -> sqlx::Error {
        match (error, self.failure.lock().take()) {
            (sqlx::Error::Io(_), Some(failure)) => sqlx::Error::Io(failure),
            (error, _) => error,
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

/// Gives each connection of the driver its own one to the server, starting with `first`.
async fn listen(
    listener: UnixListener,
    client: Arc<TlsClient>,
    first: Box<dyn ServerStream>,
    failure: TlsFailure,
) {
    let mut unused = Some(first);
    loop {
        let driver = match listener.accept().await {
            Ok((driver, _)) if is_own_process(&driver) => driver,
            Ok(_) => {
                tracing::debug!("rejected another process at the relay to PostgreSQL");
                continue;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection at the relay to PostgreSQL");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };

        let server = match unused.take() {
            Some(server) => Ok(server),
            None => client.connect().await,
        };
        match server {
            Ok(server) => drop(tokio::spawn(forward(driver, server, Arc::clone(&failure)))),
            Err(error) => tracing::debug!(%error, "cannot connect to PostgreSQL again"),
        }
    }
}

/// An abstract socket has no permissions, and a client certificate may be all that a login needs.
fn is_own_process(peer: &UnixStream) -> bool {
    let process = peer.peer_cred().ok().and_then(|peer| peer.pid());
    process == Some(std::process::id().cast_signed())
}

/// Copies in both directions until one side ends. It doesn't wait for the other one, as the driver
/// also drops connections to servers that no longer respond.
async fn forward(mut driver: UnixStream, server: Box<dyn ServerStream>, failure: TlsFailure) {
    let (mut from_driver, mut to_driver) = driver.split();
    let (mut from_server, mut to_server) = tokio::io::split(server);

    let ended = tokio::select! {
        // A server's last message says why it closes the connection, so that comes first.
        biased;
        ended = tokio::io::copy(&mut from_server, &mut to_driver) => ended,
        ended = tokio::io::copy(&mut from_driver, &mut to_server) => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to PostgreSQL has ended");
        *failure.lock() = Some(error).filter(|error| error.kind() == io::ErrorKind::InvalidData);
    }
}
