//! The headers that tell an upstream or a function about the client.

use std::io::Write;
use std::net::IpAddr;

use troop_http::Headers;
use troop_http::syntax::{has_prefix, same_variable};

use crate::Exchange;

/// Writes headers in the form of one version of HTTP. Names and values must be valid.
pub trait FieldWriter {
    /// Writes a field whose value is what `write_value` appends.
    fn field_with(&mut self, name: &[u8], write_value: impl FnOnce(&mut Vec<u8>));

    #[inline(always)]
    fn field(&mut self, name: &[u8], value: &[u8]) {
        debug_assert!(!would_end_field(value));
        self.field_with(name, |out| out.extend_from_slice(value));
    }
}

/// Writes the lines of HTTP/1.
impl FieldWriter for Vec<u8> {
    #[inline(always)]
    fn field_with(&mut self, name: &[u8], write_value: impl FnOnce(&mut Vec<u8>)) {
        self.extend_from_slice(name);
        self.extend_from_slice(b": ");
        write_value(self);
        self.extend_from_slice(b"\r\n");
    }
}

impl FieldWriter for Headers {
    fn field_with(&mut self, name: &[u8], write_value: impl FnOnce(&mut Vec<u8>)) {
        let mut value = Vec::new();
        write_value(&mut value);
        self.append_checked(name, &value);
    }
}

/// Whether a service may take this header for one that [`write_forwarded`] writes.
#[inline]
pub fn is_forwarded(name: &[u8]) -> bool {
    let names: &[&[u8]] = match name.len() {
        9 => &[b"x-real-ip"],
        15 => &[b"x-forwarded-for"],
        16 => &[
            b"x-forwarded-host",
            b"x-forwarded-port",
            b"x-forwarded-path",
        ],
        17 => &[b"x-forwarded-proto"],
        18 => &[b"x-forwarded-prefix"],
        _ => return false,
    };
    name[0] | 0x20 == b'x' && names.iter().any(|own| same_variable(name, own))
}

/// Prefixes of identity headers, the shortest first. Services trust these headers, whichever plugin
/// sets them.
pub const IDENTITY_PREFIXES: [&[u8]; 4] = [
    b"x-consumer-",
    b"x-credential-",
    b"x-authenticated-",
    b"x-anonymous-consumer",
];

/// Whether a service may take this header for an identity header of the gateway.
#[inline]
pub fn is_identity(name: &[u8]) -> bool {
    // Most headers are excluded here.
    if !matches!(name, [b'x' | b'X', _, b'a' | b'A' | b'c' | b'C', ..]) {
        return false;
    }
    IDENTITY_PREFIXES
        .iter()
        .any(|prefix| has_prefix(name, prefix))
}

/// Whether this is an identity header that only trusted proxies may send. A name such as
/// `X-Consumer-Key` is that of a credential, which plugins have yet to check.
#[inline]
pub fn claims_identity(name: &[u8]) -> bool {
    is_identity(name) && !ends_like_credential(name)
}

#[cold]
fn ends_like_credential(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    ["key", "password", "secret", "signature", "token"]
        .iter()
        .any(|end| name.ends_with(end.as_bytes()))
}

/// Whether the client uses TLS, according to trusted proxies. `None` if they don't say. If there
/// are several values, all must agree: the client may have sent the first one.
pub fn is_forwarded_tls(x: &Exchange) -> Option<bool> {
    if !x.client.trusted {
        return None;
    }
    let values = x.request.headers.get_all("x-forwarded-proto");
    let schemes = values.flat_map(|value| value.split(|byte| *byte == b','));
    schemes
        .map(<[u8]>::trim_ascii)
        .map(|scheme| scheme.eq_ignore_ascii_case(b"https") || scheme.eq_ignore_ascii_case(b"wss"))
        .reduce(|all, next| all && next)
}

/// Whether the client uses TLS, to this gateway or to a trusted proxy.
pub fn uses_tls(x: &Exchange) -> bool {
    is_forwarded_tls(x).unwrap_or(x.client.scheme == "https")
}

/// The headers that [`write_forwarded`] writes.
pub fn forwarded_headers(x: &Exchange) -> Headers {
    let mut headers = Headers::new();
    write_forwarded(x, &mut headers);
    headers
}

/// `X-Real-IP` and `X-Forwarded-*`. Values from trusted clients are kept.
pub fn write_forwarded(x: &Exchange, out: &mut impl FieldWriter) {
    match &x.upstream.options {
        Some(options) if !options.forwarded.is_empty() => {
            write_replaced(x, &options.forwarded, out);
        }
        _ => write_usual(x, out),
    }
}

/// Writes the headers that a plugin has set in place of the usual ones. Those without a value
/// aren't sent.
#[cold]
fn write_replaced(x: &Exchange, set: &Headers, out: &mut impl FieldWriter) {
    let mut usual = Headers::new();
    write_usual(x, &mut usual);
    usual.retain(|name, _| !set.iter().any(|(own, _)| own.eq_ignore_ascii_case(name)));

    let replacements = set.iter().filter(|(_, value)| !value.is_empty());
    for (name, value) in usual.iter().chain(replacements) {
        out.field(name, value);
    }
}

