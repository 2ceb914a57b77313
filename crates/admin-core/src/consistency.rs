//! Headers for clients of a cluster.
//!
//! - `X-Cluster-Wait` says how many nodes a change waits for.
//! - `X-Cluster-Applied`, `X-Cluster-Pending` and `X-Cluster-Unconfirmed` say which nodes have it.
//! - `X-Cluster-Followers-Behind` counts the followers that lack it.
//! - `X-Config-Stamp` identifies it, so that `X-Config-Min-Stamp` can wait for it on another node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::http::Method;
use actix_web::http::header::HeaderMap;
use async_trait::async_trait;
use cluster::engine::{Acks, RecordStatus};
use cluster::id::NodeId;
use cluster::{ConsistencyToken, NodeStopped};
use schema::EntitySchema;
use serde_json::Value;
use troop_authority::replication::Replication;
use troop_authority::{WriteConcern, WriteReceipt};
use troop_catalog::history::ChangedRow;
use troop_catalog::{Catalog, Row, RowKey, WriteError};
use uuid::Uuid;

use crate::context::AdminContext;
use crate::response::AdminResponse;
use crate::{conflicts, followers};

/// How long to wait for the nodes that a client requests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of followers in `X-Cluster-Pending`.
const MAX_NAMED_FOLLOWERS: usize = 50;
/// How long to wait for the change that a client wants to read.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for the changes of other members, and finds the conflicts between them. The default
/// methods are those of a node whose changes are all decided in one place.
#[async_trait]
pub trait Consistency: Send + Sync {
    /// Whether nodes accept changes independently of each other, and merge them later.
    fn merges_changes(&self) -> bool {
        false
    }

    /// False while this node waits for the configuration of the others.
    fn is_synchronized(&self) -> bool {
        true
    }

    /// Waits for the change that a client wants to read, and returns how many nodes must apply its
    /// own.
    async fn before_request(
        &self,
        _method: &Method,
        _headers: &HeaderMap,
    ) -> Result<WriteConcern, AdminResponse> {
        Ok(WriteConcern::default())
    }

    /// Fails if a change of this many entities is too large to be sent.
    fn check_size(&self, _entities: usize) -> Result<(), WriteError> {
        Ok(())
    }

    /// Waits for changes that only other nodes have. Returns whether any may have arrived.
    async fn catch_up(&self) -> Result<bool, WriteError> {
        Ok(false)
    }

