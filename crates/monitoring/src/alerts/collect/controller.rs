//! Asks the nodes whether their ingress controller is stuck.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use troop_admin_core::all_nodes::{self, NodeQuery};
use troop_admin_core::context::AdminContext;
use troop_admin_core::controller_obstacles::ControllerObstacles;

use crate::alerts::alert::Alert;
use crate::alerts::rules;
use crate::alerts::state::AlertRound;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ControllerQuery;

/// What a node's controller can't do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ControllerFailures {
    /// The cause of each failure.
    pub causes: BTreeMap<String, String>,
}

impl NodeQuery for ControllerQuery {
    const NAME: &'static str = "controller_failures";
    type Response = ControllerFailures;

    fn respond(self, context: &AdminContext) -> ControllerFailures {
        ControllerFailures {
            causes: ControllerObstacles::of(&context.services).lasting(),
        }
    }
}

pub async fn alerts(context: &Arc<AdminContext>, round: &AlertRound) -> Vec<Alert> {
    // This option is set exactly if the controller runs.
    if !context.options.respects_owners {
        return Vec::new();
    }

    let failures = all_nodes::ask(context, ControllerQuery).await;
    rules::controller::alerts(&failures.responses, round)
}
