//! Closes the node while other nodes use something that needs a later version.

use std::sync::Arc;

use troop_catalog::Catalog;

use super::{CatalogHandle, CatalogWriter};

impl CatalogHandle {
    /// Sets [`Catalog::unsupported`]. For the cluster, between its groups of changes.
    pub async fn set_unsupported(&self, what: Option<String>) {
        if self.catalog().unsupported() != what.as_deref() {
            let writer = Arc::clone(&self.writer);
            // panics are logged
            let set = move || writer.set_unsupported(what.as_deref());
            let _ = tokio::task::spawn_blocking(set).await;
        }
    }
}

impl CatalogWriter {
    pub fn set_unsupported(&self, what: Option<&str>) {
        let before = self.current.load_full();
        if before.unsupported() == what {
            return;
        }
        match what {
            Some(what) => tracing::error!(
                what,
                "the configuration needs a later version; all requests are rejected"
            ),
            None => tracing::info!("the configuration no longer needs a later version"),
        }
        // errors are logged
        let _ = self.commit(Catalog::clone(&before).with_unsupported(what), &[], &[]);
    }
}
