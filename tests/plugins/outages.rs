//! Servers that plugins need, while they are down or don't respond. Requests don't wait for them
//! longer than configured, and what a queue holds is delivered later.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::redis::RedisServer;
use support::{Node, PATIENCE, Process, Response, Upstream, free_ports, wait_for};

const ACCEPTED: &str = "HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// The paths in log records, each of which is a request.
fn paths(logs: &Upstream) -> Vec<String> {
    let records = logs.requests();
    let records = records.iter().map(|request| {
        let record: Value = serde_json::from_str(&request.text()).expect("JSON");
        record["request"]["uri"]
            .as_str()
            .expect("a path")
            .to_owned()
    });
    records.collect()
}

#[test]
fn log_records_wait_for_a_server_that_is_down() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let [address] = free_ports();
    let queue = json!({"max_retry_delay": 0.1});
    let endpoint = format!("http://{address}");
    node.add_plugin(
        "http-log",
        json!({"http_endpoint": endpoint, "queue": queue}),
    );
    let sent: Vec<String> = (0..20).map(|n| format!("/{n}")).collect();
    for path in &sent {
        assert_eq!(node.proxy.get(path).status, 200);
    }
    let logs = Upstream::start_at(address);
    wait_for("all records arrive", || logs.count() >= sent.len());
    assert_eq!(paths(&logs), sent);
}

#[test]
fn http_log_sends_a_backlog_concurrently() {
    let upstream = Upstream::start("ok");
    let (logs, connections) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"http_endpoint": logs.url(), "timeout": 86_400_000});
    node.add_plugin("http-log", config);
    for _ in 0..110 {
        assert_eq!(node.proxy.get("/").status, 200);
    }
    let waiting = format!(r#"troop_queue_entries{{queue="http-log {}"}}"#, logs.url());
    wait_for("the records wait", || node.metric(&waiting) == 109.0);

    let mut first = connections.recv_timeout(PATIENCE).expect("a record");
    first.send(ACCEPTED);
    wait_for("100 records are sent at once", || logs.count() == 101);

    // The end of the backlog doesn't wait for single responses either.
    for mut connection in connections.try_iter().take(9) {
        connection.send(ACCEPTED);
    }
    wait_for("the rest is sent", || logs.count() == 110);
}

#[test]
fn zipkin_sends_waiting_spans_together() {
    let upstream = Upstream::start("ok");
    let (zipkin, connections) = Upstream::manual();
    let node = Node::with_route_to(&upstream, &[]);
    let config = json!({"http_endpoint": zipkin.url(), "sample_ratio": 1, "read_timeout": 600_000});
    node.add_plugin("zipkin", config);
    for _ in 0..10 {
        assert_eq!(node.proxy.get("/").status, 200);
    }
    let spans = |request: usize| {
        let spans = serde_json::from_str::<Vec<Value>>(&zipkin.requests()[request].text());
        spans.expect("a list").len()
    };

    // Each request has three spans.
    let mut first = connections.recv_timeout(PATIENCE).expect("spans");
    assert_eq!(node.proxy.get("/").status, 200);
    let rest = 33 - spans(0);
    let waiting = format!(r#"troop_queue_entries{{queue="zipkin {}"}}"#, zipkin.url());
    wait_for("the others wait", || node.metric(&waiting) == rest as f64);

    first.send(ACCEPTED);
    wait_for("they are sent", || zipkin.count() == 2);
    assert_eq!(spans(1), rest);
}

#[test]
fn a_server_that_hangs_costs_limited_memory() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let (logs, _connections) = Upstream::manual();
    let queue = json!({"max_entries": 10});
    let config = json!({"http_endpoint": logs.url(), "timeout": 600_000, "queue": queue});
    node.add_plugin("http-log", config);
    assert_eq!(node.proxy.get("/").status, 200);
    wait_for("the first record is sent", || logs.count() == 1);
    for _ in 0..29 {
        assert_eq!(node.proxy.get("/").status, 200);
    }
    let dropped = r#"troop_log_records_dropped_total{plugin="http-log",reason="queue full"}"#;
    wait_for("the oldest are dropped", || node.metric(dropped) == 19.0);
    let waiting = format!(r#"troop_queue_entries{{queue="http-log {}"}}"#, logs.url());
    assert_eq!(node.metric(&waiting), 10.0);
}

#[test]
fn plugins_wait_for_log_servers_only_as_long_as_configured() {
    let upstream = Upstream::start("ok");
    let names = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let names = names.local_addr().expect("a bound socket").to_string();
    let node = Node::with_route_to(&upstream, &[("dns_resolver", &names)]);
    let (server, _connections) = Upstream::manual();
    let url = server.url();
    let timeouts = json!({"connect_timeout": 10, "send_timeout": 20, "read_timeout": 30});
    let mut zipkin = timeouts.clone();
    (zipkin["http_endpoint"], zipkin["sample_ratio"]) = (json!(url), json!(1));
    let mut opentelemetry = timeouts;
    opentelemetry["traces_endpoint"] = json!(url);
    // nobody knows the address of this one
    let unknown = json!({"host": "logs.test", "port": 9, "timeout": 60});
    let mut loggly = unknown.clone();
    loggly["key"] = json!("token");
    for (plugin, server, config) in [
        (
            "http-log",
            &*url,
            json!({"http_endpoint": url, "timeout": 60}),
        ),
        ("zipkin", &url, zipkin),
        ("opentelemetry", &url, opentelemetry),
        ("tcp-log", "logs.test:9", unknown.clone()),
        ("udp-log", "logs.test:9", unknown),
        ("loggly", "logs.test:9", loggly),
    ] {
        node.add_plugin(plugin, config);
        assert_eq!(node.proxy.get("/").status, 200);
        let queue = format!("{plugin} {server}");
        wait_for(&format!("{plugin} gives up"), || {
            node.log()
                .lines()
                .any(|line| line.contains(&queue) && line.contains("timed out after 60ms"))
        });
    }
}

/// The next connection's first line.
fn line(listener: &TcpListener) -> (BufReader<TcpStream>, String) {
    let (stream, _) = listener.accept().expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    stream.read_line(&mut line).expect("a record");
    (stream, line)
}

fn tcp_log(address: SocketAddr, more: &[(&str, Value)]) -> Value {
    let mut config = json!({"host": "127.0.0.1", "port": address.port()});
    for (name, value) in more {
        config[*name] = value.clone();
    }
    config
}

#[test]
fn tcp_log_connects_again_after_an_outage() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let [address] = free_ports();
    let listener = TcpListener::bind(address).expect("a free port");
    node.add_plugin("tcp-log", tcp_log(address, &[]));
    assert_eq!(node.proxy.get("/one").status, 200);
    let (stream, first) = line(&listener);
    assert!(first.contains("/one"), "{first}");
    drop((stream, listener));
    assert_eq!(node.proxy.get("/two").status, 200);
    wait_for("the outage is logged", || {
        node.log().contains("cannot deliver records; retrying")
    });
    let listener = TcpListener::bind(address).expect("the same port");
    let (_, second) = line(&listener);
    assert!(second.contains("/two"), "{second}");
}

