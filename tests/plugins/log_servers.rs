//! Log records that are sent to other servers.

use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::{Node, PATIENCE, Request, Response, TlsTestServer, Upstream, wait_for};

fn record(request: &Request) -> Value {
    serde_json::from_str(&request.text()).expect("JSON")
}

#[test]
fn http_log_sends_a_record_of_each_request() {
    let (upstream, logs) = (Upstream::start("ok"), Upstream::start(""));
    let node = Node::with_route_to(&upstream, &[]);
    let endpoint = format!("http://ann:pass@{}/requests?a=b", logs.address);
    let config = json!({"http_endpoint": endpoint, "headers": {"X-Token": "secret"}});
    node.add_plugin("http-log", config);
    assert_eq!(node.proxy.get("/one?apikey=hidden").status, 200);
    wait_for("the record arrives", || logs.count() == 1);
    let request = &logs.requests()[0];
    assert_eq!(
        (request.method.as_str(), request.path.as_str()),
        ("POST", "/requests?a=b")
    );
    assert_eq!(request.header("Content-Type"), Some("application/json"));
    assert_eq!(request.header("X-Token"), Some("secret"));
    // ann:pass
    assert_eq!(request.header("Authorization"), Some("Basic YW5uOnBhc3M="));
    let record = record(request);
    assert_eq!(record["request"]["uri"], "/one?apikey=REDACTED");
    assert_eq!(record["response"]["status"], 200);
}

#[test]
fn http_log_sends_batches_again_that_the_server_rejects() {
    let upstream = Upstream::start("ok");
    let attempts = AtomicUsize::new(0);
    let logs = Upstream::respond(move |_| match attempts.fetch_add(1, Ordering::Relaxed) {
        0 | 1 => Response {
            status: 503,
            ..Response::ok("busy")
        },
        _ => Response::ok(""),
    });
    let node = Node::with_route_to(&upstream, &[]);
    let queue = json!({"max_batch_size": 2, "max_coalescing_delay": 60});
    node.add_plugin(
        "http-log",
        json!({"http_endpoint": logs.url(), "queue": queue}),
    );
    for path in ["/one", "/two"] {
        assert_eq!(node.proxy.get(path).status, 200);
    }
    wait_for("the batch is delivered", || logs.count() == 3);
    let last = record(logs.requests().last().expect("a request"));
    let paths: Vec<&Value> = last
        .as_array()
        .expect("a list")
        .iter()
        .map(|record| &record["request"]["uri"])
        .collect();
    assert_eq!(paths, ["/one", "/two"]);
}

#[test]
fn waiting_records_get_a_rotated_token_but_not_one_that_is_only_tried() {
    let upstream = Upstream::start("ok");
    let logs = Upstream::respond(|_| Response {
        status: 401,
        ..Response::ok("")
    });
    let node = Node::with_route_to(&upstream, &[]);
    let plugin = |token| {
        json!({"name": "http-log", "instance_name": "logs", "config": {"http_endpoint": logs.url(),
            "headers": {"X-Token": token}, "queue": {"max_retry_delay": 0.02}}})
    };
    let has_got = |token| {
        logs.requests()
            .iter()
            .any(|one| one.header("X-Token") == Some(token))
    };
    node.admin.add("/plugins", plugin("old"));
    assert_eq!(node.proxy.get("/").status, 200);
    node.admin
        .patch("/plugins/logs?dry_run=1", plugin("tried"))
        .expect(200);
    let attempts = logs.count();
    wait_for("the record is sent again", || logs.count() > attempts + 1);
    assert!(!has_got("tried"));
    node.admin.patch("/plugins/logs", plugin("new")).expect(200);
    wait_for("it has the new token", || has_got("new"));
}

#[test]
fn records_are_delivered_before_the_node_stops() {
    let (upstream, logs) = (Upstream::start("ok"), Upstream::start(""));
    let mut node = Node::with_route_to(&upstream, &[]);
    let queue = json!({"max_batch_size": 100, "max_coalescing_delay": 60});
    node.add_plugin(
        "http-log",
        json!({"http_endpoint": logs.url(), "queue": queue}),
    );
    assert_eq!(node.proxy.get("/").status, 200);
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
    assert_eq!(logs.count(), 1);
}

#[test]
fn the_status_of_a_large_response_decides_whether_to_retry() {
    for status in [200, 400] {
        let upstream = Upstream::start("ok");
        let logs = Upstream::respond(move |_| Response {
            status,
            ..Response::ok("x".repeat(70_000))
        });
        let mut node = Node::with_route_to(&upstream, &[]);
        node.add_plugin("http-log", json!({"http_endpoint": logs.url()}));
        assert_eq!(node.proxy.get("/").status, 200);
        node.signal(Signal::SIGTERM);
        assert_eq!(node.exit_code(), Some(0));
        assert_eq!(logs.count(), 1, "{status}");
    }
}

