//! A burst that exceeds a healthy service's share of connections is queued, and not rejected.

use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use serde_json::json;
use support::http2::{self, Frames, HEADERS};
use support::{Connection, HTTP2, Node, Response, Upstream, free_ports, wait_for};

/// This is more than a node with 512 descriptors has connections.
const MANY: usize = 250;
/// The healthy upstream takes this long, so that the requests of a burst overlap.
const LATENCY: Duration = Duration::from_millis(200);
/// This is longer than a fast service may go without progress.
const SLOW: Duration = Duration::from_secs(3);
const KEEP_ALIVE: &str = "GET /healthy HTTP/1.1\r\nHost: a\r\n\r\n";
const CLOSE: &str = "GET /healthy HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
const HANGING: &str = "GET /hanging HTTP/1.1\r\nHost: a\r\n\r\n";

fn healthy_upstream() -> Upstream {
    upstream_with(LATENCY)
}

fn upstream_with(latency: Duration) -> Upstream {
    Upstream::respond(move |_| {
        std::thread::sleep(latency);
        Response::ok("ok")
    })
}

/// A node with the services `healthy` and `hanging`, each with a route of the same name.
fn start(settings: &[(&str, &str)]) -> Node {
    let hanging = Upstream::serve(|_, _| Ok(()));
    start_with(
        settings,
        vec![("healthy", healthy_upstream()), ("hanging", hanging)],
    )
}

fn start_with(settings: &[(&str, &str)], services: Vec<(&str, Upstream)>) -> Node {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("the hard limit can be reached");

    let node = Node::start_limited("-n 512", &[&[HTTP2], settings].concat());
    for (name, upstream) in services {
        let service = json!({"name": name, "url": upstream.url()});
        node.admin.add("/services", service);
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        node.admin.add(&format!("/services/{name}/routes"), route);
    }
    node
}

/// Sends a request on each of many new connections. The node finds all of them at once.
fn burst(node: &Node, count: usize, request: &str) -> Vec<Connection> {
    node.signal(Signal::SIGSTOP);
    let send = |_| {
        let mut connection = node.proxy.connect();
        connection.send(request);
        connection
    };
    let connections = (0..count).map(send).collect();
    node.signal(Signal::SIGCONT);
    connections
}

fn assert_all_succeed(connections: &mut [Connection]) {
    let statuses = connections
        .iter_mut()
        .map(|client| client.response().status);
    let failures: Vec<_> = statuses.filter(|status| *status != 200).collect();
    assert!(failures.is_empty(), "{failures:?}");
}

/// Keeps this many connections busy for several requests each.
fn assert_keep_alive_clients_succeed(node: &Node, count: usize) {
    let mut clients = burst(node, count, KEEP_ALIVE);
    for _ in 0..3 {
        for client in &mut clients {
            assert_eq!(client.response().status, 200);
            client.send(KEEP_ALIVE);
        }
    }
    assert_all_succeed(&mut clients);
}

#[test]
fn more_clients_than_the_node_has_connections_are_served() {
    let node = start(&[]);
    assert_all_succeed(&mut burst(&node, MANY, CLOSE));
}

#[test]
fn busy_keep_alive_connections_may_fill_the_node() {
    let node = start(&[]);
    let limit = node.metric("troop_connections_limit") as usize;
    assert_keep_alive_clients_succeed(&node, limit - 2);
}

/// Sends more requests than the node has connections to upstreams, on few connections.
fn assert_http2_streams_succeed(node: &Node) {
    http2::run(async {
        let mut connections = Vec::new();
        for _ in 0..3 {
            connections.push(Frames::open(node.proxy.address).await);
        }
        for connection in &mut connections {
            let requests = (0..100).flat_map(|stream| http2::get(2 * stream + 1, "/healthy"));
            connection.send(requests.collect::<Vec<_>>()).await;
        }

        for connection in &mut connections {
            for _ in 0..100 {
                let response = connection.until(|frame| frame.kind == HEADERS).await;
                assert_eq!(response.status(), "200");
            }
        }
    });
}

#[test]
fn http2_streams_wait_for_upstream_connections() {
    assert_http2_streams_succeed(&start(&[]));
}

