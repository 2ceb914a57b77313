//! The workers of `proxy_workers = actix-web`: a server whose only service is the proxy.
//!
//! A reload starts another server on the same sockets, and the old one finishes its connections.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::Arbiter;
use actix_service::fn_factory;
use actix_web::dev::{Server, ServerHandle};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use troop_proxy::server::{BoundListener, ListenerOptions, ShutdownStage};
use troop_proxy::workers::{WorkerParts, Workers};

use crate::connection::ServerOwner;
use crate::port;
use crate::service::ProxyService;
use crate::worker::{WebWorker, WorkerGroup};

/// How often a node that is stopping checks whether it has connections left.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the requests of connections that were cut have for their log phase.
const LAST_LOGS: Duration = Duration::from_millis(300);

/// Starts `count` workers for these listeners, each of which must have a single socket.
/// `on_thread` is called on each new thread.
pub fn start_workers(
    count: usize,
    parts: WorkerParts,
    listeners: &[BoundListener],
    on_thread: fn(),
) -> io::Result<Arc<Workers>> {
    let mut ports = Vec::new();
    for bound in listeners {
        ports.push((bound.socket(0)?, Arc::new(parts.listener_options(bound))));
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
    ports: Vec<(TcpListener, Arc<ListenerOptions>)>,
    on_thread: fn(),
) -> io::Result<Server> {
    let parts = &service.group.parts;
    // The connection that exceeds the node's limit makes a worker close an idle one.
    let per_worker = usize::try_from(parts.counters.max()).unwrap_or(usize::MAX - 1) / count + 1;

    let mut server = Server::build()
        .workers(count)
        .max_concurrent_connections(per_worker)
        // The node handles signals, and decides when connections are cut.
        .disable_signals()
        .shutdown_timeout(u64::MAX);
    let signal = server.graceful_shutdown_signal();
    let stopped = move || {
        let signal = signal.clone();
        async move { signal.notified().await }
    };

    for (socket, options) in ports {
        let name = options.address.to_string();
        let (proxy, stopped) = (service.clone(), stopped.clone());
        let start = move || {
            prepare_thread(&proxy.group, on_thread);
            port::start(proxy.clone(), Arc::clone(&options), stopped.clone())
        };
        server = server.listen(name, socket, move || fn_factory(start.clone()))?;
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
