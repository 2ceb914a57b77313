use bytes::BytesMut;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use troop_plugin::forwarded::FieldWriter;

use super::tests::{feed, read, sent};
use super::*;
use crate::http2::frame::{MAX_PAYLOAD, PREFACE, PeerErrorCode, flag};
use crate::http2::hpack::{Http2Request, RequestFields};
use crate::server::ClientLimits;

const WHOLE: u8 = flag::END_HEADERS | flag::END_STREAM;
/// `:status: 200`
pub(super) const OK: &[u8] = &[0x88];

fn request<'a>(method: &'a str, headers: &[(&[u8], &[u8])]) -> Http2Request<'a> {
    let mut fields = RequestFields::default();
    for (name, value) in headers {
        fields.field(name, value);
    }
    Http2Request {
        method,
        is_tls: false,
        authority: "a.test",
        target: "/",
        fields,
    }
}

/// A client that has received these settings, and has no output.
fn connected(settings: &[u8]) -> Http2Session {
    let mut session = Http2Session::client(64 * 1024);
    feed(&mut session, kind::SETTINGS, 0, 0, settings).unwrap();
    session.consume_output(session.output().len());
    session
}

/// A client with the open streams 1 and 3.
pub(super) fn with_two_requests() -> Http2Session {
    let mut session = connected(&[]);
    for id in [1, 3] {
        assert_eq!(session.open(&request("GET", &[]), false), Ok(id));
    }
    session
}

fn response(session: &mut Http2Session, id: u32) -> Poll<Result<u16, StreamFailure>> {
    let cx = Context::from_waker(Waker::noop());
    session.poll_response(id, &mut Headers::new(), &cx)
}

#[test]
fn a_bad_response_fails_only_its_stream() {
    let with_length = b"\x88\x0f\x0d\x012";
    let cases: [(&str, &[(u8, u8, &[u8])]); 12] = [
        ("no status", &[(kind::HEADERS, WHOLE, b"")]),
        ("two statuses", &[(kind::HEADERS, WHOLE, b"\x88\x88")]),
        ("a method", &[(kind::HEADERS, WHOLE, b"\x88\x82")]),
        ("a short status", &[(kind::HEADERS, WHOLE, b"\x08\x0220")]),
        (
            "an upgrade",
            &[(kind::HEADERS, flag::END_HEADERS, b"\x08\x03101")],
        ),
        ("only 103", &[(kind::HEADERS, WHOLE, b"\x08\x03103")]),
        (
            "a line feed",
            &[(kind::HEADERS, WHOLE, b"\x88\x40\x01a\x01\n")],
        ),
        (
            "Transfer-Encoding",
            &[(kind::HEADERS, WHOLE, b"\x88\x0f\x2a\x01a")],
        ),
        ("data first", &[(kind::DATA, flag::END_STREAM, b"a")]),
        ("no body", &[(kind::HEADERS, WHOLE, with_length)]),
        (
            "a short body",
            &[
                (kind::HEADERS, flag::END_HEADERS, with_length),
                (kind::DATA, flag::END_STREAM, b"a"),
            ],
        ),
        (
            "a status in trailers",
            &[
                (kind::HEADERS, flag::END_HEADERS, OK),
                (kind::HEADERS, WHOLE, OK),
            ],
        ),
    ];
    for (what, frames) in cases {
        let mut session = with_two_requests();
        for (kind, flags, payload) in frames {
            feed(&mut session, *kind, *flags, 1, payload).expect(what);
        }
        assert_eq!(read(&mut session, 1), Poll::Ready(None), "{what}");
        assert!(matches!(session.failure(1), StreamFailure::Malformed(_)));
        assert_eq!(sent(&mut session, kind::RST_STREAM), [(1, 1)], "{what}");

        feed(&mut session, kind::HEADERS, WHOLE, 3, OK).unwrap();
        assert_eq!(response(&mut session, 3), Poll::Ready(Ok(200)), "{what}");
    }
}

#[test]
fn informational_responses_are_skipped_and_head_has_a_length_without_a_body() {
    let mut session = connected(&[]);
    session.open(&request("HEAD", &[]), false).unwrap();
    feed(
        &mut session,
        kind::HEADERS,
        flag::END_HEADERS,
        1,
        b"\x08\x03103",
    )
    .unwrap();
    assert_eq!(response(&mut session, 1), Poll::Pending);
    feed(&mut session, kind::HEADERS, WHOLE, 1, b"\x88\x0f\x0d\x012").unwrap();
    assert_eq!(response(&mut session, 1), Poll::Ready(Ok(200)));
}

