//! Requests that a plugin sends to a route of this gateway.
//!
//! An inner request runs the route's plugins, balancer and logs, in the worker and with the
//! configuration of its parent. It has the parent's client and, unless the route has its own
//! authentication, the parent's consumer. Authentication and request limits that the parent has
//! passed don't run again. Dropping it cancels it.

use std::any::Any;
use std::cell::RefCell;
use std::pin::Pin;
use std::rc::{self, Rc};
use std::sync::{Arc, Weak};

use troop_http::Body;
use troop_model::{Route, Service};
use uuid::Uuid;

use crate::service_call::{ServiceCall, StartedCall};
use crate::{Exchange, Instance, PhaseResult};

/// A route of one version of the configuration. Keeps no plugin alive, so plugins can store it.
#[derive(Clone)]
pub struct RouteHandle {
    pub route: Arc<Route>,
    pub service: Option<Arc<Service>>,
    /// Whether one of its plugins decides who can call it.
    pub is_guarded: bool,
    /// The snapshot's data for the route.
    pub entry: Weak<dyn Any + Send + Sync>,
}

/// A route, and the configuration of a plugin that runs on it.
pub type PluginRoute = (RouteHandle, Instance);

/// Marks an inner request, in [`Exchange::find_shared`].
#[derive(Default)]
pub struct IsInner;

/// Marks a request that a plugin responds to by means of inner requests. Has the number of
/// `Exchange::plugins` up to and including that plugin.
#[derive(Default)]
pub struct SendsInner(pub usize);

/// A plugin that takes the place of the upstream: see [`respond_after_access`].
#[derive(Clone, Copy)]
pub struct Responder {
    /// The plugin's position in `Exchange::plugins`.
    pub position: usize,
    pub later_plugins: LaterPlugins,
    pub respond: Respond,
}

/// Gets the plugin that has asked to respond. `Err` is its response, and `Ok` proxies the request.
pub type Respond =
    for<'a> fn(&'a Instance, &'a mut Exchange) -> Pin<Box<dyn Future<Output = PhaseResult> + 'a>>;

/// Whether the plugins after a [`Responder`] have an access phase. They always filter and log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaterPlugins {
    Run,
    Skip,
}

/// Lets the running plugin respond by means of inner requests, once the request has passed the rest
/// of the access phase. Call it in [`Plugin::access`](crate::Plugin::access).
pub fn respond_after_access(x: &mut Exchange, later_plugins: LaterPlugins, respond: Respond) {
    let passed = x.plugins.len();
    x.shared::<SendsInner>().0 = passed;
    x.hooks().responder = Some(Responder {
        position: passed.saturating_sub(1),
        later_plugins,
        respond,
    });
}

/// The plugins of `parent` up to the one that sends inner requests.
pub fn passed_plugins(parent: &Exchange) -> &[Instance] {
    let sends = parent.find_shared::<SendsInner>();
    let passed = sends.and_then(|sends| parent.plugins.get(..sends.0));
    passed.unwrap_or(&parent.plugins)
}

/// Tells the later plugins that inner requests will follow: see
/// [`Plugin::before_inner_requests`](crate::Plugin::before_inner_requests).
pub fn announce(parent: &mut Exchange) {
    for position in passed_plugins(parent).len()..parent.plugins.len() {
        parent.plugins[position]
            .clone()
            .before_inner_requests(parent);
    }
}

/// How an inner request gets to its route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InnerRouting {
    /// It must match the route, as a client's request would.
    Checked,
    /// Its whole path counts as the route's, and no condition is checked.
    Direct,
}

/// Why an inner request was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InnerError {
    #[error("only requests of clients can send inner requests")]
    NoClient,
    #[error("the path is ambiguous")]
    AmbiguousPath,
    #[error("the request doesn't match its route")]
    OtherRoute,
}

/// The response to an inner request, after its header filters.
pub trait InnerResponse {
    fn exchange(&self) -> &Exchange;

    /// The filtered body. The log phase runs when it is complete or dropped.
    fn into_body(self: Box<Self>) -> Body;
}

pub type InnerResult = Result<Box<dyn InnerResponse>, InnerError>;

