//! What requests know of an HTTP/2 connection to an upstream. A task of its own opens and runs it,
//! so that it doesn't depend on any one request.

use std::cell::{Cell, RefCell, RefMut};
use std::io;
use std::rc::Rc;
use std::time::Instant;

use tokio::sync::Notify;
use troop_base::clock;

use crate::client::connection_limit::ConnectionPermit;
use crate::client::http2::task::ConnectionTask;
use crate::client::{PoolLimits, SendOptions, UpstreamError};
use crate::http2::frame::ErrorCode;
use crate::http2::hpack::Http2Request;
use crate::http2::session::{Http2Session, StreamCapacity, StreamFailure};

/// The pool and the open streams own a connection. When the last of them drops it, it is closed.
pub struct Http2Connection {
    /// Shared with the task. It is never borrowed while a body runs.
    session: Rc<RefCell<Http2Session>>,
    stage: RefCell<Http2Stage>,
    /// Notified when the stage is no longer `Connecting`.
    settled: Notify,
    /// Maximum number of streams since the start; 0 for no limit.
    max_requests: u64,
    last_used: Cell<Instant>,
    /// When the handshake has started.
    pub(super) started: Instant,
    waiting: Cell<usize>,
}

/// Counts a request that waits for the handshake of a connection, until it is dropped.
pub(super) struct HandshakeWait {
    pub connection: Rc<Http2Connection>,
}

impl HandshakeWait {
    pub fn new(connection: Rc<Http2Connection>) -> Self {
        connection.waiting.set(connection.waiting() + 1);
        Self { connection }
    }
}

impl Drop for HandshakeWait {
    fn drop(&mut self) {
        self.connection.waiting.set(self.connection.waiting() - 1);
    }
}

pub(super) enum Http2Stage {
    Connecting,
    Open,
    /// The upstream has chosen HTTP/1.1. This is remembered as long as an idle connection.
    Http1,
    Closed(UpstreamError),
}

/// Whether a connection takes another request.
pub enum Vacancy {
    Available(Rc<Http2Connection>),
    Connecting(Rc<Http2Connection>),
    Http1,
    Full,
    /// It has served its maximum number of requests, or too many were or could be canceled.
    UsedUp,
    Failed(UpstreamError),
}

/// An open stream. Dropping it before its end cancels it.
pub struct StreamHandle {
    pub(super) id: u32,
    connection: Rc<Http2Connection>,
}

impl StreamHandle {
    pub(super) fn session(&self) -> RefMut<'_, Http2Session> {
        self.connection.session.borrow_mut()
    }
}

impl Drop for StreamHandle {
    fn drop(&mut self) {
        self.session().release(self.id);
        self.connection.last_used.set(clock::now());
    }
}

impl Http2Connection {
    /// Starts to connect.
    pub fn open(
        options: &SendOptions,
        allows_http1: bool,
        limits: PoolLimits,
        permit: ConnectionPermit,
    ) -> Rc<Self> {
        let session = Rc::new(RefCell::new(Http2Session::client(limits.max_head)));
        let connection = Rc::new(Self {
            session: Rc::clone(&session),
            stage: RefCell::new(Http2Stage::Connecting),
            settled: Notify::new(),
            max_requests: limits.max_requests,
            last_used: Cell::new(clock::now()),
            started: Instant::now(),
            waiting: Cell::new(0),
        });
        let task = ConnectionTask {
            connection: Rc::downgrade(&connection),
            session,
            origin: options.origin.clone(),
            connect_timeout: options.timeouts.connect,
            allows_http1,
            ping_interval: limits.ping_interval,
            _permit: permit,
        };
        tokio::task::spawn_local(task.run());
        connection
    }

    pub(super) fn enter(&self, stage: Http2Stage) {
        *self.stage.borrow_mut() = stage;
        self.settled.notify_waiters();
    }

    /// Waits until the connection is open or has failed.
    pub async fn settled(&self) {
        while self.is_connecting() {
            self.settled.notified().await;
        }
    }

    /// The number of requests that wait for the handshake.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// How many requests the connection can carry at a time, once it is open.
    pub(super) fn stream_limit(&self) -> usize {
        let streams = self.session.borrow().stream_limit().max(1);
        match usize::try_from(self.max_requests) {
            Ok(requests @ 1..) => streams.min(requests),
            _ => streams,
        }
    }

    pub(super) fn is_connecting(&self) -> bool {
        matches!(*self.stage.borrow(), Http2Stage::Connecting)
    }

    pub fn is_closed(&self) -> bool {
        matches!(*self.stage.borrow(), Http2Stage::Closed(_))
    }

    /// `None` while it is in use.
    pub fn idle_since(&self) -> Option<Instant> {
        (self.session.borrow().is_idle() && !self.is_connecting()).then(|| self.last_used.get())
    }

    pub fn vacancy(self: &Rc<Self>) -> Vacancy {
        match &*self.stage.borrow() {
            Http2Stage::Open => {}
            Http2Stage::Connecting => return Vacancy::Connecting(Rc::clone(self)),
            Http2Stage::Http1 => return Vacancy::Http1,
            Http2Stage::Closed(error) => return Vacancy::Failed(copy_of(error)),
        }

        let session = self.session.borrow();
        match session.capacity() {
            StreamCapacity::Closing => Vacancy::Failed(UpstreamError::Refused),
            StreamCapacity::UsedUp => Vacancy::UsedUp,
            _ if (1..=session.counters.opened).contains(&self.max_requests) => Vacancy::UsedUp,
            StreamCapacity::Full => Vacancy::Full,
            StreamCapacity::Available => Vacancy::Available(Rc::clone(self)),
        }
    }

    /// Whether the upstream might close the connection because of this request, and so end the
    /// streams of other users. That depends on the upstream's settings, which have always arrived
    /// by the time that a connection is available.
    pub(crate) fn is_endangered_by(&self, request: &Http2Request<'_>) -> bool {
        self.session.borrow().is_endangered_by(request)
    }

    /// Sends the headers of a request.
    pub fn open_stream(
        self: Rc<Self>,
        request: &Http2Request<'_>,
        has_body: bool,
    ) -> Result<StreamHandle, StreamFailure> {
        let id = self.session.borrow_mut().open(request, has_body)?;
        Ok(StreamHandle {
            id,
            connection: self,
        })
    }
}

impl Drop for Http2Connection {
    fn drop(&mut self) {
        self.session.borrow_mut().close(ErrorCode::NoError, "");
    }
}

/// Why a connection is closed, for each request that has waited for it.
fn copy_of(error: &UpstreamError) -> UpstreamError {
    match error {
        UpstreamError::Connect(cause) => UpstreamError::Connect(copy_of_io(cause)),
        UpstreamError::Tls(cause) => UpstreamError::Tls(copy_of_io(cause)),
        UpstreamError::ConnectTimeout => UpstreamError::ConnectTimeout,
        _ => UpstreamError::Refused,
    }
}

fn copy_of_io(error: &io::Error) -> io::Error {
    let of_tls = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<rustls::Error>());
    match (error.raw_os_error(), of_tls) {
        (Some(code), _) => io::Error::from_raw_os_error(code),
        (None, Some(cause)) => io::Error::new(error.kind(), cause.clone()),
        (None, None) => io::Error::new(error.kind(), error.to_string()),
    }
}
