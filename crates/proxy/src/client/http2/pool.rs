//! The HTTP/2 connections of one worker. Another one is only opened if all are full, or for a
//! request that can't safely share one.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Instant;

use ahash::AHashMap;

use crate::client::http2::connection::{Http2Connection, Vacancy};
use crate::client::{PoolKey, PoolLimits, SendOptions, UpstreamClient, UpstreamError};

/// The destination, and whether it may choose HTTP/1.1.
type Http2Key = (PoolKey, bool);

/// A connection that is removed from the pool is closed after its last stream.
pub struct Http2Pool {
    limits: PoolLimits,
    keeps_connections: Cell<bool>,
    connections: RefCell<AHashMap<Http2Key, Vec<Rc<Http2Connection>>>>,
}

impl Http2Pool {
    pub fn new(limits: PoolLimits) -> Self {
        Self {
            limits,
            keeps_connections: Cell::new(limits.size > 0),
            connections: RefCell::default(),
        }
    }

    /// What the oldest connection that isn't full has to offer.
    fn vacancy(&self, key: &Http2Key) -> Vacancy {
        let mut all = self.connections.borrow_mut();
        let Some(connections) = all.get_mut(key) else {
            return Vacancy::Full;
        };
        let mut at = 0;
        while let Some(connection) = connections.get(at) {
            match connection.vacancy() {
                Vacancy::Full => at += 1,
                Vacancy::UsedUp | Vacancy::Failed(_) => drop(connections.remove(at)),
                vacancy => return vacancy,
            }
        }
        Vacancy::Full
    }

    fn add(&self, key: &Http2Key, connection: &Rc<Http2Connection>) {
        if self.keeps_connections.get() {
            let mut all = self.connections.borrow_mut();
            all.entry(key.clone())
                .or_default()
                .push(Rc::clone(connection));
        }
    }

    fn retain(&self, keep: impl Fn(&Http2Connection) -> bool) {
        self.connections.borrow_mut().retain(|_, connections| {
            connections.retain(|connection| keep(connection));
            !connections.is_empty()
        });
    }

    /// Removes connections that are closed, or were idle for too long.
    pub fn sweep(&self, now: Instant) {
        self.retain(|connection| {
            let idle = connection.idle_since().zip(self.limits.idle_timeout);
            !connection.is_closed() && idle.is_none_or(|(since, limit)| now < since + limit)
        });
    }

    pub fn close_idle(&self) {
        self.retain(|connection| connection.idle_since().is_none());
    }

    /// Removes all connections and stops storing them.
    pub fn retire(&self) {
        self.keeps_connections.set(false);
        self.retain(|_| false);
    }
}

/// A connection with room for a stream, which must be opened before other tasks run. `None` if
/// `allows_http1`, and the upstream has chosen that with ALPN.
pub async fn acquire(
    client: &UpstreamClient,
    options: &SendOptions,
    allows_http1: bool,
) -> Result<Option<Rc<Http2Connection>>, UpstreamError> {
    let (pool, key) = (&client.http2, (PoolKey::of(&options.origin), allows_http1));
    let mut vacancy = pool.vacancy(&key);
    let mut deadline = None;
    loop {
        let connection = match vacancy {
            Vacancy::Available(connection) => return Ok(Some(connection)),
            Vacancy::Http1 => return Ok(None),
            Vacancy::Failed(error) => return Err(error),
            Vacancy::Connecting(connection) => connection,
            Vacancy::Full | Vacancy::UsedUp => {
                let permit = client.permit()?;
                let upstream = options.origin.address;
                tracing::debug!(%upstream, "no HTTP/2 connection has room; opening one");
                let connection = Http2Connection::open(options, allows_http1, pool.limits, permit);
                pool.add(&key, &connection);
                connection
            }
        };
        let limit = tokio::time::Instant::now() + options.timeouts.connect;
        tokio::time::timeout_at(*deadline.get_or_insert(limit), connection.settled())
            .await
            .map_err(|_| UpstreamError::ConnectTimeout)?;
        vacancy = match connection.vacancy() {
            // other requests have waited for it too
            Vacancy::Full | Vacancy::UsedUp => pool.vacancy(&key),
            vacancy => vacancy,
        };
    }
}

/// Like [`acquire`], but the connection is new and stays out of the pool. So it carries only one
/// stream, and is closed after it.
pub(crate) async fn open_unshared(
    client: &UpstreamClient,
    options: &SendOptions,
    allows_http1: bool,
) -> Result<Option<Rc<Http2Connection>>, UpstreamError> {
    let permit = client.permit()?;
    let upstream = options.origin.address;
    tracing::debug!(%upstream, "opening a separate HTTP/2 connection for one request");
    let connection = Http2Connection::open(options, allows_http1, client.http2.limits, permit);
    tokio::time::timeout(options.timeouts.connect, connection.settled())
        .await
        .map_err(|_| UpstreamError::ConnectTimeout)?;

    match connection.vacancy() {
        Vacancy::Available(connection) => Ok(Some(connection)),
        Vacancy::Http1 => Ok(None),
        Vacancy::Failed(error) => Err(error),
        Vacancy::Connecting(_) | Vacancy::Full | Vacancy::UsedUp => Err(UpstreamError::Refused),
    }
}
