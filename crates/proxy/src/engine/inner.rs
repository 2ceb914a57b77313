//! Handles the requests that plugins send to routes: see [`troop_plugin::inner`].

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use troop_http::message::path_of;
use troop_http::path::{Ambiguity, normalize};
use troop_http::{Body, BodyError, BodySource, Method, Version};
use troop_plugin::inner::{
    self, InnerError, InnerResponse, InnerResult, InnerRouting, InnerSender, IsInner,
    MirroredRequest, PluginRoute, RouteHandle,
};
use troop_plugin::reply::{ReplyBody, ServiceResponse};
use troop_plugin::service_call::{ServiceCall, StartedCall};
use troop_plugin::{ConfigView, Exchange, Instance, Reply};
use troop_snapshot::kept_config::KeptConfig;
use troop_snapshot::{RouteEntry, Snapshot};
use uuid::Uuid;

use crate::engine::access::{self, Entrant, next_slot};
use crate::engine::long_requests::whole_configuration;
use crate::engine::{ErrorReply, ProxyEngine, ResponseOrigin, ambiguous_path, memory};
use crate::handler::{ClientConnection, ExchangeEnd, RequestHandler};

impl InnerSender for ProxyEngine {
    fn routes_with(&self, parent: &Exchange, plugin: &str) -> Vec<PluginRoute> {
        let configuration = whole_configuration(parent);
        snapshot_of(&*configuration).map_or_else(Vec::new, |snapshot| snapshot.routes_with(plugin))
    }

    fn later_plugins(&self, parent: &Exchange, route: &RouteHandle) -> Vec<Instance> {
        entry_of(route).map_or_else(Vec::new, |entry| remaining_plugins(parent, &entry))
    }

    fn plugins_on(
        &self,
        route: &RouteHandle,
        consumer: Option<Uuid>,
        groups: &[Uuid],
    ) -> Vec<Instance> {
        let entry = entry_of(route);
        let slots = entry.iter().flat_map(|entry| &entry.plan.plugins);
        slots
            .filter_map(|slot| slot.pick(consumer, groups).cloned())
            .collect()
    }

    fn lasting_configuration(&self, parent: &Exchange) -> Arc<dyn ConfigView> {
        match KeptConfig::of(parent, &self.snapshot) {
            Some(kept) => Arc::new(kept),
            None => Arc::clone(&parent.configuration),
        }
    }

    fn prepare(&self, parent: &Exchange) -> Box<Exchange> {
        let mut x = self.empty();
        let configuration = whole_configuration(parent);
        x.begin(&parent.client, configuration, self.request_id());
        x.request.method = Method::Get;
        x.request.version = Version::Http11;
        x.request.target.clear();
        x.request.headers.clear();
        x.shared::<IsInner>();
        x
    }

    fn send<'a>(
        self: Rc<Self>,
        parent: &'a Exchange,
        mut request: Box<Exchange>,
        route: &'a RouteHandle,
        routing: InnerRouting,
    ) -> Pin<Box<dyn Future<Output = InnerResult> + 'a>> {
        Box::pin(async move {
            let configuration = whole_configuration(parent);
            let snapshot = snapshot_of(&*configuration).ok_or(InnerError::NoClient)?;
            request.configuration = Arc::clone(&configuration);

            // If the parent has outlasted its snapshot, the handle may be of an earlier route.
            let kept = parent.configuration.as_any().downcast_ref::<KeptConfig>();
            let entry = match kept.is_some_and(|kept| kept.original().is_none()) {
                true => snapshot.route(route.route.id).cloned(),
                false => entry_of(route),
            };
            let entry = entry.ok_or(InnerError::OtherRoute)?;

            let prefix = self.route_inner(&mut request, snapshot, &entry, routing)?;
            let mut open = Box::new(InnerExchange {
                engine: Rc::clone(&self),
                exchange: None,
            });
            let x: &mut Exchange = open.exchange.insert(request);
            let mut origin = ResponseOrigin::Gateway;
            let result = self
                .run_inner(parent, x, snapshot, &entry, prefix, &mut origin)
                .await;
            self.complete_inner(x, result, origin).await;
            Ok(open as Box<dyn InnerResponse>)
        })
    }

    fn fork(&self, parent: &Exchange) -> Option<Box<Exchange>> {
        self.copy_request(parent)
    }

    fn resume(self: Rc<Self>, copy: Box<Exchange>) -> Pin<Box<dyn Future<Output = InnerResult>>> {
        Box::pin(self.resume_copy(copy))
    }

    fn mirror(self: Rc<Self>, parent: &Exchange, service: &str) -> Option<MirroredRequest> {
        self.mirror_to(parent, service)
    }

    fn call_service(
        self: Rc<Self>,
        parent: &Exchange,
        call: ServiceCall<'_>,
    ) -> Option<StartedCall> {
        self.start_call(parent, call)
    }
}

