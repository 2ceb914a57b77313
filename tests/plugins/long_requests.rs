//! A long request doesn't keep the whole configuration that it began with.

use std::io::Write;
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

use serde_json::{Value, json};
use support::http2::{self, Frames};
use support::{
    Connection, Folder, HTTP2, Node, PATIENCE, Response, Upstream, free_ports, wait_for,
};

const EVENTS: &str = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n";

/// A node with a route whose streams tell whether their snapshot is still in memory. They look up
/// consumers in it for as long as anything else keeps it, and afterwards in the current one.
struct WatchedNode {
    node: Node,
    upstream: Upstream,
    accepted: Receiver<Connection>,
}

impl WatchedNode {
    fn start(settings: &[(&str, &str)]) -> Self {
        let (upstream, accepted) = Upstream::manual();
        let node = Node::with_route_to(&upstream, settings);
        let route = json!({"name": "watch", "paths": ["/watch"]});
        node.admin.add("/services/s/routes", route);

        let code = "ngx.arg[1] = kong.client.load_consumer('late', true) and 'freed;' or 'kept;'";
        let plugin = json!({"name": "post-function", "config": {"body_filter": [code]}});
        node.admin.add("/routes/watch/plugins", plugin);
        Self {
            node,
            upstream,
            accepted,
        }
    }

    /// Sends a request. Returns the connections of the client and of the upstream.
    fn open(&self, path: &str, headers: &str) -> (Connection, Connection) {
        let mut client = self.node.proxy.connect();
        client.send(format!("GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n"));
        (client, self.accepted.recv_timeout(PATIENCE).unwrap())
    }

    fn open_events(&self, path: &str) -> (Connection, Connection) {
        let (mut client, mut server) = self.open(path, "");
        server.send(EVENTS);
        client.read_until("\r\n\r\n");
        (client, server)
    }

    fn add_service(&self, name: &str, mut service: Value, route: Value) {
        service["name"] = name.into();
        self.node.admin.add("/services", service);
        self.node
            .admin
            .add(&format!("/services/{name}/routes"), route);
    }

    /// Makes a change, and waits until the snapshot from before is gone.
    fn assert_snapshot_is_freed(&self) {
        let (mut client, mut server) = self.open_events("/watch");
        self.node
            .admin
            .add("/consumers", json!({"username": "late"}));
        wait_for("the old snapshot is freed", || {
            server.send(":");
            client.read_until(";").contains("freed")
        });
    }
}

