//! Selects the address for a request.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use troop_base::clock;
use troop_plugin::reply::FailureKind;
use troop_plugin::{Exchange, Reply};
use troop_routing::balancer::{
    Balancer, DnsError, HashInput, HealthReport, NoPeer, Peer, ResolvedName, Resolver,
};

/// Why a service that is closed has no address.
const CLOSED: &str =
    "a tag for the TLS connection to this service is invalid; see the gateway's log";

/// Where requests for a host are sent.
#[derive(Clone)]
pub enum Destination {
    /// The host is an IP address.
    Address(IpAddr),
    /// The host is the name of an upstream.
    Upstream(Arc<Balancer>),
    /// The host is a DNS name.
    Name(Resolver),
}

impl Destination {
    /// Whether both are the same destination.
    pub fn same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Address(a), Self::Address(b)) => a == b,
            (Self::Upstream(a), Self::Upstream(b)) => Arc::ptr_eq(a, b),
            (Self::Name(_), Self::Name(_)) => true,
            _ => false,
        }
    }
}

/// The address for one attempt.
pub struct SelectedAddress {
    pub address: SocketAddr,
    peer: Option<Peer>,
}

impl From<Peer> for SelectedAddress {
    #[inline]
    fn from(peer: Peer) -> Self {
        Self {
            address: peer.addr,
            peer: Some(peer),
        }
    }
}

impl From<SocketAddr> for SelectedAddress {
    #[inline]
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            peer: None,
        }
    }
}

impl SelectedAddress {
    /// The target's own Host header, if it has one.
    pub fn host_header(&self, tls: bool) -> Option<&str> {
        self.peer.as_ref().map(|peer| peer.host_header(tls))
    }

    /// See [`Peer::counts_as_connection`].
    #[inline]
    pub fn counts_as_connection(&self) -> bool {
        self.peer.as_ref().is_some_and(Peer::counts_as_connection)
    }

    /// Ends the attempt's wait without a report. Otherwise, dropping this would count the whole
    /// time since the selection as the target's latency.
    pub fn stop_waiting(&self) {
        if let Some(peer) = &self.peer {
            peer.stop_waiting();
        }
    }
}

/// Where a request would be sent.
#[derive(Default)]
pub struct AddressPreview {
    /// The upstream's balancer, if the host is the name of an upstream.
    pub balancer: Option<Arc<Balancer>>,
    /// The address, or for a DNS name, those that take turns. The name itself if no request has
    /// looked it up yet.
    pub addresses: Vec<String>,
    /// The target's own Host header, if it has one.
    pub host_header: Option<String>,
    /// Why there is no address.
    pub problem: Option<String>,
}

/// Selects the addresses for one request. Each attempt gets a different one, if possible.
pub struct AddressSelection {
    destination: Destination,
    hash: Option<u32>,
    /// The records that the last address of a DNS name is from.
    resolved: Option<Arc<ResolvedName>>,
    /// Whether no address may be used. Failing the handshake instead would count against targets
    /// that other services and routes still need.
    pub(crate) is_closed: bool,
    /// The cookie that sends later requests to the same target.
    pub set_cookie: Option<String>,
}

impl AddressSelection {
    pub fn new(destination: Destination, x: &Exchange) -> Self {
        let key = match &destination {
            Destination::Upstream(balancer) if balancer.hashes() => {
                Some(balancer.hash_key(&HashInput {
                    consumer: x.authenticated.consumer.as_ref().map(|c| c.id),
                    credential: x.authenticated.credential.as_ref().map(|c| c.id.as_str()),
                    ip: x.client.ip,
                    headers: &x.request.headers,
                    path: &x.path,
                    query: x.request.query().unwrap_or_default(),
                    capture: &|name| {
                        x.captures
                            .named(name)
                            .or_else(|| x.captures.number(name.parse().ok()?))
                    },
                }))
            }
            _ => None,
        };
        Self {
            destination,
            hash: key.as_ref().map(|k| k.value),
            resolved: None,
            is_closed: false,
            set_cookie: key.and_then(|k| k.set_cookie),
        }
    }

