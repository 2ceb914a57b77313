//! Services and clients that take a node's connections and memory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use support::{Connection, JSON, Node};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The upstreams that cause trouble, and a thread for them and their clients.
pub struct Troubles {
    runtime: Runtime,
    /// This upstream reads requests, and sends nothing.
    hanging: TroubleServer,
    /// This one responds with 4 MB of JSON.
    large: TroubleServer,
    /// This one sends 100 kB on each gRPC stream, and then leaves it open.
    watched: TroubleServer,
}

struct TroubleServer {
    address: SocketAddr,
    connections: Arc<AtomicUsize>,
}

impl TroubleServer {
    fn start<F: Future<Output = Option<()>> + Send + 'static>(
        runtime: &Runtime,
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> Self {
        let _entered = runtime.enter();
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let listener: TcpListener = socket.listen(4096).expect("a listener");
        let address = listener.local_addr().expect("its address");

        let connections = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&connections);
        runtime.spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(serve(tcp));
            }
        });
        Self {
            address,
            connections,
        }
    }
}

impl Troubles {
    pub fn start() -> Self {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");

        let body = json!({"text": "x".repeat(4_000_000)}).to_string();
        let response = support::Response::ok(body).with("Content-Type", "application/json");
        let response = Bytes::from(response.to_bytes("GET"));
        Self {
            hanging: TroubleServer::start(&runtime, discard),
            large: TroubleServer::start(&runtime, move |tcp| respond(tcp, response.clone())),
            watched: TroubleServer::start(&runtime, serve_watches),
            runtime,
        }
    }

    /// Their services, as in a declarative file.
    pub fn services(&self) -> Vec<Value> {
        let transformer = json!({"add": {"json": ["added:yes"]}});
        let transformer = json!([{"name": "response-transformer", "config": transformer}]);
        let code = "local body = kong.response.get_raw_body() \
            if body then kong.response.set_raw_body(body) end";
        let function = json!([{"name": "post-function", "config": {"body_filter": [code]}}]);

        let all = [
            ("hanging", "http", &self.hanging, json!([])),
            ("uploads", "http", &self.hanging, json!([])),
            ("silent", "grpc", &self.hanging, json!([])),
            ("watched", "grpc", &self.watched, json!([])),
            ("transformed", "http", &self.large, transformer),
            ("scripted", "http", &self.large, function),
        ];
        Vec::from(all.map(|(name, protocol, server, plugins)| {
            json!({
                "name": name,
                "url": format!("{protocol}://{}", server.address),
                // The requests for the hanging service time out within a wave, and are retried.
                "read_timeout": if name == "hanging" { 10_000 } else { 60_000 },
                "plugins": plugins,
                "routes": [{"paths": [format!("/{name}")], "protocols": [protocol]}],
            })
        }))
    }

    /// Starts the clients of all troubles, within three seconds. Dropping the result ends them.
    pub fn wave(&self, node: &Node) -> JoinSet<Option<()>> {
        let _entered = self.runtime.enter();
        let (mut clients, proxy) = (JoinSet::new(), node.proxy);

        for (count, method, path, size) in [
            (300, "POST", "/uploads", 500_000),
            (40, "GET", "/transformed", 0),
            (130, "GET", "/scripted", 0),
            (2_200, "GET", "/hanging", 0),
        ] {
            let request = Bytes::from(proxy.request(method, path, &[], &vec![b'x'; size]));
            for number in 0..count {
                let delay = Duration::from_secs(3) * number / count;
                clients.spawn(never_read(proxy.address, request.clone(), delay));
            }
        }

        for (connections, streams, path, media_type) in [
            (2, 75, "/watched", "application/grpc"),
            (1, 10, "/silent", "application/grpc"),
            (10, 100, "/hanging", "text/plain"),
        ] {
            for _ in 0..connections {
                clients.spawn(open_streams(proxy.address, streams, path, media_type));
            }
        }
        clients
    }

