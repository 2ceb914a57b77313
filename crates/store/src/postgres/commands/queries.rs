//! Queries to the other nodes. Queries and responses pass through the table of commands, because
//! they can contain secrets, and any user of the database can send and receive notifications.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::timeout;
use uuid::Uuid;

use super::CommandTable;
use super::messages::{QUERY_ROWS, TableMessage};
use crate::postgres::{PostgresError, connected};

/// How long the rows stay that their query's sender has missed.
const LEFTOVER_TTL: Duration = Duration::from_secs(60);

/// The ID of the queries that get no response.
const NOTICE: Uuid = Uuid::nil();

/// Gets the topic and the body of a query, and returns the response.
type RespondToQuery = Box<dyn Fn(String, Vec<u8>) -> BoxFuture<'static, Vec<u8>> + Send + Sync>;

pub(super) struct QueryHandler {
    runtime: Handle,
    respond: RespondToQuery,
}

/// The responses to this node's open queries, by query and by the process that has sent them.
/// Each has the number of its row.
pub(super) type QueryResponses = HashMap<Uuid, HashMap<Uuid, (i64, Vec<u8>)>>;

impl CommandTable {
    /// From now on, responds to the queries of other nodes, on the caller's runtime. They know this
    /// node by `id` and `name`.
    pub fn serve_queries(self: &Arc<Self>, id: Uuid, name: String, respond: RespondToQuery) {
        let runtime = Handle::current();
        self.handler
            .get_or_init(|| QueryHandler { runtime, respond });
        self.peers.set_label(id, name);
        self.follow();
    }

    /// Asks the connected nodes whose IDs `is_asked` accepts. Returns the responses that arrive
    /// within `limit`, with the IDs of their nodes. A node that can't read the query sends
    /// an empty response.
    pub async fn ask(
        self: &Arc<Self>,
        topic: &str,
        body: &[u8],
        limit: Duration,
        is_asked: impl Fn(Uuid) -> bool,
    ) -> Result<Vec<(Uuid, Vec<u8>)>, PostgresError> {
        if let Some(error) = self.health.known_outage(self.server.timeout) {
            return Err(error);
        }

        // The others only count as unreachable if this node could have heard them.
        let nodes = self.peers.connected(limit).await;
        if nodes.is_empty() && !self.peers.is_empty() && !self.peers.discover().await {
            return Err(PostgresError::Unavailable {
                server: self.server.name.clone(),
                reason: "there is no connection for asking the other nodes".to_owned(),
            });
        }

        let mut asked = HashMap::new();
        for node in nodes {
            let responder = node.responder().filter(|_| is_asked(node.id()));
            asked.extend(responder.map(|process| (process, node.id())));
        }
        if asked.is_empty() {
            return Ok(Vec::new());
        }

        // The task cleans up even if the caller no longer waits.
        let (table, query) = (Arc::clone(self), Uuid::new_v4());
        let message = self.query_message(query, topic, body);
        let asking = async move { table.run_query(query, message, &asked, limit).await };
        let responses = self.runtime.spawn(asking).await;
        responses.unwrap_or(Err(PostgresError::Unconfirmed))
    }

    /// Sends a query to which no node responds.
    pub async fn tell(self: &Arc<Self>, topic: &str, body: &[u8]) -> Result<(), PostgresError> {
        if let Some(error) = self.health.known_outage(self.server.timeout) {
            return Err(error);
        }
        if self.peers.is_empty() {
            return Ok(());
        }

        let (table, message) = (Arc::clone(self), self.query_message(NOTICE, topic, body));
        let telling = self.runtime.spawn(async move {
            let number = table.store(&message.into_row()).await?;
            table.delete_rows(number, Vec::new()).await
        });
        telling.await.unwrap_or(Err(PostgresError::Unconfirmed))
    }

