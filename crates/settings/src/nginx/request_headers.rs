//! `proxy_set_header` with a constant value, which replaces a header in requests to upstreams.

use troop_http::HopByHop;
use troop_http::directives::FixedHeader;
use troop_http::syntax::{is_token, is_value, same_variable};
use troop_plugin::forwarded::is_forwarded;

use super::NginxBlock;
use super::syntax::Directive;

/// The headers that the proxy writes itself, apart from hop-by-hop and `X-Forwarded-*` headers.
const SET_BY_PROXY: [&[u8]; 5] = [
    b"content-length",
    b"expect",
    b"host",
    b"via",
    b"x-kong-request-id",
];

/// Whether this directive sets headers in this block. In outer blocks it has no effect, because
/// Kong's locations set headers themselves.
pub fn sets_headers(directive: &str, block: NginxBlock) -> bool {
    directive == "proxy_set_header" && block.is_proxy_location()
}

/// The header that a directive sets. An empty value removes the header. `None` if Troop can't apply
/// the directive, as for a value with a variable.
pub fn header(directive: &Directive, block: NginxBlock) -> Option<FixedHeader> {
    let [name, value] = &directive.arguments[..] else {
        return None;
    };

    let is_constant = !name.contains('$') && !value.contains('$');
    let is_valid = is_token(name.as_bytes()) && is_value(value.as_bytes());
    let is_usable = is_constant && is_valid && !is_set_by_proxy(name.as_bytes());
    (sets_headers(&directive.name, block) && is_usable).then(|| FixedHeader {
        name: name.clone(),
        value: value.trim().to_owned(),
        always: true,
    })
}

fn is_set_by_proxy(name: &[u8]) -> bool {
    HopByHop::of_variable(name).is_some()
        || is_forwarded(name)
        || SET_BY_PROXY.iter().any(|own| same_variable(name, own))
}
