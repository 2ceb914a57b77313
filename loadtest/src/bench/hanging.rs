//! Requests to a healthy service, while more clients wait for a hanging one than the gateway has
//! connections for.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{Bench, Notebook, SETTLE};
use crate::live::HANGING;
use crate::load::{self, LoadPlan, Pace};
use crate::measure::{Metric, Round, Sample};
use crate::peers::{PeerCapacity, PeerGateway};
use crate::scenarios::{HAPROXY, NGINX, NGINX_MAX_CONNS, Scenario, TROOP};
use crate::troop::{ConfigStore, LaunchCommand, ScenarioError};

const DESCRIPTORS: usize = 4096;
const HANGING_CLIENTS: usize = 2200;
/// The limit for the hanging upstream, for the peers that are configured with one.
pub(super) const UPSTREAM_LIMIT: usize = 1000;
/// Healthy requests per second.
const RATE: f64 = 2000.0;
/// How long a client of the hanging service waits after a rejection.
const RETRY_AFTER: Duration = Duration::from_secs(1);

impl Bench {
    pub(super) async fn hanging(
        &self,
        scenario: &Scenario,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        // Each round starts its own gateways, as some keep the requests of clients that have left.
        for _ in 0..self.effort.rounds_of(scenario) {
            let mut round = Round::new();
            for (name, peer, live_limit) in [
                (NGINX, PeerGateway::Nginx, 0),
                (NGINX_MAX_CONNS, PeerGateway::Nginx, UPSTREAM_LIMIT),
                (HAPROXY, PeerGateway::Haproxy, 0),
                ("haproxy, maxconn", PeerGateway::Haproxy, UPSTREAM_LIMIT),
            ] {
                if self.peers.contains(&peer) {
                    let capacity = PeerCapacity::within(DESCRIPTORS, live_limit);
                    let running = peer.start_with(&self.place, capacity, None).await?;
                    let address = running.listeners.http;
                    round.insert(name, self.beside_hanging(scenario, address).await?);
                }
            }

            for (name, launch) in self.builds(TROOP) {
                let launch = LaunchCommand {
                    under: vec!["prlimit".to_owned(), format!("--nofile={DESCRIPTORS}")],
                    ..launch.clone()
                };
                let troop = launch
                    .start(&self.place, &scenario.setup, ConfigStore::Declared)
                    .await?;
                let address = troop.running.listeners.http;
                round.insert(name, self.beside_hanging(scenario, address).await?);
            }
            notebook.record(round);
        }
        Ok(())
    }

    /// Measures the same requests before and while the other service hangs, on new connections.
    async fn beside_hanging(&self, scenario: &Scenario, address: SocketAddr) -> Result<Sample> {
        let plan = LoadPlan {
            pace: Pace::Open(RATE),
            ..self.plan(&scenario.asks, &scenario.setup, address).await?
        };
        let quiet = load::run(plan.clone(), 0).await?.tally;

        let mut clients = JoinSet::new();
        for number in 0..HANGING_CLIENTS {
            let delay = RETRY_AFTER.mul_f64(number as f64 / HANGING_CLIENTS as f64);
            clients.spawn_local(keep_waiting(address, delay));
        }
        tokio::time::sleep(RETRY_AFTER + SETTLE).await;
        let beside = load::run(plan, 0).await?.tally;
        clients.shutdown().await;

        let succeeded = beside.answers - beside.not_2xx - beside.wrong;
        let share = succeeded as f64 / (beside.answers + beside.failed).max(1) as f64;
        let mut sample = Sample::from([(Metric::Succeeded, share * 100.0)]);
        if succeeded > 0 {
            let p99 = beside.latency_us(0.99);
            sample.insert(Metric::P99, p99 / 1e3);
            sample.insert(Metric::P99OfQuiet, p99 / quiet.latency_us(0.99));
        }
        Ok(sample)
    }
}

/// Waits for the hanging service, and comes back whenever it is turned away.
async fn keep_waiting(address: SocketAddr, delay: Duration) {
    let request = format!("GET {HANGING} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    tokio::time::sleep(delay).await;
    loop {
        if let Ok(mut stream) = TcpStream::connect(address).await
            && stream.write_all(request.as_bytes()).await.is_ok()
        {
            let _rejection = stream.read(&mut [0; 1024]).await;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}