#[test]
fn a_complete_response_survives_a_reset_and_the_end_of_the_connection() {
    let mut session = connected(&[]);
    session.open(&request("POST", &[]), true).unwrap();
    feed(&mut session, kind::HEADERS, flag::END_HEADERS, 1, OK).unwrap();
    feed(&mut session, kind::DATA, 0, 1, b"abc").unwrap();
    feed(&mut session, kind::HEADERS, WHOLE, 1, b"\x00\x01a\x01b").unwrap();
    feed(&mut session, kind::RST_STREAM, 0, 1, &[0; 4]).unwrap();
    session.abort();

    assert_eq!(response(&mut session, 1), Poll::Ready(Ok(200)));
    assert_eq!(read(&mut session, 1), Poll::Ready(Some(3)));
    assert!(session.is_read(1));
    assert_eq!(session.take_trailers(1).unwrap().get_str("a"), Some("b"));
}

#[test]
fn only_streams_that_the_server_has_not_processed_count_as_refused() {
    let mut session = with_two_requests();
    feed(&mut session, kind::GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 2]).unwrap();
    assert_eq!(session.capacity(), StreamCapacity::Closing);
    assert_eq!(response(&mut session, 1), Poll::Pending);
    session.abort();
    assert_eq!(session.failure(1), StreamFailure::Closed);
    assert_eq!(session.failure(3), StreamFailure::Refused);

    let mut session = with_two_requests();
    feed(&mut session, kind::RST_STREAM, 0, 1, &[0, 0, 0, 7]).unwrap();
    feed(&mut session, kind::RST_STREAM, 0, 3, &[0, 0, 0, 99]).unwrap();
    assert_eq!(session.failure(1), StreamFailure::Refused);
    assert_eq!(session.failure(3), StreamFailure::Reset(PeerErrorCode(99)));
}

#[test]
fn late_frames_of_a_canceled_stream_still_change_the_table() {
    let mut session = with_two_requests();
    session.release(1);
    feed(
        &mut session,
        kind::HEADERS,
        flag::END_HEADERS,
        1,
        b"\x48\x03201",
    )
    .unwrap();
    feed(&mut session, kind::DATA, 0, 1, b"late").unwrap();
    feed(&mut session, kind::HEADERS, WHOLE, 3, b"\xbe").unwrap();
    assert_eq!(response(&mut session, 3), Poll::Ready(Ok(201)));
    assert_eq!(sent(&mut session, kind::RST_STREAM), [(1, 8)]);
}

#[test]
fn headers_above_the_limit_of_the_server_are_not_sent() {
    // The four pseudo-header fields take 171 of these 256 bytes.
    let mut session = connected(&[0, 6, 0, 0, 1, 0]);
    let opened = session.open(&request("GET", &[(b"a", &[b'v'; 53])]), false);
    assert_eq!(opened, Err(StreamFailure::HeadersTooLarge(256)));
    assert!(session.output().is_empty());
    let opened = session.open(&request("GET", &[(b"a", &[b'v'; 52])]), false);
    assert_eq!(opened, Ok(1));
}

#[test]
fn large_headers_endanger_a_connection_only_if_the_server_has_announced_no_limit() {
    let token = [b'v'; 14_000];
    let fields: [(&[u8], &[u8]); 1] = [(b"a", &token)];
    let (small, large) = (request("GET", &[]), request("GET", &fields));
    assert!(!connected(&[]).is_endangered_by(&small));
    assert!(connected(&[]).is_endangered_by(&large));
    assert!(!connected(&[0, 6, 0, 1, 0, 0]).is_endangered_by(&large));
}

#[test]
fn no_field_of_a_client_enters_the_table() {
    let mut session = connected(&[]);
    let fields: [(&[u8], &[u8]); 1] = [(b"ApiKey", b"secret")];
    let mut with_secrets = request("GET", &fields);
    with_secrets.target = "/?key=a";

    // The method and the scheme are in the static table. The other fields are never indexed.
    let block = b"\x82\x86\x11\x06a.test\x14\x07/?key=a\x10\x06apikey\x06secret";
    for _ in 0..2 {
        session.open(&with_secrets, false).unwrap();
        assert_eq!(&session.output()[frame::HEAD..], block);
        session.consume_output(session.output().len());
    }
}

#[test]
fn a_connection_is_full_at_the_limit_of_the_server_or_with_a_closed_window() {
    let mut session = connected(&[0, 3, 0, 0, 0, 1]);
    session.open(&request("GET", &[]), false).unwrap();
    assert_eq!(session.capacity(), StreamCapacity::Full);
    session.release(1);
    assert_eq!(session.capacity(), StreamCapacity::Available);

    let mut session = connected(&[]);
    session.open(&request("POST", &[]), true).unwrap();
    session.send_data(1, vec![0; 70_000].into(), true).unwrap();
    assert_eq!(session.capacity(), StreamCapacity::Full);
    feed(&mut session, kind::WINDOW_UPDATE, 0, 0, &[0, 1, 0, 0]).unwrap();
    assert_eq!(session.capacity(), StreamCapacity::Available);
}

