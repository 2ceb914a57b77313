//! Sends one HTTP/2 request on a connection of its own, outside of a worker. Health checks use this
//! to reach a target with the code that proxied requests use.

use std::time::Duration;

use troop_http::hop_by_hop::HopByHop;
use troop_http::syntax::is_token;
use troop_http::{Body, Response};
use troop_plugin::forwarded::FieldWriter;
use troop_snapshot::Timeouts;

use super::connection_limit::ConnectionLimit;
use super::{
    Origin, PoolLimits, ResendableBody, SendOptions, UpstreamClient, UpstreamError, http2,
};
use crate::http2::hpack::{Http2Request, RequestFields};

const WITHOUT_POOL: PoolLimits = PoolLimits {
    size: 0,
    max_requests: 0,
    idle_timeout: None,
    max_head: 64 << 10,
    ping_interval: Duration::ZERO,
};

/// A GET request or a gRPC call.
pub struct SingleRequest<'a> {
    authority: &'a str,
    target: &'a str,
    fields: RequestFields,
    /// The body, if this is a gRPC call.
    message: Option<Vec<u8>>,
}

impl<'a> SingleRequest<'a> {
    pub fn get(authority: &'a str, target: &'a str) -> Self {
        Self {
            authority,
            target,
            fields: RequestFields::default(),
            message: None,
        }
    }

    /// The `message` must already have gRPC's prefix.
    pub fn grpc(authority: &'a str, method: &'a str, message: Vec<u8>) -> Self {
        let mut request = Self::get(authority, method);
        request.fields.field(b"content-type", b"application/grpc");
        request.fields.field(b"te", b"trailers");
        request.message = Some(message);
        request
    }

    /// Leaves out hop-by-hop headers, which HTTP/2 forbids (RFC 9113, section 8.2.2).
    pub fn add_header(&mut self, name: &str, value: &str) -> Result<(), UpstreamError> {
        if !is_token(name.as_bytes()) || value.contains(['\r', '\n', '\0']) {
            return Err(UpstreamError::Unsendable);
        }
        if HopByHop::of(name.as_bytes()).is_none() {
            self.fields.field(name.as_bytes(), value.as_bytes());
        }
        Ok(())
    }

    /// Returns `None` if the server has chosen HTTP/1.1, which a gRPC call doesn't offer. `timeout`
    /// applies to each step. Dropping the response closes the connection.
    pub async fn send(
        self,
        origin: Origin,
        timeout: Duration,
    ) -> Result<Option<Response>, UpstreamError> {
        let is_call = self.message.is_some();
        let request = Http2Request {
            method: if is_call { "POST" } else { "GET" },
            is_tls: origin.tls.is_some(),
            authority: self.authority,
            target: self.target,
            fields: self.fields,
        };
        let options = SendOptions {
            origin,
            timeouts: Timeouts {
                connect: timeout,
                write: timeout,
                read: timeout,
            },
            head: false,
            upgrade: false,
            once: true,
            body_may_idle: false,
        };

        let client = UpstreamClient::new(WITHOUT_POOL, ConnectionLimit::new(1));
        let Some(connection) =
            http2::pool::open_unshared(&client, &options, !is_call, None).await?
        else {
            return Ok(None);
        };
        let stream = connection.open_stream(&request, is_call)?;

        let body = self.message.map(|message| Body::Bytes(message.into()));
        let mut body = ResendableBody::new(body.unwrap_or_default());
        let mut response = Response::default();
        http2::stream::exchange(stream, &mut body, &options, None, &mut response, &mut false)
            .await?;
        Ok(Some(response))
    }
}
