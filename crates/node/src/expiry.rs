//! Deletes expired changes and audit log entries, also if no new ones are saved.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use troop_base::clock;
use troop_settings::Settings;
use troop_store::EmbeddedStore;
use troop_store::postgres::PostgresStore;

/// How often to look for them.
const INTERVAL: Duration = Duration::from_secs(60);

/// Deletes them now, and then regularly. Old entries also expire after the audit log was disabled.
pub fn start(store: &Arc<EmbeddedStore>, postgres: Option<&PostgresStore>, settings: &Settings) {
    let audit_ttl = settings.audit_log_record_ttl.saturating_mul(1_000);
    actix_rt::spawn(run(Arc::downgrade(store), audit_ttl));
    if let Some(postgres) = postgres {
        postgres.expire_history(INTERVAL);
    }
}

/// `audit_ttl` is in milliseconds.
async fn run(store: Weak<EmbeddedStore>, audit_ttl: u64) {
    while let Some(store) = store.upgrade().filter(|store| !store.is_released()) {
        let oldest_entry = clock::expiry_cutoff(audit_ttl);
        match spawn_blocking(move || store.delete_expired(oldest_entry)).await {
            Ok(Ok(true)) => continue,
            Ok(Ok(false)) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot delete expired changes and audit log entries");
            }
            // the node is stopping
            Err(_) => return,
        }
        sleep(INTERVAL).await;
    }
}
