//! HTTP/2 connections: flow control, timeouts, draining.

use super::*;

/// Opens a connection, and sends requests without waiting for the server's settings. The connection
/// is then never idle, so a short timeout can't close it before the requests arrive.
async fn open_with_requests(site: &TestServer, settings: &[u8], requests: &[Vec<u8>]) -> Frames {
    let mut frames = Frames::connect(site.address).await;
    let settings = frame(SETTINGS, 0, 0, settings);
    frames
        .send([PREFACE.to_vec(), settings, requests.concat()].concat())
        .await;

    assert_eq!(frames.next().await.map(|f| f.kind), Some(SETTINGS));
    frames.send(frame(SETTINGS, ACK, 0, "")).await;
    frames
}

#[test]
fn streams_without_a_window_time_out() {
    on_worker(async {
        let site = site(hasty());
        let requests = [get(1, "/flood"), get(3, "/ignore"), post(5, "/never", &[])];
        let mut frames = open_with_requests(&site, &setting(4, 0), &requests).await;
        let mut reset = Vec::new();
        while reset.len() < 2 {
            let frame = frames.until(|f| f.kind == RST_STREAM).await;
            assert_eq!(frame.code(), CANCEL);
            reset.push(frame.stream);
        }
        reset.sort_unstable();
        assert_eq!(reset, [1, 3]);
        site.until("both requests are aborted", |s| {
            s.seen()
                .iter()
                .filter(|s| s.end == Some(ExchangeEnd::ClientGone))
                .count()
                == 2
        })
        .await;
        // the connection stays usable
        frames
            .send([get(7, "/ignore"), window_update(7, 100)].concat())
            .await;
        assert!(frames.until(|f| f.kind == DATA).await.ends_stream());
    });
}

#[test]
fn connections_of_clients_that_do_not_read_time_out() {
    on_worker(async {
        let site = site(hasty());
        let requests = [
            window_update(0, 0x7fff_0000),
            get(1, "/flood"),
            get(3, "/flood"),
        ];
        let _frames = open_with_requests(&site, &setting(4, 0x7fff_ffff), &requests).await;
        site.until("the connection is closed", |s| {
            s.counters.totals().active == 0
        })
        .await;
        assert!(
            site.seen()
                .iter()
                .all(|s| s.end == Some(ExchangeEnd::ClientGone))
        );
        // the buffers of the system, and a limited amount in the server
        assert!(
            site.handler.flooded.get() < 40_000_000,
            "{}",
            site.handler.flooded.get()
        );
    });
}

#[test]
fn request_bodies_time_out() {
    on_worker(async {
        let body_timeout = Duration::from_secs(2);
        let site = site(ClientLimits {
            body_timeout,
            ..ClientLimits::default()
        });
        let mut client = client(&site).await;
        let (steady_response, mut steady) = client
            .send_request(request("POST", "/echo", &[]), false)
            .unwrap();
        site.until("the first request arrives", |s| s.seen().len() == 1)
            .await;

        let started = Instant::now();
        let (stalled_response, mut stalled) = client
            .send_request(request("POST", "/echo", &[]), false)
            .unwrap();
        stalled.send_data("a".into(), false).unwrap();

        // The timeout applies to each piece, not to the whole body. So the older request, which
        // goes on sending, outlasts the one that has stalled.
        let mut stalled_response = std::pin::pin!(stalled_response);
        let mut pieces = 0;
        let rejection = loop {
            assert!(pieces < 200, "the stalled request never times out");
            steady.send_data("a".into(), false).unwrap();
            pieces += 1;
            let pause = Duration::from_millis(50);
            if let Ok(response) = tokio::time::timeout(pause, &mut stalled_response).await {
                break response.unwrap();
            }
        };
        assert_eq!(rejection.status(), 400);
        assert!(started.elapsed() >= body_timeout.mul_f64(0.95));
        assert_eq!(
            site.seen()[1].body,
            Some(Err("timed out reading the body".to_owned()))
        );

        steady.send_data("a".into(), true).unwrap();
        let echoed = steady_response.await.unwrap().into_body();
        assert_eq!(read(echoed).await.unwrap().0, "a".repeat(pieces + 1));
    });
}

#[test]
fn idle_connections_are_closed() {
    on_worker(async {
        let site = site(hasty());
        let started = Instant::now();
        // an incomplete preface, no request, an incomplete request, a complete request
        let mut begun = Frames::connect(site.address).await;
        begun.send(&PREFACE[..10]).await;
        let mut silent = Frames::open(site.address).await;
        let mut half = Frames::open(site.address).await;
        half.send(frame(HEADERS, END_STREAM, 1, "")).await;
        let mut used = Frames::open(site.address).await;
        used.send(get(1, "/ignore")).await;
        begun.rest().await;
        for frames in [&mut silent, &mut half, &mut used] {
            let last = frames
                .rest()
                .await
                .into_iter()
                .rfind(|f| f.kind == GOAWAY)
                .expect("GOAWAY");
            assert_eq!(last.code(), NO_ERROR);
        }
        site.until("all connections are closed", |s| {
            s.counters.totals().active == 0
        })
        .await;
        let took = started.elapsed();
        assert!(took > Duration::from_millis(90), "{took:?}");
    });
}

