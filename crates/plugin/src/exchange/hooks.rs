//! How a plugin takes part in attempts and streamed responses.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use troop_http::{BodyError, Headers};

use crate::inner::Responder;
use crate::reply::FailureKind;
use crate::{Exchange, Instance, Reply, panics};

/// What plugins have set with [`Exchange::hooks`].
#[derive(Default)]
pub struct ProxyHooks {
    /// Set by [`respond_after_access`](crate::inner::respond_after_access).
    pub responder: Option<Responder>,
    /// Set in the access phase.
    pub target: Option<PinnedTarget>,
    /// Set in the access phase.
    pub failover: Option<Box<dyn Failover>>,
    /// Set in the access phase.
    pub deadlines: Option<Deadlines>,
    /// Called before header filters run, also for the gateway's errors. It can replace `x.response`
    /// with an earlier response of an upstream, and then returns true. Set in the access phase.
    pub fallback: Option<Box<dyn FnOnce(&mut Exchange) -> bool>>,
    /// Whether `read_timeout` only applies until the response's headers have arrived. Set in the
    /// access phase.
    pub body_may_idle: bool,
    /// Whether the `response` phase runs although the response is gRPC. The plugin must convert the
    /// [`BufferedTrailers`], which the client doesn't get.
    pub buffers_call: bool,
    /// Set by the engine before a responder or the header filters run.
    pub is_stopping: Option<watch::Receiver<bool>>,
}

impl ProxyHooks {
    /// Completes when the node begins to stop, but not at a reload. For endless responses. Call it
    /// in a responder, or in the header filter after an earlier call of [`Exchange::hooks`].
    pub fn stopping(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        let is_stopping = self.is_stopping.clone();
        Box::pin(async move {
            match is_stopping {
                // an error means that the worker is already gone
                Some(mut is_stopping) => drop(is_stopping.wait_for(|is| *is).await),
                None => std::future::pending().await,
            }
        })
    }
}

/// The mirrors that plugins want a request to be copied to. A plugin can't copy the request in its
/// access phase, because later plugins and the engine may still change or reject it.
#[derive(Default)]
pub struct PendingMirrors(Vec<(&'static str, StartMirror)>);

type StartMirror = Box<dyn FnOnce(&mut Exchange)>;

impl PendingMirrors {
    /// Has the engine call `start` once, when the request is final and about to be proxied. `start`
    /// gets its copies from [`InnerSender::mirror`](crate::inner::InnerSender::mirror).
    pub fn add(
        x: &mut Exchange,
        plugin: &'static str,
        start: impl FnOnce(&mut Exchange) + 'static,
    ) {
        // The engine only looks for mirrors in requests that have hooks.
        x.hooks();
        x.shared::<Self>().0.push((plugin, Box::new(start)));
    }

    /// Starts all mirrors. If a plugin panics, the request continues without its copies.
    pub fn start(self, x: &mut Exchange) {
        for (plugin, start) in self.0 {
            panics::guard_sync(plugin, || start(x));
        }
    }
}

/// Sees a response between the filters of plugins. A cache uses this to store it as it was at one
/// of these points.
pub trait FilterObserver {
    /// Called after the `response` phase, before any header filter.
    fn before_filters(&self, x: &mut Exchange);
    /// Called after each header filter.
    fn after_header_filter(&self, x: &mut Exchange, plugin: &Instance);
    /// Called with the output of each body filter.
    fn after_body_filter(&self, plugin: &Instance, chunk: &[u8]);
}

/// The observers of a response, in [`Exchange::shared`].
#[derive(Clone, Default)]
pub struct FilterObservers(Vec<Rc<dyn FilterObserver>>);

impl FilterObservers {
    pub fn add(x: &mut Exchange, observer: impl FilterObserver + 'static) {
        x.shared::<Self>().0.push(Rc::new(observer));
    }

    #[inline]
    pub fn of(x: &Exchange) -> Vec<Rc<dyn FilterObserver>> {
        let observers = x.find_shared::<Self>();
        observers.map_or_else(Vec::new, |observers| observers.0.clone())
    }
}

/// The IDs of the plugins with custom code that can't tell a cached response from an upstream's, in
/// [`Exchange::shared`]. Each adds itself in its header filter.
#[derive(Default)]
pub struct FiltersCacheHits(pub Vec<uuid::Uuid>);

/// A request has this in [`Exchange::shared`](super::Exchange::shared) if its response is
/// from a cache.
#[derive(Default)]
pub struct CacheHit;

/// What [`Deadlines`] put in the place of timeouts. It is the longest that a service can have.
pub const NO_TIMEOUT: Duration = Duration::from_millis(2_147_483_646);

/// How long it may take until the upstream's response is complete. A request that takes longer gets
/// 504 and isn't retried, or its response is aborted.
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// Counts from the arrival of the request.
    pub request: Option<Duration>,
    /// Counts from the start of each attempt.
    pub attempt: Option<Duration>,
}

/// The target that gets a request. It must be a current, healthy address of the upstream or host
/// name, but may have weight 0.
#[derive(Debug)]
pub struct PinnedTarget {
    pub address: SocketAddr,
    /// The response if the target is gone or no connection to it can be opened. With `None`, the
    /// balancer selects another target then. Otherwise, no other target is ever tried.
    pub otherwise: Option<Reply>,
}

/// Decides whether a request is sent to another upstream. Nothing was sent to the client yet.
pub trait Failover {
    /// Called before each upstream, including the first, when all access phases have run.
    fn before_attempt(&mut self, _: &mut Exchange) {}

    /// Called after each upstream, when it has responded or its retries are used up.
    ///
    /// To try again, set `x.upstream` and `x.request`, including its body, and return true. With
    /// false, the outcome stands. `Err` replaces it.
    fn try_again<'a>(
        &'a mut self,
        x: &'a mut Exchange,
        outcome: UpstreamOutcome,
    ) -> Pin<Box<dyn Future<Output = Result<bool, Reply>> + 'a>>;
}

