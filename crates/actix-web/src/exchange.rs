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

use crate::client::Client;
use crate::connection::{Connection, ConnectionState};
use crate::request::{self, ClientData};
use crate::response::{ResponseBody, ResponseHead};
use crate::websocket;

/// The maximum number of concurrent requests on an HTTP/2 connection. actix-web announces no
/// limit, so clients can't know it, and it is far above what they usually send.
const MAX_STREAMS: u32 = 1024;

const TOO_MANY_STREAMS: HttpError = HttpError::new(503, "too many streams on one connection");
const NO_HTTP2: HttpError = HttpError::new(505, "HTTP/2 needs ProxyService::accept_http2");
const NO_GRPC: HttpError = HttpError::new(501, "gRPC needs trailers, which actix-web cannot send");
const NO_UPGRADE: &str = "an HttpServer can only upgrade a connection to WebSocket";

/// An exchange that the engine has begun. Dropping it runs the log phase, so that this happens
/// exactly once, wherever actix-web abandons the request.
pub struct ActiveExchange {
    /// This is only `None` while it is dropped.
    exchange: Option<Box<Exchange>>,
    pub client: Client,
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
        let Some(mut x) = self.exchange.take() else {
            return;
        };
        let connection = match &self.client {
            Client::Gate(gate) => return gate.end_exchange(x, self.end),
            Client::HttpServer(connection) => connection,
        };

        let worker = &connection.worker;
        x.size.request += self.data.as_ref().map_or(0, |data| data.received.get());
        x.size.response += x.size.response_body;
        worker.engine().finish(x, self.end);
        connection.end_request();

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
    /// An `HttpServer` passes on everything that follows the headers, as it does for a WebSocket.
    is_upgrade: bool,
    has_body: bool,
}

impl OriginalRequest {
    fn new(request: &Request, head: &RequestHead, may_upgrade: bool) -> Self {
        let mut protocols = request.headers.get_all("upgrade");
        Self {
            version: request.version,
            is_head: request.method == Method::Head,
            keep_alive: head.keep_alive,
            is_upgrade: may_upgrade && protocols.any(|it| it.eq_ignore_ascii_case(b"websocket")),
            has_body: head.framing != Framing::None,
        }
    }
}

/// A request that is ready for the engine.
struct ReceivedRequest {
    exchange: Box<Exchange>,
    original: OriginalRequest,
    data: Option<Rc<ClientData>>,
    /// The size of its headers, in bytes.
    size: usize,
}

/// Returns when the response's headers are ready. Its body continues the exchange.
pub async fn serve(
    client: &Client,
    head: &ActixHead,
    payload: Payload,
    accepts_http2: bool,
) -> HttpResponse {
    let request = match already_parsed(client) {
        Some(request) => request,
        None => match Box::pin(translate(client, head, payload, accepts_http2)).await {
            Ok(request) => request,
            Err(response) => return response,
        },
    };
    let (mut x, is_http2) = (request.exchange, head.version == ActixVersion::HTTP_2);

    let engine = client.worker().engine();
    if let Some(connection) = client.supervised() {
        connection.begin_request(is_http2);
    }
    engine.begin(&mut x, client.info());
    x.size.request = request.size as u64;
    let mut active = ActiveExchange {
        exchange: Some(x),
        client: client.clone(),
        end: ExchangeEnd::ClientGone,
        is_http2,
        data: request.data,
    };

    // With HTTP/1, this future is dropped when the connection is closed.
    let closed = async {
        match client.supervised().filter(|_| is_http2) {
            Some(connection) => connection.reaches(ConnectionState::Closed).await,
            None => std::future::pending().await,
        }
    };
    // In a box, the large state of the engine isn't copied with each future around this one.
    let respond = Box::pin(engine.respond(active.get(), client.info()));
    tokio::select! {
        biased;
        () = respond => (),
        () = closed => return HttpResponse::ServiceUnavailable().finish(),
    }
    start_response(active, &request.original)
}

/// The request as Troop has parsed it, unless a middleware could have changed it.
fn already_parsed(client: &Client) -> Option<ReceivedRequest> {
    let Client::Gate(gate) = client else {
        return None;
    };
    let exchange = gate.parsed.take()?;
    Some(ReceivedRequest {
        original: OriginalRequest::new(&exchange.request, &gate.head, false),
        exchange,
        data: None,
        size: gate.head.len,
    })
}

