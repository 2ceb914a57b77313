//! The plugins that run on the requests of a route, what they replace, and what they mean for
//! clients. Lists of routes, `GET /access`, explanations and `troop config lint` all ask here who
//! can call a route and what limits it.

use std::sync::Arc;

use schema::Value;
use troop_catalog::Catalog;
use troop_http::grpc::GrpcStatus;
use troop_model::listen::Transport;
use troop_model::{Listener, PluginRow, Route};
use troop_plugin::listing::Listing;
use troop_plugin::registry::plugin;
use troop_plugin::{AccessTerms, ConfigView, ConsumerAdmission, Descriptor, Purpose, RouteClient};
use uuid::Uuid;

use crate::analysis::protection::address_condition;
use crate::authentication::{anonymous_consumer, checks_preflights, may_satisfy_acl};
use crate::{PluginPlan, RouteEntry, Snapshot};

/// How many configurations for other consumers are listed for each plugin.
const MAX_EXCEPTIONS: usize = 20;

/// The plugins of a route for one client, in execution order.
pub struct EffectivePlugins {
    pub plugins: Vec<EffectivePlugin>,
    route: Option<Uuid>,
    service: Option<Uuid>,
    pub(super) consumer: Option<Uuid>,
    groups: Vec<Uuid>,
    /// What the running plugins declare with `Plugin::ACCESS_TERMS` and `Plugin::CLIENT_TERMS`.
    pub(super) terms: Vec<(Arc<PluginRow>, AccessTerms)>,
    /// The plugins of the anonymous consumer, if no consumer was asked for and the route lets
    /// clients without credentials in as that one.
    pub(super) anonymous: Option<Box<Self>>,
}

/// A plugin that applies to a route.
pub struct EffectivePlugin {
    /// The configuration that runs; `None` if the plugin only runs for other clients.
    pub running: Option<Arc<PluginRow>>,
    /// Configurations that run instead for certain consumers or groups, at most 20.
    pub exceptions: Vec<Arc<PluginRow>>,
}

/// Who can call a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteAccess {
    /// Whether clients need no credential, unless Lua code asks for one.
    pub is_public: bool,
    /// Whether all requests are rejected, because `acl` gets neither a consumer nor groups.
    pub is_closed: bool,
    /// Whether no client gets through, whatever its credentials. For example, a plugin answers all
    /// requests with an error.
    pub is_blocked: bool,
    /// `API key`, `public`
    pub summary: String,
}

/// The client whose plugins are listed.
#[derive(Clone, Copy, Default)]
pub struct ClientScope<'a> {
    pub consumer: Option<Uuid>,
    pub groups: &'a [Uuid],
}

impl ClientScope<'_> {
    fn includes(self, row: &PluginRow) -> bool {
        let consumer = row.consumer.is_none_or(|key| Some(key.id) == self.consumer);
        let mut group = row.consumer_group.iter();
        consumer && group.all(|key| self.groups.contains(&key.id))
    }
}

impl Snapshot {
    /// The plugins that run on requests of this client to a route, or if no route matches.
    pub fn effective_plugins(
        &self,
        entry: Option<&RouteEntry>,
        client: ClientScope<'_>,
    ) -> EffectivePlugins {
        let configuration: &dyn ConfigView = self;
        let mut plugins: Vec<EffectivePlugin> = Vec::new();
        for planned in &self.plan_of(entry).plugins {
            let picked = planned.pick(client.consumer, client.groups);
            let picked = picked.map(|instance| instance.id);
            let running = picked.and_then(|id| configuration.get::<PluginRow>(id));
            if planned.is_early_turn && picked.is_none() {
                continue;
            }

            // Unknown plugins and those with an early turn are planned twice.
            let is_known = plugins
                .iter()
                .any(|known| known.running.as_ref().map(|row| row.id) == picked);
            if running.is_some() && is_known {
                continue;
            }
            let exceptions: Vec<_> = planned
                .instances()
                .filter(|instance| Some(instance.id) != picked)
                .filter_map(|instance| configuration.get::<PluginRow>(instance.id))
                .filter(|row| !client.includes(row))
                .take(MAX_EXCEPTIONS)
                .collect();
            plugins.push(EffectivePlugin {
                running,
                exceptions,
            });
        }

        let mut effective = EffectivePlugins {
            plugins,
            route: entry.map(|entry| entry.route.id),
            service: entry.and_then(|entry| Some(entry.service.as_ref()?.service.id)),
            consumer: client.consumer,
            groups: client.groups.to_vec(),
            terms: Vec::new(),
            anonymous: None,
        };
        effective.terms = self.terms_of(&effective);

        if client.consumer.is_none()
            && let Some(consumer) = self.admitted_anonymous(entry, &effective)
        {
            let groups = configuration.groups_of(consumer);
            let anonymous = ClientScope {
                consumer: Some(consumer),
                groups: &groups,
            };
            effective.anonymous = Some(Box::new(self.effective_plugins(entry, anonymous)));
        }
        effective
    }

