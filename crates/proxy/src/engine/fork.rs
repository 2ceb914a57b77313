//! Continues a copy of a request without its client: see [`InnerSender::fork`].

use std::rc::Rc;
use std::sync::Arc;

use troop_plugin::Exchange;
use troop_plugin::exchange::hooks::ProxyHooks;
use troop_plugin::inner::{InnerError, InnerResult, InnerSender};
use troop_snapshot::{RouteEntry, Snapshot};

use crate::engine::access::{Entrant, runs_once};
use crate::engine::inner::{InnerExchange, remaining_plugins};
use crate::engine::{ProxyEngine, ResponseOrigin};

impl ProxyEngine {
    pub(super) fn copy_request(&self, parent: &Exchange) -> Option<Box<Exchange>> {
        let entry: &RouteEntry = parent.route.as_ref()?.entry()?;
        let request_id = parent.request_id.as_str();

        // Later plugins count too, because they may read what earlier phases have kept.
        let later = remaining_plugins(parent, entry);
        for instance in parent.plugins.iter().chain(&later) {
            if !instance.descriptor.properties.is_copyable() {
                let plugin = instance.descriptor.name;
                tracing::debug!(plugin, request_id, "a plugin doesn't allow copies");
                return None;
            }
        }

        if parent.hooks.as_deref().is_some_and(is_tied_to_request) {
            tracing::debug!(request_id, "the request has hooks that cannot be copied");
            return None;
        }

        let mut x = self.prepare(parent);
        x.request.body = parent.request.body.try_clone()?;
        x.request.method.clone_from(&parent.request.method);
        x.request.target.clone_from(&parent.request.target);
        x.request.headers.copy_from(&parent.request.headers);
        x.received_headers = parent.received_headers;
        x.path.clone_from(&parent.path);
        x.route.clone_from(&parent.route);
        x.service.clone_from(&parent.service);
        x.captures.clone_from(&parent.captures);
        x.upstream.clone_from(&parent.upstream);
        x.authenticated.clone_from(&parent.authenticated);
        x.correlation_id.clone_from(&parent.correlation_id);

        // The copy has just begun, so it gets the whole time, however much its parent has used.
        if let Some(hooks) = &parent.hooks {
            x.hooks().deadlines = hooks.deadlines;
        }

        // The copy has no client that could be counted or given a session.
        for instance in &parent.plugins {
            if !runs_once(instance) && !instance.descriptor.may_identify {
                x.plugins.push(instance.clone());
            }
        }
        Some(x)
    }

    pub(super) async fn resume_copy(self: Rc<Self>, copy: Box<Exchange>) -> InnerResult {
        let configuration = Arc::clone(&copy.configuration);
        let snapshot = configuration.as_any().downcast_ref::<Snapshot>();
        let snapshot = snapshot.ok_or(InnerError::NoClient)?;
        let route = copy.route.clone().ok_or(InnerError::OtherRoute)?;
        let entry: &RouteEntry = route.entry().ok_or(InnerError::OtherRoute)?;

        let mut open = Box::new(InnerExchange {
            engine: Rc::clone(&self),
            exchange: None,
        });
        let x: &mut Exchange = open.exchange.insert(copy);
        let mut origin = ResponseOrigin::Gateway;
        let mut result = self.access(x, entry, Entrant::Copy).await;
        if result.is_ok() {
            result = self.proxy_inner(x, snapshot, entry, &mut origin).await;
        }

        self.complete_inner(x, result, origin).await;
        Ok(open)
    }
}

/// Whether a plugin has set a hook that only works with the client or the state of this request.
fn is_tied_to_request(hooks: &ProxyHooks) -> bool {
    let ProxyHooks {
        responder,
        target,
        failover,
        fallback,
        body_may_idle,
        buffers_call,
        deadlines: _,
        is_stopping: _,
    } = hooks;

    responder.is_some()
        || target.is_some()
        || failover.is_some()
        || fallback.is_some()
        || *body_may_idle
        || *buffers_call
}
