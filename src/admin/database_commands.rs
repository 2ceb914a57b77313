//! Commands to the other nodes of a PostgreSQL database. A cluster
//! [replicates them](crate::actors::replication::Commands) instead.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::admin::all_nodes::NodeQuery;
use crate::admin::context::AdminContext;
use crate::admin::health::TargetSelector;
use crate::admin::node::log_level::LogLevelChange;
use crate::catalog::WriteError;

/// How long a health override waits for a target that is still being loaded or resolved.
const TARGET_TIMEOUT: Duration = Duration::from_secs(2);

/// The way to the other nodes.
#[async_trait]
pub trait CommandChannel: Send + Sync {
    async fn broadcast(self: Arc<Self>, command: String) -> Result<(), String>;
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseCommand {
    /// See [`Plugin::receive`](crate::plugin::Plugin::receive).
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
    /// Passes on a command that this node has executed. Does nothing without PostgreSQL.
    pub async fn share(&self, context: &AdminContext) -> Result<(), WriteError> {
        let Some(channel) = context.command_channel.clone() else {
            return Ok(());
        };
        let sent = channel.broadcast(json!(self).to_string()).await;
        sent.map_err(|error| {
            WriteError::unavailable(format!(
                "done on this node, but maybe not on others: {error}"
            ))
        })
    }

    fn execute(self, context: &AdminContext) {
        match self {
            Self::Message { plugin, text } => {
                if let Some(plugin) = context.plugins.iter().find(|own| own.name == plugin) {
                    (plugin.receive)(&context.services, text.as_deref());
                }
            }
            Self::Health { selector, healthy } => {
                let started = Instant::now();
                while context.health.set(&selector, healthy).is_err() {
                    if started.elapsed() > TARGET_TIMEOUT {
                        let id = selector.target;
                        return tracing::warn!(%id, "cannot set the health of an unknown target");
                    }
                    std::thread::sleep(TARGET_TIMEOUT / 40);
                }
            }
            Self::LogLevel(change) => drop(change.respond(context)),
        }
    }
}

/// Executes the commands of other nodes. May block.
pub fn receiver(context: &Arc<AdminContext>) -> impl Fn(&str) + use<> {
    let context = Arc::downgrade(context);
    move |text| match (
        serde_json::from_str::<DatabaseCommand>(text),
        context.upgrade(),
    ) {
        (Ok(command), Some(context)) => command.execute(&context),
        (Ok(_), None) => {}
        (Err(error), _) => tracing::warn!(%error, "cannot read the command of another node"),
    }
}
