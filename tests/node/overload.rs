//! A service that hangs leaves connections for the others, without any configuration.

use std::collections::HashSet;
use std::io::Write;
use std::net::TcpListener;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use serde_json::json;
use support::http2::{self, Frames, GOAWAY, HEADERS};
use support::{
    Client, Connection, HTTP2, Node, PATIENCE, Response, Upstream, free_ports, wait_for,
};

use crate::handover::EventStream;

const CLIENTS: &str = "client_connections";
const UPSTREAMS: &str = "upstream_connections";
/// This is more than a node with 512 descriptors has connections.
const MANY: usize = 250;
const HANGING_REQUEST: &str = "GET /hanging HTTP/1.1\r\nHost: a\r\n\r\n";

/// A node with the services `hanging` and `healthy`. They share one server, and so its idle
/// connections. The healthy one responds with the address of the gateway's end of the connection.
fn start(settings: &[(&str, &str)]) -> (Node, Upstream) {
    start_limited("-n 512", settings)
}

/// The same for tests that count on the order and the number of HTTP/1 connections.
fn start_with_one_worker() -> (Node, Upstream) {
    start_limited(
        "-n 512",
        &[("nginx_worker_processes", "1"), ("proxy_listen", "PROXY")],
    )
}

fn start_limited(ulimit: &str, settings: &[(&str, &str)]) -> (Node, Upstream) {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("the hard limit can be reached");

    let upstream = Upstream::serve(|request, connection| {
        if request.header("X-Forwarded-Path") != Some("/healthy") {
            return Ok(());
        }
        let peer = connection.stream().peer_addr()?.to_string();
        connection.write_all(&Response::ok(peer).to_bytes("GET"))
    });

    let node = Node::start_limited(ulimit, &[&[HTTP2], settings].concat());
    for name in ["hanging", "healthy"] {
        let service = json!({"name": name, "url": upstream.url(), "read_timeout": 600_000});
        node.admin.add("/services", service);
        let route = json!({"paths": [format!("/{name}")]});
        node.admin.add(&format!("/services/{name}/routes"), route);
    }
    (node, upstream)
}

fn of_hanging(node: &Node, metric: &str, resource: &str) -> usize {
    let labels = format!("resource=\"{resource}\",service=\"hanging\"");
    node.metric(&format!("troop_service_{metric}{{{labels}}}")) as usize
}

fn held(node: &Node, resource: &str) -> usize {
    of_hanging(node, "resources_held", resource)
}

fn rejected(node: &Node, resource: &str) -> usize {
    of_hanging(node, "overload_rejections_total", resource)
}

/// Sends requests on new connections. Each has reached the upstream or was rejected before the
/// next few follow.
fn hang(node: &Node, upstream: &Upstream, client: Client) -> Vec<Connection> {
    let mut connections = Vec::new();
    while connections.len() < MANY {
        for _ in 0..10 {
            let mut connection = client.connect();
            connection.send(HANGING_REQUEST);
            connections.push(connection);
        }
        wait_for("each request waits or is rejected", || {
            let rejected = rejected(node, CLIENTS) + rejected(node, UPSTREAMS);
            upstream.count() + rejected == connections.len()
        });
    }
    connections
}

fn assert_healthy(node: &Node) {
    for _ in 0..10 {
        assert_eq!(node.proxy.get("/healthy").status, 200);
    }
}

#[test]
fn a_hanging_service_gets_most_client_connections_but_not_the_last() {
    let (node, upstream) = start(&[]);
    let connections = hang(&node, &upstream, node.proxy);
    assert_healthy(&node);
    let limit = node.metric("troop_connections_limit") as usize;
    assert!((limit * 8 / 10..limit).contains(&held(&node, CLIENTS)));

    // What the service holds still counts after it has changed.
    let before = held(&node, CLIENTS);
    node.admin
        .patch("/services/hanging", json!({"retries": 1}))
        .expect(200);
    node.reload();
    assert_eq!(held(&node, CLIENTS), before);

    drop(connections);
    wait_for("all is released", || {
        held(&node, CLIENTS) + held(&node, UPSTREAMS) == 0
    });
}

