//! Passes one request through the engine, in the order that [`RequestHandler`] describes.

use std::net::Shutdown;
use std::rc::Rc;

use actix_web::HttpResponse;
use actix_web::dev::{Payload, RequestHead as ActixHead};
use actix_web::http::{ConnectionType, Version as ActixVersion};
use troop_http::grpc::{self, GrpcStatus};
use troop_http::request_head::{self, RequestHead};
use troop_http::{Body, Framing, HttpError, Method, Request, Response, Version};
use troop_plugin::Exchange;
use troop_plugin::exchange::{Delivery, ResponseSource};
use troop_proxy::handler::{ExchangeEnd, RejectedRequest, RequestHandler, is_turned_away};
use troop_proxy::server::http1::response_head::ResponseContext;
use troop_proxy::server::http1::tunnel;

use crate::connection::{Connection, ConnectionState};
use crate::request::{self, ClientData};
use crate::response::{ResponseBody, ResponseHead};
use crate::websocket;

/// The maximum number of concurrent requests on an HTTP/2 connection. actix-web announces no
/// limit, so clients can't know it, and it is far above what they usually send.
const MAX_STREAMS: u32 = 1024;

const TOO_MANY_STREAMS: HttpError = HttpError::new(503, "too many streams on one connection");
const NO_GRPC: HttpError = HttpError::new(
    501,
    "gRPC needs trailers, which actix-web workers cannot send",
);
const NO_UPGRADE: &str = "actix-web workers can only upgrade a connection to WebSocket";

/// An exchange that the engine has begun. Dropping it runs the log phase, so that this happens
/// exactly once, wherever actix-web abandons the request.
pub struct ActiveExchange {
    /// This is only `None` while it is dropped.
    exchange: Option<Box<Exchange>>,
    pub connection: Rc<Connection>,
    pub end: ExchangeEnd,
    pub is_http2: bool,
    data: Option<Rc<ClientData>>,
}

impl ActiveExchange {
    pub fn get(&mut self) -> &mut Exchange {
        self.exchange.as_mut().expect("it hasn't been dropped")
    }
}

impl Drop for ActiveExchange {
    fn drop(&mut self) {
        let worker = &self.connection.worker;
        let was_turned_away = self.exchange.as_deref().is_some_and(is_turned_away);
        if let Some(mut x) = self.exchange.take() {
            x.size.request += self.data.as_ref().map_or(0, |data| data.received.get());
            x.size.response += x.size.response_body;
            worker.engine().finish(x, self.end);
        }
        self.connection.end_request(was_turned_away);

        // Dropping an unread stream resets it, and some clients (curl 7.88) then drop the response.
        if self.is_http2
            && self.end == ExchangeEnd::Complete
            && let Some(data) = self.data.take()
            && !data.is_read.get()
            && Rc::strong_count(&data) == 1
        {
            let (timeout, limit) = (worker.limits().lingering_timeout, worker.limits().discarded);
            actix_rt::spawn(
                async move { tokio::time::timeout(timeout, data.discard(limit)).await },
            );
        }
    }
}

/// The parts of a request that its response depends on. The engine may change the request.
struct OriginalRequest {
    version: Version,
    is_head: bool,
    keep_alive: bool,
    /// actix-web passes on everything that follows the headers, as it does for a WebSocket.
    is_upgrade: bool,
    has_body: bool,
}

impl OriginalRequest {
    fn new(request: &Request, head: &RequestHead, has_data: bool) -> Self {
        let mut protocols = request.headers.get_all("upgrade");
        Self {
            version: request.version,
            is_head: request.method == Method::Head,
            keep_alive: head.keep_alive,
            is_upgrade: has_data && protocols.any(|it| it.eq_ignore_ascii_case(b"websocket")),
            has_body: head.framing != Framing::None,
        }
    }
}