/// Starts an HTTP/2 server that only allows one stream on each connection.
fn server_without_multiplexing() -> SocketAddr {
    async fn serve(tcp: tokio::net::TcpStream) -> Option<()> {
        let mut builder = h2::server::Builder::new();
        let handshake = builder.max_concurrent_streams(1).handshake::<_, Bytes>(tcp);
        let mut connection = handshake.await.ok()?;
        loop {
            let (_, mut responder) = connection.accept().await?.ok()?;
            tokio::spawn(async move {
                tokio::time::sleep(LATENCY).await;
                responder.send_response(http::Response::new(()), true).ok();
            });
        }
    }

    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("its address");
    listener.set_nonblocking(true).expect("a socket");
    std::thread::spawn(move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(serve(tcp));
            }
        });
    });
    address
}

#[test]
fn requests_wait_for_http2_connections_to_upstreams() {
    let node = start(&[]);
    let url = format!("http://{}", server_without_multiplexing());
    let service = json!({"url": url, "tags": ["troop:http2"]});
    node.admin.patch("/services/healthy", service).expect(200);

    assert_http2_streams_succeed(&node);
}

#[test]
fn calls_of_plugins_wait_for_connections() {
    let node = start(&[]);
    let config = json!({"url": healthy_upstream().url(), "timeout": 600_000});
    let plugin = json!({"name": "forward-auth", "config": config});
    node.admin.add("/routes/healthy/plugins", plugin);
    assert_http2_streams_succeed(&node);
}

#[test]
fn slow_uploads_in_temporary_files_wait_for_upstream_connections() {
    let node = start(&[("request_buffer_memory", "64k")]);
    let count = node.metric("troop_connections_limit") as usize * 8 / 10;
    let head = "POST /healthy HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let start = format!("{head}9000\r\n{}\r\n", "x".repeat(0x9000));
    let mut clients = burst(&node, count, &start);

    // The uploads take longer than a service may go without progress.
    for _ in 0..3 {
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(node.proxy.get("/healthy").status, 200);
    }
    for client in &mut clients {
        client.send("0\r\n\r\n");
    }
    assert_all_succeed(&mut clients);
}

#[test]
fn a_mirror_that_hangs_gives_up_its_connections() {
    let node = start(&[]);
    let config = json!({"mirrors": [{"service": "hanging"}], "timeout": 600_000});
    let plugin = json!({"name": "request-mirror", "config": config});
    node.admin.add("/routes/healthy/plugins", plugin);

    assert_keep_alive_clients_succeed(&node, 100);
    wait_for("copies are canceled", || {
        assert_all_succeed(&mut burst(&node, 100, CLOSE));
        let held = r#"{resource="upstream_connections",service="hanging"}"#;
        node.metric(&format!("troop_service_resources_held{held}")) < 100.0
    });
}

#[test]
fn a_burst_for_a_hanging_service_is_rejected_and_other_services_are_served() {
    let node = start(&[("nginx_worker_processes", "1")]);
    let mut flood = burst(&node, MANY, HANGING);

    assert_all_succeed(&mut burst(&node, 30, CLOSE));
    let last = flood.last_mut().expect("connections");
    assert_eq!(last.response().status, 503);
}

#[test]
fn the_queue_of_a_silent_service_gives_way_to_clients_of_another_one() {
    let stops_responding = Upstream::serve(|request, connection| match request.path.as_str() {
        "/fast" => connection.write_all(&Response::ok("ok").to_bytes("GET")),
        _ => Ok(()),
    });
    let node = start_with(
        &[("nginx_worker_processes", "1"), ("log_level", "debug")],
        vec![
            ("healthy", healthy_upstream()),
            ("hanging", stops_responding),
        ],
    );
    assert_eq!(node.proxy.get("/healthy").status, 200);
    assert_eq!(node.proxy.get("/hanging/fast").status, 200);

    let _flood = burst(&node, 2 * MANY, HANGING);
    assert_eq!(node.proxy.get("/healthy").status, 200);

    // The flood has made room without a wait for its service to stall.
    assert!(node.log().contains("a silent service gives way"));
}

#[test]
fn a_burst_waits_longer_for_a_service_that_is_known_to_be_slow() {
    let node = start(&[]);
    let slow = json!({"url": upstream_with(SLOW).url()});
    node.admin.patch("/services/healthy", slow).expect(200);
    assert_eq!(node.proxy.get("/healthy").status, 200);

    assert_all_succeed(&mut burst(&node, MANY, CLOSE));
}

