//! The headers of the request to the upstream.

use troop_http::directives::FixedHeader;
use troop_http::hop_by_hop::{connection_options, named_by_connection};
use troop_http::syntax::{same, same_variable};
use troop_http::{Body, Framing, Headers, HopByHop, Request};
use troop_plugin::Exchange;
use troop_plugin::exchange::ForwardedHeaders;
use troop_plugin::forwarded::{
    FieldWriter, IDENTITY_PREFIXES, claims_identity, field, is_forwarded, write_forwarded,
};

use crate::client::ProxyHop;
use crate::http2::hpack::RequestFields;

/// Options for the forwarded headers.
pub struct ForwardOptions<'a> {
    pub host: &'a str,
    /// The client's `Upgrade` header, if it is forwarded.
    pub upgrade: Option<&'a [u8]>,
    /// Whether to send the request ID (`headers_upstream`).
    pub request_id: bool,
    pub via: &'a str,
    pub body: Framing,
    /// The proxy that forwards the request, if there is one.
    pub proxy: Option<&'a ProxyHop>,
    /// The headers of `proxy_set_header`. One without a value is only removed.
    pub fixed_headers: &'a [FixedHeader],
}

impl ForwardOptions<'_> {
    /// The proxy, if it reads the request instead of only forwarding its bytes.
    #[inline]
    fn reader(&self) -> Option<&ProxyHop> {
        self.proxy.filter(|hop| !hop.is_tunnel)
    }

    #[inline]
    fn forwarded_headers(&self) -> ForwardedHeaders {
        self.proxy
            .map_or(ForwardedHeaders::Append, |hop| hop.proxy.forwarded)
    }
}

/// The framing of the forwarded request. An empty body only has a Content-Length if the client sent
/// one.
pub fn framing(request: &Request) -> Framing {
    match &request.body {
        Body::Empty
            if request.headers.contains("content-length")
                || request.headers.contains("transfer-encoding") =>
        {
            Framing::Length(0)
        }
        Body::Empty => Framing::None,
        body => body.length().map_or(Framing::Chunked, Framing::Length),
    }
}

/// Writes the request line and headers for the upstream.
pub fn write_head(x: &Exchange, forward: &ForwardOptions<'_>, out: &mut Vec<u8>) {
    let request = &x.request;
    // a proxy that understands the request needs the whole URL (RFC 9112, section 3.2.2)
    let reader = forward.reader();
    // a little more than the size of the added headers
    out.reserve(request.headers.size() + x.upstream.target.len() + 512);
    out.extend_from_slice(request.method.as_str().as_bytes());
    out.push(b' ');
    if let Some(hop) = reader {
        out.extend_from_slice(b"http://");
        out.extend_from_slice(hop.authority.as_bytes());
    }
    out.extend_from_slice(x.upstream.target.as_bytes());
    out.extend_from_slice(b" HTTP/1.1\r\nHost: ");
    out.extend_from_slice(forward.host.as_bytes());
    match forward.upgrade {
        Some(protocol) => field(out, b"\r\nConnection: Upgrade\r\nUpgrade: ", protocol),
        None => out.extend_from_slice(b"\r\nConnection: keep-alive\r\n"),
    }
    write_fields(x, forward, out);
    out.extend_from_slice(b"\r\n");
}

/// Writes the headers for the upstream, except `Host`, `Connection` and `Upgrade`.
#[inline(always)]
fn write_fields(x: &Exchange, forward: &ForwardOptions<'_>, out: &mut Vec<u8>) {
    let mut te_trailers = false;
    if forward.fixed_headers.is_empty() {
        x.request.headers.write(out, |name, value| {
            is_passed_on(name, value, forward, &mut te_trailers)
        });
    } else {
        te_trailers = write_with_fixed(x, forward, out);
    }
    write_added(x, forward, te_trailers, out);
}