#[test]
fn a_node_that_stops_retries_and_waits_for_a_slow_server() {
    const RECORDS: usize = 7;
    let upstream = Upstream::start("ok");
    let logs = Upstream::respond(|request| {
        if request.number <= 2 {
            return Response {
                status: 503,
                ..Response::ok("")
            };
        }
        // together, longer than a node waits for a server that hangs
        std::thread::sleep(std::time::Duration::from_secs(1));
        Response::ok("")
    });
    let mut node = Node::with_route_to(&upstream, &[]);
    let queue = json!({"initial_retry_delay": 30, "max_retry_time": 600});
    node.add_plugin(
        "http-log",
        json!({"http_endpoint": logs.url(), "queue": queue}),
    );
    for _ in 0..RECORDS {
        assert_eq!(node.proxy.get("/").status, 200);
    }
    wait_for("the first attempt has failed", || logs.count() == 1);
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
    assert_eq!(logs.count(), 2 + RECORDS);
}

#[test]
fn the_last_metrics_are_sent_before_the_node_stops() {
    let (upstream, collector) = (Upstream::start("ok"), Upstream::start(""));
    let mut node = Node::with_route_to(&upstream, &[]);
    let metrics = json!({"endpoint": collector.url(), "enable_request_metrics": true});
    node.add_plugin("opentelemetry", json!({"metrics": metrics}));
    assert_eq!(node.proxy.get("/").status, 200);
    node.signal(Signal::SIGTERM);
    assert_eq!(node.exit_code(), Some(0));
    assert_eq!(collector.count(), 1);
}

#[test]
fn a_record_that_is_too_large_for_udp_does_not_hold_up_others() {
    let upstream = Upstream::start("ok");
    let logs = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    logs.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let address = logs.local_addr().expect("a bound socket has an address");
    let node = Node::with_route_to(&upstream, &[]);
    // values are shortened, but the names of custom fields are not
    let pad = "local x = ('x'):rep(70000)
        return kong.request.get_path() == '/large' and {[x] = 1} or x";
    let config = json!({"host": "127.0.0.1", "port": address.port(),
        "custom_fields_by_lua": {"pad": pad}});
    node.add_plugin("udp-log", config);
    for path in ["/large", "/small"] {
        assert_eq!(node.proxy.get(path).status, 200);
    }
    let mut datagram = vec![0; 65536];
    let length = logs.recv(&mut datagram).expect("a record");
    let record: Value = serde_json::from_slice(&datagram[..length]).expect("JSON");
    assert_eq!(record["request"]["uri"], "/small");
    assert_eq!(record["truncated"], true);
    let dropped = r#"troop_log_records_dropped_total{plugin="udp-log",reason="too large"} 1"#;
    wait_for("the large record is counted", || {
        node.admin.get("/metrics").text().contains(dropped)
    });
}

#[test]
fn tcp_log_connects_again_after_a_tls_server_has_closed_the_connection() {
    let (upstream, logs) = (Upstream::start("ok"), TlsTestServer::start(""));
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"host": "127.0.0.1", "port": logs.port, "tls": true, "ssl_verify": false});
    node.add_plugin("tcp-log", config);
    for path in ["/one", "/two"] {
        assert_eq!(node.proxy.get(path).status, 200);
        assert!(logs.close_next().contains(path));
    }
}

#[test]
fn a_server_that_hangs_does_not_block_others() {
    let (upstream, collector) = (Upstream::start("ok"), Upstream::start(""));
    let (logs, _connections) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"http_endpoint": logs.url(), "timeout": 600_000,
        "queue": {"concurrency_limit": -1}});
    node.add_plugin("http-log", config);
    for _ in 0..105 {
        assert_eq!(node.proxy.get("/").status, 200);
    }
    wait_for("the records arrive", || logs.count() >= 100);
    let config = json!({"http_endpoint": collector.url(), "sample_ratio": 1});
    node.add_plugin("zipkin", config);
    assert_eq!(node.proxy.get("/").status, 200);
    wait_for("a span arrives", || collector.count() > 0);
    assert_eq!(logs.count(), 100);
}

/// systemd's journal is such a socket.
#[test]
fn file_log_writes_to_a_standard_output_that_is_a_socket() {
    let (journal, stdout) = UnixStream::pair().expect("sockets");
    journal.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let node = Node::start_with_output(OwnedFd::from(stdout).into(), Stdio::null(), &[]);
    node.add_plugin("file-log", json!({"path": "/dev/stdout"}));
    assert_eq!(node.proxy.get("/to-the-journal").status, 404);

    let mut lines = BufReader::new(journal).lines();
    assert!(lines.any(|line| line.expect("a record").contains("/to-the-journal")));
}

#[test]
fn troops_own_log_does_not_break_records_in_a_shared_pipe() {
    const RECORDS: usize = 300;
    let (output, stdout) = std::io::pipe().expect("a pipe");
    let stderr = stdout.try_clone().expect("a copy");
    let node = Node::start_with_output(stdout.into(), stderr.into(), &[]);
    node.add_plugin("file-log", json!({"path": "/dev/stdout"}));

    // Nobody reads yet, so both logs end up waiting for room in the pipe.
    for _ in 0..RECORDS {
        assert_eq!(node.proxy.get("/shared").status, 404);
    }
    node.add_plugin("correlation-id", json!({}));

    let lines = BufReader::new(output).lines();
    let lines = lines.map(|line| line.expect("a line"));
    let records = lines.filter(|line| line.contains("\"/shared\"") || line.starts_with('{'));
    for record in records.take(RECORDS) {
        assert!(serde_json::from_str::<Value>(&record).is_ok(), "{record}");
    }
}
