//! gRPC with tonic as the client and the server. `tests/stock/grpc` has more, with other libraries.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures_util::{Stream, StreamExt, future, stream};
use http::uri::PathAndQuery;
use serde_json::json;
use support::http2::run;
use support::{HTTP2, Node, PATIENCE, free_ports};
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{BoxFuture, BoxStream, Service};
use tonic::metadata::BinaryMetadataValue;
use tonic::server::StreamingService;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Request, Response, Status, Streaming};

const LARGE: usize = 20_000_000;

/// Messages are plain bytes.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&item);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }
}

/// Returns each message and `token-bin`. Fails at the message `fail`.
struct EchoMethod;

impl StreamingService<Bytes> for EchoMethod {
    type Response = Bytes;
    type ResponseStream = BoxStream<Bytes>;
    type Future = Ready<Result<Response<BoxStream<Bytes>>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let token = request.metadata().get_bin("token-bin").cloned();
        let messages: BoxStream<Bytes> =
            Box::pin(request.into_inner().map(|message| match message {
                Ok(text) if text == "fail" => {
                    Err(Status::with_details(Code::Aborted, "100% später", text))
                }
                other => other,
            }));
        let mut response = Response::new(messages);
        response
            .metadata_mut()
            .insert_bin("token-bin", token.expect("metadata"));
        ready(Ok(response))
    }
}

#[derive(Clone, Default)]
struct EchoServer {
    calls: Arc<AtomicUsize>,
}

impl Service<http::Request<Body>> for EchoServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let mut grpc = tonic::server::Grpc::new(BytesCodec).max_decoding_message_size(LARGE);
        Box::pin(async move { Ok(grpc.streaming(EchoMethod, request).await) })
    }
}

/// Starts a server and a gateway, and connects to the gateway.
async fn connect() -> (Node, Channel) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let url = format!("grpc://{}", listener.local_addr().expect("an address"));
    tokio::spawn(
        Server::builder().serve_with_incoming(EchoServer::default(), TcpIncoming::from(listener)),
    );
    let node = Node::start(&[HTTP2]);
    node.admin
        .add("/services", json!({"name": "s", "url": url}));
    let route = json!({"protocols": ["grpc"], "paths": ["/demo.Echo/"]});
    node.admin.add("/services/s/routes", route);
    let endpoint = Endpoint::from_shared(format!("http://{}", node.proxy.address)).expect("a URL");
    let channel = endpoint.connect().await.expect("a connection");
    (node, channel)
}

async fn call(
    channel: &Channel,
    messages: impl Stream<Item = Bytes> + Send + 'static,
) -> Result<Streaming<Bytes>, Status> {
    let mut client = tonic::client::Grpc::new(channel.clone()).max_decoding_message_size(LARGE);
    client.ready().await.expect("a connection");
    let (mut request, token) = (
        Request::new(messages),
        BinaryMetadataValue::from_bytes(b"\0\xff"),
    );
    request
        .metadata_mut()
        .insert_bin("token-bin", token.clone());
    let path = PathAndQuery::from_static("/demo.Echo/Chat");
    let response = client.streaming(request, path, BytesCodec).await?;
    assert_eq!(response.metadata().get_bin("token-bin"), Some(&token));
    Ok(response.into_inner())
}

#[test]
fn a_call_is_full_duplex_and_ends_with_the_status_of_the_server() {
    run(async {
        let (_node, channel) = connect().await;
        let (sender, mut queue) = tokio::sync::mpsc::channel::<Bytes>(1);
        let messages = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let mut replies = call(&channel, messages)
            .await
            .expect("headers before any message");
        for text in ["one", "", "three"] {
            sender.send(text.into()).await.expect("an open call");
            assert_eq!(
                replies.message().await.expect("a reply"),
                Some(Bytes::from(text))
            );
        }
        sender.send("fail".into()).await.expect("an open call");
        let status = replies.message().await.expect_err("a failure");
        assert_eq!(
            (status.code(), status.message()),
            (Code::Aborted, "100% später")
        );
        assert_eq!(status.details(), b"fail");
    });
}

