//! A client that only reads after its whole upload gets the status of a rejection, on both servers.

use std::time::Duration;

use serde_json::{Value, json};
use support::{Node, Upstream, wait_for};

fn on_both_servers(plugin: &str, config: &Value, test: impl Fn(&Node)) {
    let upstream = Upstream::start("hello");
    for workers in ["builtin", "actix-web"] {
        let node = Node::with_route_to(&upstream, &[("proxy_workers", workers)]);
        node.add_plugin(plugin, config.clone());
        test(&node);
    }
    assert_eq!(upstream.count(), 0);
}

fn head(framing: &str) -> String {
    format!("POST / HTTP/1.1\r\nHost: a.test\r\n{framing}\r\n\r\n")
}

#[test]
fn a_large_upload_gets_its_413() {
    let (config, size) = (json!({"allowed_payload_size": 10}), 20 << 20);
    on_both_servers("request-size-limiting", &config, |node| {
        let mut connection = node.proxy.connect();
        connection.send(head(&format!("Content-Length: {size}")));
        connection.send(vec![b'x'; size]);
        assert_eq!(connection.response().status, 413);
    });
}

#[test]
fn a_slow_upload_gets_its_401() {
    let part = "x".repeat(0x8000);
    let chunk = format!("8000\r\n{part}\r\n");
    let length = format!("Content-Length: {}", 20 * part.len());
    let uploads = [
        (length.as_str(), &part, ""),
        ("Transfer-Encoding: chunked", &chunk, "0\r\n\r\n"),
    ];

    on_both_servers("key-auth", &json!({}), |node| {
        let mut connections = uploads.map(|(framing, part, end)| {
            let mut connection = node.proxy.connect();
            connection.send(head(framing));
            (connection, part, end)
        });

        // The uploads take longer than the second for which actix-web waits by itself.
        for _ in 0..20 {
            std::thread::sleep(Duration::from_millis(100));
            for (connection, part, _) in &mut connections {
                connection.send(part.as_bytes());
            }
        }

        for (mut connection, _, end) in connections {
            connection.send(end);
            assert_eq!(connection.response().status, 401);
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_client_that_neither_finishes_nor_closes_is_disconnected() {
    on_both_servers("key-auth", &json!({}), |node| {
        let mut connection = node.proxy.connect();
        connection.send(head("Content-Length: 100000000"));
        assert_eq!(connection.response().status, 401);

        wait_for("the connection is closed", || {
            let status = node.admin.get("/status").expect(200);
            status["server"]["connections_active"] == 0
        });
    });
}