/// Sends a copy of a request with this body. The result is the status of a complete response.
pub type MirroredRequest = Box<dyn FnOnce(Body) -> Pin<Box<dyn Future<Output = Option<u16>>>>>;

/// The engine of a worker.
pub trait InnerSender {
    /// The routes on which this plugin runs. Reads all routes.
    fn routes_with(&self, parent: &Exchange, plugin: &str) -> Vec<PluginRoute>;

    /// The plugins of the parent's route that come after the running one.
    fn later_plugins(&self, parent: &Exchange, route: &RouteHandle) -> Vec<Instance>;

    /// The plugins that run on a route for this consumer and these groups.
    ///
    /// The default is an empty list, which means that they are unknown. A caller must never take it
    /// for a route without restrictions: each route from [`InnerSender::routes_with`] has a plugin.
    fn plugins_on(
        &self,
        _route: &RouteHandle,
        _consumer: Option<Uuid>,
        _groups: &[Uuid],
    ) -> Vec<Instance> {
        Vec::new()
    }

    /// The configuration for a copy of the parent that lives as long as a stream. Unlike the
    /// parent's own, it doesn't keep all entities in memory. After a change, the inner requests of
    /// such a copy go to the current version of their route.
    fn lasting_configuration(&self, parent: &Exchange) -> Arc<dyn crate::ConfigView> {
        Arc::clone(&parent.configuration)
    }

    /// An exchange with an empty request, for the caller to fill in.
    fn prepare(&self, parent: &Exchange) -> Box<Exchange>;

    fn send<'a>(
        self: Rc<Self>,
        parent: &'a Exchange,
        request: Box<Exchange>,
        route: &'a RouteHandle,
        routing: InnerRouting,
    ) -> Pin<Box<dyn Future<Output = InnerResult> + 'a>>;

    /// Copies the parent in the middle of its access phase, with all changes that plugins have
    /// made, but without the values that they keep. `None` if a plugin may depend on those.
    fn fork(&self, _parent: &Exchange) -> Option<Box<Exchange>> {
        None
    }

    /// Continues a copy from [`InnerSender::fork`] with the next plugin. Earlier plugins only
    /// filter and log its response. Unlike other inner requests, it can outlive its parent.
    /// By default, a sender makes no copies, and refuses to continue any.
    fn resume(self: Rc<Self>, _copy: Box<Exchange>) -> Pin<Box<dyn Future<Output = InnerResult>>> {
        Box::pin(std::future::ready(Err(InnerError::NoClient)))
    }

    /// Copies the parent for the service with this name or ID. The copy passes no plugins, isn't
    /// logged or retried, and can outlive its parent. `None` if no such service takes requests.
    fn mirror(self: Rc<Self>, _parent: &Exchange, _service: &str) -> Option<MirroredRequest> {
        None
    }

    /// For bundled plugins: see [`ServiceCall::start`].
    #[doc(hidden)]
    fn call_service(self: Rc<Self>, _parent: &Exchange, _: ServiceCall<'_>) -> Option<StartedCall> {
        None
    }
}

thread_local! {
    /// Not part of `Exchange`, where every request would pay for it. After a reload, a thread has
    /// several engines.
    static SENDERS: RefCell<Vec<rc::Weak<dyn InnerSender>>> = const { RefCell::new(Vec::new()) };
}

/// Lets an engine send the inner requests of this thread.
pub fn register(sender: &Rc<dyn InnerSender>) {
    SENDERS.with_borrow_mut(|senders| {
        senders.retain(|known| known.strong_count() > 0);
        senders.push(Rc::downgrade(sender));
    });
}

/// What sends the inner requests of `parent`, which can't be an inner request itself.
pub fn sender(parent: &Exchange) -> Result<Rc<dyn InnerSender>, InnerError> {
    newest_sender()
        .filter(|_| parent.find_shared::<IsInner>().is_none())
        .ok_or(InnerError::NoClient)
}

pub(crate) fn newest_sender() -> Option<Rc<dyn InnerSender>> {
    SENDERS.with_borrow(|senders| senders.iter().rev().find_map(rc::Weak::upgrade))
}