/// Translates the request of an application, or returns the response that rejects it.
async fn translate(
    client: &Client,
    head: &ActixHead,
    payload: Payload,
    accepts_http2: bool,
) -> Result<ReceivedRequest, HttpResponse> {
    let worker = client.worker();
    if let Some(connection) = client.supervised()
        && head.version != ActixVersion::HTTP_2
        && (connection.is_pipelined() || !connection.is_reusable())
    {
        return Err(close_without_response(connection).await);
    }

    let mut x = worker.engine().empty();
    let parsed = {
        let text = &mut *worker.head_buffer.borrow_mut();
        let parsed = request::read_head(head, &worker.limits().head, text, &mut x.request);
        let checked = parsed.and_then(|parsed| {
            check_stream(client, &x.request, accepts_http2)?;
            Ok(parsed)
        });
        match checked {
            Ok(parsed) => parsed,
            Err(rejection) => return Err(reject(client, head, text, rejection)),
        }
    };

    let data = ClientData::new(payload);
    let may_upgrade = data.is_some() && client.supervised().is_some();
    let mut original = OriginalRequest::new(&x.request, &parsed, may_upgrade);
    // An `HttpServer` can't reuse a connection after a request with `Connection: upgrade`.
    original.keep_alive &= head.connection_type() == ConnectionType::KeepAlive;
    if let Some(data) = &data {
        let timeout = worker.limits().body_timeout;
        x.request.body = request::read_body(data, parsed.framing, original.version, timeout).await;
    } else if original.has_body {
        let rejection = HttpError::new(500, "a middleware has taken the body");
        return Err(reject(client, head, &mut Vec::new(), rejection));
    }

    Ok(ReceivedRequest {
        exchange: x,
        original,
        data,
        size: parsed.len,
    })
}

/// Rejects the HTTP/2 requests that an `HttpServer` can't serve.
fn check_stream(client: &Client, request: &Request, accepts_http2: bool) -> Result<(), HttpError> {
    let connection = client.supervised();
    let Some(connection) = connection.filter(|_| request.version == Version::Http2) else {
        return Ok(());
    };

    if !accepts_http2 {
        Err(NO_HTTP2)
    } else if grpc::is_grpc(&request.headers) {
        Err(NO_GRPC)
    } else if connection.in_progress() >= MAX_STREAMS {
        // Responses would pile up in memory if the client doesn't read them.
        connection.shut_down(Shutdown::Both);
        Err(TOO_MANY_STREAMS)
    } else {
        Ok(())
    }
}

fn start_response(mut active: ActiveExchange, original: &OriginalRequest) -> HttpResponse {
    let client = active.client.clone();
    let worker = client.worker();
    let engine = worker.engine();
    let (is_http2, data) = (active.is_http2, active.data.clone());
    let x = active.get();

    let can_upgrade = client.supervised().is_none() || (original.is_upgrade && !original.has_body);
    if x.response.tunnel.is_some() && !can_upgrade {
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

    let is_reusable = match &client {
        Client::Gate(gate) => gate.start_response(),
        Client::HttpServer(connection) => {
            original.keep_alive
                && !original.is_upgrade
                && connection.is_reusable()
                && data.as_ref().is_none_or(|data| data.is_read.get())
                && connection.served() < worker.limits().keepalive_requests
                && !engine.draining()
        }
    };
    let keep_alive = is_reusable && !is_turned_away(x);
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
        if !head.keep_alive
            && let Some(connection) = client.supervised()
        {
            connection.forbid_reuse();
        }
    }

    // Behind a gate, the tunnel stays in the exchange, and is relayed after the response.
    let tunnel = client
        .supervised()
        .and_then(|it| Some((it, x.response.tunnel.take()?)));
    let body = match (tunnel, data) {
        (Some((connection, upstream)), Some(data)) if x.response.status == 101 => {
            let frames = websocket::relay(connection, data, upstream, tunnel::idle_timeout(x));
            ResponseBody::tunnel(active, frames)
        }
        _ => ResponseBody::new(active, &head),
    };
    head.into_response(&mut worker.header_names.borrow_mut(), body)
}

/// Logs a request that the engine doesn't get, and responds to it. `text` has its headers.
#[cold]
fn reject(
    client: &Client,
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
    let worker = client.worker();
    let mut response = worker.engine().reject(&rejected, client.info());
    if let Some(connection) = client.supervised() {
        worker.state().stats.request();
        connection.forbid_reuse();
    }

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
    let names = &mut worker.header_names.borrow_mut();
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
    let details = "an HttpServer serves one request at a time on an HTTP/1 connection";
    let (engine, peer) = (connection.worker.engine(), connection.client.client.peer);
    engine.rejected(peer, "pipelined request", &details);
    connection.forbid_reuse();

    // Unless the server allows half-closed connections, it now sends the previous response and
    // drops this future.
    connection.shut_down(Shutdown::Read);
    tokio::time::sleep(connection.worker.limits().lingering_timeout).await;
    connection.shut_down(Shutdown::Both);
    HttpResponse::BadRequest().force_close().finish()
}
