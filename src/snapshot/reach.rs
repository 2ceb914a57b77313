//! Which requests a plugin would run on if it was saved, and which routes a change makes public.

use std::collections::HashMap;
use std::sync::Arc;

use uuid::Uuid;

use crate::catalog::{Catalog, Row};
use crate::model::{PluginRow, Route};
use crate::plugin::{Descriptor, Purpose};
use crate::plugins::plugin;
use crate::snapshot::effective::RouteAccess;
use crate::snapshot::plan::{InstancesByScope, ScopedInstance};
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

/// The routes that need a credential in one configuration, but not in the next.
pub fn made_public<'a>(before: &Catalog, after: &'a Catalog) -> Vec<&'a Arc<Row>> {
    let (old, new) = (AccessPlugins::of(before), AccessPlugins::of(after));
    let opened = after.rows("routes").filter(|route| {
        let former = before.get("routes", &route.id);
        former.is_some_and(|former| !old.is_public(former)) && new.is_public(route)
    });
    opened.collect()
}

/// The plugins of a configuration that decide whether routes are public.
struct AccessPlugins<'a> {
    catalog: &'a Catalog,
    by_name: HashMap<&'static str, (&'static Descriptor, InstancesByScope)>,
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
            if row.enabled && (authenticates || descriptor.admission.is_some()) {
                let (_, all) = by_name
                    .entry(descriptor.name)
                    .or_insert_with(|| (descriptor, InstancesByScope::default()));
                add_placeholder(all, descriptor, row.id, scope_of(&row));
                rows.insert(row.id, (row, descriptor));
            }
        }
        Self {
            catalog,
            by_name,
            rows,
        }
    }

    fn is_public(&self, route: &Row) -> bool {
        let service = route.typed::<Route>().and_then(|route| route.service);
        let plugins = self.by_name.values().map(|(plugin, all)| (*plugin, all));
        let plan = PluginPlan::new(plugins, Some(route.id), service.map(|key| key.id));
        let running = plan.plugins.iter().filter_map(|planned| {
            let (row, descriptor) = self.rows.get(&planned.pick(None, &[])?.id)?;
            Some((&**row, *descriptor))
        });
        let terminates = |anonymous: &str| plan.terminates(anonymous, self.catalog);
        RouteAccess::of(running, terminates).is_public
    }
}
