//! Listening sockets and accepting connections.

pub mod inherited;

use std::future::{Future, poll_fn};
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use troop_base::backoff::Backoff;
use troop_base::clock;
use troop_model::listen::Listen;

use crate::handler::RequestHandler;
use crate::server::Worker;
use crate::server::connection::{ListenerOptions, serve};
use crate::server::worker::{ConnectionMonitor, WorkerState};

/// The pauses after errors, for example because there are no file descriptors.
const ACCEPT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The sockets of a listener: one per worker, so that the system distributes connections
/// (`reuseport`), or one for all.
#[derive(Debug)]
pub struct BoundListener {
    pub address: SocketAddr,
    pub listen: Listen,
    /// Whether it is one of `stream_listen`.
    pub is_stream: bool,
    sockets: Vec<Socket>,
}

impl BoundListener {
    /// Opens the sockets for this number of workers. From now on, clients can connect.
    pub fn new(listen: &Listen, workers: usize) -> io::Result<Self> {
        if listen.reuseport {
            Self::probe(listen)?;
        }
        let first = bind(listen.address, listen, true)?;
        let mut bound = Self {
            address: first.local_addr()?.as_socket().unwrap_or(listen.address),
            is_stream: false,
            listen: listen.clone(),
            sockets: vec![first],
        };
        bound.resize(workers)?;
        Ok(bound)
    }

    /// Checks whether the address is available. Does not use reuseport, which would allow two
    /// gateways on the same port.
    pub fn probe(listen: &Listen) -> io::Result<()> {
        bind(
            listen.address,
            &Listen {
                reuseport: false,
                ..listen.clone()
            },
            false,
        )
        .map(drop)
    }

    /// Applies changed options of `listen`, which has the same address. The sockets stay open, so
    /// no connection is lost.
    pub fn adopt(&mut self, listen: &Listen) -> io::Result<()> {
        if listen.reuseport != self.listen.reuseport {
            // each worker gets its own socket, or all share this one
            self.sockets.truncate(1);
        }
        for socket in &self.sockets {
            if listen.reuseport {
                socket.set_reuse_port(true)?;
            }
            if listen.udp {
                continue;
            }
            socket.set_keepalive(listen.so_keepalive)?;
            // changes the backlog of a listening socket
            socket.listen(backlog(listen))?;
        }
        self.listen = listen.clone();
        Ok(())
    }

    /// Adjusts the number of sockets to the number of workers. Connections on an additional socket
    /// would never be accepted.
    pub fn resize(&mut self, workers: usize) -> io::Result<()> {
        let workers = workers.max(1);
        self.sockets.truncate(workers);
        while self.sockets.len() < workers {
            let next = if self.listen.reuseport {
                bind(self.address, &self.listen, true)?
            } else {
                self.sockets[0].try_clone()?
            };
            self.sockets.push(next);
        }
        Ok(())
    }

    /// Duplicates the sockets.
    pub fn try_clone(&self) -> io::Result<Self> {
        let sockets = self
            .sockets
            .iter()
            .map(Socket::try_clone)
            .collect::<io::Result<_>>()?;
        Ok(Self {
            address: self.address,
            is_stream: self.is_stream,
            listen: self.listen.clone(),
            sockets,
        })
    }

    /// The socket of a worker, starting at 0.
    pub fn socket(&self, worker: usize) -> io::Result<StdListener> {
        self.any_socket(worker).map(StdListener::from)
    }

    /// The same for TCP or UDP.
    pub(crate) fn any_socket(&self, worker: usize) -> io::Result<Socket> {
        self.sockets[worker % self.sockets.len()].try_clone()
    }
}

fn bind(address: SocketAddr, listen: &Listen, accepting: bool) -> io::Result<Socket> {
    let kind = if listen.udp {
        Type::DGRAM
    } else {
        Type::STREAM
    };
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    // with UDP, it would let two programs have the port
    socket.set_reuse_address(!listen.udp)?;
    if listen.reuseport {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(listen.ipv6only)?;
    }
    if listen.so_keepalive {
        // inherited by accepted connections
        socket.set_keepalive(true)?;
    }
    socket.bind(&address.into())?;
    if accepting && !listen.udp {
        socket.listen(backlog(listen))?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn backlog(listen: &Listen) -> i32 {
    i32::try_from(listen.backlog.max(1)).unwrap_or(i32::MAX)
}

impl<H: RequestHandler> Worker<H> {
    /// Accepts connections from `socket` until the worker shuts down.
    pub fn listen(
        self: &Rc<Self>,
        socket: StdListener,
        port: Rc<ListenerOptions>,
    ) -> io::Result<()> {
        let worker = Rc::clone(self);
        accept(&self.shared, socket, move |tcp, peer, monitor| {
            serve(Rc::clone(&worker), tcp, peer, Rc::clone(&port), monitor)
        })
    }
}

/// Starts a task with `serve` for each connection, until the worker shuts down.
pub(crate) fn accept<F: Future<Output = ()> + 'static>(
    state: &Rc<WorkerState>,
    socket: StdListener,
    serve: impl Fn(TcpStream, SocketAddr, Rc<ConnectionMonitor>) -> F + 'static,
) -> io::Result<()> {
    let address = socket.local_addr()?;
    let listener = TcpListener::from_std(socket)?;
    let (state, listening) = (Rc::clone(state), state.listening());
    let serve = Rc::new(serve);
    tokio::task::spawn_local(async move {
        accept_all(&state, listener, address, |tcp, peer| {
            let serve = Rc::clone(&serve);
            let start = move |monitor| (*serve)(tcp, peer, monitor);
            tokio::task::spawn_local(monitored(start, state.watch()));
        })
        .await;
        drop(listening);
    });
    Ok(())
}

/// Runs a connection until it ends or must be closed. Its future is created here, as the task would
/// have room for an argument twice.
async fn monitored<F: Future<Output = ()>>(
    start: impl FnOnce(Rc<ConnectionMonitor>) -> F,
    monitor: Rc<ConnectionMonitor>,
) {
    let mut serve = pin!(start(Rc::clone(&monitor)));
    poll_fn(|cx| {
        monitor.set_waker(cx);
        let polled = clock::hold(|| serve.as_mut().poll(cx));
        if monitor.must_close() {
            Poll::Ready(())
        } else {
            polled
        }
    })
    .await;
}

async fn accept_all(
    state: &WorkerState,
    listener: TcpListener,
    address: SocketAddr,
    open: impl Fn(TcpStream, SocketAddr),
) {
    let mut backoff = ACCEPT_BACKOFF;
    loop {
        let accepted = tokio::select! {
            biased;
            () = state.drained() => break,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((tcp, peer)) => {
                backoff.reset();
                open(tcp, peer);
                state.wait_for_room().await;
            }
            Err(error) if is_of_one_connection(&error) => {}
            Err(error) => {
                // probably, there are no file descriptors
                state.close_longest_idle();
                tracing::error!(%error, %address, "cannot accept connections");
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }

    // Closing the socket would reset the connections that wait to be accepted. This must not wait
    // for more, or a busy port would keep a worker that has been replaced accepting.
    let Ok(listener) = listener.into_std() else {
        return;
    };
    while let Ok((tcp, peer)) = listener.accept() {
        match tcp
            .set_nonblocking(true)
            .and_then(|()| TcpStream::from_std(tcp))
        {
            Ok(tcp) => open(tcp, peer),
            Err(error) => tracing::debug!(%error, client = %peer, "cannot serve a connection"),
        }
    }
}

fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}
