//! What plugins report about their routes, such as MCP servers or external processors that fail.

use std::collections::{BTreeMap, BTreeSet};

use troop_plugin::inspection::RouteProblemKind;
use uuid::Uuid;

use super::{AlertRule, MAX_NAMED};
use crate::alerts::alert::{Alert, AlertEntity};
use crate::alerts::state::AlertRound;

pub fn alerts(round: &AlertRound) -> Vec<Alert> {
    let mut problems = BTreeMap::<(Uuid, RouteProblemKind), BTreeSet<&str>>::new();
    for problem in round
        .reports
        .iter()
        .flat_map(|(_, report)| &report.route_problems)
    {
        let items = problems.entry((problem.route, problem.kind)).or_default();
        items.extend(problem.items.iter().map(String::as_str));
    }
    let alerts = problems.into_iter().filter_map(|((route, kind), items)| {
        let (rule, problem, advice) = match kind {
            RouteProblemKind::McpServerFailing => (
                AlertRule::McpServerFailing,
                "has an MCP server that is failing",
                "listeners keep its last lists for five minutes",
            ),
            RouteProblemKind::McpToolChanged => (
                AlertRule::McpToolChanged,
                "has new or changed MCP tools",
                "review and approve them in the route's MCP tab",
            ),
            RouteProblemKind::McpNameCollision => (
                AlertRule::McpNameCollision,
                "has MCP servers that list the same names",
                "only the first service by name gets their requests",
            ),
            RouteProblemKind::McpUnmatchedRule => (
                AlertRule::McpUnmatchedRule,
                "has MCP rules that match nothing",
                "correct or remove them in the route's ai-mcp-proxy",
            ),
            RouteProblemKind::McpWebhookFailing => (
                AlertRule::McpWebhookFailing,
                "has a webhook for approvals that is failing",
                "approvers may not know of the calls that wait for them",
            ),
            RouteProblemKind::ProcessorSkipped => (
                AlertRule::ProcessorSkipped,
                "has an external processor that is failing",
                "requests continue without it",
            ),
        };
        let mut alert = round.open(rule, AlertEntity::of(round.catalog.get("routes", &route)?));
        alert.message = format!("{} {problem}", alert.entity.label());
        let named = Vec::from_iter(items.into_iter().take(MAX_NAMED));
        alert.detail = Some(format!("{}; {advice}", named.join(", ")));
        Some(alert)
    });
    alerts.collect()
}
