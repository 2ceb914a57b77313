//! Keeps clusters of different names apart.
//!
//! Two nodes that have names only connect if these are equal. A cluster gets or loses its name one
//! node at a time, so a named node also accepts the unnamed nodes that belong to its cluster.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tokio::time::Instant;

use crate::MAX_MEMBERS;
use crate::id::NodeId;

/// How long a probe shows that its sender is looking for this node. Seeds are probed more often.
const PROBE_COUNTS_FOR: Duration = Duration::from_secs(15);

/// How this node has met another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encounter {
    /// This node has found the other one at its seeds.
    AtSeed,
    /// The other node, which has a certificate, asks who is at this address.
    ProbedBy,
    /// One of them opens a connection for messages.
    Connecting,
    /// They only learn each other's IDs.
    Passing,
}

/// Decides which nodes belong to this node's cluster.
#[derive(Debug, Default)]
pub(super) struct NameCheck {
    own: Option<String>,
    pub members: BTreeSet<NodeId>,
    /// The unnamed strangers that have recently probed this node.
    probed_by: HashMap<NodeId, Instant>,
    /// The cluster names of the peers, if this node has none.
    pub peer_names: HashMap<NodeId, String>,
}

impl NameCheck {
    pub fn new(own: Option<String>, members: BTreeSet<NodeId>) -> Self {
        Self {
            own,
            members,
            ..Self::default()
        }
    }

    /// Whether a node with this cluster name is accepted. `is_peer` says that it was accepted
    /// before, or that an accepted node has reported it through gossip.
    pub fn admits(
        &mut self,
        node: NodeId,
        name: Option<&str>,
        is_peer: bool,
        encounter: Encounter,
    ) -> bool {
        match (self.own.as_deref(), name) {
            (Some(own), Some(name)) => own == name,
            (Some(_), None) => {
                is_peer || self.members.contains(&node) || self.admits_unnamed(node, encounter)
            }
            (None, Some(name)) => self.admits_named(node, name, encounter),
            (None, None) => {
                self.peer_names.remove(&node);
                true
            }
        }
    }

    /// Nodes without a disk are replaced by new ones in upgrades and rollbacks. So a new node
    /// trusts its seeds, and other nodes trust a seed that is looking for them too. A stranger that
    /// has only taken an address doesn't do that.
    fn admits_unnamed(&mut self, node: NodeId, encounter: Encounter) -> bool {
        self.probed_by
            .retain(|_, at| at.elapsed() < PROBE_COUNTS_FOR);
        if encounter == Encounter::ProbedBy && self.probed_by.len() < MAX_MEMBERS {
            self.probed_by.insert(node, Instant::now());
        }

        encounter == Encounter::AtSeed
            && (self.members.is_empty() || self.probed_by.contains_key(&node))
    }

    /// An unnamed node only works with one name, so that it never connects two clusters.
    fn admits_named(&mut self, node: NodeId, name: &str, encounter: Encounter) -> bool {
        let mut others = self.peer_names.iter().filter(|(peer, _)| **peer != node);
        if others.any(|(_, other_name)| other_name != name) {
            return false;
        }

        if encounter == Encounter::Connecting && self.peer_names.len() < MAX_MEMBERS {
            self.peer_names.insert(node, name.to_owned());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::Encounter::{AtSeed, Connecting, ProbedBy};
    use super::*;

    const MEMBER: NodeId = NodeId(1);
    const STRANGER: NodeId = NodeId(2);

    fn named() -> NameCheck {
        NameCheck::new(Some("a".to_owned()), [MEMBER].into())
    }

    #[test]
    fn a_member_may_lack_the_name_but_not_have_another() {
        assert!(named().admits(MEMBER, None, false, Connecting));
        assert!(!named().admits(MEMBER, Some("b"), true, Connecting));
    }

    #[test]
    fn an_unnamed_stranger_is_only_accepted_if_both_look_for_each_other() {
        let mut check = named();
        for encounter in [Connecting, AtSeed, ProbedBy, Connecting] {
            assert!(!check.admits(STRANGER, None, false, encounter));
        }
        assert!(check.admits(STRANGER, None, false, AtSeed));
    }

    #[test]
    fn a_new_node_only_joins_unnamed_nodes_at_its_seeds() {
        let mut check = NameCheck::new(Some("a".to_owned()), BTreeSet::new());
        assert!(!check.admits(STRANGER, None, false, Connecting));
        assert!(check.admits(STRANGER, None, false, AtSeed));
    }

    #[test]
    fn an_unnamed_node_works_with_one_name_which_can_be_corrected() {
        let mut check = NameCheck::default();
        assert!(check.admits(STRANGER, Some("b"), false, ProbedBy));
        assert!(check.admits(MEMBER, Some("typo"), true, Connecting));
        assert!(check.admits(MEMBER, Some("a"), true, Connecting));
        assert!(!check.admits(STRANGER, Some("b"), true, Connecting));
    }
}
