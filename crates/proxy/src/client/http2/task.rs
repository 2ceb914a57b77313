//! The task that opens an HTTP/2 connection to an upstream, reads and writes it, and pings it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::client::connection_limit::ConnectionPermit;
use crate::client::http2::connection::{Http2Connection, Http2Stage};
use crate::client::{Origin, UpstreamError, connect};
use crate::http2::frame::ErrorCode;
use crate::http2::session::{CloseStage, Http2Session};
use crate::socket::Stream;

/// Maximum number of reads before other tasks run.
const READS_PER_TURN: usize = 8;
/// How long the last frames of a closed connection may take to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// gRPC servers close a connection that gets several pings less than five minutes apart while they
/// send nothing (gRFC A8). Only this many pings come sooner.
const EARLY_PINGS: u32 = 2;
const LATER_PINGS: Duration = Duration::from_secs(310);
/// Number of ping intervals within which the upstream must respond to a ping.
const INTERVALS_PER_PONG: u32 = 2;

pub(super) struct ConnectionTask {
    pub connection: Weak<Http2Connection>,
    pub session: Rc<RefCell<Http2Session>>,
    pub origin: Origin,
    pub connect_timeout: Duration,
    pub allows_http1: bool,
    /// Zero disables pings.
    pub ping_interval: Duration,
    pub _permit: ConnectionPermit,
}

struct UpstreamSocket {
    stream: Stream,
    /// Received, but not yet processed.
    input: BytesMut,
    /// Whether a write has failed. What the upstream sent before that can still be read.
    is_broken: bool,
}

impl ConnectionTask {
    pub async fn run(self) {
        let opened = timeout(self.connect_timeout, Box::pin(self.handshake())).await;
        let mut socket = match opened.unwrap_or(Err(UpstreamError::ConnectTimeout)) {
            Ok(Some(socket)) => socket,
            Ok(None) => return self.enter(Http2Stage::Http1),
            Err(error) => return self.enter(Http2Stage::Closed(error)),
        };
        self.enter(Http2Stage::Open);

        // The timer for pings is rarely due, so it isn't polled with each turn of the connection.
        let upstream = self.origin.address;
        let pings = tokio::task::spawn_local(watch(
            Rc::clone(&self.session),
            self.ping_interval,
            upstream,
        ));
        if let Err(error) = poll_fn(|cx| self.poll_turn(&mut socket, cx)).await {
            tracing::debug!(%upstream, %error, "HTTP/2 connection ended");
        }
        pings.abort();
        self.session.borrow_mut().abort();
        self.enter(Http2Stage::Closed(UpstreamError::Refused));

        // No request depends on this anymore. It only tells the upstream why the connection ends.
        let goodbye = async {
            poll_fn(|cx| socket.poll_send(&mut self.session.borrow_mut(), cx)).await?;
            socket.stream.shutdown().await
        };
        let _ = timeout(CLOSE_TIMEOUT, goodbye).await;
    }

    fn enter(&self, stage: Http2Stage) {
        if let Some(connection) = self.connection.upgrade() {
            connection.enter(stage);
        }
    }

    /// `None` if the upstream has chosen HTTP/1.1.
    async fn handshake(&self) -> Result<Option<UpstreamSocket>, UpstreamError> {
        let protocols: &[&str] = match self.allows_http1 {
            true => &["h2", "http/1.1"],
            false => &["h2"],
        };
        let stream = connect(&self.origin, protocols, self.connect_timeout).await?;
        if let Stream::Tls(tls) = &stream
            && self.allows_http1
            && tls.get_ref().1.alpn_protocol() != Some(&b"h2"[..])
        {
            return Ok(None);
        }

        // Requests wait for the upstream's settings. Until then, any failure can be retried, such
        // as that of a server that stops before it has accepted the connection.
        let mut socket = UpstreamSocket {
            stream,
            input: BytesMut::new(),
            is_broken: false,
        };
        poll_fn(|cx| match self.poll_turn(&mut socket, cx) {
            Poll::Ready(Ok(())) => Poll::Ready(Err(no_http2("the connection was closed"))),
            Poll::Ready(Err(error)) => Poll::Ready(Err(handshake_error(error))),
            Poll::Pending if self.session.borrow().is_established() && !socket.is_broken => {
                Poll::Ready(Ok(()))
            }
            Poll::Pending => Poll::Pending,
        })
        .await?;
        Ok(Some(socket))
    }

