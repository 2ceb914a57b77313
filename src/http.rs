//! HTTP messages. The order and spelling of headers are preserved.

pub use troop_http::{
    Body, BodyError, BodySource, ChunkedDecoder, Framing, Headers, HopByHop, HttpError, LineText,
    Method, Need, Request, Response, Tunnel, Version,
};

/// A message body: empty, complete in memory, or a stream of chunks.
pub mod body {
    pub use troop_http::body::{Body, BodyError, BodySource};
}

/// Limits the memory for request bodies that are buffered before they are proxied.
pub mod buffers {
    pub use troop_http::buffers::{BODY_MEMORY, BodyMemoryBudget, Need, Reservation};
}

/// The chunked transfer coding (RFC 9112, section 7.1).
pub mod chunked {
    pub use troop_http::chunked::{ChunkedDecoder, write_size};
}

/// Content codings.
pub mod coding {
    pub use troop_http::coding::accepts_gzip;
}

/// The cookies of a request (RFC 6265, section 5.4).
pub mod cookie {
    pub use troop_http::cookie::{all, has_other_value, may_name, split, texts, values};
}

/// The current time for Date headers.
pub mod date {
    pub use troop_http::date::{HttpDate, now};
}

/// Values of the nginx directives that change responses and retries.
pub mod directives {
    pub use troop_http::directives::{
        FixedHeader, FixedHeaders, GzipCondition, GzipProxied, GzipTypes, RetryConditions,
        statements,
    };
}

/// Framing: how the end of a message's body is determined (RFC 9112, section 6).
pub mod framing {
    pub use troop_http::framing::{Framing, FramingHeaders, HttpError};
}

/// The headers of gRPC, as in its specification "gRPC over HTTP2".
pub mod grpc {
    pub use troop_http::grpc::{GrpcStatus, is_grpc, set_timeout, timeout};
}

/// Header fields in one buffer, with their original order and spelling.
pub mod headers {
    pub use troop_http::headers::{Headers, clean};
}

/// Writes IDs in lower-case hexadecimal, eight digits at a time.
pub mod hex {
    pub use troop_http::hex::{digits, uuid};
}

/// Hop-by-hop headers: they are meant for one connection, so they are not forwarded (RFC
/// 9110, section 7.6.1).
pub mod hop_by_hop {
    pub use troop_http::hop_by_hop::{HopByHop, connection_options, named_by_connection};
}

/// Normalizes host names for comparisons.
pub mod host {
    pub use troop_http::host::{parts, split_port};
}

/// Text for the request line and the Host header.
pub mod line_text {
    pub use troop_http::line_text::LineText;
}

/// Requests and responses.
pub mod message {
    pub use troop_http::message::{Method, Request, Response, Tunnel, Version, path_of};
}

/// `multipart/form-data` bodies (RFC 7578).
pub mod multipart {
    pub use troop_http::multipart::{FormPart, MAX_PARTS, Multipart, parameter};
}

/// Normalizes paths for matching and forwarding (RFC 3986, section 6.2.2), and detects
/// paths that upstreams may interpret differently.
pub mod path {
    pub use troop_http::path::{Ambiguity, escape, normalize, without_parameters};
}

/// Percent-encoding (RFC 3986, section 2.1).
pub mod percent {
    pub use troop_http::percent::{
        decode, encode_controls, encode_separators, first, push_encoded,
    };
}

/// Parameters of query strings and URL-encoded forms.
pub mod query {
    pub use troop_http::query::{
        Argument, QueryValue, after_semicolons, arguments, decode, decode_bytes, encode,
        encode_bytes, find, folded, is_unclosed, may_be, may_be_truncated, may_name, raw_arguments,
        without,
    };
}

/// Parses the headers of HTTP/1 requests strictly, so that upstreams cannot interpret them
/// differently.
pub mod request_head {
    pub use troop_http::request_head::{
        HEADERS_TOO_LARGE, HeadLimits, HeadScan, RequestHead, client_headers, first_line,
        is_foreign, is_method, origin_form, parse,
    };
}

/// Parses the headers of HTTP/1 responses.
pub mod response_head {
    pub use troop_http::response_head::{MAX_HEAD, ResponseHead, parse, parse_within};
}

/// Server-sent events (HTML Living Standard, section 9.2).
pub mod sse {
    pub use troop_http::sse::{Event, EventDecoder, StreamPart, write_event};
}

/// Which bytes are allowed where in a message (RFC 9110, section 5; RFC 3986).
pub mod syntax {
    pub use troop_http::syntax::{
        FieldLine, is_host, is_target, is_token, is_value, same, same_variable, token_length, trim,
        value_length,
    };
}
