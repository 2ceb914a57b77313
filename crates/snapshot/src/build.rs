//! Builds a snapshot from a catalog, reusing what has not changed since the last one.

use std::sync::{Arc, OnceLock};

use ahash::{AHashMap, AHashSet};
use troop_base::flat_map::FlatMap;
use troop_catalog::{Catalog, Row};
use troop_model::listen::PortRange;
use troop_model::{PluginRow, Route, Service};
use troop_plugin::registry::shared_route;
use troop_plugin::unusable::{PluginProblems, UNKNOWN};
use troop_plugin::{Phases, Services};
use troop_routing::balancer::dns::literal;
use troop_routing::balancer::{Balancer, Resolver};
use troop_routing::router::{self, RouterFlavor};
use uuid::Uuid;

use crate::check_transport::{self, CheckTransports};
use crate::instance::BuiltPlugin;
use crate::listeners::ListenersBuilder;
use crate::plan::{InstancesByScope, ScopedInstance};
use crate::plan_parts::{GlobalPlugins, OwnPlugins, PlanPart};
use crate::route_table::{RouteSource, RouteTable};
use crate::shared_route::SharedRoutes;
use crate::split_counters::SplitCounters;
use crate::target::Destination;
use crate::teams::Teams;
use crate::upstream_tls::TlsConfigCache;
use crate::weighted_routes::WeightedRoutesBuilder;
use crate::{
    CertificateRequests, LazyRoute, Protocols, RequestRewrite, ServiceDefaults, ServiceEntry,
    Snapshot, certificates, tag_mistakes,
};

/// Builds snapshots. The cost is proportional to the changes since the last one.
pub struct SnapshotBuilder {
    flavor: RouterFlavor,
    defaults: ServiceDefaults,
    plugin_services: Arc<Services>,
    destinations: Destinations,
    /// The catalog of the last snapshot.
    last: Arc<Catalog>,
    /// The plugin instance of each plugin row; `None` if it does not run.
    instances: AHashMap<Uuid, Option<ScopedInstance>>,
    /// Plugins that this node can't use.
    problems: Arc<PluginProblems>,
    by_name: AHashMap<&'static str, InstancesByScope>,
    /// The routes that disabled plugins would share, by the IDs of the plugins.
    disabled_shares: AHashMap<Uuid, Uuid>,
    /// The plugins that the routes of a service share, by its ID and whether they are for streams.
    service_plugins: AHashMap<(Uuid, bool), Arc<OwnPlugins>>,
    services: FlatMap<Arc<ServiceEntry>>,
    tls: TlsConfigCache,
    /// With the catalog that it was built for.
    check_transports: (Arc<Catalog>, CheckTransports),
    certificates: certificates::CertificatesBuilder,
    router: router::RouterBuilder,
    listeners: ListenersBuilder,
    routes: RouteTable,
    /// The index of each route in `routes`, and free indexes.
    indexes: AHashMap<Uuid, usize>,
    free: Vec<usize>,
    /// The IDs of the TCP, TLS and UDP routes.
    stream_routes: AHashSet<Uuid>,
    shared_routes: Arc<SharedRoutes>,
    weighted_routes: WeightedRoutesBuilder,
    split_counters: SplitCounters,
    certificate_requests: Arc<CertificateRequests>,
    /// Set during a build, so that a panic can be detected.
    building: bool,
}

/// The balancers of upstreams, by name.
pub type BalancersByName = Arc<AHashMap<Arc<str>, Arc<Balancer>>>;

/// Finds the destination of a host.
#[derive(Clone)]
pub struct Destinations {
    upstreams: BalancersByName,
    resolver: Resolver,
}

impl Destinations {
    /// The destination of a host: an address, an upstream with this name, or a name to resolve.
    pub fn of(&self, host: &str) -> Destination {
        if let Some(balancer) = self.upstreams.get(host) {
            return Destination::Upstream(Arc::clone(balancer));
        }
        self.of_server(host)
    }

    /// Like `of`, but not an upstream.
    pub fn of_server(&self, host: &str) -> Destination {
        match literal(host) {
            Some(ip) => Destination::Address(ip),
            None => Destination::Name(self.resolver.clone()),
        }
    }
}

