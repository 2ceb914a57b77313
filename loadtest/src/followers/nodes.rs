//! Followers as processes, and requests to them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::task::JoinSet;

use crate::load::http1::{Http1Connection, connect};
use crate::members::{Members, start_node};
use crate::peers::TestBed;
use crate::service::{ChildProcess, free_addresses};

/// The number of requests that are in progress at any time.
const CONCURRENCY: usize = 10;
/// This is enough for a development build to load a large configuration.
const PATIENCE: Duration = Duration::from_secs(300);

pub struct Follower {
    pub process: ChildProcess,
    pub proxy: SocketAddr,
}

impl Follower {
    /// Starts a follower that has the addresses of all members, and waits until it listens.
    pub async fn start(place: &TestBed, binary: &Path, members: &Members) -> Result<Self> {
        let [proxy] = free_addresses()?;
        let addresses = Vec::from_iter(members.nodes.iter().map(|node| node.cluster.to_string()));

        let mut process = start_node(
            place,
            binary,
            &[
                ("KONG_PROXY_LISTEN", &proxy.to_string()),
                ("KONG_ADMIN_LISTEN", "off"),
                ("KONG_NODE_NAME", &format!("follower-{}", proxy.port())),
                ("KONG_CLUSTER_FOLLOW", &addresses.join(",")),
                ("KONG_CLUSTER_FOLLOWER_SECRET", &members.follower_secret),
            ],
        )?;
        process.listens(proxy).await?;
        Ok(Self { process, proxy })
    }
}

/// Sends a request on a new connection, and returns its status.
async fn status_of(proxy: SocketAddr, path: &str, client: usize) -> Result<u16> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nClient: {client}\r\n\r\n");
    let mut connection = Http1Connection::new(connect(proxy).await?);
    let response = connection.exchange(request.as_bytes(), |_| ()).await?;
    Ok(response.status)
}

/// Asks one node after the other, each until it responds with the expected status.
pub async fn until_all_respond(proxies: &[SocketAddr], path: &str, expected: u16) -> Result<()> {
    let began = Instant::now();
    for proxy in proxies {
        loop {
            let status = status_of(*proxy, path, 0).await?;
            if status == expected {
                break;
            }

            let waited = began.elapsed();
            ensure!(
                waited < PATIENCE,
                "{proxy}{path} still responds with {status} instead of {expected}"
            );
            // The pauses grow, so that asking takes little CPU from a node that is busy for long.
            tokio::time::sleep((waited / 50).max(Duration::from_millis(2))).await;
        }
    }
    Ok(())
}

/// Sends one request for each entry of `clients`, to the nodes in turn. Returns how many got each
/// status.
pub async fn send(
    proxies: &[SocketAddr],
    path: &str,
    clients: impl Iterator<Item = usize>,
) -> Result<BTreeMap<u16, usize>> {
    let mut requests = clients.zip(proxies.iter().copied().cycle());
    let (mut running, mut tally) = (JoinSet::new(), BTreeMap::new());

    loop {
        for (client, proxy) in requests.by_ref().take(CONCURRENCY - running.len()) {
            let path = path.to_owned();
            running.spawn_local(async move { status_of(proxy, &path, client).await });
        }

        let Some(status) = running.join_next().await else {
            return Ok(tally);
        };
        *tally.entry(status??).or_default() += 1;
    }
}