    /// What the running plugins declare about access, for the client that they were picked for.
    fn terms_of(&self, effective: &EffectivePlugins) -> Vec<(Arc<PluginRow>, AccessTerms)> {
        let picked = effective.plugins.iter();
        let running: Vec<_> = picked.filter_map(|each| each.running.clone()).collect();
        let client = RouteClient {
            configuration: self,
            consumer: effective.consumer,
            groups: &effective.groups,
            may_be_anyone: effective.consumer.is_none() && effective.may_identify(),
            plugins: &running,
        };

        let mut terms = Vec::new();
        for row in &running {
            let Some(descriptor) = plugin(&row.name) else {
                continue;
            };
            if let Some(terms_of) = descriptor.access_terms {
                terms.push((Arc::clone(row), terms_of(&row.config, client.configuration)));
            }
            if let Some(terms_of) = descriptor.client_terms {
                terms.push((Arc::clone(row), terms_of(&row.config, &client)));
            }
        }
        terms
    }

    /// The consumer that clients without credentials become, unless a plugin stops them.
    fn admitted_anonymous(
        &self,
        entry: Option<&RouteEntry>,
        plugins: &EffectivePlugins,
    ) -> Option<Uuid> {
        // Each plugin must have an anonymous consumer, and replaces that of the one before.
        let mut name = None;
        for row in plugins.authenticating() {
            name = Some(anonymous_consumer(row)?);
        }

        let configuration: &dyn ConfigView = self;
        let consumer = configuration.consumer(name?)?.id;
        let is_stopped = self.plan_of(entry).stops(Some(consumer), &self.catalog);
        (!is_stopped).then_some(consumer)
    }

    /// Who can call a route with these plugins.
    pub fn access(&self, entry: Option<&RouteEntry>, plugins: &EffectivePlugins) -> RouteAccess {
        if let Some(summary) = entry.and_then(|entry| self.closure(entry, plugins)) {
            return RouteAccess::blocked(summary);
        }

        let plan = self.plan_of(entry);
        let route = entry.map(|entry| &*entry.route);
        let mut access = RouteAccess::of(route, plugins.descriptors(), plan, &self.catalog);
        let authenticates = plugins.authenticating().next().is_some();
        let code: Vec<&str> = plugins.deciding_code().collect();
        if (access.is_public || !authenticates) && !code.is_empty() {
            let names = code.join(" and ");
            access.summary = format!(
                "up to the Lua code of {names}, otherwise {}",
                access.summary
            );
        }
        if access.is_public
            && !authenticates
            && code.is_empty()
            && plan.stops(None, &self.catalog)
            && let Some(status) = plugins.blocking_status()
        {
            (access.is_public, access.is_blocked) = (false, true);
            let is_grpc = entry.is_some_and(|entry| entry.protocols.grpc || entry.protocols.grpcs);
            access.summary = match is_grpc {
                true => format!("blocked ({})", GrpcStatus::from_http(status as u16).name()),
                false => format!("blocked ({status})"),
            };
        }

        let addresses = route.and_then(address_condition);
        for restriction in addresses.into_iter().chain(plugins.restrictions()) {
            access.summary.push_str(&format!("; {restriction}"));
        }
        access
    }

    /// Says why no client can call a route, whatever its credentials and requests are.
    pub fn closure(&self, entry: &RouteEntry, plugins: &EffectivePlugins) -> Option<String> {
        if let Some(instance) = entry.closing_plugin() {
            let name = instance.descriptor.name;
            return Some(format!("closed, {name} can't run on streams"));
        }
        if self.lacks_listener(&entry.route) {
            return Some("closed, no listener serves it".to_owned());
        }

        let closed = plugins.terms.iter().find_map(|(_, terms)| terms.closed);
        closed.map(str::to_owned)
    }

    /// Whether a route names listeners, of which none is served and has its protocol.
    pub fn lacks_listener(&self, route: &Route) -> bool {
        let problems = self.listeners().problems();
        let mut listeners = listeners_of(route, &self.catalog);
        route.listeners.is_some()
            && listeners.all(|listener| problems.contains_key(&*listener.name))
    }