/// The same fields for HTTP/2.
pub(super) fn encode_fields(x: &Exchange, forward: &ForwardOptions<'_>) -> RequestFields {
    let mut fields = RequestFields::default();
    let mut te_trailers = false;
    if forward.fixed_headers.is_empty() {
        for (name, value) in x.request.headers.iter() {
            if is_passed_on(name, value, forward, &mut te_trailers) {
                fields.field(name, value);
            }
        }
    } else {
        te_trailers = write_with_fixed(x, forward, &mut fields);
    }
    write_added(x, forward, te_trailers, &mut fields);
    fields
}

/// Writes the request's headers, with the fixed ones in place of those of the same name. The
/// request isn't changed, so logs and response filters still see what the client has sent. Returns
/// whether the client accepts trailers.
#[cold]
#[inline(never)]
fn write_with_fixed(
    x: &Exchange,
    forward: &ForwardOptions<'_>,
    out: &mut impl FieldWriter,
) -> bool {
    let mut te_trailers = false;
    for (name, value) in x.request.headers.iter() {
        let mut fixed = forward.fixed_headers.iter();
        let is_replaced = fixed.any(|header| same_variable(name, header.name.as_bytes()));
        if !is_replaced && is_passed_on(name, value, forward, &mut te_trailers) {
            out.field(name, value);
        }
    }

    for header in forward.fixed_headers {
        if !header.value.is_empty() {
            out.field(header.name.as_bytes(), header.value.as_bytes());
        }
    }
    te_trailers
}

/// Whether the upstream gets this header of the request. Sets `te_trailers` if the header says that
/// the client accepts trailers.
#[inline(always)]
fn is_passed_on(
    name: &[u8],
    value: &[u8],
    forward: &ForwardOptions<'_>,
    te_trailers: &mut bool,
) -> bool {
    match action(name) {
        HeaderAction::Kept => forward.reader().is_none() || !same(name, b"proxy-authorization"),
        HeaderAction::Forwarded => forward.forwarded_headers() == ForwardedHeaders::Keep,
        HeaderAction::Te => {
            *te_trailers |= connection_options(value).any(|coding| same(coding, b"trailers"));
            false
        }
        HeaderAction::Dropped => false,
    }
}

/// Writes the headers that the gateway adds.
#[inline(always)]
fn write_added(
    x: &Exchange,
    forward: &ForwardOptions<'_>,
    te_trailers: bool,
    out: &mut impl FieldWriter,
) {
    let request = &x.request;
    let (reader, forwarded_headers) = (forward.reader(), forward.forwarded_headers());
    if te_trailers {
        out.field(b"TE", b"trailers");
    }
    if let Some(credentials) = reader.and_then(|hop| hop.proxy.server.authorization.as_ref()) {
        out.field(b"Proxy-Authorization", credentials.as_bytes());
    }

    if forwarded_headers == ForwardedHeaders::Append {
        write_forwarded(x, out);
        out.field_with(b"Via", |value| {
            for via in request.headers.get_all("via") {
                value.extend_from_slice(via);
                value.extend_from_slice(b", ");
            }
            value.extend_from_slice(request.version.number().as_bytes());
            value.push(b' ');
            value.extend_from_slice(forward.via.as_bytes());
        });
        if forward.request_id {
            out.field(b"X-Kong-Request-Id", &x.request_id.0);
        }
    }

    match forward.body {
        // requests don't end with the connection
        Framing::None | Framing::UntilClose => {}
        Framing::Length(n) => {
            out.field(b"Content-Length", itoa::Buffer::new().format(n).as_bytes());
        }
        Framing::Chunked => out.field(b"Transfer-Encoding", b"chunked"),
    }
}

