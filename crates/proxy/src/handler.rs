//! The interface between protocol servers (HTTP/1, HTTP/2) and the phase engine.
//!
//! A server gets an empty exchange from [`RequestHandler::empty`], reads a request into it, and
//! calls [`RequestHandler::begin`] and [`RequestHandler::respond`]. Then it sends
//! `exchange.response`, passing each chunk of the body through [`RequestHandler::filter`]. Finally,
//! it calls [`RequestHandler::finish`], also if the client has closed the connection.

use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use troop_http::{Body, BodyError, HttpError, Request, Response, Version};
use troop_plugin::Exchange;
use troop_plugin::exchange::ClientInfo;
use troop_plugin::exchange::hooks::AbortedByPlugin;

use crate::client::private::PrivatePools;
use crate::server::counters::TurnedAway;

/// Handles requests: the phase engine, or a fake in the servers' tests.
pub trait RequestHandler: 'static {
    /// An exchange with an empty request.
    fn empty(&self) -> Box<Exchange>;

    /// Starts an exchange after the request's headers were read. The body may still be arriving.
    fn begin(&self, exchange: &mut Exchange, client: &Rc<ClientConnection>);

    /// Processes the request until `response` can be sent.
    fn respond(
        &self,
        exchange: &mut Exchange,
        client: &ClientConnection,
    ) -> impl Future<Output = ()>;

    /// Called when the response's headers are being sent and its body may take long. Frees memory
    /// that was only needed for the request.
    fn release_request(&self, _: &mut Exchange) {}

    /// Runs the body filters on a chunk of the response. `last` is true exactly once: for the last
    /// chunk, which may be empty. The filtered `chunk` is sent, unless
    /// [`Exchange::failed_body_filter`] is set: then the response must be aborted.
    fn filter(&self, exchange: &mut Exchange, chunk: &mut Bytes, last: bool);

    /// Runs the body filters before the headers are sent, unless the body is streamed. If the body
    /// isn't sent, they are told that there is none, and it is kept for its length.
    fn filter_unless_streamed(&self, exchange: &mut Exchange, sends_body: bool) {
        if !sends_body {
            self.filter(exchange, &mut Bytes::new(), true);
        } else if let Body::Empty | Body::Bytes(_) = exchange.response.body {
            let mut chunk = match std::mem::take(&mut exchange.response.body) {
                Body::Bytes(bytes) => bytes,
                _ => Bytes::new(),
            };
            self.filter(exchange, &mut chunk, true);
            exchange.response.body = chunk.into();
        }
        if exchange.failed_body_filter.is_some() {
            self.replace_with_error(exchange);
        }
    }

    /// Called right before the headers are sent to a client. Includes
    /// [`RequestHandler::filter_unless_streamed`].
    fn prepare_for_client(&self, exchange: &mut Exchange, sends_body: bool) {
        self.filter_unless_streamed(exchange, sends_body);
    }

    /// Replaces a response whose body filter has failed before the headers were sent.
    fn replace_with_error(&self, exchange: &mut Exchange);

    /// Runs the log phase. The exchange's memory may be reused.
    fn finish(&self, exchange: Box<Exchange>, end: ExchangeEnd);

    /// Logs a request that was rejected before it was read completely (too large, malformed, too
    /// slow) and returns the response. Plugins don't run. The response's body is in memory.
    fn reject(&self, rejected: &RejectedRequest<'_>, client: &Rc<ClientConnection>) -> Response;

    /// Logs a connection that was closed without a response because of the client. `reason` is one
    /// of a few constants, `error` has the details.
    fn rejected(&self, _peer: SocketAddr, _reason: &'static str, _error: &dyn Display) {}

    /// Whether the node is shutting down, so that responses have `Connection: close`.
    fn draining(&self) -> bool;
}

/// Whether a request was rejected to free its connection, which the server must then close.
#[inline]
pub fn is_turned_away(exchange: &Exchange) -> bool {
    TurnedAway::marks(exchange)
}

/// A rejected request, as far as it was read.
pub struct RejectedRequest<'a> {
    pub rejection: HttpError,
    /// The first line, with HTTP/1.
    pub line: &'a [u8],
    /// The request with HTTP/2. With HTTP/1, it only has the headers that describe the client.
    pub request: Option<&'a Request>,
}

impl<'a> RejectedRequest<'a> {
    /// The request, if its method and target are known.
    pub fn parsed(&self) -> Option<&'a Request> {
        self.request
            .filter(|request| request.version == Version::Http2)
    }
}

/// A client's connection, shared by its requests.
#[derive(Debug)]
pub struct ClientConnection {
    /// `ip` is the peer's address. The engine replaces it if the peer is a trusted proxy.
    pub client: ClientInfo,
    /// The addresses of client and server from the PROXY protocol, if the listener uses it.
    pub proxied: Option<(SocketAddr, SocketAddr)>,
    pub private_pools: PrivatePools,
}

impl ClientConnection {
    pub fn new(client: ClientInfo, proxied: Option<(SocketAddr, SocketAddr)>) -> Rc<Self> {
        Rc::new(Self {
            client,
            proxied,
            private_pools: PrivatePools::default(),
        })
    }
}

/// How an exchange ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeEnd {
    /// The response was sent completely.
    Complete,
    /// The client closed the connection.
    ClientGone,
    /// The response ended early: after a timeout or a failed body filter, or because of the client.
    Truncated,
    /// The upstream aborted its response, or sent less than it announced.
    UpstreamGone,
}

/// The error of a response's body if the client may have caused it: the client is still uploading,
/// or has read so slowly that the upstream had to wait.
#[derive(Debug, thiserror::Error)]
#[error("the upstream had to wait for the client")]
pub struct HeldUpByClient;

impl From<HeldUpByClient> for BodyError {
    fn from(error: HeldUpByClient) -> Self {
        std::io::Error::other(error).into()
    }
}

impl ExchangeEnd {
    /// After this error in the response's body.
    pub fn after(error: &BodyError) -> Self {
        match error {
            BodyError::Io(error) if error.get_ref().is_some_and(|e| e.is::<HeldUpByClient>()) => {
                Self::Truncated
            }
            BodyError::Io(error) if is_decision_of_plugin(error) => Self::Truncated,
            BodyError::Incomplete | BodyError::Malformed(_) | BodyError::Io(_) => {
                Self::UpstreamGone
            }
            BodyError::Timeout | BodyError::TooLarge(_) | BodyError::NoMemory => Self::Truncated,
        }
    }
}

/// Whether a plugin has aborted a body because of its contents, and not because of a failure.
fn is_decision_of_plugin(error: &std::io::Error) -> bool {
    let aborted = error.get_ref().and_then(|error| error.downcast_ref());
    aborted.is_some_and(|aborted: &AbortedByPlugin| aborted.failure.is_none())
}
