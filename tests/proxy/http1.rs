//! HTTP/1.1: framing, keep-alive, timeouts, back-pressure, draining.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use troop_proxy::handler::ExchangeEnd;
use troop_proxy::server::{ClientLimits, ConnectionTotals};

use super::test_server::{Feed, SHORT, TestServer, end, hasty, on_worker};

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n\r\n")
}

fn last(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n")
}

fn post(path: &str, body: &str) -> String {
    format!(
        "POST {path} HTTP/1.1\r\nHost: a.test\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn statuses(text: &str) -> Vec<&str> {
    text.match_indices("HTTP/1.1 ")
        .filter_map(|(at, _)| text.get(at + 9..at + 12))
        .collect()
}

#[test]
fn a_connection_can_have_several_requests() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let mut wire = site.connect().await;
        for path in ["/a", "/b?x=1"] {
            wire.send(get(path)).await;
            let response = wire.read_until("\r\n\r\n").await;
            assert!(
                response.starts_with("HTTP/1.1 200 OK\r\n")
                    && response.contains("Connection: keep-alive\r\n"),
                "{response}"
            );
        }
        wire.send(last("/c")).await;
        assert!(wire.rest().await.contains("Connection: close\r\n"));
        let seen = site.seen();
        assert_eq!(
            seen.iter().map(|s| s.target.as_str()).collect::<Vec<_>>(),
            ["/a", "/b?x=1", "/c"]
        );
        assert!(
            seen.iter()
                .all(|s| s.end == Some(ExchangeEnd::Complete) && s.header("host") == Some("a.test"))
        );
    });
}

#[test]
fn pipelined_requests_get_responses_in_order() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let all = get("/later") + &post("/echo", "abc") + &get("/ignore") + "\r\n" + &last("/last");
        let text = site.talk(all).await;
        assert_eq!(statuses(&text), ["200"; 4]);
        let order: Vec<_> = ["later", "abc", "ignored"]
            .iter()
            .map(|part| text.find(part).unwrap())
            .collect();
        assert!(order.is_sorted(), "{text}");
    });
}

#[test]
fn requests_can_arrive_byte_by_byte() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let mut wire = site.connect().await;
        let all = "POST /echo HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\nTransfer-Encoding: \
            chunked\r\n\r\n3;x=y\r\nabc\r\n0002\r\nde\r\n0\r\nX-T: 1\r\n\r\n";
        for byte in all.bytes() {
            wire.send([byte]).await;
            tokio::task::yield_now().await;
        }
        assert!(wire.rest().await.ends_with("\r\n\r\nabcde"));
        assert_eq!(site.seen()[0].sizes.0, all.len() as u64);
    });
}

#[test]
fn http_1_0_is_supported() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        assert!(
            site.talk("GET / HTTP/1.0\r\n\r\n")
                .await
                .contains("Connection: close\r\n")
        );
        let kept = site
            .talk("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\nGET / HTTP/1.0\r\n\r\n")
            .await;
        assert!(kept.contains("Connection: keep-alive\r\n"));
        assert_eq!(statuses(&kept).len(), 2);
        let (feeder, feed) = Feed::new();
        site.handler.feed.borrow_mut().push_back(feed);
        feeder.send(Some("streamed".into())).unwrap();
        drop(feeder);
        let streamed = site
            .talk("GET /feed HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
            .await;
        assert!(
            !streamed.contains("Transfer-Encoding") && streamed.ends_with("\r\n\r\nstreamed"),
            "{streamed}"
        );
    });
}

#[test]
fn responses_without_a_body_have_no_length() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let head = site
            .talk("HEAD /ignore HTTP/1.1\r\nHost: a\r\n\r\n".to_owned() + &last("/echo?status=204"))
            .await;
        assert!(head.contains("Content-Length: 7\r\n") && !head.contains("ignored"));
        assert_eq!(statuses(&head), ["200", "204"]);
        let text = site
            .talk(get("/ignore?status=304") + &last("/ignore?status=204"))
            .await;
        assert!(!text.contains("ignored"));
    });
}

