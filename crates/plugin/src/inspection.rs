//! What a plugin has seen on its routes, for an endpoint of the Admin API and for alerts.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use troop_model::Consumer;
use uuid::Uuid;

use crate::inner::PluginRoute;
use crate::lint::Mistake;
use crate::{ConfigView, Services};

/// See [`Plugin::INSPECTION`](crate::Plugin::INSPECTION). The functions may block.
#[derive(Clone, Copy)]
pub struct RouteInspection {
    /// Of the endpoint, with `{routes}` for the route.
    pub path: &'static str,
    pub summary: &'static str,
    /// What this node knows about a route. Nodes of other versions read it.
    pub report: fn(&InspectedRoutes, Uuid) -> Value,
    /// The response for a route and perhaps a consumer, from the reports of all nodes. `None` if
    /// the plugin doesn't run on the route.
    pub show: fn(&InspectedRoutes, Uuid, Option<Arc<Consumer>>, Vec<Value>) -> Option<Value>,
    /// Called every few seconds.
    pub problems: fn(&InspectedRoutes) -> Vec<RouteProblem>,
}

/// See [`Plugin::LINT_ROUTES`](crate::Plugin::LINT_ROUTES). It gets all routes on which the plugin
/// runs, and returns each mistake with the ID of its plugin row.
pub type LintRoutes = fn(Vec<PluginRoute>, &(dyn ConfigView + 'static)) -> Vec<(Uuid, Mistake)>;

/// All routes on which a plugin runs.
pub struct InspectedRoutes {
    pub services: Arc<Services>,
    pub configuration: Arc<dyn ConfigView>,
    pub routes: Vec<PluginRoute>,
}

/// Something that opens an alert about a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteProblem {
    pub route: Uuid,
    pub kind: RouteProblemKind,
    /// The affected tools or names, or the cause of a failure.
    pub items: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteProblemKind {
    McpServerFailing,
    McpToolChanged,
    McpNameCollision,
    McpUnmatchedRule,
    McpWebhookFailing,
}
