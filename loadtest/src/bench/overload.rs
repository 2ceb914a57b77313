//! Single waves of requests that take a gateway to its limits.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::hanging::UPSTREAM_LIMIT;
use super::{Bench, Notebook, id};
use crate::live::{HANGING, SLOW};
use crate::load::http1::{Http1Connection, connect};
use crate::measure::{Metric, Round, Sample};
use crate::peers::{BODY, PeerCapacity, PeerGateway, RunningGateway};
use crate::scenarios::{NGINX, NGINX_MAX_CONNS, OverloadKind, Scenario, TROOP};
use crate::troop::{ConfigStore, LaunchCommand, ScenarioError};
use crate::usage::anonymous_mb;

const DESCRIPTORS: usize = 4096;
const BURST: usize = 2000;
const FLOOD: usize = 2200;
/// The number of healthy clients that follow a flood, and the time between two of them.
const NEIGHBORS: u32 = 40;
const NEIGHBOR_INTERVAL: Duration = Duration::from_millis(25);
const UPLOADS: usize = 1200;
/// An upload has this many chunks of this size, with a pause after each.
const CHUNKS: usize = 10;
const CHUNK_SIZE: usize = 30_000;
const CHUNK_INTERVAL: Duration = Duration::from_millis(300);
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);
/// A request that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(5);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a request took, if it has succeeded.
type Outcome = Option<Duration>;

impl Bench {
    pub(super) async fn overload(
        &self,
        scenario: &Scenario,
        kind: OverloadKind,
        notebook: &mut Notebook,
    ) -> Result<(), ScenarioError> {
        let under = ["env", "KONG_MEMORY_LIMIT=512m", "prlimit"].map(str::to_owned);
        let under = [&under[..], &[format!("--nofile={DESCRIPTORS}")]].concat();

        let mut limits = vec![(NGINX, 0)];
        if kind == OverloadKind::Flood {
            limits.push((NGINX_MAX_CONNS, UPSTREAM_LIMIT));
        }

        for _ in 0..self.effort.rounds_of(scenario) {
            let mut round = Round::new();
            if self.peers.contains(&PeerGateway::Nginx) {
                for &(name, live_limit) in &limits {
                    let capacity = PeerCapacity::within(DESCRIPTORS, live_limit);
                    let nginx = PeerGateway::Nginx
                        .start_with(&self.place, capacity, None)
                        .await?;
                    round.insert(name, send_wave(kind, &nginx).await?);
                }
            }

            for (name, launch) in self.builds(TROOP) {
                let launch = LaunchCommand {
                    under: under.clone(),
                    ..launch.clone()
                };
                let mut troop = launch
                    .start(&self.place, &scenario.setup, ConfigStore::Declared)
                    .await?;
                if kind == OverloadKind::HangingTarget {
                    troop.admin.must("POST", "/config", &self.pair()).await?;
                }
                round.insert(name, send_wave(kind, &troop.running).await?);
            }
            notebook.record(round);
        }
        Ok(())
    }

    /// A configuration that balances between both upstreams. Only one responds to [`HANGING`].
    fn pair(&self) -> Value {
        let targets = [self.place.upstream, self.place.live.address];
        let targets = targets.map(|target| json!({"target": target.to_string()}));
        json!({
            "_format_version": "3.0",
            "upstreams": [{"name": "pair", "algorithm": "latency", "targets": targets}],
            "services": [{"host": "pair", "read_timeout": 1000, "routes": [{"paths": ["/pair"]}]}],
        })
    }
}

async fn send_wave(kind: OverloadKind, gateway: &RunningGateway) -> Result<Sample> {
    let address = gateway.listeners.http;
    Ok(match kind {
        OverloadKind::Burst => {
            let requests: JoinSet<_> = (0..BURST).map(|_| call(address, "GET", SLOW, 0)).collect();
            summarize(&requests.join_all().await)
        }
        OverloadKind::Flood => summarize(&after_flood(address).await?),
        OverloadKind::Uploads => uploads(address, id(gateway.pid)?).await,
        OverloadKind::HangingTarget => {
            let clients: JoinSet<_> = (0..4).map(|_| post_to_pair(address)).collect();
            summarize(&clients.join_all().await.concat())
        }
    })
}

