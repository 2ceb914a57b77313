//! The protocols that a client may use on a route, or switch to.

use troop_http::Version;
use troop_http::hop_by_hop::connection_options;
use troop_model::reserved_tags::UPGRADES;
use troop_plugin::forwarded::{uses_tls, without_port};
use troop_plugin::{Exchange, Reply};
use troop_snapshot::Protocols;

use crate::engine::error_body;

/// Beginnings of the protocols that are never allowed. They carry further HTTP requests, which
/// would bypass routes and plugins.
const CARRYING_HTTP: [&[u8]; 3] = [b"h2", b"http", b"tls"];

/// Checks the route's protocols. Responds with 426, a redirect or a gRPC error if they do not
/// match.
#[inline]
pub(super) fn check(x: &Exchange, protocols: Protocols) -> Result<(), Reply> {
    if protocols.http && !protocols.grpc && !protocols.grpcs {
        return Ok(());
    }
    check_restricted(x, protocols)
}

fn check_restricted(x: &Exchange, protocols: Protocols) -> Result<(), Reply> {
    let Some(route) = &x.route else { return Ok(()) };
    let headers = &x.request.headers;
    let is_tls = uses_tls(x);
    if protocols.grpc || protocols.grpcs {
        let grpc = headers
            .get_str("content-type")
            .is_some_and(|t| t.starts_with("application/grpc"));
        if !grpc {
            return Err(Reply::error(415, "Non-gRPC request matched gRPC route"));
        }
        if x.request.version != Version::Http2 {
            return Err(Reply::error(426, "Please use HTTP2 protocol")
                .header("Connection", "Upgrade")
                .header("Upgrade", "HTTP/2"));
        }
        if !is_tls && !protocols.grpc {
            let reply = Reply::empty(200)
                .header("Content-Type", "application/grpc")
                .header("grpc-status", "1");
            return Err(reply.header("grpc-message", "gRPC request matched gRPCs route"));
        }
        return Ok(());
    }
    if !is_tls && protocols.https && !protocols.http {
        let status = route.https_redirect_status_code;
        if status == 426 {
            let reply = Reply::error(426, "Please use HTTPS protocol");
            return Err(reply
                .header("Connection", "Upgrade")
                .header("Upgrade", "TLS/1.2, HTTP/1.1"));
        }
        let host = headers
            .get("x-forwarded-host")
            .filter(|_| x.client.trusted)
            .or(headers.get("host"))
            .unwrap_or_default();
        let location = [b"https://", without_port(host), x.request.target.as_bytes()].concat();
        return Err(
            Reply::bytes(status, "text/html", error_body::nginx_page(status))
                .header("Location", location),
        );
    }
    Ok(())
}

/// The `Upgrade` header to forward.
#[inline]
pub(super) fn upgrade(x: &Exchange) -> Option<Vec<u8>> {
    let protocol = x.request.headers.get("upgrade")?;
    may_switch(x, protocol).then(|| protocol.to_vec())
}

#[cold]
fn may_switch(x: &Exchange, protocol: &[u8]) -> bool {
    let mut options = x
        .request
        .headers
        .get_all("connection")
        .flat_map(connection_options);
    if x.request.version != Version::Http11
        || !options.any(|option| option.eq_ignore_ascii_case(b"upgrade"))
    {
        return false;
    }
    let protocol = protocol.to_ascii_lowercase();
    let tags = x.route.as_ref().and_then(|route| route.tags.as_ref());
    let is_allowed = UPGRADES.is_in(tags);
    let carries_http = protocol
        .split(|byte| !byte.is_ascii_alphanumeric())
        .any(|word| CARRYING_HTTP.iter().any(|name| word.starts_with(name)));
    protocol == b"websocket" || is_allowed && !protocol.is_empty() && !carries_http
}