#[test]
fn chunks_are_sent_immediately() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let (feeder, feed) = Feed::new();
        site.handler.feed.borrow_mut().push_back(feed);
        let mut wire = site.connect().await;
        wire.send(get("/feed?header=Content-Type:text/event-stream"))
            .await;
        let head = wire.read_until("\r\n\r\n").await;
        assert!(head.contains("Transfer-Encoding: chunked\r\n"));
        for event in ["data: 1\n\n", "data: 2\n\n"] {
            feeder
                .send(Some(Bytes::copy_from_slice(event.as_bytes())))
                .unwrap();
            assert_eq!(
                wire.read_until(&format!("{event}\r\n")).await,
                format!("9\r\n{event}\r\n")
            );
        }
        drop(feeder);
        wire.read_until("0\r\n\r\n").await;
        wire.send(last("/echo")).await;
        assert_eq!(statuses(&wire.rest().await), ["200"]);
    });
}

#[test]
fn an_interrupted_response_closes_the_connection() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let (feeder, feed) = Feed::new();
        site.handler.feed.borrow_mut().push_back(feed);
        feeder.send(Some("abc".into())).unwrap();
        feeder.send(None).unwrap();
        let text = site.talk(get("/feed")).await;
        assert!(text.ends_with("3\r\nabc\r\n"), "{text}");
        assert_eq!(site.seen()[0].end, Some(ExchangeEnd::UpstreamGone));
    });
}

#[test]
fn a_response_never_exceeds_its_content_length() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        for (fed, length, end) in [
            ("abcdef", 3, ExchangeEnd::Complete),
            ("ab", 3, ExchangeEnd::UpstreamGone),
        ] {
            let (feeder, feed) = Feed::new();
            site.handler.feed.borrow_mut().push_back(feed);
            feeder.send(Some(fed.into())).unwrap();
            drop(feeder);
            let text = site
                .talk(last(&format!("/feed?header=Content-Length:{length}")))
                .await;
            assert!(
                text.ends_with(&format!("\r\n\r\n{}", &fed[..fed.len().min(3)])),
                "{text}"
            );
            assert_eq!(site.seen().last().unwrap().end, Some(end));
        }
    });
}

/// The head of a request whose body follows after `100 Continue`.
fn expect_continue(path: &str) -> String {
    format!(
        "POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nExpect: \
            100-continue\r\nContent-Length: 3\r\n\r\n"
    )
}

#[test]
fn continue_is_sent_when_the_body_is_read() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let mut wire = site.connect().await;
        wire.send(expect_continue("/echo")).await;
        assert_eq!(
            wire.read_until("\r\n\r\n").await,
            "HTTP/1.1 100 Continue\r\n\r\n"
        );
        wire.send("abc").await;
        assert!(wire.rest().await.ends_with("\r\n\r\nabc"));
        // the client doesn't wait for it
        let text = site.talk(expect_continue("/echo") + "abc").await;
        assert_eq!(statuses(&text), ["100", "200"]);
        // the body isn't read
        let text = site
            .talk(expect_continue("/ignore").replace("Connection: close\r\n", ""))
            .await;
        assert_eq!(statuses(&text), ["200"]);
        assert!(text.contains("Connection: close\r\n"));
    });
}

#[test]
fn unread_bodies_are_discarded_or_close_the_connection() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            discarded: 1000,
            ..ClientLimits::default()
        });
        let text = site
            .talk(post("/ignore", &"x".repeat(900)) + &last("/echo"))
            .await;
        assert_eq!(statuses(&text), ["200", "200"]);
        let chunked = "POST /ignore HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \
            chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
            .to_owned();
        assert_eq!(
            statuses(&site.talk(chunked + &last("/echo")).await),
            ["200", "200"]
        );
        let mut wire = site.connect().await;
        wire.send("POST /ignore HTTP/1.1\r\nHost: a\r\nContent-Length: 90000\r\n\r\n")
            .await;
        wire.send("x".repeat(80_000)).await;
        let text = wire.rest().await;
        assert!(
            statuses(&text) == ["200"]
                && text.contains("Connection: close\r\n")
                && text.ends_with("ignored"),
            "{text}"
        );
    });
}

