//! Asks all nodes of the cluster something at the same time, and collects their responses. That
//! includes followers if the query says so.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use actix_web::rt::task::spawn_blocking;
use cluster::id::NodeId;
use futures_util::future::{OptionFuture, join};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::context::AdminContext;
use crate::followers::{self, queries};
use crate::peers::database;
use crate::response::AdminResponse;

/// How many clients can ask all nodes at the same time, and how long others wait. More would keep
/// the cluster busy, so that nodes don't respond to the one that looks for problems.
const MAX_CLIENTS: usize = 8;
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
static CLIENTS: Semaphore = Semaphore::const_new(MAX_CLIENTS);

/// Something that all nodes know a part of, or that each of them can do.
pub trait NodeQuery: Serialize + DeserializeOwned + Send + 'static {
    /// Identifies the query in messages between nodes.
    const NAME: &'static str;
    /// Whether the nodes that share a PostgreSQL database are asked too. Their responses are
    /// written to a table unencrypted, so this only suits rare queries without secrets.
    const REACHES_DATABASE_NODES: bool = false;
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// The part of this node. Runs on a blocking thread.
    fn respond(self, context: &AdminContext) -> Self::Response;

    /// Whether followers are asked too. They have traffic, but no history and no part in a cluster.
    fn reaches_followers(&self) -> bool {
        false
    }

    /// Prepares the responses of a member's followers for being passed on. It can add them up in
    /// the first one, and should remove what a follower has no right to say.
    fn combine(&self, _responses: &mut [(NodeLabel, Self::Response)]) {}
}

/// A query that this node responds to. Older nodes don't know new ones, and are missing in results.
#[derive(Clone, Copy)]
pub struct QueryEntry {
    pub(crate) name: &'static str,
    pub(crate) reaches_database_nodes: bool,
    pub(crate) respond: fn(&[u8], &AdminContext) -> Option<Vec<u8>>,
    pub(crate) combine: fn(&[u8], Vec<queries::EncodedResponse>) -> Option<Vec<u8>>,
}

impl QueryEntry {
    pub const fn of<Q: NodeQuery>() -> Self {
        Self {
            name: Q::NAME,
            reaches_database_nodes: Q::REACHES_DATABASE_NODES,
            respond: respond::<Q>,
            combine: queries::combine::<Q>,
        }
    }
}

fn respond<Q: NodeQuery>(body: &[u8], context: &AdminContext) -> Option<Vec<u8>> {
    let query: Q = serde_json::from_slice(body).ok()?;
    serde_json::to_vec(&query.respond(context)).ok()
}

/// A node, as the Admin API shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLabel {
    pub id: String,
    pub name: String,
}

/// The responses of all nodes.
#[derive(Clone, Debug)]
pub struct NodeResponses<R> {
    /// Starts with that of this node.
    pub responses: Vec<(NodeLabel, R)>,
    /// Names of the nodes that didn't respond.
    pub missing: Vec<String>,
}

impl<R> NodeResponses<R> {
    fn add(&mut self, node: NodeLabel, response: Option<R>) {
        match response {
            Some(response) => self.responses.push((node, response)),
            None => self.missing.push(node.name),
        }
    }
}

/// Waits until it is a client's turn to ask all nodes, which ends when the permit is dropped.
pub async fn turn() -> Result<SemaphorePermit<'static>, AdminResponse> {
    match timeout(TURN_TIMEOUT, CLIENTS.acquire()).await {
        Ok(Ok(permit)) => Ok(permit),
        _ => {
            let message = "too many requests that all nodes respond to; try again later";
            Err(AdminResponse::message(503, message).header("Retry-After", "5"))
        }
    }
}

