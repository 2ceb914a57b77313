//! Request smuggling: messages that two servers may interpret differently. The handler must get at
//! most one well-formed request, and never the hidden one.

use std::time::Duration;

use support::{Node, Upstream};
use troop_proxy::server::ClientLimits;

use super::test_server::{TestServer, on_worker};

/// The request that is hidden in each message. It must never be served.
const HIDDEN: &str = "GET /hidden HTTP/1.1\r\nHost: a\r\n\r\n";

/// Invalid requests. `~` stands for [`HIDDEN`].
const REJECTED: &[&str] = &[
    // several lengths
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nTransfer-Encoding: \
        chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: \
        5\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nTransfer-Encoding: identity\r\n\r\nabcde~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\nContent-Length: 35\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 35\r\nContent-Length: 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\nContent-Length: 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0, 35\r\n\r\n~",
    // lengths that only some servers accept
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: -0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0x0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\x0b\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: \"0\"\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1e1\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1_0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length:\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 18446744073709551616\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 18446744073709551651\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length : 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length\t: 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\n Content-Length: 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nX: y\r\n Content-Length: 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent-\u{130}ength: 0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nContent Length: 0\r\n\r\n~",
    // transfer codings that only some servers accept
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding : chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding\x0b: chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \x0bchunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\x0b\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunk\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: \"chunked\"\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: 'chunked'\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: identity, chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked;q=1\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: ,chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked,\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\n chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nX: y\rTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nX: y\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: \
        x\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: x\r\nTransfer-Encoding: \
        chunked\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.1\r\nHost: a\r\nTransfer_Encoding : chunked\r\nTransfer-Encoding: \
        x\r\n\r\n0\r\n\r\n~",
    "POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: \
        keep-alive\r\n\r\n0\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: cow\r\n\r\n~",
    // ends of lines and heads
    "GET / HTTP/1.1\nHost: a\n\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nX: y\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\n\n~",
    "GET / HTTP/1.1\r\nHost: a\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nX: \0\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nX: y\r\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nX: y\r\n\tz\r\n\r\n~",
    "GET / HTTP/1.1\r\n\r\nHost: a\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nGET /hidden HTTP/1.1\r\n\r\n~",
    "GET / HTTP/1.1\r\n : y\r\nHost: a\r\n\r\n~",
    "GET / HTTP/1.1\r\n: y\r\nHost: a\r\n\r\n~",
    "GET / HTTP/1.1\rHost: a\r\n\r\n~",
    "GET /\r\nHost: a\r\n\r\n~",
    "GET / HTTP/1.1 HTTP/1.1\r\nHost: a\r\n\r\n~",
    "GET /\x0bx HTTP/1.1\r\nHost: a\r\n\r\n~",
    "GET / HTTP/1.1\x00\r\nHost: a\r\n\r\n~",
    "GET /a\r\n\r\nx HTTP/1.1\r\nHost: a\r\n\r\n~",
    "\x00GET / HTTP/1.1\r\nHost: a\r\n\r\n~",
    "\r\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n~",
    // ambiguous hosts
    "GET / HTTP/1.1\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\r\nhOST: a\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a, b\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a@b\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a#b\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a/b\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a?b\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a:b\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost : a\r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: \r\n\r\n~",
    "GET / HTTP/1.1\r\nHost: a\\b\r\n\r\n~",
    "GET http://a@b/ HTTP/1.1\r\nHost: a\r\n\r\n~",
    "GET http://a\\b/ HTTP/1.1\r\nHost: a\r\n\r\n~",
    "GET @b/ HTTP/1.1\r\nHost: a\r\n\r\n~",
    "CONNECT a:80 HTTP/1.1\r\nHost: a\r\n\r\n~",
];

/// Invalid chunked bodies. The handler gets the request, but neither its body nor anything after
/// it.
const INVALID_BODIES: &[&str] = &[
    "0\n\r\n~",
    "0\r\n\n~",
    "0\r\n\r~",
    "0 \r\n\r\n~",
    " 0\r\n\r\n~",
    "+0\r\n\r\n~",
    "-0\r\n\r\n~",
    "0x0\r\n\r\n~",
    "0\x0b\r\n\r\n~",
    "\r\n0\r\n\r\n~",
    "0;\r\n\r\n~",
    "0;\n\r\n\r\n~",
    "0;a\n=b\r\n\r\n~",
    "0;a\rb\r\n\r\n~",
    "0\r\nX\r\n\r\n~",
    "0\r\nX: y\n\r\n~",
    "0\r\n X: y\r\n\r\n~",
    "0\r\nContent-Length: 9\r\n\r\n~",
    "0\r\nTransfer-Encoding: chunked\r\n\r\n~",
    "1\r\nab\r\n0\r\n\r\n~",
    "2\r\na\r\n0\r\n\r\n~",
    "1\r\na0\r\n\r\n~",
    "1\na\r\n0\r\n\r\n~",
    "1\r\na\n0\r\n\r\n~",
    "g\r\n\r\n~",
    "ffffffffffffffff\r\n~",
    "10000000000000001\r\na\r\n0\r\n\r\n~",
    "100000000000000000\r\n~",
    "0,0\r\n\r\n~",
    "0\0\r\n\r\n~",
];

