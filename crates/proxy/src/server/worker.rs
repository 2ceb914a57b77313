//! State that a worker's connections share.
//!
//! Timeouts cost a connection only two assignments: it stores its deadline, and one task per worker
//! checks all connections several times per second and wakes those that timed out.

use std::cell::{Cell, OnceCell, RefCell};
use std::cmp::Reverse;
use std::rc::{Rc, Weak};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;

use crate::handler::RequestHandler;
use crate::server::ClientLimits;
use crate::server::counters::{
    CloseRequests, ConnectionCounters, ConnectionPhase, NONE_IDLE, WorkerStats,
};
use crate::server::http1::service::Http1Service;

/// Minimum idle time before a connection is closed to make room for others. New connections need
/// time for a TLS handshake and their first request.
const MIN_IDLE: Duration = Duration::from_secs(1);
/// Number of longest idle connections to remember, so that closing one does not require checking
/// all.
const IDLE_CANDIDATES: usize = 256;
/// Number of bits of [`WorkerState::order`] below the milliseconds.
const ORDER_BITS: u32 = 20;
/// No timeout.
const NO_TIMEOUT: u64 = u64::MAX;

/// The stages of a worker's shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShutdownStage {
    Serving,
    /// New connections are accepted by other workers. Idle connections are closed; requests,
    /// responses and WebSockets continue.
    Finishing,
    /// The node stops: WebSockets are closed with status 1001.
    Closing,
    /// Everything else is closed. Remaining WebSockets get a Close frame.
    Cut,
}

/// The servers of one worker: its listeners and connections.
pub struct Worker<H> {
    pub handler: Rc<H>,
    pub shared: Rc<WorkerState>,
    /// If this is set, it is offered each request of HTTP/1.
    pub http1_service: OnceCell<Rc<dyn Http1Service>>,
}

impl<H: RequestHandler> Worker<H> {
    /// Must be called on the worker's thread, within its runtime.
    pub fn new(handler: Rc<H>, limits: ClientLimits, counters: &ConnectionCounters) -> Rc<Self> {
        let tick = limits.tick();
        let stats = counters.stats();
        let shared = Rc::new(WorkerState {
            limits,
            started: stats.started(),
            stats,
            tick,
            now: Cell::new(0),
            order: Cell::new(0),
            idle: RefCell::default(),
            listening: Cell::new(0),
            connections: RefCell::default(),
            stage: Cell::new(ShutdownStage::Serving),
            drain_began: Notify::new(),
            closed: Notify::new(),
        });
        tokio::task::spawn_local(supervise(
            Rc::downgrade(&shared),
            tick,
            shared.stats.close_requests(),
        ));
        Rc::new(Self {
            handler,
            shared,
            http1_service: OnceCell::new(),
        })
    }

    /// Shuts the worker down, following `stages`. Returns when all connections are closed.
    ///
    /// The handler's `draining` must return true before this is called.
    pub async fn end(&self, mut stages: watch::Receiver<ShutdownStage>) {
        let shared = &self.shared;
        shared.finish();
        tokio::select! {
            () = shared.all_closed() => return,
            () = wait_for_stage(&mut stages, ShutdownStage::Closing) => {}
        }
        shared.close();
        tokio::select! {
            () = shared.all_closed() => return,
            () = wait_for_stage(&mut stages, ShutdownStage::Cut) => {}
        }
        shared.cut();
        // each connection is woken, ends, and releases its resources
        let _ = tokio::time::timeout(Duration::from_secs(1), shared.all_closed()).await;
    }
}

/// Checks the timeouts of connections, and closes idle ones if the limit is reached. Runs as long
/// as the worker exists.
async fn supervise(worker: Weak<WorkerState>, tick: Duration, close_requests: CloseRequests) {
    let mut ticks = tokio::time::interval(tick);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let asked = tokio::select! {
            _ = ticks.tick() => None,
            connections = close_requests.next() => Some(connections),
        };
        let Some(shared) = worker.upgrade() else {
            return;
        };
        match asked {
            None => shared.tick(),
            Some(connections) => shared.close_idle(connections),
        }
    }
}