/// The request line and headers that an upstream would get, for explanations.
pub fn preview_head(x: &Exchange, host: &str, via: &str, request_id: bool) -> Vec<u8> {
    let upgrade = super::protocols::upgrade(x);
    let forward = ForwardOptions {
        host,
        upgrade: upgrade.as_deref(),
        request_id,
        via,
        body: framing(&x.request),
        proxy: None,
        fixed_headers: &[],
    };
    let mut head = Vec::new();
    write_head(x, &forward, &mut head);
    head
}

/// What happens to a request header when it is forwarded.
enum HeaderAction {
    Kept,
    /// About an earlier hop. The gateway sends these itself.
    Forwarded,
    Te,
    /// Set by the gateway itself, or not meant for the next hop.
    Dropped,
}

fn action(name: &[u8]) -> HeaderAction {
    // some services cannot distinguish `X_Forwarded_For` from `X-Forwarded-For`
    match HopByHop::of_variable(name) {
        Some(HopByHop::Te) => return HeaderAction::Te,
        None | Some(HopByHop::Trailer) => {}
        Some(_) => return HeaderAction::Dropped,
    }
    let own: &[&[u8]] = match name.len() {
        3 => &[b"via"],
        4 => &[b"host"],
        5 => &[b"proxy"],
        6 => &[b"expect"],
        14 => &[b"content-length"],
        17 => &[b"x-kong-request-id"],
        _ => &[],
    };
    let is_own = own
        .iter()
        .any(|own| name[0] | 0x20 == own[0] && same_variable(name, own));
    match (is_own, name.len()) {
        (false, _) if is_forwarded(name) => HeaderAction::Forwarded,
        (false, _) => HeaderAction::Kept,
        (true, 4..=6 | 14) => HeaderAction::Dropped,
        (true, _) => HeaderAction::Forwarded,
    }
}

/// Removes the headers named by the client's `Connection` header (RFC 9110, section 7.6.1). Done
/// before plugins run, so that a client cannot remove headers that they add.
#[inline]
pub fn remove_named(headers: &mut Headers) {
    if headers
        .get_all("connection")
        .any(|value| !same(value, b"keep-alive"))
    {
        remove_listed(headers);
    }
}

#[inline(never)]
fn remove_listed(headers: &mut Headers) {
    // headers that the gateway sets are always sent
    let mut names = named_by_connection(headers, |name| matches!(action(name), HeaderAction::Kept));
    if names.is_empty() {
        return;
    }
    // a client may name thousands
    names.sort_unstable();
    names.dedup();
    headers.retain(|name, _| names.binary_search(&name.to_ascii_lowercase()).is_err());
}

/// Removes the headers with which a client says who it is, such as `X-Consumer-Username`. Upstreams
/// can't tell whether the route of a request has authentication, so this is done for all routes.
#[inline]
pub fn remove_claimed_identity(headers: &mut Headers) {
    if headers.has_long_name(IDENTITY_PREFIXES[0].len(), claims_identity) {
        headers.retain(|name, _| !claims_identity(name));
    }
}

#[cfg(test)]
mod tests {
    use troop_http::Headers;

    use super::remove_named;

    #[test]
    fn fields_named_by_connection_are_removed() {
        let mut headers = Headers::new();
        let sent = [
            ("Connection", "X-Drop, keep-alive, Content-Length, TE,,"),
            ("connection", "x-too, X-Forwarded-For, close"),
            ("X-Drop", "1"),
            ("X-Too", "1"),
            ("x-drop", "2"),
            ("Content-Length", "1"),
            ("TE", "trailers"),
            ("X-Forwarded-For", "192.0.2.1"),
            ("X-Kept", "1"),
        ];
        sent.into_iter()
            .for_each(|(name, value)| headers.append(name, value));
        remove_named(&mut headers);
        let left: Vec<_> = headers
            .iter()
            .map(|(name, _)| String::from_utf8_lossy(name).into_owned())
            .collect();
        assert_eq!(
            left,
            [
                "Connection",
                "connection",
                "Content-Length",
                "TE",
                "X-Forwarded-For",
                "X-Kept"
            ]
        );
    }
}