    fn query_message(&self, query: Uuid, topic: &str, body: &[u8]) -> TableMessage {
        let body = (self.server.encryption).seal_bytes((topic, query.as_bytes()), body.into());
        TableMessage::Query {
            query,
            sender: self.peers.process,
            topic: topic.to_owned(),
            body: STANDARD.encode(body),
        }
    }

    /// Stores a query, and waits for the responses. `asked` has the nodes' IDs by their processes.
    async fn run_query(
        self: Arc<Self>,
        query: Uuid,
        message: TableMessage,
        asked: &HashMap<Uuid, Uuid>,
        limit: Duration,
    ) -> Result<Vec<(Uuid, Vec<u8>)>, PostgresError> {
        let (open, mut responses) = (&self.responses, None);
        open.send_modify(|all| drop(all.insert(query, HashMap::new())));
        let stored = self.store(&message.into_row()).await;
        if stored.is_ok() {
            let is_complete =
                |all: &QueryResponses| asked.keys().all(|it| all[&query].contains_key(it));
            let _ = timeout(limit, open.subscribe().wait_for(is_complete)).await;
        }
        open.send_modify(|all| responses = all.remove(&query));

        let (number, responses) = (stored?, responses.unwrap_or_default());
        let rows = responses.values().map(|(row, _)| *row);
        let rows: Vec<i64> = rows.chain([number]).collect();
        tokio::spawn(async move {
            if let Err(error) = self.delete_rows(number, rows).await {
                tracing::debug!(%error, "cannot delete a query; the next one will");
            }
        });

        let responses = responses.into_iter();
        let by_node =
            responses.filter_map(|(process, (_, body))| Some((*asked.get(&process)?, body)));
        Ok(by_node.collect())
    }

    /// Deletes these rows, and the leftovers from before a query. The table's last row stays,
    /// because the next one must get a higher number.
    async fn delete_rows(&self, query: i64, rows: Vec<i64>) -> Result<(), PostgresError> {
        let delete = sqlx::query(
            "DELETE FROM troop_commands WHERE node = $1::uuid \
             AND (number = ANY ($3) OR number < $2 - $4) \
             AND number < (SELECT max(number) FROM troop_commands)",
        );
        let delete = delete.bind(QUERY_ROWS.to_string()).bind(query);
        let delete = delete.bind(rows).bind(LEFTOVER_TTL.as_micros() as i64);

        let mut slot = self.connection.lock().await;
        let connection = connected(&mut slot, &self.server).await?;
        let deleted = self.server.within(delete.execute(connection)).await;
        deleted.map(drop).inspect_err(|_| *slot = None)
    }

    /// Keeps the response in the row with this number, if it belongs to an open query of this node.
    pub(super) fn add_response(&self, number: i64, query: Uuid, sender: Uuid, body: &str) {
        self.responses.send_modify(|all| {
            if let Some(responses) = all.get_mut(&query) {
                let body = STANDARD.decode(body).unwrap_or_default();
                responses.insert(sender, (number, body));
            }
        });
    }

    pub(super) fn respond(self: &Arc<Self>, query: Uuid, topic: &str, body: &str) {
        let Some(handler) = self.handler.get() else {
            return;
        };
        let body = STANDARD.decode(body).unwrap_or_default();
        let opened = (self.server.encryption).open_bytes((topic, query.as_bytes()), &body);
        let responding = opened.map(|body| (handler.respond)(topic.to_owned(), body.into()));

        let table = Arc::clone(self);
        handler.runtime.spawn(async move {
            let response = match responding {
                Ok(responding) => responding.await,
                Err(error) => {
                    tracing::warn!(%error, "cannot read the query of another node");
                    Vec::new()
                }
            };
            if query == NOTICE {
                return;
            }

            let message = TableMessage::Response {
                query,
                sender: table.peers.process,
                body: STANDARD.encode(response),
            };

            let runtime = table.runtime.clone();
            runtime.spawn(async move {
                if let Err(error) = table.store(&message.into_row()).await {
                    tracing::debug!(%error, "cannot respond to the query of another node");
                }
            });
        });
    }
}
