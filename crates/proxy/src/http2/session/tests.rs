use bytes::BytesMut;

use super::client::FIRST_WINDOW;
use super::client_tests::{OK, with_two_requests};
use super::data::MAX_CONNECTION_LOAN;
use super::server::CONNECTION_WINDOW;
use super::*;
use crate::http2::frame::{HEAD, Http2Error, Http2Frame, MAX_PAYLOAD, PREFACE, flag, u31};
use crate::http2::memory::MAX_LENT;
use crate::server::ClientLimits;

/// `POST http:/`
const REQUEST: &[u8] = &[0x83, 0x86, 0x84];
const WHOLE: u8 = flag::END_HEADERS | flag::END_STREAM;

/// A session with these open streams, and no output.
fn with_streams(ids: &[u32]) -> Http2Session {
    let mut session = Http2Session::new(&ClientLimits::default());
    session.receive(&mut BytesMut::from(PREFACE)).unwrap();
    feed(&mut session, kind::SETTINGS, 0, 0, &[]).unwrap();
    for id in ids {
        feed(&mut session, kind::HEADERS, flag::END_HEADERS, *id, REQUEST).unwrap();
    }
    session.consume_output(session.output().len());
    session
}

pub(super) fn feed(
    session: &mut Http2Session,
    kind: u8,
    flags: u8,
    id: u32,
    payload: &[u8],
) -> Result<Option<NewStream>, Http2Error> {
    let mut bytes = Vec::new();
    frame::write(&mut bytes, kind, flags, id, payload);
    session.receive(&mut BytesMut::from(&bytes[..]))
}

fn update_window(session: &mut Http2Session, id: u32, by: u32) {
    feed(session, kind::WINDOW_UPDATE, 0, id, &by.to_be_bytes()).unwrap();
}

/// Takes the output. Returns the stream of each frame of a kind, with the length of DATA or else
/// the first number.
pub(super) fn sent(session: &mut Http2Session, wanted: u8) -> Vec<(u32, usize)> {
    let mut found = Vec::new();
    while let Some(frame) = Http2Frame::parse(session.output()).unwrap() {
        let length = frame.payload.len();
        match frame.kind {
            other if other != wanted => {}
            kind::DATA => found.push((frame.stream, length)),
            _ => found.push((frame.stream, u31(frame.exactly().unwrap()) as usize)),
        }
        session.consume_output(HEAD + length);
    }
    found
}

/// The length of the next chunk, or `None` for an error.
pub(super) fn read(session: &mut Http2Session, id: u32) -> Poll<Option<usize>> {
    let polled = session.poll_data(id, &Context::from_waker(Waker::noop()));
    polled.map(|next| Some(next.transpose().ok()?.unwrap_or_default().len()))
}

#[test]
fn streams_take_turns_with_the_window_of_the_connection() {
    let mut session = with_streams(&[1, 3, 5, 7]);
    for id in [1, 3, 5, 7] {
        session.send_data(id, vec![0; 65_535].into(), true).unwrap();
    }
    assert_eq!(sent(&mut session, kind::DATA).len(), 4);
    session.release(5);
    for id in [3, 7, 3, 7] {
        update_window(&mut session, 0, 10);
        assert_eq!(sent(&mut session, kind::DATA), [(id, 10)]);
    }
}

#[test]
fn settings_can_make_a_window_negative_and_open_it_again() {
    let mut session = with_streams(&[1]);
    assert_eq!(session.send_data(1, vec![0; 10].into(), false), Ok(0));
    feed(&mut session, kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 4]).unwrap();
    assert_eq!(session.send_data(1, vec![0; 10].into(), true), Ok(10));
    update_window(&mut session, 1, 7);
    feed(&mut session, kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 6]).unwrap();
    assert_eq!(sent(&mut session, kind::DATA), [(1, 10), (1, 1), (1, 2)]);
}