/// Routes that must be built again.
#[derive(Default)]
struct OutdatedRoutes {
    /// Whether a plugin has changed that has neither a route nor a service.
    global: bool,
    routes: AHashSet<Uuid>,
    services: AHashSet<Uuid>,
}

/// What an entry takes from its route.
struct RouteOptions {
    service: Option<Uuid>,
    protocols: Protocols,
    rewrite: RequestRewrite,
    buffers: bool,
}

impl RouteOptions {
    fn of_route(route: &Route, flavor: RouterFlavor) -> Self {
        Self {
            service: route.service.map(|key| key.id),
            protocols: Protocols::of(route),
            rewrite: RequestRewrite::of(route, flavor),
            buffers: route.request_buffering,
        }
    }

    fn of_source(source: &RouteSource) -> Self {
        Self {
            service: source.service.as_ref().map(|own| own.service.id),
            protocols: source.protocols,
            rewrite: source.rewrite,
            buffers: source.buffers,
        }
    }
}

impl SnapshotBuilder {
    pub fn new(
        flavor: RouterFlavor,
        defaults: ServiceDefaults,
        plugin_services: Arc<Services>,
        resolver: Resolver,
    ) -> Self {
        Self {
            flavor,
            defaults,
            plugin_services,
            destinations: Destinations {
                upstreams: Arc::default(),
                resolver,
            },
            last: Arc::default(),
            instances: AHashMap::new(),
            problems: Arc::default(),
            by_name: AHashMap::new(),
            disabled_shares: AHashMap::new(),
            service_plugins: AHashMap::new(),
            services: FlatMap::default(),
            tls: TlsConfigCache::default(),
            check_transports: Default::default(),
            certificates: certificates::CertificatesBuilder::default(),
            router: router::RouterBuilder::new(flavor),
            listeners: ListenersBuilder::new(flavor, None),
            routes: RouteTable::default(),
            indexes: AHashMap::new(),
            free: Vec::new(),
            stream_routes: AHashSet::new(),
            shared_routes: Arc::default(),
            weighted_routes: WeightedRoutesBuilder::default(),
            split_counters: SplitCounters::default(),
            certificate_requests: Arc::default(),
            building: false,
        }
    }

    /// Only serves the listeners that have one of these ports, and no other routes on them.
    pub fn with_listener_ports(mut self, ports: PortRange) -> Self {
        self.listeners.allowed = Some(ports);
        self
    }

    /// The certificates that the snapshot of this catalog will have.
    pub fn certificates(&mut self, catalog: &Arc<Catalog>) -> Arc<certificates::Certificates> {
        self.certificates.build(catalog)
    }

    /// How the health checks in this catalog reach their targets.
    pub fn check_transports(&mut self, catalog: &Arc<Catalog>) -> &CheckTransports {
        let entities = ["upstreams", "services", "certificates", "ca_certificates"];
        if differ(&self.check_transports.0, catalog, &entities) {
            let certificates = self.certificates(catalog);
            self.check_transports.1 =
                check_transport::build(catalog, &certificates, &self.defaults, &mut self.tls);
        }
        self.check_transports.0 = Arc::clone(catalog);
        &self.check_transports.1
    }