async fn wait_for_stage(stages: &mut watch::Receiver<ShutdownStage>, stage: ShutdownStage) {
    if stages.wait_for(|now| *now >= stage).await.is_err() {
        // the sender is gone, so there will be no other stage
        std::future::pending().await
    }
}

/// The part that does not depend on the handler.
#[derive(Debug)]
pub struct WorkerState {
    pub limits: ClientLimits,
    pub stats: WorkerStats,
    started: Instant,
    tick: Duration,
    /// Milliseconds since `started`, as of the last tick.
    now: Cell<u64>,
    /// Orders the events of this worker: the time, followed by a counter.
    order: Cell<u64>,
    /// The longest idle connections, in ascending order of idle time, each with its `since` when it
    /// was found.
    idle: RefCell<Vec<(u64, Weak<ConnectionMonitor>)>>,
    /// Number of tasks that accept connections.
    listening: Cell<usize>,
    connections: RefCell<Vec<Weak<ConnectionMonitor>>>,
    stage: Cell<ShutdownStage>,
    drain_began: Notify,
    /// Notified when a connection is closed.
    closed: Notify,
}

impl WorkerState {
    fn tick(&self) {
        let now = self.started.elapsed().as_millis() as u64;
        self.now.set(now);
        self.order.set(self.order.get().max(now << ORDER_BITS));
        let mut longest_idle = NONE_IDLE;
        let keep_idle_since = self.keep_idle_since();
        for watch in self.connections.borrow().iter().filter_map(Weak::upgrade) {
            if watch.read_until.get().min(watch.write_until.get()) <= now {
                watch.wake();
            }
            if watch.is_idle() {
                longest_idle = longest_idle.min(watch.since.get());
                watch.set_evictable(watch.since.get() < keep_idle_since);
            }
        }
        self.stats.publish_idle(longest_idle);
    }

    /// The next event number.
    fn next(&self) -> u64 {
        self.order.set(self.order.get() + 1);
        self.order.get()
    }

    fn finish(&self) {
        self.stage.set(ShutdownStage::Finishing);
        self.stats.retire();
        let grace = self.after(self.limits.drain_grace);
        for watch in self.connections.borrow().iter().filter_map(Weak::upgrade) {
            if watch.phase.get() != ConnectionPhase::Writing {
                watch.read_until.set(watch.read_until.get().min(grace));
            }
            watch.wake();
        }
        self.drain_began.notify_waiters();
        // the remaining connections may last for days and need little memory
        *self.idle.borrow_mut() = Vec::new();
    }

