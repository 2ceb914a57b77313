//! The workers of `proxy_workers = actix-web`: an `HttpServer` whose only service is the proxy.
//!
//! A reload starts another server on the same sockets, and the old one finishes its connections.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::Arbiter;
use actix_web::dev::{Server, ServerHandle};
use actix_web::{App, HttpServer};
use rustls::ServerConfig;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use troop_proxy::server::{BoundListener, ShutdownStage};
use troop_proxy::workers::{WorkerParts, Workers};

use crate::connection::ServerOwner;
use crate::service::ProxyService;
use crate::tls;
use crate::worker::{WebWorker, WorkerGroup};

/// The longest TLS handshake. Until it is complete, a connection can't be closed for another one.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a node that is stopping checks whether it has connections left.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the requests of connections that were cut have for their log phase.
const LAST_LOGS: Duration = Duration::from_millis(300);

/// Why the workers can't be started.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// A listener of `proxy_listen`.
struct Port {
    socket: TcpListener,
    tls: Option<ServerConfig>,
    http2: bool,
}

/// Starts `count` workers for these listeners, each of which must have a single socket.
/// `on_thread` is called on each new thread.
pub fn start_workers(
    count: usize,
    parts: WorkerParts,
    listeners: &[BoundListener],
    on_thread: fn(),
) -> Result<Arc<Workers>, ServerError> {
    let mut ports = Vec::new();
    for bound in listeners {
        let tls = parts.tls.as_ref().filter(|_| bound.listen.ssl);
        if tls.is_some() && !bound.listen.http2 {
            tracing::warn!(address = %bound.address, "actix-web offers HTTP/2 on a TLS port even \
                without the flag http2");
        }
        ports.push(Port {
            socket: bound.socket(0)?,
            tls: tls.map(|tls| tls::config(&tls.http2, &parts)).transpose()?,
            http2: bound.listen.http2,
        });
    }

    let workers = Arc::new(Workers::default());
    let mut stages = workers.stages();
    let service = ProxyService::owned_by(ServerOwner::Node, parts, Arc::clone(&workers));

    // The server blocks its thread while it starts and stops its workers.
    Arbiter::new().spawn_fn(move || {
        actix_rt::spawn(async move {
            service.group.parts.wait_for_cluster(&mut stages).await;
            let served = match build(&service, count, ports, on_thread) {
                Ok(server) => run(server, &service.group.parts, &mut stages).await,
                Err(error) => Err(error),
            };
            if let Err(error) = served {
                tracing::error!(%error, "the workers of actix-web have failed");
            }
            Arbiter::current().stop();
        });
    });
    Ok(workers)
}

fn build(
    service: &ProxyService,
    count: usize,
    ports: Vec<Port>,
    on_thread: fn(),
) -> io::Result<Server> {
    let parts = &service.group.parts;
    let limits = &parts.limits;
    // The connection that exceeds the node's limit makes a worker close an idle one.
    let per_worker = usize::try_from(parts.counters.max()).unwrap_or(usize::MAX - 1) / count + 1;

    let proxy = service.clone();
    let app = move || {
        prepare_thread(&proxy.group, on_thread);
        App::new().default_service(proxy.clone())
    };
    let mut server = HttpServer::new(app)
        .on_connect(service.on_connect())
        .workers(count)
        .max_connections(per_worker)
        .max_connection_rate(per_worker)
        .keep_alive(limits.keepalive_timeout)
        .client_request_timeout(limits.header_timeout)
        .tls_handshake_timeout(limits.header_timeout.min(HANDSHAKE_TIMEOUT))
        // Otherwise, a request would go on after its client has left.
        .h1_allow_half_closed(false)
        // The node handles signals, and decides when connections are cut.
        .disable_signals()
        .shutdown_timeout(u64::MAX);

    for port in ports {
        server = match port.tls {
            Some(config) => server.listen_rustls_0_23(port.socket, config)?,
            None => server.auto_h2c(port.http2).listen(port.socket)?,
        };
    }
    Ok(server.run())
}

/// Keeps a thread's engine open for as long as its server may hand it connections, and ends the
/// thread once its connections have been cut. Only the first call on a thread has an effect.
fn prepare_thread(group: &Arc<WorkerGroup>, on_thread: fn()) {
    thread_local! {
        static IS_PREPARED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    }
    if IS_PREPARED.replace(true) {
        return;
    }

    on_thread();
    let listening = WebWorker::current(group).state().listening();
    let mut stages = group.workers.stages();
    actix_rt::spawn(async move {
        let _ = stages.wait_for(|stage| *stage == ShutdownStage::Cut).await;
        drop(listening);
        sleep(LAST_LOGS).await;
        Arbiter::current().stop();
    });
}

async fn run(
    server: Server,
    parts: &WorkerParts,
    stages: &mut watch::Receiver<ShutdownStage>,
) -> io::Result<()> {
    let handle = server.handle();
    let drain = async {
        drain(handle, parts, stages).await;
        std::future::pending().await
    };
    tokio::select! {
        served = server => served,
        never = drain => never,
    }
}

/// Stops the server gracefully when the shutdown begins.
async fn drain(
    server: ServerHandle,
    parts: &WorkerParts,
    stages: &mut watch::Receiver<ShutdownStage>,
) {
    let _ = stages
        .wait_for(|stage| *stage > ShutdownStage::Serving)
        .await;
    server.pause().await;

    // Stopping closes idle connections immediately, although a request may be on its way. Until
    // then, responses tell their clients to use another connection.
    let has_no_connections = async {
        let _ = stages
            .wait_for(|stage| *stage >= ShutdownStage::Closing)
            .await;
        sleep(POLL_INTERVAL).await;
        while parts.counters.totals().active > 0 {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(parts.limits.drain_grace, has_no_connections).await;
    server.stop(true).await;
}