#[test]
fn tcp_log_keeps_connections_if_it_may() {
    let upstream = Upstream::start("ok");
    for keepalive in [60_000, 0] {
        let node = Node::with_route_to(&upstream, &[]);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a bound socket");
        let config = tcp_log(address, &[("keepalive", json!(keepalive))]);
        node.add_plugin("tcp-log", config);
        assert_eq!(node.proxy.get("/one").status, 200);
        let (mut stream, _) = line(&listener);
        assert_eq!(node.proxy.get("/two").status, 200);
        let mut second = String::new();
        if keepalive == 0 {
            second = line(&listener).1;
        } else {
            stream.read_line(&mut second).expect("a record");
        }
        assert!(second.contains("/two"), "{second}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn tcp_log_can_use_tls_with_another_server_name() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let [address] = free_ports();
    // rejects connections for other names
    let server = Command::new("openssl")
        .args([
            "s_server",
            "-quiet",
            "-servername",
            "logs.test",
            "-servername_fatal",
        ])
        .args(["-cert", "upstream.crt", "-key", "upstream.key"])
        .args(["-cert2", "exact.crt", "-key2", "exact.key"])
        .args(["-accept", &address.to_string()])
        .current_dir("tests/conformance/tls")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("openssl is installed");
    let mut server = Process(server);
    let config = tcp_log(
        address,
        &[
            ("tls", json!(true)),
            ("tls_sni", json!("logs.test")),
            ("ssl_verify", json!(false)),
        ],
    );
    node.add_plugin("tcp-log", config);
    assert_eq!(node.proxy.get("/one").status, 200);
    let mut record = String::new();
    let output = server.0.stdout.take().expect("a pipe");
    BufReader::new(output)
        .read_line(&mut record)
        .expect("a record");
    assert!(record.contains("/one"), "{record}");
}

fn is_hit(response: &Response) -> bool {
    response.header("X-Cache-Status") == Some("Hit")
}

#[test]
#[ignore = "needs redis"]
fn responses_come_from_the_upstream_while_redis_hangs() {
    let server = RedisServer::start();
    let upstream = Upstream::respond(|_| Response::ok("ok").with("Content-Type", "text/plain"));
    let node = Node::with_route_to(&upstream, &[]);
    // A request that waited for this timeout, and not for that of lookups, would fail the test.
    let redis = json!({"host": "127.0.0.1", "port": server.port, "read_timeout": 600_000});
    let config = json!({"strategy": "redis", "redis": redis});
    node.add_plugin("proxy-cache", config);
    wait_for("the response is cached", || is_hit(&node.proxy.get("/")));
    server.signal(Signal::SIGSTOP);
    for _ in 0..3 {
        let response = node.proxy.get("/");
        assert_eq!(response.text(), "ok");
        assert!(!is_hit(&response));
    }
    server.signal(Signal::SIGCONT);
    wait_for("the cached response is used", || {
        is_hit(&node.proxy.get("/"))
    });
}

#[test]
#[ignore = "needs redis"]
fn nodes_count_by_themselves_while_redis_is_down() {
    let (mut server, upstream) = (RedisServer::start(), Upstream::start("ok"));
    let node = Node::with_route_to(&upstream, &[]);
    let redis = json!({"host": "127.0.0.1", "port": server.port});
    let config = json!({"limit": [5], "window_size": [31_536_000], "window_type": "fixed",
        "strategy": "redis", "sync_rate": 0, "redis": redis});
    node.add_plugin("rate-limiting-advanced", config);
    assert_eq!(node.proxy.get("/").header("RateLimit-Remaining"), Some("4"));
    server.kill();
    let mut statuses = (0..10).map(|_| node.proxy.get("/").status);
    assert!(statuses.any(|status| status == 429), "{}", node.log());
    server.restart();
    wait_for("redis has a counter again", || {
        node.proxy.get("/");
        !server.keys().is_empty()
    });
}

/// Checks that a plugin with a limit of 100 goes on counting while its syncs get no response.
fn assert_counts_while_redis_hangs(plugin: &str, mut config: Value) {
    let (server, upstream) = (RedisServer::start(), Upstream::start("ok"));
    let node = Node::with_route_to(&upstream, &[]);
    config["redis"] = json!({"host": "127.0.0.1", "port": server.port, "timeout": 5000});
    config["sync_rate"] = json!(0.05);
    node.add_plugin(plugin, config);
    for _ in 0..5 {
        assert_eq!(node.proxy.get("/").status, 200);
    }
    wait_for("the requests are counted in Redis", || {
        let keys = server.keys();
        (keys.first()).is_some_and(|key| server.run::<u32>("GET", key) == 5)
    });

    // A request that waited for a sync would take almost as long as the timeout.
    let remaining = || {
        let (started, response) = (Instant::now(), node.proxy.get("/"));
        assert!(started.elapsed() < Duration::from_secs(4), "{plugin}");
        let remaining = response.header("RateLimit-Remaining");
        remaining.and_then(|remaining| remaining.parse::<u32>().ok())
    };
    wait_for("the node has read the count", || {
        remaining() == Some(100 - upstream.requests().len() as u32)
    });

    server.signal(Signal::SIGSTOP);
    for left in (0..100 - upstream.requests().len() as u32).rev() {
        assert_eq!(remaining(), Some(left), "{plugin}");
    }
    wait_for("the sync has failed", || {
        assert_eq!(node.proxy.get("/").status, 429, "{plugin}");
        node.log().contains("no response within")
    });
    assert_eq!(node.proxy.get("/").status, 429, "{plugin}");
}

#[test]
#[ignore = "needs redis"]
fn synced_counters_continue_from_their_last_values_while_redis_hangs() {
    let year = json!({"limit": [100], "window_size": [31_536_000], "strategy": "redis"});
    std::thread::scope(|scope| {
        for (plugin, config) in [
            ("rate-limiting", json!({"year": 100, "policy": "redis"})),
            ("rate-limiting-advanced", year),
        ] {
            scope.spawn(move || assert_counts_while_redis_hangs(plugin, config));
        }
    });
}

#[test]
fn requests_fail_while_a_server_that_they_need_is_away() {
    let upstream = Upstream::start("ok");
    let node = Node::with_route_to(&upstream, &[]);
    let (hung, _connections) = Upstream::manual();
    let [gone] = free_ports();
    let mut paths = Vec::new();
    for server in [hung.address, gone] {
        let (url, port) = (format!("http://{server}"), server.port());
        for (plugin, config) in [
            ("openid-connect", json!({"issuer": url, "timeout": 100})),
            (
                "oauth2-introspection",
                json!({"introspection_url": url, "authorization_value": "x", "timeout": 100}),
            ),
            (
                "opa",
                json!({"opa_host": "127.0.0.1", "opa_port": port, "opa_path": "/a"}),
            ),
            (
                "aws-lambda",
                json!({"host": "127.0.0.1", "port": port, "disable_https": true, "timeout": 100,
                    "aws_region": "eu-central-1", "aws_key": "k", "aws_secret": "s",
                    "function_name": "f"}),
            ),
            (
                "azure-functions",
                json!({"appname": "127", "hostdomain": format!("0.0.1:{port}"), "https": false,
                    "functionname": "f", "timeout": 100}),
            ),
        ] {
            let name = format!("{plugin}-{port}");
            let path = format!("/{name}");
            let route = json!({"name": name, "paths": [path]});
            node.admin.add("/services/s/routes", route);
            let plugin = json!({"name": plugin, "config": config});
            node.admin.add(&format!("/routes/{name}/plugins"), plugin);
            paths.push(path);
        }
    }
    let started = Instant::now();
    std::thread::scope(|scope| {
        for path in &paths {
            let client = node.proxy;
            scope.spawn(move || {
                let headers = [("Authorization", "Bearer a.b.c")];
                let response = client.send("GET", path, &headers, "");
                assert_eq!(response.status, 500, "{path}");
            });
        }
    });
    assert!(started.elapsed() < Duration::from_secs(20));
    assert_eq!(upstream.count(), 0);
}
