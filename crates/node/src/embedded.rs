//! A node inside an application of actix-web, which mounts its proxy.

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::{oneshot, watch};
use troop_actix_web::ProxyService;
use troop_settings::{Overrides, Settings, Sources};

use crate::serve::ProcessEnd;
use crate::start::{Node, StartMode};
use crate::{StartError, allocator, fetch_secrets, start_node};

/// A node with its actors, Admin API and cluster, but without proxy ports. It runs on threads of
/// its own, and leaves the signals to the application. A process can only have one.
pub struct Gateway {
    service: ProxyService,
    /// Dropping this stops the node.
    stop: watch::Sender<()>,
    /// Its sender is dropped when the node has stopped.
    stopped: oneshot::Receiver<()>,
}

impl Gateway {
    /// Starts a node with the settings that `troop start` would use: those of `file` or of the
    /// default file, and those in the environment.
    pub async fn start(file: Option<&Path>) -> Result<Self, StartError> {
        let file = file.map(Path::to_owned);
        let (stop, stop_requests) = watch::channel(());
        let (started, start_result) = oneshot::channel();
        let (running, stopped) = oneshot::channel();

        let thread = std::thread::Builder::new().name("troop".to_owned());
        let spawned = thread.spawn(move || {
            let _running: oneshot::Sender<()> = running;
            match settings(Sources::of_process(file, Overrides::new())) {
                Ok(settings) => run(settings, stop_requests, started),
                Err(error) => drop(started.send(Err(error))),
            }
        });

        let failure = |error| StartError::Io {
            what: "cannot start the node",
            error,
        };
        spawned.map_err(failure)?;
        let started = start_result.await;
        Ok(Self {
            service: started.map_err(|_| failure(std::io::Error::other("it has panicked")))??,
            stop,
            stopped,
        })
    }

    /// The proxy, for `App::default_service`.
    pub fn service(&self) -> ProxyService {
        self.service.clone()
    }

    /// Stops the node, and waits until it has sent its logs and saved its state. Stop an
    /// `HttpServer` first. Dropping a gateway also stops it, but doesn't wait.
    pub async fn stop(self) {
        drop(self.stop);
        let _ = self.stopped.await;
    }
}

/// Reads the settings. The application's server takes the place of the proxy's ports.
fn settings(mut sources: Sources) -> Result<Settings, StartError> {
    if let Ok((given, _)) = Settings::read_with_errors(&sources)
        && given.is_set("proxy_listen")
        && !given.proxy_listen.is_empty()
    {
        let message = "proxy_listen can't be used in an application, which binds its own ports";
        return Err(StartError::Settings(message.to_owned()));
    }

    sources.fetch_secrets = Some(fetch_secrets);
    for (name, value) in [("proxy_listen", "off"), ("proxy_workers", "actix-web")] {
        sources.overrides.insert(name.to_owned(), value.to_owned());
    }
    Settings::load(&sources).map_err(|errors| StartError::Settings(errors.to_string()))
}

fn run(
    settings: Settings,
    stop: watch::Receiver<()>,
    started: oneshot::Sender<Result<ProxyService, StartError>>,
) {
    let system = actix::System::with_tokio_rt(allocator::runtime_with_shrinking_pool);
    let ended = system.block_on(async move {
        match start_node(settings, StartMode::Embedded(stop)).await {
            Ok(node) => {
                let service = mountable_service(&node);
                actix_rt::spawn(async move { started.send(Ok(service.await)) });
                node.serve().await
            }
            Err(error) => {
                drop(started.send(Err(error)));
                ProcessEnd::Complete
            }
        }
    });

    if !matches!(ended, ProcessEnd::Complete) {
        // Dropping the runtime would wait for blocking work, however long that takes.
        std::mem::forget(system);
    }
}

/// Returns the proxy once its cluster node is open, or has had the usual time for that.
fn mountable_service(node: &Node) -> impl Future<Output = ProxyService> + use<> {
    let (mut parts, workers) = node.proxy.workers();

    // The Admin API must not trust pages that were served through the proxy. It learns the
    // application's ports from their connections, each of which asks for its external port.
    let proxy_ports = Arc::clone(&node.admin.options.callers.proxy_ports);
    let port_maps = Arc::clone(&parts.external_port);
    parts.external_port = Arc::new(move |port| {
        let external = port_maps(port);
        add_ports(&proxy_ports, [port, external]);
        external
    });

    async move {
        parts.wait_for_cluster(&mut workers.stages()).await;
        ProxyService::new(parts, workers)
    }
}

fn add_ports(known: &ArcSwap<Vec<u16>>, ports: [u16; 2]) {
    if !ports.iter().all(|port| known.load().contains(port)) {
        known.rcu(|known| [&known[..], &ports].concat());
    }
}
