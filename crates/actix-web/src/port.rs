//! Serves the connections of one listener on one worker of the node's server.
//!
//! `HttpServer` reports a connection only after its TLS handshake or its first bytes, so silent
//! clients could occupy all places without being closed for others. This service is made of the
//! same parts, and monitors each connection from the start.

use std::fmt::Display;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_http::{HttpServiceBuilder, Protocol};
use actix_service::{Service, ServiceFactory, map_config};
use actix_web::App;
use actix_web::dev::AppConfig;
use futures_util::future::LocalBoxFuture;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use troop_proxy::server::worker::{ConnectionMonitor, Direction};
use troop_proxy::server::{ListenerOptions, connection};
use troop_proxy::socket::Stream;

use crate::connection::ConnectionHandle;
use crate::service::ProxyService;
use crate::stream::ClientStream;
use crate::worker::WebWorker;

/// How the connection preface of HTTP/2 starts (RFC 9113, section 3.4).
const HTTP2_PREFACE: [u8; 4] = *b"PRI ";

/// How long actix-web waits for a client to close its side of a connection, as in `HttpServer`.
/// After that, [`ClientStream`] goes on reading from a client that is still uploading.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection as the HTTP service of actix-web takes it.
type HttpConnection = (ClientStream, Protocol, Option<SocketAddr>);

/// Creates the service for the current thread. The futures of `stopped` must complete when the
/// server begins to stop.
pub async fn start<F: Future<Output = ()> + 'static>(
    proxy: ProxyService,
    options: Arc<ListenerOptions>,
    stopped: impl Fn() -> F + 'static,
) -> Result<impl Service<TcpStream, Response = (), Error = (), Future: 'static> + 'static, ()> {
    let worker = WebWorker::current(&proxy.group);

    let app = App::new().default_service(proxy);
    let http = HttpServiceBuilder::default()
        .keep_alive(worker.limits().keepalive_timeout)
        .client_request_timeout(worker.limits().header_timeout)
        .client_disconnect_timeout(DISCONNECT_TIMEOUT)
        // Otherwise, a request would go on after its client has left.
        .h1_allow_half_closed(false)
        .graceful_shutdown_signal(stopped)
        .on_connect_ext(ClientStream::on_connect)
        .finish(map_config(app, |()| AppConfig::default()));
    let http = http.new_service(()).await?;

    Ok(PortService(Rc::new(Port {
        worker,
        options,
        http,
    })))
}

struct PortService<S>(Rc<Port<S>>);

impl<S: Service<HttpConnection, Error: Display> + 'static> Service<TcpStream> for PortService<S> {
    type Response = ();
    type Error = ();
    type Future = LocalBoxFuture<'static, Result<(), ()>>;

    actix_service::always_ready!();

    fn call(&self, tcp: TcpStream) -> Self::Future {
        let port = Rc::clone(&self.0);
        let monitor = port.worker.state().watch();
        port.worker.make_room();

        Box::pin(async move {
            // The box frees the state of the handshake afterwards.
            let Some(connection) = Box::pin(port.open(tcp, monitor)).await else {
                return Ok(());
            };
            if let Err(error) = port.http.call(connection).await {
                tracing::debug!(%error, "a connection has ended with an error");
            }
            Ok(())
        })
    }
}

struct Port<S> {
    worker: Rc<WebWorker>,
    options: Arc<ListenerOptions>,
    http: S,
}

impl<S: Service<HttpConnection>> Port<S> {
    /// Waits until the connection is ready for HTTP, unless the node needs to close it first.
    async fn open(&self, tcp: TcpStream, monitor: Rc<ConnectionMonitor>) -> Option<HttpConnection> {
        let peer = tcp.peer_addr().ok()?;
        let opening = async {
            let worker = self.worker.server();
            let (stream, client) =
                connection::open(worker, tcp, peer, &self.options, &monitor).await?;
            let protocol = poll_fn(|cx| self.poll_protocol(cx, &stream, &monitor)).await?;
            Some((stream, client, protocol))
        };
        let must_close = poll_fn(|cx| {
            monitor.set_waker(cx);
            if monitor.must_close() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        let (stream, client, protocol) = tokio::select! {
            biased;
            () = must_close => {
                tracing::debug!(client = %peer, "closing a connection that has sent no request");
                return None;
            }
            opened = opening => opened?,
        };
        monitor.moved(Direction::Read);

        match ConnectionHandle::new(Rc::clone(&self.worker), stream.tcp(), client, monitor) {
            Ok(handle) => {
                let stream = ClientStream::new(stream, protocol, handle);
                Some((stream, protocol, Some(peer)))
            }
            Err(error) => {
                tracing::error!(%error, client = %peer, "cannot serve a connection");
                None
            }
        }
    }

    /// Finds the client's version of HTTP. Returns `None` if the client is gone or too slow.
    fn poll_protocol(
        &self,
        cx: &mut Context<'_>,
        stream: &Stream,
        monitor: &ConnectionMonitor,
    ) -> Poll<Option<Protocol>> {
        let is_http2 = match stream {
            Stream::Tls(tls) => tls.get_ref().1.alpn_protocol() == Some(b"h2"),
            Stream::Tcp(_) if !self.options.http2 => false,
            Stream::Tcp(tcp) => {
                let mut start = [0; HTTP2_PREFACE.len()];
                let limit = self.worker.limits().header_timeout;
                match tcp.poll_peek(cx, &mut ReadBuf::new(&mut start)) {
                    Poll::Ready(Ok(1..)) => start == HTTP2_PREFACE,
                    Poll::Pending if !monitor.is_expired(Direction::Read, limit) => {
                        return Poll::Pending;
                    }
                    _ => return Poll::Ready(None),
                }
            }
        };

        Poll::Ready(Some(if is_http2 {
            Protocol::Http2
        } else {
            Protocol::Http1
        }))
    }
}
