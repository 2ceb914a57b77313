//! Responses over HTTP/2: headers, bodies and trailers that the server sends.

use super::*;

#[test]
fn responses_have_a_body_only_where_the_rfc_allows_one() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut client = client(&site).await;
        for (method, path, status, announced, body) in [
            ("GET", "/ignore", 200, Some("7"), "ignored"),
            ("HEAD", "/ignore", 200, Some("7"), ""),
            (
                "GET",
                "/ignore?header=Content-Length:9",
                200,
                Some("7"),
                "ignored",
            ),
            ("GET", "/echo", 200, Some("0"), ""),
            ("HEAD", "/echo?header=Content-Length:9", 200, Some("9"), ""),
            ("GET", "/ignore?status=304", 304, Some("7"), ""),
            (
                "GET",
                "/ignore?status=204&header=Content-Type:text/plain",
                204,
                None,
                "",
            ),
        ] {
            let (response, got) = exchange(&mut client, request(method, path, &[]), "").await;
            assert_eq!(
                (response.status().as_u16(), length(&response), got.as_ref()),
                (status, announced, body.as_bytes()),
                "{method} {path}"
            );
            assert!(status != 204 || response.headers().is_empty());
        }
        let path = "/ignore?header=Connection:close&header=Keep-Alive:5\
            &header=Transfer-Encoding:chunked&header=Upgrade:h2c&header=X-A:1";
        let (response, _) = exchange(&mut client, request("GET", path, &[]), "").await;
        assert_eq!(
            response
                .headers()
                .keys()
                .map(|k| k.as_str())
                .collect::<Vec<_>>(),
            ["x-a", "content-length"]
        );
        // an informational status is not a final response
        let (response, _) = client
            .send_request(request("GET", "/ignore?status=103", &[]), true)
            .unwrap();
        assert_eq!(
            response.await.unwrap_err().reason(),
            Some(Reason::INTERNAL_ERROR)
        );
    });
}

#[test]
fn trailers_are_forwarded_in_both_directions() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut client = client(&site).await;
        for path in ["/trailers", "/pipe"] {
            let (response, mut stream) = client
                .send_request(request("POST", path, &[]), false)
                .unwrap();
            stream.send_data("hello".into(), false).unwrap();
            stream
                .send_trailers(HeaderMap::from_iter([(
                    "x-sum".parse().unwrap(),
                    "5d41".parse().unwrap(),
                )]))
                .unwrap();
            let (body, trailers) = read(response.await.unwrap().into_body()).await.unwrap();
            if path == "/pipe" {
                assert_eq!(
                    (
                        body.as_ref(),
                        trailers.unwrap().get("x-sum").unwrap().as_bytes()
                    ),
                    (&b"hello"[..], &b"5d41"[..])
                );
            } else {
                assert_eq!(
                    site.seen()[0].trailers,
                    [("x-sum".to_owned(), "5d41".to_owned())]
                );
            }
        }
    });
}

#[test]
fn an_interrupted_response_is_incomplete() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut client = client(&site).await;
        for (path, last) in [
            ("/feed", None),
            ("/feed?header=Content-Length:10", Some("67")),
        ] {
            let (feeder, feed) = Feed::new();
            site.handler.feed.borrow_mut().push_back(feed);
            let (response, _) = client
                .send_request(request("GET", path, &[]), true)
                .unwrap();
            let mut body = response.await.unwrap().into_body();
            feeder.send(Some("12345".into())).unwrap();
            assert_eq!(body.data().await.unwrap().unwrap(), "12345");
            feeder.send(last.map(Bytes::from)).unwrap();
            drop(feeder);
            // data that has arrived is forwarded
            if let Some(last) = last {
                assert_eq!(body.data().await.unwrap().unwrap(), last);
            }
            let error = body
                .data()
                .await
                .expect("the stream does not end normally")
                .unwrap_err();
            assert_eq!(error.reason(), Some(Reason::INTERNAL_ERROR));
        }
        site.until("both requests are complete", |s| {
            s.seen()
                .iter()
                .filter(|s| s.end == Some(ExchangeEnd::UpstreamGone))
                .count()
                == 2
        })
        .await;
        // data beyond the Content-Length is not sent
        let (feeder, feed) = Feed::new();
        site.handler.feed.borrow_mut().push_back(feed);
        feeder.send(Some("1234567890".into())).unwrap();
        drop(feeder);
        let (response, body) = exchange(
            &mut client,
            request("GET", "/feed?header=Content-Length:7", &[]),
            "",
        )
        .await;
        assert_eq!(
            (length(&response), body.as_ref()),
            (Some("7"), &b"1234567"[..])
        );
    });
}