#[test]
fn a_connection_is_replaced_before_its_resets_look_like_an_attack() {
    let mut session = connected(&[]);
    // Each round opens as many streams as it can, and then cancels them all.
    for (streams, capacity) in [(128, StreamCapacity::Full), (22, StreamCapacity::UsedUp)] {
        let mut ids = Vec::new();
        while let Ok(id) = session.open(&request("GET", &[]), false) {
            ids.push(id);
        }
        assert_eq!((ids.len(), session.capacity()), (streams, capacity));
        for id in ids {
            session.release(id);
        }
    }
    assert_eq!(session.capacity(), StreamCapacity::UsedUp);
    assert_eq!(sent(&mut session, kind::RST_STREAM).len(), 150);
}

/// One end of a connection, with the bytes that are on their way to it.
struct End {
    session: Http2Session,
    input: BytesMut,
}

impl End {
    /// Moves up to `max` bytes of output to the other end.
    fn send_to(&mut self, other: &mut Self, max: usize) {
        let length = self.session.output().len().min(max);
        other
            .input
            .extend_from_slice(&self.session.output()[..length]);
        self.session.consume_output(length);
        self.session.take_turns();
    }
}

/// Reads what has arrived of a body. Returns whether it is complete.
fn read_into(body: &mut Vec<u8>, session: &mut Http2Session, id: u32) -> bool {
    while let Poll::Ready(Some(chunk)) = session.poll_data(id, &Context::from_waker(Waker::noop()))
    {
        body.extend_from_slice(&chunk.unwrap());
    }
    session.is_read(id)
}

/// The bytes move in pieces of random sizes, and both ends check what they receive.
#[test]
fn random_requests_are_echoed_or_canceled_without_harming_each_other() {
    let mut rng = SmallRng::seed_from_u64(3);
    let [mut client, mut server] = [
        Http2Session::client(64 * 1024),
        Http2Session::new(&ClientLimits::default()),
    ]
    .map(|session| End {
        session,
        input: BytesMut::new(),
    });
    assert!(client.session.output().starts_with(PREFACE));

    // These hold the ID and the received body of each stream, and for the client also the sent one.
    let mut calls: Vec<(u32, Vec<u8>, Vec<u8>)> = Vec::new();
    let mut served: Vec<(u32, Vec<u8>, bool)> = Vec::new();
    let (mut completed, mut canceled) = (0, 0);
    for _ in 0..20_000 {
        if calls.len() < 5 && completed + calls.len() < 200 {
            let length = rng.random_range(0..MAX_PAYLOAD / 2);
            let body: Vec<u8> = (0..length).map(|_| rng.random()).collect();
            let value = "v".repeat(rng.random_range(0..8usize).pow(3));
            let fields: [(&[u8], &[u8]); 1] = [(b"X-A", value.as_bytes())];
            let id = client
                .session
                .open(&request("POST", &fields), true)
                .unwrap();
            client
                .session
                .send_data(id, body.clone().into(), true)
                .unwrap();
            calls.push((id, Vec::new(), body));
        }
        if canceled < 50 && !calls.is_empty() && rng.random_bool(0.03) {
            let (id, ..) = calls.remove(rng.random_range(0..calls.len()));
            client.session.release(id);
            canceled += 1;
        }

        client.send_to(&mut server, rng.random_range(0..3000));
        while let Some(new) = server.session.receive(&mut server.input).unwrap() {
            assert!(server.session.section().headers.contains("x-a"));
            served.push((new.id, Vec::new(), false));
        }
        let session = &mut server.session;
        served.retain_mut(|(id, body, has_responded)| {
            if known(&mut session.streams, *id).is_closed() {
                session.release(*id);
                return false;
            }
            if !*has_responded && read_into(body, session, *id) {
                *has_responded = true;
                // A larger response would borrow memory, which another test measures.
                body.truncate(1000);
                session
                    .send_fields(*id, Some(200), std::iter::empty(), false)
                    .unwrap();
                session.send_data(*id, body.clone().into(), true).unwrap();
            }
            true
        });

        server.send_to(&mut client, rng.random_range(0..3000));
        client.session.receive(&mut client.input).unwrap();
        calls.retain_mut(|(id, echoed, body)| {
            let is_complete = read_into(echoed, &mut client.session, *id);
            if is_complete {
                assert_eq!(response(&mut client.session, *id), Poll::Ready(Ok(200)));
                assert_eq!(echoed[..], body[..body.len().min(1000)]);
                client.session.release(*id);
                completed += 1;
            }
            !is_complete
        });
    }
    assert_eq!(completed, 200);
    assert!(canceled > 0 && client.session.is_idle() && server.session.is_idle());
}