    /// Where the first attempt would be sent. Has no effect on requests, and looks up no names.
    pub fn preview(&self, x: &Exchange) -> AddressPreview {
        let (host, port) = x.upstream.next_hop();
        let mut preview = AddressPreview::default();
        match &self.destination {
            _ if self.is_closed => preview.problem = Some(CLOSED.to_owned()),
            Destination::Address(ip) => {
                preview.addresses = vec![SocketAddr::new(*ip, port).to_string()];
            }
            Destination::Upstream(balancer) => {
                let session = balancer.session_address(&x.request.headers);
                match session.map_or_else(|| balancer.preview(self.hash, clock::now()), Ok) {
                    Ok(next) => {
                        let is_tls = matches!(x.upstream.scheme.as_str(), "https" | "grpcs");
                        preview.host_header = Some(next.host_header(is_tls).to_owned());
                        let instances = balancer.known_instances(&next);
                        preview.addresses = vec![instances.first().map_or_else(
                            || format!("{}:{}", next.ip, next.port),
                            SocketAddr::to_string,
                        )];
                    }
                    Err(error) => preview.problem = Some(error.to_string()),
                }
                preview.balancer = Some(Arc::clone(balancer));
            }
            Destination::Name(resolver) => match resolver.preview(host) {
                None => preview.addresses = vec![format!("{host}:{port}")],
                Some(Err(error)) => preview.problem = Some(error.explanation()),
                Some(Ok(resolved)) => {
                    let addresses = resolved.addresses(port);
                    preview.addresses = addresses.map(|(at, _)| at.to_string()).collect();
                }
            },
        }
        preview
    }

    /// One of these addresses, which earlier requests have used, unless its target is gone or
    /// unhealthy.
    #[cold]
    pub fn resume(&self, used: &[SocketAddr]) -> Option<SelectedAddress> {
        used.iter().find_map(|&address| {
            let peer = match &self.destination {
                _ if self.is_closed => return None,
                Destination::Address(_) => return None,
                Destination::Upstream(balancer) => Some(balancer.peer_at(address)?),
                Destination::Name(_) => None,
            };
            Some(SelectedAddress { address, peer })
        })
    }

    /// The first `wanted` address of the current ones. Includes healthy targets of weight 0.
    pub async fn select(
        &self,
        x: &Exchange,
        wanted: impl Fn(SocketAddr) -> bool,
    ) -> Option<SelectedAddress> {
        let (host, port) = x.upstream.next_hop();
        match &self.destination {
            _ if self.is_closed => None,
            Destination::Address(ip) => {
                let address = SocketAddr::new(*ip, port);
                wanted(address).then(|| address.into())
            }
            Destination::Upstream(balancer) => {
                Some(Box::pin(balancer.find_peer(wanted)).await?.into())
            }
            Destination::Name(resolver) => {
                let resolved = resolver.resolve(host).await.ok()?;
                let (address, _) = resolved.addresses(port).find(|(at, _)| wanted(*at))?;
                Some(address.into())
            }
        }
    }

    /// The address for the next attempt. Avoids those in `x.attempts`.
    pub async fn next(&mut self, x: &Exchange) -> Result<SelectedAddress, Reply> {
        // What can wait is in a box, as the future of each request would otherwise contain it.
        match &self.destination {
            _ if self.is_closed => Err(Reply::error(503, CLOSED)),
            Destination::Address(ip) => Ok(SocketAddr::new(*ip, x.upstream.next_hop().1).into()),
            Destination::Upstream(balancer) => {
                if x.attempts.is_empty()
                    && balancer.policy.sticky.is_none()
                    && let Some(peer) = balancer.pick_at_once(self.hash, clock::now())
                {
                    return Ok(peer.into());
                }
                match Box::pin(session_peer(balancer, self.hash, x, &mut self.set_cookie)).await {
                    Ok(peer) => Ok(peer.into()),
                    Err(_) => Err(Reply::error(NoPeer::STATUS, NoPeer::MESSAGE)),
                }
            }
            Destination::Name(resolver) => {
                let (host, port) = x.upstream.next_hop();
                if unanswered(x).is_some() {
                    resolver.recheck(host);
                    Box::pin(resolver.rechecked(host)).await;
                }
                let resolved = resolver.resolve(host).await;
                let resolved = resolved.map_err(|error| unresolved(x, &error))?;
                let untried = match x.attempts.is_empty() {
                    true => None,
                    false => resolved.next_untried(port, &tried(x)),
                };
                let address = untried.or_else(|| resolved.next(port));
                self.resolved = Some(resolved);
                let address = address.ok_or_else(|| unresolved(x, &DnsError::Empty))?;
                Ok(address.into())
            }
        }
    }