/// Returns when the response's headers are ready. Its body continues the exchange.
pub async fn serve(
    connection: &Rc<Connection>,
    head: &ActixHead,
    payload: Payload,
) -> HttpResponse {
    let worker = &connection.worker;
    let (engine, limits) = (worker.engine(), worker.limits());
    let is_http2 = head.version == ActixVersion::HTTP_2;
    if !is_http2 && (connection.is_pipelined() || !connection.is_reusable()) {
        return Box::pin(close_without_response(connection)).await;
    }

    let mut x = engine.empty();
    let parsed = {
        let text = &mut *worker.head_buffer.borrow_mut();
        let parsed = request::read_head(head, &limits.head, text, &mut x.request);
        match parsed.and_then(|parsed| check_stream(connection, &x.request).map(|()| parsed)) {
            Ok(parsed) => parsed,
            Err(rejection) => return reject(connection, head, text, rejection),
        }
    };

    let data = ClientData::new(payload, connection);
    let mut original = OriginalRequest::new(&x.request, &parsed, data.is_some());
    // actix-web can't reuse a connection after a request with `Connection: upgrade`.
    original.keep_alive &= head.connection_type() == ConnectionType::KeepAlive;
    if let Some(data) = &data {
        let timeout = limits.body_timeout;
        x.request.body = request::read_body(data, parsed.framing, original.version, timeout).await;
    } else if original.has_body {
        let rejection = HttpError::new(500, "a middleware has taken the body");
        return reject(connection, head, &mut Vec::new(), rejection);
    } else {
        connection.complete_request();
    }

    connection.begin_request(is_http2);
    engine.begin(&mut x, &connection.client);
    x.size.request = parsed.len as u64;
    let mut active = ActiveExchange {
        exchange: Some(x),
        connection: Rc::clone(connection),
        end: ExchangeEnd::ClientGone,
        is_http2,
        data,
    };

    // With HTTP/1, actix-web drops this future when the connection is closed.
    let closed = async {
        if is_http2 {
            connection.reaches(ConnectionState::Closed).await;
        } else {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        () = engine.respond(active.get(), &connection.client) => (),
        () = closed => return HttpResponse::ServiceUnavailable().finish(),
    }
    start_response(active, &original)
}

/// Rejects the HTTP/2 requests that actix-web can't serve.
fn check_stream(connection: &Connection, request: &Request) -> Result<(), HttpError> {
    if request.version != Version::Http2 {
        Ok(())
    } else if grpc::is_grpc(&request.headers) {
        Err(NO_GRPC)
    } else if connection.in_progress() >= MAX_STREAMS {
        Err(TOO_MANY_STREAMS)
    } else {
        Ok(())
    }
}

fn start_response(mut active: ActiveExchange, original: &OriginalRequest) -> HttpResponse {
    let connection = Rc::clone(&active.connection);
    let worker = &connection.worker;
    let engine = worker.engine();
    let (is_http2, data) = (active.is_http2, active.data.clone());
    let x = active.get();

    if x.response.tunnel.is_some() && (!original.is_upgrade || original.has_body) {
        tracing::info!(client = %x.client.peer, reason = NO_UPGRADE, "request rejected");
        x.source = ResponseSource::Gateway;
        x.response = Response::default();
        set_error(&mut x.response, 501, NO_UPGRADE);
    }

    let sends_body = !original.is_head && !matches!(x.response.status, 100..=199 | 204 | 304);
    engine.prepare_for_client(x, sends_body);
    if is_http2 && x.response.status == 204 {
        // With HTTP/2, nginx removes the headers that describe a missing body.
        x.response.headers.remove("content-type");
        x.response.headers.remove("last-modified");
    }

    let is_read = data.as_ref().is_none_or(|data| data.is_read.get());
    if !is_read && x.response.tunnel.is_none() {
        connection.leave_body_unread();
    }

    let keep_alive = original.keep_alive
        && !original.is_upgrade
        && connection.is_reusable()
        && is_read
        && connection.served() < worker.limits().keepalive_requests
        && !engine.draining()
        && !is_turned_away(x);
    let context = ResponseContext {
        // After `Upgrade: websocket`, actix-web would announce chunks without encoding them.
        version: if original.is_upgrade {
            Version::Http10
        } else {
            original.version
        },
        head: original.is_head,
        keep_alive,
        from_gateway: x.source == ResponseSource::Gateway,
    };
    let head = ResponseHead::new(&x.response, &context, &mut worker.head_buffer.borrow_mut());
    x.size.response = head.size();

    if !is_http2 {
        x.delivery = Some(Delivery {
            length: head.length(),
            chunked: head.framing == Framing::Chunked,
            keep_alive: head.keep_alive,
        });
        if !head.keep_alive {
            connection.forbid_reuse();
        }
    }

    let body = match (x.response.tunnel.take(), data) {
        (Some(upstream), Some(data)) if x.response.status == 101 => {
            let frames = websocket::relay(&connection, data, upstream, tunnel::idle_timeout(x));
            ResponseBody::tunnel(active, frames)
        }
        _ => ResponseBody::new(active, &head),
    };
    head.into_response(&mut worker.header_names.borrow_mut(), body)
}

/// Logs a request that the engine doesn't get, and responds to it. `text` has its headers.
#[cold]
fn reject(
    connection: &Connection,
    head: &ActixHead,
    text: &mut Vec<u8>,
    rejection: HttpError,
) -> HttpResponse {
    let request = Request {
        headers: request_head::client_headers(text),
        ..Request::default()
    };
    let rejected = RejectedRequest {
        rejection,
        line: request_head::first_line(text),
        request: Some(&request),
    };
    connection.worker.state().stats.request();
    let mut response = connection
        .worker
        .engine()
        .reject(&rejected, &connection.client);
    connection.forbid_reuse();
    connection.leave_body_unread();

    if head.version == ActixVersion::HTTP_2 {
        // A body would wait for the client's flow control, and no limit counts such a stream.
        response.body = Body::Empty;
    }
    if rejection == NO_GRPC {
        // A response without a body can have its status in the headers.
        response.status = 200;
        response.headers.set("Content-Type", "application/grpc");
        GrpcStatus::Unimplemented.write(rejection.reason, &mut response.headers);
    }

    let context = ResponseContext {
        version: Version::Http11,
        head: head.method == actix_web::http::Method::HEAD,
        keep_alive: false,
        from_gateway: true,
    };
    let head = ResponseHead::new(&response, &context, text);
    let names = &mut connection.worker.header_names.borrow_mut();
    match response.body {
        Body::Bytes(bytes) => head.into_response(names, bytes),
        Body::Empty | Body::Stream(_) => head.into_response(names, ()),
    }
}

fn set_error(response: &mut Response, status: u16, message: &str) {
    response.status = status;
    response
        .headers
        .set("Content-Type", "application/json; charset=utf-8");
    response.body = Body::Bytes(serde_json::json!({"message": message}).to_string().into());
}

/// Ends a connection on which a request has followed another without waiting for its response.
/// The client must then repeat that request (RFC 9112, section 9.3.2).
///
/// actix-web accepts some framing that Troop rejects, such as lines without CR, so such a request
/// may have been hidden in the previous one. It also encodes each response for the request that
/// it has read last, so a pipelined HEAD would remove the body of an earlier response.
#[cold]
async fn close_without_response(connection: &Connection) -> HttpResponse {
    connection.refuse_pipelining();

    // Unless the server allows half-closed connections, it now sends the previous response and
    // drops this future.
    connection.shut_down(Shutdown::Read);
    tokio::time::sleep(connection.worker.limits().lingering_timeout).await;
    connection.shut_down(Shutdown::Both);
    HttpResponse::BadRequest().force_close().finish()
}
