//! Gives an application the parts of a request that actix-web's parser doesn't see.

use std::io::ErrorKind;
use std::rc::Rc;

use actix_http::{Payload, Request};
use actix_web::error::PayloadError;
use actix_web::http::header::{HeaderName, HeaderValue};
use futures_util::stream::poll_fn;
use troop_http::{BodyError, Framing};

use crate::gate::Gate;

/// The headers that would make actix-web read a body or manage the connection.
pub const HIDDEN_HEADERS: [&str; 5] = [
    "connection",
    "content-length",
    "expect",
    "transfer-encoding",
    "upgrade",
];

/// Adds the hidden headers to `request`, and its body or the frames of its WebSocket.
pub fn restore(request: &mut Request, gate: &Rc<Gate>) {
    let Some(mut exchange) = gate.parsed.take() else {
        return;
    };
    let parsed = &mut exchange.request;

    let headers = &mut request.head_mut().headers;
    for name in HIDDEN_HEADERS {
        headers.remove(name);
        let values = parsed.headers.get_all(name);
        for value in values.filter_map(|value| HeaderValue::from_bytes(value).ok()) {
            headers.append(HeaderName::from_static(name), value);
        }
    }

    if gate.head.framing != Framing::None {
        let mut body = std::mem::take(&mut parsed.body);
        let chunks = poll_fn(move |cx| body.poll_chunk(cx).map_err(payload_error));
        let payload = Box::pin(chunks) as _;
        *request.payload() = Payload::Stream { payload };
    } else if parsed.headers.get("upgrade").is_some() {
        let gate = Rc::clone(gate);
        let frames = poll_fn(move |cx| gate.poll_frames(cx).map(|data| data.map(Ok)));
        let payload = Box::pin(frames) as _;
        *request.payload() = Payload::Stream { payload };
    }
}

fn payload_error(error: BodyError) -> PayloadError {
    match error {
        BodyError::Malformed(_) => PayloadError::EncodingCorrupted,
        BodyError::Timeout => PayloadError::Io(ErrorKind::TimedOut.into()),
        _ => PayloadError::Incomplete(None),
    }
}
