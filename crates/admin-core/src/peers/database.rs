//! Commands and queries to the other nodes of a PostgreSQL database. A cluster
//! [replicates commands](troop_authority::replication::Commands) instead.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cluster::QueryHandler;
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use serde_json::json;
use troop_authority::replication::command_log::CommandLog;
use troop_authority::{WriteConcern, WriteReceipt};
use troop_catalog::WriteError;
use troop_plugin::endpoint::EndpointResponse;
use troop_plugin::{Descriptor, Services};
use troop_routing::balancer::upstream_health::{DNS_PENDING, TargetSelector};
use troop_store::postgres::CommandTable;
use uuid::Uuid;

use crate::all_nodes::{NodeLabel, NodeQuery, QueryEntry};
use crate::context::AdminContext;
use crate::followers::queries::tell_own;
use crate::log_levels::LogLevelChange;
use crate::peers::replicated::{NodeQueryHandler, TIMEOUT};
use crate::peers::{Peers, deliver, receive, rejection, share_health_with_followers};

/// How long a health override waits for the addresses of its target.
const TARGET_TIMEOUT: Duration = Duration::from_secs(2);
/// What a response calls the nodes that it can't name.
const UNKNOWN_NODES: &str = "other nodes with the same database";

pub struct DatabasePeers(pub Arc<CommandTable>);

impl DatabasePeers {
    /// Passes on a command that this node has executed.
    async fn share(&self, command: DatabaseCommand) -> Result<(), WriteError> {
        let text = json!(command).to_string();
        self.0.send(text).await.map_err(|error| {
            WriteError::unavailable(format!(
                "done on this node, but maybe not on others: {error}"
            ))
        })
    }
}

#[async_trait]
impl Peers for DatabasePeers {
    fn serve(&self, context: &Arc<AdminContext>, queries: &[QueryEntry]) {
        let served = queries.iter().filter(|entry| entry.reaches_database_nodes);
        let handler = NodeQueryHandler(Arc::downgrade(context), served.copied().collect());
        let handler = Arc::new(handler);
        let respond = move |topic: String, body: Vec<u8>| {
            let handler = Arc::clone(&handler);
            let responding = async move { handler.respond(&topic, &body).await };
            responding.map(Option::unwrap_or_default).boxed()
        };

        let node = &context.node;
        (self.0).serve_queries(node.id, node.name(), Box::new(respond));
        self.0.follow(Arc::new(receiver(context)));
    }

    fn database(&self) -> Option<&Arc<CommandTable>> {
        Some(&self.0)
    }

    fn unknown_nodes(&self) -> Option<String> {
        Some(UNKNOWN_NODES.to_owned())
    }

    fn has_unknown_nodes(&self) -> bool {
        self.0.has_receivers()
    }

    async fn send_message(
        &self,
        services: &Arc<Services>,
        plugin: &'static Descriptor,
        message: Option<String>,
        _: WriteConcern,
    ) -> Result<Option<WriteReceipt>, EndpointResponse> {
        receive(services, plugin, message.clone()).await?;
        let command = DatabaseCommand::Message {
            plugin: plugin.name.to_owned(),
            text: message,
        };
        self.share(command).await.map_err(rejection)?;
        Ok(None)
    }

    async fn share_health(
        &self,
        selector: TargetSelector,
        healthy: bool,
        _: WriteConcern,
    ) -> Result<Option<WriteReceipt>, WriteError> {
        let command = DatabaseCommand::Health { selector, healthy };
        self.share(command).await?;
        Ok(None)
    }

    async fn share_log_level(&self, change: LogLevelChange) -> Result<(), WriteError> {
        self.share(DatabaseCommand::LogLevel(change)).await
    }
}

