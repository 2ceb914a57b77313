//! The kinds of Gateway API.
//!
//! Each listener becomes a row with a port of the pods, and each route names the listeners that it
//! is attached to. The status that each object should have is a result of the translation too.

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
