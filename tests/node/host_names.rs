//! Host names with underscores, as Docker Compose and Swarm create them.

use std::net::UdpSocket;

use serde_json::json;
use support::redis::RedisServer;
use support::{Node, TlsTestServer, Upstream, wait_for};

/// A gateway whose DNS server has the A record 127.0.0.1 for all names.
fn node(upstream: &Upstream) -> Node {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let address = socket.local_addr().expect("a bound socket").to_string();
    std::thread::spawn(move || {
        let mut query = [0_u8; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            // RFC 1035, section 4.1: the header, the name, its type and its class
            let end = 12 + query[12..].iter().take_while(|byte| **byte != 0).count() + 5;
            let is_a = query[end - 3] == 1;
            let mut response = query[..end].to_vec();
            response[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, is_a.into(), 0, 0, 0, 0]);
            if is_a {
                response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1]);
            }
            socket.send_to(&response, client).expect("sent");
        }
    });
    Node::with_route_to(upstream, &[("dns_resolver", &address)])
}

#[test]
fn services_and_targets_can_have_underscores() {
    let upstream = Upstream::start("hello");
    let secure = TlsTestServer::start("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello");
    let (node, port) = (node(&upstream), upstream.address.port());
    node.admin.add("/upstreams", json!({"name": "my_pool"}));
    let target = json!({"target": format!("shop_orders_1.shop_default:{port}")});
    node.admin.add("/upstreams/my_pool/targets", target);
    for url in [
        format!("http://orders_api:{port}"),
        format!("https://orders_api:{}", secure.port),
        "http://my_pool".to_owned(),
    ] {
        let verify = url.starts_with("https").then_some(false);
        let service = json!({"url": url, "tls_verify": verify});
        node.admin.patch("/services/s", service).expect(200);
        assert_eq!(node.proxy.get("/").text(), "hello", "{url}");
    }
}

#[test]
#[ignore = "needs redis"]
fn servers_of_plugins_can_have_underscores() {
    let (logs, redis) = (Upstream::start(""), RedisServer::start());
    let node = node(&Upstream::start("hello"));
    let endpoint = format!("http://shop_logs:{}/", logs.address.port());
    node.add_plugin("http-log", json!({"http_endpoint": endpoint}));
    let server = json!({"host": "shop_redis", "port": redis.port});
    node.add_plugin(
        "rate-limiting",
        json!({"year": 1, "policy": "redis", "redis": server}),
    );
    wait_for("the limit applies", || node.proxy.get("/").status == 429);
    assert!(!redis.keys().is_empty());
    wait_for("a request is logged", || logs.count() > 0);
}