#[test]
fn a_burst_waits_for_the_usual_time_of_its_service_beside_other_services() {
    let services = vec![
        ("healthy", upstream_with(SLOW)),
        ("other", healthy_upstream()),
    ];
    let node = start_with(&[], services);
    for path in ["/healthy", "/other"] {
        assert_eq!(node.proxy.get(path).status, 200);
    }

    assert_all_succeed(&mut burst(&node, MANY, CLOSE));
}

#[test]
fn the_first_burst_waits_for_a_slow_service_that_has_the_node_to_itself() {
    let node = start_with(&[], vec![("healthy", upstream_with(SLOW))]);
    assert_all_succeed(&mut burst(&node, MANY, CLOSE));
}

#[test]
fn tcp_sessions_wait_for_upstream_connections() {
    let [port] = free_ports();
    let node = start(&[("stream_listen", &port.to_string())]);
    let upstream = healthy_upstream().url().replace("http", "tcp");
    (node.admin).add("/services", json!({"name": "tcp", "url": upstream}));
    let route = json!({"protocols": ["tcp"], "destinations": [{"port": port.port()}]});
    node.admin.add("/services/tcp/routes", route);

    http2::run(async {
        // Streams leave the connections of clients free, and hold most of those to upstreams.
        let mut streams = Vec::new();
        for _ in 0..2 {
            let mut connection = Frames::open(node.proxy.address).await;
            let requests = (0..100).flat_map(|stream| http2::get(2 * stream + 1, "/hanging"));
            connection.send(requests.collect::<Vec<_>>()).await;
            streams.push(connection);
        }
        let held = r#"{resource="upstream_connections",service="hanging"}"#;
        wait_for("the streams have their connections", || {
            node.metric(&format!("troop_service_resources_held{held}")) > 120.0
        });

        let open = |_| {
            let mut session = Connection::open(port).expect("an open port");
            session.send(CLOSE);
            session
        };
        for mut session in (0..30).map(open).collect::<Vec<_>>() {
            assert_eq!(session.response().status, 200);
        }
    });
}

#[test]
fn many_slow_uploads_use_little_of_the_memory_for_bodies() {
    let node = start(&[("request_buffer_memory", "16m")]);
    let head = "POST /healthy HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let start = format!("{head}40000\r\n{}\r\n", "x".repeat(0x40000));
    let upload = |_| {
        let mut client = node.proxy.connect();
        client.send(&start);
        client
    };
    let mut clients: Vec<_> = (0..40).map(upload).collect();

    wait_for("most of the 10 MiB are in files", || {
        node.metric("troop_temp_file_bytes") >= f64::from(6 << 20)
    });
    assert!(node.metric("troop_request_buffer_bytes") <= f64::from(3 << 20));

    for client in &mut clients {
        client.send("0\r\n\r\n");
    }
    assert_all_succeed(&mut clients);
}

#[test]
fn small_uploads_stay_in_memory_if_they_get_no_file() {
    let unusable = "/dev/null/files";
    let without_files = [
        ("nginx_proxy_client_body_temp_path", unusable),
        ("temp_file_space", "1k"),
        ("request_temp_file_size", "1k"),
    ];
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let body: String = (0..50_000).map(|number| format!("{number:06}")).collect();
    let upload = format!("{head}{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
    let upstream = Upstream::respond(|request| Response::ok(request.body.clone()));

    for setting in without_files {
        // The body is larger than the part of this budget in which uploads usually stay.
        let settings = [("request_buffer_memory", "2m"), setting];
        let directory = tempfile::tempdir().expect("a directory");
        let prefix = directory.path().join("prefix");
        let node = Node::start_in(prefix, &settings, &[("TMPDIR", unusable)]);
        (node.admin).add("/services", json!({"name": "s", "url": upstream.url()}));
        (node.admin).add("/services/s/routes", json!({"paths": ["/"]}));

        let mut client = node.proxy.connect();
        client.send(&upload);

        let response = client.response();
        assert_eq!(response.status, 200, "{setting:?}");
        assert!(response.text() == body, "{setting:?}");
    }
}
