//! The engine's side of [`troop_plugin::exchange::hooks`].

use std::net::SocketAddr;

use tokio::sync::watch;
use troop_base::clock;
use troop_http::Response;
use troop_http::buffers::MemoryScope;
use troop_plugin::Exchange;
use troop_plugin::exchange::hooks::{Failover, UpstreamOutcome};
use troop_snapshot::{AddressSelection, RouteEntry, SelectedAddress, ServiceEntry, Snapshot};

use crate::engine::failures::LastAttemptFailure;
use crate::engine::{ErrorReply, ProxyEngine, in_flight, memory};
use crate::handler::ClientConnection;
use crate::server::ShutdownStage;

impl ProxyEngine {
    /// Proxies the request as often as the plugin wants.
    pub(super) async fn fail_over(
        &self,
        mut failover: Box<dyn Failover>,
        x: &mut Exchange,
        snapshot: &Snapshot,
        entry: &RouteEntry,
        service: &ServiceEntry,
        connection: &ClientConnection,
    ) -> Result<(), ErrorReply> {
        let started = clock::read();
        let scope = MemoryScope::new(&service.account().memory);
        loop {
            scope.enter(|| failover.before_attempt(x));
            memory::count_body(&scope, &mut x.request.body);
            if scope.was_refused() {
                return Err(memory::reject(x, None).into());
            }

            let result = self.proxy(x, snapshot, entry, service, connection).await;
            x.timing.upstream_started = Some(started);
            let outcome = match (&result, x.find_shared::<LastAttemptFailure>()) {
                (Ok(()), _) => Some(UpstreamOutcome::Response),
                (Err(_), Some(failure)) => failure.outcome,
                // the request's body has failed
                (Err(_), None) if x.upstream.inconclusive => None,
                (Err(_), None) => Some(UpstreamOutcome::Error { sent: false }),
            };
            let Some(outcome) = outcome else {
                return result;
            };

            let tries_again = memory::within(&scope, failover.try_again(x, outcome).as_mut()).await;
            if scope.was_refused() {
                return Err(memory::reject(x, None).into());
            }
            if !tries_again? {
                return result;
            }
            x.take_shared::<LastAttemptFailure>();
            in_flight::release_target(x);
            x.set_failure(None);
            x.response = Response::default();
            x.timing.upstream_headers = None;
            x.upstream.inconclusive = false;
        }
    }

    /// Lets the plugins of a request wait for [`Self::announce_stop`].
    #[inline]
    pub(super) fn subscribe_to_stop(&self, x: &mut Exchange) {
        if let Some(hooks) = &mut x.hooks {
            (hooks.is_stopping).get_or_insert_with(|| self.is_stopping.subscribe());
        }
    }

    /// Tells plugins when the node begins to stop. Never returns.
    pub async fn announce_stop(&self, mut stages: watch::Receiver<ShutdownStage>) {
        let is_stopping = stages
            .wait_for(|stage| *stage >= ShutdownStage::Closing)
            .await
            .is_ok();
        self.is_stopping.send_replace(is_stopping);
        std::future::pending().await
    }
}

/// Lets a plugin replace the response, and returns whether it has. `x.error` and `x.attempts` stay
/// as they are, so that circuit breakers still see a failure.
#[inline(never)]
pub(super) fn fall_back(x: &mut Exchange) -> bool {
    let fallback = x.hooks.as_mut().and_then(|hooks| hooks.fallback.take());
    fallback.is_some_and(|fallback| fallback(x))
}

#[inline]
pub(super) fn pinned_address(x: &Exchange) -> Option<SocketAddr> {
    Some(x.hooks.as_ref()?.target.as_ref()?.address)
}

/// Whether no other target than the pinned one may get the request.
pub(super) fn is_bound(x: &Exchange) -> bool {
    let target = x.hooks.as_ref().and_then(|hooks| hooks.target.as_ref());
    target.is_some_and(|target| target.otherwise.is_some())
}

/// The pinned target; `None` if it is gone, and another one will do.
pub(super) async fn select(
    x: &mut Exchange,
    selection: &AddressSelection,
    pinned: SocketAddr,
) -> Result<Option<SelectedAddress>, ErrorReply> {
    let selected = selection.select(x, |address| address == pinned).await;
    if selected.is_none() {
        without_target(x)?;
    }
    Ok(selected)
}

/// The plugin's response, if the request is bound to a target that it can't reach.
#[expect(clippy::result_large_err, reason = "`proxy` returns it as it is")]
pub(super) fn without_target(x: &mut Exchange) -> Result<(), ErrorReply> {
    let target = x.hooks.as_mut().and_then(|hooks| hooks.target.as_mut());
    match target.and_then(|target| target.otherwise.take()) {
        Some(reply) => Err(reply.into()),
        None => Ok(()),
    }
}