#[test]
fn requests_hidden_in_bodies_are_never_served() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            lingering_timeout: Duration::from_millis(50),
            ..ClientLimits::default()
        });
        for message in REJECTED {
            let text = site.talk(message.replace('~', HIDDEN)).await;
            assert!(
                text.starts_with("HTTP/1.1 4") || text.starts_with("HTTP/1.1 501 "),
                "{message:?}: {text}"
            );
            assert_eq!(text.matches("HTTP/1.1 ").count(), 1, "{message:?}: {text}");
            assert_eq!(site.seen(), [], "{message:?}");
        }
    });
}

#[test]
fn requests_after_an_invalid_body_are_never_served() {
    on_worker(async {
        let site = TestServer::new(ClientLimits {
            lingering_timeout: Duration::from_millis(50),
            ..ClientLimits::default()
        });
        for path in ["/echo", "/ignore"] {
            for body in INVALID_BODIES {
                site.handler.seen.borrow_mut().clear();
                let body = body.replace('~', HIDDEN);
                let text = site
                    .talk(format!(
                        "POST {path} HTTP/1.1\r\nHost: \
                    a\r\nTransfer-Encoding: chunked\r\n\r\n{body}"
                    ))
                    .await;
                assert_eq!(text.matches("HTTP/1.1 ").count(), 1, "{body:?}: {text}");
                let seen = site.seen();
                assert!(
                    seen.len() == 1
                        && seen[0].target == path
                        && !matches!(seen[0].body, Some(Ok(_))),
                    "{body:?}: {seen:?}"
                );
            }
        }
    });
}

#[test]
fn workers_of_actix_web_forward_nothing_malformed_or_hidden() {
    let upstream = Upstream::start("hello");
    let settings = [
        ("proxy_workers", "actix-web"),
        ("nginx_http_client_body_timeout", "1s"),
    ];
    let node = Node::with_route_to(&upstream, &settings);

    let chunked = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let bodies = INVALID_BODIES.iter().map(|body| format!("{chunked}{body}"));
    for message in REJECTED.iter().map(|it| (*it).to_owned()).chain(bodies) {
        let mut client = node.proxy.connect();
        client.send(message.replace('~', HIDDEN));
        let text = String::from_utf8_lossy(&client.rest().0).into_owned();

        let is_rejected = text.starts_with("HTTP/1.1 4") || text.starts_with("HTTP/1.1 501 ");
        assert!(is_rejected, "{message:?}: {text}");
        assert_eq!(text.matches("HTTP/1.").count(), 1, "{message:?}: {text}");
        assert_eq!(upstream.count(), 0, "{message:?}");
    }
}

#[test]
fn unusual_but_valid_requests_are_served() {
    on_worker(async {
        let site = TestServer::new(ClientLimits::default());
        for message in [
            "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
            "\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nhOsT:a\r\n\r\n",
            "GET http://a/ HTTP/1.1\r\nHost: b\r\n\r\n",
            "OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n",
            "PROPFIND / HTTP/1.1\r\nHost: a:\r\nDepth: 1\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 000\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length:\t35 \r\n\r\nGET /hidden \
                HTTP/1.1\r\nHost: abc\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, \
                Content-Length\r\nContent-Length: 3\r\n\r\nabc",
            "POST / HTTP/1.1\r\nHost: a\r\nTRANSFER-ENCODING: ChUnKeD\r\n\r\n23\r\nGET /hidden \
                HTTP/1.1\r\nHost: abc\r\n\r\n\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3;a=\"b;c\\\"\" ; \
                d\r\nabc\r\n000\r\nX-T:\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: \
                X-T\r\n\r\nA\r\n0123456789\r\n0\r\nX-T: 1\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX:\r\nY: \u{fc}\"(,\r\nX: z\r\n\r\n",
            "GET /?a=%zz&b=<>\"{}|\\^`[] HTTP/1.1\r\nHost: [::1]:80\r\n\r\n",
            "GET / HTTP/1.3\r\nHost: a\r\n\r\n",
        ] {
            site.handler.seen.borrow_mut().clear();
            let text = site
                .talk(
                    message.to_owned()
                        + "GET /next HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
                )
                .await;
            let targets: Vec<_> = site.seen().into_iter().map(|s| s.target).collect();
            assert!(
                targets.len() == 2 && targets[1] == "/next",
                "{message:?}: {targets:?} {text}"
            );
        }
    });
}