#[test]
fn only_streams_keep_a_connection_open() {
    on_worker(async {
        let site = site(hasty());
        // This connection is the older one, so it would time out first.
        let mut waiting = open_with_requests(&site, b"", &[get(1, "/never")]).await;
        let mut pinging = Frames::open(site.address).await;
        loop {
            pinging.send(frame(PING, 0, 0, "12345678")).await;
            if pinging.next().await.is_none() {
                break;
            }
        }
        waiting.send(get(3, "/ignore")).await;
        waiting.until(|f| f.stream == 3 && f.ends_stream()).await;
    });
}

#[test]
fn keepalive_requests_limits_requests_per_connection() {
    on_worker(async {
        let site = site(ClientLimits {
            keepalive_requests: 3,
            // Only the client's acknowledgement ends the connection.
            drain_grace: Duration::from_secs(60),
            ..ClientLimits::default()
        });
        let mut frames = Frames::open(site.address).await;
        frames
            .send([get(1, "/later"), get(3, "/later")].concat())
            .await;
        frames.until(|f| f.stream == 3 && f.ends_stream()).await;
        frames.send(get(5, "/later")).await;
        let goaway = frames.until(|f| f.kind == GOAWAY).await;
        assert_eq!(
            (goaway.code(), goaway.last_stream()),
            (NO_ERROR, 0x7fff_ffff)
        );
        // requests are served until the client has acknowledged the PING after GOAWAY
        frames.send(get(7, "/ignore")).await;
        let ping = frames.until(|f| f.kind == PING && f.flags == 0).await;
        frames.send(frame(PING, ACK, 0, ping.payload)).await;
        let rest = frames.rest().await;
        assert_eq!(
            rest.iter()
                .find(|f| f.kind == GOAWAY)
                .map(|f| (f.code(), f.last_stream())),
            Some((NO_ERROR, 7))
        );
        for stream in [5, 7] {
            assert!(
                rest.iter().any(|f| f.stream == stream && f.ends_stream()),
                "{stream}: {rest:?}"
            );
        }
    });
}

#[test]
fn a_draining_worker_finishes_requests() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut idle = Frames::open(site.address).await;
        idle.send(get(1, "/ignore")).await;
        idle.until(|f| f.ends_stream()).await;
        let mut busy = Frames::open(site.address).await;
        let (feeder, feed) = Feed::new();
        site.handler.feed.borrow_mut().push_back(feed);
        busy.send(get(1, "/feed")).await;
        busy.until(|f| f.kind == HEADERS).await;
        site.handler.draining.set(true);
        let worker = std::rc::Rc::clone(&site.worker);
        let drained =
            tokio::task::spawn_local(async move { end(&worker, Duration::from_secs(20)).await });
        // A client that doesn't respond is not waited for if it has no open stream.
        let goaways: Vec<_> = idle
            .rest()
            .await
            .into_iter()
            .filter(|f| f.kind == GOAWAY)
            .map(|f| (f.code(), f.last_stream()))
            .collect();
        assert_eq!(goaways, [(NO_ERROR, 0x7fff_ffff), (NO_ERROR, 1)]);
        drop(idle);
        let ping = busy.until(|f| f.kind == PING).await;
        busy.send(
            [
                frame(PING, ACK, 0, ping.payload),
                frame(PING, 0, 0, "are here"),
            ]
            .concat(),
        )
        .await;
        busy.until(|f| f.kind == GOAWAY && f.last_stream() == 1)
            .await;
        // too late, so this request is not served
        busy.send(get(3, "/ignore")).await;
        for piece in ["one", "two"] {
            feeder.send(Some(piece.into())).unwrap();
            assert_eq!(
                busy.until(|f| f.kind == DATA).await.payload,
                piece.as_bytes()
            );
        }
        drop(feeder);
        let rest = busy.rest().await;
        assert!(
            rest.iter().any(|f| f.stream == 1 && f.ends_stream()),
            "{rest:?}"
        );
        drop(busy);
        drained.await.unwrap();
        assert_eq!(site.seen().len(), 2);
        assert!(
            site.seen()
                .iter()
                .all(|s| s.end == Some(ExchangeEnd::Complete))
        );
        assert_eq!(site.counters.totals().active, 0);
    });
}

#[test]
fn requests_are_aborted_when_the_drain_timeout_has_passed() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut frames = Frames::open(site.address).await;
        frames
            .send([get(1, "/never"), post(3, "/echo", &[]), get(5, "/flood")].concat())
            .await;
        site.until("all requests arrive", |s| s.seen().len() == 3)
            .await;
        end(&site.worker, Duration::from_millis(50)).await;
        frames.rest().await;
        assert_eq!(site.counters.totals().active, 0);
        assert!(
            site.seen()
                .iter()
                .all(|s| s.end == Some(ExchangeEnd::ClientGone)),
            "{:?}",
            site.seen()
        );
    });
}