#[test]
fn event_streams_websockets_long_polls_and_grpc_calls_free_their_snapshot() {
    let watched = WatchedNode::start(&[HTTP2]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let service = json!({"url": format!("grpc://{}", silent.local_addr().unwrap())});
    let route = json!({"protocols": ["grpc"], "paths": ["/a.B/"], "strip_path": false});
    watched.add_service("grpc", service, route);
    let service = json!({"url": watched.upstream.url(), "read_timeout": 3_600_000});
    watched.add_service("poll", service, json!({"paths": ["/poll"]}));

    let _events = watched.open_events("/");
    let _poll = watched.open("/poll", "");
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n";
    let (mut client, mut server) = watched.open("/", upgrade);
    server.send(format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\n"));
    client.read_until("\r\n\r\n");

    http2::run(async {
        let mut call = Frames::open(watched.node.proxy.address).await;
        let headers = [("content-type", "application/grpc")];
        call.send(http2::post(1, "/a.B/Watch", &headers)).await;
        let _unanswered = silent.accept().unwrap();
        watched.assert_snapshot_is_freed();
    });

    server.send(b"\x81\x02hi");
    client.expect(b"\x81\x02hi");
}

#[test]
fn a_tcp_session_frees_its_snapshot() {
    let [address] = free_ports();
    let watched = WatchedNode::start(&[("stream_listen", &address.to_string())]);
    let service = json!({"url": format!("tcp://{}", watched.upstream.address)});
    let route = json!({"protocols": ["tcp"], "destinations": [{"port": address.port()}]});
    watched.add_service("tcp", service, route);

    let mut client = Connection::open(address).unwrap();
    client.send("GET / HTTP/1.1\r\n\r\n");
    let mut server = watched.accepted.recv_timeout(PATIENCE).unwrap();
    watched.assert_snapshot_is_freed();

    server.send("still open");
    client.expect("still open");
}

#[test]
fn a_stream_is_logged_with_its_entities_even_if_they_were_deleted() {
    let (watched, folder) = (WatchedNode::start(&[]), Folder::create());
    let (admin, log) = (&watched.node.admin, folder.path("requests.log"));
    let service = json!({"url": watched.upstream.url()});
    watched.add_service("old", service, json!({"name": "old", "paths": ["/old"]}));
    admin.add("/consumers", json!({"username": "old"}));
    for plugin in [
        json!({"name": "key-auth", "config": {"anonymous": "old"}}),
        json!({"name": "file-log", "config": {"path": log}}),
    ] {
        admin.add("/routes/old/plugins", plugin);
    }

    let stream = watched.open_events("/old");
    watched.assert_snapshot_is_freed();
    for entity in ["routes", "services", "consumers"] {
        assert_eq!(admin.delete(&format!("/{entity}/old")).status, 204);
    }
    drop(stream);

    let mut record = Value::Null;
    wait_for("the stream is logged", || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        record = serde_json::from_str(&text).unwrap_or_default();
        record.is_object()
    });
    assert_eq!(record["route"]["name"], "old");
    assert_eq!(record["service"]["name"], "old");
    assert_eq!(record["consumer"]["username"], "old");
}

/// An MCP server with sessions. The receiver gets each stream of notifications that is opened.
fn mcp_server() -> (Upstream, Receiver<Connection>) {
    let (opened, streams) = mpsc::channel();
    let server = Upstream::serve(move |request, connection| {
        if request.method == "GET" {
            connection.write_all(EVENTS.as_bytes())?;
            let _ = opened.send(Connection::of(connection.stream().try_clone()?)?);
            return Err(std::io::ErrorKind::Other.into());
        }

        let message: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let result = json!({"protocolVersion": "2025-06-18",
            "capabilities": {"tools": {"listChanged": true}},
            "serverInfo": {"name": "test", "version": "1"}});
        let body = json!({"jsonrpc": "2.0", "id": message["id"], "result": result});
        let response = match message["method"].as_str() {
            Some("initialize") => Response::ok(body.to_string())
                .with("Content-Type", "application/json")
                .with("Mcp-Session-Id", "1"),
            _ => Response {
                status: if message["id"].is_null() { 202 } else { 400 },
                ..Response::ok("")
            },
        };
        connection.write_all(&response.to_bytes(&request.method))
    });
    (server, streams)
}

#[test]
fn an_mcp_listeners_stream_frees_its_snapshot_and_can_still_reconnect() {
    let (watched, (server, streams)) = (WatchedNode::start(&[]), mcp_server());
    let node = &watched.node;
    for (name, config) in [
        ("source", json!({"mode": "upstream-server"})),
        ("mcp", json!({"mode": "listener", "server": {"tag": "all"}})),
    ] {
        let route = json!({"name": name, "paths": [format!("/{name}")]});
        watched.add_service(name, json!({"url": server.url()}), route);
        let plugin = json!({"name": "ai-mcp-proxy", "tags": ["all"], "config": config});
        node.admin.add(&format!("/routes/{name}/plugins"), plugin);
    }

    let params = json!({"protocolVersion": "2025-06-18", "capabilities": {},
        "clientInfo": {"name": "test", "version": "1"}});
    let message = json!({"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": params});
    let initialized = node.proxy.post("/mcp", message);
    initialized.expect(200);
    let session = initialized.header("Mcp-Session-Id").unwrap();

    let mut client = node.proxy.connect();
    client.send(format!(
        "GET /mcp HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\
         Mcp-Session-Id: {session}\r\n\r\n"
    ));
    assert!(client.read_until("\r\n\r\n").starts_with("HTTP/1.1 200"));
    let first = streams.recv_timeout(PATIENCE).unwrap();
    watched.assert_snapshot_is_freed();

    // The next stream must pass the plugins that the route has by then.
    node.add_plugin("correlation-id", json!({"header_name": "Later"}));
    drop(first);
    let _second = streams.recv_timeout(PATIENCE).unwrap();
    assert!(server.requests().last().unwrap().header("Later").is_some());
    client.read_until("notifications/tools/list_changed");
}
