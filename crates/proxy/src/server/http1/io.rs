//! The data of a connection. Shared by the server, which writes, and the request's body, which is
//! read at the same time.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use troop_http::{BodyError, BodySource, ChunkedDecoder, Framing, Headers};

use crate::buffers::{self, READ_BUFFER};
use crate::server::counters::ConnectionPhase;
use crate::server::http1::output::OutputQueue;
use crate::server::worker::{ConnectionMonitor, Direction};
use crate::socket::Stream;
use crate::write_batch::BatchWriter;

/// The stream and its buffers. Only borrowed within a poll.
pub struct Http1Io {
    pub stream: Stream,
    /// Received, but not yet processed.
    pub input: BytesMut,
    pub output: OutputQueue,
    /// `output` has the response of an exchange that has ended, for a batch of writes.
    pub is_deferred: bool,
    pub monitor: Rc<ConnectionMonitor>,
    reading: UnreadBody,
    trailers: Option<Headers>,
    /// The client waits for status 100 before it sends the body.
    expects_continue: bool,
    /// The response has started, so it is too late for status 100.
    responding: bool,
    /// A request counter, so that an old body cannot read the data of a later request.
    request: u64,
    /// Bytes received since the last wait for a request or response.
    unacknowledged: usize,
    /// Bytes received and sent for the current request.
    pub received: u64,
    pub sent: u64,
}

/// The remaining body of the current request.
#[derive(Debug)]
enum UnreadBody {
    Done,
    Length(u64),
    Chunked(ChunkedDecoder),
    /// Invalid framing: the start of the next request is unknown.
    Broken,
}

