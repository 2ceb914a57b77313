//! A cluster of real nodes, and clients that pick one of them at random for each request.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::followers::nodes::{Follower, until_all_respond};
use crate::load::http1::{Http1Connection, connect};
use crate::members::Members;
use crate::peers::TestBed;

/// The number of requests that are in progress at any time.
const CONCURRENCY: usize = 60;

pub struct LimitedCluster {
    /// Each sender has a connection to each node. They are closed before the nodes stop.
    senders: Vec<Vec<Http1Connection<TcpStream>>>,
    /// If there are any, they get all requests.
    followers: Vec<Follower>,
    pub members: Members,
}

impl LimitedCluster {
    pub async fn start(
        place: &TestBed,
        binary: &Path,
        members: usize,
        followers: usize,
    ) -> Result<Self> {
        let mut cluster = Self {
            senders: Vec::new(),
            followers: Vec::new(),
            members: Members::start(place, binary, members).await?,
        };
        for _ in 0..followers {
            let follower = Follower::start(place, binary, &cluster.members).await?;
            cluster.followers.push(follower);
        }

        until_all_respond(&cluster.proxies(), "/", 404).await?;
        for _ in 0..CONCURRENCY {
            let mut connections = Vec::new();
            for proxy in cluster.proxies() {
                connections.push(Http1Connection::new(connect(proxy).await?));
            }
            cluster.senders.push(connections);
        }
        Ok(cluster)
    }

    fn proxies(&self) -> Vec<SocketAddr> {
        if self.followers.is_empty() {
            self.members.nodes.iter().map(|node| node.proxy).collect()
        } else {
            self.followers.iter().map(|node| node.proxy).collect()
        }
    }

    pub fn processes(&self) -> Vec<u32> {
        let followers = self.followers.iter().map(|node| node.process.id());
        followers.chain(self.members.processes()).collect()
    }

    /// Adds the route `/NAME` with a limit, and waits until all proxies serve it.
    pub async fn add_limit(&self, name: &str, config: Value) -> Result<()> {
        self.members.add_limit(name, config).await?;
        until_all_respond(&self.proxies(), &format!("/{name}"), 200).await
    }

    /// The sum of these metrics on all nodes.
    pub async fn metrics(&self, names: &[&str]) -> Result<f64> {
        let mut sum = 0.0;
        for node in &self.members.nodes {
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
