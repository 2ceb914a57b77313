//! A cluster of real nodes, and clients that pick one of them at random for each request.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::admin::Admin;
use crate::cpu;
use crate::load::http1::{Http1Connection, connect};
use crate::peers::TestBed;
use crate::service::{ChildProcess, free_addresses};

/// The number of requests that are in progress at any time.
const CONCURRENCY: usize = 60;
const JOIN_TIMEOUT: Duration = Duration::from_secs(180);

/// A command that may use all CPUs, as a cluster has more processes than could be pinned.
pub fn on_all_cpus(program: &Path) -> Result<Command> {
    let cpus = Vec::from_iter(cpu::allowed()?.iter().map(usize::to_string));
    let mut command = Command::new("taskset");
    command.args(["-c", &cpus.join(",")]).arg(program);
    Ok(command)
}

struct ClusterNode {
    process: ChildProcess,
    proxy: SocketAddr,
    admin: SocketAddr,
}

pub struct LimitedCluster {
    /// Each sender has a connection to each node. They are closed before the nodes stop.
    senders: Vec<Vec<Http1Connection<TcpStream>>>,
    nodes: Vec<ClusterNode>,
}

impl LimitedCluster {
    /// Starts nodes with one worker each and TLS between them.
    pub async fn start(place: &TestBed, binary: &Path, size: usize) -> Result<Self> {
        ensure!(size > 0, "a cluster needs at least one node");
        let secret = format!("{:032x}", RandomState::new().hash_one(size));
        let (mut nodes, mut seed) = (Vec::new(), None);

        for _ in 0..size {
            let [proxy, admin, cluster] = free_addresses()?;
            let folder = place.folder("troop")?;
            let mut command = on_all_cpus(binary)?;
            command.arg("start").env_clear();
            command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
            command.env("KONG_PREFIX", folder.join("prefix")).envs([
                ("KONG_NGINX_WORKER_PROCESSES", "1"),
                ("KONG_NGINX_HTTP_KEEPALIVE_REQUESTS", "1000000000"),
                ("KONG_PROXY_LISTEN", &proxy.to_string()),
                ("KONG_ADMIN_LISTEN", &admin.to_string()),
                ("KONG_STATUS_LISTEN", "off"),
                ("KONG_ADMIN_GUI_LISTEN", "off"),
                ("KONG_PROXY_ACCESS_LOG", "off"),
                ("KONG_LOG_LEVEL", "warn"),
                ("KONG_CLUSTER", "on"),
                ("KONG_CLUSTER_SECRET", &secret),
                ("KONG_CLUSTER_LISTEN", &cluster.to_string()),
                (
                    "KONG_CLUSTER_SEEDS",
                    &seed.get_or_insert(cluster).to_string(),
                ),
                ("KONG_CLUSTER_SIZE_HINT", &size.to_string()),
            ]);

            let mut process =
                ChildProcess::start("troop", &mut command, place.cpus.proxy, &folder)?;
            process.listens(admin).await?;
            nodes.push(ClusterNode {
                process,
                proxy,
                admin,
            });
        }

        let mut cluster = Self {
            senders: Vec::new(),
            nodes,
        };
        cluster.wait_until_all_have_joined().await?;
        let service = json!({"name": "upstream", "url": format!("http://{}", place.upstream)});
        cluster.post("/services", service).await?;

        for _ in 0..CONCURRENCY {
            let mut connections = Vec::new();
            for node in &cluster.nodes {
                connections.push(Http1Connection::new(connect(node.proxy).await?));
            }
            cluster.senders.push(connections);
        }
        Ok(cluster)
    }

    async fn wait_until_all_have_joined(&self) -> Result<()> {
        let began = Instant::now();
        for node in &self.nodes {
            let mut admin = Admin::new(node.admin);
            loop {
                let status = admin.call("GET", "/cluster/status", &Value::Null).await?;
                let known = status.body["nodes"].as_array().into_iter().flatten();
                let ready = known.filter(|node| node["alive"] == true && node["ready"] == true);
                if ready.count() == self.nodes.len() {
                    break;
                }

                ensure!(
                    began.elapsed() < JOIN_TIMEOUT,
                    "the nodes don't form a cluster: {}",
                    status.body
                );
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        Ok(())
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value> {
        Admin::new(self.nodes[0].admin)
            .must("POST", path, &body)
            .await
    }

    /// Adds a route with `rate-limiting`. A request that can't be counted exactly fails.
    pub async fn add_limit(&self, name: &str, mut config: Value) -> Result<()> {
        config["limit_by"] = "header".into();
        config["header_name"] = "client".into();
        config["fault_tolerant"] = false.into();

        let route = json!({"name": name, "paths": [format!("/{name}")]});
        self.post("/services/upstream/routes", route).await?;
        let plugin = json!({"name": "rate-limiting", "config": config});
        self.post(&format!("/routes/{name}/plugins"), plugin)
            .await?;
        self.post("/cluster/barrier", json!({})).await?;
        Ok(())
    }

    pub fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }

    /// The sum of these metrics on all nodes.
    pub async fn metrics(&self, names: &[&str]) -> Result<f64> {
        let mut sum = 0.0;
        for node in &self.nodes {
            let request = format!("GET /metrics HTTP/1.1\r\nHost: {}\r\n\r\n", node.admin);
            let mut body = Vec::new();
            Http1Connection::new(connect(node.admin).await?)
                .exchange(request.as_bytes(), |piece| body.extend_from_slice(piece))
                .await?;

            let text = String::from_utf8_lossy(&body);
            for name in names {
                let line = text.lines().find(|line| line.starts_with(name));
                let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
                sum += value.with_context(|| format!("a node lacks the metric {name}"))?;
            }
        }
        Ok(sum)
    }

    /// Sends requests to a route, from clients that take turns. Returns how many got each status.
    pub async fn send(
        &mut self,
        route: &'static str,
        requests: u64,
        clients: u64,
    ) -> Result<BTreeMap<u16, u64>> {
        let (sent, mut tasks) = (Rc::new(Cell::new(0)), JoinSet::new());
        for mut connections in self.senders.drain(..) {
            let (sent, random) = (Rc::clone(&sent), RandomState::new());
            tasks.spawn_local(async move {
                let mut statuses = Vec::new();
                while sent.get() < requests {
                    let number = sent.replace(sent.get() + 1);
                    let client = number % clients;
                    let request =
                        format!("GET /{route} HTTP/1.1\r\nHost: a\r\nClient: {client}\r\n\r\n");

                    let node = random.hash_one(number) as usize % connections.len();
                    let response = connections[node].exchange(request.as_bytes(), |_| ());
                    statuses.push(response.await?.status);
                }
                anyhow::Ok((connections, statuses))
            });
        }

        let mut tally = BTreeMap::new();
        while let Some(done) = tasks.join_next().await {
            let (connections, statuses) = done??;
            self.senders.push(connections);
            for status in statuses {
                *tally.entry(status).or_default() += 1;
            }
        }
        Ok(tally)
    }
}
