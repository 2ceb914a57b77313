//! Lets requests that may last long give up their snapshot: see [`KeptConfig`].

use std::sync::Arc;
use std::time::Duration;

use troop_http::Body;
use troop_http::buffers::UNCHARGED;
use troop_plugin::{ConfigView, Exchange};
use troop_snapshot::ServiceEntry;
use troop_snapshot::kept_config::KeptConfig;

use crate::engine::ProxyEngine;

/// A service with more than this default `read_timeout` expects long waits, as for long polling.
const USUAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether a long time may pass before the response even begins. A body that is still arriving may
/// be an upload, or a stream of gRPC.
#[inline]
pub(super) fn may_wait_long(x: &Exchange, service: &ServiceEntry) -> bool {
    matches!(x.request.body, Body::Stream(_)) || service.timeouts.read > USUAL_TIMEOUT
}

/// Whether the response may take long, because of its source or a slow client.
#[inline]
pub(super) fn may_send_long(x: &Exchange) -> bool {
    match &x.response.body {
        Body::Bytes(bytes) => bytes.len() > UNCHARGED,
        Body::Stream(_) => true,
        Body::Empty => x.response.tunnel.is_some(),
    }
}

/// A whole snapshot for a request, even if it has given up its own.
pub(super) fn whole_configuration(x: &Exchange) -> Arc<dyn ConfigView> {
    match x.configuration.as_any().downcast_ref::<KeptConfig>() {
        Some(kept) => kept.whole(),
        None => Arc::clone(&x.configuration),
    }
}

impl ProxyEngine {
    /// Replaces the snapshot of a request that has passed its access phase with what it still uses.
    #[inline(never)]
    pub(crate) fn release_configuration(&self, x: &mut Exchange) {
        // From here on, only plugins look up entities.
        let kept: Arc<dyn ConfigView> = if x.plugins.is_empty() {
            Arc::clone(&self.empty_config)
        } else if let Some(kept) = KeptConfig::of(x, &self.snapshot) {
            Arc::new(kept)
        } else {
            return;
        };

        let snapshot = std::mem::replace(&mut x.configuration, kept);
        self.config_refs.put(snapshot);
    }
}