#[test]
fn large_bodies_are_streamed_through_small_windows() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut client = client(&site).await;
        let (response, mut stream) = client
            .send_request(request("POST", "/pipe", &[]), false)
            .unwrap();
        const SIZE: usize = 5_000_000;
        tokio::task::spawn_local(async move {
            let mut left = SIZE;
            while left > 0 {
                stream.reserve_capacity(left.min(100_000));
                let room = std::future::poll_fn(|cx| stream.poll_capacity(cx))
                    .await
                    .unwrap()
                    .unwrap();
                let piece = room.min(left);
                left -= piece;
                stream
                    .send_data(vec![b'x'; piece].into(), left == 0)
                    .unwrap();
            }
        });
        let (body, _) = read(response.await.unwrap().into_body()).await.unwrap();
        assert!(body.len() == SIZE && body.iter().all(|b| *b == b'x'));
        site.until("the request is complete", |s| s.seen()[0].end.is_some())
            .await;
        let (received, _, sent) = site.seen()[0].sizes;
        assert!(
            (SIZE..SIZE + 100).contains(&(received as usize)) && sent == SIZE as u64,
            "{received} {sent}"
        );
    });
}

#[test]
fn the_body_is_discarded_after_an_early_response() {
    on_worker(async {
        let site = site(ClientLimits {
            streams: 1,
            discarded: 1000,
            lingering_timeout: std::time::Duration::from_secs(60),
            ..ClientLimits::default()
        });
        let mut frames = Frames::open(site.address).await;
        frames.send(post(1, "/ignore", &[])).await;
        frames.until(|f| f.stream == 1 && f.ends_stream()).await;
        site.until("the request is logged", |s| s.seen()[0].end.is_some())
            .await;
        // the stream is not reset, and still counts
        frames.send(get(3, "/ignore")).await;
        let reset = frames.until(|f| f.kind == RST_STREAM).await;
        assert_eq!((reset.stream, reset.code()), (3, REFUSED_STREAM));
        frames.send(frame(DATA, END_STREAM, 1, [b'x'; 1000])).await;
        frames.send(post(5, "/ignore", &[])).await;
        let next = frames.until(|f| f.kind == RST_STREAM || f.ends_stream());
        assert_eq!(next.await.kind, DATA);
        // a body above the limit is not awaited
        frames.send(frame(DATA, 0, 5, [b'x'; 1001])).await;
        let reset = frames.until(|f| f.kind == RST_STREAM).await;
        assert_eq!((reset.stream, reset.code()), (5, NO_ERROR));
    });
}

#[test]
fn an_early_response_closes_only_its_stream() {
    on_worker(async {
        let site = site(ClientLimits {
            lingering_timeout: std::time::Duration::from_millis(50),
            ..ClientLimits::default()
        });
        let mut frames = Frames::open(site.address).await;
        frames
            .send([post(1, "/ignore", &[]), frame(DATA, 0, 1, [b'x'; 1000])].concat())
            .await;
        frames.until(|f| f.stream == 1 && f.ends_stream()).await;
        let reset = frames.until(|f| f.kind == RST_STREAM).await;
        assert_eq!((reset.stream, reset.code()), (1, NO_ERROR));
        frames
            .send([frame(DATA, END_STREAM, 1, [b'x'; 1000]), get(3, "/ignore")].concat())
            .await;
        frames.until(|f| f.stream == 3 && f.ends_stream()).await;
    });
}

#[test]
fn streams_do_not_wait_for_each_other() {
    on_worker(async {
        let site = site(ClientLimits::default());
        let mut client = client(&site).await;
        let (slow, _) = client
            .send_request(request("GET", "/later", &[]), true)
            .unwrap();
        let (cancelled, stream) = client
            .send_request(request("GET", "/never", &[]), true)
            .unwrap();
        assert_eq!(
            exchange(&mut client, request("GET", "/ignore", &[]), "")
                .await
                .1,
            "ignored"
        );
        drop((cancelled, stream));
        assert_eq!(
            read(slow.await.unwrap().into_body()).await.unwrap().0,
            "later"
        );
        site.until("the cancelled request is aborted", |s| {
            s.seen()[1].end == Some(ExchangeEnd::ClientGone)
        })
        .await;
    });
}