#[test]
fn a_burst_of_rejected_requests_does_not_hold_back_another_busy_service() {
    let (node, upstream) = start_with_one_worker();
    let (events, requests) = Upstream::manual();
    let routes = json!({"paths": ["/events"]});
    node.admin
        .add("/services", json!({"name": "events", "url": events.url()}));
    node.admin.add("/services/events/routes", routes);
    let _streams = Vec::from_iter((0..15).map(|_| EventStream::open(&node, &requests)));
    let _connections = hang(&node, &upstream, node.proxy);

    // The worker finds all of these requests at once, as it does when it is short of CPU time.
    node.signal(Signal::SIGSTOP);
    let send = |request: &str| {
        let mut connection = node.proxy.connect();
        connection.send(request);
        connection
    };
    let mut burst = Vec::new();
    for _ in 0..3 {
        burst.extend((0..11).map(|_| send(HANGING_REQUEST)));
        burst.push(send("GET /events HTTP/1.1\r\nHost: a\r\n\r\n"));
    }
    node.signal(Signal::SIGCONT);

    let arrivals = (0..3).map_while(|_| requests.recv_timeout(PATIENCE).ok());
    assert_eq!(Vec::from_iter(arrivals).len(), 3);
}

/// Opens streams to another service, which need more connections than were left free.
fn assert_streams_find_room(node: &Node, resource: &str) {
    let (events, requests) = Upstream::manual();
    node.admin
        .add("/services", json!({"name": "events", "url": events.url()}));
    node.admin
        .add("/services/events/routes", json!({"paths": ["/events"]}));

    let before = held(node, resource);
    let streams = (0..before / 7).map(|_| EventStream::open(node, &requests));
    for mut stream in Vec::from_iter(streams) {
        stream.check();
    }

    assert!((before * 3 / 4..before).contains(&held(node, resource)));
    assert_healthy(node);
}

#[test]
fn a_hanging_service_gives_back_the_client_connections_that_streams_need() {
    let (node, upstream) = start(&[("nginx_worker_processes", "1")]);
    let _connections = hang(&node, &upstream, node.proxy);
    assert_streams_find_room(&node, CLIENTS);
}

#[test]
fn a_rejected_client_gets_503_and_an_alert_names_the_service() {
    // A single worker accepts connections in their order.
    let (node, upstream) = start_with_one_worker();
    let _connections = hang(&node, &upstream, node.proxy);

    // These take what was left of the service's share, in case some is.
    let _others: Vec<_> = (0..10).map(|_| node.proxy.connect()).collect();
    let mut client = node.proxy.connect();
    client.send(HANGING_REQUEST);
    let response = client.response();
    assert_eq!(
        (response.status, response.header("Connection")),
        (503, Some("close"))
    );

    wait_for("there is an alert", || {
        let alerts = node.admin.get("/alerts").json();
        alerts["data"]
            .as_array()
            .expect("a list")
            .iter()
            .any(|alert| {
                alert["entity"]["kind"] == "services"
                    && alert["message"] == "hanging has used up its share of client connections"
            })
    });
}

#[test]
fn a_hanging_tcp_service_leaves_connections_for_http() {
    let [port] = free_ports();
    let (node, upstream) = start(&[("stream_listen", &port.to_string())]);
    let routes = node.admin.get("/services/hanging/routes").json();
    let route = routes["data"][0]["id"].as_str().expect("an ID");
    assert_eq!(node.admin.delete(&format!("/routes/{route}")).status, 204);
    node.admin
        .patch("/services/hanging", json!({"protocol": "tcp"}))
        .expect(200);
    let route = json!({"protocols": ["tcp"], "destinations": [{"port": port.port()}]});
    node.admin.add("/services/hanging/routes", route);

    let _connections = hang(&node, &upstream, Client::to(port));
    assert_healthy(&node);
}

#[test]
fn http2_streams_to_a_hanging_service_leave_upstream_connections() {
    let (node, upstream) = start(&[("nginx_worker_processes", "1")]);
    http2::run(async {
        let mut connections = Vec::new();
        for _ in 0..3 {
            let mut connection = Frames::open(node.proxy.address).await;
            for stream in 0..100 {
                connection
                    .send(http2::get(2 * stream + 1, "/hanging"))
                    .await;
            }
            connections.push(connection);
        }
        wait_for("each request waits or is rejected", || {
            upstream.count() + rejected(&node, UPSTREAMS) == 300
        });
        assert!(held(&node, CLIENTS) <= 3, "streams share their connection");

        // The hanging service neither takes nor closes the idle connection of the healthy one.
        let mut peers = HashSet::new();
        for _ in 0..20 {
            let response = node.proxy.get("/healthy");
            assert_eq!(response.status, 200);
            peers.insert(response.text());
            assert_eq!(node.proxy.get("/hanging").status, 503);
        }
        assert!(peers.len() < 20, "connections are reused");

        assert_streams_find_room(&node, UPSTREAMS);
    });
}

