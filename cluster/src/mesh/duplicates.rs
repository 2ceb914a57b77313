//! Finds a second node with this node's ID, as after a data directory was copied.
//!
//! A node looks for one at its seeds, and wherever its peers say that they are connected to its ID.
//! If it finds one while it starts, it doesn't start. Of two that are already running, the later
//! one disconnects for good.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::frame::Hello;
use super::seeds::MAX_ADDRESSES;
use super::{DialPurpose, HANDSHAKE, Mesh, MeshState, lock, wall_millis};

/// Timeout for resolving an address at startup, and again for probing it.
const FIRST_PROBE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// When the node had looked for a duplicate and started, in milliseconds since 1970.
    pub running_since: OnceLock<u64>,
    /// The address at which a peer has last reported a node with this ID.
    reported: watch::Sender<Option<String>>,
    /// The address of the node to which this one has given way.
    original: OnceLock<String>,
}

impl Mesh {
    /// Whether this node has disconnected, because an earlier one has its ID.
    pub fn is_duplicate(&self) -> bool {
        self.shared.is_duplicate()
    }
}

impl MeshState {
    pub(super) fn is_duplicate(&self) -> bool {
        self.duplicates.original.get().is_some()
    }

    /// The address at which this node is connected to the sender's ID, unless it is the sender's.
    pub(super) fn other_address_of(&self, hello: &Hello) -> Option<String> {
        let peers = lock(&self.peers);
        let connected = peers.get(&hello.node).filter(|peer| peer.up)?;
        let address = connected.reached_at.clone();
        address.filter(|address| *address != hello.advertise)
    }

    /// Takes in what the sender of `hello` has said about itself, and about this node's ID.
    pub(super) fn note_duplicate(
        &self,
        hello: &Hello,
        running_since: Option<u64>,
        reported: Option<String>,
    ) {
        if reported.is_some() {
            self.duplicates.reported.send_replace(reported);
        }

        let (Some(own), Some(other)) = (self.duplicates.running_since.get(), running_since) else {
            return;
        };
        let is_later = hello.node == self.config.node
            && hello.advertise != self.config.advertise
            && (*own, &self.config.advertise) > (other, &hello.advertise);
        let address = &hello.advertise;
        if is_later && self.duplicates.original.set(address.clone()).is_ok() {
            tracing::error!(address, "an earlier node has this node's ID; disconnecting");
            lock(&self.peers).clear();
            for connection in lock(&self.incoming).values() {
                connection.abort();
            }
        }
    }
}

/// The address of another node that has this one's ID. If there is none, this node counts as
/// running from now on.
pub(super) async fn find_at_start(shared: &Arc<MeshState>) -> Option<String> {
    let seeds = shared.config.seeds.clone();
    let mut found = find(shared, seeds, DialPurpose::Seed, FIRST_PROBE).await;
    if found.is_none() {
        let reported = shared.duplicates.reported.borrow().clone();
        let purpose = DialPurpose::Identify(shared.config.node);
        found = find(shared, reported, purpose, FIRST_PROBE).await;
    }

    if found.is_none() {
        shared.duplicates.running_since.get_or_init(wall_millis);
    }
    found
}

/// Probes the addresses that peers report. The handshake tells both nodes which one gives way.
pub(super) async fn follow_reports(shared: Arc<MeshState>) {
    let purpose = DialPurpose::Identify(shared.config.node);
    let mut reports = shared.duplicates.reported.subscribe();
    loop {
        let reported = reports.borrow_and_update().clone();
        find(&shared, reported, purpose, HANDSHAKE).await;
        if reports.changed().await.is_err() {
            return;
        }
    }
}

/// Probes these hosts and ports. Returns the advertised address of a second node with this ID.
async fn find(
    shared: &Arc<MeshState>,
    hosts: impl IntoIterator<Item = String>,
    purpose: DialPurpose,
    limit: Duration,
) -> Option<String> {
    let lookups: JoinSet<_> = hosts
        .into_iter()
        .map(|host| timeout(limit, tokio::net::lookup_host(host)))
        .collect();
    let addresses = lookups.join_all().await.into_iter().flatten().flatten();

    let mut probes = JoinSet::new();
    for address in addresses.flatten().take(MAX_ADDRESSES) {
        let shared = Arc::clone(shared);
        probes.spawn(timeout(limit, async move {
            let (_, hello) = shared.dial(address, purpose).await.ok()?;
            let own = &shared.config;
            (hello.node == own.node && hello.advertise != own.advertise).then_some(hello.advertise)
        }));
    }

    let mut results = probes.join_all().await.into_iter();
    results.find_map(|found| found.ok()?)
}
