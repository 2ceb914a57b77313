//! A TLS port of listeners. The server name in the ClientHello selects one of them, which serves
//! HTTPS, terminates TLS for a stream, or passes it through.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;

use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::StartHandshake;
use troop_plugin::exchange::ClientInfo;
use troop_snapshot::listeners::PortNumber;

use crate::engine::ProxyEngine;
use crate::future::out_of_line;
use crate::handler::{ClientConnection, RequestHandler};
use crate::server::connection::{OpenedConnection, serve_opened};
use crate::server::listener::accept;
use crate::server::worker::ConnectionMonitor;
use crate::server::{TlsListener, Worker, proxy_protocol, tls};
use crate::socket::Stream;
use crate::streams::client_hello::ReceivedHello;
use crate::streams::tcp::{self, StreamClient, StreamTls};
use crate::streams::{StreamPort, StreamWorker};

pub(super) struct TlsPort {
    pub port: StreamPort,
    pub streams: Rc<StreamWorker>,
    pub tls: Arc<TlsListener>,
}

/// What a listener does after the ClientHello.
enum NextStep {
    Https(Arc<ServerConfig>),
    Stream(StreamTls),
}

impl TlsPort {
    /// Accepts connections from `socket` until `worker` shuts down.
    pub fn listen(self, worker: &Rc<Worker<ProxyEngine>>, socket: TcpListener) -> io::Result<()> {
        let (port, server) = (Rc::new(self), Rc::clone(worker));
        accept(&worker.shared, socket, move |tcp, peer, monitor| {
            let opening = Rc::clone(&port).open(Rc::clone(&server), tcp, peer, Rc::clone(&monitor));
            serve_opened(Rc::clone(&server), Box::pin(opening), false, monitor)
        })
    }

    /// Returns a connection for HTTPS. Streams are served here until they end.
    async fn open(
        self: Rc<Self>,
        worker: Rc<Worker<ProxyEngine>>,
        mut tcp: TcpStream,
        peer: SocketAddr,
        monitor: Rc<ConnectionMonitor>,
    ) -> OpenedConnection {
        let _ = tcp.set_nodelay(true);
        let local = tcp.local_addr().unwrap_or(self.port.address);
        let mut client = self.port.client(peer, local);
        let limit = worker.shared.limits.header_timeout;

        let mut proxied = None;
        if self.port.listen.proxy_protocol {
            let read = timeout(limit, proxy_protocol::read(&mut tcp)).await;
            proxied = read
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
                .inspect_err(|error| worker.handler.rejected(peer, "no PROXY header", error))
                .ok()?;
        }

        let hello = out_of_line(|| tcp::read_hello(&self.streams, &mut tcp, &mut client)).await?;
        let next = self.next_step(&hello, &client);
        let next = next.inspect_err(|error| {
            worker.handler.rejected(peer, "TLS handshake failed", error);
        });
        let config = match next.ok()? {
            NextStep::Https(config) => config,
            NextStep::Stream(tls) => {
                if self.port.listen.proxy_protocol {
                    tcp::apply_proxy_header(&self.streams, proxied, &mut client);
                }
                let greeted = StreamClient {
                    tcp,
                    client,
                    hello: Some((hello, tls)),
                };
                out_of_line(|| tcp::serve_greeted(&self.streams, greeted, &monitor)).await;
                return None;
            }
        };

        let handshake = || StartHandshake::from_parts(hello.accepted, tcp).into_stream(config);
        let done = timeout(limit, out_of_line(handshake)).await;
        let stream = match done.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => stream,
            Err(error) => {
                let reason = tls::failure(&error);
                worker
                    .handler
                    .rejected(peer, "TLS handshake failed", &reason);
                return None;
            }
        };

        client.scheme = "https";
        client.tls = Some(Arc::new(self.tls.facts(stream.get_ref().1)));
        let stream = Stream::Tls(Box::new(stream.into()));
        Some((stream, ClientConnection::new(client, proxied)))
    }

    fn next_step(&self, hello: &ReceivedHello, client: &ClientInfo) -> Result<NextStep, String> {
        let name = hello.server_name().unwrap_or_default();
        let number = PortNumber {
            port: client.local_port,
            is_udp: false,
        };
        let snapshot = self.streams.snapshot();
        let port = snapshot.listeners().ports().get(&number);
        let Some(entry) = port.and_then(|port| port.for_host(&name)) else {
            return Err(format!(
                "port {} has no listener for the server name '{name}'",
                number.port
            ));
        };

        let listener = &entry.listener;
        tracing::debug!(client = %client.peer, server_name = name, listener = &*listener.name,
            "the server name has selected a listener");
        if listener.protocol == "tls_passthrough" {
            return Ok(NextStep::Stream(StreamTls::PassThrough));
        }

        let config = self.tls.for_listener(entry, &hello.accepted.client_hello());
        let config = config.map_err(|error| format!("listener {}: {error}", &*listener.name))?;
        Ok(match entry.scheme {
            "https" => NextStep::Https(config),
            _ => NextStep::Stream(StreamTls::Terminate(config)),
        })
    }
}
