//! The frames of HTTP/2 clients and upstreams.

use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use troop_http::{Framing, Headers, Request, request_head, syntax};
use troop_proxy::http2::fields::FieldSection;
use troop_proxy::http2::frame::{HEAD, Http2Frame, PREFACE};
use troop_proxy::http2::hpack::{Http2Request, RequestFields};
use troop_proxy::http2::session::Http2Session;
use troop_proxy::server::ClientLimits;
use troop_proxy::server::http2::request::read_head;

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget::new("http2_frames", http2_frames),
    FuzzTarget::new("http2_responses", http2_responses),
];

/// How the input is split doesn't change what is received.
fn http2_frames(bytes: &[u8]) -> bool {
    let whole = serve(bytes, usize::MAX);
    assert_eq!(serve(bytes, 1 + bytes.len() % 23), whole);
    whole.is_some_and(|bodies| !bodies.is_empty())
}

/// Responds to what follows the preface. Returns the complete bodies, or `None` if the connection
/// has failed.
fn serve(bytes: &[u8], piece: usize) -> Option<Vec<Vec<u8>>> {
    let limits = ClientLimits {
        streams: 3,
        ..ClientLimits::default()
    };
    let mut session = Http2Session::new(&limits);
    let mut input = BytesMut::from(PREFACE);
    let mut streams = Vec::new();
    for piece in bytes.chunks(piece) {
        input.extend_from_slice(piece);
        while let Some(new) = session.receive(&mut input).ok()? {
            check_as_http1(session.section(), &limits);
            streams.push((new.id, session.section().content_length));
            let headers = session.section().headers.clone();
            let sent = session.send_fields(new.id, Some(200), headers.iter().take(9), false);
            sent.and_then(|()| session.send_data(new.id, Bytes::from("response"), true))
                .expect("a new stream is open");
            take_frames(&mut session);
        }
    }
    let cx = Context::from_waker(Waker::noop());
    let mut bodies = Vec::new();
    for (id, length) in streams {
        let mut body = Vec::new();
        while let Poll::Ready(Some(Ok(chunk))) = session.poll_data(id, &cx) {
            body.extend_from_slice(&chunk);
        }
        if session.is_read(id) {
            assert!(length.is_none_or(|length| length == body.len() as u64));
            bodies.push(body);
        }
        session.release(id);
        take_frames(&mut session);
    }
    Some(bodies)
}

/// The same for what an upstream sends.
fn http2_responses(bytes: &[u8]) -> bool {
    let whole = call(bytes, usize::MAX);
    assert_eq!(call(bytes, 1 + bytes.len() % 23), whole);
    !whole.is_empty()
}

/// Sends three requests. Returns the status and body of each complete response.
fn call(bytes: &[u8], piece: usize) -> Vec<(u16, Vec<u8>)> {
    let mut session = Http2Session::client(2000);
    session.consume_output(PREFACE.len());
    let mut streams = Vec::new();
    for method in ["POST", "GET", "HEAD"] {
        let request = Http2Request {
            method,
            is_tls: false,
            authority: "a.test",
            target: "/",
            fields: RequestFields::default(),
        };
        let id = session.open(&request, method == "POST");
        streams.push((id.expect("a new connection has room"), method));
    }
    // The rest of this body waits for the upstream's windows.
    static UPLOAD: [u8; 66_000] = [0; 66_000];
    let sent = session.send_data(1, Bytes::from_static(&UPLOAD), true);
    sent.expect("a new stream is open");
    take_frames(&mut session);

    let mut input = BytesMut::new();
    for piece in bytes.chunks(piece) {
        input.extend_from_slice(piece);
        let Ok(opened) = session.receive(&mut input) else {
            break;
        };
        assert!(opened.is_none(), "an upstream can't open streams");
        take_frames(&mut session);
    }

    // Whatever has arrived, no request goes on waiting once the connection is gone.
    session.abort();
    let mut responses = Vec::new();
    for (id, method) in streams {
        responses.extend(read_response(&mut session, id, method));
        session.release(id);
        take_frames(&mut session);
    }
    responses
}

/// A complete response can be passed on without becoming another one.
fn read_response(session: &mut Http2Session, id: u32, method: &str) -> Option<(u16, Vec<u8>)> {
    let (cx, mut headers) = (Context::from_waker(Waker::noop()), Headers::new());
    let Poll::Ready(status) = session.poll_response(id, &mut headers, &cx) else {
        panic!("the request waits for a closed connection");
    };
    let status = status.ok()?;
    let mut body = Vec::new();
    loop {
        match session.poll_data(id, &cx) {
            Poll::Ready(Some(chunk)) => body.extend_from_slice(&chunk.ok()?),
            Poll::Ready(None) => break,
            Poll::Pending => panic!("the body waits for a closed connection"),
        }
    }

    assert!((200..1000).contains(&status));
    let trailers = session.take_trailers(id).unwrap_or_default();
    for (name, value) in headers.iter().chain(trailers.iter()) {
        assert!(syntax::is_token(name) && syntax::is_value(value));
    }
    if let Some(length) = headers.get_str("content-length")
        && method != "HEAD"
        && !matches!(status, 204 | 304)
    {
        assert_eq!(length, body.len().to_string());
    }
    Some((status, body))
}

/// The output consists of whole frames.
fn take_frames(session: &mut Http2Session) {
    let mut rest = session.output();
    while let Ok(Some(frame)) = Http2Frame::parse(rest) {
        rest = &rest[HEAD + frame.payload.len()..];
    }
    assert!(rest.is_empty());
    session.consume_output(session.output().len());
    session.take_turns();
}

/// An accepted request means the same when it is written as HTTP/1.1.
fn check_as_http1(section: &FieldSection, limits: &ClientLimits) {
    let (mut request, mut parsed) = (Request::default(), Request::default());
    let length = section.content_length.unwrap_or(0);
    // the parser of HTTP/1 has lower limits
    if section.size > 2000
        || length > 1 << 50
        || read_head(section, &limits.head, &mut request).is_err()
    {
        return;
    }
    let line = format!(
        "{} {} HTTP/1.1\r\n",
        request.method.as_str(),
        request.target
    );
    let mut text = line.into_bytes();
    request.headers.write(&mut text, |_, _| true);
    text.extend_from_slice(b"\r\n");
    let head = request_head::parse(&text, &limits.head, &mut parsed).expect("a valid request");
    let framing = if length == 0 {
        Framing::None
    } else {
        Framing::Length(length)
    };
    assert_eq!((head.len, head.framing), (text.len(), framing));
    assert_eq!(parsed.target, request.target);
    assert_eq!(parsed.headers.len(), request.headers.len());
}
