//! Connects one request in actix-web to the connection that Troop owns.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use troop_http::request_head::RequestHead;
use troop_plugin::Exchange;
use troop_proxy::handler::{ClientConnection, ExchangeEnd, RequestHandler};
use troop_proxy::server::http1::HIGH_WATER;
use troop_proxy::server::http1::io::Http1Io;
use troop_proxy::server::http1::service::{CheckedRequest, ServiceOutcome};

use crate::worker::WebWorker;

/// The state of one request, which its connection and its handlers share.
pub struct Gate {
    pub worker: Rc<WebWorker>,
    pub client: Rc<ClientConnection>,
    pub io: Rc<RefCell<Http1Io>>,
    pub head: RequestHead,
    /// The request as Troop has parsed it, until somebody takes it.
    pub parsed: Cell<Option<Box<Exchange>>>,
    /// The exchange of the proxy, between its last chunk and its log phase.
    ended: Cell<Option<(Box<Exchange>, ExchangeEnd)>>,
    /// Whether the connection has gone on without this request.
    is_over: Cell<bool>,
    keep_alive: Cell<bool>,
    /// Whether the response has the status 101.
    is_switched: Cell<bool>,
    /// Whether a handler reads everything that follows the request, as it does for a WebSocket.
    is_read_by_handler: Cell<bool>,
    /// Whether the output takes nothing until it is empty, which is when it reuses its memory.
    is_blocked: Cell<bool>,
}

impl Gate {
    pub fn open(worker: Rc<WebWorker>, request: CheckedRequest) -> Rc<Self> {
        Rc::new(Self {
            worker,
            client: request.client,
            io: request.io,
            head: request.head,
            parsed: Cell::new(Some(request.exchange)),
            ended: Cell::new(None),
            is_over: Cell::new(false),
            keep_alive: Cell::new(request.may_keep_alive),
            is_switched: Cell::new(false),
            is_read_by_handler: Cell::new(false),
            is_blocked: Cell::new(false),
        })
    }

    /// Notes that the response starts. Returns whether another request may follow it.
    pub fn start_response(&self) -> bool {
        let mut io = self.io.borrow_mut();
        io.start_response();

        let is_draining = self.worker.engine().draining() || io.monitor.shared().draining();
        self.keep_alive.get() && io.is_reusable() && !is_draining
    }

    /// Notes what the headers of the response say about the connection.
    pub fn announce(&self, keep_alive: bool, is_switched: bool) {
        self.keep_alive.set(keep_alive);
        self.is_switched.set(is_switched);
    }

    /// Waits until the output takes more. [`Gate::run`] polls the response again when it does, so
    /// this needs no waker.
    pub async fn room(&self) {
        poll_fn(|_| {
            if self.is_blocked.get() || self.io.borrow().output.len() >= HIGH_WATER {
                self.is_blocked.set(true);
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Keeps the proxy's exchange until its response has been sent.
    pub fn end_exchange(&self, exchange: Box<Exchange>, end: ExchangeEnd) {
        let unsent = if self.is_over.get() {
            Some((exchange, end))
        } else {
            self.ended.replace(Some((exchange, end)))
        };

        // A middleware has kept a response for too long, or has called the proxy again.
        if let Some((exchange, end)) = unsent {
            self.worker.engine().finish(exchange, end);
        }
    }

    /// Reads what follows the request, for a handler's WebSocket.
    pub fn poll_frames(&self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.is_over.get() {
            return Poll::Ready(None);
        }
        self.is_read_by_handler.set(true);
        self.keep_alive.set(false);

        let io = &mut *self.io.borrow_mut();
        if io.input.is_empty() && !matches!(ready!(io.poll_fill(cx)), Ok(1..)) {
            // The connection's task takes over, and notices the end too.
            self.is_read_by_handler.set(false);
            io.monitor.wake();
            return Poll::Ready(None);
        }
        Poll::Ready(Some(io.input.split().freeze()))
    }

    /// Polls `response` and sends what it writes, until it is complete or has failed. Returns
    /// whether it is complete.
    pub async fn run(&self, mut response: Pin<&mut impl Future<Output = bool>>) -> bool {
        let mut has_client_left = false;
        poll_fn(|cx| {
            loop {
                let is_complete = response.as_mut().poll(cx);
                if is_complete == Poll::Ready(true) {
                    return is_complete;
                }

                let io = &mut *self.io.borrow_mut();
                match io.poll_send(cx) {
                    _ if is_complete.is_ready() => return Poll::Ready(false),
                    Poll::Pending => {
                        self.is_blocked.set(true);
                        return Poll::Pending;
                    }
                    Poll::Ready(Err(_)) => return Poll::Ready(false),
                    Poll::Ready(Ok(())) if self.is_blocked.take() => {}
                    Poll::Ready(Ok(())) if has_client_left => return Poll::Ready(false),
                    // One more poll sends a request that only waits for its batch of writes.
                    Poll::Ready(Ok(())) if self.is_disconnected(io, cx) => has_client_left = true,
                    Poll::Ready(Ok(())) => return Poll::Pending,
                }
            }
        })
        .await
    }

    fn is_disconnected(&self, io: &mut Http1Io, cx: &mut Context<'_>) -> bool {
        if self.is_read_by_handler.get() {
            io.monitor.must_close()
        } else {
            io.poll_disconnected(cx)
        }
    }

    /// Ends the request, after its response has been dropped.
    pub fn close(&self, is_complete: bool) -> ServiceOutcome {
        self.is_over.set(true);

        // A middleware may have replaced the response that would have opened the tunnel.
        let mut exchange = self.ended.take();
        if let Some((exchange, _)) = &mut exchange
            && !self.is_switched.get()
        {
            exchange.response.tunnel = None;
        }
        ServiceOutcome {
            exchange,
            is_complete,
            keep_alive: self.keep_alive.get(),
        }
    }
}
