//! Encrypts the configuration again after `encryption_keys` has changed.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use troop_store::postgres::PostgresStore;
use troop_store::{EmbeddedStore, StoreError};

/// Pause after an error, for example if PostgreSQL is not available.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Encrypts what was saved without a key or with an older one, on this node's disk and in a shared
/// database. Tries until it succeeds. `keys` are the IDs of the node's keys.
pub async fn encrypt_again(
    store: Arc<EmbeddedStore>,
    postgres: Option<Arc<PostgresStore>>,
    keys: String,
) {
    let mut reported = None;
    while !store.is_released() {
        let (store, postgres) = (Arc::clone(&store), postgres.clone());
        let renewed = spawn_blocking(move || renew(&store, postgres.as_deref())).await;
        let error = match renewed {
            Ok(Ok(0)) => {
                tracing::info!(keys, "the configuration uses the first of encryption_keys");
                return;
            }
            Ok(Ok(values)) => {
                tracing::info!(
                    keys,
                    values,
                    "the configuration was encrypted again and uses the first of encryption_keys"
                );
                return;
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        if reported.as_ref() != Some(&error) {
            tracing::error!(
                error,
                "cannot encrypt the configuration again yet; all of \
                encryption_keys are still needed"
            );
            reported = Some(error);
        }
        sleep(RETRY_DELAY).await;
    }
}

fn renew(store: &EmbeddedStore, postgres: Option<&PostgresStore>) -> Result<usize, StoreError> {
    let values = store.encrypt_again()?;
    match postgres {
        Some(postgres) => Ok(values + postgres.encrypt_again()?),
        None => Ok(values),
    }
}
