//! Runs an `App` on actix-web's HTTP/1 codec, for connections that Troop has accepted.
//!
//! actix-web's own dispatcher decodes thousands of pipelined requests at once, keeps 128 KiB of
//! unfinished headers, and never shrinks its buffers. Here, the codec only gets the headers of one
//! request at a time, and a request that waits has no buffer.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;

use actix_codec::{Decoder, Encoder};
use actix_http::h1::{Codec, Message};
use actix_http::{HttpMessage, Request, Response, ServiceConfig};
use actix_service::{Service, ServiceFactory, fn_service, map_config};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{AppConfig, ServiceRequest, ServiceResponse};
use actix_web::http::header::HeaderMap;
use actix_web::http::{ConnectionType, StatusCode, Version as ActixVersion};
use actix_web::{App, Error, HttpResponse};
use bytes::BytesMut;
use futures_util::future::LocalBoxFuture;
use troop_http::syntax::same;
use troop_http::{HttpError, Version};
use troop_proxy::engine::ProxyEngine;
use troop_proxy::server::Worker;
use troop_proxy::server::http1::service::{CheckedRequest, Http1Service, ParseOutcome};

use crate::gate::Gate;
use crate::payload::{self, HIDDEN_HEADERS};
use crate::response::MAX_PIECE;
use crate::service;
use crate::worker::WebWorker;

const UNPARSABLE: HttpError = HttpError::new(400, "actix-web rejects the URL or the headers");

/// Whose `App` gets the requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AppOwner {
    /// The `App` has nothing but the proxy, so it needs no headers, and Troop may serve what
    /// actix-web rejects.
    Node,
    /// No request may bypass the middleware, which can also change it.
    Application,
}

/// Lets actix-web serve the HTTP/1 requests of a node's worker.
pub fn start_http1(worker: Rc<Worker<ProxyEngine>>) -> LocalBoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let app = App::new().default_service(fn_service(|request| service::call(request, false)));
        install(&worker, WebWorker::new(&worker), AppOwner::Node, app).await
    })
}

/// Lets `app` serve the HTTP/1 requests of `server`.
pub async fn install<T, B>(
    server: &Worker<ProxyEngine>,
    worker: Rc<WebWorker>,
    owner: AppOwner,
    app: App<T>,
) -> io::Result<()>
where
    T: ServiceFactory<
            ServiceRequest,
            Config = (),
            Response = ServiceResponse<B>,
            Error = Error,
            InitError = (),
        > + 'static,
    B: MessageBody + 'static,
{
    let failed = |()| io::Error::other("a service of the App has failed to start");
    let app = map_config(app, |()| AppConfig::default());
    let app = Rc::new(app.new_service(()).await.map_err(failed)?);

    let service = GatedService {
        worker,
        owner,
        config: ServiceConfig::default(),
        app,
    };
    server.http1_service.get_or_init(|| Rc::new(service));
    Ok(())
}

struct GatedService<S> {
    worker: Rc<WebWorker>,
    owner: AppOwner,
    /// The codec takes the date from this. Troop's server has the timeouts.
    config: ServiceConfig,
    app: Rc<S>,
}

impl<S, B> Http1Service for GatedService<S>
where
    S: Service<Request, Response = ServiceResponse<B>, Error = Error> + 'static,
    B: MessageBody + 'static,
{
    fn parse(&self, text: &[u8], version: Version) -> ParseOutcome {
        let (owner, mut codec) = (self.owner, Codec::new(self.config.clone()));
        let decoded = codec.decode(&mut visible_head(text, version, owner));
        let Ok(Some(Message::Item(mut request))) = decoded else {
            return match owner {
                AppOwner::Node => ParseOutcome::Declined,
                AppOwner::Application => ParseOutcome::Rejected(UNPARSABLE),
            };
        };

        let (worker, app) = (Rc::clone(&self.worker), Rc::clone(&self.app));
        ParseOutcome::Accepted(Box::new(move |checked: CheckedRequest| {
            let gate = Gate::open(worker, checked);
            request.head_mut().peer_addr = Some(gate.client.client.peer);
            request.extensions_mut().insert(Rc::clone(&gate));
            match owner {
                // This frees the room for many headers, which a waiting request would keep.
                AppOwner::Node => request.head_mut().headers = HeaderMap::new(),
                AppOwner::Application => payload::restore(&mut request, &gate),
            }

            Box::pin(async move {
                let is_complete = {
                    let response = pin!(async {
                        let response = call_app(&*app, request, &gate).await;
                        write_response(response, &mut codec, &gate).await.is_ok()
                    });
                    gate.run(response).await
                };
                gate.close(is_complete)
            })
        }))
    }
}