#[test]
fn concurrent_calls_of_any_size_get_their_own_reply() {
    run(async {
        let (_node, channel) = connect().await;
        let channel = &channel;
        let calls = std::iter::once(LARGE).chain(0..100).map(|size| async move {
            let sent = Bytes::from(vec![size as u8; size]);
            let mut replies = call(channel, stream::iter([sent.clone()]))
                .await
                .expect("headers");
            assert!(
                replies.message().await.expect("a reply") == Some(sent),
                "{size}"
            );
            assert_eq!(replies.message().await.expect("OK"), None);
        });
        future::join_all(calls).await;
    });
}

#[test]
fn a_rejection_is_a_status() {
    run(async {
        let (node, channel) = connect().await;
        node.admin.add("/plugins", json!({"name": "key-auth"}));
        let status = call(&channel, stream::pending()).await.expect_err("no key");
        assert_eq!(status.code(), Code::Unauthenticated);
    });
}

/// Starts a server. Awaiting the result stops it gracefully.
fn serve_at(address: SocketAddr, server: EchoServer) -> impl Future<Output = ()> {
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let mut listener = Some(
        TcpIncoming::bind(address)
            .expect("a free port")
            .with_nodelay(Some(true)),
    );
    let mut stopped = Box::pin(stopped);

    // The end of this stream closes the port, and makes tonic send GOAWAY.
    let incoming = stream::poll_fn(move |cx| {
        listener.take_if(|_| stopped.as_mut().poll(cx).is_ready());
        listener
            .as_mut()
            .map_or(Poll::Ready(None), |open| open.poll_next_unpin(cx))
    });
    let serving =
        Server::builder().serve_with_incoming_shutdown(server, incoming, future::pending());
    let serving = tokio::spawn(serving);

    async move {
        drop(stop);
        serving.await.expect("no panic").expect("a graceful stop");
    }
}

/// grpcio can't be the server here, as it may accept a call while it stops and never run it.
#[test]
fn no_call_fails_or_runs_twice_in_a_rolling_restart() {
    run(async {
        let (node, channel) = connect().await;
        let addresses: [SocketAddr; 2] = free_ports();
        let servers = [EchoServer::default(), EchoServer::default()];
        let mut running = [0, 1].map(|at| Some(serve_at(addresses[at], servers[at].clone())));
        let served = |at: usize| servers[at].calls.load(Ordering::Relaxed);

        node.admin.add("/upstreams", json!({"name": "pool"}));
        for address in addresses {
            node.admin.add(
                "/upstreams/pool/targets",
                json!({"target": address.to_string()}),
            );
        }
        node.admin
            .patch("/services/s", json!({"host": "pool"}))
            .expect(200);

        let (is_done, sent) = (Cell::new(false), Cell::new(0));
        let clients = future::join_all((0..4).map(|_| async {
            while !is_done.get() {
                let replies = call(&channel, stream::iter([Bytes::from("a")])).await;
                let mut replies = replies.expect("headers");
                assert_eq!(replies.message().await.expect("a reply"), Some("a".into()));
                assert_eq!(replies.message().await.expect("OK"), None);
                sent.set(sent.get() + 1);
            }
        }));
        let restarts = async {
            for at in [0, 1, 0, 1] {
                let before = [served(0), served(1)];
                while (0..2).any(|server| served(server) < before[server] + 10) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                running[at].take().expect("a server").await;
                running[at] = Some(serve_at(addresses[at], servers[at].clone()));
            }
            is_done.set(true);
        };

        let finished = tokio::time::timeout(PATIENCE, future::join(clients, restarts)).await;
        finished.expect("no call hangs");
        assert_eq!(served(0) + served(1), sent.get());
    });
}
