//! Finds nodes that were replaced: they aren't live, and a live node has their address.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;

#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// Nodes that had the address of another live node when they were last live. Their address is
    /// wrong, so it says nothing about them.
    ambiguous: BTreeSet<NodeId>,
}

impl Replacements {
    /// The replaced nodes, given the last addresses of all nodes. `is_live` includes this node.
    pub fn find(
        &mut self,
        addresses: &BTreeMap<NodeId, String>,
        is_live: impl Fn(&NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        let live = addresses.iter().filter(|(node, _)| is_live(node));
        let taken: Vec<&String> = live.map(|(_, address)| address).collect();
        self.ambiguous
            .retain(|node| addresses.contains_key(node) && !is_live(node));
        let mut replaced = BTreeSet::new();
        for (node, address) in addresses.iter().filter(|(_, address)| !address.is_empty()) {
            let owners = taken.iter().filter(|taken| **taken == address).count();
            if is_live(node) {
                self.ambiguous.extend((owners > 1).then_some(*node));
            } else if owners == 1 && !self.ambiguous.contains(node) {
                replaced.insert(*node);
            }
        }
        replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The replaced nodes among those with these addresses, which are numbered from 0.
    fn find(replacements: &mut Replacements, addresses: &[&str], live: &[u128]) -> Vec<u128> {
        let addresses = addresses.iter().map(|address| (*address).to_owned());
        let addresses = (0..).map(NodeId).zip(addresses).collect();
        let replaced = replacements.find(&addresses, |node| live.contains(&node.0));
        replaced.into_iter().map(|node| node.0).collect()
    }

    #[test]
    fn a_node_is_replaced_if_a_live_one_has_its_address() {
        let replacements = &mut Replacements::default();
        assert_eq!(find(replacements, &["a", "b", "a", "b"], &[2]), [0]);
    }

    #[test]
    fn an_address_that_live_nodes_shared_says_nothing() {
        let replacements = &mut Replacements::default();
        assert!(find(replacements, &["a", "a"], &[0, 1]).is_empty());
        assert!(find(replacements, &["a", "a"], &[0]).is_empty());
    }
}