    fn plan_of<'a>(&'a self, entry: Option<&'a RouteEntry>) -> &'a PluginPlan {
        entry.map_or(&self.global, |entry| &entry.plan)
    }
}

/// The listeners that a route names, if they exist and have its protocol.
fn listeners_of(route: &Route, catalog: &Catalog) -> impl Iterator<Item = Arc<Listener>> {
    let names = route.listeners.iter().flat_map(|names| names.iter());
    let found = names.filter_map(|name| catalog.find("listeners", "name", name)?.typed());
    found.filter(
        |listener: &Arc<Listener>| match Transport::of(&listener.protocol) {
            Some(transport) => transport.reaches(route),
            None => route.is_http(),
        },
    )
}

/// Whether all listeners of a route reject clients without a valid certificate.
fn needs_certificate(route: &Route, catalog: &Catalog) -> bool {
    let mut listeners = listeners_of(route, catalog).peekable();
    listeners.peek().is_some() && listeners.all(|listener| listener.verifies_clients())
}

impl RouteAccess {
    fn blocked(summary: String) -> Self {
        Self {
            is_public: false,
            is_closed: false,
            is_blocked: true,
            summary,
        }
    }

    /// Who can call a route with these plugins of a plan.
    pub(super) fn of<'a>(
        route: Option<&Route>,
        plugins: impl Iterator<Item = (&'a PluginRow, &'static Descriptor)> + Clone,
        plan: &PluginPlan,
        catalog: &Catalog,
    ) -> Self {
        let mut terms = (plugins.clone())
            .filter_map(|(row, plugin)| Some((plugin.access_terms?)(&row.config, catalog)));
        if let Some(closed) = terms.find_map(|terms| terms.closed) {
            return Self::blocked(closed.to_owned());
        }

        let mut access = Self::behind(plugins.clone(), plan, catalog);
        let for_options = plugins.filter(|(row, _)| checks_preflights(row));
        if !access.is_public && Self::behind(for_options, plan, catalog).is_public {
            let methods = route.and_then(|route| route.methods.as_ref());
            access.is_public = methods.is_some_and(|all| all.iter().eq(["OPTIONS"]));
            access.summary.push_str(", except for OPTIONS");
        }

        if !access.is_closed && route.is_some_and(|route| needs_certificate(route, catalog)) {
            access.summary = match std::mem::take(&mut access.is_public) {
                true => "client certificate".to_owned(),
                false => format!(
                    "{}; the listener needs a client certificate",
                    access.summary
                ),
            };
        }
        access
    }

    /// The credentials that these plugins ask for if they all run. Stopping the anonymous consumer
    /// is the usual way to accept one of several credentials.
    fn behind<'a>(
        plugins: impl Iterator<Item = (&'a PluginRow, &'static Descriptor)>,
        plan: &PluginPlan,
        catalog: &Catalog,
    ) -> Self {
        let (mut required, mut optional, mut rejects_others) = (Vec::new(), Vec::new(), false);
        let (mut needs_consumer, mut may_satisfy) = (false, false);
        for (row, descriptor) in plugins.take_while(|(_, plugin)| !plugin.replaces_upstream) {
            // `acl` restricts access by consumer
            needs_consumer |=
                descriptor.purpose == Purpose::Restriction && descriptor.admission.is_some();
            may_satisfy |= may_satisfy_acl(row, descriptor, catalog);
            let Purpose::Authentication(credential) = descriptor.purpose else {
                continue;
            };
            match anonymous_consumer(row) {
                Some(anonymous) => {
                    optional.push(credential);
                    // each plugin replaces the anonymous consumer of the one before
                    rejects_others = plan.terminates(anonymous, catalog);
                }
                None => required.push(credential),
            }
        }
        let is_closed = needs_consumer && !may_satisfy;
        if needs_consumer && required.is_empty() && optional.is_empty() {
            return Self {
                is_public: false,
                is_closed,
                is_blocked: false,
                summary: "closed, no authentication plugin".to_owned(),
            };
        }
        let is_public = required.is_empty() && !rejects_others;
        let summary = match (required.is_empty(), rejects_others, optional.is_empty()) {
            _ if is_closed => "closed, no plugin provides a consumer or groups".to_owned(),
            (false, ..) => required.join(" and "),
            (true, true, _) => optional.join(" or "),
            (true, false, false) => format!("public, {} optional", optional.join(" or ")),
            (true, false, true) => "public".to_owned(),
        };
        Self {
            is_public,
            is_closed,
            is_blocked: false,
            summary,
        }
    }
}

