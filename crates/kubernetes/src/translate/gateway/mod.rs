//! The kinds of Gateway API.
//!
//! Each listener becomes a row with a port of the pods, and each route names the listeners that it
//! is attached to. The status that each object should have is a result of the translation too.
//!
//! | module | contents |
//! |---|---|
//! | [`attached`] | what the translation of rules is given, and reports back |
//! | [`backend_tls`] | BackendTLSPolicies |
//! | [`conflicts`] | finds the listeners that can't share their port |
//! | [`gateways`] | GatewayClasses, Gateways and ListenerSets |
//! | [`hostnames`] | how host names with wildcards relate |
//! | [`http`] | the rules of HTTPRoutes and GRPCRoutes |
//! | [`listeners`] | checks a listener, and adds its row |
//! | [`memos`] | skips the routes whose inputs haven't changed |
//! | [`pod_ports`] | gives each port of a Gateway a port of the pods |
//! | [`references`] | grants, allowed namespaces, and the backends of routes |
//! | [`routes`] | attaches routes to listeners |
//! | [`status`] | what the status of objects should say |
//! | [`streams`] | the rules of TLSRoutes, TCPRoutes and UDPRoutes |
//! | [`wanted`] | the Services that Gateways need |

pub(super) mod attached;
mod backend_tls;
mod conflicts;
mod gateways;
mod hostnames;
mod http;
mod listeners;
mod memos;
mod pod_ports;
mod references;
mod routes;
pub(crate) mod status;
mod streams;
pub(crate) mod wanted;

use std::collections::BTreeMap;

use ahash::AHashMap;
use uuid::Uuid;

use super::Pass;
use crate::ObjectRef;
use gateways::Parent;
pub(super) use listeners::namespace_of_listener;
pub(super) use memos::RouteMemos;
use pod_ports::PodPorts;
use status::Condition;
pub(crate) use status::WantedStatuses;
use wanted::WantedPort;
pub(crate) use wanted::WantedService;

/// What is known about Gateways during a translation.
#[derive(Default)]
pub(super) struct GatewayState<'a> {
    /// Our Gateways, and the ListenerSets that name them.
    parents: AHashMap<&'a ObjectRef, Parent<'a>>,
    /// The number of accepted routes, by the ID of their listener.
    attached_routes: AHashMap<Uuid, usize>,
    /// The BackendTLSPolicies of the current route's backends, with their conditions.
    met_policies: Vec<(ObjectRef, Vec<Condition>)>,
    /// The conditions of each BackendTLSPolicy, for each Gateway that it affects.
    policy_ancestors: BTreeMap<ObjectRef, BTreeMap<ObjectRef, Vec<Condition>>>,
}

impl Pass<'_> {
    pub(super) fn add_gateway_api(
        &mut self,
        memos: &mut RouteMemos,
        service_ports: &[(ObjectRef, WantedPort)],
    ) {
        let Some(range) = self.options.listener_ports.clone() else {
            return;
        };

        // Listeners and routes each add all the rows that they need, also those that they share.
        self.rows.allows_repeats = true;
        self.add_gateways(&mut PodPorts::new(range, self.rows.present, service_ports));
        self.add_gateway_routes(memos);
        self.rows.allows_repeats = false;

        self.add_gateway_statuses();
        self.add_policy_statuses();
    }
}
