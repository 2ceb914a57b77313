//! What a plugin has seen on its routes, for an endpoint of the Admin API and for alerts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use troop_model::Consumer;
use uuid::Uuid;

use crate::inner::PluginRoute;
use crate::lint::Mistake;
use crate::{ConfigView, Services, now};

/// For how long a problem is reported after it was last noted.
const NOTED_FOR: Duration = Duration::from_secs(120);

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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteProblemKind {
    McpServerFailing,
    McpToolChanged,
    McpNameCollision,
    McpUnmatchedRule,
    McpWebhookFailing,
    ProcessorSkipped,
}

/// The problems that plugins have met in requests that succeeded nevertheless.
#[derive(Default)]
pub struct NotedProblems(Mutex<HashMap<(Uuid, RouteProblemKind), (Instant, String)>>);

impl NotedProblems {
    /// Those of this node.
    pub fn of(services: &Services) -> Arc<Self> {
        services.shared.get(Self::default)
    }

    /// Keeps the last cause of each kind for a route.
    pub fn note(&self, route: Uuid, kind: RouteProblemKind, cause: String) {
        self.0.lock().insert((route, kind), (now(), cause));
    }

    /// The problems of the last two minutes. Earlier ones are forgotten.
    pub fn recent(&self) -> Vec<RouteProblem> {
        let mut noted = self.0.lock();
        noted.retain(|_, (at, _)| at.elapsed() < NOTED_FOR);

        let problems = noted
            .iter()
            .map(|(&(route, kind), (_, cause))| RouteProblem {
                route,
                kind,
                items: vec![cause.clone()],
            });
        problems.collect()
    }
}