impl Http1Io {
    pub fn new(stream: Stream, monitor: Rc<ConnectionMonitor>) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: OutputQueue::default(),
            is_deferred: false,
            monitor,
            reading: UnreadBody::Done,
            trailers: None,
            expects_continue: false,
            responding: false,
            request: 0,
            unacknowledged: 0,
            received: 0,
            sent: 0,
        }
    }

    /// Reads more data into `input`. Returns 0 at the end.
    #[inline]
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        let result = self.stream.poll_fill(cx, &mut self.input);
        if let Poll::Ready(Ok(n)) = result {
            self.unacknowledged += n;
        }
        result
    }

    /// Acknowledges a partially received request immediately. For large bodies, the system
    /// acknowledges often enough.
    pub fn acknowledge(&mut self) {
        if (1..READ_BUFFER).contains(&std::mem::take(&mut self.unacknowledged)) {
            self.stream.acknowledge();
        }
    }

    /// Writes pending data. Timeouts are errors.
    pub fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        if self.output.is_empty() && !matches!(self.stream, Stream::Tls(_)) {
            return Poll::Ready(Ok(()));
        }
        let (written, result) = self.output.poll_write(&mut self.stream, cx);
        self.sent += written as u64;
        if written > 0 || result.is_ready() {
            self.monitor.moved(Direction::Write);
        }
        if result.is_pending()
            && self
                .monitor
                .is_expired(Direction::Write, self.monitor.shared().limits.send_timeout)
        {
            return Poll::Ready(Err(std::io::ErrorKind::TimedOut.into()));
        }
        result
    }

    /// Writes a deferred response, if there is one.
    #[inline]
    pub fn poll_deferred(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        if !self.is_deferred {
            return Poll::Ready(Ok(()));
        }
        let sent = self.poll_send(cx);
        self.is_deferred = !matches!(sent, Poll::Ready(Ok(())));
        if self.is_deferred {
            // the connection isn't idle after all
            self.monitor.enter(ConnectionPhase::Writing);
            self.monitor.moved(Direction::Read);
        }
        sent
    }

    /// Called after the request's headers were consumed, before its body.
    pub fn begin(&mut self, framing: Framing, expects_continue: bool, head: usize) {
        self.reading = match framing {
            Framing::None => UnreadBody::Done,
            Framing::Length(n) => UnreadBody::Length(n),
            Framing::Chunked => UnreadBody::Chunked(ChunkedDecoder::strict()),
            // requests have no such framing
            Framing::UntilClose => UnreadBody::Broken,
        };
        self.expects_continue = expects_continue;
        self.responding = false;
        self.trailers = None;
        self.request += 1;
        self.received = head as u64;
        self.sent = 0;
    }

    /// The complete body, if it has arrived and the client does not wait for status 100.
    pub fn whole_body(&mut self) -> Option<Bytes> {
        match self.reading {
            UnreadBody::Length(n) if !self.expects_continue && n <= self.input.len() as u64 => {
                self.reading = UnreadBody::Done;
                self.received += n;
                Some(buffers::take_bytes(&mut self.input, n as usize))
            }
            _ => None,
        }
    }

    /// Called when the response starts. The client is not asked for the body anymore.
    pub fn start_response(&mut self) {
        self.responding = true;
        self.unacknowledged = 0;
        if std::mem::take(&mut self.expects_continue) {
            self.reading = UnreadBody::Broken;
        }
    }

    /// Whether the whole request was read.
    pub fn is_read(&self) -> bool {
        matches!(self.reading, UnreadBody::Done)
    }

    /// Whether the connection can be reused after the rest of the body is read. False if it is
    /// known to be too large.
    pub fn is_reusable(&self) -> bool {
        match self.reading {
            UnreadBody::Done | UnreadBody::Chunked(_) => true,
            UnreadBody::Length(left) => left <= self.monitor.shared().limits.discarded,
            UnreadBody::Broken => false,
        }
    }

    /// The next chunk of the body.
    pub fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        if std::mem::take(&mut self.expects_continue) {
            self.output
                .write(|out| out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n"));
        }
        if !self.responding
            && !self.output.is_empty()
            && matches!(self.poll_send(cx), Poll::Ready(Err(_)))
        {
            return self.broken(BodyError::Incomplete);
        }
        loop {
            let before = self.input.len();
            let piece = match &mut self.reading {
                UnreadBody::Done => return Poll::Ready(None),
                UnreadBody::Broken => return Poll::Ready(Some(Err(BodyError::Incomplete))),
                UnreadBody::Length(_) if self.input.is_empty() => None,
                UnreadBody::Length(left) => {
                    let take = (*left).min(self.input.len() as u64);
                    *left -= take;
                    if *left == 0 {
                        self.reading = UnreadBody::Done;
                    }
                    Some(self.input.split_to(take as usize).freeze())
                }
                UnreadBody::Chunked(decoder) => match decoder.decode(&mut self.input) {
                    Ok(Some(piece)) => Some(piece),
                    Ok(None) if decoder.is_finished() => {
                        self.trailers = decoder.take_trailers();
                        self.reading = UnreadBody::Done;
                        self.received += (before - self.input.len()) as u64;
                        return Poll::Ready(None);
                    }
                    Ok(None) => None,
                    Err(what) => return self.broken(BodyError::Malformed(what)),
                },
            };
            self.received += (before - self.input.len()) as u64;
            if let Some(piece) = piece {
                return Poll::Ready(Some(Ok(piece)));
            }
            match self.poll_fill(cx) {
                Poll::Ready(Ok(0)) => return self.broken(BodyError::Incomplete),
                Poll::Ready(Ok(_)) => self.monitor.moved(Direction::Read),
                Poll::Ready(Err(error)) => return self.broken(error.into()),
                Poll::Pending
                    if self
                        .monitor
                        .is_expired(Direction::Read, self.monitor.shared().limits.body_timeout) =>
                {
                    return self.broken(BodyError::Timeout);
                }
                Poll::Pending => {
                    self.acknowledge();
                    return Poll::Pending;
                }
            }
        }
    }

    fn broken(&mut self, error: BodyError) -> Poll<Option<Result<Bytes, BodyError>>> {
        self.reading = UnreadBody::Broken;
        self.monitor.moved(Direction::Read);
        Poll::Ready(Some(Err(error)))
    }

    /// Whether the client has closed the connection while its request is processed, or the
    /// connection is being cut. Reads ahead up to a limit, but leaves the body to its reader.
    pub fn poll_disconnected(&mut self, cx: &mut Context<'_>) -> bool {
        if self.monitor.must_close() {
            return true;
        }
        while self.is_read() && self.input.len() < READ_BUFFER {
            match self.poll_fill(cx) {
                Poll::Ready(Ok(0)) | Poll::Ready(Err(_)) => return true,
                Poll::Ready(Ok(_)) => {}
                Poll::Pending => return false,
            }
        }
        false
    }

    fn length(&self) -> Option<u64> {
        match self.reading {
            UnreadBody::Done => Some(0),
            UnreadBody::Length(left) => Some(left),
            UnreadBody::Chunked(_) | UnreadBody::Broken => None,
        }
    }
}

impl BatchWriter for Http1Io {
    fn send_batched(&mut self) {
        let sent = self.poll_deferred(&mut Context::from_waker(Waker::noop()));
        if !matches!(sent, Poll::Ready(Ok(()))) {
            self.monitor.wake();
        }
    }
}

/// The body of a request.
pub struct RequestBody {
    io: Rc<RefCell<Http1Io>>,
    request: u64,
}

impl RequestBody {
    /// The body of the current request.
    pub fn new(io: &Rc<RefCell<Http1Io>>) -> Self {
        Self {
            io: Rc::clone(io),
            request: io.borrow().request,
        }
    }
}

impl BodySource for RequestBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        let mut io = self.io.borrow_mut();
        if io.request != self.request {
            return Poll::Ready(Some(Err(BodyError::Incomplete)));
        }
        io.poll_body(cx)
    }

    fn length(&self) -> Option<u64> {
        self.io.borrow().length()
    }

    fn timeout(&self) -> Duration {
        self.io.borrow().monitor.shared().limits.body_timeout
    }

    fn trailers(&mut self) -> Option<Headers> {
        let mut io = self.io.borrow_mut();
        if io.request == self.request {
            io.trailers.take()
        } else {
            None
        }
    }
}
