//! The engine of one thread of actix-web.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Poll, Waker};

use troop_proxy::engine::ProxyEngine;
use troop_proxy::server::worker::WorkerState;
use troop_proxy::server::{ClientLimits, Worker};
use troop_proxy::workers::{WorkerParts, Workers};

use crate::connection::ServerOwner;

thread_local! {
    /// actix-web creates an `App` for each pair of thread and listener. They share one engine.
    static CURRENT: RefCell<Weak<WebWorker>> = const { RefCell::new(Weak::new()) };
}

/// What the threads of one server have in common.
pub struct WorkerGroup {
    pub parts: WorkerParts,
    pub workers: Arc<Workers>,
    pub owner: ServerOwner,
}

/// The state that the connections of a thread share.
pub struct WebWorker {
    pub group: Arc<WorkerGroup>,
    worker: Rc<Worker<ProxyEngine>>,
    /// A buffer for the headers of one message at a time.
    pub head_buffer: RefCell<Vec<u8>>,
    /// See [`WebWorker::end_turn`].
    turn: Cell<u64>,
    turn_counter: Cell<Option<Waker>>,
    is_making_room: Cell<bool>,
}

impl WebWorker {
    /// The worker of this thread, which is started by the first call.
    pub fn current(group: &Arc<WorkerGroup>) -> Rc<Self> {
        let running = CURRENT.with_borrow(Weak::upgrade);
        if let Some(worker) = running.filter(|worker| Arc::ptr_eq(&worker.group, group)) {
            return worker;
        }

        let worker = Rc::new(Self {
            group: Arc::clone(group),
            worker: group.workers.start_here(&group.parts),
            head_buffer: RefCell::default(),
            turn: Cell::new(0),
            turn_counter: Cell::new(None),
            is_making_room: Cell::new(false),
        });
        CURRENT.set(Rc::downgrade(&worker));
        actix_rt::spawn(Rc::clone(&worker).count_turns());
        worker
    }

    pub fn server(&self) -> &Worker<ProxyEngine> {
        &self.worker
    }

    pub fn engine(&self) -> &ProxyEngine {
        &self.worker.handler
    }

    pub fn state(&self) -> &Rc<WorkerState> {
        &self.worker.shared
    }

    pub fn limits(&self) -> &ClientLimits {
        &self.worker.shared.limits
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

    /// Closes idle connections if the node has too many. Until then, the server accepts no more.
    pub fn make_room(self: &Rc<Self>) {
        if self.state().stats.has_room() || self.is_making_room.replace(true) {
            return;
        }

        let worker = Rc::clone(self);
        actix_rt::spawn(async move {
            worker.state().wait_for_room().await;
            worker.is_making_room.set(false);
        });
    }
}

impl Drop for WebWorker {
    /// The thread ends with its server, which may be before the next regular report.
    fn drop(&mut self) {
        self.engine().send_traffic();
    }
}
