//! Which requests a plugin would run on if it was saved.

use troop_model::PluginRow;
use troop_plugin::{Descriptor, Instance};
use uuid::Uuid;

use crate::plan::{InstancesByScope, ScopedInstance};
use crate::streams::PluginTraffic;
use crate::{PluginPlan, RouteEntry, Snapshot};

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
            let placeholder = descriptor.unusable(descriptor.name, id);
            add_placeholder(&mut all, placeholder, scope, PluginTraffic::REQUESTS);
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
        let picked = plan.plugins.first().filter(|_| entry.route.is_http());
        let picked = picked.and_then(|planned| planned.pick(consumer, groups));
        picked.map(|instance| instance.id)
    }
}

/// Real instances would connect to Redis.
pub(super) fn add_placeholder(
    all: &mut InstancesByScope,
    placeholder: Option<Instance>,
    [route, service, consumer, group]: PluginScope,
    traffic: PluginTraffic,
) {
    if let Some(instance) = placeholder {
        all.insert(&ScopedInstance {
            route,
            service,
            consumer,
            group,
            traffic,
            instance,
        });
    }
}
