//! A connection of an application's `HttpServer`: who the client is, and the limits that
//! actix-web doesn't enforce.
//!
//! actix-web owns the socket and has no way to close it from outside. So each connection keeps a
//! duplicate of the socket, and a task that shuts it down when the node needs that.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{Shutdown, TcpStream as StdStream};
use std::os::fd::AsFd;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use actix_tls::accept::rustls_0_23::TlsStream;
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, sleep};
use troop_plugin::exchange::ClientInfo;
use troop_proxy::handler::ClientConnection;
use troop_proxy::server::counters::ConnectionPhase;
use troop_proxy::server::tls;
use troop_proxy::server::worker::{ConnectionMonitor, Direction};

use crate::worker::{WebWorker, WorkerGroup};

/// How often to check whether an HTTP/2 client with requests in progress is still connected.
/// actix-web doesn't cancel its requests when it leaves.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long the responses of a connection that is cut have for each step of their end.
const LAST_WRITES: Duration = Duration::from_millis(50);

/// What the requests of a connection must react to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionState {
    Open,
    /// The node is stopping, so WebSockets should be closed.
    Stopping,
    Closed,
}

/// Why the requests of a connection can't be proxied.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error("it uses neither plain TCP nor rustls 0.23")]
    UnknownTransport,
    #[error(transparent)]
    Socket(#[from] io::Error),
}

/// The data that actix-web keeps with a connection, and drops when it has closed it.
pub struct ConnectionHandle(Rc<Connection>);

impl ConnectionHandle {
    /// `stream` is what `HttpServer::on_connect` passes.
    pub fn new(group: &Arc<WorkerGroup>, stream: &dyn Any) -> Result<Self, ConnectionError> {
        let (tcp, session) = if let Some(tls) = stream.downcast_ref::<TlsStream<TcpStream>>() {
            let (tcp, session) = tls.get_ref();
            (tcp, Some(session))
        } else {
            let tcp = stream.downcast_ref::<TcpStream>();
            (tcp.ok_or(ConnectionError::UnknownTransport)?, None)
        };

        let (peer, local) = (tcp.peer_addr()?, tcp.local_addr()?);
        let client = ClientInfo {
            ip: peer.ip(),
            peer,
            trusted: false,
            scheme: if session.is_some() { "https" } else { "http" },
            local: local.ip(),
            local_port: local.port(),
            port: (group.parts.external_port)(local.port()),
            tls: session.map(|session| Arc::new(tls::facts(session))),
        };

        let socket = StdStream::from(tcp.as_fd().try_clone_to_owned()?);
        let worker = WebWorker::current(group);
        let monitor = worker.state().watch();
        // The application's handlers may be using the connection. In this phase, it is never closed
        // for being idle.
        monitor.enter(ConnectionPhase::Writing);

        let connection = Rc::new(Connection {
            worker,
            client: ClientConnection::new(client, None),
            socket: RefCell::new(Some(socket)),
            monitor,
            state: watch::Sender::new(ConnectionState::Open),
            supervisor: RefCell::default(),
            is_http2: Cell::new(false),
            served: Cell::new(0),
            in_progress: Cell::new(0),
            blocked_responses: Cell::new(0),
            last_response_turn: Cell::new(None),
            is_reusable: Cell::new(true),
        });
        actix_rt::spawn(Rc::clone(&connection).supervise());
        Ok(Self(connection))
    }

    pub fn connection(&self) -> &Rc<Connection> {
        &self.0
    }
}

impl Drop for ConnectionHandle {
    fn drop(&mut self) {
        self.0.socket.take();
        self.0.enter(ConnectionState::Closed);
        self.0.wake_supervisor();
    }
}

/// The state that the requests of a connection share.
pub struct Connection {
    pub worker: Rc<WebWorker>,
    pub client: Rc<ClientConnection>,
    /// The duplicate of the socket, until actix-web has closed the original.
    socket: RefCell<Option<StdStream>>,
    monitor: Rc<ConnectionMonitor>,
    state: watch::Sender<ConnectionState>,
    supervisor: RefCell<Option<Waker>>,
    is_http2: Cell<bool>,
    served: Cell<u64>,
    in_progress: Cell<u32>,
    /// The number of responses that wait for the client to take their last chunk.
    blocked_responses: Cell<u32>,
    /// The worker's turn in which the last response was completed.
    last_response_turn: Cell<Option<u64>>,
    /// False once a response has announced that the connection will be closed.
    is_reusable: Cell<bool>,
}

impl Connection {
    /// The number of requests so far, including those in progress.
    pub fn served(&self) -> u64 {
        self.served.get()
    }

    pub fn in_progress(&self) -> u32 {
        self.in_progress.get()
    }

    pub fn begin_request(&self, is_http2: bool) {
        self.served.set(self.served.get() + 1);
        self.in_progress.set(self.in_progress.get() + 1);
        self.worker.state().stats.request();

        if is_http2 {
            self.is_http2.set(true);
            self.wake_supervisor();
        }
    }

