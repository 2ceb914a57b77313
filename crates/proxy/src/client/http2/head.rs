//! Converts the headers of a request for the h2 crate.

use bytes::Bytes;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Request, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use troop_http::Method;

/// What HTTP/1.1 lets through in a path or query, but the http crate doesn't.
const FORBIDDEN: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');
/// Number of fields for which there is room at first.
const USUAL_FIELDS: usize = 24;

/// `lines` are the fields as HTTP/1.1 would send them, without those of the connection. `None` if
/// HTTP/2 can't express the request.
pub fn request(
    method: &Method,
    is_tls: bool,
    host: &str,
    target: &str,
    lines: &Bytes,
) -> Option<Request<()>> {
    let target = PathAndQuery::try_from(target)
        .or_else(|_| PathAndQuery::try_from(utf8_percent_encode(target, FORBIDDEN).to_string()));
    let mut uri = http::uri::Parts::default();
    uri.scheme = Some(if is_tls { Scheme::HTTPS } else { Scheme::HTTP });
    uri.authority = Some(Authority::try_from(host).ok()?);
    uri.path_and_query = Some(target.ok()?);

    let mut request = Request::new(());
    *request.method_mut() = method.as_str().parse().ok()?;
    *request.uri_mut() = Uri::from_parts(uri).ok()?;
    let fields = request.headers_mut();
    fields.reserve(USUAL_FIELDS);
    let mut start = 0;
    for end in memchr::memchr_iter(b'\n', lines) {
        let line = &lines[start..end];
        start = end + 1;
        let (name, rest) = line.split_at(memchr::memchr(b':', line)?);
        let value = lines.slice_ref(rest[1..].trim_ascii());
        let mut value = HeaderValue::from_maybe_shared(value).ok()?;
        // These hardly repeat. They would push other fields out of the compression table, where h2
        // compares each value with all earlier ones of its name.
        value.set_sensitive(matches!(name, b"X-Kong-Request-Id" | b"grpc-timeout"));
        fields.try_append(field_name(name)?, value).ok()?;
    }
    Some(request)
}

/// The names that the gateway and gRPC clients add to each request need no allocation.
fn field_name(name: &[u8]) -> Option<HeaderName> {
    Some(match name {
        b"X-Real-IP" => const { HeaderName::from_static("x-real-ip") },
        b"X-Forwarded-For" => const { HeaderName::from_static("x-forwarded-for") },
        b"X-Forwarded-Proto" => const { HeaderName::from_static("x-forwarded-proto") },
        b"X-Forwarded-Host" => const { HeaderName::from_static("x-forwarded-host") },
        b"X-Forwarded-Port" => const { HeaderName::from_static("x-forwarded-port") },
        b"X-Forwarded-Path" => const { HeaderName::from_static("x-forwarded-path") },
        b"X-Forwarded-Prefix" => const { HeaderName::from_static("x-forwarded-prefix") },
        b"X-Kong-Request-Id" => const { HeaderName::from_static("x-kong-request-id") },
        b"grpc-timeout" => const { HeaderName::from_static("grpc-timeout") },
        b"grpc-accept-encoding" => const { HeaderName::from_static("grpc-accept-encoding") },
        _ => HeaderName::from_bytes(name).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_and_targets_become_valid_in_http2() {
        let lines = Bytes::from("X-A:  1 \r\nx-a: \r\nX-Real-IP: ::1\r\n");
        let head = request(&Method::Get, true, "a_b:8", "/p?a>=\"%20\"", &lines).expect("valid");
        assert_eq!(head.uri().to_string(), "https://a_b:8/p?a%3E=%22%20%22");
        assert_eq!(Vec::from_iter(head.headers().get_all("x-a")), ["1", ""]);
        assert_eq!(head.headers()["x-real-ip"], "::1");
    }

    #[test]
    fn values_that_change_with_each_call_are_not_indexed() {
        let lines = Bytes::from("grpc-timeout: 9981u\r\ngrpc-accept-encoding: gzip\r\n");
        let head = request(&Method::Post, false, "a", "/", &lines).expect("valid");
        assert!(head.headers()["grpc-timeout"].is_sensitive());
        assert!(!head.headers()["grpc-accept-encoding"].is_sensitive());
    }
}