    /// Fails if an unreachable node may have one of these entities, which this node lacks.
    async fn require_absent(
        &self,
        _missing: &[(&'static EntitySchema, RowKey)],
    ) -> Result<(), WriteError> {
        Ok(())
    }

    /// The records that are part of a conflict between nodes.
    async fn conflicts(&self) -> Result<Vec<RecordStatus>, NodeStopped> {
        Ok(Vec::new())
    }

    /// The conflict that an entity's own endpoint shows.
    async fn conflict_of(&self, _row: &Row) -> Option<Value> {
        None
    }

    /// Whether an entity is stored, but not in effect because of a conflict.
    async fn is_inactive(
        &self,
        _entity: &'static EntitySchema,
        _id: Uuid,
    ) -> Result<bool, WriteError> {
        Ok(false)
    }

    /// The inactive entities that a change lets take effect.
    async fn activated(
        &self,
        _before: &Catalog,
        _after: &Catalog,
        _changed: &[ChangedRow],
    ) -> Result<Vec<Row>, WriteError> {
        Ok(Vec::new())
    }
}

/// For a single node, a follower, and the nodes that share a PostgreSQL database.
pub struct SingleAuthority;

impl Consistency for SingleAuthority {}

/// For the members of a cluster.
pub struct ClusterConsistency(pub Arc<Replication>);

#[async_trait]
impl Consistency for ClusterConsistency {
    fn merges_changes(&self) -> bool {
        true
    }

    fn is_synchronized(&self) -> bool {
        self.0.is_ready()
    }

    async fn before_request(
        &self,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<WriteConcern, AdminResponse> {
        before(&self.0, method, headers).await
    }

    fn check_size(&self, entities: usize) -> Result<(), WriteError> {
        Replication::check_size(entities)
    }

    async fn catch_up(&self) -> Result<bool, WriteError> {
        self.0.catch_up().await?;
        Ok(true)
    }

    async fn require_absent(
        &self,
        missing: &[(&'static EntitySchema, RowKey)],
    ) -> Result<(), WriteError> {
        self.0.require_absent(missing).await
    }

    async fn conflicts(&self) -> Result<Vec<RecordStatus>, NodeStopped> {
        self.0.handle().conflicts().await
    }

    async fn conflict_of(&self, row: &Row) -> Option<Value> {
        conflicts::of_entity(&self.0, row.schema, row.id).await
    }

    async fn is_inactive(
        &self,
        entity: &'static EntitySchema,
        id: Uuid,
    ) -> Result<bool, WriteError> {
        Ok(self.0.inactive(entity, id).await?.is_some())
    }

    async fn activated(
        &self,
        before: &Catalog,
        after: &Catalog,
        changed: &[ChangedRow],
    ) -> Result<Vec<Row>, WriteError> {
        self.0.activated(before, after, changed).await
    }
}

/// Parses the client's headers, and waits until the node has the change that the request depends
/// on. That is the same for all methods.
async fn before(
    cluster: &Replication,
    _method: &Method,
    headers: &HeaderMap,
) -> Result<WriteConcern, AdminResponse> {
    let [min_stamp, wait] = ["x-config-min-stamp", "x-cluster-wait"].map(|name| {
        let value = headers.get(name);
        value.map(|value| value.to_str().unwrap_or_default().trim())
    });
    if let Some(stamp) = min_stamp {
        let token: ConsistencyToken = stamp
            .parse()
            .map_err(|_| AdminResponse::message(400, "X-Config-Min-Stamp: not a valid stamp"))?;
        if !cluster.wait_for(token, READ_TIMEOUT).await {
            return Err(AdminResponse::message(
                503,
                "this node has not received the change of X-Config-Min-Stamp yet",
            )
            .header("Retry-After", "1"));
        }
    }
    match wait {
        None => Ok(WriteConcern::default()),
        Some(text) => match concern(text) {
            Some(nodes) => Ok(WriteConcern {
                acks: nodes,
                timeout: WAIT_TIMEOUT,
            }),
            None => Err(AdminResponse::message(
                400,
                "X-Cluster-Wait: expected none, majority, all, or a number of nodes",
            )),
        },
    }
}

fn concern(text: &str) -> Option<Acks> {
    match text {
        "none" => Some(Acks::None),
        "majority" => Some(Acks::Majority),
        "all" => Some(Acks::All),
        number => number
            .parse()
            .ok()
            .filter(|nodes| *nodes > 0)
            .map(Acks::Nodes),
    }
}

/// Adds headers that tell how far a change was replicated.
pub fn after(response: AdminResponse, receipt: &WriteReceipt) -> AdminResponse {
    let mut response = response.header(
        "X-Cluster-Applied",
        format!("{}/{}", receipt.applied, receipt.members),
    );
    response = with_pending(response, &receipt.pending);
    if receipt.silent_peers > 0 {
        response = response.header("X-Cluster-Unconfirmed", receipt.silent_peers.to_string());
    }
    match receipt.token() {
        Some(token) => response.header("X-Config-Stamp", token.to_string()),
        None => response,
    }
}

fn with_pending(response: AdminResponse, pending: &[NodeId]) -> AdminResponse {
    if pending.is_empty() {
        return response;
    }
    let ids: Vec<String> = pending.iter().map(ToString::to_string).collect();
    response.header("X-Cluster-Pending", ids.join(", "))
}

/// Whether the client wants its change to be in effect on all nodes, including followers.
pub fn waits_for_all(headers: &HeaderMap) -> bool {
    let wait = headers.get("x-cluster-wait");
    wait.and_then(|value| concern(value.to_str().ok()?.trim())) == Some(Acks::All)
}

/// Waits for the other nodes of a shared database, and returns those that lack a change.
pub async fn behind_on_database(context: &AdminContext, limit: Duration) -> Vec<NodeId> {
    let Some(peers) = context.database.as_ref().map(|database| database.peers()) else {
        return Vec::new();
    };

    peers.discover().await;
    let behind = peers.behind(limit).await.into_iter();

    // After a crash and during an upgrade, a node is known with two processes.
    let ids = BTreeSet::from_iter(behind.map(|node| NodeId(node.id().as_u128())));
    Vec::from_iter(ids)
}

/// Like [`after`], but first waits for the followers of a change that began at `began`. Only a node
/// of a cluster has a receipt, and has waited for the other members.
pub async fn after_followers(
    mut response: AdminResponse,
    receipt: Option<WriteReceipt>,
    context: &AdminContext,
    began: Instant,
) -> AdminResponse {
    let mut pending = match &receipt {
        Some(receipt) => receipt.pending.clone(),
        None => behind_on_database(context, WAIT_TIMEOUT).await,
    };
    let behind = followers::wait::behind(context, &pending, began + WAIT_TIMEOUT).await;

    if !behind.is_empty() {
        response = response.header("X-Cluster-Followers-Behind", behind.len().to_string());
    }
    let named = behind.iter().take(MAX_NAMED_FOLLOWERS);
    pending.extend(named.map(|id| NodeId(id.as_u128())));
    match receipt {
        Some(receipt) => after(response, &WriteReceipt { pending, ..receipt }),
        None => with_pending(response, &pending),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wishes_are_words_or_numbers_of_nodes() {
        assert_eq!(concern("none"), Some(Acks::None));
        assert_eq!(concern("majority"), Some(Acks::Majority));
        assert_eq!(concern("all"), Some(Acks::All));
        assert_eq!(concern("2"), Some(Acks::Nodes(2)));
        for wrong in ["", "0", "-1", "most", "2.5"] {
            assert_eq!(concern(wrong), None, "{wrong}");
        }
    }
}
