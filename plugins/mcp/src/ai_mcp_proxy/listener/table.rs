//! Remembers the sources of a plugin's routes until the configuration changes.

use std::sync::{Arc, Weak};

use ahash::AHashMap;
use arc_swap::ArcSwapOption;
use troop_plugin::inner::{self, PluginRoute};
use troop_plugin::{ConfigView, Exchange};
use uuid::Uuid;

use super::sources::Source;
use crate::ai_mcp_proxy::config::PLUGIN_NAME;
use crate::kit::error::{RpcError, RpcResult};

/// Finds the sources of a route among all routes that have this plugin.
type FindSources =
    fn(&PluginRoute, &[PluginRoute], &(dyn ConfigView + 'static)) -> Vec<Arc<Source>>;

pub struct SourceTable {
    /// ID of the plugin row.
    plugin: Uuid,
    find: FindSources,
    known: ArcSwapOption<SourcesByRoute>,
}

struct SourcesByRoute {
    configuration: Weak<dyn ConfigView>,
    routes: AHashMap<Uuid, Arc<[Arc<Source>]>>,
}

impl SourceTable {
    pub fn new(plugin: Uuid, find: FindSources) -> Self {
        Self {
            plugin,
            find,
            known: ArcSwapOption::empty(),
        }
    }

    /// The sources of the request's route.
    pub fn get(&self, x: &Exchange) -> RpcResult<Arc<[Arc<Source>]>> {
        let route = x.route.as_ref().map(|route| route.id);
        self.of_route(route.unwrap_or_default(), x)
    }

    /// The sources that a route has in the configuration of `x`.
    pub fn of_route(&self, route: Uuid, x: &Exchange) -> RpcResult<Arc<[Arc<Source>]>> {
        if let Some(known) = &*self.known.load()
            && std::ptr::addr_eq(known.configuration.as_ptr(), Arc::as_ptr(&x.configuration))
        {
            return known.get(route);
        }

        let all = inner::sender(x)?.routes_with(x, PLUGIN_NAME);
        let own_routes = all.iter().filter(|(_, plugin)| plugin.id == self.plugin);
        let routes = own_routes.map(|own| {
            let sources = (self.find)(own, &all, &*x.configuration);
            (own.0.route.id, sources.into())
        });
        let found = Arc::new(SourcesByRoute {
            configuration: Arc::downgrade(&x.configuration),
            routes: routes.collect(),
        });
        self.known.store(Some(Arc::clone(&found)));
        found.get(route)
    }
}

impl SourcesByRoute {
    fn get(&self, route: Uuid) -> RpcResult<Arc<[Arc<Source>]>> {
        let sources = self.routes.get(&route).cloned();
        sources.ok_or_else(|| RpcError::new(500, "The listener has no route"))
    }
}
