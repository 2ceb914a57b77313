//! The messages of gRPC's health service:
//! <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>

use std::future::poll_fn;

use prost::Message;
use troop_http::Response;
use troop_http::grpc::GrpcStatus;
use troop_routing::balancer::HealthReport;

use super::{ProbeError, ProbeResult};

pub(super) const METHOD: &str = "/grpc.health.v1.Health/Check";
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

/// The message that asks about the service which `http_path` names.
pub(super) fn question(path: &str) -> Vec<u8> {
    let service = match path {
        METHOD => String::new(),
        path => path.trim_matches('/').to_owned(),
    };
    let message = HealthCheckRequest { service }.encode_to_vec();

    let mut framed = vec![0_u8];
    framed.extend((message.len() as u32).to_be_bytes());
    framed.extend(message);
    framed
}

/// Reads the response of the health service.
pub(super) async fn health(mut response: Response) -> ProbeResult {
    if response.status != 200 {
        return Ok(HealthReport::Status(response.status));
    }

    // A response without a message can have its status in the headers.
    let (mut status, mut body) = (GrpcStatus::of(&response.headers), Vec::new());
    if status.is_none() {
        while let Some(chunk) = poll_fn(|cx| response.body.poll_chunk(cx)).await {
            body.extend_from_slice(&chunk?);
            if body.len() > MAX_RESPONSE {
                return Err(ProbeError::Grpc(0, INVALID));
            }
        }
        status = response.body.trailers().as_ref().and_then(GrpcStatus::of);
    }

    let message = body.get(PREFIX..).map(HealthCheckResponse::decode);
    match (status, message) {
        (Some(GrpcStatus::Ok), Some(Ok(health))) => match health.status {
            SERVING => Ok(HealthReport::Status(200)),
            _ => Err(ProbeError::Grpc(503, "NOT_SERVING")),
        },
        (Some(GrpcStatus::Ok) | None, _) => Err(ProbeError::Grpc(0, INVALID)),
        // gRPC's own clients also take a server without the health service for healthy.
        (Some(GrpcStatus::Unimplemented), _) => Ok(HealthReport::Connected),
        (Some(error), _) => Err(ProbeError::Grpc(error.http_status(), error.name())),
    }
}
