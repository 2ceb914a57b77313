//! Tells the nodes of one cluster from those of another, even if they have the same secret and
//! name. See docs/adr/cluster-membership.md.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::MEMBER;
use crate::id::{NodeId, RecordKey};
use crate::record::Record;

/// The kind of the records that name a cluster's origins. The body is the [`founding`], or empty.
/// A cluster has several if nodes have each recorded one before they met.
pub const ORIGIN: &str = "@origin";

/// Where a node's configuration comes from. It is empty if the node has no origin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Lineage {
    /// The IDs of the origins and of the members. Members that have each recorded an origin while
    /// they were apart still have each other's IDs.
    ids: BTreeSet<NodeId>,
    /// The [`founding`] of each origin that has one.
    foundings: BTreeSet<u64>,
}

impl Lineage {
    /// The lineage of a node with these records.
    pub fn of<'a>(node: NodeId, records: impl Iterator<Item = &'a Record>) -> Self {
        let (mut lineage, mut members) = (Self::default(), vec![node]);
        for record in records.filter(|record| record.is_alive()) {
            match &*record.key.kind {
                MEMBER => members.extend(record.key.id.parse::<NodeId>()),
                ORIGIN => {
                    let body = record.body.as_ref().and_then(|body| body.text());
                    let founding = body.and_then(|body| body.parse::<u64>().ok());
                    lineage.ids.extend(record.key.id.parse::<NodeId>());
                    lineage.foundings.extend(founding);
                }
                _ => {}
            }
        }

        if !lineage.is_empty() {
            lineage.ids.extend(members);
        }
        lineage
    }

    #[cfg(test)]
    pub(crate) fn with(origin: NodeId, founding: Option<u64>) -> Self {
        Self {
            ids: [origin].into(),
            foundings: founding.into_iter().collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Whether both have an origin or a member in common.
    pub fn is_related_to(&self, other: &Self) -> bool {
        !self.ids.is_disjoint(&other.ids)
    }

    /// Whether both have begun with the same seeds and the same entities.
    pub fn has_founding_of(&self, other: &Self) -> bool {
        !self.foundings.is_disjoint(&other.foundings)
    }
}

/// A hash of the seeds and the entities with which a node starts. Replicas that are started
/// together have the same one. A node without seeds is no such replica, so it has none.
pub fn founding(seeds: &[String], entities: &[RecordKey]) -> Option<u64> {
    let keys = entities.iter().map(RecordKey::to_string);
    let parts = seeds.iter().cloned().chain(keys);

    // With a sum, the order doesn't matter.
    let hashes = parts.map(|part| xxh3_64(part.as_bytes()));
    (!seeds.is_empty()).then(|| hashes.fold(0, u64::wrapping_add))
}
