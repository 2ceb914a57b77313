//! The service that an `App` mounts.

use std::any::Any;
use std::future::{Ready, poll_fn, ready};
use std::io;
use std::net::TcpListener;
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;

use actix_rt::Arbiter;
use actix_web::body::MessageBody;
use actix_web::dev::{Extensions, Service, ServiceFactory, ServiceRequest, ServiceResponse};
use actix_web::{App, Error, HttpResponse};
use futures_util::future::LocalBoxFuture;
use tokio::sync::oneshot;
use troop_base::clock;
use troop_proxy::server::ListenerOptions;
use troop_proxy::workers::{WorkerParts, Workers};

use crate::client::Client;
use crate::connection::ConnectionHandle;
use crate::http1::AppOwner;
use crate::worker::{WebWorker, WorkerGroup};
use crate::{exchange, http1};

/// A node's proxy, with its routes and plugins, as a service of actix-web 4.
///
/// Pass a clone to `default_service` of an `App` or a `Scope`. Routes match the whole path, with
/// the prefix of the scope. Run the `App` with [`ProxyService::serve`], or on an `HttpServer` that
/// has [`ProxyService::on_connect`].
#[derive(Clone)]
pub struct ProxyService {
    group: Arc<WorkerGroup>,
    accepts_http2: bool,
}

impl ProxyService {
    /// Each thread that runs the service becomes one of `workers`.
    #[doc(hidden)]
    pub fn new(parts: WorkerParts, workers: Arc<Workers>) -> Self {
        Self {
            group: Arc::new(WorkerGroup { parts, workers }),
            accepts_http2: false,
        }
    }

    /// Serves HTTP/1 on `listener` until the gateway stops, with an `App` on each of these new
    /// threads. Returns when they accept connections.
    ///
    /// Unlike with an `HttpServer`, the node's limits and timeouts apply before actix-web gets a
    /// request, so clients can't exhaust the memory.
    pub async fn serve<F, T, B>(
        &self,
        listener: TcpListener,
        threads: NonZeroUsize,
        app: F,
    ) -> io::Result<()>
    where
        F: Fn() -> App<T> + Clone + Send + 'static,
        T: ServiceFactory<
                ServiceRequest,
                Config = (),
                Response = ServiceResponse<B>,
                Error = Error,
                InitError = (),
            > + 'static,
        B: MessageBody + 'static,
    {
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;

        for _ in 0..threads.get() {
            let (group, app, socket) =
                (Arc::clone(&self.group), app.clone(), listener.try_clone()?);
            let options = ListenerOptions {
                address,
                external: (group.parts.external_port)(address.port()),
                // Troop's HTTP/2 server would bypass the middleware.
                http2: false,
                proxy_protocol: false,
                tls: None,
            };

            let (started, result) = oneshot::channel();
            Arbiter::new().spawn_fn(move || {
                actix_rt::spawn(async move {
                    let (worker, server) = WebWorker::start(&group);
                    let installed = http1::install(&server, worker, AppOwner::Application, app());
                    let installed = installed.await;
                    let _ = started
                        .send(installed.and_then(|()| server.listen(socket, Rc::new(options))));
                });
            });
            result.await.map_err(io::Error::other)??;
        }
        Ok(())
    }

    /// Lets this service proxy the HTTP/2 requests of an `HttpServer`, which otherwise get 505.
    ///
    /// Only use this if you trust all clients: actix-web's HTTP/2 server doesn't limit the memory
    /// of a connection, and doesn't report canceled requests.
    #[must_use]
    pub fn accept_http2(self) -> Self {
        Self {
            accepts_http2: true,
            ..self
        }
    }

    /// The callback for `HttpServer::on_connect`, which must be set before the server binds its
    /// addresses. It tells the proxy the client's address and certificate. It understands TCP and
    /// rustls 0.23. Requests on other connections are rejected with 500.
    pub fn on_connect(&self) -> impl Fn(&dyn Any, &mut Extensions) + Send + Sync + use<> {
        let group = Arc::clone(&self.group);
        move |stream, data| match ConnectionHandle::new(&group, stream) {
            Ok(handle) => {
                data.insert(handle);
            }
            Err(error) => tracing::error!(%error, "cannot proxy the requests of a connection"),
        }
    }
}

impl ServiceFactory<ServiceRequest> for ProxyService {
    type Response = ServiceResponse;
    type Error = Error;
    type Config = ();
    type Service = Self;
    type InitError = ();
    type Future = Ready<Result<Self, ()>>;

    fn new_service(&self, (): ()) -> Self::Future {
        // Plugins initialize a worker before its first request.
        WebWorker::current(&self.group);
        ready(Ok(self.clone()))
    }
}

impl Service<ServiceRequest> for ProxyService {
    type Response = ServiceResponse;
    type Error = Error;
    type Future = LocalBoxFuture<'static, Result<ServiceResponse, Error>>;

    actix_web::dev::always_ready!();

    fn call(&self, request: ServiceRequest) -> Self::Future {
        Box::pin(call(request, self.accepts_http2))
    }
}

/// Proxies one request.
pub async fn call(request: ServiceRequest, accepts_http2: bool) -> Result<ServiceResponse, Error> {
    let (request, payload) = request.into_parts();
    let response = match Client::of(&request) {
        Some(client) => {
            let serve = exchange::serve(&client, request.head(), payload, accepts_http2);
            let mut serve = std::pin::pin!(serve);
            poll_fn(|cx| clock::hold(|| serve.as_mut().poll(cx))).await
        }
        None => unknown_connection(),
    };
    Ok(ServiceResponse::new(request, response))
}

/// Without the client's address, plugins such as `ip-restriction` would decide wrongly.
#[cold]
fn unknown_connection() -> HttpResponse {
    tracing::error!(
        "request rejected: its connection is unknown; pass ProxyService::on_connect to \
        HttpServer::on_connect before binding"
    );
    HttpResponse::InternalServerError()
        .force_close()
        .json(serde_json::json!({"message": "the client's address is unknown"}))
}
