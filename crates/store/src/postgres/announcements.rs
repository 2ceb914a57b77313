//! Short texts that a node repeats to all others, such as which followers it has. Nothing is
//! stored, so a node that isn't connected misses them until the next time.

use std::sync::Arc;

use tokio::sync::watch;

use super::server::PostgresServer;
use super::watch::{CHECK_INTERVAL, RECONNECT_DELAY, subscribe};
use super::{PostgresError, PostgresHealth};

const CHANNEL: &str = "troop_announcements";
/// Maximum size of a text, in bytes. A notification has room for 8,000, including the prefix.
pub const MAX_ANNOUNCEMENT: usize = 7_900;

/// Sends each new list of texts, and passes on those of all nodes, until the sender is dropped.
pub async fn run(
    server: PostgresServer,
    health: Arc<PostgresHealth>,
    mut outgoing: watch::Receiver<Vec<String>>,
    receive: impl Fn(&str) + Send + Sync,
) {
    while outgoing.has_changed().is_ok() {
        // The other connections report outages.
        if let Err(error) = exchange(&server, &health, &mut outgoing, &receive).await {
            tracing::debug!(%error, "cannot exchange announcements with other nodes");
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

async fn exchange(
    server: &PostgresServer,
    health: &PostgresHealth,
    outgoing: &mut watch::Receiver<Vec<String>>,
    receive: &(impl Fn(&str) + Send + Sync),
) -> Result<(), PostgresError> {
    let mut listener = subscribe(server, CHANNEL).await?;

    // All schemas share the channel, so each text starts with the ID of its gateway's database.
    let prefix = || Some(health.position()?.database.to_string());
    loop {
        tokio::select! {
            changed = outgoing.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                let Some(prefix) = prefix() else { continue };
                let texts = outgoing.borrow_and_update().clone();
                let query = sqlx::query("SELECT pg_notify($1, $2 || part) FROM unnest($3) AS part");
                let query = query.bind(CHANNEL).bind(prefix).bind(texts);
                server.within(query.execute(&mut listener)).await?;
            }
            // The network can drop an idle connection silently.
            () = tokio::time::sleep(CHECK_INTERVAL) => {
                server.within(sqlx::query("SELECT 1").execute(&mut listener)).await?;
            }
            received = listener.try_recv() => {
                let Some(message) = received.map_err(|error| server.error(&error))? else {
                    return Ok(());
                };
                let payload = message.payload();
                if let Some(text) = prefix().and_then(|prefix| payload.strip_prefix(&prefix)) {
                    receive(text);
                }
            }
        }
    }
}