/// The part of the valid head in `text` that actix-web gets.
fn visible_head(text: &[u8], version: Version, owner: AppOwner) -> BytesMut {
    let is_visible = |line: &[u8]| {
        let has_name = |name: &str| {
            line.get(name.len()) == Some(&b':') && same(&line[..name.len()], name.as_bytes())
        };
        match owner {
            AppOwner::Node => has_name("host"),
            AppOwner::Application => !HIDDEN_HEADERS.into_iter().any(has_name),
        }
    };

    let mut visible = BytesMut::with_capacity(text.len().min(256));
    let mut start = 0;
    for end in memchr::memchr_iter(b'\n', &text[..text.len() - 2]) {
        if start == 0 || is_visible(&text[start..=end]) {
            visible.extend_from_slice(&text[start..=end]);
        }
        start = end + 1;
    }

    // Otherwise, actix-web would reject a POST of HTTP/1.0, and never announce keep-alive.
    if version == Version::Http10 {
        visible.extend_from_slice(b"Connection: keep-alive\r\nContent-Length: 0\r\n");
    }
    visible.extend_from_slice(b"\r\n");
    visible
}

/// Calls the `App`, and tells the gate what its response means for the connection.
async fn call_app<S, B>(app: &S, request: Request, gate: &Gate) -> Response<BoxBody>
where
    S: Service<Request, Response = ServiceResponse<B>, Error = Error>,
    B: MessageBody + 'static,
{
    let called = match poll_fn(|cx| app.poll_ready(cx)).await {
        Ok(()) => app.call(request).await,
        Err(error) => Err(error),
    };
    let mut response: Response<BoxBody> = match called {
        Ok(response) => response.map_into_boxed_body().into(),
        Err(error) => HttpResponse::from_error(error).into(),
    };

    // actix-web reuses heads with their version, and `keep_alive` is false after one of HTTP/1.0.
    let head = response.head_mut();
    head.version = ActixVersion::HTTP_11;

    let is_switched = head.status == StatusCode::SWITCHING_PROTOCOLS;
    let keep_alive = gate.start_response() && head.keep_alive() && !is_switched;
    gate.announce(keep_alive, is_switched);
    if is_switched {
        head.no_chunking(true);
    } else if !keep_alive {
        head.set_connection_type(ConnectionType::Close);
    }
    response
}

/// Encodes a response into the output of the gate's connection.
async fn write_response(
    response: Response<BoxBody>,
    codec: &mut Codec,
    gate: &Gate,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut write = |message| {
        let encoded = &mut *gate.worker.encoded.borrow_mut();
        encoded.clear();
        codec.encode(message, encoded)?;

        let output = &mut gate.io.borrow_mut().output;
        output.write(|out| out.extend_from_slice(encoded));
        io::Result::Ok(())
    };

    let (head, mut body) = response.into_parts();
    let size = body.size();
    write(Message::Item((head, size)))?;
    if matches!(size, BodySize::None | BodySize::Sized(0)) {
        return Ok(());
    }

    while let Some(chunk) = poll_fn(|cx| Pin::new(&mut body).poll_next(cx)).await {
        let mut chunk = chunk?;
        while !chunk.is_empty() {
            gate.room().await;
            let piece = chunk.split_to(chunk.len().min(MAX_PIECE));
            write(Message::Chunk(Some(piece)))?;
        }
    }
    Ok(write(Message::Chunk(None))?)
}