/// Asks the other nodes of the database, and returns each with its response if that has arrived in
/// time.
pub(crate) async fn ask_all(
    table: &Arc<CommandTable>,
    own_id: Uuid,
    topic: &str,
    body: &[u8],
) -> Vec<(NodeLabel, Option<Vec<u8>>)> {
    let unknown_nodes = || {
        let (id, name) = (String::new(), UNKNOWN_NODES.to_owned());
        vec![(NodeLabel { id, name }, None)]
    };
    if !table.peers().discover().await {
        tracing::debug!(topic, "cannot ask the other nodes: they aren't known yet");
        return unknown_nodes();
    }

    let mut responses: HashMap<Uuid, Vec<u8>> =
        match table.ask(topic, body, TIMEOUT, &[own_id]).await {
            Ok(responses) => responses.into_iter().collect(),
            Err(error) => {
                tracing::debug!(%error, topic, "cannot ask the other nodes");
                return unknown_nodes();
            }
        };

    // After a crash and during an upgrade, a node is known with two processes. It counts once.
    let known = table.peers().known();
    let mut names: BTreeMap<Uuid, &str> = known.iter().map(|it| (it.id(), it.name())).collect();
    names.remove(&own_id);

    let mut all = Vec::new();
    for (id, name) in names {
        // A node that can't handle the query sends an empty response.
        let response = responses.remove(&id).filter(|body| !body.is_empty());
        let (id, name) = (id.to_string(), name.to_owned());
        all.push((NodeLabel { id, name }, response));
    }
    all
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseCommand {
    /// See [`Plugin::receive`](troop_plugin::Plugin::receive).
    Message {
        plugin: String,
        text: Option<String>,
    },
    Health {
        selector: TargetSelector,
        healthy: bool,
    },
    LogLevel(LogLevelChange),
}

impl DatabaseCommand {
    /// A node repeats its own commands if their order matters, as earlier ones may have come since.
    fn execute(self, context: &AdminContext, is_own: bool) {
        match self {
            Self::Message { .. } if is_own => {}
            Self::Message { plugin, text } => {
                if let Some(plugin) = context.plugins.iter().find(|own| own.name == plugin) {
                    deliver(&context.services, plugin, text.as_deref());
                }
            }
            Self::Health { selector, healthy } => {
                set_health(context, &selector, healthy);
                share_health_with_followers(context, &selector, healthy);
            }
            Self::LogLevel(change) => {
                tell_own(context, &change);
                change.respond(context);
            }
        }
    }
}

fn set_health(context: &AdminContext, selector: &TargetSelector, healthy: bool) {
    let (started, id) = (Instant::now(), selector.target);
    let is_resolving = || {
        let target = context.health.target(selector.upstream, id);
        target.is_none_or(|target| target.dns == DNS_PENDING)
            && context.catalog.load().get("targets", &id).is_some()
    };
    while is_resolving() {
        if started.elapsed() > TARGET_TIMEOUT {
            return tracing::warn!(%id, "cannot set the health of a target without addresses");
        }
        std::thread::sleep(TARGET_TIMEOUT / 40);
    }
    if let Err(reason) = context.health.set(selector, healthy) {
        tracing::warn!(%id, ?reason, "cannot set the health of a target");
    }
}

/// Executes the commands in the database. May block.
pub fn receiver(context: &Arc<AdminContext>) -> impl Fn(&str, bool) + use<> {
    let context = Arc::downgrade(context);
    move |text, is_own| match (
        serde_json::from_str::<DatabaseCommand>(text),
        context.upgrade(),
    ) {
        (Ok(command), Some(context)) => command.execute(&context, is_own),
        (Ok(_), None) => {}
        (Err(error), _) => tracing::warn!(%error, "cannot read the command of another node"),
    }
}

/// Keeps the commands from before this node's start for its followers, without executing them.
pub async fn log_earlier_commands(context: &AdminContext, table: &Arc<CommandTable>) {
    let (commands, since) = match table.earlier().await {
        Ok(found) => found,
        Err(error) => {
            return tracing::warn!(%error, "cannot read earlier commands; followers will clear \
                their caches");
        }
    };

    let (log, catalog) = (CommandLog::of(&context.services), context.catalog.load());
    for (at, text) in commands {
        match serde_json::from_str(&text) {
            Ok(DatabaseCommand::Message { plugin, text }) => {
                if let Some(plugin) = context.plugins.iter().find(|own| own.name == plugin) {
                    log.update_messages(plugin, "database", |sent| sent.with(text.as_deref(), at));
                }
            }
            Ok(DatabaseCommand::Health { selector, healthy }) => {
                log.add_override(&selector, healthy, at, &catalog);
            }
            Ok(DatabaseCommand::LogLevel(_)) | Err(_) => {}
        }
    }
    log.set_complete_since(since);
}
