//! Response headers, for responses of upstreams and of the gateway.

use std::time::Duration;

use troop_base::clock;
use troop_http::directives::FixedHeader;
use troop_http::hop_by_hop::named_by_connection;
use troop_http::syntax::same;
use troop_http::{Headers, HopByHop, Response, date};
use troop_plugin::Exchange;

/// Which headers the gateway adds (setting `headers`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddedHeaders {
    pub server: bool,
    pub via: bool,
    pub proxy_latency: bool,
    pub upstream_latency: bool,
    pub response_latency: bool,
    pub upstream_status: bool,
    pub request_id: bool,
}

/// Removes headers that the upstream sent only to the gateway, before plugins see the response.
pub fn remove_internal(x: &mut Exchange, added: &AddedHeaders) {
    let headers = &mut x.response.headers;
    if headers.may_have_hop_by_hop() {
        let te_trailers = x.request.headers.contains("te");
        strip_hop_by_hop(headers, x.response.status == 101, te_trailers);
    }
    if added.upstream_status {
        // plugins may have changed the response's status in the `response` phase
        let received = x.attempts.last().and_then(|attempt| attempt.status);
        let status = received.unwrap_or(x.response.status);
        headers.set_checked(
            b"X-Kong-Upstream-Status",
            itoa::Buffer::new().format(status).as_bytes(),
        );
    }
}

/// Adds the gateway's headers to an upstream's response.
pub fn add_to_proxied(x: &mut Exchange, added: &AddedHeaders, product: &str, own_via: &str) {
    let headers = &mut x.response.headers;
    charset(headers);
    if added.server && !headers.contains("server") {
        headers.append("Server", product);
    }
    if added.via {
        if headers.contains("via") {
            let mut via: Vec<&[u8]> = headers.get_all("via").collect();
            via.push(own_via.as_bytes());
            let via = via.join(&b", "[..]);
            headers.set("Via", via);
        } else {
            headers.append_checked(b"Via", own_via.as_bytes());
        }
    }
}

/// Adds the gateway's headers to its own response. `attempted` is true if there was an attempt to
/// contact an upstream.
pub fn add_to_own(
    x: &mut Exchange,
    added: &AddedHeaders,
    product: &str,
    own_via: &str,
    attempted: bool,
) {
    let headers = &mut x.response.headers;
    if !headers.contains("location") {
        // nginx's redirect pages have no charset
        charset(headers);
    }
    if !headers.contains("date") {
        headers.append_checked(b"Date", &date::now());
    }
    if added.server && !headers.contains("server") {
        headers.append("Server", product);
    }
    if added.via && attempted {
        headers.append("Via", own_via);
    }
}

/// Adds headers whose values are only known at the end: latencies and the request ID.
pub fn add_latencies(x: &mut Exchange, added: &AddedHeaders, attempted: bool) {
    let started = x.timing.started;
    let headers = &mut x.response.headers;
    if attempted {
        let upstream = x.timing.upstream_started.unwrap_or_else(clock::now);
        if added.upstream_latency {
            let end = x.timing.upstream_headers.unwrap_or_else(clock::now);
            set_latency(
                headers,
                "X-Kong-Upstream-Latency",
                end.duration_since(upstream),
            );
        }
        if added.proxy_latency {
            set_latency(
                headers,
                "X-Kong-Proxy-Latency",
                upstream.duration_since(started),
            );
        }
    } else if added.response_latency {
        set_latency(
            headers,
            "X-Kong-Response-Latency",
            clock::read().saturating_duration_since(started),
        );
    }
    if added.request_id {
        x.response
            .headers
            .set_checked(b"X-Kong-Request-Id", &x.request_id.0);
    }
}

/// Adds the headers of `nginx_proxy_add_header`, in their order. An entry without a value removes
/// a header instead, as `more_clear_headers` does.
#[inline(never)]
pub fn add_fixed(response: &mut Response, fixed: &[FixedHeader]) {
    // as in nginx
    let is_success = matches!(
        response.status,
        200 | 201 | 204 | 206 | 301..=304 | 307 | 308
    );
    for header in fixed.iter().filter(|header| is_success || header.always) {
        let (name, value) = (header.name.as_bytes(), header.value.as_bytes());
        if value.is_empty() {
            remove_matching(&mut response.headers, name);
        } else {
            response.headers.append_checked(name, value);
        }
    }
}

