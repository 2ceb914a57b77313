//! Serves the request of one stream.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use troop_base::clock;
use troop_http::{Body, Headers, Method, Response};
use troop_plugin::Exchange;

use crate::handler::{ClientConnection, ExchangeEnd, RejectedRequest, RequestHandler};
use crate::http2::frame::ErrorCode;
use crate::server::Worker;
use crate::server::counters::TurnedAway;
use crate::server::http2::request;
use crate::server::http2::response::{self, ResponseSender};
use crate::server::http2::stream::OpenStream;
use crate::server::worker::WorkerState;

/// Headers up to this size are not freed before the response is complete.
const SMALL_HEADERS: usize = 2048;
/// Length of a status, in bytes.
const STATUS_LENGTH: usize = 3;

/// Reads the headers that the session has just received, and starts a task that responds.
pub fn start<H: RequestHandler>(
    worker: &Rc<Worker<H>>,
    connection: &Rc<ClientConnection>,
    stream: Rc<OpenStream>,
    has_body: bool,
) {
    let mut x = worker.handler.empty();
    let limits = &worker.shared.limits.head;
    let read = request::read_head(stream.session().section(), limits, &mut x.request);
    if let Err(rejection) = read {
        let rejected = RejectedRequest {
            rejection,
            line: &[],
            request: Some(&x.request),
        };
        let response = worker.handler.reject(&rejected, connection);
        let is_head = x.request.method == Method::Head;
        let state = Rc::clone(&worker.shared);
        return spawn(Box::pin(reject(state, stream, response, is_head)));
    }
    if !stream.admit_headers(x.request.memory()) {
        tracing::debug!(client = %connection.client.peer, "HTTP/2 stream rejected: the \
            connection's headers use too much memory");
        // the client may send it again, as it was not processed
        stream.session().reset(stream.id, ErrorCode::RefusedStream);
        return;
    }
    x.request.body = if has_body {
        let length = stream.session().section().content_length;
        request::body(Rc::clone(&stream), length, &x.request.headers)
    } else {
        Body::Empty
    };
    spawn(Box::pin(respond(
        Rc::clone(worker),
        Rc::clone(connection),
        stream,
        x,
    )));
}

/// Takes a box, as the future is large and spawning would copy it several times.
fn spawn(mut task: Pin<Box<dyn Future<Output = ()>>>) {
    tokio::task::spawn_local(poll_fn(move |cx| clock::hold(|| task.as_mut().poll(cx))));
}

async fn reject(
    state: Rc<WorkerState>,
    stream: Rc<OpenStream>,
    mut response: Response,
    is_head: bool,
) {
    let end = match ResponseSender::begin(&stream, &mut response, is_head) {
        Ok(mut sender) => sender.send_body(|_, _| true).await,
        Err(end) => end,
    };
    if has_unread_body(&stream, end) {
        discard(&state, &stream).await;
    }
}

async fn respond<H: RequestHandler>(
    worker: Rc<Worker<H>>,
    connection: Rc<ClientConnection>,
    stream: Rc<OpenStream>,
    mut x: Box<Exchange>,
) {
    let resets_often = stream.session().counters.resets_often();
    if resets_often && stream.session().is_reset(stream.id) {
        return;
    }
    let handler = &*worker.handler;
    let is_head = x.request.method == Method::Head;
    let request_size = head_size(
        x.request.method.as_str().len() + x.request.target.len(),
        &x.request.headers,
    );
    let started = clock::now();
    handler.begin(&mut x, &connection);
    let is_reset = {
        let mut responded = pin!(handler.respond(&mut x, &connection));
        poll_fn(|cx| {
            if responded.as_mut().poll(cx).is_ready() {
                return Poll::Ready(false);
            }
            stream.session().poll_reset(stream.id, cx).map(|()| true)
        })
        .await
    };
    let end = if is_reset {
        ExchangeEnd::ClientGone
    } else {
        send(handler, &stream, &mut x, is_head).await
    };
    if end == ExchangeEnd::ClientGone && stream.session().was_cancelled(stream.id) {
        let (is_call, waited) = (x.grpc_status.is_some(), clock::now() - started);
        stream.session().counters.request_cancelled(is_call, waited);
    }

    if TurnedAway::marks(&x) {
        stream.session().leave_unless_shared();
    }

    x.size.request = request_size + stream.received.get();
    x.size.response += x.size.response_body;
    handler.finish(x, end);
    if has_unread_body(&stream, end) {
        Box::pin(discard(&worker.shared, &stream)).await;
    }
}

/// Sends the response of an exchange through its filters.
async fn send<H: RequestHandler>(
    handler: &H,
    stream: &OpenStream,
    x: &mut Exchange,
    is_head: bool,
) -> ExchangeEnd {
    let sends_body = response::has_body(is_head, x.response.status);
    handler.prepare_for_client(x, sends_body);
    if let Body::Bytes(bytes) = &x.response.body
        && sends_body
    {
        x.size.response_body = bytes.len() as u64;
    }
    x.size.response = head_size(STATUS_LENGTH, &x.response.headers);
    let mut sender = match ResponseSender::begin(stream, &mut x.response, is_head) {
        Ok(sender) => sender,
        Err(end) => return end,
    };
    if x.request.memory() > SMALL_HEADERS {
        handler.release_request(x);
        stream.set_header_bytes(x.request.memory());
    }
    sender
        .send_body(|chunk, last| {
            handler.filter(x, chunk, last);
            if x.failed_body_filter.is_some() {
                return false;
            }
            x.size.response_body += chunk.len() as u64;
            true
        })
        .await
}

/// Whether a request has its complete response, but the rest of a body that nothing else can read.
fn has_unread_body(stream: &Rc<OpenStream>, end: ExchangeEnd) -> bool {
    end == ExchangeEnd::Complete
        && Rc::strong_count(stream) == 1
        && !stream.session().is_read(stream.id)
}

/// Discards the rest of a body, with the same limits as HTTP/1. The stream is only reset if they
/// are exceeded, as some clients (curl 7.88) drop a response that arrives together with a reset.
/// Until then, the stream counts as open.
async fn discard(state: &WorkerState, stream: &OpenStream) {
    let limits = &state.limits;
    // the request was freed
    stream.set_header_bytes(0);
    let mut left = limits.discarded;
    let mut shutdown = pin!(async {
        state.drained().await;
        tokio::time::sleep(limits.drain_grace).await;
    });
    let rest = poll_fn(|cx| {
        while let Poll::Ready(chunk) = stream.session().poll_data(stream.id, cx) {
            match chunk {
                Some(Ok(chunk)) if (chunk.len() as u64) <= left => left -= chunk.len() as u64,
                _ => return Poll::Ready(()),
            }
        }
        shutdown.as_mut().poll(cx)
    });
    let _ = tokio::time::timeout(limits.lingering_timeout, rest).await;
}

/// Uncompressed size of headers. `first` is the size of the values that are not headers in HTTP/1.
fn head_size(first: usize, headers: &Headers) -> u64 {
    (first
        + headers
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum::<usize>()) as u64
}