impl ProxyEngine {
    /// Lets the plugins on this thread send inner requests.
    pub fn accept_inner_requests(self: &Rc<Self>) {
        let sender: Rc<dyn InnerSender> = self.clone();
        inner::register(&sender);
    }

    /// Returns the length of the path that the route has matched.
    fn route_inner(
        &self,
        x: &mut Exchange,
        snapshot: &Snapshot,
        entry: &Arc<RouteEntry>,
        routing: InnerRouting,
    ) -> Result<Option<usize>, InnerError> {
        x.path.push_str(&normalize(x.request.raw_path()));
        let mut prefix = Some(x.path.len());
        if routing == InnerRouting::Checked {
            let ambiguity = Ambiguity::of(&x.path);
            let found = snapshot.find_route(x);
            let found = found.filter(|found| Arc::ptr_eq(found.entry, entry));
            let found = found.ok_or(InnerError::OtherRoute)?;
            if !self.allows(ambiguity)
                || snapshot.bypasses_by_other_reading(x, entry)
                || snapshot.bypasses_by_missing_slash(x, entry, found.prefix)
            {
                return Err(InnerError::AmbiguousPath);
            }
            (x.captures, prefix) = (found.captures, found.prefix);
        }
        x.size.request = x.request.memory() as u64 + x.request.body.length().unwrap_or_default();
        Ok(prefix)
    }

    async fn run_inner(
        &self,
        parent: &Exchange,
        x: &mut Exchange,
        snapshot: &Snapshot,
        entry: &Arc<RouteEntry>,
        prefix: Option<usize>,
        origin: &mut ResponseOrigin,
    ) -> Result<(), ErrorReply> {
        self.enter_route(x, snapshot, entry, prefix)
            .map_err(|rejected| *rejected)?;
        self.admission.count_inner_request(x, entry);
        for instance in snapshot.rewriters() {
            access::rewrite(x, instance).await?;
        }
        self.access(x, entry, Entrant::Inner(parent)).await?;
        self.proxy_inner(x, snapshot, entry, origin).await
    }

    /// Turns the result of the earlier phases into a response, and runs the header filters.
    pub(super) async fn complete_inner(
        &self,
        x: &mut Exchange,
        result: Result<(), ErrorReply>,
        mut origin: ResponseOrigin,
    ) {
        match result {
            Ok(()) => {}
            Err(failed) if failed.reply.body == ReplyBody::InPlace => {
                origin = ResponseOrigin::Cache;
                if x.find_shared::<ServiceResponse>().is_some() {
                    Box::pin(self.after_service(x, &mut origin)).await;
                }
            }
            Err(failed) => {
                x.error = failed.error();
                self.render(x, failed);
            }
        }
        self.complete(x, origin);
        self.filter_unless_streamed(x, true);
        if let Body::Stream(_) = x.response.body {
            self.release_configuration(x);
        }
    }