    /// The kind of failure if [`Self::next`] finds no address.
    pub fn failure_kind(&self) -> FailureKind {
        match self.destination {
            _ if self.is_closed => FailureKind::Tls,
            Destination::Name(_) => FailureKind::Dns,
            Destination::Address(_) | Destination::Upstream(_) => FailureKind::NoTarget,
        }
    }

    /// Reports the result of an attempt that started at `began`: for passive health checks and
    /// latency, and to notice servers that have moved.
    pub fn report(&mut self, selected: &SelectedAddress, outcome: HealthReport, began: Instant) {
        match (&self.destination, &selected.peer) {
            (Destination::Upstream(balancer), Some(peer)) => {
                let now = clock::now();
                let latency = now.saturating_duration_since(began);
                balancer.report(peer, outcome, Some(latency), now);
            }
            (Destination::Name(resolver), _) if outcome.is_unanswered() => {
                if let Some(query) = self.resolved.as_ref().and_then(|last| last.query.as_ref()) {
                    resolver.recheck(&query.name);
                }
            }
            _ => {}
        }
    }
}

fn tried(x: &Exchange) -> Vec<SocketAddr> {
    let attempts = x.attempts.iter();
    attempts.map(|at| SocketAddr::new(at.ip, at.port)).collect()
}

/// The address of the last attempt, if it got no response.
fn unanswered(x: &Exchange) -> Option<SocketAddr> {
    let last = x.attempts.last().filter(|last| last.status.is_none())?;
    Some(SocketAddr::new(last.ip, last.port))
}

/// The target of the client's sticky session, if it has one. Otherwise selects a target, and sets
/// the cookie that starts a session there.
async fn session_peer(
    balancer: &Balancer,
    hash: Option<u32>,
    x: &Exchange,
    set_cookie: &mut Option<String>,
) -> Result<Peer, NoPeer> {
    let Some(cookie) = &balancer.policy.sticky else {
        return next_peer(balancer, hash, x).await;
    };

    if x.attempts.is_empty()
        && let Some(is_named) = cookie.named_by(&x.request.headers)
    {
        match balancer.find_peer(is_named).await {
            Some(peer) => return Ok(peer),
            None => tracing::debug!(
                upstream = %balancer.policy.name,
                "the target of a sticky session is gone or unhealthy"
            ),
        }
    }

    let peer = next_peer(balancer, hash, x).await?;
    *set_cookie = Some(cookie.header(peer.addr, x.client.scheme == "https"));
    Ok(peer)
}

/// Selects a target, and asks DNS again before the request fails on old addresses.
async fn next_peer(balancer: &Balancer, hash: Option<u32>, x: &Exchange) -> Result<Peer, NoPeer> {
    if let Some(failed) = unanswered(x) {
        balancer.follow_names(Some(failed)).await;
    }
    let tried = tried(x);
    match balancer.peer(hash, &tried, clock::now()).await {
        Err(NoPeer::Unhealthy) => {
            balancer.follow_names(None).await;
            balancer.peer(hash, &tried, clock::now()).await
        }
        selected => selected,
    }
}

#[cold]
fn unresolved(x: &Exchange, error: &DnsError) -> Reply {
    let service = x
        .service
        .as_ref()
        .and_then(|service| service.name.as_deref());
    let host = x.upstream.next_hop().0;
    tracing::warn!(service, host, %error, "cannot resolve upstream host");
    let (status, message) = error.response();
    Reply::error(status, message)
}
