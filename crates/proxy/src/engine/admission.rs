//! Counts the connections of clients for the services that they wait for, and keeps any service
//! from taking the last ones.
//!
//! This comes before the plugins, because a request can also wait in one of them.

use std::cell::{OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use ahash::AHashMap;
use troop_http::Version;
use troop_plugin::{Exchange, Reply};
use troop_runtime::services::accounts::{ClientCharge, Resource, ServiceAccount};
use troop_runtime::services::call_scope::{CallPermit, NoConnection};
use troop_snapshot::RouteEntry;
use uuid::Uuid;

use crate::engine::{ErrorReply, ProxyEngine};
use crate::server::counters::{ConnectionCounters, TurnedAway};

pub(super) const TOO_MANY_REQUESTS: &str = "The service has too many requests in progress";

/// The peer and the local port of a connection, and the ID of a service.
type ChargeKey = (SocketAddr, u16, Uuid);

pub(super) struct Admission {
    /// An engine without this admits all requests.
    pub connections: OnceCell<Arc<ConnectionCounters>>,
    /// The routes that have no service share this account.
    without_service: Arc<ServiceAccount>,
    /// An HTTP/2 connection counts once for a service, however many streams it has to it.
    multiplexed: RefCell<AHashMap<ChargeKey, Weak<ClientCharge>>>,
}

/// A stream's part in the charge of its connection. It is kept in [`Exchange::shared`].
type SharedCharge = Option<Rc<ClientCharge>>;

impl Default for Admission {
    fn default() -> Self {
        Self {
            connections: OnceCell::new(),
            without_service: ServiceAccount::of(Uuid::nil()),
            multiplexed: RefCell::default(),
        }
    }
}

impl Admission {
    /// Forgets the HTTP/2 connections whose streams have ended.
    pub fn sweep(&self) {
        let mut charges = self.multiplexed.borrow_mut();
        charges.retain(|_, charge| charge.strong_count() > 0);
        let needed = 2 * charges.len();
        charges.shrink_to(needed);
    }

    #[inline]
    fn account<'a>(&'a self, entry: &'a RouteEntry) -> &'a Arc<ServiceAccount> {
        match &entry.service {
            Some(service) => service.account(),
            None => &self.without_service,
        }
    }

    #[inline]
    fn allows(&self, account: &ServiceAccount) -> bool {
        let held = account.held(Resource::ClientConnections);
        self.connections.get().is_none_or(|all| all.allows(held))
    }

    /// Returns false if the service may not have the connection of this HTTP/2 stream.
    #[inline(never)]
    fn admit_stream(&self, x: &mut Exchange, account: &Arc<ServiceAccount>) -> bool {
        let key = (x.client.peer, x.client.local_port, account.service());
        let mut charges = self.multiplexed.borrow_mut();
        let known = charges.entry(key).or_default();

        let charge = match known.upgrade() {
            Some(charge) => charge,
            None if self.allows(account) => Rc::new(ClientCharge::new(account)),
            None => return false,
        };
        *known = Rc::downgrade(&charge);
        *x.shared::<SharedCharge>() = Some(charge);
        true
    }
}

impl ProxyEngine {
    /// Tells the engine which connections the services share. Only the first call has an effect.
    pub(crate) fn share_connections(&self, counters: &Arc<ConnectionCounters>) {
        let _ = self.admission.connections.set(Arc::clone(counters));
    }

    /// Counts the client's connection for the route's service until the exchange ends, or rejects
    /// the request.
    #[inline(always)]
    pub(crate) fn admit(
        &self,
        x: &mut Exchange,
        entry: &RouteEntry,
    ) -> Result<(), Box<ErrorReply>> {
        let admission = &self.admission;
        let account = admission.account(entry);

        if x.request.version == Version::Http2 {
            if admission.admit_stream(x, account) {
                return Ok(());
            }
        } else if admission.allows(account) {
            x.hold_connection(ClientCharge::new(account));
            return Ok(());
        }
        Err(turn_away(x, entry, account))
    }

    /// A permit for a call that a plugin of this route makes to another server.
    pub(super) fn permit_for_call(&self, entry: &RouteEntry) -> Option<CallPermit> {
        let permit = self.client.permit(Some(self.admission.account(entry)));
        Some(Box::new(permit.ok()?))
    }

    /// The response to a request whose plugin has got no such permit.
    #[cold]
    pub(super) fn reject_call(&self, x: &mut Exchange, entry: &RouteEntry) -> Reply {
        let account = self.admission.account(entry);
        account.count_rejection(Resource::UpstreamConnections);
        x.upstream.inconclusive = true;

        Reply::error(503, TOO_MANY_REQUESTS).because(NoConnection.to_string())
    }
}

/// Rejects a request and has its connection closed. The plugins still filter and log the response.
#[cold]
fn turn_away(x: &mut Exchange, entry: &RouteEntry, account: &ServiceAccount) -> Box<ErrorReply> {
    account.count_rejection(Resource::ClientConnections);
    entry.plan.add_remaining_plugins(x, 0);
    x.shared::<TurnedAway>();

    let reply = Reply::error(503, TOO_MANY_REQUESTS)
        .because("the node is short of client connections, and this service holds too many");
    Box::new(reply.into())
}
