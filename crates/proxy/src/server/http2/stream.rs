//! What the task of a connection shares with the tasks of its streams.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

use crate::http2::memory::MemoryLoan;
use crate::http2::session::Http2Session;
use crate::server::ClientLimits;
use crate::server::counters::ConnectionPhase;
use crate::server::worker::{ConnectionMonitor, Direction};

/// Maximum total size of the request headers of a connection's open streams, in bytes. With
/// compression, a client can send 30 KB in a few bytes.
const MAX_HEADER_BYTES: usize = 1024 * 1024;
/// Headers beyond that may be at most this many times their compressed size.
const MAX_INFLATION: usize = 4;

pub struct SharedSession {
    /// Never borrowed while the handler or a body runs.
    pub session: RefCell<Http2Session>,
    pub monitor: Rc<ConnectionMonitor>,
    /// Size of the headers of open streams, in bytes.
    header_bytes: Cell<usize>,
}

impl SharedSession {
    pub fn new(monitor: Rc<ConnectionMonitor>) -> Rc<Self> {
        let session = RefCell::new(Http2Session::new(&monitor.shared().limits));
        Rc::new(Self {
            session,
            monitor,
            header_bytes: Cell::new(0),
        })
    }

    /// Takes over a new stream of the session.
    pub fn open(self: &Rc<Self>, id: u32) -> Rc<OpenStream> {
        self.monitor.moved(Direction::Read);
        self.monitor.enter(ConnectionPhase::Writing);
        self.monitor.shared().stats.request();
        Rc::new(OpenStream {
            id,
            received: Cell::new(0),
            shared: Rc::clone(self),
            head: Cell::new(0),
            head_loan: Cell::default(),
        })
    }
}

/// A stream, shared by its exchange and the request's body. Dropping it releases the stream.
pub struct OpenStream {
    pub id: u32,
    /// Bytes of the request's body that were read.
    pub received: Cell<u64>,
    shared: Rc<SharedSession>,
    /// Memory used by the request's headers, in bytes.
    head: Cell<usize>,
    /// The same if the connection had no room for them.
    head_loan: Cell<MemoryLoan>,
}

impl OpenStream {
    pub fn session(&self) -> RefMut<'_, Http2Session> {
        self.shared.session.borrow_mut()
    }

    pub fn limits(&self) -> &ClientLimits {
        &self.shared.monitor.shared().limits
    }

    /// Sets the memory used by the request's headers. Returns false if the connection's streams
    /// exceed their limit.
    pub fn set_header_bytes(&self, head: usize) -> bool {
        self.head_loan.take();
        let header_bytes = self.shared.header_bytes.get() - self.head.replace(head) + head;
        self.shared.header_bytes.set(header_bytes);
        header_bytes <= MAX_HEADER_BYTES
    }

    /// Finds memory for the headers that the session has just received. Returns false if there is
    /// none.
    ///
    /// A client may use all its streams for requests with large tokens, so the node lends what the
    /// connection lacks. It doesn't for headers that were much smaller on the wire.
    pub(super) fn admit_headers(&self, head: usize) -> bool {
        if self.set_header_bytes(head) {
            return true;
        }
        self.set_header_bytes(0);

        let session = self.session();
        let is_inflated = session.section().size > MAX_INFLATION * session.section().block_size;
        let mut loan = MemoryLoan::default();
        let is_lent = !is_inflated && loan.grow(head);
        self.head_loan.set(loan);
        is_lent
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.set_header_bytes(0);
        let mut session = self.session();
        session.release(self.id);
        if session.is_idle() {
            self.shared.monitor.enter(ConnectionPhase::Waiting);
        }
    }
}