    /// Reads and writes. Ready when the connection has ended.
    ///
    /// A request that adds output wakes this task, which then runs after all others that are ready.
    /// So their requests are written together.
    fn poll_turn(&self, socket: &mut UpstreamSocket, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut session = self.session.borrow_mut();
        session.set_writer(None);
        let may_have_input = socket.poll_receive(&mut session, cx)?.is_ready();
        if session.is_finished() {
            session.close(ErrorCode::NoError, "");
        }
        if session.stage() == CloseStage::Closed {
            return Poll::Ready(Ok(()));
        }

        let sent = socket.poll_send(&mut session, cx);
        session.take_turns();
        let can_read = may_have_input && !session.is_congested();
        let can_write = sent.is_ready() && !session.output().is_empty();
        if can_read || can_write {
            cx.waker().wake_by_ref();
        } else {
            session.set_writer(Some(&*cx));
        }
        drop(session);

        // The upstream may have sent responses or GOAWAY before it closed the connection, so the
        // streams only end when reading does.
        if let Poll::Ready(Err(error)) = sent {
            let upstream = self.origin.address;
            tracing::debug!(%upstream, %error, "cannot write to an HTTP/2 connection");
            socket.is_broken = true;
            self.enter(Http2Stage::Closed(UpstreamError::Refused));
        }
        Poll::Pending
    }
}

impl Drop for ConnectionTask {
    /// Even after a panic, no request may wait for a task that is gone.
    fn drop(&mut self) {
        self.session.borrow_mut().abort();
    }
}

impl UpstreamSocket {
    /// Passes input to the session. Ready if it stops for another reason than having to wait.
    fn poll_receive(
        &mut self,
        session: &mut Http2Session,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        for _ in 0..READS_PER_TURN {
            if session.is_congested() {
                break;
            }
            if ready!(self.stream.poll_fill(cx, &mut self.input))? == 0 {
                session.abort();
                break;
            }
            session.receive(&mut self.input).map_err(io::Error::other)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the session's output, or discards it if the connection is broken.
    fn poll_send(
        &mut self,
        session: &mut Http2Session,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_broken {
            session.consume_output(session.output().len());
            return Poll::Ready(Ok(()));
        }
        while !session.output().is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, session.output()))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            session.consume_output(written);
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

/// Pings the upstream while requests wait and nothing arrives. Closes the session if the upstream
/// doesn't respond.
async fn watch(session: Rc<RefCell<Http2Session>>, interval: Duration, upstream: SocketAddr) {
    if interval.is_zero() {
        return;
    }
    // These count pings since something has arrived, and intervals since the last ping.
    let (mut pings, mut silent_intervals) = (0, 0);
    let (mut last_ping, mut known_streams) = (Instant::now(), 0);
    loop {
        tokio::time::sleep(interval).await;
        let mut session = session.borrow_mut();
        if session.stage() == CloseStage::Closed {
            return;
        }
        if session.take_progress() {
            (pings, silent_intervals, known_streams) = (0, 0, session.counters.opened);
            continue;
        }

        if session.awaits_pong() {
            silent_intervals += 1;
            if silent_intervals >= INTERVALS_PER_PONG {
                tracing::warn!(%upstream, "HTTP/2 ping timed out; closing the connection");
                return session.close(ErrorCode::NoError, "");
            }
            continue;
        }

        let has_new_streams = known_streams < session.counters.opened;
        known_streams = session.counters.opened;
        let is_due = has_new_streams && pings < EARLY_PINGS
            || !session.is_idle() && (pings == 0 || last_ping.elapsed() >= LATER_PINGS);
        if is_due {
            session.ping();
            (pings, silent_intervals, last_ping) = (pings + 1, 0, Instant::now());
        }
    }
}

fn handshake_error(error: io::Error) -> UpstreamError {
    match error.kind() {
        // from rustls: with TLS 1.3, a client certificate is rejected after the handshake
        io::ErrorKind::InvalidData => UpstreamError::Tls(error),
        _ => no_http2(&error.to_string()),
    }
}

fn no_http2(cause: &str) -> UpstreamError {
    let message = format!("the upstream did not start HTTP/2 ({cause})");
    UpstreamError::Connect(io::Error::other(message))
}