    fn close(&self) {
        self.stage.set(ShutdownStage::Closing);
        self.connections
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|watch| watch.wake());
    }

    fn cut(&self) {
        self.stage.set(ShutdownStage::Cut);
        self.connections
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|watch| watch.wake());
    }

    /// Waits until there are no connections and no tasks that accept them.
    async fn all_closed(&self) {
        loop {
            let closed = self.closed.notified();
            if self.listening.get() == 0 && self.connections.borrow().is_empty() {
                return;
            }
            closed.await;
        }
    }

    /// Whether the worker has stopped accepting connections.
    pub fn draining(&self) -> bool {
        self.stage.get() >= ShutdownStage::Finishing
    }

    /// Whether WebSockets should be closed.
    pub fn closing(&self) -> bool {
        self.stage.get() >= ShutdownStage::Closing
    }

    /// Waits until the worker stops accepting connections.
    pub async fn drained(&self) {
        while !self.draining() {
            self.drain_began.notified().await;
        }
    }

    /// Waits until another connection is allowed. If the limit is reached, closes the longest idle
    /// connections of all workers. Connections with requests in progress are not closed.
    pub async fn wait_for_room(&self) {
        if self.stats.has_room() {
            return;
        }
        let began = Instant::now();
        let mut warned = false;
        while !self.stats.has_room() && !self.draining() {
            let room = self.stats.wait_for_close();
            let is_made = self.close_longest_idle();
            if !is_made && !warned && began.elapsed() > Duration::from_secs(1) {
                warned = true;
                tracing::warn!(
                    "connection limit reached and no connection is idle; new clients wait"
                );
            }
            let _ = tokio::time::timeout(Duration::from_millis(20), room).await;
        }
    }

    /// Closes the longest idle connection of all workers. Returns false if there is none.
    pub fn close_longest_idle(&self) -> bool {
        self.stats.publish_idle(self.longest_idle());
        self.stats.close_idle(self.keep_idle_since())
    }

    /// Connections that are idle since then or later stay open.
    fn keep_idle_since(&self) -> u64 {
        // connections count from the last tick: they can be younger than they look
        let idle = MIN_IDLE + self.tick;
        let since = (self.started.elapsed().saturating_sub(idle).as_millis() as u64) << ORDER_BITS;

        // One that offers its room counts as idle since 0, also in the node's first second.
        since.max(1)
    }

    /// Since when this worker's longest idle connection has been idle.
    fn longest_idle(&self) -> u64 {
        let mut idle = self.idle.borrow_mut();
        while let Some((since, watch)) = idle.last() {
            if let Some(watch) = watch.upgrade()
                && watch.is_idle()
                && watch.since.get() == *since
            {
                return *since;
            }
            idle.pop();
        }
        let connections = self.connections.borrow();
        idle.extend(
            connections
                .iter()
                .filter_map(Weak::upgrade)
                .filter(|watch| watch.is_idle())
                .map(|watch| (watch.since.get(), Rc::downgrade(&watch))),
        );
        if idle.len() > IDLE_CANDIDATES {
            idle.select_nth_unstable_by_key(IDLE_CANDIDATES, |(since, _)| *since);
            idle.truncate(IDLE_CANDIDATES);
            idle.shrink_to(IDLE_CANDIDATES);
        }
        idle.sort_unstable_by_key(|(since, _)| Reverse(*since));
        idle.last().map_or(NONE_IDLE, |(since, _)| *since)
    }

    /// Closes this number of longest idle connections.
    fn close_idle(&self, connections: u64) {
        for _ in 0..connections {
            // the one that was meant can have a request by now
            if self.longest_idle() >= self.keep_idle_since() {
                break;
            }
            if let Some((_, watch)) = self.idle.borrow_mut().pop()
                && let Some(watch) = watch.upgrade()
            {
                watch.makes_room.set(true);
                watch.wake();
                self.stats.count_closed_for_limit();
            }
        }
        self.stats.publish_idle(self.longest_idle());
    }

    fn after(&self, limit: Duration) -> u64 {
        // the time of the last tick is not accurate enough for short timeouts
        let now = if limit < 8 * self.tick {
            self.started.elapsed().as_millis() as u64
        } else {
            self.now.get()
        };
        now.saturating_add(limit.as_millis() as u64)
            .saturating_add(1)
    }

    /// Counts a task that accepts connections, or relays datagrams, until the result is dropped.
    pub fn listening(self: &Rc<Self>) -> ListenGuard {
        self.listening.set(self.listening.get() + 1);
        ListenGuard(Rc::clone(self))
    }

    /// Counts and monitors a new connection until the result is dropped.
    pub fn watch(self: &Rc<Self>) -> Rc<ConnectionMonitor> {
        let mut connections = self.connections.borrow_mut();
        let watch = Rc::new(ConnectionMonitor {
            shared: Rc::clone(self),
            index: Cell::new(connections.len()),
            since: Cell::new(self.next()),
            makes_room: Cell::new(false),
            is_evictable: Cell::new(false),
            phase: Cell::new(ConnectionPhase::Reading),
            read_until: Cell::new(NO_TIMEOUT),
            write_until: Cell::new(NO_TIMEOUT),
            waker: RefCell::default(),
        });
        connections.push(Rc::downgrade(&watch));
        self.stats.opened();
        watch
    }
}

/// A task that accepts connections.
pub struct ListenGuard(Rc<WorkerState>);