#[test]
fn both_bodies_are_streamed_at_once() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let (mut read, mut write) = site.connect().await.0.into_split();
        const SIZE: usize = 20_000_000;
        let sender = tokio::task::spawn_local(async move {
            let head = format!(
                "POST /pipe HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: \
                    {SIZE}\r\n\r\n"
            );
            write.write_all(head.as_bytes()).await.unwrap();
            for _ in 0..SIZE / 100_000 {
                write.write_all(&[b'p'; 100_000]).await.unwrap();
            }
            write
        });
        let mut got = Vec::new();
        read.read_to_end(&mut got).await.unwrap();
        sender.await.unwrap();
        let body = got.iter().filter(|b| **b == b'p').count();
        assert!((SIZE..SIZE + 100).contains(&body), "{body}");
        assert_eq!(site.seen()[0].sizes.2, SIZE as u64);
    });
}

#[test]
fn clients_that_do_not_read_use_little_memory_and_time_out() {
    on_worker(async {
        let site = TestServer::new(hasty());
        let mut wire = site.connect().await;
        wire.send(get("/flood")).await;
        site.until("the request is aborted", |site| {
            site.seen()
                .iter()
                .any(|s| s.end == Some(ExchangeEnd::ClientGone))
        })
        .await;
        // apart from the buffers of the client and the system, there is at most the high-water mark
        // and one chunk
        let [seen] = &site.seen()[..] else { panic!() };
        assert!(site.handler.flooded.get() < usize::try_from(seen.sizes.1).unwrap() + 100_000);
    });
}

#[test]
fn a_client_that_disconnects_cancels_its_request() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let mut wire = site.connect().await;
        wire.send(get("/never")).await;
        site.until("the request arrives", |site| !site.seen().is_empty())
            .await;
        drop(wire);
        site.until("the request is aborted", |site| {
            site.seen()[0].end == Some(ExchangeEnd::ClientGone)
        })
        .await;
        site.until("the connection is closed", |site| {
            site.counters.totals().active == 0
        })
        .await;
    });
}

#[test]
fn requests_and_idle_connections_time_out() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            header_timeout: SHORT,
            ..ClientLimits::default()
        });
        assert_eq!(site.talk("").await, "");
        let half_a_head = site.talk("GET / HTTP/1.1\r\nHost").await;
        assert_eq!(statuses(&half_a_head), ["408"]);

        let site = TestServer::new(ClientLimits {
            keepalive_timeout: SHORT,
            ..ClientLimits::default()
        });
        assert_eq!(statuses(&site.talk(get("/")).await), ["200"]);

        let site = TestServer::new(ClientLimits {
            body_timeout: SHORT,
            lingering_timeout: SHORT,
            ..ClientLimits::default()
        });
        let half_a_body = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\na";
        assert_eq!(statuses(&site.talk(half_a_body).await), ["400"]);
        assert_eq!(
            site.seen()[0].body,
            Some(Err("timed out reading the body".into()))
        );
    });
}

#[test]
fn the_header_timeout_covers_all_headers() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            header_timeout: SHORT,
            ..ClientLimits::default()
        });
        let mut wire = site.connect().await;
        wire.send("GET / HTTP/1.1\r\n").await;

        // The client never pauses for long. If each header started the timeout anew, the response
        // would be about their number or size.
        let mut first_byte = [0];
        while tokio::time::timeout(SHORT / 10, wire.0.peek(&mut first_byte))
            .await
            .is_err()
        {
            wire.send("A: b\r\n").await;
        }

        let response = wire.read_until("\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
    });
}

#[test]
fn keepalive_requests_limits_requests_per_connection() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            keepalive_requests: 3,
            ..ClientLimits::default()
        });
        let text = site.talk(get("/ignore").repeat(5)).await;
        assert_eq!(statuses(&text), ["200"; 3]);
        assert_eq!(text.matches("Connection: close").count(), 1);
    });
}

/// A closed socket would respond with a reset, and discard what the client hasn't read yet.
#[test]
fn the_last_response_survives_a_request_that_comes_too_late() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            keepalive_requests: 1,
            ..ClientLimits::default()
        });
        let body = "a".repeat(400_000);
        let mut wire = site.connect().await;
        wire.send(post("/echo", &body)).await;
        site.until("the system has the response", |s| {
            s.seen().iter().any(|seen| seen.end.is_some())
        })
        .await;
        wire.send(get("/ignore")).await;
        let text = wire.rest().await;
        assert!(text.ends_with(&body), "only {} bytes", text.len());
    });
}

