//! The engine of one thread of actix-web.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::{self, Arc};
use std::task::{Poll, Waker};

use bytes::BytesMut;
use troop_proxy::engine::ProxyEngine;
use troop_proxy::server::worker::WorkerState;
use troop_proxy::server::{ClientLimits, Worker};
use troop_proxy::workers::{WorkerParts, Workers};

use crate::response::HeaderNames;

thread_local! {
    /// actix-web creates an `App` for each pair of thread and listener. They share one engine.
    static CURRENT: RefCell<(sync::Weak<WorkerGroup>, Weak<WebWorker>)> =
        const { RefCell::new((sync::Weak::new(), Weak::new())) };
}

/// What the threads of an application have in common.
pub struct WorkerGroup {
    pub parts: WorkerParts,
    pub workers: Arc<Workers>,
}

/// The state that the connections of a thread share.
pub struct WebWorker {
    engine: Rc<ProxyEngine>,
    state: Rc<WorkerState>,
    /// A buffer for the headers of one message at a time.
    pub head_buffer: RefCell<Vec<u8>>,
    /// A buffer for what actix-web encodes, until it is in the output of a connection.
    pub encoded: RefCell<BytesMut>,
    pub header_names: RefCell<HeaderNames>,
    /// See [`WebWorker::end_turn`].
    turn: Cell<u64>,
    turn_counter: Cell<Option<Waker>>,
}

impl WebWorker {
    pub fn new(server: &Worker<ProxyEngine>) -> Rc<Self> {
        Rc::new(Self {
            engine: Rc::clone(&server.handler),
            state: Rc::clone(&server.shared),
            head_buffer: RefCell::default(),
            encoded: RefCell::default(),
            header_names: RefCell::default(),
            turn: Cell::new(0),
            turn_counter: Cell::new(None),
        })
    }

    /// The worker of this thread of an application, which is started by the first call.
    pub fn current(group: &Arc<WorkerGroup>) -> Rc<Self> {
        let running = CURRENT.with_borrow(|(owner, worker)| {
            worker
                .upgrade()
                .filter(|_| owner.as_ptr() == Arc::as_ptr(group))
        });
        running.unwrap_or_else(|| Self::start(group).0)
    }

    /// Starts the worker of this thread of an application.
    pub fn start(group: &Arc<WorkerGroup>) -> (Rc<Self>, Rc<Worker<ProxyEngine>>) {
        let server = group.workers.start_here(&group.parts);
        let worker = Self::new(&server);

        CURRENT.set((Arc::downgrade(group), Rc::downgrade(&worker)));
        actix_rt::spawn(Rc::clone(&worker).count_turns());
        (worker, server)
    }

    pub fn engine(&self) -> &ProxyEngine {
        &self.engine
    }

    pub fn state(&self) -> &Rc<WorkerState> {
        &self.state
    }

    pub fn limits(&self) -> &ClientLimits {
        &self.state.limits
    }

    /// Returns a number for which [`WebWorker::is_turn`] is true until the current task yields.
    /// The thread runs its tasks in order, so it counts the turn before it resumes that task.
    pub fn end_turn(&self) -> u64 {
        if let Some(counter) = self.turn_counter.take() {
            counter.wake();
        }
        self.turn.get()
    }

    pub fn is_turn(&self, turn: u64) -> bool {
        self.turn.get() == turn
    }

    /// Runs until the thread ends, and keeps the worker alive that long.
    async fn count_turns(self: Rc<Self>) {
        poll_fn(|cx| {
            self.turn.set(self.turn.get() + 1);
            self.turn_counter.set(Some(cx.waker().clone()));
            Poll::<()>::Pending
        })
        .await;
    }
}

impl Drop for WebWorker {
    /// The thread ends with its server, which may be before the next regular report.
    fn drop(&mut self) {
        self.engine().send_traffic();
    }
}
