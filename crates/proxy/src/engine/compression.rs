//! Compresses responses with gzip, after all plugins, by the rules of nginx's `gzip` directives.

use std::io::Write;
use std::time::SystemTime;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use troop_http::coding::accepts_gzip;
use troop_http::directives::GzipCondition;
use troop_http::hop_by_hop::connection_options;
use troop_http::{Body, Headers};
use troop_plugin::Exchange;
use troop_plugin::exchange::hooks::CacheHit;

use crate::engine::response_headers::{is_live_stream, media_type};
use crate::engine::{GzipOptions, compressed_hits};

/// The encoder of a streamed response. Kept in [`Exchange::shared`].
#[derive(Default)]
struct StreamEncoder(Option<GzEncoder<Vec<u8>>>);

/// Decides whether the response is compressed, and changes its headers. A body in memory is
/// compressed at once, and a stream by [`filter`].
#[inline(never)]
pub(super) fn start(x: &mut Exchange, options: &GzipOptions, sends_body: bool) {
    if !is_compressible(x, options, sends_body) {
        return;
    }
    if options.vary && !has_word(&x.response.headers, "vary", "accept-encoding") {
        x.response.headers.append("Vary", "Accept-Encoding");
    }
    if !is_accepted(x, options) {
        return;
    }
    let headers = &mut x.response.headers;
    headers.set("Content-Encoding", "gzip");
    headers.remove("content-length");
    // ranges and strong validators are about the upstream's bytes (RFC 9110, section 8.8.3.3)
    headers.remove("accept-ranges");
    if let Some(strong) = headers.get("etag").filter(|tag| tag.starts_with(b"\"")) {
        let weak = [b"W/", strong].concat();
        headers.set("ETag", weak);
    }
    if !sends_body {
        x.response.body = Body::Empty;
        return;
    }

    let encoder = || GzEncoder::new(Vec::new(), Compression::new(options.level));
    let is_cached = x.find_shared::<CacheHit>().is_some();
    match &mut x.response.body {
        Body::Bytes(bytes) if is_cached => {
            let compress = || encode(&mut encoder(), bytes, true);
            *bytes = compressed_hits::get(bytes, options.level, compress);
        }
        Body::Bytes(bytes) => *bytes = encode(&mut encoder(), bytes, true),
        _ => x.shared::<StreamEncoder>().0 = Some(encoder()),
    }
}

/// Compresses a chunk of a streamed response, if [`start`] has decided so.
#[inline(never)]
pub(super) fn filter(x: &mut Exchange, chunk: &mut Bytes, last: bool) {
    if (last || !chunk.is_empty())
        && x.find_shared::<StreamEncoder>().is_some()
        && let Some(encoder) = &mut x.shared::<StreamEncoder>().0
    {
        *chunk = encode(encoder, chunk, last);
    }
}

/// The client can decode all of `chunk` from the result, so that nothing is held back.
fn encode(encoder: &mut GzEncoder<Vec<u8>>, chunk: &[u8], last: bool) -> Bytes {
    let written = encoder.write_all(chunk).and_then(|()| match last {
        true => encoder.try_finish(),
        false => encoder.flush(),
    });
    written.expect("it writes to memory");
    std::mem::take(encoder.get_mut()).into()
}

fn is_compressible(x: &Exchange, options: &GzipOptions, sends_body: bool) -> bool {
    let headers = &x.response.headers;
    let length = match &x.response.body {
        body @ (Body::Empty | Body::Bytes(_)) if sends_body => body.length(),
        _ => headers
            .get_str("content-length")
            .and_then(|n| n.parse().ok()),
    };
    matches!(x.response.status, 200 | 403 | 404)
        && length.is_none_or(|length| length >= options.min_length.max(1))
        && headers.get_all("content-encoding").all(<[u8]>::is_empty)
        && options.types.contains(media_type(headers))
        && !is_live_stream(headers)
        && !has_word(headers, "cache-control", "no-transform")
}

fn is_accepted(x: &Exchange, options: &GzipOptions) -> bool {
    let headers = &x.request.headers;
    x.request.version >= options.min_version
        && accepts_gzip(headers.get_all("accept-encoding"))
        && (!headers.contains("via") || is_for_proxies(x, &options.proxied.0))
}

/// `gzip_proxied`. As in nginx, the first kind of header about caching that a response has decides.
fn is_for_proxies(x: &Exchange, conditions: &[GzipCondition]) -> bool {
    let headers = &x.response.headers;
    let is_authorized = x.request.headers.contains("authorization");
    if conditions.contains(&GzipCondition::Any)
        || is_authorized && conditions.contains(&GzipCondition::Authorized)
    {
        return true;
    }
    if headers.contains("expires") {
        let date = time(headers, "date").unwrap_or_else(SystemTime::now);
        let has_expired = time(headers, "expires").is_some_and(|end| end < date);
        return has_expired && conditions.contains(&GzipCondition::Expired);
    }
    if headers.contains("cache-control") {
        return conditions.iter().any(|condition| match condition {
            GzipCondition::CacheControl(word) => has_word(headers, "cache-control", word),
            _ => false,
        });
    }
    !conditions.is_empty()
        && conditions.iter().all(|condition| match condition {
            GzipCondition::Without(name) => !headers.contains(name),
            _ => true,
        })
}

fn time(headers: &Headers, name: &str) -> Option<SystemTime> {
    httpdate::parse_http_date(headers.get_str(name)?).ok()
}

/// Whether the list in a header has this element.
fn has_word(headers: &Headers, name: &str, word: &str) -> bool {
    let mut words = headers.get_all(name).flat_map(connection_options);
    words.any(|found| found.eq_ignore_ascii_case(word.as_bytes()))
}
