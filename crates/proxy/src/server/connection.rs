//! Detects the protocol of a new connection: PROXY protocol, TLS, HTTP/1.1 or HTTP/2.

use std::fmt::Display;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use troop_http::HttpError;
use troop_plugin::exchange::ClientInfo;

use crate::future::out_of_line;
use crate::handler::{ClientConnection, RequestHandler};
use crate::server::worker::ConnectionMonitor;
use crate::server::{TlsListener, Worker, http1, http2, proxy_protocol, tls};
use crate::socket::Stream;

/// nginx's status for this error.
const PLAIN_TO_TLS: HttpError = HttpError::new(497, "plain HTTP on a TLS port");
/// First byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

/// The options of a listener, shared by its connections.
pub struct ListenerOptions {
    /// The address of the listener.
    pub address: SocketAddr,
    /// The port that clients use, if a load balancer maps it (`port_maps`).
    pub external: u16,
    /// Whether HTTP/2 without TLS is supported.
    pub http2: bool,
    /// Whether connections start with a PROXY protocol header.
    pub proxy_protocol: bool,
    pub tls: Option<Arc<TlsListener>>,
}

/// A connection that is ready for HTTP. `None` if it has failed or was rejected.
pub type OpenedConnection = Option<(Stream, Rc<ClientConnection>)>;

/// Serves a connection until it is closed.
pub fn serve<H: RequestHandler>(
    worker: Rc<Worker<H>>,
    tcp: TcpStream,
    peer: SocketAddr,
    port: Rc<ListenerOptions>,
    monitor: Rc<ConnectionMonitor>,
) -> impl Future<Output = ()> {
    let detects_http2 = port.http2 && port.tls.is_none();
    let opening = {
        let (worker, monitor) = (Rc::clone(&worker), Rc::clone(&monitor));
        async move { open(&worker, tcp, peer, &port, &monitor).await }
    };
    serve_opened(worker, Box::pin(opening), detects_http2, monitor)
}

/// Serves HTTP on the connection that `opening` returns. That future is boxed, so that the state of
/// its handshakes is freed afterwards.
pub(crate) async fn serve_opened<H: RequestHandler>(
    worker: Rc<Worker<H>>,
    opening: Pin<Box<dyn Future<Output = OpenedConnection>>>,
    detects_http2: bool,
    monitor: Rc<ConnectionMonitor>,
) {
    let Some((stream, connection)) = opening.await else {
        return;
    };
    let has_chosen_http2 = match &stream {
        Stream::Tcp(_) => false,
        Stream::Tls(tls) => tls.get_ref().1.alpn_protocol() == Some(b"h2"),
    };
    let for_http2 = if has_chosen_http2 {
        Some((stream, BytesMut::new()))
    } else {
        let (connection, monitor) = (Rc::clone(&connection), Rc::clone(&monitor));
        http1::serve(&worker, stream, connection, monitor, detects_http2).await
    };
    if let Some((stream, read_ahead)) = for_http2 {
        out_of_line(|| http2::serve(&worker, stream, read_ahead, connection, monitor)).await;
    }
}

/// Reads what comes before HTTP.
async fn open<H: RequestHandler>(
    worker: &Worker<H>,
    mut tcp: TcpStream,
    peer: SocketAddr,
    port: &ListenerOptions,
    monitor: &Rc<ConnectionMonitor>,
) -> OpenedConnection {
    let rejected = |reason: &'static str, error: &dyn Display| {
        worker.handler.rejected(peer, reason, error);
        None
    };
    // send small responses without waiting for an acknowledgement
    let _ = tcp.set_nodelay(true);
    let local = match port.address {
        any if any.ip().is_unspecified() => tcp.local_addr().unwrap_or(any),
        address => address,
    };
    let limit = worker.shared.limits.header_timeout;
    let proxied = match port.proxy_protocol {
        false => None,
        true => match tokio::time::timeout(limit, proxy_protocol::read(&mut tcp)).await {
            Ok(Ok(proxied)) => proxied,
            Ok(Err(error)) => return rejected("no PROXY header", &error),
            Err(_) => return rejected("no PROXY header", &"timeout"),
        },
    };
    let mut client = ClientInfo {
        ip: peer.ip(),
        peer,
        trusted: false,
        scheme: "http",
        local: local.ip(),
        local_port: port.address.port(),
        port: port.external,
        tls: None,
    };
    let Some(listener) = &port.tls else {
        return Some((Stream::Tcp(tcp), ClientConnection::new(client, proxied)));
    };
    let mut first = [0];
    match tokio::time::timeout(limit, tcp.peek(&mut first)).await {
        Ok(Ok(1)) if first[0] == HANDSHAKE => {}
        Ok(Ok(1)) => {
            let connection = ClientConnection::new(client, proxied);
            let monitor = Rc::clone(monitor);
            http1::reject(worker, Stream::Tcp(tcp), PLAIN_TO_TLS, connection, monitor).await;
            return None;
        }
        _ => return None,
    }
    let stream = match tokio::time::timeout(limit, Box::pin(listener.accept(tcp))).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
            return rejected("TLS handshake failed", &tls::failure(&error));
        }
        // some clients connect in advance, and health checks only connect
        Ok(Err(error)) => {
            tracing::debug!(%error, client = %peer, "connection closed during the TLS handshake");
            return None;
        }
        Err(_) => {
            return rejected("TLS handshake failed", &"timeout");
        }
    };
    let session = stream.get_ref().1;
    client.scheme = "https";
    client.tls = Some(Arc::new(listener.facts(session)));
    let stream = Stream::Tls(Box::new(TlsStream::Server(stream)));
    Some((stream, ClientConnection::new(client, proxied)))
}