#[test]
fn malformed_bodies_are_incomplete() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let text = site
            .talk(
                "POST /echo HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \
                chunked\r\n\r\nzz\r\nabc\r\n0\r\n\r\n"
                    .to_owned()
                    + &get("/next"),
            )
            .await;
        assert_eq!(statuses(&text), ["400"]);
        assert!(text.contains("Connection: close\r\n"));
        assert_eq!(site.seen().len(), 1);
        assert_eq!(
            site.seen()[0].body,
            Some(Err("malformed body: malformed chunk size".into()))
        );
    });
}

#[test]
fn invalid_requests_are_rejected() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        for (bytes, status) in [
            ("GET / HTTP/1.1\r\n\r\n".to_owned(), "400"),
            ("GET / HTTP/2.0\r\nHost: a\r\n\r\n".to_owned(), "505"),
            (
                format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "a".repeat(9000)),
                "414",
            ),
            (
                format!(
                    "GET / HTTP/1.1\r\nHost: a\r\nA: {}\r\n\r\n",
                    "a".repeat(9000)
                ),
                "400",
            ),
            (
                "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n".to_owned(),
                "501",
            ),
            ("\n\nGET / HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), "400"),
            (
                "\r\n".repeat(5) + "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
                "400",
            ),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(), "505"),
        ] {
            let text = site.talk(bytes.clone() + &get("/next")).await;
            assert_eq!(statuses(&text), [status], "{bytes}");
            assert!(
                text.contains("Connection: close\r\n") && text.contains("\r\nDate: "),
                "{text}"
            );
        }
        assert_eq!(site.seen(), []);
        assert_eq!(
            statuses(&site.talk("\r\n\r\n".to_owned() + &last("/")).await),
            ["200"]
        );
    });
}

#[test]
fn connections_can_be_upgraded() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let mut wire = site.connect().await;
        wire.send(
            "GET /upgrade HTTP/1.1\r\nHost: a\r\nUpgrade: echo\r\nConnection: \
            upgrade\r\n\r\nread ahead",
        )
        .await;
        let head = wire.read_until("\r\n\r\n").await;
        assert!(
            head.starts_with("HTTP/1.1 101 Switching Protocols\r\n")
                && head.contains("Upgrade: echo\r\nConnection: upgrade\r\n")
                || head.contains("Connection: upgrade\r\n"),
            "{head}"
        );
        wire.read_until("read ahead").await;
        wire.send("and more").await;
        wire.read_until("and more").await;
        wire.0.shutdown().await.unwrap();
        assert_eq!(wire.rest().await, "");
        site.until("the request is complete", |site| {
            site.seen()[0].end == Some(ExchangeEnd::Complete)
        })
        .await;
    });
}

#[test]
fn connections_are_counted() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        let mut first = site.connect().await;
        first.send(get("/ignore")).await;
        first.read_until("ignored").await;
        let mut second = site.connect().await;
        second.send(get("/never")).await;
        let mut third = site.connect().await;
        third.send("GET / HT").await;
        let expected = ConnectionTotals {
            accepted: 3,
            active: 3,
            reading: 1,
            writing: 1,
            waiting: 1,
            requests: 2,
            finishing: 0,
        };
        site.until("all three are counted", |site| {
            site.counters.totals() == expected
        })
        .await;
        drop((first, second, third));
        site.until("all connections are closed", |site| {
            site.counters.totals()
                == ConnectionTotals {
                    accepted: 3,
                    requests: 2,
                    ..ConnectionTotals::default()
                }
        })
        .await;
    });
}

#[test]
fn a_draining_worker_finishes_requests() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            drain_grace: Duration::from_millis(200),
            ..ClientLimits::default()
        });
        let (feeder, feed) = Feed::new();
        site.handler.feed.borrow_mut().push_back(feed);
        let mut busy = site.connect().await;
        busy.send(get("/feed")).await;
        busy.read_until("\r\n\r\n").await;
        let (mut idle, mut late) = (site.connect().await, site.connect().await);
        for wire in [&mut idle, &mut late] {
            wire.send(get("/ignore")).await;
            wire.read_until("ignored").await;
        }
        site.handler.draining.set(true);
        let worker = std::rc::Rc::clone(&site.worker);
        let drained =
            tokio::task::spawn_local(async move { end(&worker, Duration::from_secs(20)).await });
        site.worker.shared.drained().await;
        // a request that was already sent is served
        late.send(get("/ignore")).await;
        assert!(late.rest().await.contains("Connection: close\r\n"));
        assert_eq!(idle.rest().await, "");
        assert!(tokio::net::TcpStream::connect(site.address).await.is_err());
        assert!(!drained.is_finished());
        feeder.send(Some("end".into())).unwrap();
        drop(feeder);
        assert!(busy.rest().await.ends_with("3\r\nend\r\n0\r\n\r\n"));
        drained.await.unwrap();
        assert_eq!(site.counters.totals().active, 0);
    });
}

