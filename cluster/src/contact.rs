//! What a node learns from its attempts to connect to others. The mesh collects it, and the engine
//! decides from it whether the node may serve.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::id::NodeId;

/// Why two nodes that reach each other can't work together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum RefusalCause {
    #[error("the nodes have different cluster secrets or certificate authorities")]
    Authority,
    #[error("the nodes have different values of cluster_name")]
    Name,
    #[error("a cluster certificate has expired, or a clock is wrong")]
    Expired,
    #[error(
        "the nodes have configurations of different origins; correct cluster_seeds, start one of \
            them with an empty data directory, or merge both with cluster_allow_merge = on"
    )]
    Origin,
}

/// A running node doesn't accept this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Refusal {
    pub cause: RefusalCause,
    /// A hash of that node's authority or cluster name. Nodes with equal refusals probably accept
    /// each other.
    pub group: u64,
}

/// What shows that a peer is no longer at the address where it used to respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vacancy {
    /// Another node of the cluster responds there.
    Taken,
    /// The host says that nothing listens on the port.
    PortClosed,
}

/// Why no peer was found at an address of the seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeedFailure {
    /// The host says that nothing listens on the port.
    PortClosed,
    Refused(RefusalCause),
    /// A node may be running there, beyond a firewall or a partition.
    Silent,
}

/// The result of contacting all addresses that the seeds resolve to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedSurvey {
    /// The nodes that have responded, which can include this one.
    pub found: BTreeSet<NodeId>,
    pub failed: BTreeMap<SocketAddr, SeedFailure>,
    /// The failed addresses that probably stand for this node, or for one that has responded.
    pub aliases: BTreeSet<SocketAddr>,
    /// Whether each seed has at least one address.
    pub all_resolved: bool,
}
