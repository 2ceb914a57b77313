//! HTTP/2: clients that try to exhaust the CPU or the memory of the server.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use support::http2::*;
use troop_proxy::handler::ExchangeEnd;
use troop_proxy::server::ClientLimits;

use super::site;
use crate::test_server::{TestServer, on_worker};

/// Sends `first`, and then up to `max` times what `again` returns, until the server closes the
/// connection. Returns the error code of its GOAWAY, if that arrives.
async fn flood(
    site: &TestServer,
    first: Vec<u8>,
    mut again: impl FnMut(u32) -> Vec<u8>,
    max: u32,
) -> Option<u32> {
    let frames = Frames::open(site.address).await;
    let (mut reading, mut writing) = frames.0.into_split();
    let write = async move {
        use tokio::io::AsyncWriteExt;
        let _ = writing.write_all(&first).await;
        for turn in 0..max {
            if writing.write_all(&again(turn)).await.is_err() {
                break;
            }
        }
        // the connection stays open until the server has sent GOAWAY
        std::future::pending::<()>().await;
    };
    let read = async {
        use tokio::io::AsyncReadExt;
        let (mut got, mut buffer) = (Vec::new(), vec![0; 65536]);
        loop {
            match reading.read(&mut buffer).await {
                Ok(n @ 1..) => got.extend_from_slice(&buffer[..n]),
                _ => return None,
            }
            let mut rest = got.as_slice();
            while let [a, b, c, kind, _, _, _, _, _, payload @ ..] = rest {
                let length = u32::from_be_bytes([0, *a, *b, *c]) as usize;
                if payload.len() < length {
                    break;
                }
                if *kind == GOAWAY {
                    return Some(u32::from_be_bytes(payload[4..8].try_into().unwrap()));
                }
                rest = &payload[length..];
            }
            got = rest.to_vec();
        }
    };
    tokio::select! {
        code = read => code,
        () = write => unreachable!(),
        () = tokio::time::sleep(Duration::from_secs(60)) => panic!("the server accepts everything"),
    }
}

/// Sends PINGs until the server closes the connection for it. The server resets a connection that
/// goes on sending, which discards GOAWAY if it still waits behind acknowledgements.
async fn flood_with_pings(site: &TestServer) {
    let pings = frame(PING, 0, 0, "12345678").repeat(1000);
    let code = flood(site, get(1, "/never"), |_| pings.clone(), 20_000).await;
    assert!(matches!(code, None | Some(ENHANCE_YOUR_CALM)), "{code:?}");
    assert_eq!(site.handler.closed_for.take(), ["HTTP/2 abuse"]);
}

/// 100 requests that are reset immediately.
fn reset_requests(turn: u32) -> Vec<u8> {
    let mut frames = Vec::new();
    for request in 100 * turn..100 * (turn + 1) {
        let stream = 2 * request + 1;
        frames.extend(get(stream, "/never"));
        frames.extend(reset(stream, CANCEL));
    }
    frames
}

#[test]
fn streams_that_are_reset_immediately_are_limited() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let code = flood(&site, Vec::new(), reset_requests, 10_000).await;
        assert_eq!(code, Some(ENHANCE_YOUR_CALM));
        assert!(
            site.seen().len() < 200,
            "{} requests reached the handler",
            site.seen().len()
        );
        site.until("all requests are aborted", |s| {
            s.seen()
                .iter()
                .all(|s| s.end == Some(ExchangeEnd::ClientGone))
        })
        .await;
    });
}

/// An upstream may still work on the requests that were reset.
#[test]
fn resets_between_other_requests_do_not_evade_the_limit_of_streams() {
    on_worker(async {
        let site = site(ClientLimits {
            streams: 10,
            ..ClientLimits::default()
        });
        let mut frames = Frames::open(site.address).await;
        // The client ignores the first GOAWAY, which only asks it to leave.
        let is_final = |f: &Frame| f.kind == GOAWAY && f.last_stream() < 0x7fff_ffff;
        for stream in (1..400).step_by(4) {
            let requests = [get(stream, "/never"), get(stream + 2, "/ignore")];
            frames.send(requests.concat()).await;
            let next = frames.until(|f| f.ends_stream() || is_final(f)).await;
            if is_final(&next) {
                assert_eq!(next.code(), NO_ERROR);
                break;
            }
            frames.send(reset(stream, CANCEL)).await;
        }
        let abandoned = site.seen().iter().filter(|s| s.target == "/never").count();
        assert!((11..=20).contains(&abandoned), "{abandoned}");
    });
}

#[test]
fn endless_headers_close_the_connection() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let start = request("GET", "/", &[]);
        // the start of a field with a name of 65,662 bytes
        let long_name = [&start[..], &[0, 0x7f, 0xff, 0xff, 0x03]].concat();
        let fields = block(&[("x-a", &"y".repeat(100))]).repeat(150);
        for (what, start, again) in [
            ("empty frames", &start, &b""[..]),
            ("one byte of a name in each frame", &long_name, b"x"),
            ("many fields", &start, &fields),
        ] {
            let start = frame(HEADERS, END_STREAM, 1, start);
            let continuation = frame(CONTINUATION, 0, 1, again);
            let code = flood(&site, start, |_| continuation.clone(), 10_000).await;
            assert_eq!(code, Some(ENHANCE_YOUR_CALM), "{what}");
        }
        assert!(site.seen().is_empty());
    });
}

