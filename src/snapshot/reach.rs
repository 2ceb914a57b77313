//! Which requests a plugin would run on if it was saved, and which routes a change opens or closes.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use uuid::Uuid;

use crate::catalog::{Catalog, Row};
use crate::model::{PluginRow, Route};
use crate::plugin::{Descriptor, Purpose};
use crate::plugins::plugin;
use crate::router::{Router, RouterBuilder, RouterFlavor, RouterInput};
use crate::snapshot::effective::RouteAccess;
use crate::snapshot::plan::{InstancesByScope, ScopedInstance};
use crate::snapshot::probes::{COMMON_METHODS, probes};
use crate::snapshot::{PluginPlan, RouteEntry, Snapshot};

/// The scope of a plugin: route, service, consumer and consumer group.
pub type PluginScope = [Option<Uuid>; 4];

/// A plugin that isn't saved yet, among the other configurations with its name.
pub struct PluginReach {
    descriptor: &'static Descriptor,
    all: InstancesByScope,
}

pub fn scope_of(row: &PluginRow) -> PluginScope {
    [row.route, row.service, row.consumer, row.consumer_group].map(|key| Some(key?.id))
}

impl PluginReach {
    /// The plugin replaces the one with its ID. It must be one that can reject requests.
    pub fn new(
        snapshot: &Snapshot,
        descriptor: &'static Descriptor,
        id: Uuid,
        scope: PluginScope,
    ) -> Self {
        let rows = snapshot.catalog.rows("plugins");
        let others = rows
            .filter_map(|row| row.typed::<PluginRow>())
            .filter(|row| row.name == descriptor.name && row.enabled && row.id != id)
            .map(|row| (row.id, scope_of(&row)));
        let mut all = InstancesByScope::default();
        for (id, scope) in others.chain([(id, scope)]) {
            add_placeholder(&mut all, descriptor, id, scope);
        }
        Self { descriptor, all }
    }

    /// The ID of the configuration that runs for a consumer on a route.
    pub fn pick(
        &self,
        entry: &RouteEntry,
        consumer: Option<Uuid>,
        groups: &[Uuid],
    ) -> Option<Uuid> {
        let service = entry.service.as_ref().map(|service| service.service.id);
        let plugins = [(self.descriptor, &self.all)].into_iter();
        let plan = PluginPlan::new(plugins, Some(entry.route.id), service);
        let picked = plan.plugins.first();
        let picked = picked.and_then(|planned| planned.pick(consumer, groups));
        picked.map(|instance| instance.id)
    }
}

/// Real instances would connect to Redis.
fn add_placeholder(
    all: &mut InstancesByScope,
    descriptor: &'static Descriptor,
    id: Uuid,
    [route, service, consumer, group]: PluginScope,
) {
    if let Some(instance) = descriptor.unusable(descriptor.name, id) {
        all.insert(&ScopedInstance {
            route,
            service,
            consumer,
            group,
            instance,
        });
    }
}

/// The routes that a change makes public, and those that it closes to everybody.
pub fn opened_and_closed<'a>(before: &Catalog, after: &'a Catalog) -> [Vec<&'a Arc<Row>>; 2] {
    let (old, new) = (AccessPlugins::of(before), AccessPlugins::of(after));
    let (mut opened, mut closed) = (Vec::new(), Vec::new());
    for route in after.rows("routes") {
        let Some(former) = before.get("routes", &route.id) else {
            continue;
        };
        let (was, is) = (old.access(former), new.access(route));
        if is.is_public && !was.is_public {
            opened.push(route);
        } else if is.is_closed && !was.is_closed {
            closed.push(route);
        }
    }
    [opened, closed]
}

/// Protected routes whose requests a change sends to a public route of the same service, each with
/// that route.
pub fn bypassed<'a>(before: &'a Catalog, after: &'a Catalog) -> Vec<[&'a Arc<Row>; 2]> {
    if before.same_rows(after, "routes") {
        return Vec::new();
    }
    let (old, new) = (AccessPlugins::of(before), AccessPlugins::of(after));
    let changed = [(before, after), (after, before)]
        .into_iter()
        .flat_map(|(own, other)| {
            let is_same = |row: &Arc<Row>| {
                other
                    .get("routes", &row.id)
                    .is_some_and(|same| Arc::ptr_eq(row, same))
            };
            own.rows("routes").filter(move |row| !is_same(row))
        });
    let mut services: HashSet<Uuid> = changed.filter_map(|row| service_of(row)).collect();
    services.retain(|id| {
        after
            .children("routes", "service", *id)
            .any(|route| new.access(route).is_public)
    });
    let routers = LazyCell::new(|| [before, after].map(CatalogRouter::of));
    let mut found = Vec::new();
    for service in services {
        let routes = before.children("routes", "service", service);
        for route in routes.filter(|route| !old.access(route).is_public) {
            let other = successors(route, &routers).into_iter().find(|other| {
                other.id != route.id
                    && service_of(other) == Some(service)
                    && new.access(other).is_public
            });
            found.extend(other.map(|other| [route, other]));
        }
    }
    found
}