/// Asks this node and all others. In a cluster, it waits for at most 2 s. For clients, only in
/// their [`turn`].
pub async fn ask<Q: NodeQuery>(
    context: &Arc<AdminContext>,
    query: Q,
) -> NodeResponses<Q::Response> {
    let body = serde_json::to_vec(&query).unwrap_or_default();
    let entry = QueryEntry::of::<Q>();
    let of_followers = (query.reaches_followers()).then(|| queries::ask_all(context, entry, &body));
    let own_context = Arc::clone(context);
    let own = in_background(move || query.respond(&own_context));
    let of_members = ask_members(context, entry, Q::NAME, &body);
    let (others, of_followers) = join(of_members, OptionFuture::from(of_followers)).await;

    let mut all = NodeResponses {
        responses: Vec::new(),
        missing: Vec::new(),
    };
    let response = own.await;
    all.add(own_label(context).await, response);
    for (node, body) in others {
        // large ones would keep other clients waiting
        let read = in_background(move || serde_json::from_slice::<Q::Response>(&body?).ok());
        all.add(node, read.await.flatten());
    }

    let (groups, mut missing) = of_followers.unwrap_or_default();
    for body in groups {
        let read = in_background(move || {
            serde_json::from_slice::<queries::FollowerResponses<Q::Response>>(&body).ok()
        });
        match read.await.flatten() {
            Some(group) => {
                all.responses.extend(group.responses);
                missing.extend(group.missing);
            }
            None => missing.push("some followers".to_owned()),
        }
    }
    queries::shorten(&mut missing);
    all.missing.extend(missing);
    all
}

/// The other members that a query reaches, each with its response if that has arrived in time.
pub(crate) async fn ask_members(
    context: &AdminContext,
    entry: QueryEntry,
    topic: &str,
    body: &[u8],
) -> Vec<(NodeLabel, Option<Vec<u8>>)> {
    match context.peers.database() {
        Some(table) if entry.reaches_database_nodes => {
            database::ask_all(table, context.node.id, topic, body).await
        }
        _ => context.peers.ask_all(topic, body).await,
    }
}

/// Starts `work` on a blocking thread. The result is `None` if it panics. Work and result are
/// boxed, or Tokio's code for a task would be compiled again for each query.
fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Option<T>> {
    type Outcome = Box<dyn Any + Send>;
    fn start(work: Box<dyn FnOnce() -> Outcome + Send>) -> JoinHandle<Outcome> {
        spawn_blocking(work)
    }
    let running = start(Box::new(move || -> Outcome { Box::new(work()) }));
    async move { Some(*running.await.ok()?.downcast::<T>().ok()?) }
}

/// This node.
pub async fn own_label(context: &AdminContext) -> NodeLabel {
    let known = context.peers.own_label().await;
    known.unwrap_or_else(|| NodeLabel {
        id: context.node.id.to_string(),
        name: context.node.name(),
    })
}

/// The name of a node with this ID.
pub async fn name(context: &AdminContext, id: &str) -> String {
    if let Some(name) = id
        .parse()
        .ok()
        .and_then(|id| followers::name_of(context, id))
    {
        return name;
    }
    let known = context.peers.name_of(id).await;
    known.unwrap_or_else(|| context.node.name())
}

/// The node that does what only one node of the cluster has to do: the first of those that are
/// reachable. `None` if it is this one.
pub fn coordinator(context: &AdminContext) -> Option<NodeId> {
    let overview = context.peers.overview()?;
    let peers = overview.status.peers.iter().filter(|peer| peer.live);
    let first = peers.map(|peer| peer.node).min()?;
    (first < overview.node).then_some(first)
}

/// Asks one other node.
pub async fn ask_node<Q: NodeQuery>(
    context: &AdminContext,
    node: NodeId,
    query: &Q,
) -> Option<Q::Response> {
    let body = serde_json::to_vec(query).ok()?;
    let response = context.peers.ask(node, Q::NAME, &body).await?;
    serde_json::from_slice(&response).ok()
}

#[cfg(test)]
mod tests {
    use troop_plugin::testing::run;

    use super::*;

    #[test]
    fn clients_cannot_keep_all_nodes_busy() {
        run(async {
            let busy = CLIENTS.try_acquire_many(MAX_CLIENTS as u32);
            let busy = busy.expect("nobody else asks");
            let rejected = turn().await.expect_err("all places are taken");
            assert_eq!(rejected.status, 503);
            drop(busy);
            assert!(turn().await.is_ok());
        });
    }
}