/// Calls the healthy service on new connections, right after a flood for the hanging one.
async fn after_flood(address: SocketAddr) -> Result<Vec<Outcome>> {
    // Until now, the healthy service has had its usual traffic.
    call(address, "GET", "/", BODY).await;

    let mut flood = Vec::new();
    for _ in 0..FLOOD {
        let mut client = connect(address).await?;
        client
            .write_all(head("GET", HANGING, "").as_bytes())
            .await?;
        flood.push(client);
    }

    let neighbors = (0..NEIGHBORS).map(|number| async move {
        sleep(NEIGHBOR_INTERVAL * number).await;
        call(address, "GET", "/", BODY).await
    });
    Ok(neighbors.collect::<JoinSet<_>>().join_all().await)
}

/// Sends all uploads, and samples the gateway's memory meanwhile.
async fn uploads(address: SocketAddr, pid: u32) -> Sample {
    let clients = (0..UPLOADS).map(|_| outcome_within(UPLOAD_TIMEOUT, upload(address)));
    let mut all_done = std::pin::pin!(clients.collect::<JoinSet<_>>().join_all());

    let mut most_memory = 0.0_f64;
    let outcomes = loop {
        most_memory = most_memory.max(anonymous_mb(pid));
        if let Ok(outcomes) = timeout(MEMORY_INTERVAL, &mut all_done).await {
            break outcomes;
        }
    };

    let mut sample = summarize(&outcomes);
    sample.insert(Metric::Anonymous, most_memory);
    sample
}

async fn upload(address: SocketAddr) -> Result<u16> {
    let mut client = connect(address).await?;
    let head = head("POST", "/", "Transfer-Encoding: chunked\r\n");
    client.write_all(head.as_bytes()).await?;

    let chunk = format!("{CHUNK_SIZE:x}\r\n{}\r\n", "x".repeat(CHUNK_SIZE));
    for _ in 0..CHUNKS {
        client.write_all(chunk.as_bytes()).await?;
        sleep(CHUNK_INTERVAL).await;
    }

    let mut client = Http1Connection::new(client);
    Ok(client.exchange(b"0\r\n\r\n", |_| {}).await?.status)
}

async fn post_to_pair(address: SocketAddr) -> Vec<Outcome> {
    let path = format!("/pair{HANGING}");
    let mut outcomes = Vec::new();
    for _ in 0..20 {
        outcomes.push(call(address, "POST", &path, BODY).await);
    }
    outcomes
}

/// Sends a request without a body on a new connection. The response's body must have this size.
async fn call(address: SocketAddr, method: &str, path: &str, size: usize) -> Outcome {
    let request = head(method, path, "Content-Length: 0\r\n");
    let exchange = async {
        let mut client = Http1Connection::new(connect(address).await?);
        let response = client.exchange(request.as_bytes(), |_| {}).await?;
        ensure!(response.size == size as u64, "the body has a wrong size");
        Ok(response.status)
    };
    outcome_within(TIMEOUT, exchange).await
}

fn head(method: &str, path: &str, headers: &str) -> String {
    format!("{method} {path} HTTP/1.1\r\nHost: loadtest\r\nConnection: close\r\n{headers}\r\n")
}

async fn outcome_within(limit: Duration, status: impl Future<Output = Result<u16>>) -> Outcome {
    let started = Instant::now();
    let status = timeout(limit, status).await;
    matches!(status, Ok(Ok(200))).then(|| started.elapsed())
}

/// The share of the requests that have succeeded, and the latency of those.
fn summarize(outcomes: &[Outcome]) -> Sample {
    let mut times: Vec<_> = outcomes.iter().flatten().collect();
    times.sort_unstable();

    let share = times.len() as f64 / outcomes.len() as f64;
    let mut sample = Sample::from([(Metric::Succeeded, share * 100.0)]);
    for (metric, percent) in [(Metric::P50, 50), (Metric::P99, 99)] {
        if let Some(time) = times.get(times.len() * percent / 100) {
            sample.insert(metric, time.as_secs_f64() * 1e3);
        }
    }
    sample
}
