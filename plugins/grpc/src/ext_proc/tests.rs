//! `tests/stock/ext_proc` tests the plugin with real processors.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use troop_http::buffers::{BODY_MEMORY, Reservation};
use troop_http::{Body, BodyError, BodySource};

use super::changes::upstream_path;
use super::pieces::Pieces;

/// A body whose empty chunks stand for pauses.
struct Scripted(VecDeque<Bytes>);

impl BodySource for Scripted {
    fn poll_chunk(&mut self, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        match self.0.pop_front() {
            Some(chunk) if chunk.is_empty() => Poll::Pending,
            chunk => Poll::Ready(chunk.map(Ok)),
        }
    }

    fn length(&self) -> Option<u64> {
        None
    }
}

/// All pieces of a body, up to the one that is marked as the last.
fn pieces_of(chunks: VecDeque<Bytes>, is_event_stream: bool) -> Vec<Bytes> {
    let body = Body::Stream(Box::new(Scripted(chunks)));
    let mut pieces = Pieces::new(body, is_event_stream, Reservation::new(&BODY_MEMORY));
    let (mut all, mut cx) = (Vec::new(), Context::from_waker(Waker::noop()));
    loop {
        let Poll::Ready(piece) = pieces.poll_next(&mut cx) else {
            continue;
        };
        let piece = piece.ok().expect("the body is valid");
        all.push(piece.bytes);
        if piece.is_last {
            return all;
        }
    }
}

#[test]
fn each_event_is_one_piece_however_the_stream_is_divided() {
    for seed in 0..500 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut events: Vec<String> = (0..random.random_range(1..8))
            .map(|n| {
                format!(
                    "id: {n}\ndata: {}\n\n",
                    "x".repeat(random.random_range(0..40))
                )
            })
            .collect();
        if random.random() {
            events.push("data: unfinished".to_owned());
        }

        let (mut rest, mut chunks) = (Bytes::from(events.concat()), VecDeque::new());
        while !rest.is_empty() {
            let size = random.random_range(0..60).min(rest.len());
            chunks.push_back(rest.split_to(size));
        }

        assert_eq!(pieces_of(chunks.clone(), true), events, "seed {seed}");
        let plain = pieces_of(chunks, false).concat();
        assert_eq!(plain, events.concat().as_bytes(), "seed {seed}");
    }
}

#[test]
fn only_an_end_after_a_pause_needs_an_empty_piece() {
    let chunks = |texts: &[&'static str]| texts.iter().copied().map(Bytes::from).collect();
    assert_eq!(pieces_of(chunks(&["a", "", "b"]), false), ["a", "b"]);
    assert_eq!(pieces_of(chunks(&["a", ""]), false), ["a", ""]);
    assert_eq!(pieces_of(chunks(&[]), false), [""]);
}

#[test]
fn a_large_chunk_is_divided() {
    let chunks = VecDeque::from([Bytes::from(vec![b'x'; (2 << 20) + 1])]);
    let sizes: Vec<_> = pieces_of(chunks, false).iter().map(Bytes::len).collect();
    assert_eq!(sizes, [1 << 20, 1 << 20, 1]);
}

#[test]
fn a_new_path_loses_the_routes_prefix_and_follows_the_services_path() {
    for (path, stripped, base, expected) in [
        ("/new", None, None, "/new"),
        ("/api/new", Some("/api"), None, "/new"),
        ("/api/new", Some("/api/"), Some("/v1/"), "/v1/new"),
        ("/api", Some("/api"), Some("/v1"), "/v1"),
        ("/api", Some("/api"), None, "/"),
        ("/apiary", Some("/api"), Some("/v1"), "/v1/apiary"),
    ] {
        assert_eq!(upstream_path(path, stripped, base), expected);
    }
}
