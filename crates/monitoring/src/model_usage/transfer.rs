//! Sends the usage of models from a node that stops to one that goes on.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use troop_admin_core::all_nodes::{self, NodeQuery};
use troop_admin_core::context::AdminContext;
use troop_plugin::Services;
use troop_plugin::model_usage::ModelUsage;
use troop_plugin::model_usage::saved::SavedModelUsage;

use super::keeper;

/// The topic on which a follower sends a [`ModelUsageOffer`] to its member.
const TOPIC: &str = "model usage";
/// The maximum size of that message, in bytes.
const MAX_OFFER: usize = 4 << 20;
/// How long a recipient may take to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a member to add these counts to its own. The response says whether it has. An offer
/// without counts asks it to save those that it has.
#[derive(Serialize, Deserialize)]
pub(super) struct ModelUsageOffer {
    pub counts: SavedModelUsage,
}

impl NodeQuery for ModelUsageOffer {
    const NAME: &'static str = "model usage offer";
    type Response = bool;

    fn respond(self, context: &AdminContext) -> bool {
        self.accept(&context.services)
    }
}

impl ModelUsageOffer {
    /// Call it on a blocking thread.
    fn accept(&self, services: &Arc<Services>) -> bool {
        if self.counts.is_empty() {
            Handle::current().block_on(keeper::save_taken(Arc::clone(services)));
        }
        services.traffic.is_enabled() && ModelUsage::of(services).accept(&self.counts)
    }
}

/// Where the counts of a node can go.
#[derive(Clone, Copy, Debug)]
pub(super) enum Recipient {
    /// Another member of this node's cluster.
    Peer(NodeId),
    /// The member of this follower.
    Member,
    /// PostgreSQL, which keeps the counts until a node takes them.
    Database,
}

impl Recipient {
    pub async fn all(context: &AdminContext) -> Vec<Self> {
        if context.running.member_link().is_some() {
            return vec![Self::Member];
        }
        if context.database.is_some() {
            return vec![Self::Database];
        }

        let Some(cluster) = &context.cluster else {
            return Vec::new();
        };

        // The cached overview can be a second old, and miss a member that has just connected.
        let overview = match timeout(TIMEOUT, cluster.status()).await {
            Ok(Ok(current)) => Some(Arc::new(current)),
            _ => cluster.overview(),
        };

        let peers = overview.iter().flat_map(|overview| &overview.status.peers);
        let live = peers.filter(|peer| peer.live);
        live.map(|peer| Self::Peer(peer.node)).collect()
    }

    /// Whether the recipient has taken the counts. `None` if that isn't known.
    pub async fn send(self, context: &AdminContext, offer: &ModelUsageOffer) -> Option<bool> {
        match self {
            Self::Peer(node) => all_nodes::ask_node(context, node, offer).await,
            Self::Member => {
                let body = Bytes::from(serde_json::to_vec(offer).ok()?);
                let call = context.running.member_link()?.call(TOPIC, body, TIMEOUT);
                serde_json::from_slice(&call.await.ok()?).ok()
            }
            Self::Database => {
                let json = serde_json::to_string(&offer.counts).ok()?;
                let parking = context.database.as_ref()?.park(&json);
                timeout(TIMEOUT, parking).await.ok()?.ok().map(|()| true)
            }
        }
    }
}

/// On a member: accepts the counts of its followers from now on.
pub(super) fn serve_followers(context: &AdminContext) {
    let Some(followers) = context.running.followers() else {
        return;
    };

    let services = Arc::downgrade(&context.services);
    followers.on_call(TOPIC, move |_, body| {
        let services = services.clone();
        let accept = move || {
            let offer: ModelUsageOffer = match body.len() {
                0..=MAX_OFFER => serde_json::from_slice(&body).ok()?,
                _ => return None,
            };
            Some(offer.accept(&services.upgrade()?))
        };
        async move {
            let accepted = spawn_blocking(accept).await.ok().flatten();
            let response = accepted.map(|accepted| Bytes::from(accepted.to_string()));
            response.ok_or_else(|| "the counts are invalid or too large".to_owned())
        }
    });
}
