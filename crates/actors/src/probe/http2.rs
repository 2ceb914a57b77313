//! Checks over HTTP/2, including those of gRPC's health service:
//! <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use http::{HeaderMap, Request, Response};
use prost::Message;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use troop_http::Headers;
use troop_http::grpc::GrpcStatus;
use troop_routing::balancer::HealthReport;
use troop_snapshot::check_transport::CheckProtocol;

use super::{Probe, ProbeError, ProbeResult};

const METHOD: &str = "/grpc.health.v1.Health/Check";
/// Maximum size of a response's body, in bytes.
const MAX_RESPONSE: usize = 4096;
/// Before each message: a flag for compression, and its length.
const PREFIX: usize = 5;
const SERVING: i32 = 1;
const INVALID: &str = "an invalid message";

#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    /// Empty for the whole server.
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

impl Probe {
    /// Sends the check on a new connection.
    pub(super) async fn call(&self, address: SocketAddr, host: &str) -> ProbeResult {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return self.call_over(tcp, host).await;
        };
        let mut config = ClientConfig::clone(&tls.config());
        config.alpn_protocols = vec![b"h2".to_vec()];
        let is_optional = self.protocol == CheckProtocol::Http2;
        if is_optional {
            config.alpn_protocols.push(b"http/1.1".to_vec());
        }
        let name = ServerName::try_from(self.server_name(host).to_owned());
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector
            .connect(name.map_err(io::Error::other)?, tcp)
            .await?;
        if is_optional && stream.get_ref().1.alpn_protocol() != Some(b"h2".as_slice()) {
            drop(stream);
            return self.request(address, host).await;
        }
        self.call_over(stream, host).await
    }

    async fn call_over(&self, io: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> ProbeResult {
        let (client, connection) = h2::client::handshake(io).await?;
        tokio::select! {
            biased;
            result = self.exchange(client, host) => result,
            Err(error) = connection => Err(error.into()),
        }
    }

    async fn exchange(&self, client: SendRequest<Bytes>, host: &str) -> ProbeResult {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let origin = format!("{scheme}://{}", self.host.as_deref().unwrap_or(host));
        let is_grpc = self.protocol == CheckProtocol::Grpc;
        let mut request = match is_grpc {
            true => Request::post(format!("{origin}{METHOD}"))
                .header("content-type", "application/grpc")
                .header("te", "trailers"),
            false => Request::get(format!("{origin}{}", self.path)),
        };
        for (name, values) in &self.headers {
            for value in values {
                request = request.header(name.as_str(), value.as_str());
            }
        }
        let request = request.body(()).map_err(io::Error::other)?;
        let mut client = client.ready().await?;
        let (response, mut body) = client.send_request(request, !is_grpc)?;
        if !is_grpc {
            return Ok(HealthReport::Status(response.await?.status().as_u16()));
        }
        body.send_data(self.message(), true)?;
        health(response.await?).await
    }

    /// Asks for the service that `http_path` names.
    fn message(&self) -> Bytes {
        let service = match self.path.as_str() {
            METHOD => String::new(),
            path => path.trim_matches('/').to_owned(),
        };
        let message = HealthCheckRequest { service }.encode_to_vec();
        let mut framed = vec![0_u8];
        framed.extend((message.len() as u32).to_be_bytes());
        framed.extend(message);
        framed.into()
    }
}

async fn health(response: Response<RecvStream>) -> ProbeResult {
    let (head, mut stream) = response.into_parts();
    if head.status.as_u16() != 200 {
        return Ok(HealthReport::Status(head.status.as_u16()));
    }
    let (mut found, mut body) = (status(&head.headers), Vec::new());
    if found.is_none() {
        while let Some(chunk) = stream.data().await {
            body.extend_from_slice(&chunk?[..]);
            if body.len() > MAX_RESPONSE {
                return Err(ProbeError::Grpc(0, INVALID));
            }
        }
        found = stream.trailers().await?.as_ref().and_then(status);
    }
    let message = body.get(PREFIX..).map(HealthCheckResponse::decode);
    match (found, message) {
        (Some(GrpcStatus::Ok), Some(Ok(health))) => match health.status {
            SERVING => Ok(HealthReport::Status(200)),
            _ => Err(ProbeError::Grpc(503, "NOT_SERVING")),
        },
        (Some(GrpcStatus::Ok) | None, _) => Err(ProbeError::Grpc(0, INVALID)),
        // gRPC's own clients also take a server without the health service for healthy
        (Some(GrpcStatus::Unimplemented), _) => Ok(HealthReport::Connected),
        (Some(error), _) => Err(ProbeError::Grpc(error.http_status(), error.name())),
    }
}

fn status(fields: &HeaderMap) -> Option<GrpcStatus> {
    let mut headers = Headers::new();
    headers.append("grpc-status", fields.get("grpc-status")?.as_bytes());
    GrpcStatus::of(&headers)
}