    /// Builds the snapshot of a catalog. Rows that cannot be used are logged and ignored; plugins
    /// that cannot be used reject requests instead. `upstreams` are the balancers of all upstreams,
    /// by name.
    pub fn build(&mut self, catalog: Arc<Catalog>, upstreams: BalancersByName) -> Snapshot {
        if self.building {
            // the last build panicked, so its state may be inconsistent
            let listener_ports = self.listeners.allowed;
            *self = Self::new(
                self.flavor,
                self.defaults.clone(),
                Arc::clone(&self.plugin_services),
                self.destinations.resolver.clone(),
            );
            self.listeners.allowed = listener_ports;
        }
        self.building = true;
        tag_mistakes::log_changed(&self.last, &catalog);

        let mut touched = OutdatedRoutes::default();
        self.instances(&catalog, &mut touched);
        let certificates = self.certificates(&catalog);
        self.services(&catalog, &certificates, upstreams, &mut touched);
        self.routes(&catalog, &touched);
        let entities = ["routes", "services", "plugins", "ca_certificates"];
        if differ(&self.last, &catalog, &entities) {
            self.shared_routes = Arc::new(SharedRoutes::new(
                &self.by_name,
                &self.disabled_shares,
                &self.indexes,
                &self.routes,
            ));
            self.certificate_requests = Arc::new(CertificateRequests::new(&self.by_name, &catalog));
        }
        let entities = ["listeners", "certificates", "ca_certificates"];
        let have_rows_changed = differ(&self.last, &catalog, &entities);
        let listeners = self
            .listeners
            .build(&catalog, &certificates, have_rows_changed);
        let global = Arc::clone(&self.routes.global(false).plan);
        let global_streams = Arc::clone(&self.routes.global(true).plan);
        let (certifiers, mut rewriters) = (
            global.unscoped(Phases::CERTIFICATE),
            global.unscoped(Phases::REWRITE),
        );
        if let Some(what) = catalog.unsupported() {
            rewriters = Vec::from_iter(UNKNOWN.unusable(what, Uuid::nil()));
        }
        let teams = Teams::of(&catalog);
        let redactor = &self.plugin_services.redactor;
        redactor.assign_to_teams(|id| teams.owners_of_scope(id, &catalog));

        self.last = Arc::clone(&catalog);
        self.building = false;
        Snapshot {
            teams,
            catalog,
            router: self.router.router(),
            listener_ports: self.listeners.reserved_ports(),
            listeners,
            routes: self.routes.clone(),
            shared_routes: Arc::clone(&self.shared_routes),
            weighted_routes: self.weighted_routes.build(),
            services: self.services.clone(),
            global,
            global_streams,
            plugin_problems: Arc::clone(&self.problems),
            certifiers,
            rewriters,
            destinations: self.destinations.clone(),
            certificates,
            certificate_requests: Arc::clone(&self.certificate_requests),
            forwarding: OnceLock::new(),
        }
    }

    fn instances(&mut self, catalog: &Catalog, touched: &mut OutdatedRoutes) {
        let mut changed = catalog.changes(&self.last, "plugins");

        // A plugin reads whose counters it uses when it is created.
        let moved = self
            .split_counters
            .update(&self.last, catalog, &self.plugin_services);
        if !moved.is_empty() {
            changed.extend(moved.iter().map(|id| (*id, catalog.get("plugins", id))));
            changed.sort_by_key(|(id, _)| *id);
            changed.dedup_by_key(|(id, _)| *id);
        }

        if !catalog.same_vaults(&self.last) {
            changed.extend(
                catalog
                    .rows("plugins")
                    .filter(|row| row.text().contains("{vault://"))
                    .map(|row| (row.id, Some(row))),
            );
        }
        let mut unknown = false;
        for (id, row) in changed {
            let typed = row.and_then(|row| row.typed::<PluginRow>());
            let disabled = typed.filter(|typed| !typed.enabled);
            if let Some(route) = disabled.and_then(|typed| shared_route(&typed)) {
                self.disabled_shares.insert(id, route);
            } else {
                self.disabled_shares.remove(&id);
            }
            let built = row.map(|row| BuiltPlugin::of(row, catalog, &self.plugin_services));
            let BuiltPlugin {
                scoped: next,
                problem,
            } = built.unwrap_or_default();
            if problem.is_some() || self.problems.contains_key(&id) {
                let problems = Arc::make_mut(&mut self.problems);
                problems.remove(&id);
                problems.extend(problem.map(|problem| (id, problem)));
            }
            let before = self.instances.remove(&id).flatten();
            if let Some(before) = &before {
                let name = before.instance.descriptor.name;
                unknown |= name == UNKNOWN.name;
                let by_scope = self.by_name.entry(name).or_default();
                by_scope.remove(before);
                if by_scope.is_empty() {
                    self.by_name.remove(name);
                }
            }
            if let Some(next) = &next {
                self.by_name
                    .entry(next.instance.descriptor.name)
                    .or_default()
                    .insert(next);
            }
            [&before, &next]
                .into_iter()
                .flatten()
                .for_each(|scoped| touched.plugin(scoped));
            if row.is_some() {
                self.instances.insert(id, next);
            }
        }
        if unknown {
            // Unknown plugins share one slot, so several may have had the same scope. The last one
            // replaced the others.
            let mut left = self
                .instances
                .values()
                .flatten()
                .filter(|scoped| scoped.instance.descriptor.name == UNKNOWN.name)
                .peekable();
            if left.peek().is_some() {
                let by_scope = self.by_name.entry(UNKNOWN.name).or_default();
                *by_scope = InstancesByScope::default();
                left.for_each(|scoped| by_scope.insert(scoped));
            }
        }

        if touched.global {
            self.routes.set_global(|is_stream| {
                GlobalPlugins::new(&self.by_name, &self.plugin_services, is_stream)
            });
        }
        for id in &touched.services {
            self.service_plugins.remove(&(*id, false));
            self.service_plugins.remove(&(*id, true));
        }
    }

