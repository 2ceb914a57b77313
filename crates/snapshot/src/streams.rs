//! TCP, TLS and UDP routes, and the plugins that apply to their sessions.

use std::collections::BTreeSet;
use std::sync::Arc;

use ahash::AHashMap;
use troop_catalog::Catalog;
use troop_model::listen::{Listen, Transport};
use troop_model::{PluginRow, Route};
use troop_plugin::listing::Listing;
use troop_plugin::registry::plugin;
use troop_plugin::unusable::UNKNOWN;
use troop_plugin::{Descriptor, Exchange, Instance, Phases, Purpose};
use troop_routing::router::RouterInput;
use uuid::Uuid;

use crate::{PluginPlan, RouteEntry, Snapshot};

/// What a configured plugin applies to.
#[derive(Clone, Copy)]
pub struct PluginTraffic {
    pub requests: bool,
    pub streams: bool,
}

impl PluginTraffic {
    pub const REQUESTS: Self = Self {
        requests: true,
        streams: false,
    };
    pub const ALL: Self = Self {
        requests: true,
        streams: true,
    };

    /// As in Kong, `protocols` only tells requests from streams. Unlike there, the guard of a route
    /// or service isn't skipped on streams: if it can't run, sessions are closed.
    pub fn of(row: &PluginRow) -> Self {
        let descriptor = plugin(&row.name).unwrap_or(&UNKNOWN);
        let names_streams = row
            .protocols
            .iter()
            .any(|name| Transport::of(name).is_some());
        let names_requests = row
            .protocols
            .iter()
            .any(|name| Transport::of(name).is_none());
        Self {
            requests: names_requests || !names_streams,
            streams: match may_guard(descriptor) {
                true => names_streams || row.route.is_some() || row.service.is_some(),
                false => names_streams && descriptor.handles_streams,
            },
        }
    }
}

/// Whether a plugin decides who has access, or is a user's code, which may do so.
fn may_guard(plugin: &Descriptor) -> bool {
    let runs_code = matches!(plugin.listing, Listing::Functions(_) | Listing::Other(_));
    plugin.guards_route() || plugin.is_custom() || runs_code && plugin.can_reject()
}

impl RouteEntry {
    /// The plugin that closes all sessions of a stream route, because it can't check them.
    pub fn closing_plugin(&self) -> Option<&Instance> {
        if self.protocols.is_http() {
            return None;
        }
        let planned = self.plan.plugins.iter();
        let mut instances = planned.filter_map(|planned| planned.pick(None, &[]));
        instances.find(|instance| !instance.descriptor.handles_streams)
    }

    /// Logs the protection that a stream route lacks. `for_requests` is the plan that it would have
    /// with HTTP.
    pub(crate) fn log_missing_guards(&self, for_requests: &PluginPlan) {
        let (id, route) = (self.route.id, self.route.name.as_deref());
        if let Some(instance) = self.closing_plugin() {
            let plugin = instance.descriptor.name;
            tracing::error!(route, %id, plugin, "route closed: a plugin can't run on streams");
            return;
        }
        for instance in for_requests.unscoped(Phases::ACCESS) {
            let plugin = instance.descriptor.name;
            let protects =
                may_guard(instance.descriptor) || instance.descriptor.purpose == Purpose::RateLimit;
            if protects && self.plan.plugins.iter().all(|own| own.name != plugin) {
                tracing::warn!(route, %id, plugin, "a plugin doesn't protect a stream route");
            }
        }
    }
}

/// Whether a route needs an address in `stream_listen`, and none of `addresses` has its port and
/// protocol. `external_port` applies `port_maps`.
pub fn lacks_stream_address(
    route: &Route,
    addresses: &[Listen],
    external_port: impl Fn(u16) -> u16,
) -> bool {
    let ends = route.destinations.as_deref().map_or(&[][..], Vec::as_slice);
    let has_address = addresses.iter().any(|listen| {
        let port = external_port(listen.address.port());
        let has_port = ends
            .iter()
            .any(|end| end.port.is_none_or(|own| own == port));
        listen.transport().reaches(route) && (ends.is_empty() || has_port)
    });
    !has_address && !route.is_http() && route.listeners.is_none()
}

/// The enabled plugins that aren't limited to a consumer or a group, by route and service.
pub struct PluginsForAnyone(AHashMap<[Option<Uuid>; 2], Vec<Arc<PluginRow>>>);

impl PluginsForAnyone {
    pub fn of(catalog: &Catalog) -> Self {
        let mut found = Self(AHashMap::new());
        let rows = catalog.rows("plugins");
        for row in rows.filter_map(|row| row.typed::<PluginRow>()) {
            if row.enabled && row.consumer.is_none() && row.consumer_group.is_none() {
                let scope = [row.route, row.service].map(|key| Some(key?.id));
                found.0.entry(scope).or_default().push(row);
            }
        }
        found
    }

    /// The plugins that would run on this stream route if it were one for HTTP.
    pub fn skipped_on_stream(&self, route: &Route) -> BTreeSet<String> {
        let (id, service) = (Some(route.id), route.service.map(|key| key.id));
        let scopes = [[id, service], [id, None], [None, service], [None, None]];
        let rows = scopes.iter().filter_map(|scope| self.0.get(scope));
        let (running, skipped): (Vec<&Arc<PluginRow>>, Vec<_>) = rows
            .flatten()
            .partition(|row| PluginTraffic::of(row).streams);
        let names = skipped.iter().map(|row| row.name.clone());
        names
            .filter(|name| running.iter().all(|row| row.name != *name))
            .collect()
    }
}

impl Snapshot {
    /// Finds the route for a session.
    pub fn find_stream_route(&self, x: &Exchange) -> Option<&Arc<RouteEntry>> {
        let query = RouterInput::of(x);
        let router = self.router_of(x.client.local_port, &query)?;
        let index = router.find_stream(&query)?;
        self.routes.get(self.weighted_routes.select(index, x))
    }

    /// The plugins that log sessions without a route.
    pub fn global_stream_plan(&self) -> &PluginPlan {
        &self.global_streams
    }

    pub fn stream_routes(&self) -> impl Iterator<Item = &Arc<RouteEntry>> {
        self.routes.select(|source| !source.protocols.is_http())
    }

    /// Describes the stream routes that a node with these listeners can't serve. `external_port`
    /// applies `port_maps`.
    pub fn stream_warnings(
        &self,
        listeners: &[Listen],
        external_port: impl Fn(u16) -> u16,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        for entry in self.stream_routes() {
            let route = &*entry.route;
            let name = route
                .name
                .as_ref()
                .map_or_else(|| route.id.to_string(), |name| name.to_string());
            if lacks_stream_address(route, listeners, &external_port) {
                warnings.push(format!(
                    "route {name} gets no traffic: stream_listen has no address for its port and \
                     protocol; TLS needs the flag ssl, and UDP the flag udp"
                ));
            }
            if let Some(instance) = entry.closing_plugin() {
                let plugin = instance.descriptor.name;
                warnings.push(format!(
                    "route {name} is closed: {plugin} can't run on streams"
                ));
            }
        }
        warnings.sort();
        warnings
    }
}
