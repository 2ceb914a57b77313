//! Decides where a code may go.

use std::net::Ipv6Addr;

use schema::url::Url;

/// Maximum length of a redirect URI, in bytes.
pub const MAX_URI: usize = 512;

/// Whether a URI can receive codes (RFC 6749, section 3.1.2; RFC 8252, section 7).
///
/// The user must see the host that the browser goes to. So this rejects everything that browsers
/// read in their own way: backslashes, user names, and hosts with escapes or other alphabets.
pub fn is_valid(uri: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\\\"<>#".contains(&byte);
    if uri.len() > MAX_URI || !uri.bytes().all(is_plain) {
        return false;
    }

    let url = Url::parse(uri);
    if url.userinfo.is_some() || url.port.is_some_and(|port| !is_port(port)) {
        return false;
    }
    match url.scheme {
        None => false,
        Some("https") => url.host.is_some_and(is_plain_host),
        Some("http") => is_loopback(&url),
        // This is the scheme of an application. With capitals, it could be `HTTP`.
        Some(scheme) => !scheme.bytes().any(|byte| byte.is_ascii_uppercase()),
    }
}

fn is_port(port: &str) -> bool {
    port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok()
}

fn is_plain_host(host: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    host.bytes().all(is_plain) || host.parse::<Ipv6Addr>().is_ok()
}

/// Whether a URL is that of a program on the user's own computer.
pub fn is_loopback(url: &Url<'_>) -> bool {
    url.scheme == Some("http") && matches!(url.host, Some("127.0.0.1" | "::1" | "localhost"))
}

/// Whether a request names a registered URI. Programs take whichever port is free, so loopback URIs
/// can have any (RFC 8252, section 7.3).
pub fn is_same(registered: &str, requested: &str) -> bool {
    let (one, other) = (Url::parse(registered), Url::parse(requested));
    if !is_loopback(&one) || !is_loopback(&other) {
        return registered == requested;
    }
    one.host == other.host
        && one.path.unwrap_or("/") == other.path.unwrap_or("/")
        && one.query == other.query
}

/// The scheme, if an entry of `allowed_redirect_uris` has nothing else.
pub fn as_scheme(rule: &str) -> Option<&str> {
    let scheme = Url::parse(rule).scheme?;
    (rule.strip_suffix(':') == Some(scheme)).then_some(scheme)
}

/// Whether an entry of `allowed_redirect_uris` allows a valid URI.
pub fn covers(rule: &str, uri: &str) -> bool {
    match as_scheme(rule) {
        Some(scheme) => Url::parse(uri).scheme == Some(scheme),
        None => is_same(rule, uri),
    }
}
