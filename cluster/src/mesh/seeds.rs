//! Finds other nodes. The seeds' names are resolved repeatedly, and all nodes found there are added
//! as peers. Peers also learn about each other through gossip.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::inbound::source_of;
use super::peers::learn_contacted;
use super::{HANDSHAKE, MeshEvent, MeshState, lock};
use crate::id::NodeId;

/// How often to contact seeds if there are no connected peers, and if there are.
const EVERY_ALONE: Duration = Duration::from_millis(500);
const EVERY: Duration = Duration::from_secs(10);
/// Nodes often start together, so errors are only logged after this time.
const PATIENCE: Duration = Duration::from_secs(5);
/// Maximum number of addresses per name.
const MAX_ADDRESSES: usize = 64;
/// Timeout for resolving a seed at startup, and again for probing it.
const FIRST_PROBE: Duration = Duration::from_millis(500);

/// The address of another node that has this one's ID, if it is one of the seeds.
pub(super) async fn find_duplicate(shared: &Arc<MeshState>) -> Option<String> {
    let seeds = shared.config.seeds.iter().cloned();
    let lookups: JoinSet<_> = seeds
        .map(|seed| timeout(FIRST_PROBE, tokio::net::lookup_host(seed)))
        .collect();
    let addresses = lookups.join_all().await.into_iter().flatten().flatten();
    let mut probes = JoinSet::new();
    for address in addresses.flatten().take(MAX_ADDRESSES) {
        let shared = Arc::clone(shared);
        probes.spawn(timeout(FIRST_PROBE, async move {
            let (_, hello) = shared.dial(address, None).await.ok()?;
            let own = &shared.config;
            (hello.node == own.node && hello.advertise != own.advertise).then_some(hello.advertise)
        }));
    }
    probes
        .join_all()
        .await
        .into_iter()
        .find_map(|found| found.ok()?)
}

pub(super) async fn find_nodes(shared: Arc<MeshState>) {
    let mut known: HashMap<SocketAddr, NodeId> = HashMap::new();
    let mut reported = BTreeSet::new();
    let mut failures = SeedFailures::default();
    loop {
        let mut found = Some(BTreeSet::new());
        for seed in &shared.config.seeds {
            let addresses: Vec<SocketAddr> =
                match timeout(HANDSHAKE, tokio::net::lookup_host(seed.as_str())).await {
                    Ok(Ok(addresses)) => addresses.take(MAX_ADDRESSES).collect(),
                    Ok(Err(error)) => {
                        failures.add(seed, error.to_string());
                        Vec::new()
                    }
                    Err(_) => {
                        failures.add(seed, "name resolution timed out".to_owned());
                        Vec::new()
                    }
                };
            found = found.filter(|_| !addresses.is_empty());
            for address in addresses {
                let here = known
                    .get(&address)
                    .filter(|node| **node == shared.config.node || is_up(&shared, **node));
                if let Some(node) = here {
                    found.iter_mut().for_each(|found| found.extend([*node]));
                    continue;
                }
                match timeout(HANDSHAKE, shared.dial(address, None)).await {
                    Ok(Ok((_, hello))) => {
                        known.insert(address, hello.node);
                        learn_contacted(&shared, hello.node, &hello.advertise, Some(address));
                        found
                            .iter_mut()
                            .for_each(|found| found.extend([hello.node]));
                        continue;
                    }
                    Ok(Err(error)) => failures.add(&address.to_string(), source_of(&error)),
                    Err(_) => failures.add(&address.to_string(), "it does not respond".to_owned()),
                }
                found = None;
            }
        }
        if let Some(mut found) = found.take_if(|found| *found != reported) {
            reported.clone_from(&found);
            found.remove(&shared.config.node);
            if shared.events.send(MeshEvent::Seeds(found)).await.is_err() {
                return;
            }
        }
        known.retain(|_, node| *node == shared.config.node || is_up(&shared, *node));
        let alone = !lock(&shared.peers).values().any(|peer| peer.up);
        let every = if alone { EVERY_ALONE } else { EVERY };
        let jitter = rand::rng().random_range(0.5..1.5);
        tokio::time::sleep(every.mul_f64(jitter)).await;
    }
}

/// Why seeds can't be reached.
struct SeedFailures {
    since: Instant,
    /// The last error of each, to log it once.
    logged: HashMap<String, String>,
}

impl Default for SeedFailures {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            logged: HashMap::new(),
        }
    }
}

impl SeedFailures {
    fn add(&mut self, seed: &str, error: String) {
        if self.since.elapsed() < PATIENCE || self.logged.get(seed) == Some(&error) {
            return;
        }
        tracing::warn!(seed, error, "cannot connect to a node in cluster_seeds");
        if self.logged.len() >= MAX_ADDRESSES {
            self.logged.clear();
        }
        self.logged.insert(seed.to_owned(), error);
    }
}

fn is_up(shared: &MeshState, node: NodeId) -> bool {
    lock(&shared.peers).get(&node).is_some_and(|peer| peer.up)
}
