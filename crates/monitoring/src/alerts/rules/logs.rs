//! Nodes that have lost log records, metrics or spans.

use std::collections::{BTreeMap, BTreeSet};

use troop_plugin::{LOG_RECORDS, registry};

use super::AlertRule;
use crate::alerts::alert::{Alert, AlertEntity};
use crate::alerts::state::AlertRound;

/// How long lost log records are reported, in milliseconds.
const SHOW_LOST_FOR: u64 = 300_000;
/// How many nodes that no longer report are remembered. Followers come and go without end.
const MAX_SILENT_NODES: usize = 1_000;

/// Log records that nodes have lost, as far as the coordinator has seen.
#[derive(Default)]
pub struct LostLogs {
    /// By node, from its first report on, and by plugin.
    seen: BTreeMap<String, BTreeMap<String, LostRecords>>,
}

#[derive(Clone, Copy, Default)]
struct LostRecords {
    /// Since the node's start.
    count: u64,
    /// Since the alert began.
    new: u64,
    /// When the count last increased, in milliseconds since the Unix epoch.
    at: u64,
}

impl LostLogs {
    pub fn alerts(&mut self, round: &AlertRound) -> Vec<Alert> {
        let now = round.now;
        if self.seen.len() > MAX_SILENT_NODES + round.reports.len() {
            let reporters = BTreeSet::from_iter(round.reports.iter().map(|(node, _)| &node.id));
            self.seen.retain(|id, _| reporters.contains(id));
        }

        let mut alerts = Vec::new();
        for (node, report) in round.reports.iter() {
            let is_first = !self.seen.contains_key(&node.id);
            let seen = self.seen.entry(node.id.clone()).or_default();
            let mut lost = BTreeMap::<&str, u64>::new();
            for (plugin, count) in &report.lost_log_records {
                let records = seen.entry(plugin.clone()).or_default();
                if is_first {
                    records.count = *count;
                }
                // after a restart, the node counts from 0
                let new = count.checked_sub(records.count).unwrap_or(*count);
                records.count = *count;
                if new > 0 {
                    records.new += new;
                    records.at = now;
                }
                if now.abs_diff(records.at) < SHOW_LOST_FOR {
                    lost.insert(plugin, records.new);
                } else {
                    records.new = 0;
                }
            }
            if lost.is_empty() {
                continue;
            }
            let mut alert = round.open(AlertRule::Logs, AlertEntity::node(node));
            let parts = Vec::from_iter(lost.keys().copied().map(lost_data));
            alert.message = format!("{} has lost {}", node.name, parts.join(", "));
            let count: u64 = lost.values().sum();
            alert.detail = Some(format!("{count} lost; the log has the reason"));
            alert.extent.show("lost", lost);
            alerts.push(alert);
        }
        alerts
    }
}

/// What a plugin sends: `spans of zipkin`.
fn lost_data(plugin: &str) -> String {
    let data = registry::plugin(plugin).map_or(LOG_RECORDS, |kind| kind.sends);
    format!("{data} of {plugin}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::alerts::collect::report::NodeReport;
    use crate::alerts::testing::{node, round_with};

    #[test]
    fn old_losses_of_a_node_that_responds_late_are_not_reported() {
        let mut lost = LostLogs::default();
        assert!(lost.alerts(&round_with(&[])).is_empty());
        let report = NodeReport {
            lost_log_records: [("http-log".to_owned(), 5)].into(),
            ..NodeReport::default()
        };
        assert!(lost.alerts(&round_with(&[(node("a"), report)])).is_empty());
    }

    #[test]
    fn lost_metrics_are_not_called_log_records() {
        let mut lost = LostLogs::default();
        lost.alerts(&round_with(&[(node("a"), NodeReport::default())]));
        let report = NodeReport {
            lost_log_records: [("http-log".to_owned(), 1), ("statsd".to_owned(), 1)].into(),
            ..NodeReport::default()
        };
        let alerts = lost.alerts(&round_with(&[(node("a"), report)]));
        let expected = "gw-a has lost log records of http-log, metrics of statsd";
        assert_eq!(alerts[0].message, expected);
    }

    #[test]
    fn lost_log_records_are_reported_when_their_number_increases() {
        let mut lost = LostLogs::default();
        // the first report may be old news, and after a restart, the node counts from 0
        for (count, expected) in [(5, None), (7, Some(2)), (7, Some(2)), (1, Some(3))] {
            let report = NodeReport {
                lost_log_records: [("http-log".to_owned(), count)].into(),
                ..NodeReport::default()
            };
            let alerts = lost.alerts(&round_with(&[(node("a"), report)]));
            let alert = alerts.first();
            let shown = alert.and_then(|alert| json!(alert.extent)["lost"]["http-log"].as_u64());
            assert_eq!(shown, expected, "{count}");
        }
    }
}
