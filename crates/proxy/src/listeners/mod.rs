//! Serves the entities `listeners`, whose ports open and close with the configuration.
//!
//! In each worker, a port has servers of its own. They shut down like those from before a reload,
//! so a port can drain its connections while the other ports go on.

mod by_name;
mod sockets;

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use troop_model::listen::Listen;
use troop_snapshot::listeners::{PortNumber, PortOptions, PortProtocol};

use crate::engine::ProxyEngine;
use crate::server::http1::service::Http1Service;
use crate::server::{
    BoundListener, ClientLimits, ConnectionCounters, ListenerOptions, ShutdownStage, TlsListener,
    Worker,
};
use crate::streams::{StreamPort, StreamWorker};
pub use sockets::ListenerSockets;
use sockets::{OpenPort, PortsState};

/// What a worker needs to serve listeners.
pub(crate) struct ListenerWorker {
    /// The number of the worker, starting at 0.
    pub index: usize,
    pub engine: Rc<ProxyEngine>,
    pub http1_service: Option<Rc<dyn Http1Service>>,
    pub streams: Rc<StreamWorker>,
    pub tls: Arc<TlsListener>,
    pub limits: ClientLimits,
    pub counters: Arc<ConnectionCounters>,
    pub stages: watch::Receiver<ShutdownStage>,
}

/// A port that a worker serves. Dropping this drains the port.
struct ServedPort {
    generation: u64,
    _keep_open: oneshot::Sender<()>,
}

impl ListenerWorker {
    /// Serves the open ports until the worker shuts down. Returns when their connections are
    /// closed.
    pub async fn run(self, sockets: Arc<ListenerSockets>) {
        let (mut state, mut stages) = (sockets.subscribe(), self.stages.clone());
        let (mut served, mut tasks) = (BTreeMap::new(), JoinSet::new());

        loop {
            self.follow(&state.borrow_and_update(), &mut served, &mut tasks);
            tokio::select! {
                _ = stages.wait_for(|stage| *stage > ShutdownStage::Serving) => break,
                _ = state.changed() => {}
                Some(_) = tasks.join_next() => {}
            }
        }

        drop(served);
        while tasks.join_next().await.is_some() {}
    }

    /// Starts the ports that are new or have changed, and drains those that they replace.
    fn follow(
        &self,
        state: &PortsState,
        served: &mut BTreeMap<PortNumber, ServedPort>,
        tasks: &mut JoinSet<()>,
    ) {
        served.retain(|number, port| {
            let open = state.open.get(number);
            open.is_some_and(|open| open.generation == port.generation)
        });

        for (number, open) in &state.open {
            if !served.contains_key(number) {
                served.insert(*number, self.start(open, tasks));
            }
        }
    }

    fn start(&self, open: &OpenPort, tasks: &mut JoinSet<()>) -> ServedPort {
        let worker = Worker::new(Rc::clone(&self.engine), self.limits.clone(), &self.counters);
        if let Some(service) = &self.http1_service {
            worker.http1_service.get_or_init(|| Rc::clone(service));
        }
        for bound in &open.sockets {
            if let Err(error) = self.listen(&worker, bound, open.options) {
                tracing::error!(%error, address = %bound.address, "worker cannot use its socket");
            }
        }

        let (keep_open, closed) = oneshot::channel();
        let stages = self.stages.clone();
        tasks.spawn_local(async move {
            let _ = closed.await;
            worker.end(stages).await;
        });
        ServedPort {
            generation: open.generation,
            _keep_open: keep_open,
        }
    }

    fn listen(
        &self,
        worker: &Rc<Worker<ProxyEngine>>,
        bound: &BoundListener,
        options: PortOptions,
    ) -> io::Result<()> {
        let socket = bound.any_socket(self.index)?;
        let streams = || self.streams.with_state(Rc::clone(&worker.shared));
        let stream_port = StreamPort {
            listen: Listen {
                ssl: options.protocol == PortProtocol::Tls,
                proxy_protocol: options.proxy_protocol,
                ..bound.listen.clone()
            },
            address: bound.address,
            external: options.external_port,
        };

        match options.protocol {
            PortProtocol::Http => {
                let port = ListenerOptions {
                    address: bound.address,
                    external: options.external_port,
                    http2: true,
                    proxy_protocol: options.proxy_protocol,
                    tls: None,
                };
                worker.listen(socket.into(), Rc::new(port))
            }
            PortProtocol::Tls => {
                let port = by_name::TlsPort {
                    port: stream_port,
                    streams: streams(),
                    tls: Arc::clone(&self.tls),
                };
                port.listen(worker, socket.into())
            }
            PortProtocol::Tcp | PortProtocol::Udp => streams().listen(socket, stream_port),
        }
    }
}