#[test]
fn an_http2_client_that_is_turned_away_is_asked_to_leave() {
    let (node, upstream) = start(&[]);
    http2::run(async {
        let mut connections = Vec::new();
        while rejected(&node, CLIENTS) == 0 {
            let mut connection = Frames::open(node.proxy.address).await;
            connection.send(http2::get(1, "/hanging")).await;
            connections.push(connection);
            wait_for("the request waits or is rejected", || {
                upstream.count() == connections.len() || rejected(&node, CLIENTS) > 0
            });
        }

        let last = connections.last_mut().expect("connections");
        assert_eq!(
            last.until(|frame| frame.kind == HEADERS).await.status(),
            "503"
        );
        last.until(|frame| frame.kind == GOAWAY).await;
        assert_healthy(&node);
    });
}

/// Sends more requests to the hanging service than the node has descriptors, on few connections.
async fn open_600_streams(node: &Node) -> Vec<Frames> {
    let mut connections = Vec::new();
    for _ in 0..6 {
        let mut connection = Frames::open(node.proxy.address).await;
        for stream in 0..100 {
            let request = http2::get(2 * stream + 1, "/hanging");
            connection.send(request).await;
        }
        connections.push(connection);
    }
    connections
}

#[test]
fn servers_behind_ldap_and_lua_sockets_count_for_their_service() {
    let silent_server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = silent_server.local_addr().expect("an address").port();
    let function = |code: &str| json!({"name": "pre-function", "config": {"access": [code]}});

    let with_socket = vec![function(&format!(
        "local socket = ngx.socket.tcp()
         socket:settimeout(600000)
         socket:connect('127.0.0.1', {port})
         socket:receive()"
    ))];
    let with_ldap = vec![
        function(
            "local login = ngx.encode_base64(ngx.var.request_id .. ':password')
             kong.service.request.set_header('Authorization', 'ldap ' .. login)",
        ),
        json!({"name": "ldap-auth", "config": {"ldap_host": "127.0.0.1", "ldap_port": port,
            "base_dn": "dc=example", "attribute": "uid", "timeout": 600_000}}),
    ];

    for plugins in [with_socket, with_ldap] {
        let (node, _upstream) = start(&[("nginx_worker_processes", "1"), ("untrusted_lua", "on")]);
        for plugin in plugins {
            node.admin.add("/services/hanging/plugins", plugin);
        }

        http2::run(async {
            let _connections = open_600_streams(&node).await;
            wait_for("each request waits or is rejected", || {
                held(&node, UPSTREAMS) + rejected(&node, UPSTREAMS) == 600
            });
            assert_healthy(&node);
        });
        wait_for("all is released", || held(&node, UPSTREAMS) == 0);
    }
}

#[test]
fn a_login_server_that_hangs_counts_for_its_service() {
    let (node, upstream) = start(&[("nginx_worker_processes", "1")]);
    let config = json!({"url": upstream.url(), "timeout": 600_000});
    let plugin = json!({"name": "forward-auth", "config": config});
    node.admin.add("/services/hanging/plugins", plugin);

    http2::run(async {
        let _connections = open_600_streams(&node).await;
        wait_for("each request waits or is rejected", || {
            upstream.count() + rejected(&node, UPSTREAMS) == 600
        });

        assert!(upstream.count() < MANY, "{}", upstream.count());
        assert_healthy(&node);
    });
    wait_for("all is released", || held(&node, UPSTREAMS) == 0);
}

#[test]
fn rejected_uploads_make_room_for_other_clients() {
    let (node, upstream) = start_with_one_worker();
    let _connections = hang(&node, &upstream, node.proxy);
    let _others: Vec<_> = (0..10).map(|_| node.proxy.connect()).collect();

    // Each of these leaves its connection open, and never sends its body.
    let mut uploads = Vec::new();
    for _ in 0..100 {
        let mut upload = node.proxy.connect();
        upload.send("POST /hanging HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n");
        assert_eq!(upload.response().status, 503);
        uploads.push(upload);
    }

    assert_healthy(&node);
    assert!(!node.log().contains("new clients wait"));
}
