//! Changes in Kong's tables that a node hasn't taken over.

use super::AlertRule;
use crate::alerts::alert::{Alert, AlertEntity, AlertSeverity};
use crate::alerts::state::AlertRound;

/// `problems` are those of this node. With PostgreSQL, a round has no other node's report.
pub fn alert(problems: &[String], round: &AlertRound) -> Option<Alert> {
    let (node, _) = round.reports.first().filter(|_| !problems.is_empty())?;

    // The alert needs an ID of its own, as the node may be unable to store changes as well.
    let tables = AlertEntity {
        id: format!("{}:takeover", node.id),
        ..AlertEntity::node(node)
    };
    let mut alert = round.open(AlertRule::Store, tables);
    alert.entity = AlertEntity::node(node);

    alert.severity = AlertSeverity::Failing;
    alert.message = format!("{} can't follow a change in Kong's tables", node.name);
    alert.detail = Some(problems.join(". "));
    Some(alert)
}
