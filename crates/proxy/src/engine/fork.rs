//! Continues a copy of a request without its client: see [`InnerSender::fork`].

use std::rc::Rc;
use std::sync::Arc;

use troop_plugin::inner::{InnerError, InnerResult, InnerSender};
use troop_plugin::{Exchange, Instance, Phases};
use troop_snapshot::{RouteEntry, Snapshot};

use crate::engine::access::{Entrant, runs_once};
use crate::engine::inner::{InnerExchange, remaining_plugins};
use crate::engine::{ProxyEngine, ResponseOrigin};

impl ProxyEngine {
    pub(super) fn copy_request(&self, parent: &Exchange) -> Option<Box<Exchange>> {
        let entry: &RouteEntry = parent.route.as_ref()?.entry()?;
        let later = remaining_plugins(parent, entry);
        let mut plugins = parent.plugins.iter().chain(&later);
        if parent.hooks.is_some() || plugins.any(needs_request_state) {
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

/// Whether the plugin may depend on values that were kept in the access phase, which a copy lacks.
/// That is so for plugins that check or convert whole responses, for Lua code with `kong.ctx`, and
/// for limits that take their costs from the response.
fn needs_request_state(instance: &Instance) -> bool {
    let plugin = instance.descriptor;
    let is_custom = plugin.version.is_some();
    let is_function = matches!(plugin.name, "pre-function" | "post-function");
    let counts_responses = plugin.name == "response-ratelimiting";
    instance.phases.has(Phases::RESPONSE) || is_custom || is_function || counts_responses
}
