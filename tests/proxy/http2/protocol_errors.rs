//! Responses to invalid HTTP/2 frames (RFC 9113). The cases are a selection of those in h2spec.

use support::http2::*;
use troop_proxy::server::ClientLimits;

use super::site;
use crate::test_server::{TestServer, on_worker};

const STREAM_CLOSED: u32 = 5;
const COMPRESSION_ERROR: u32 = 9;

/// How the server handles an error.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// It sends GOAWAY with this code and closes the connection.
    Connection(u32),
    /// It sends RST_STREAM for this stream with this code.
    Stream(u32, u32),
    /// It ignores the error.
    None,
}

use Verdict::{Connection, None as Nothing, Stream};

/// Sends bytes on a new connection. If the server acknowledges a later PING, the connection is
/// still usable.
async fn verdict(site: &TestServer, bytes: &[u8]) -> Verdict {
    let mut frames = Frames::open(site.address).await;
    frames.send(bytes).await;
    frames.send(frame(PING, 0, 0, "the last")).await;
    let mut reset = Option::None;
    loop {
        let frame = frames.next().await.expect("GOAWAY before the end");
        match frame.kind {
            GOAWAY => {
                while frames.next().await.is_some() {}
                return Connection(frame.code());
            }
            RST_STREAM if frame.code() != NO_ERROR => {
                reset = Some(Stream(frame.stream, frame.code()))
            }
            // RST_STREAM may arrive after the first acknowledgement
            PING if frame.payload == b"the last" => frames.send(frame_of_ping("the end!")).await,
            PING if frame.payload == b"the end!" => return reset.unwrap_or(Nothing),
            _ => {}
        }
    }
}

fn frame_of_ping(payload: &str) -> Vec<u8> {
    frame(PING, 0, 0, payload)
}

