//! Finds the other plugins that run on a route, from their rows.

use std::sync::Arc;

use troop_model::{PluginRow, Route};
use troop_plugin::inner::RouteHandle;
use troop_plugin::{ConfigView, Purpose, registry};
use uuid::Uuid;

const LOGIN_PLUGIN: &str = "ai-mcp-oauth2";

/// The routes that a plugin is configured for.
#[derive(Clone, Copy)]
pub struct PluginScope {
    route: Option<Uuid>,
    service: Option<Uuid>,
}

impl PluginScope {
    /// The scopes of all enabled plugins of some kind.
    pub fn of_all(
        configuration: &(dyn ConfigView + 'static),
        is_wanted: fn(&PluginRow) -> bool,
    ) -> Vec<Self> {
        let rows = configuration.all::<PluginRow>();
        let wanted = rows.iter().filter(|row| row.enabled && is_wanted(row));
        wanted.map(|row| Self::of(row)).collect()
    }

    pub fn of(row: &PluginRow) -> Self {
        Self {
            route: row.route.as_ref().map(|route| route.id),
            service: row.service.as_ref().map(|service| service.id),
        }
    }

    /// The same scope, but also with the service of its route. [`Self::overlaps`] needs that.
    pub fn with_service_of_route(mut self, configuration: &(dyn ConfigView + 'static)) -> Self {
        let route = self.route.and_then(|id| configuration.get::<Route>(id));
        let service = route.and_then(|route| route.service);
        self.service = self.service.or(service.map(|service| service.id));
        self
    }

    /// Whether both scopes can have a route in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self.route, other.route) {
            (Some(own), Some(other)) => own == other,
            _ => self.is_global() || other.is_global() || self.service == other.service,
        }
    }

    fn is_global(&self) -> bool {
        self.route.is_none() && self.service.is_none()
    }

    pub fn covers(&self, handle: &RouteHandle) -> bool {
        let service = handle.service.as_ref().map(|service| service.id);
        self.route.is_none_or(|id| id == handle.route.id)
            && self.service.is_none_or(|id| Some(id) == service)
    }
}

/// The `ai-mcp-oauth2` that runs on a route.
pub fn login_of(
    route: &RouteHandle,
    configuration: &(dyn ConfigView + 'static),
) -> Option<Arc<PluginRow>> {
    let rows = configuration.all::<PluginRow>().into_iter();
    rows.filter(|row| row.enabled && row.name == LOGIN_PLUGIN && PluginScope::of(row).covers(route))
        .max_by_key(|row| (row.route.is_some(), row.service.is_some()))
}

/// The headers from which an authentication plugin may read a credential, besides `Authorization`
/// and `Cookie`.
pub fn credential_headers(row: &PluginRow) -> Vec<&str> {
    let Some(plugin) = registry::plugin(&row.name) else {
        return Vec::new();
    };

    let mut names = plugin.properties.credential_headers(&row.config);
    if matches!(plugin.purpose, Purpose::Authentication(_)) {
        names.push("Proxy-Authorization");
    }
    names
}
