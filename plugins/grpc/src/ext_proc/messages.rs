//! What a processor is told about a request and its response.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use prost_reflect::prost_types::{Struct, Value, value::Kind};
use troop_http::{Headers, HopByHop};
use troop_plugin::Exchange;
use troop_plugin::forwarded::{forwarded_headers, is_forwarded, uses_tls};

use super::protocol::{HeaderMap, HeaderValue, HttpBody, HttpHeaders, Metadata, RequestKind};

/// The key in `metadata_context.filter_metadata`.
const NAMESPACE: &str = "troop";

/// The encoded `metadata_context`, with the consumer, the route and the service.
pub fn metadata(x: &Exchange) -> Bytes {
    let mut fields = BTreeMap::new();
    if let Some(consumer) = &x.authenticated.consumer {
        let names = [
            ("username", consumer.username.as_deref()),
            ("custom_id", consumer.custom_id.as_deref()),
        ];
        fields.insert("consumer".to_owned(), entity(consumer.id, &names));
    }
    if let Some(route) = &x.route {
        let names = [("name", route.name.as_deref())];
        fields.insert("route".to_owned(), entity(route.id, &names));
    }
    if let Some(service) = &x.service {
        let names = [("name", service.name.as_deref())];
        fields.insert("service".to_owned(), entity(service.id, &names));
    }

    let filter_metadata = BTreeMap::from([(NAMESPACE.to_owned(), Struct { fields })]);
    Metadata { filter_metadata }.encode_to_vec().into()
}

fn entity(id: schema::types::Id, names: &[(&str, Option<&str>)]) -> Value {
    let mut fields = BTreeMap::from([("id".to_owned(), Value::from(id.to_string()))]);
    for &(field, name) in names {
        if let Some(name) = name {
            fields.insert(field.to_owned(), Value::from(name));
        }
    }
    Kind::StructValue(Struct { fields }).into()
}

/// `target` is the path and query that the processor is shown.
pub fn request_headers(x: &Exchange, target: &str) -> RequestKind {
    let request = &x.request;
    let scheme = if uses_tls(x) { "https" } else { "http" };
    let mut headers = vec![
        header(
            b":authority",
            request.headers.get("host").unwrap_or_default(),
        ),
        header(b":path", target.as_bytes()),
        header(b":method", request.method.as_str().as_bytes()),
        header(b":scheme", scheme.as_bytes()),
    ];

    // The processor gets the gateway's forwarding headers, and not what the client claims in them.
    let is_replaced = |name: &[u8]| name.eq_ignore_ascii_case(b"host") || is_forwarded(name);
    let sent = end_to_end(&request.headers).filter(|(name, _)| !is_replaced(name));
    headers.extend(sent.map(|(name, value)| header(name, value)));
    let forwarded = forwarded_headers(x);
    headers.extend(forwarded.iter().map(|(name, value)| header(name, value)));

    RequestKind::RequestHeaders(HttpHeaders {
        headers: Some(HeaderMap { headers }),
        end_of_stream: request.body.is_empty(),
    })
}

pub fn response_headers(x: &Exchange) -> RequestKind {
    let response = &x.response;
    let mut headers = vec![header(b":status", response.status.to_string().as_bytes())];
    headers.extend(end_to_end(&response.headers).map(|(name, value)| header(name, value)));

    RequestKind::ResponseHeaders(HttpHeaders {
        headers: Some(HeaderMap { headers }),
        end_of_stream: response.body.is_empty(),
    })
}

pub fn body(body: Bytes, end_of_stream: bool) -> HttpBody {
    HttpBody {
        body,
        end_of_stream,
    }
}

/// The headers without those about one connection. `Upgrade` stays, as it marks a WebSocket.
fn end_to_end(headers: &Headers) -> impl Iterator<Item = (&[u8], &[u8])> {
    let is_shown = |name: &[u8]| matches!(HopByHop::of(name), None | Some(HopByHop::Upgrade));
    headers.iter().filter(move |(name, _)| is_shown(name))
}

fn header(name: &[u8], value: &[u8]) -> HeaderValue {
    HeaderValue {
        key: String::from_utf8_lossy(name).to_ascii_lowercase(),
        value: String::new(),
        raw_value: value.to_vec(),
    }
}
