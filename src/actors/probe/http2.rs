//! Checks over HTTP/2, including those of gRPC's health service:
//! <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use prost::Message;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use troop_http::grpc::GrpcStatus;
use troop_http::{Headers, HopByHop};
use troop_proxy::http2::session::{Http2Request, Http2Session, StreamFailure};
use troop_routing::balancer::HealthReport;
use troop_snapshot::check_transport::CheckProtocol;

use super::{Probe, ProbeError, ProbeResult};

const METHOD: &str = "/grpc.health.v1.Health/Check";
/// Maximum size of a response's body, in bytes.
const MAX_RESPONSE: usize = 4096;
/// Maximum size of a response's headers or trailers, in bytes.
const MAX_HEAD: usize = 64 * 1024;
const READ_SIZE: usize = 4096;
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
        let is_grpc = self.protocol == CheckProtocol::Grpc;
        let mut fields: Vec<(&[u8], &[u8])> = Vec::new();
        if is_grpc {
            fields.push((b"content-type", b"application/grpc"));
            fields.push((b"te", b"trailers"));
        }
        for (name, values) in &self.headers {
            // HTTP/2 forbids the headers that are specific to a connection.
            if HopByHop::of(name.as_bytes()).is_none() {
                fields.extend(
                    values
                        .iter()
                        .map(|v| (name.as_bytes(), v.trim().as_bytes())),
                );
            }
        }
        let request = Http2Request {
            method: if is_grpc { "POST" } else { "GET" },
            is_tls: self.tls.is_some(),
            authority: self.host.as_deref().unwrap_or(host),
            target: if is_grpc { METHOD } else { self.path.as_str() },
            fields: &fields,
        };

        let mut session = Http2Session::client(MAX_HEAD);
        let id = session.open(&request, is_grpc)?;
        if is_grpc {
            let sent = session.send_data(id, self.message(), true);
            sent.map_err(|_| StreamFailure::Closed)?;
        }
        let mut check = CheckStream {
            io,
            input: BytesMut::new(),
            session,
            id,
        };

        let mut headers = Headers::new();
        let response = check.wait(|session, cx| session.poll_response(id, &mut headers, cx));
        let status = response.await??;
        if !is_grpc || status != 200 {
            return Ok(HealthReport::Status(status));
        }
        health(&mut check, &headers).await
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

/// A connection with the one stream of a check.
struct CheckStream<T> {
    io: T,
    input: BytesMut,
    session: Http2Session,
    id: u32,
}

impl<T: AsyncRead + AsyncWrite + Unpin> CheckStream<T> {
    /// Writes and reads the connection until `poll` is ready.
    async fn wait<R>(
        &mut self,
        mut poll: impl FnMut(&mut Http2Session, &Context<'_>) -> Poll<R>,
    ) -> Result<R, ProbeError> {
        loop {
            let polled = poll(&mut self.session, &Context::from_waker(Waker::noop()));
            if let Poll::Ready(result) = polled {
                return Ok(result);
            }

            self.io.write_all(self.session.output()).await?;
            self.io.flush().await?;
            self.session.consume_output(self.session.output().len());

            self.input.reserve(READ_SIZE);
            if self.io.read_buf(&mut self.input).await? == 0 {
                return Err(StreamFailure::Closed.into());
            }
            let received = self.session.receive(&mut self.input);
            received.map_err(|error| StreamFailure::Malformed(error.reason))?;
        }
    }
}

/// Reads the rest of the health service's response.
async fn health(
    check: &mut CheckStream<impl AsyncRead + AsyncWrite + Unpin>,
    headers: &Headers,
) -> ProbeResult {
    let (mut found, mut body, id) = (GrpcStatus::of(headers), Vec::new(), check.id);
    if found.is_none() {
        while let Some(chunk) = check.wait(|session, cx| session.poll_data(id, cx)).await? {
            body.extend_from_slice(&chunk.map_err(|_| check.session.failure(id))?);
            if body.len() > MAX_RESPONSE {
                return Err(ProbeError::Grpc(0, INVALID));
            }
        }
        let trailers = check.session.take_trailers(id);
        found = trailers.as_ref().and_then(GrpcStatus::of);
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