    pub fn end_request(&self) {
        self.in_progress.set(self.in_progress.get() - 1);
    }

    /// Notes that the last bytes of an HTTP/1 response are about to be sent.
    pub fn complete_response(&self) {
        self.last_response_turn.set(Some(self.worker.end_turn()));
    }

    /// Whether a new HTTP/1 request was sent before the client could have the previous response.
    /// actix-web passes such a request on in the turn in which that response is completed.
    pub fn is_pipelined(&self) -> bool {
        let turn = self.last_response_turn.get();
        turn.is_some_and(|turn| self.worker.is_turn(turn))
    }

    pub fn is_reusable(&self) -> bool {
        self.is_reusable.get()
    }

    pub fn forbid_reuse(&self) {
        self.is_reusable.set(false);
    }

    /// Starts the send timeout: a response has handed a chunk to actix-web.
    pub fn begin_send(&self) {
        self.blocked_responses.set(self.blocked_responses.get() + 1);
        self.is_send_overdue();
    }

    /// Restarts the send timeout: actix-web has sent that chunk, or has dropped the response.
    pub fn end_send(&self) {
        self.blocked_responses.set(self.blocked_responses.get() - 1);
        self.monitor.moved(Direction::Write);
        self.is_send_overdue();
    }

    /// Starts the monitor's timeout if a response is blocked and it isn't running yet.
    fn is_send_overdue(&self) -> bool {
        let limit = self.worker.limits().send_timeout;
        self.blocked_responses.get() > 0 && self.monitor.is_expired(Direction::Write, limit)
    }

    /// Waits until the connection has at least reached `state`.
    pub fn reaches(&self, state: ConnectionState) -> impl Future<Output = ()> + use<> {
        let mut states = self.state.subscribe();
        async move {
            let _ = states.wait_for(|now| *now >= state).await;
        }
    }

    /// With [`Shutdown::Read`], actix-web still sends what it has buffered before it closes the
    /// connection.
    pub fn shut_down(&self, how: Shutdown) {
        // This only fails if the connection is already closed.
        self.with_socket(|socket| drop(socket.shutdown(how)));
    }

    /// Calls `act` unless actix-web has closed the connection.
    pub fn with_socket(&self, act: impl FnOnce(SockRef<'_>)) {
        if let Some(socket) = &*self.socket.borrow() {
            act(socket.into());
        }
    }

    fn enter(&self, state: ConnectionState) {
        self.state
            .send_if_modified(|now| std::mem::replace(now, state.max(*now)) < state);
    }

    fn wake_supervisor(&self) {
        if let Some(supervisor) = &*self.supervisor.borrow() {
            supervisor.wake_by_ref();
        }
    }

    /// Runs until the connection is closed, by actix-web or by this task.
    async fn supervise(self: Rc<Self>) {
        let mut probes = None;
        let closing = poll_fn(|cx| {
            self.monitor.set_waker(cx);
            self.supervisor.replace(Some(cx.waker().clone()));
            if self.socket.borrow().is_none() {
                return Poll::Ready(None);
            }
            if self.worker.state().closing() {
                self.enter(ConnectionState::Stopping);
            }

            let reason = self.reason_to_close(cx, &mut probes);
            reason.map_or(Poll::Pending, |reason| Poll::Ready(Some(reason)))
        });
        let Some(reason) = closing.await else {
            return;
        };

        tracing::debug!(client = %self.client.client.peer, reason, "closing a connection");

        // WebSockets first send their Close frame. Then the other responses abort themselves,
        // because a body without a length would look complete after a normal close.
        sleep(LAST_WRITES).await;
        self.enter(ConnectionState::Closed);
        sleep(LAST_WRITES).await;
        self.shut_down(Shutdown::Both);
    }

    fn reason_to_close(
        &self,
        cx: &mut Context<'_>,
        probes: &mut Option<Interval>,
    ) -> Option<&'static str> {
        if self.in_progress.get() == 0 {
            return None;
        }
        if self.monitor.must_close() {
            return Some("the node is stopping");
        }
        if self.is_send_overdue() {
            return Some("the client doesn't read");
        }
        if !self.is_http2.get() {
            return None;
        }

        let probes = probes.get_or_insert_with(|| {
            let mut probes = tokio::time::interval(PROBE_INTERVAL);
            probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
            probes
        });
        while probes.poll_tick(cx).is_ready() {
            if self.has_client_left() {
                return Some("the client has left");
            }
        }
        None
    }

    fn has_client_left(&self) -> bool {
        let socket = self.socket.borrow();
        socket
            .as_ref()
            .is_none_or(|socket| match socket.peek(&mut [0]) {
                Ok(length) => length == 0,
                Err(error) => {
                    !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
                }
            })
    }
}