    fn services(
        &mut self,
        catalog: &Catalog,
        certificates: &certificates::Certificates,
        upstreams: BalancersByName,
        touched: &mut OutdatedRoutes,
    ) {
        let mut changed: AHashMap<Uuid, Option<&Arc<Row>>> = catalog
            .changes(&self.last, "services")
            .into_iter()
            .collect();
        // services' TLS options also depend on these rows
        let same_terms = !differ(catalog, &self.last, &["certificates", "ca_certificates"])
            && !tag_mistakes::differ_in_upstreams(&self.last, catalog);
        let same_upstreams = Arc::ptr_eq(&self.destinations.upstreams, &upstreams);
        self.destinations.upstreams = upstreams;
        if !same_terms || !same_upstreams {
            for row in catalog.rows("services") {
                let stays = self.services.get(&row.id).is_some_and(|entry| {
                    let same_terms = same_terms || entry.own_tls().is_none();
                    same_terms
                        && entry
                            .destination
                            .same(&self.destinations.of(&entry.service.host))
                });
                if !stays {
                    changed.insert(row.id, Some(row));
                }
            }
        }
        for (id, row) in changed {
            touched.services.insert(id);
            let Some(service) = row.and_then(|row| row.typed::<Service>()) else {
                self.services.remove(&id);
                continue;
            };
            let destination = self.destinations.of(&service.host);
            let entry = ServiceEntry::new(
                service,
                self.plugin_services.accounts.of(id),
                destination,
                catalog,
                certificates,
                &self.defaults,
                &mut self.tls,
            );
            self.services.insert(&id, Arc::new(entry));
        }
    }

    fn routes(&mut self, catalog: &Catalog, touched: &OutdatedRoutes) {
        let mut changed: AHashMap<Uuid, Option<&Arc<Row>>> =
            catalog.changes(&self.last, "routes").into_iter().collect();
        if touched.global {
            // The log must say which stream routes the change closes, or doesn't protect.
            let streams = self.stream_routes.iter();
            changed.extend(streams.map(|id| (*id, catalog.get("routes", id))));
        }
        let of_services = touched
            .services
            .iter()
            .flat_map(|id| catalog.children("routes", "service", *id));
        changed.extend(of_services.map(|row| (row.id, Some(row))));
        changed.extend(
            touched
                .routes
                .iter()
                .map(|id| (*id, catalog.get("routes", id))),
        );
        for (id, row) in changed {
            self.stream_routes.remove(&id);
            match row.and_then(|row| self.put(row)) {
                Some(index) => self.check_stream_route(index),
                None => self.take(&id),
            }
        }
    }

