//! Sends copies of requests to other services: see [`InnerSender::mirror`].

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;

use troop_base::clock;
use troop_plugin::Exchange;
use troop_plugin::exchange::hooks::PendingMirrors;
use troop_plugin::exchange::{EntityRef, UpstreamOptions};
use troop_plugin::inner::{InnerSender, MirroredRequest};
use troop_snapshot::{RouteEntry, ServiceEntry, Snapshot};

use crate::engine::ProxyEngine;
use crate::engine::long_requests::whole_configuration;
use crate::handler::ClientConnection;
use crate::preemption;

/// Marks a copy, in [`Exchange::find_shared`].
#[derive(Default)]
pub(super) struct IsMirrored;

/// Starts the mirrors that plugins have asked for. They are removed from the request, so that a
/// failover doesn't copy it again.
#[inline(never)]
pub(super) fn start_pending(x: &mut Exchange) {
    let Some(mirrors) = x.take_shared::<PendingMirrors>() else {
        return;
    };

    // The route's own service won't get an overdue request either.
    let limit = x.hooks.as_ref().and_then(|hooks| hooks.deadlines?.request);
    if limit.is_some_and(|limit| x.timing.started + limit <= clock::read()) {
        let request_id = x.request_id.as_str();
        tracing::debug!(
            request_id,
            "request not mirrored, as its deadline has passed"
        );
        return;
    }

    mirrors.start(x);
}

impl ProxyEngine {
    pub(super) fn mirror_to(
        self: Rc<Self>,
        parent: &Exchange,
        service: &str,
    ) -> Option<MirroredRequest> {
        let configuration = whole_configuration(parent);
        let snapshot: &Snapshot = configuration.as_any().downcast_ref()?;
        let service = snapshot.find_service(service)?;
        if !matches!(
            &*service.service.protocol,
            "http" | "https" | "grpc" | "grpcs"
        ) {
            return None;
        }

        let mut copy = self.copy_for(parent, service);
        Some(Box::new(move |body| {
            copy.request.body = body;
            Box::pin(async move { self.send_unless_preempted(&mut copy).await })
        }))
    }

    /// Copies a request as the plugins have left it, without its body.
    fn copy_for(&self, parent: &Exchange, service: &Arc<ServiceEntry>) -> Box<Exchange> {
        let mut x = self.prepare(parent);
        x.shared::<IsMirrored>();
        x.request_id = parent.request_id;
        x.request.method.clone_from(&parent.request.method);
        x.request.target.clone_from(&parent.request.target);
        x.request.headers.copy_from(&parent.request.headers);
        x.path.clone_from(&parent.path);
        x.route.clone_from(&parent.route);
        x.service = Some(EntityRef::new(Arc::clone(service)));

        // The balancer may hash these.
        x.captures.clone_from(&parent.captures);
        x.authenticated.clone_from(&parent.authenticated);

        x.upstream.clone_from(&parent.upstream);
        x.upstream.scheme.clone_from(&service.service.protocol);
        (*service.service.host).clone_into(&mut x.upstream.host);
        x.upstream.port = service.service.port;

        // Timeouts and a proxy that plugins have set are meant for the route's own service.
        let forwarded = x.upstream.options.take().map(|options| options.forwarded);
        x.upstream.options = Some(Box::new(UpstreamOptions {
            retries: Some(0),
            forwarded: forwarded.unwrap_or_default(),
            ..UpstreamOptions::default()
        }));
        x
    }

    /// A mirror that hangs must not hold the connections that clients' requests need.
    async fn send_unless_preempted(&self, x: &mut Exchange) -> Option<u16> {
        let request_id = x.request_id;
        tokio::select! {
            biased;
            status = self.send_copy(x) => status,
            () = preemption::until_mirror_is_preempted() => {
                let request_id = request_id.as_str();
                tracing::debug!(request_id, "copy canceled, as upstream connections are short");
                None
            }
        }
    }

    /// Returns the status of the response. `None` if there is no complete response.
    async fn send_copy(&self, x: &mut Exchange) -> Option<u16> {
        let snapshot: &Snapshot = x.configuration.as_any().downcast_ref()?;
        let snapshot = &snapshot.for_forwarding();
        self.release_configuration(x);

        let (route, service) = (x.route.clone()?, x.service.clone()?);
        let entry: &RouteEntry = route.entry()?;
        let service: &ServiceEntry = service.entry()?;

        let connection = ClientConnection::new(x.client.clone(), None);
        let sent = self.proxy(x, snapshot, entry, service, &connection).await;
        sent.ok()?;

        // The connection can only be reused after the whole response.
        while let Some(chunk) = poll_fn(|cx| x.response.body.poll_chunk(cx)).await {
            chunk.ok()?;
        }
        Some(x.response.status)
    }
}
