//! Nodes tell each other which version they have in effect. So a change can wait for the others,
//! and a token that one node has issued works on the next.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::postgres::PgListener;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::server::PostgresServer;
use super::watch::{CHECK_INTERVAL, RECONNECT_DELAY, require_writable, subscribe};
use super::{PostgresError, PostgresHealth};
use crate::embedded::position::Position;

const CHANNEL: &str = "troop_versions";
/// Maximum number of nodes to wait for.
const MAX_NODES: usize = 1_024;
/// How long a command waits for nodes to report, as there is no list of them.
const DISCOVERY_TIME: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct VersionNotice {
    /// All schemas share the channel.
    database: Uuid,
    node: Uuid,
    version: i64,
    /// Asks the others for their versions.
    is_first: bool,
}

impl VersionNotice {
    async fn send(
        &self,
        server: &PostgresServer,
        listener: &mut PgListener,
    ) -> Result<(), PostgresError> {
        let query = sqlx::query("SELECT pg_notify($1, $2)").bind(CHANNEL);
        let query = query.bind(json!(self).to_string());
        server.within(query.execute(listener)).await.map(drop)
    }
}

/// The versions of the other nodes.
#[derive(Default)]
pub struct Followers(watch::Sender<HashMap<Uuid, i64>>);

impl Followers {
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Waits until all have this version. Those that take too long are forgotten until their next
    /// notice, so a node that has stopped only causes one delay.
    pub async fn wait_for(&self, version: i64, limit: Duration) {
        let mut versions = self.0.subscribe();
        let all = versions.wait_for(|nodes| nodes.values().all(|own| *own >= version));
        if tokio::time::timeout(limit, all).await.is_err() {
            let mut nodes = 0;
            self.0
                .send_modify(|all| nodes = all.extract_if(|_, own| *own < version).count());
            if nodes > 0 {
                tracing::warn!(
                    nodes,
                    "other nodes haven't confirmed a change; they are slow or have stopped"
                );
            }
        }
    }

    /// Asks the nodes for their versions, and returns whether all reach `position` in time.
    pub async fn confirm(
        &self,
        server: &PostgresServer,
        position: Position,
    ) -> Result<bool, PostgresError> {
        let mut listener = subscribe(server, CHANNEL).await?;
        let notice = VersionNotice {
            database: position.database,
            node: Uuid::nil(),
            // so that no node ever waits for a command
            version: i64::MAX,
            is_first: true,
        };
        notice.send(server, &mut listener).await?;
        let asked = Instant::now();
        loop {
            let is_confirmed = self.0.borrow().values().all(|own| *own >= position.version);
            let limit = match is_confirmed {
                true => DISCOVERY_TIME,
                false => server.timeout,
            };
            let Ok(received) = timeout_at(asked + limit, listener.try_recv()).await else {
                return Ok(is_confirmed);
            };
            let Some(message) = received.map_err(|error| server.error(&error))? else {
                return Ok(false);
            };
            self.record(message.payload(), notice.database, notice.node);
        }
    }

    /// Exchanges versions until the node stops.
    pub async fn run(self: Arc<Self>, server: PostgresServer, health: Arc<PostgresHealth>) {
        let node = Uuid::new_v4();
        loop {
            // the other connections report outages
            if let Err(error) = self.exchange(node, &server, &health).await {
                tracing::debug!(%error, "cannot exchange versions with other nodes");
            }
            self.0.send_modify(HashMap::clear);
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    async fn exchange(
        &self,
        node: Uuid,
        server: &PostgresServer,
        health: &PostgresHealth,
    ) -> Result<(), PostgresError> {
        let mut listener = subscribe(server, CHANNEL).await?;
        let mut positions = health.positions();
        let (mut is_first, mut is_due) = (true, true);
        loop {
            let own = health.position();
            if let Some(own) = own.filter(|_| is_due) {
                let notice = VersionNotice {
                    database: own.database,
                    node,
                    version: own.version,
                    is_first: std::mem::take(&mut is_first),
                };
                notice.send(server, &mut listener).await?;
            }
            is_due = tokio::select! {
                _ = positions.changed() => true,
                // The network can drop an idle connection silently, and the server can be demoted.
                () = tokio::time::sleep(CHECK_INTERVAL) => {
                    require_writable(server, &mut listener).await?;
                    false
                }
                received = listener.try_recv() => {
                    let failure = |error| server.error(&error);
                    let Some(message) = received.map_err(failure)? else {
                        return Ok(());
                    };
                    own.is_some_and(|own| self.record(message.payload(), own.database, node))
                }
            };
        }
    }

    /// Returns whether the sender asks for this node's version.
    fn record(&self, payload: &str, database: Uuid, own: Uuid) -> bool {
        let notice = serde_json::from_str::<VersionNotice>(payload).ok();
        let Some(notice) = notice.filter(|n| n.database == database && n.node != own) else {
            return false;
        };
        self.0.send_modify(|nodes| {
            if nodes.len() >= MAX_NODES {
                nodes.clear();
            }
            nodes.insert(notice.node, notice.version);
        });
        notice.is_first
    }
}
