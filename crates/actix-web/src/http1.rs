//! Runs an `App` on actix-web's HTTP/1 service, for connections that Troop has accepted.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_http::{HttpServiceBuilder, KeepAlive, Protocol, Request, Response};
use actix_service::{Service, ServiceFactory, fn_service, map_config};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{AppConfig, Extensions, ServiceRequest, ServiceResponse};
use actix_web::http::{ConnectionType, StatusCode};
use actix_web::{App, Error, HttpResponse};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use troop_proxy::engine::ProxyEngine;
use troop_proxy::server::Worker;
use troop_proxy::server::http1::service::{CheckedRequest, Http1Service, ServiceOutcome};

use crate::gate::{AppOwner, Gate, GateStream};
use crate::worker::WebWorker;
use crate::{payload, service};

/// The dispatcher passes a response on once it has this many bytes, which keeps its buffer small.
const WRITE_BUFFER: usize = 4 * 1024;

/// A node serves a request itself if its headers have more bytes than this. The dispatcher would
/// enlarge its buffer, and keep it until the response is complete.
const MAX_HEAD: usize = 7 * 1024;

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

    // Troop's server has the timeouts.
    let http = HttpServiceBuilder::default()
        .keep_alive(KeepAlive::Os)
        .client_request_timeout(Duration::ZERO)
        .h1_write_buffer_size(WRITE_BUFFER)
        .on_connect_ext(|stream: &GateStream, data: &mut Extensions| {
            data.insert(Rc::clone(&stream.gate));
        })
        .finish(fn_service(move |request: Request| {
            call_app(Rc::clone(&app), request)
        }));
    let http = http.new_service(()).await.map_err(failed)?;

    let service = GatedService {
        worker,
        owner,
        http,
    };
    server.http1_service.get_or_init(|| Rc::new(service));
    Ok(())
}

struct GatedService<S> {
    worker: Rc<WebWorker>,
    owner: AppOwner,
    http: S,
}

impl<S> Http1Service for GatedService<S>
where
    S: Service<(GateStream, Protocol, Option<SocketAddr>), Future: 'static>,
{
    fn serve(&self, request: CheckedRequest) -> LocalBoxFuture<'static, ServiceOutcome> {
        if self.owner == AppOwner::Node && request.head.len > MAX_HEAD {
            return Box::pin(ready(ServiceOutcome::Declined(request.exchange)));
        }

        let stream = Gate::open(Rc::clone(&self.worker), self.owner, request);
        let gate = Rc::clone(&stream.gate);
        let peer = gate.client.client.peer;
        let dispatcher = self.http.call((stream, Protocol::Http1, Some(peer)));

        Box::pin(async move {
            let is_complete = {
                let dispatcher = pin!(dispatcher);
                gate.run(dispatcher).await
            };
            gate.close(is_complete)
        })
    }
}

/// Calls the `App`, and tells the gate what its response means for the connection.
async fn call_app<S, B>(app: Rc<S>, mut request: Request) -> Result<Response<GatedBody>, Infallible>
where
    S: Service<Request, Response = ServiceResponse<B>, Error = Error>,
    B: MessageBody + 'static,
{
    let gate = request.conn_data::<Rc<Gate>>();
    let gate = Rc::clone(gate.expect("each dispatcher has a gate"));
    gate.begin_request();
    if gate.owner == AppOwner::Application {
        payload::restore(&mut request, &gate);
    }

    let called = match poll_fn(|cx| app.poll_ready(cx)).await {
        Ok(()) => app.call(request).await,
        Err(error) => Err(error),
    };
    let mut response: Response<BoxBody> = match called {
        Ok(response) => response.map_into_boxed_body().into(),
        Err(error) => HttpResponse::from_error(error).into(),
    };

    let head = response.head_mut();
    let is_switched = head.status == StatusCode::SWITCHING_PROTOCOLS;
    let keep_alive = gate.start_response() && head.keep_alive() && !is_switched;
    gate.announce(keep_alive, is_switched);
    if is_switched {
        head.no_chunking(true);
    } else if !keep_alive {
        head.set_connection_type(ConnectionType::Close);
    }
    Ok(response.map_body(|_, body| GatedBody { body, gate }))
}

/// A body that tells the gate when the dispatcher is done with it.
struct GatedBody {
    body: BoxBody,
    gate: Rc<Gate>,
}

impl MessageBody for GatedBody {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.body).poll_next(cx)
    }
}

impl Drop for GatedBody {
    fn drop(&mut self) {
        self.gate.end_response();
    }
}