#[test]
fn padding_and_unread_and_late_data_return_to_the_window() {
    let mut session = with_streams(&[]);
    let mut window = CONNECTION_WINDOW;
    for id in (1..10_000).step_by(2) {
        feed(&mut session, kind::HEADERS, flag::END_HEADERS, id, REQUEST).unwrap();
        for step in 0..3 {
            feed(&mut session, kind::DATA, flag::PADDED, id, &[255; 1000]).unwrap();
            window = window.checked_sub(1000).expect("the window is open");
            match step {
                0 => assert_eq!(read(&mut session, id), Poll::Ready(Some(744))),
                _ => session.release(id),
            }
        }
        let updates = sent(&mut session, kind::WINDOW_UPDATE);
        window += updates.iter().map(|(_, by)| by).sum::<usize>();
        assert!(window <= CONNECTION_WINDOW);
    }
}

/// Sends data on these streams, which aren't read, until their windows or that of the connection
/// are closed. Returns the number of bytes.
fn stall(session: &mut Http2Session, ids: &[u32]) -> usize {
    let (mut window, mut total) = (CONNECTION_WINDOW, 0);
    for id in ids {
        for _ in 0..STREAM_WINDOW / MAX_PAYLOAD {
            if window < MAX_PAYLOAD {
                return total;
            }
            feed(session, kind::DATA, 0, *id, &[0; MAX_PAYLOAD]).unwrap();
            (window, total) = (window - MAX_PAYLOAD, total + MAX_PAYLOAD);
            let updates = sent(session, kind::WINDOW_UPDATE);
            window += updates.iter().map(|(_, by)| by).sum::<usize>();
        }
    }
    total
}

/// Receives and reads a response of this many full frames, which doesn't end. Returns whether its
/// window has grown.
fn grows_after(frames: usize) -> bool {
    let updates = sent(&mut after_frames(frames), kind::WINDOW_UPDATE);
    updates.iter().any(|(_, by)| *by > FIRST_WINDOW)
}

fn after_frames(frames: usize) -> Http2Session {
    let mut session = with_two_requests();
    feed(&mut session, kind::HEADERS, flag::END_HEADERS, 1, OK).unwrap();
    for _ in 0..frames {
        feed(&mut session, kind::DATA, 0, 1, &[0; MAX_PAYLOAD]).unwrap();
        assert_eq!(read(&mut session, 1), Poll::Ready(Some(MAX_PAYLOAD)));
        assert_eq!(read(&mut session, 1), Poll::Pending);
    }
    session
}

/// This is the only test that borrows memory, as all tests of a process share it.
#[test]
fn the_node_lends_memory_for_speed_and_for_stalled_streams_within_their_limits() {
    assert!(!grows_after(1));
    assert!(grows_after(FIRST_WINDOW / MAX_PAYLOAD));

    // These have large windows, but are idle, so they take nothing from the budget.
    let [mut read_in_time, mut unread] = [(); 2].map(|()| after_frames(2));
    read_in_time.repay_window_loan(1);
    unread.repay_window_loan(1);

    // Responses take all that they can get, which leaves enough for stalled uploads.
    let mut responses = MemoryLoan::default();
    while responses.grow_for_speed(1024) {}
    assert_eq!(responses.bytes(), MAX_LENT / 2);
    assert!(!grows_after(10));

    let ids: Vec<u32> = (1..256).step_by(2).collect();
    let mut first = with_streams(&ids);
    assert_eq!(
        stall(&mut first, &ids),
        CONNECTION_WINDOW + MAX_CONNECTION_LOAN
    );

    let mut rest = MemoryLoan::default();
    while rest.grow(1024) {}
    assert_eq!(stall(&mut with_streams(&ids), &ids), CONNECTION_WINDOW);

    // Without memory, a response that was idle goes on as long as its client keeps up.
    for _ in 0..40 {
        feed(&mut read_in_time, kind::DATA, 0, 1, &[0; MAX_PAYLOAD]).unwrap();
        assert_eq!(read(&mut read_in_time, 1), Poll::Ready(Some(MAX_PAYLOAD)));
        assert_eq!(read(&mut read_in_time, 1), Poll::Pending);
    }
    for is_canceled in [false, false, true] {
        feed(&mut unread, kind::DATA, 0, 1, &[0; MAX_PAYLOAD]).unwrap();
        assert_eq!(unread.is_reset(1), is_canceled);
    }
    drop((responses, rest));

    for id in &ids {
        first.release(*id);
    }
    assert!(MemoryLoan::default().grow(MAX_LENT), "all is repaid");
}