    /// Fails if a trouble never got as far as its upstream, as the trial would then prove nothing.
    pub fn assert_reached(&self) {
        for (server, least) in [
            (&self.hanging, 1_000),
            (&self.large, 10),
            (&self.watched, 1),
        ] {
            let connections = server.connections.load(Ordering::Relaxed);
            assert!(connections >= least, "{connections} of {least} connections");
        }
    }
}

async fn discard(mut tcp: TcpStream) -> Option<()> {
    let discarded = tokio::io::copy(&mut tcp, &mut tokio::io::sink()).await;
    discarded.ok().map(drop)
}

async fn respond(mut tcp: TcpStream, response: Bytes) -> Option<()> {
    let mut head = Vec::new();
    while tcp.read_buf(&mut head).await.ok()? > 0 {
        if head.ends_with(b"\r\n\r\n") {
            head.clear();
            tcp.write_all(&response).await.ok()?;
        }
    }
    Some(())
}

async fn serve_watches(tcp: TcpStream) -> Option<()> {
    let mut connection = h2::server::handshake(tcp).await.ok()?;
    let message = [&[0][..], &100_000u32.to_be_bytes(), &vec![0; 100_000]].concat();
    let message = Bytes::from(message);

    loop {
        let (_, mut responder) = connection.accept().await?.ok()?;
        let response = http::Response::builder().header("content-type", "application/grpc");
        let mut stream = responder
            .send_response(response.body(()).ok()?, false)
            .ok()?;
        stream.send_data(message.clone(), false).ok()?;
        tokio::spawn(std::future::poll_fn(move |cx| stream.poll_reset(cx)));
    }
}

/// Sends a request, and keeps the connection without reading from it.
async fn never_read(proxy: SocketAddr, request: Bytes, delay: Duration) -> Option<()> {
    sleep(delay).await;
    let socket = TcpSocket::new_v4().expect("a descriptor");
    socket.set_recv_buffer_size(4096).expect("a small buffer");

    let mut tcp = socket.connect(proxy).await.ok()?;
    tcp.write_all(&request).await.ok()?;
    std::future::pending().await
}

/// Sends requests on one HTTP/2 connection, whose windows have room for all responses.
async fn open_streams(proxy: SocketAddr, count: usize, path: &str, media_type: &str) -> Option<()> {
    let tcp = TcpStream::connect(proxy).await.ok()?;
    let handshake = h2::client::Builder::new()
        .initial_window_size(1 << 20)
        .initial_connection_window_size(1 << 30)
        .handshake::<_, Bytes>(tcp);
    let (sender, connection) = handshake.await.ok()?;

    let mut streams = Vec::new();
    for _ in 0..count {
        let request = http::Request::post(format!("http://{proxy}{path}"));
        let request = request.header("content-type", media_type).body(()).ok()?;
        streams.push(
            sender
                .clone()
                .send_request(request, true)
                .expect("a stream"),
        );
    }
    connection.await.ok()
}

/// Asks for the tools of 1,000 operations, whose 200 schemas each refer to 12 others.
pub fn start_conversion(node: &Node) -> Connection {
    let reference = |n: usize| json!({"$ref": format!("#/components/schemas/s{}", n % 200)});
    let schemas = Map::from_iter((0..200).map(|n| {
        let fields = Map::from_iter((1..=12).map(|k| (format!("f{k}"), reference(n + k))));
        (
            format!("s{n}"),
            json!({"type": "object", "properties": fields}),
        )
    }));
    let paths = Map::from_iter((0..1_000).map(|n| {
        let body = json!({"content": {"application/json": {"schema": reference(n)}}});
        (format!("/p{n}"), json!({"post": {"requestBody": body}}))
    }));
    let spec = json!({"openapi": "3.0.3", "paths": paths, "components": {"schemas": schemas}});
    let body = json!({"spec": spec.to_string()}).to_string();

    let (mut client, path) = (node.admin.connect(), "/ai-mcp-proxy/openapi");
    client.send(node.admin.request("POST", path, JSON, body.as_bytes()));
    client
}