    /// Sends a request that has passed the access phase to its upstream.
    pub(super) async fn proxy_inner(
        &self,
        x: &mut Exchange,
        snapshot: &Snapshot,
        entry: &RouteEntry,
        origin: &mut ResponseOrigin,
    ) -> Result<(), ErrorReply> {
        let Some(service) = &entry.service else {
            return Err(Reply::error(503, "no Service found with those values").into());
        };
        if x.upstream.composed && Ambiguity::of(path_of(&x.upstream.target)).traversal {
            return Err(ambiguous_path());
        }
        *origin = ResponseOrigin::GatewayAfterAttempt;
        let connection = ClientConnection::new(x.client.clone(), None);
        self.proxy(x, snapshot, entry, service, &connection).await?;
        *origin = ResponseOrigin::Upstream;
        let options = x.upstream.options.as_ref();
        if entry.plan.buffers_responses || options.is_some_and(|set| set.buffers_response) {
            Box::pin(self.response_phase(x, origin)).await?;
        }
        Ok(())
    }
}

/// The plugins of the route that come after the one that is running.
pub(super) fn remaining_plugins(x: &Exchange, entry: &RouteEntry) -> Vec<Instance> {
    let consumer = x.authenticated.consumer.as_ref().map(|own| own.id);
    let later = entry.plan.plugins.iter().skip(next_slot(x, entry));
    let later = later.filter_map(|slot| slot.pick(consumer, &x.authenticated.groups));
    later.map(|instance| entry.plan.prepare(instance)).collect()
}

fn snapshot_of(configuration: &dyn ConfigView) -> Option<&Snapshot> {
    configuration.as_any().downcast_ref()
}

fn entry_of(route: &RouteHandle) -> Option<Arc<RouteEntry>> {
    route.entry.upgrade()?.downcast().ok()
}

/// An inner request until its log phase.
pub(super) struct InnerExchange {
    pub engine: Rc<ProxyEngine>,
    pub exchange: Option<Box<Exchange>>,
}

impl InnerExchange {
    fn finish(&mut self, end: ExchangeEnd) {
        if let Some(mut x) = self.exchange.take() {
            x.size.response = x.size.response_body + x.response.headers.size() as u64;
            self.engine.finish(x, end);
        }
    }
}

impl InnerResponse for InnerExchange {
    fn exchange(&self) -> &Exchange {
        self.exchange.as_deref().expect("only its body finishes it")
    }

    fn into_body(mut self: Box<Self>) -> Body {
        if let Some(x) = &mut self.exchange
            && !matches!(x.response.body, Body::Stream(_))
        {
            let body = std::mem::take(&mut x.response.body);
            x.size.response_body = body.length().unwrap_or_default();
            self.finish(ExchangeEnd::Complete);
            return body;
        }
        Body::Stream(self)
    }
}

impl BodySource for InnerExchange {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        while let Some(x) = &mut self.exchange {
            let (mut chunk, is_last) = match ready!(x.response.body.poll_chunk(cx)) {
                Some(Ok(chunk)) => (chunk, false),
                None => (Bytes::new(), true),
                Some(Err(error)) => {
                    self.finish(ExchangeEnd::after(&error));
                    return Poll::Ready(Some(Err(error)));
                }
            };
            self.engine.filter(x, &mut chunk, is_last);
            if x.failed_body_filter.is_some() {
                let error = match memory::was_rejected(x) {
                    true => BodyError::NoMemory,
                    false => BodyError::Incomplete,
                };
                self.finish(ExchangeEnd::Truncated);
                return Poll::Ready(Some(Err(error)));
            }
            x.size.response_body += chunk.len() as u64;
            if is_last {
                self.finish(ExchangeEnd::Complete);
            }
            if !chunk.is_empty() {
                return Poll::Ready(Some(Ok(chunk)));
            }
        }
        Poll::Ready(None)
    }

    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if let Some(x) = &mut self.exchange {
            x.response.body.read_ahead(cx);
        }
    }

    fn length(&self) -> Option<u64> {
        None
    }
}

impl Drop for InnerExchange {
    fn drop(&mut self) {
        self.finish(ExchangeEnd::ClientGone);
    }
}
