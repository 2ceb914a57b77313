//! Keeps configurations apart that have nothing in common.
//!
//! A cluster gets a record of its origin with its first entity, and the mesh rejects nodes of
//! [another lineage](crate::lineage). Entities that a node has from before it joined any cluster
//! have no origin. Such a node fetches the cluster's records, and only becomes ready if its own
//! entities would not change a configuration that exists. See docs/adr/cluster-membership.md.

use super::*;
use crate::lineage::{Lineage, ORIGIN};

/// What the engine needs to know to keep configurations apart.
#[derive(Clone, Debug)]
pub struct OriginRules {
    /// The ID of the origin, if this node is the one to record it.
    pub id: NodeId,
    /// See [`crate::lineage::founding`].
    pub founding: Option<u64>,
    /// Whether a record is part of the configuration, unlike a session or a command.
    pub is_configuration: fn(&RecordKey) -> bool,
    /// The configuration that the node has from before it joined a cluster.
    pub own_entities: Vec<RecordKey>,
    /// Whether the operator has confirmed that this node merges with any configuration.
    pub allows_merge: bool,
}

/// How a node's own entities relate to the configuration of the cluster that it joins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnEntities {
    /// Nothing speaks against adding them, if there are any.
    #[default]
    Mergeable,
    /// The cluster has all of them, or has deleted them, so the node must add nothing.
    Known,
    /// They would change the cluster's configuration, so the node doesn't join.
    Foreign,
}

impl Engine {
    pub fn lineage(&self) -> Lineage {
        let records = [ORIGIN, MEMBER].map(|kind| self.replica.internal(kind));
        Lineage::of(self.config.node, records.into_iter().flatten())
    }

    /// Records an origin ahead of the first write that configures the cluster.
    pub(super) fn record_origin_for(&mut self, drafts: &[Draft], now: Now) {
        let Some(rules) = self.config.origin.as_ref().filter(|_| !self.has_origin()) else {
            return;
        };

        let configures = |draft: &Draft| !draft.is_default && (rules.is_configuration)(&draft.key);
        if drafts.iter().any(configures) {
            self.write_origin(rules.id, rules.founding, now);
        }
    }

    /// Records an origin for a configuration that has none, such as one from an earlier version.
    pub(super) fn record_missing_origin(&mut self, now: Now) {
        let Some(rules) = &self.config.origin else {
            return;
        };
        if self.has_origin() || self.rejection().is_some() {
            return;
        }

        let (id, founding, digest) = (rules.id, rules.founding, self.replica.digest());
        let has_changed = self.origin_checked_at.replace(digest) != Some(digest);
        if has_changed && self.is_configured() {
            self.write_origin(id, founding, now);
        }
    }

    /// Adds an ID to the cluster's lineage for good.
    pub(super) fn write_origin(&mut self, id: NodeId, founding: Option<u64>, now: Now) {
        let body = founding.map(|hash| hash.to_string()).unwrap_or_default();
        let draft = Draft {
            body: Some(body.into_bytes().into()),
            expect: Some(RecordVersion::NONE),
            ..Draft::deletion(RecordKey::new(ORIGIN, id.to_string()))
        };
        self.prepare(0, vec![draft], None, Acks::None, now.mono, now);
    }

    /// Decides about the node's own entities when it is about to become ready for the first time.
    /// Returns whether it may.
    pub(super) fn admit_own_entities(&mut self) -> bool {
        let Some(rules) = &self.config.origin else {
            return true;
        };
        if self.ever_ready || rules.allows_merge || !self.config.has_configuration {
            return true;
        }
        if self.yields_to_merging_peer() {
            return false;
        }

        let mut keys = rules.own_entities.iter();
        self.own_entities = if !self.is_configured() {
            OwnEntities::Mergeable
        } else if keys.all(|key| self.replica.version(key) != RecordVersion::NONE) {
            OwnEntities::Known
        } else {
            OwnEntities::Foreign
        };

        // Empty nodes must not wait for a merge that won't happen.
        self.merging &= self.own_entities == OwnEntities::Mergeable;
        self.own_entities != OwnEntities::Foreign
    }

    /// Of several nodes that bring entities at the same time, one goes first. The others then
    /// compare theirs with its configuration.
    fn yields_to_merging_peer(&self) -> bool {
        self.live_peers().any(|(node, peer)| {
            peer.state
                .is_some_and(|state| state.merging && (state.ready || node < self.config.node))
        })
    }

    fn has_origin(&self) -> bool {
        self.replica.internal(ORIGIN).next().is_some()
    }

    /// Whether the cluster has had a configuration, apart from what each node writes by itself.
    fn is_configured(&self) -> bool {
        let Some(rules) = &self.config.origin else {
            return false;
        };

        let mut records = (0..BUCKETS).flat_map(|bucket| self.replica.summaries(bucket));
        self.has_origin()
            || records
                .any(|record| !record.version.is_default() && (rules.is_configuration)(&record.key))
    }
}
