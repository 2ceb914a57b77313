//! The messages of Envoy's `envoy/service/ext_proc/v3/external_processor.proto`, as far as they are
//! needed.
//!
//! A field of the type `Bytes` often stands for a nested message, which has the same encoding. That
//! message is either encoded ahead, only checked for its presence, or decoded after a size check.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::{Message, Oneof};
use prost_reflect::prost_types::Struct;

/// The path of the protocol's only method.
pub const PROCESS: &str = "/envoy.service.ext_proc.v3.ExternalProcessor/Process";

/// `CommonResponse.ResponseStatus`
pub const CONTINUE: i32 = 0;
pub const CONTINUE_AND_REPLACE: i32 = 1;

/// `ProcessingMode.HeaderSendMode`
pub const SEND: i32 = 1;
pub const SKIP: i32 = 2;

#[derive(Clone, PartialEq, Message)]
pub struct ProcessingRequest {
    #[prost(oneof = "RequestKind", tags = "2, 3, 4, 5")]
    pub request: Option<RequestKind>,
    /// An encoded [`Metadata`].
    #[prost(bytes = "bytes", tag = "8")]
    pub metadata_context: Bytes,
    /// Only the first message of a stream has this.
    #[prost(message, optional, tag = "11")]
    pub protocol_config: Option<ProtocolConfiguration>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum RequestKind {
    #[prost(message, tag = "2")]
    RequestHeaders(HttpHeaders),
    #[prost(message, tag = "3")]
    ResponseHeaders(HttpHeaders),
    #[prost(message, tag = "4")]
    RequestBody(HttpBody),
    #[prost(message, tag = "5")]
    ResponseBody(HttpBody),
}

/// Both fields are values of `ProcessingMode.BodySendMode`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ProtocolConfiguration {
    #[prost(int32, tag = "1")]
    pub request_body_mode: i32,
    #[prost(int32, tag = "2")]
    pub response_body_mode: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Metadata {
    #[prost(btree_map = "string, message", tag = "1")]
    pub filter_metadata: BTreeMap<String, Struct>,
}

#[derive(Clone, PartialEq, Message)]
pub struct HttpHeaders {
    #[prost(message, optional, tag = "1")]
    pub headers: Option<HeaderMap>,
    #[prost(bool, tag = "3")]
    pub end_of_stream: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct HeaderMap {
    #[prost(message, repeated, tag = "1")]
    pub headers: Vec<HeaderValue>,
}

#[derive(Clone, PartialEq, Message)]
pub struct HeaderValue {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub value: String,
    #[prost(bytes = "vec", tag = "3")]
    pub raw_value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct HttpBody {
    #[prost(bytes = "bytes", tag = "1")]
    pub body: Bytes,
    #[prost(bool, tag = "2")]
    pub end_of_stream: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ProcessingResponse {
    #[prost(oneof = "ResponseKind", tags = "1, 2, 3, 4, 5, 6, 7, 11")]
    pub response: Option<ResponseKind>,
    /// An encoded [`StructKeys`].
    #[prost(bytes = "bytes", tag = "8")]
    pub dynamic_metadata: Bytes,
    #[prost(message, optional, tag = "9")]
    pub mode_override: Option<ProcessingMode>,
    #[prost(bytes = "bytes", optional, tag = "10")]
    pub override_message_timeout: Option<Bytes>,
    #[prost(bool, tag = "12")]
    pub request_drain: bool,
    #[prost(bool, tag = "15")]
    pub request_drain_requests: bool,
    #[prost(bool, tag = "16")]
    pub request_drain_responses: bool,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum ResponseKind {
    #[prost(message, tag = "1")]
    RequestHeaders(PhaseResponse),
    #[prost(message, tag = "2")]
    ResponseHeaders(PhaseResponse),
    #[prost(message, tag = "3")]
    RequestBody(PhaseResponse),
    #[prost(message, tag = "4")]
    ResponseBody(PhaseResponse),
    #[prost(bytes = "bytes", tag = "5")]
    RequestTrailers(Bytes),
    #[prost(bytes = "bytes", tag = "6")]
    ResponseTrailers(Bytes),
    #[prost(message, tag = "7")]
    Immediate(ImmediateResponse),
    #[prost(bytes = "bytes", tag = "11")]
    StreamedImmediate(Bytes),
}

/// `HeadersResponse` or `BodyResponse`, which have the same field.
#[derive(Clone, PartialEq, Message)]
pub struct PhaseResponse {
    #[prost(message, optional, tag = "1")]
    pub response: Option<CommonResponse>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CommonResponse {
    #[prost(int32, tag = "1")]
    pub status: i32,
    /// An encoded [`HeaderMutation`].
    #[prost(bytes = "bytes", tag = "2")]
    pub header_mutation: Bytes,
    #[prost(message, optional, tag = "3")]
    pub body_mutation: Option<BodyMutation>,
    #[prost(bytes = "bytes", tag = "4")]
    pub trailers: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct HeaderMutation {
    #[prost(message, repeated, tag = "1")]
    pub set_headers: Vec<HeaderValueOption>,
    #[prost(string, repeated, tag = "2")]
    pub remove_headers: Vec<String>,
}

/// Envoy doesn't read `append_action` from processors, so they send any value in it.
#[derive(Clone, PartialEq, Message)]
pub struct HeaderValueOption {
    #[prost(message, optional, tag = "1")]
    pub header: Option<HeaderValue>,
    #[prost(message, optional, tag = "2")]
    pub append: Option<bool>,
}

#[derive(Clone, PartialEq, Message)]
pub struct BodyMutation {
    #[prost(oneof = "BodyMutationKind", tags = "1, 2, 3")]
    pub mutation: Option<BodyMutationKind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum BodyMutationKind {
    #[prost(bytes = "bytes", tag = "1")]
    Body(Bytes),
    #[prost(bool, tag = "2")]
    Clear(bool),
    #[prost(bytes = "bytes", tag = "3")]
    StreamedResponse(Bytes),
}

#[derive(Clone, PartialEq, Message)]
pub struct ImmediateResponse {
    #[prost(message, optional, tag = "1")]
    pub status: Option<StatusCode>,
    /// An encoded [`HeaderMutation`].
    #[prost(bytes = "bytes", tag = "2")]
    pub headers: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
    #[prost(message, optional, tag = "4")]
    pub grpc_status: Option<StatusCode>,
    #[prost(string, tag = "5")]
    pub details: String,
}

/// `HttpStatus` or `GrpcStatus`, which have the same field.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct StatusCode {
    #[prost(uint32, tag = "1")]
    pub code: u32,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct ProcessingMode {
    #[prost(int32, tag = "2")]
    pub response_header_mode: i32,
    #[prost(int32, tag = "3")]
    pub request_body_mode: i32,
    #[prost(int32, tag = "4")]
    pub response_body_mode: i32,
    #[prost(int32, tag = "5")]
    pub request_trailer_mode: i32,
    #[prost(int32, tag = "6")]
    pub response_trailer_mode: i32,
}

/// A `google.protobuf.Struct` whose values stay encoded.
#[derive(Clone, PartialEq, Message)]
pub struct StructKeys {
    #[prost(btree_map = "string, bytes", tag = "1")]
    pub fields: BTreeMap<String, Vec<u8>>,
}