fn write_usual(x: &Exchange, out: &mut impl FieldWriter) {
    let headers = &x.request.headers;
    out.field_with(b"X-Real-IP", |value| write_address(x.client.ip, value));
    out.field_with(b"X-Forwarded-For", |value| {
        let mut last = x.client.ip;
        for earlier in headers.get_all("x-forwarded-for") {
            value.extend_from_slice(earlier);
            value.extend_from_slice(b", ");
            last = x.client.peer.ip();
        }
        write_address(last, value);
    });

    let scheme = sent(x, "x-forwarded-proto").unwrap_or(x.client.scheme.as_bytes());
    out.field(b"X-Forwarded-Proto", scheme);

    let own_host = || without_port(headers.get("host").unwrap_or_default());
    let host = sent(x, "x-forwarded-host").unwrap_or_else(own_host);
    out.field(b"X-Forwarded-Host", host);

    let mut digits = itoa::Buffer::new();
    let port = sent(x, "x-forwarded-port");
    let port = port.unwrap_or_else(|| digits.format(x.client.port).as_bytes());
    out.field(b"X-Forwarded-Port", port);

    let path = sent(x, "x-forwarded-path").unwrap_or_else(|| x.request.raw_path().as_bytes());
    out.field(b"X-Forwarded-Path", path);

    let own_prefix = x.upstream.prefix.as_deref().map(str::as_bytes);
    if let Some(prefix) = sent(x, "x-forwarded-prefix").or(own_prefix) {
        out.field(b"X-Forwarded-Prefix", prefix);
    }
}

/// The value that a trusted client sent.
#[inline]
fn sent<'a>(x: &'a Exchange, name: &'static str) -> Option<&'a [u8]> {
    if x.client.trusted {
        x.request.headers.get(name)
    } else {
        None
    }
}

/// Writes a field. `name` includes `: `.
#[inline]
pub fn field(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    debug_assert!(!would_end_field(value));
    out.extend_from_slice(name);
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn would_end_field(value: &[u8]) -> bool {
    value.iter().any(|byte| matches!(byte, b'\r' | b'\n' | 0))
}

/// Writes an IP address. Avoids the formatting machinery for IPv4.
pub fn write_address(ip: IpAddr, out: &mut Vec<u8>) {
    let ip = match ip {
        IpAddr::V4(ip) => ip,
        IpAddr::V6(ip) => return write!(out, "{ip}").expect("a Vec takes everything"),
    };
    let (mut text, mut length) = (0, 0);
    for octet in ip.octets() {
        let (part, size) = OCTETS[usize::from(octet)];
        text |= u128::from(part) << (8 * length);
        length += size;
    }
    // without the last dot
    out.extend_from_slice(&text.to_le_bytes()[..length as usize - 1]);
}

/// For each byte, its decimal digits and a dot as a little-endian number, and their length.
static OCTETS: [(u32, u32); 256] = {
    let mut table = [(0, 0); 256];
    let mut n = 0;
    while n < table.len() {
        let [a, b, c] = [
            b'0' + (n / 100) as u8,
            b'0' + (n / 10 % 10) as u8,
            b'0' + (n % 10) as u8,
        ];
        let (part, length) = match n {
            0..=9 => ([c, b'.', 0, 0], 2),
            10..=99 => ([b, c, b'.', 0], 3),
            _ => ([a, b, c, b'.'], 4),
        };
        table[n] = (u32::from_le_bytes(part), length);
        n += 1;
    }
    table
};

/// A Host header without its port.
pub fn without_port(host: &[u8]) -> &[u8] {
    match host.iter().rposition(|b| *b == b':') {
        Some(colon) if !host[colon..].contains(&b']') => &host[..colon],
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::UpstreamOptions;
    use crate::testing::{exchange, values};

    #[test]
    fn plugins_can_replace_the_headers() {
        let mut x = exchange("GET", "/", &[("Host", "a.test:80")]);
        assert_eq!(forwarded_headers(&x).len(), 6);
        let mut forwarded = Headers::new();
        forwarded.set("X-Forwarded-Port", "443");
        forwarded.set("X-Forwarded-For", "");
        x.upstream.options = Some(Box::new(UpstreamOptions {
            forwarded,
            ..UpstreamOptions::default()
        }));
        let headers = forwarded_headers(&x);
        assert_eq!(values(&headers, "x-forwarded-port"), ["443"]);
        assert_eq!(values(&headers, "x-forwarded-host"), ["a.test"]);
        assert!(!headers.contains("x-forwarded-for"));
        assert!(headers.iter().all(|(name, _)| is_forwarded(name)));
        assert!(is_forwarded(b"X_FORWARDED_PROTO") && !is_forwarded(b"X-Forwarded-Server"));
    }

    #[test]
    fn addresses() {
        for text in [
            "0.0.0.0",
            "127.0.0.1",
            "255.255.255.255",
            "10.99.100.9",
            "::1",
            "2001:db8::1",
        ] {
            let mut out = Vec::new();
            write_address(text.parse().expect("an address"), &mut out);
            assert_eq!(String::from_utf8(out).as_deref(), Ok(text));
        }
        for octet in 0..=255u8 {
            let mut out = Vec::new();
            write_address([octet, 1, octet, octet].into(), &mut out);
            assert_eq!(
                String::from_utf8(out),
                Ok(format!("{octet}.1.{octet}.{octet}"))
            );
        }
    }

    #[test]
    fn hosts_without_ports() {
        for (host, name) in [
            ("a.test:80", "a.test"),
            ("a.test", "a.test"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(without_port(host.as_bytes()), name.as_bytes());
        }
    }

    #[test]
    fn all_forwarded_schemes_must_use_tls() {
        for (sent, expected) in [
            ("HTTPS", true),
            ("https, wss", true),
            ("https, http", false),
            ("http, http", false),
            ("ws", false),
            ("", false),
        ] {
            let mut x = exchange("GET", "/", &[("X-Forwarded-Proto", sent)]);
            assert_eq!(is_forwarded_tls(&x), None);
            x.client.trusted = true;
            assert_eq!(is_forwarded_tls(&x), Some(expected), "{sent}");
        }
    }
}