/// Each byte of the request refers to a field of 4 KB in the dynamic table.
#[test]
fn a_compression_bomb_closes_the_connection() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let large = [&[0x40, 3][..], b"x-a", &[127, 0xa9, 0x1e], &[b'y'; 4008]].concat();
        let bomb = frame(
            HEADERS,
            END_STREAM | END_HEADERS,
            1,
            [request("GET", "/", &[]), large, vec![0xbe; 10_000]].concat(),
        );
        let code = flood(&site, bomb, |_| Vec::new(), 1).await;
        assert_eq!(code, Some(ENHANCE_YOUR_CALM));
        assert!(site.seen().is_empty());
    });
}

#[test]
fn frames_without_effect_are_limited() {
    on_worker(async {
        let site = site(ClientLimits::default());
        flood_with_pings(&site).await;
        let large_settings = frame(SETTINGS, 0, 0, setting(0xff, 1).repeat(2700));
        let requests = [get(1, "/never"), get(3, "/ignore")].concat();
        let upload = post(1, "/never", &[]);
        for (what, first, again) in [
            ("SETTINGS", &requests, large_settings),
            (
                "PRIORITY",
                &requests,
                frame(PRIORITY, 0, 3, [0, 0, 0, 0, 9]).repeat(1000),
            ),
            (
                "WINDOW_UPDATE for a closed stream",
                &requests,
                window_update(3, 1).repeat(1000),
            ),
            (
                "unknown frames",
                &requests,
                frame(99, 0, 1, vec![0; 16_000]),
            ),
            ("empty DATA", &upload, frame(DATA, 0, 1, "").repeat(100)),
            (
                "DATA with one byte that is not read",
                &upload,
                frame(DATA, 0, 1, "x").repeat(100),
            ),
        ] {
            let code = flood(&site, first.clone(), |_| again.clone(), 20_000).await;
            assert_eq!(code, Some(ENHANCE_YOUR_CALM), "{what}");
        }
        site.until("all connections are closed", |s| {
            s.counters.totals().active == 0
        })
        .await;
        assert!(
            site.seen()
                .iter()
                .filter(|s| s.target == "/never")
                .all(|s| s.end == Some(ExchangeEnd::ClientGone))
        );
    });
}

/// As long as the data is read. The same applies to the window updates for a large response.
#[test]
fn small_frames_with_data_are_accepted() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut frames = Frames::with_settings(site.address, &setting(4, 0x7fff_ffff)).await;
        frames
            .send([window_update(0, 0x7fff_0000), post(1, "/pipe", &[])].concat())
            .await;
        for _ in 0..300 {
            frames.send(frame(DATA, 0, 1, "12345").repeat(100)).await;
            let mut echoed = 0;
            while echoed < 500 {
                echoed += frames.until(|f| f.kind == DATA).await.payload.len();
            }
        }
        frames
            .send([frame(DATA, END_STREAM, 1, ""), get(3, "/big")].concat())
            .await;
        let mut left = 3_000_000;
        while left > 0 {
            let data = frames
                .until(|f| f.kind == DATA && !f.payload.is_empty())
                .await
                .payload
                .len();
            left -= data;
            frames
                .send([window_update(3, 1), window_update(0, data as u32)].concat())
                .await;
        }
        frames.read_by_server().await;
    });
}

/// The processor time of this thread, on which the server runs. Other programs don't add to it.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID);
    time.expect("the clock is always there").into()
}

#[test]
fn a_flood_of_frames_does_not_block_other_connections() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let other = async {
            let mut frames = Frames::open(site.address).await;
            let mut longest = Duration::ZERO;
            for turn in 0..50 {
                let before = processor_time();
                frames.send(get(2 * turn + 1, "/ignore")).await;
                frames.until(|f| f.ends_stream()).await;
                longest = longest.max(processor_time() - before);
            }
            longest
        };
        let ((), longest) = tokio::join!(flood_with_pings(&site), other);
        assert!(longest < Duration::from_secs(1), "{longest:?}");
    });
}

#[test]
fn headers_that_are_large_when_decompressed_are_rejected() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut frames = Frames::open(site.address).await;
        let (first, again) = large_heads("/never");
        frames
            .send(frame(HEADERS, END_HEADERS | END_STREAM, 1, first))
            .await;
        let streams = (3..).step_by(2).take(100);
        frames
            .send(
                streams
                    .flat_map(|stream| frame(HEADERS, END_HEADERS | END_STREAM, stream, &again))
                    .collect::<Vec<_>>(),
            )
            .await;
        let rejected = frames.until(|f| f.kind == RST_STREAM).await;
        assert_eq!(rejected.code(), REFUSED_STREAM);
        let open = rejected.stream / 2;
        assert!((30..40).contains(&open), "{open} heads of 28 KB");
    });
}