impl PluginPlan {
    /// Whether plugins stop all requests of the consumer with this ID or username.
    fn terminates(&self, anonymous: &str, catalog: &Catalog) -> bool {
        let configuration: &dyn ConfigView = catalog;
        let Some(consumer) = configuration.consumer(anonymous) else {
            // they fail with 500
            return true;
        };
        self.stops(Some(consumer.id), catalog)
    }

    /// Whether plugins stop all requests of this consumer, or of clients without one.
    pub fn stops(&self, consumer: Option<Uuid>, catalog: &Catalog) -> bool {
        let mut admissions = self.admissions(consumer, catalog).into_iter();
        admissions.any(|(_, admission)| {
            matches!(
                admission,
                ConsumerAdmission::Denied | ConsumerAdmission::Intercepted
            )
        })
    }

    /// Whether a consumer gets past each of its plugins that can say so.
    pub fn admissions(
        &self,
        consumer: Option<Uuid>,
        catalog: &Catalog,
    ) -> Vec<(&'static Descriptor, ConsumerAdmission)> {
        let configuration: &dyn ConfigView = catalog;
        let groups = consumer.map(|id| configuration.groups_of(id));
        let groups = groups.unwrap_or_default();
        let picked = self.running(consumer, &groups).into_iter();
        let running = picked.take_while(|instance| !instance.descriptor.replaces_upstream);
        let admissions = running.filter_map(|instance| {
            let check = instance.descriptor.admission?;
            let row = configuration.get::<PluginRow>(instance.id)?;
            let admission = check(row.config.as_object()?, configuration, consumer);
            Some((instance.descriptor, admission))
        });
        admissions.collect()
    }
}

impl EffectivePlugin {
    /// The less specific configurations that don't run because of this one, among those of
    /// [`EffectivePlugins::in_scope`].
    pub fn overrides(&self, in_scope: &[Arc<PluginRow>]) -> Vec<Arc<PluginRow>> {
        let Some(running) = &self.running else {
            return Vec::new();
        };
        let others = in_scope
            .iter()
            .filter(|row| row.enabled && row.name == running.name && row.id != running.id);
        others.cloned().collect()
    }
}

impl EffectivePlugins {
    /// The configurations whose scope includes the route and the client, also those that are
    /// disabled or overridden. Reads all plugins, so don't call it for each route.
    pub fn in_scope(&self, catalog: &Catalog) -> Vec<Arc<PluginRow>> {
        let client = ClientScope {
            consumer: self.consumer,
            groups: &self.groups,
        };
        let rows = catalog.rows("plugins");
        rows.filter_map(|row| row.typed::<PluginRow>())
            .filter(|row| row.route.is_none_or(|key| Some(key.id) == self.route))
            .filter(|row| row.service.is_none_or(|key| Some(key.id) == self.service))
            .filter(|row| client.includes(row))
            .collect()
    }

    /// The status of a fixed response, if it is an error.
    fn blocking_status(&self) -> Option<u64> {
        let (row, _) = self
            .descriptors()
            .find(|(_, plugin)| plugin.serves_requests && plugin.admission.is_some())?;
        let status = row.config["status_code"].as_u64();
        status.filter(|status| *status >= 400)
    }

    /// The plugins that run, except for those that this node doesn't have.
    pub fn descriptors(&self) -> impl Iterator<Item = (&PluginRow, &'static Descriptor)> + Clone {
        let running = self.plugins.iter().filter_map(|each| each.running.as_ref());
        running.filter_map(|row| Some((&**row, plugin(&row.name)?)))
    }

    /// The plugins whose Lua code can reject requests, for example to authenticate them.
    pub fn deciding_code(&self) -> impl Iterator<Item = &'static str> {
        let deciding = self.descriptors().filter(|(row, descriptor)| {
            let has_code = |phase: &str| {
                let code = row.config.get(phase).and_then(Value::as_array);
                code.is_some_and(|code| !code.is_empty())
            };
            match descriptor.listing {
                Listing::Functions(_) => has_code("rewrite") || has_code("access"),
                _ => descriptor.is_custom() && descriptor.can_reject(),
            }
        });
        deciding.map(|(_, descriptor)| descriptor.name)
    }

    /// The authentication plugins that run.
    pub fn authenticating(&self) -> impl Iterator<Item = &PluginRow> {
        self.descriptors()
            .filter(|(_, descriptor)| matches!(descriptor.purpose, Purpose::Authentication(_)))
            .map(|(row, _)| row)
    }

    /// Whether requests can have a consumer or a credential.
    pub(super) fn may_identify(&self) -> bool {
        self.authenticating().next().is_some()
            || self.descriptors().any(|(_, plugin)| plugin.may_identify)
    }
}
