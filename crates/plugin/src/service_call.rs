//! Streaming gRPC calls that a plugin makes to one of the gateway's services.
//!
//! A call uses the service's TLS options, balancer, health checks and retries, and counts toward
//! that service's connections. It passes no plugins, and isn't logged as a request.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use troop_http::Body;
use troop_http::buffers::MemoryShare;

use crate::reply::FailureKind;
use crate::{Exchange, inner};

/// A call that a plugin wants to make for a request.
pub struct ServiceCall<'a> {
    /// The name or ID of a service with the protocol `grpc` or `grpcs`.
    pub service: &'a str,
    /// The path of the method, such as `/shop.Orders/Watch`.
    pub method: &'static str,
    /// The framed messages for the service. They are only sent while the response is polled.
    pub messages: Body,
    /// Limits each wait for a connection or for the service.
    pub timeout: Duration,
}

/// A call that begins when its response is polled. Dropping the response cancels the call.
pub struct StartedCall {
    pub response: PendingResponse,
    /// The share of the request's own service, to which the plugin charges large messages.
    pub memory: Arc<MemoryShare>,
}

/// Waits for the service's headers. The body has its framed messages, and the body's trailers have
/// the `grpc-status`.
pub type PendingResponse = Pin<Box<dyn Future<Output = Result<Body, ServiceCallError>>>>;

/// Why a service hasn't accepted a call.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct ServiceCallError {
    pub kind: Option<FailureKind>,
    pub reason: String,
}

impl ServiceCall<'_> {
    /// Returns `None` if no enabled gRPC service has this name or ID.
    pub fn start(self, parent: &Exchange) -> Option<StartedCall> {
        inner::newest_sender()?.call_service(parent, self)
    }
}