#[test]
fn a_client_that_ignores_goaway_gets_only_the_streams_that_were_on_their_way() {
    let mut session = with_streams(&[]);
    session.leave();
    let mut accepted = 0;
    for id in (1..1000).step_by(2) {
        let opened = feed(&mut session, kind::HEADERS, WHOLE, id, REQUEST).unwrap();
        accepted += u32::from(opened.is_some());
        session.release(id);
    }
    assert_eq!(accepted, ClientLimits::default().streams);
    assert!(session.is_finished());
}

#[test]
fn small_frames_are_joined() {
    let mut session = with_streams(&[1]);
    for _ in 0..=MAX_PAYLOAD {
        feed(&mut session, kind::DATA, 0, 1, b"x").unwrap();
    }
    assert_eq!(read(&mut session, 1), Poll::Ready(Some(MAX_PAYLOAD)));
    assert_eq!(read(&mut session, 1), Poll::Ready(Some(1)));
    assert_eq!(read(&mut session, 1), Poll::Pending);
}

#[test]
fn resets_that_the_client_provokes_are_limited() {
    let mut session = with_streams(&[]);
    let error = (1..2200).step_by(2).find_map(|id| {
        feed(&mut session, kind::HEADERS, WHOLE, id, REQUEST).unwrap();
        let result = feed(&mut session, kind::WINDOW_UPDATE, 0, id, &[0xff; 4]);
        session.release(id);
        result.err()
    });
    assert_eq!(error.unwrap().code, ErrorCode::EnhanceYourCalm);
}

#[test]
fn acknowledgements_congest_the_output_but_data_does_not() {
    let mut session = with_streams(&[1]);
    update_window(&mut session, 0, 1 << 30);
    update_window(&mut session, 1, 1 << 30);
    session.send_data(1, vec![0; 1 << 20].into(), true).unwrap();
    assert!(!session.is_congested());
    for _ in 0..4000 {
        feed(&mut session, kind::PING, 0, 0, &[0; 8]).unwrap();
    }
    assert!(session.is_congested());
}

#[test]
fn discarded_trailers_still_change_the_table() {
    let mut session = with_streams(&[1]);
    session.release(1);
    feed(&mut session, kind::HEADERS, WHOLE, 1, b"\x40\x01a\x01b").unwrap();
    feed(&mut session, kind::HEADERS, WHOLE, 3, b"\x83\x86\x84\xbe").unwrap();
    assert_eq!(session.section().headers.get_str("a"), Some("b"));
}

#[test]
fn the_trailers_of_all_streams_are_limited() {
    let ids: Vec<u32> = (1..60).step_by(2).collect();
    let mut session = with_streams(&ids);
    // a field of 4,000 bytes, 15 times
    let block = [&b"\x40\x01a\x7f\xa1\x1e"[..], &[b'v'; 4000], &[0xbe; 14]].concat();
    for id in ids {
        feed(&mut session, kind::HEADERS, WHOLE, id, &block).unwrap();
    }
    assert_eq!(read(&mut session, 1), Poll::Ready(Some(0)));
    assert_eq!(read(&mut session, 59), Poll::Ready(None));
}

#[test]
fn a_client_that_leaves_still_gets_its_responses() {
    let mut session = with_streams(&[1]);
    feed(&mut session, kind::GOAWAY, 0, 0, &[0; 8]).unwrap();
    assert!(!session.is_finished() && !session.is_reset(1));
    session.release(1);
    assert!(session.is_finished());
}