/// Removes the headers with a name, in which a final `*` stands for any ending.
fn remove_matching(headers: &mut Headers, pattern: &[u8]) {
    let is_match = |name: &[u8]| match pattern.strip_suffix(b"*") {
        Some(start) => name[..start.len().min(name.len())].eq_ignore_ascii_case(start),
        None => name.eq_ignore_ascii_case(pattern),
    };
    headers.retain(|name, _| !is_match(name));
}

/// Adds the headers that `Kong-Debug` asks for.
pub fn add_debug(x: &mut Exchange) {
    let headers = &mut x.response.headers;
    if let Some(route) = &x.route {
        headers.set("Kong-Route-Id", route.id.to_string());
        if let Some(name) = &route.name {
            headers.set("Kong-Route-Name", name.as_bytes());
        }
    }
    if let Some(service) = &x.service {
        headers.set("Kong-Service-Id", service.id.to_string());
        if let Some(name) = &service.name {
            headers.set("Kong-Service-Name", name.as_bytes());
        }
    }
}

/// The Content-Type without its parameters.
pub(super) fn media_type(headers: &Headers) -> &str {
    let content_type = headers.get_str("content-type").unwrap_or_default();
    content_type.split(';').next().unwrap_or_default().trim()
}

/// Whether the body consists of events or gRPC messages.
pub(super) fn is_live_stream(headers: &Headers) -> bool {
    let media_type = media_type(headers);
    media_type.eq_ignore_ascii_case("text/event-stream")
        || media_type.starts_with("application/grpc")
}

/// Sets a header to a number of milliseconds.
#[inline]
fn set_latency(headers: &mut Headers, name: &str, latency: Duration) {
    let mut buffer = itoa::Buffer::new();
    let milliseconds = buffer.format(latency.as_millis() as u64);
    headers.set_checked(name.as_bytes(), milliseconds.as_bytes());
}

/// `te_trailers` is true if the client accepts trailers, `switched` after a switch of protocols.
fn strip_hop_by_hop(headers: &mut Headers, switched: bool, te_trailers: bool) {
    // headers that define the framing stay, even if the upstream's Connection header names them
    let named = named_by_connection(headers, |name| {
        !same(name, b"content-length") && !same(name, b"upgrade")
    });
    headers.retain(|name, _| {
        let is_forwarded = match HopByHop::of(name) {
            None => true,
            Some(HopByHop::Trailer) => te_trailers,
            Some(HopByHop::Upgrade) => switched,
            Some(_) => false,
        };
        is_forwarded && !named.iter().any(|other| same(name, other))
    });
}

/// Adds `; charset=UTF-8` to the same content types as nginx.
fn charset(headers: &mut Headers) {
    const TYPES: [&[u8]; 6] = [
        b"text/html",
        b"text/plain",
        b"text/xml",
        b"application/javascript",
        b"application/rss+xml",
        b"text/vnd.wap.wml",
    ];
    headers.extend_checked("Content-Type", b"; charset=UTF-8", |value| {
        TYPES.iter().any(|t| same(value, t))
    });
}

#[cfg(test)]
mod tests {
    use troop_http::Headers;

    use super::{charset, strip_hop_by_hop};

    #[test]
    fn hop_by_hop_fields_stay_here() {
        let mut headers = Headers::new();
        for (name, value) in [
            ("Connection", "X-Hop, close"),
            ("X-Hop", "1"),
            ("Keep-Alive", "timeout=5"),
            ("Upgrade", "h2c"),
            ("Proxy-Authenticate", "Basic"),
        ] {
            headers.append(name, value);
        }
        strip_hop_by_hop(&mut headers, false, false);
        assert_eq!(
            headers.iter().map(|(n, _)| n).collect::<Vec<_>>(),
            [b"Proxy-Authenticate"]
        );
    }

    #[test]
    fn text_gets_a_charset() {
        for (given, sent) in [
            ("text/plain", "text/plain; charset=UTF-8"),
            ("text/plain; charset=x", "text/plain; charset=x"),
            ("text/css", "text/css"),
        ] {
            let mut headers = Headers::new();
            headers.append("content-type", given);
            charset(&mut headers);
            assert_eq!(headers.get_str("content-type"), Some(sent));
        }
    }
}
