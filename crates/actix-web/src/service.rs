//! The service that an `App` mounts.

use std::any::Any;
use std::future::{Ready, poll_fn, ready};
use std::sync::Arc;

use actix_web::dev::{Extensions, Service, ServiceFactory, ServiceRequest, ServiceResponse};
use actix_web::{Error, HttpResponse};
use futures_util::future::LocalBoxFuture;
use troop_base::clock;
use troop_proxy::workers::{WorkerParts, Workers};

use crate::connection::{ConnectionHandle, ServerOwner};
use crate::exchange;
use crate::worker::{WebWorker, WorkerGroup};

/// A node's proxy, with its routes and plugins, as a service of actix-web 4.
///
/// Pass a clone to `default_service` of an `App` or a `Scope`. Routes match the whole path, with
/// the prefix of the scope. The server must also get [`ProxyService::on_connect`].
#[derive(Clone)]
pub struct ProxyService {
    pub(crate) group: Arc<WorkerGroup>,
}

impl ProxyService {
    /// Each thread that runs the service becomes one of `workers`.
    #[doc(hidden)]
    pub fn new(parts: WorkerParts, workers: Arc<Workers>) -> Self {
        Self::owned_by(ServerOwner::Application, parts, workers)
    }

    pub(crate) fn owned_by(owner: ServerOwner, parts: WorkerParts, workers: Arc<Workers>) -> Self {
        let group = Arc::new(WorkerGroup {
            parts,
            workers,
            owner,
        });
        Self { group }
    }

    /// The callback for `HttpServer::on_connect`, which must be set before the server binds its
    /// addresses. It tells the proxy the client's address and certificate. It understands TCP and
    /// rustls 0.23. Requests on other connections are rejected with 500.
    pub fn on_connect(&self) -> impl Fn(&dyn Any, &mut Extensions) + Send + Sync + use<> {
        let group = Arc::clone(&self.group);
        move |stream, data| match ConnectionHandle::of_application(
            WebWorker::current(&group),
            stream,
        ) {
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
        let (request, payload) = request.into_parts();

        Box::pin(async move {
            let response = match request.conn_data::<ConnectionHandle>() {
                Some(handle) => {
                    let serve = exchange::serve(handle.connection(), request.head(), payload);
                    let mut serve = std::pin::pin!(serve);
                    poll_fn(|cx| clock::hold(|| serve.as_mut().poll(cx))).await
                }
                None => unknown_connection(),
            };
            Ok(ServiceResponse::new(request, response))
        })
    }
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