async fn check(cases: &[(&str, Verdict, Vec<u8>)]) {
    let site = site(ClientLimits::default());
    let mut wrong = Vec::new();
    for (what, expected, bytes) in cases {
        let verdict = verdict(&site, bytes).await;
        if verdict != *expected {
            wrong.push(format!("{what}: {verdict:?}, not {expected:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The flags of HEADERS for a request without a body.
const WHOLE: u8 = END_HEADERS | END_STREAM;

/// The pseudo-headers of a request.
const PSEUDO: [(&str, &str); 4] = [
    (":method", "GET"),
    (":scheme", "http"),
    (":authority", "a.test"),
    (":path", "/"),
];

/// The field section of a request with additional fields.
fn with(more: &[(&str, &str)]) -> Vec<u8> {
    block(&[&PSEUDO[..], more].concat())
}

#[test]
fn invalid_prefaces_close_the_connection() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let goaway = [
            frame(SETTINGS, 0, 0, ""),
            frame(GOAWAY, 0, 0, [0, 0, 0, 0, 0, 0, 0, 1]),
        ]
        .concat();
        for preface in [
            "INVALID CONNECTION PREFACE\r\n\r\n",
            "PRI * HTTP/2.0\r\n\r\nSN\r\n\r\n",
            "PRI * HTTP/2.0\r\nHost: a\r\n\r\n",
        ] {
            assert_eq!(site.talk(preface).await.as_bytes(), goaway, "{preface}");
        }
        for request in [
            "GET / FOO\r\n\r\n",
            "GET x HTTP/1.1\r\n\r\n",
            "get a b\r\n\r\n",
            "GET /\r\n\r\n",
            "\x16\x03\x01\r\n\r\n",
            "G * b\r\n\r\n",
        ] {
            assert!(
                site.talk(request).await.starts_with("HTTP/1.1 400 "),
                "{request}"
            );
        }
        // a connection can't switch from HTTP/1 to HTTP/2
        let both = site
            .talk("GET /ignore HTTP/1.1\r\nHost: a\r\n\r\nPRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .await;
        assert!(
            both.starts_with("HTTP/1.1 200 ") && both.contains("HTTP/1.1 505 "),
            "{both}"
        );
        let mut frames = Frames::connect(site.address).await;
        frames
            .send([PREFACE, &frame_of_ping("no SETTINGS")].concat())
            .await;
        assert!(
            frames.rest().await.iter().any(|f| f.kind == GOAWAY),
            "SETTINGS come first"
        );
    });
}

#[test]
fn frames_in_the_wrong_state_are_rejected() {
    on_worker(check(&[
        (
            "DATA of no stream",
            Connection(PROTOCOL_ERROR),
            frame(DATA, 0, 0, "x"),
        ),
        (
            "DATA of an idle stream",
            Connection(PROTOCOL_ERROR),
            frame(DATA, END_STREAM, 1, "x"),
        ),
        (
            "HEADERS of no stream",
            Connection(PROTOCOL_ERROR),
            frame(HEADERS, WHOLE, 0, request("GET", "/", &[])),
        ),
        (
            "HEADERS of a stream of the server",
            Connection(PROTOCOL_ERROR),
            get(2, "/"),
        ),
        (
            "a stream older than the last",
            Connection(PROTOCOL_ERROR),
            [get(5, "/never"), get(3, "/never")].concat(),
        ),
        (
            "HEADERS of a stream that is half closed",
            Stream(1, STREAM_CLOSED),
            [get(1, "/never"), get(1, "/never")].concat(),
        ),
        (
            "DATA of a stream that is half closed",
            Stream(1, STREAM_CLOSED),
            [get(1, "/never"), frame(DATA, 0, 1, "x")].concat(),
        ),
        (
            "RST_STREAM of an idle stream",
            Connection(PROTOCOL_ERROR),
            reset(1, CANCEL),
        ),
        (
            "RST_STREAM of no stream",
            Connection(PROTOCOL_ERROR),
            reset(0, CANCEL),
        ),
        (
            "WINDOW_UPDATE of an idle stream",
            Connection(PROTOCOL_ERROR),
            window_update(1, 1),
        ),
        (
            "PRIORITY of no stream",
            Connection(PROTOCOL_ERROR),
            frame(PRIORITY, 0, 0, [0; 5]),
        ),
        (
            "PRIORITY of an idle stream",
            Nothing,
            frame(PRIORITY, 0, 7, [0, 0, 0, 0, 9]),
        ),
        (
            "SETTINGS of a stream",
            Connection(PROTOCOL_ERROR),
            frame(SETTINGS, 0, 1, ""),
        ),
        (
            "PING of a stream",
            Connection(PROTOCOL_ERROR),
            frame(PING, 0, 1, "12345678"),
        ),
        (
            "GOAWAY of a stream",
            Connection(PROTOCOL_ERROR),
            frame(GOAWAY, 0, 1, [0; 8]),
        ),
        (
            "PUSH_PROMISE",
            Connection(PROTOCOL_ERROR),
            [
                post(1, "/never", &[]),
                frame(PUSH_PROMISE, END_HEADERS, 1, [0, 0, 0, 2]),
            ]
            .concat(),
        ),
        (
            "CONTINUATION of nothing",
            Connection(PROTOCOL_ERROR),
            frame(CONTINUATION, END_HEADERS, 1, ""),
        ),
        (
            "CONTINUATION after the end",
            Connection(PROTOCOL_ERROR),
            [get(1, "/never"), frame(CONTINUATION, END_HEADERS, 1, "")].concat(),
        ),
        (
            "another frame within a field section",
            Connection(PROTOCOL_ERROR),
            [
                frame(HEADERS, END_STREAM, 1, request("GET", "/", &[])),
                frame_of_ping("between!"),
            ]
            .concat(),
        ),
        (
            "CONTINUATION of another stream",
            Connection(PROTOCOL_ERROR),
            [
                frame(HEADERS, END_STREAM, 1, request("GET", "/", &[])),
                frame(CONTINUATION, END_HEADERS, 3, ""),
            ]
            .concat(),
        ),
        (
            "a frame of an unknown kind",
            Nothing,
            frame(200, 255, 9, "whatever"),
        ),
        (
            "an acknowledgement without a PING",
            Nothing,
            frame(PING, ACK, 0, "whatever"),
        ),
    ]));
}

#[test]
fn frames_with_an_invalid_size_or_value_are_rejected() {
    on_worker(check(&[
        (
            "more padding than frame",
            Connection(PROTOCOL_ERROR),
            [post(1, "/never", &[]), frame(DATA, PADDED, 1, [6, 0, 0])].concat(),
        ),
        (
            "HEADERS with more padding",
            Connection(PROTOCOL_ERROR),
            frame(HEADERS, WHOLE | PADDED, 1, [9, 0, 0]),
        ),
        (
            "a frame of more than 16384 bytes",
            Connection(FRAME_SIZE_ERROR),
            [post(1, "/never", &[]), frame(DATA, 0, 1, vec![0; 16385])].concat(),
        ),
        (
            "PRIORITY of 4 bytes",
            Connection(FRAME_SIZE_ERROR),
            frame(PRIORITY, 0, 1, [0; 4]),
        ),
        (
            "RST_STREAM of 3 bytes",
            Connection(FRAME_SIZE_ERROR),
            [get(1, "/never"), frame(RST_STREAM, 0, 1, [0; 3])].concat(),
        ),
        (
            "PING of 6 bytes",
            Connection(FRAME_SIZE_ERROR),
            frame(PING, 0, 0, "123456"),
        ),
        (
            "SETTINGS of 3 bytes",
            Connection(FRAME_SIZE_ERROR),
            frame(SETTINGS, 0, 0, [0; 3]),
        ),
        (
            "an acknowledgement with SETTINGS",
            Connection(FRAME_SIZE_ERROR),
            frame(SETTINGS, ACK, 0, [0; 6]),
        ),
        (
            "WINDOW_UPDATE of 3 bytes",
            Connection(FRAME_SIZE_ERROR),
            frame(WINDOW_UPDATE, 0, 0, [0; 3]),
        ),
        (
            "ENABLE_PUSH of 2",
            Connection(PROTOCOL_ERROR),
            frame(SETTINGS, 0, 0, setting(2, 2)),
        ),
        (
            "INITIAL_WINDOW_SIZE of 2^31",
            Connection(FLOW_CONTROL_ERROR),
            frame(SETTINGS, 0, 0, setting(4, 1 << 31)),
        ),
        (
            "MAX_FRAME_SIZE of 16383",
            Connection(PROTOCOL_ERROR),
            frame(SETTINGS, 0, 0, setting(5, 16383)),
        ),
        (
            "MAX_FRAME_SIZE of 2^24",
            Connection(PROTOCOL_ERROR),
            frame(SETTINGS, 0, 0, setting(5, 1 << 24)),
        ),
        (
            "an unknown setting",
            Nothing,
            frame(SETTINGS, 0, 0, setting(0xff, 1)),
        ),
        (
            "WINDOW_UPDATE by 0",
            Connection(PROTOCOL_ERROR),
            window_update(0, 0),
        ),
        (
            "WINDOW_UPDATE of a stream by 0",
            Stream(1, PROTOCOL_ERROR),
            [get(1, "/never"), window_update(1, 0)].concat(),
        ),
        (
            "a window beyond 2^31-1",
            Connection(FLOW_CONTROL_ERROR),
            [window_update(0, 0x7fff_ffff), window_update(0, 0x7fff_ffff)].concat(),
        ),
        (
            "a window of a stream beyond 2^31-1",
            Stream(1, FLOW_CONTROL_ERROR),
            [
                get(1, "/never"),
                window_update(1, 0x7fff_ffff),
                window_update(1, 0x7fff_ffff),
            ]
            .concat(),
        ),
        (
            "an index of 0 in a field section",
            Connection(COMPRESSION_ERROR),
            frame(HEADERS, WHOLE, 1, [0x80]),
        ),
        (
            "an index beyond the table",
            Connection(COMPRESSION_ERROR),
            frame(HEADERS, WHOLE, 1, [0xff, 0xff, 0x10]),
        ),
        (
            "a table size above the maximum",
            Connection(COMPRESSION_ERROR),
            frame(HEADERS, WHOLE, 1, [0x3f, 0xff, 0xff, 0x7f]),
        ),
        (
            "a field section that ends within a field",
            Connection(COMPRESSION_ERROR),
            frame(HEADERS, WHOLE, 1, [0, 5, b'a']),
        ),
        (
            "HEADERS of a stream that depends on itself",
            Stream(1, PROTOCOL_ERROR),
            frame(
                HEADERS,
                WHOLE | PRIORITIZED,
                1,
                [&[0, 0, 0, 1, 9][..], &request("GET", "/", &[])].concat(),
            ),
        ),
    ]));
}

#[test]
fn malformed_requests_are_rejected() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let [method, scheme, authority, path] = PSEUDO;
        let mut wrong = Vec::new();
        for (what, section) in [
            ("a name in upper case", with(&[("X-A", "1")])),
            ("a name that is no token", with(&[("x a", "1")])),
            ("a line feed in a value", with(&[("x-a", "1\nx-b: 2")])),
            ("a zero in a value", with(&[("x-a", "1\0")])),
            ("an unknown pseudo field", with(&[(":test", "1")])),
            ("a pseudo field of responses", with(&[(":status", "200")])),
            (
                "a pseudo field after others",
                block(&[("x-a", "1"), method, scheme, authority, path]),
            ),
            ("a pseudo field twice", with(&[(":path", "/b")])),
            ("no method", block(&[scheme, authority, path])),
            ("no scheme", block(&[method, authority, path])),
            (
                "an empty path",
                block(&[method, scheme, authority, (":path", "")]),
            ),
            (
                "a path with a space",
                block(&[method, scheme, authority, (":path", "/a HTTP/1.1")]),
            ),
            ("Connection", with(&[("connection", "keep-alive")])),
            ("Keep-Alive", with(&[("keep-alive", "5")])),
            (
                "Proxy-Connection",
                with(&[("proxy-connection", "keep-alive")]),
            ),
            (
                "Transfer-Encoding",
                with(&[("transfer-encoding", "chunked")]),
            ),
            ("Upgrade", with(&[("upgrade", "websocket")])),
            (
                "TE with another value than trailers",
                with(&[("te", "trailers, deflate")]),
            ),
            ("an invalid length", with(&[("content-length", "+1")])),
            (
                "two lengths",
                with(&[("content-length", "1"), ("content-length", "2")]),
            ),
            ("a length without a body", with(&[("content-length", "1")])),
            (
                "CONNECT with a path",
                block(&[(":method", "CONNECT"), authority, path]),
            ),
            ("a protocol for GET", with(&[(":protocol", "websocket")])),
            (
                "extended CONNECT, which is not supported",
                block(&[
                    (":method", "CONNECT"),
                    (":protocol", "websocket"),
                    scheme,
                    authority,
                    path,
                ]),
            ),
        ] {
            let verdict = verdict(&site, &frame(HEADERS, WHOLE, 1, section)).await;
            if verdict != Stream(1, PROTOCOL_ERROR) {
                wrong.push(format!("{what}: {verdict:?}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert!(site.seen().is_empty(), "{:?}", site.seen());
    });
}

#[test]
fn streams_above_the_limit_are_rejected() {
    on_worker(async {
        let site = site(ClientLimits {
            streams: 2,
            ..ClientLimits::default()
        });
        let mut frames = Frames::open(site.address).await;
        frames
            .send([get(1, "/never"), get(3, "/never"), get(5, "/never")].concat())
            .await;
        let rejected = frames.until(|f| f.kind == RST_STREAM).await;
        assert_eq!((rejected.stream, rejected.code()), (5, REFUSED_STREAM));
        // closed streams don't count
        frames
            .send([reset(1, CANCEL), get(7, "/ignore")].concat())
            .await;
        frames.until(|f| f.stream == 7 && f.ends_stream()).await;
    });
}

#[test]
fn pings_and_settings_are_acknowledged() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut frames = Frames::open(site.address).await;
        frames.send(frame_of_ping("12345678")).await;
        let pong = frames.until(|f| f.kind == PING).await;
        assert_eq!(
            (pong.flags, pong.payload.as_slice()),
            (ACK, &b"12345678"[..])
        );
        frames.send(frame(SETTINGS, 0, 0, setting(4, 1))).await;
        frames.until(|f| f.kind == SETTINGS && f.flags == ACK).await;
        // the new window applies: one byte, and the rest after a window update
        frames.send(get(1, "/ignore")).await;
        let data = frames.until(|f| f.kind == DATA).await;
        assert_eq!(data.payload, b"i");
        frames.send(window_update(1, 100)).await;
        let data = frames.until(|f| f.kind == DATA).await;
        assert!(data.payload == b"gnored" && data.ends_stream(), "{data:?}");
    });
}

#[test]
fn a_body_that_exceeds_the_window_closes_its_stream() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut frames = Frames::open(site.address).await;
        // the window of the server's SETTINGS applies once both sides have received them
        frames.read_by_server().await;
        frames
            .send(
                [
                    post(1, "/never", &[]),
                    frame(DATA, 0, 1, [b'x'; 16384]).repeat(16),
                ]
                .concat(),
            )
            .await;
        frames.read_by_server().await;
        assert!(site.seen()[0].end.is_none());
        frames.send(frame(DATA, 0, 1, "x")).await;
        let error = frames
            .until(|f| matches!(f.kind, RST_STREAM | GOAWAY))
            .await;
        assert_eq!(
            (error.kind, error.stream, error.code()),
            (RST_STREAM, 1, FLOW_CONTROL_ERROR)
        );
        frames.send(get(3, "/ignore")).await;
        frames.until(|f| f.stream == 3 && f.ends_stream()).await;
    });
}