/// What came of sending a request. `sent` is whether the upstream may have received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpstreamOutcome {
    /// The response is in `x.response`.
    Response,
    /// There is no address, or the connection has failed.
    Error {
        sent: bool,
    },
    Timeout {
        sent: bool,
    },
    /// The response is not valid HTTP.
    InvalidResponse,
}

impl UpstreamOutcome {
    /// Whether the upstream may have received the request.
    pub fn was_sent(self) -> bool {
        match self {
            Self::Error { sent } | Self::Timeout { sent } => sent,
            Self::Response | Self::InvalidResponse => true,
        }
    }
}

/// The trailers of a response that was read completely for the `response` phase. In
/// [`Exchange::find_shared`].
#[derive(Default)]
pub struct BufferedTrailers(pub Headers);

/// What a response passes through before a cache stores it, in [`Exchange::shared`].
#[derive(Default)]
pub struct ResponseProcessing {
    /// It is part of cache keys, so a response that wasn't processed like this isn't served.
    pub recipe: Arc<str>,
    /// Why a part was left out for this response, which then isn't stored.
    pub skipped: Option<String>,
}

/// Lets a plugin that wraps a response's body say why it has aborted it. A body can't reach its
/// exchange, so it keeps a clone of this value from [`Exchange::shared`].
#[derive(Clone, Default)]
pub struct BodyAbort(Rc<OnceCell<AbortedByPlugin>>);

/// The error of a body that a plugin has aborted. The upstream isn't to blame for it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct AbortedByPlugin {
    pub plugin: &'static str,
    pub reason: String,
    /// This is set if the plugin couldn't use a server. The request then counts as failed.
    pub failure: Option<FailureKind>,
}

impl BodyAbort {
    /// Keeps the first reason for `GET /requests`, and returns the error for the body to end with.
    pub fn abort(&self, cause: AbortedByPlugin) -> BodyError {
        let cause = self.0.get_or_init(|| cause);
        std::io::Error::other(cause.clone()).into()
    }

    /// Why the body of this response was aborted, if a plugin has done so.
    pub fn of(x: &Exchange) -> Option<&AbortedByPlugin> {
        x.find_shared::<Self>()?.0.get()
    }
}

/// A header filter puts this into [`Exchange::shared`] if its body filter may hold back the whole
/// body. The headers then wait for the filters' first output, so that the client can still get 503
/// if there is no memory for the body.
#[derive(Default)]
pub struct HoldsBackBody;