#[test]
fn requests_are_aborted_when_the_drain_timeout_has_passed() {
    on_worker(async {
        let site = TestServer::new(hasty());
        let mut wire = site.connect().await;
        wire.send(get("/never")).await;
        site.until("the request arrives", |site| !site.seen().is_empty())
            .await;
        end(&site.worker, Duration::from_millis(50)).await;
        assert_eq!(wire.rest().await, "");
        assert_eq!(site.counters.totals().active, 0);
    });
}

#[test]
fn the_longest_idle_connection_is_closed_for_a_new_one() {
    on_worker(async {
        let site = TestServer::small(3);
        let mut busy = site.connect().await;
        busy.send(get("/never")).await;
        site.until("the request arrives", |site| site.seen().len() == 1)
            .await;
        let mut used = site.connect().await;
        let mut half = site.connect().await;
        half.send("GET /ig").await;
        used.send(get("/ignore")).await;
        used.read_until("ignored").await;
        // first the connection with the incomplete request, then the one between two requests
        for idle in [&mut half, &mut used] {
            let mut next = site.connect().await;
            next.send(get("/ignore")).await;
            next.read_until("ignored").await;
            assert_eq!(idle.rest().await, "");
            std::mem::forget(next);
        }
        assert_eq!(
            (
                site.counters.totals().active,
                site.counters.closed_for_limit()
            ),
            (3, 2)
        );
        assert_eq!(site.seen()[0].end, None);
    });
}

/// The worker's clock ticks only twice a second, but a connection must not appear to be older.
#[test]
fn new_connections_have_time_for_their_first_request() {
    on_worker(async {
        let site = TestServer::small(1);
        tokio::time::sleep(Duration::from_millis(400)).await;
        let opened = Instant::now();
        let mut new = site.connect().await;
        let mut other = site.connect().await;
        other.send(get("/never")).await;
        site.until("the request arrives", |site| site.seen().len() == 1)
            .await;

        // The connection has a second. Counted from the last tick, it would only have 600 ms.
        assert_eq!(new.rest().await, "");
        let lasted = opened.elapsed();
        assert!(lasted > Duration::from_millis(900), "{lasted:?}");
        assert_eq!(site.counters.closed_for_limit(), 1);
    });
}

#[test]
fn requests_in_progress_keep_their_connections() {
    on_worker(async {
        let site = TestServer::small(2);
        let mut wires = [
            site.connect().await,
            site.connect().await,
            site.connect().await,
        ];
        for wire in &mut wires {
            wire.send(get("/never")).await;
        }
        site.until("all requests arrive", |site| site.seen().len() == 3)
            .await;
        let mut fourth = site.connect().await;
        fourth.send(last("/ignore")).await;
        assert!(
            tokio::time::timeout(Duration::from_millis(400), fourth.0.readable())
                .await
                .is_err()
        );
        drop(wires);
        assert_eq!(statuses(&fourth.rest().await), ["200"]);
        assert_eq!(site.counters.closed_for_limit(), 0);
    });
}

#[test]
fn invalid_request_lines_are_rejected_immediately() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        for line in [
            "GET /r\r\n",
            "GET /r\n",
            "GET /r HTTP/1.1\n",
            "GET  /r HTTP/1.1\r\n",
            "GET /r HTTP/1.1 \r\n",
        ] {
            let mut wire = site.connect().await;
            wire.send(line).await;
            assert!(
                wire.read_until("\r\n\r\n")
                    .await
                    .starts_with("HTTP/1.1 400 "),
                "{line:?}"
            );
        }
        assert!(site.seen().is_empty());
    });
}