/// The routes that get the requests of a route after a change.
fn successors<'a>(route: &Row, [before, after]: &[CatalogRouter<'a>; 2]) -> Vec<&'a Arc<Row>> {
    let mut found = Vec::new();
    for probe in route
        .typed()
        .and_then(|route| probes(&route))
        .unwrap_or_default()
    {
        let mut request = RouterInput::of(&probe.exchange);
        for method in COMMON_METHODS {
            request.method = method;
            if before.find(&request).is_some_and(|own| own.id == route.id) {
                found.extend(after.find(&request));
            }
        }
    }
    found
}

fn service_of(route: &Row) -> Option<Uuid> {
    Some(route.typed::<Route>()?.service?.id)
}

/// Routes requests with a configuration that isn't in effect.
struct CatalogRouter<'a> {
    router: Router,
    routes: Vec<&'a Arc<Row>>,
}

impl<'a> CatalogRouter<'a> {
    fn of(catalog: &'a Catalog) -> Self {
        let routes = Vec::from_iter(catalog.rows("routes").filter(|route| {
            let service = service_of(route).and_then(|id| catalog.get("services", &id));
            service.is_none_or(|service| !service.is_disabled())
        }));
        let mut builder = RouterBuilder::new(RouterFlavor::default());
        for (index, route) in routes.iter().enumerate() {
            builder.set(index, route.typed().as_deref());
        }
        Self {
            router: builder.router(),
            routes,
        }
    }

    fn find(&self, request: &RouterInput<'_>) -> Option<&'a Arc<Row>> {
        self.routes
            .get(self.router.find(request)?.route_index)
            .copied()
    }
}

/// The plugins of a configuration that decide whether routes are public.
struct AccessPlugins<'a> {
    catalog: &'a Catalog,
    /// In the order in which they run.
    plugins: Vec<(&'static Descriptor, InstancesByScope)>,
    rows: HashMap<Uuid, (Arc<PluginRow>, &'static Descriptor)>,
}

impl<'a> AccessPlugins<'a> {
    fn of(catalog: &'a Catalog) -> Self {
        let (mut by_name, mut rows) = (HashMap::new(), HashMap::new());
        let plugins = catalog.rows("plugins");
        for row in plugins.filter_map(|row| row.typed::<PluginRow>()) {
            let Some(descriptor) = plugin(&row.name) else {
                continue;
            };
            let authenticates = matches!(descriptor.purpose, Purpose::Authentication(_));
            let decides = descriptor.may_identify
                || descriptor.admission.is_some()
                || descriptor.replaces_upstream;
            if row.enabled && (authenticates || decides) {
                let (_, all) = by_name
                    .entry(descriptor.name)
                    .or_insert_with(|| (descriptor, InstancesByScope::default()));
                add_placeholder(all, descriptor, row.id, scope_of(&row));
                rows.insert(row.id, (row, descriptor));
            }
        }
        let mut plugins = Vec::from_iter(by_name.into_values());
        plugins.sort_by_key(|(plugin, _)| (Reverse(plugin.priority), plugin.name));
        Self {
            catalog,
            plugins,
            rows,
        }
    }

    fn access(&self, route: &Row) -> RouteAccess {
        let plugins = self.plugins.iter().map(|(plugin, all)| (*plugin, all));
        let plan = PluginPlan::new(plugins, Some(route.id), service_of(route));
        let running = plan.plugins.iter().filter_map(|planned| {
            let (row, descriptor) = self.rows.get(&planned.pick(None, &[])?.id)?;
            Some((&**row, *descriptor))
        });
        let terminates = |anonymous: &str| plan.terminates(anonymous, self.catalog);
        RouteAccess::of(running, terminates)
    }
}
