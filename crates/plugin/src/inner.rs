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

use crate::{Exchange, Instance};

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
/// `Exchange::plugins` that the request has passed; the others are only there for its log phase.
#[derive(Default)]
pub struct SendsInner(pub usize);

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

/// The engine of a worker.
pub trait InnerSender {
    /// The routes on which this plugin runs. Reads all routes.
    fn routes_with(&self, parent: &Exchange, plugin: &str) -> Vec<PluginRoute>;

    /// The plugins of the parent's route that come after the running one.
    fn later_plugins(&self, parent: &Exchange, route: &RouteHandle) -> Vec<Instance>;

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
    fn fork(&self, parent: &Exchange) -> Option<Box<Exchange>>;

    /// Continues a copy from [`InnerSender::fork`] with the next plugin. Earlier plugins only
    /// filter and log its response. Unlike other inner requests, it can outlive its parent.
    fn resume(self: Rc<Self>, copy: Box<Exchange>) -> Pin<Box<dyn Future<Output = InnerResult>>>;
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
    let newest = SENDERS.with_borrow(|senders| senders.iter().rev().find_map(rc::Weak::upgrade));
    newest
        .filter(|_| parent.find_shared::<IsInner>().is_none())
        .ok_or(InnerError::NoClient)
}