    /// Adds or replaces a route. Returns its index, or `None` if it is not served.
    fn put(&mut self, row: &Arc<Row>) -> Option<usize> {
        if let Some(&index) = self.indexes.get(&row.id)
            && let Some(known) = self.routes.source(index)
            && known.route.is_of(row)
        {
            // only its service or plugins have changed
            let options = RouteOptions::of_source(known);
            let source = self.source(row, options)?;
            self.routes.set_source(index, Some(source));
            return Some(index);
        }
        let Some(route) = row.typed_once::<Route>() else {
            tracing::error!(route = %row.id, "route ignored: this version cannot read it");
            return None;
        };
        let source = self.source(row, RouteOptions::of_route(&route, self.flavor))?;
        let used = self.indexes.len();
        let index = *self
            .indexes
            .entry(row.id)
            .or_insert_with(|| self.free.pop().unwrap_or(used));
        self.weighted_routes.set(index, Some(&route));
        self.router
            .set(index, route.listeners.is_none().then_some(&*route));
        self.listeners.set_route(index, Some(&route));
        self.routes.set_source(index, Some(source));
        Some(index)
    }

    /// A route with its service and plugins; `None` if the service is missing or disabled.
    fn source(&mut self, row: &Arc<Row>, options: RouteOptions) -> Option<RouteSource> {
        let mut service = match options.service {
            None => None,
            Some(id) => Some(
                self.services
                    .get(&id)
                    .filter(|entry| entry.service.enabled)
                    .cloned()?,
            ),
        };

        // A mistake in the route's own tags closes a copy of the service, and no other route.
        if let Some(entry) = &mut service
            && tag_mistakes::closes(row, &entry.service)
        {
            Arc::make_mut(entry).is_closed = true;
        }

        let is_stream = !options.protocols.is_http();
        Some(RouteSource {
            service,
            plugins: self.own_plugins(row.id, options.service, is_stream),
            protocols: options.protocols,
            rewrite: options.rewrite,
            buffers: options.buffers,
            route: LazyRoute::new(row),
        })
    }

    /// If this is a stream route, remembers it and logs the protection that it lacks.
    fn check_stream_route(&mut self, index: usize) {
        let source = self.routes.source(index);
        let Some(source) = source.filter(|source| !source.protocols.is_http()) else {
            return;
        };
        let (id, service) = (source.route.id, RouteOptions::of_source(source).service);
        self.stream_routes.insert(id);

        let own = self.own_plugins(id, service, false);
        let for_requests = self.routes.global(false).plan_with(own.as_deref());
        if let Some(entry) = self.routes.get(index) {
            entry.log_missing_guards(&for_requests);
        }
    }

    fn take(&mut self, id: &Uuid) {
        if let Some(index) = self.indexes.remove(id) {
            self.router.set(index, None);
            self.weighted_routes.set(index, None);
            self.listeners.set_route(index, None);
            self.routes.set_source(index, None);
            self.free.push(index);
        }
    }

    /// The plugins that name a route or its service. Most routes have none.
    fn own_plugins(
        &mut self,
        route: Uuid,
        service: Option<Uuid>,
        is_stream: bool,
    ) -> Option<Arc<OwnPlugins>> {
        let by_name = &self.by_name;
        let collect = |route| {
            PlanPart::new(by_name, &self.plugin_services, |plugin| {
                plugin.own_levels(route, service, is_stream)
            })
        };
        if by_name
            .values()
            .any(|plugin| plugin.applies_to(Some(route), None))
        {
            return Some(Arc::new(OwnPlugins::of_route(collect(Some(route)))));
        }

        let key = (service?, is_stream);
        if let Some(shared) = self.service_plugins.get(&key) {
            return Some(Arc::clone(shared));
        }
        let shared = Arc::new(OwnPlugins::of_service(collect(None))?);
        self.service_plugins.insert(key, Arc::clone(&shared));
        Some(shared)
    }
}

/// Whether the rows of these entities, or the secrets in them, may differ between two catalogs.
fn differ(one: &Catalog, other: &Catalog, entities: &[&str]) -> bool {
    !(entities.iter().all(|entity| one.same_rows(other, entity)) && one.same_vaults(other))
}

impl OutdatedRoutes {
    /// Marks what depends on a plugin configuration that was added, changed or removed.
    fn plugin(&mut self, scoped: &ScopedInstance) {
        match (scoped.route, scoped.service) {
            (Some(route), _) => drop(self.routes.insert(route)),
            (None, Some(service)) => drop(self.services.insert(service)),
            (None, None) => self.global = true,
        }
    }
}
