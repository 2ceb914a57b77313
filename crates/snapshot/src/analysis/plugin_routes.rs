//! The routes on which a plugin runs.

use std::any::Any;
use std::sync::Arc;

use troop_plugin::inner::{PluginRoute, RouteHandle};

use crate::{RouteEntry, Snapshot};

impl Snapshot {
    /// The HTTP routes on which this plugin runs for clients without a consumer.
    pub fn routes_with(&self, plugin: &str) -> Vec<PluginRoute> {
        let is_global = self.routes.global(false).part.has(plugin);
        let candidates = self.routes.select(|source| {
            is_global
                || source
                    .plugins
                    .as_ref()
                    .is_some_and(|own| own.part.has(plugin))
        });

        let routes = candidates.filter_map(|entry| {
            let planned = entry.plan.plugins.iter().find(|slot| slot.name == plugin)?;
            let instance = planned.pick(None, &[]).filter(|_| entry.route.is_http())?;
            Some((handle(entry), instance.clone()))
        });
        routes.collect()
    }
}

fn handle(entry: &Arc<RouteEntry>) -> RouteHandle {
    let slots = entry.plan.plugins.iter();
    let mut instances = slots.filter_map(|slot| slot.instances().next());
    let erased: Arc<dyn Any + Send + Sync> = entry.clone();
    RouteHandle {
        route: Arc::clone(entry.route.parsed()),
        service: entry.service.as_ref().map(|own| Arc::clone(&own.service)),
        is_guarded: instances.any(|instance| instance.descriptor.guards_route()),
        entry: Arc::downgrade(&erased),
    }
}