impl Drop for ListenGuard {
    fn drop(&mut self) {
        self.0.listening.set(self.0.listening.get() - 1);
        self.0.closed.notify_waiters();
    }
}

/// The state and deadlines of a connection. Counts the connection as closed when dropped.
#[derive(Debug)]
pub struct ConnectionMonitor {
    shared: Rc<WorkerState>,
    index: Cell<usize>,
    phase: Cell<ConnectionPhase>,
    /// When it entered its phase, as an event number.
    since: Cell<u64>,
    /// The connection should be closed to make room for another one, unless a request arrives
    /// first.
    makes_room: Cell<bool>,
    /// Whether it has been idle for long enough to be closed for another one, as of the last tick.
    is_evictable: Cell<bool>,
    read_until: Cell<u64>,
    write_until: Cell<u64>,
    waker: RefCell<Option<Waker>>,
}

/// The direction in which a connection waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Read,
    Write,
}

impl ConnectionMonitor {
    /// Whether the connection is between two requests, or has not yet received complete headers.
    fn is_idle(&self) -> bool {
        self.phase.get() != ConnectionPhase::Writing && !self.makes_room.get()
    }

    #[inline]
    fn set_evictable(&self, is_evictable: bool) {
        if self.is_evictable.get() != is_evictable {
            self.is_evictable.set(is_evictable);
            self.shared.stats.count_evictable(is_evictable);
        }
    }

    /// Makes the connection's task run.
    pub fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    pub fn shared(&self) -> &Rc<WorkerState> {
        &self.shared
    }

    /// Stores the waker of the connection's task. Called each time it is polled.
    pub fn set_waker(&self, cx: &Context<'_>) {
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|w| w.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
    }

    /// Whether the connection must end now. It is polled once more, so that it can tell the client
    /// and write to the log. All its timeouts have expired.
    pub fn must_close(&self) -> bool {
        self.makes_room.get() || self.shared.stage.get() == ShutdownStage::Cut
    }

    pub fn phase(&self) -> ConnectionPhase {
        self.phase.get()
    }

    pub fn enter(&self, phase: ConnectionPhase) {
        let from = self.phase.replace(phase);
        if from != phase {
            self.since.set(self.shared.next());
            self.makes_room.set(false);
            self.set_evictable(false);
            self.shared.stats.change_phase(from, phase);
        }
    }

    /// Lets an idle connection be closed for a new one at once, as if it had been idle the longest.
    pub fn offer_room(self: &Rc<Self>) {
        self.since.set(0);
        self.set_evictable(true);
        self.shared.idle.borrow_mut().clear();
        self.shared.stats.publish_idle(0);
    }

    /// Whether the timeout in this direction has expired. The first call starts it,
    /// [`ConnectionMonitor::moved`] resets it.
    pub fn is_expired(&self, direction: Direction, limit: Duration) -> bool {
        if self.must_close() {
            return true;
        }
        let until = self.until(direction);
        if until.get() == NO_TIMEOUT {
            until.set(self.shared.after(limit));
            return false;
        }
        until.get() <= self.shared.now.get()
    }

    /// Resets the timeout: data was transferred in this direction, or none is expected.
    pub fn moved(&self, direction: Direction) {
        self.until(direction).set(NO_TIMEOUT);
    }

    fn until(&self, direction: Direction) -> &Cell<u64> {
        match direction {
            Direction::Read => &self.read_until,
            Direction::Write => &self.write_until,
        }
    }
}

impl Drop for ConnectionMonitor {
    fn drop(&mut self) {
        let index = self.index.get();
        let mut connections = self.shared.connections.borrow_mut();
        connections.swap_remove(index);
        if let Some(moved) = connections.get(index).and_then(Weak::upgrade) {
            moved.index.set(index);
        }
        if self.shared.draining()
            && connections.capacity() > 64
            && connections.len() < connections.capacity() / 4
        {
            connections.shrink_to_fit();
        }
        self.set_evictable(false);
        self.shared.stats.closed(self.phase.get());
        self.shared.closed.notify_waiters();
    }
}
