//! HTTP servers for clients. They strictly parse requests, pass them to a
//! [`RequestHandler`](crate::handler::RequestHandler) and send its responses.

pub mod connection;
pub mod counters;
pub mod http1;
pub mod http2;
mod lingering;
pub mod listener;
pub mod proxy_protocol;
pub mod tls;
pub mod tls_listener;
pub mod worker;

use std::time::Duration;

use troop_http::request_head::HeadLimits;

pub use connection::ListenerOptions;
pub use counters::{ConnectionCounters, ConnectionTotals};
pub use listener::BoundListener;
pub use tls_listener::TlsListener;
pub use worker::{ShutdownStage, Worker};

/// Limits and timeouts for clients. The defaults are nginx's, if it has one.
#[derive(Clone, Debug)]
pub struct ClientLimits {
    pub head: HeadLimits,
    /// Number of requests after which a connection is closed:
    /// `nginx_http_keepalive_requests`.
    pub keepalive_requests: u64,
    /// Maximum number of unread request body bytes to discard so that the connection can be reused.
    pub discarded: u64,
    /// Maximum number of concurrent streams per HTTP/2 connection.
    pub streams: u32,
    /// Timeout for complete request headers, from their first byte.
    pub header_timeout: Duration,
    /// Timeout between two requests.
    pub keepalive_timeout: Duration,
    /// Timeout between two reads of a body.
    pub body_timeout: Duration,
    /// Timeout between two writes of a response.
    pub send_timeout: Duration,
    /// How long to wait for more data to discard before closing a connection whose client is still
    /// sending.
    pub lingering_timeout: Duration,
    /// How long an idle connection stays open during shutdown, or after an HTTP/2 client was told
    /// to close it, for a request that is already on its way.
    pub drain_grace: Duration,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            head: HeadLimits::default(),
            keepalive_requests: 10_000,
            discarded: 256 * 1024,
            streams: 128,
            header_timeout: Duration::from_secs(60),
            keepalive_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(60),
            send_timeout: Duration::from_secs(60),
            lingering_timeout: Duration::from_secs(5),
            drain_grace: Duration::from_secs(1),
        }
    }
}

impl ClientLimits {
    /// How often to check timeouts: often enough for the shortest one, but not so often that it
    /// costs anything.
    fn tick(&self) -> Duration {
        let limits = [
            self.header_timeout,
            self.keepalive_timeout,
            self.body_timeout,
            self.send_timeout,
            self.lingering_timeout,
        ];
        let shortest = limits.into_iter().min().unwrap_or_default();
        (shortest / 8).clamp(Duration::from_millis(10), Duration::from_millis(500))
    }
}
