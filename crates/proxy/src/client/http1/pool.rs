//! Idle connections to upstreams. The most recently used one is reused first.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ahash::AHashMap;
use troop_base::clock;

use crate::buffers;
use crate::client::connection_limit::ConnectionLimit;
use crate::client::http1::connection::ConnectionRef;
use crate::client::{PoolKey, PoolLimits};

/// How long before the upstream's own timeout an idle connection expires.
const MARGIN: Duration = Duration::from_secs(1);

/// An idle connection and when it expires, if ever.
type IdleConnection = (Option<Instant>, ConnectionRef);

/// The idle connections of one worker.
pub struct ConnectionPool {
    limits: PoolLimits,
    connection_limit: ConnectionLimit,
    retired: Cell<bool>,
    idle: RefCell<AHashMap<PoolKey, Vec<IdleConnection>>>,
}

impl ConnectionPool {
    pub fn new(limits: PoolLimits, connection_limit: ConnectionLimit) -> Self {
        Self {
            limits,
            connection_limit,
            retired: Cell::new(false),
            idle: RefCell::default(),
        }
    }

    /// The addresses to which there are idle connections.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let idle = self.idle.borrow();
        let used = idle
            .iter()
            .filter(|(_, connections)| !connections.is_empty());
        used.map(|(key, _)| key.address).collect()
    }

    /// An idle connection that is still open. For requests that must not be sent twice (`once`),
    /// this is checked with the system, as they would be lost on a closed connection.
    pub fn take(&self, key: &PoolKey, once: bool) -> Option<ConnectionRef> {
        let mut idle = self.idle.borrow_mut();
        let connections = idle.get_mut(key)?;
        while let Some((until, connection)) = connections.pop() {
            if until.is_none_or(|until| clock::now() < until)
                && connection.borrow_mut().is_open()
                && !(once && connection.borrow().is_closed_now())
            {
                return Some(connection);
            }
        }
        None
    }

    /// Stores a connection after its last response was read completely.
    pub fn put(&self, owned: ConnectionRef) {
        let mut connection = owned.borrow_mut();
        buffers::release_if_empty(&mut connection.input);
        if self.retired.get()
            || self.connection_limit.is_nearly_reached()
            || self.limits.size == 0
            || (self.limits.max_requests > 0 && connection.served() >= self.limits.max_requests)
        {
            return;
        }
        let mut idle = self.idle.borrow_mut();
        let connections = match idle.get_mut(&connection.key) {
            Some(connections) => connections,
            None => idle.entry(connection.key.clone()).or_default(),
        };
        if connections.len() >= self.limits.size {
            connections.remove(0);
        }
        let mut limit = self.limits.idle_timeout;
        if let Some(seconds) = connection.idle_timeout {
            // a request must arrive before the upstream closes the connection
            let theirs = Duration::from_secs(seconds.get().into());
            let safe = theirs - MARGIN.min(theirs / 2);
            limit = Some(limit.map_or(safe, |ours| ours.min(safe)));
        }
        drop(connection);
        connections.push((limit.map(|limit| clock::now() + limit), owned));
    }

    /// Closes all idle connections and stops storing them.
    pub fn retire(&self) {
        self.retired.set(true);
        self.clear();
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        *self.idle.borrow_mut() = AHashMap::new();
    }

    /// Closes connections that were idle for too long or that the upstream has closed.
    pub fn sweep(&self, now: Instant) {
        self.idle.borrow_mut().retain(|_, connections| {
            connections.retain(|(until, connection)| {
                until.is_none_or(|until| now < until) && connection.borrow_mut().is_open()
            });
            !connections.is_empty()
        });
    }
}
