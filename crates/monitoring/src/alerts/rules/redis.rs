//! Nodes that can't connect to a Redis server, or whose commands keep failing.

use std::collections::BTreeSet;

use super::AlertRule;
use crate::alerts::alert::{Alert, AlertEntity};
use crate::alerts::cause::dependents::redis_plugins;
use crate::alerts::state::AlertRound;

pub fn alerts(round: &AlertRound) -> Vec<Alert> {
    let alerts = round.reports.iter().filter_map(|(node, report)| {
        let (missing, failing) = (&report.missing_redis, &report.failing_redis);
        let mut problems = Vec::new();
        if !missing.is_empty() {
            let servers = missing.iter().map(|server| match failing.get(server) {
                Some(reason) => format!("{server}: {reason}"),
                None => server.clone(),
            });
            let servers = Vec::from_iter(servers).join(", ");
            problems.push(format!("can't connect to Redis ({servers})"));
        }
        for (server, reason) in failing {
            if !missing.contains(server) {
                problems.push(format!("gets errors from Redis ({server}: {reason})"));
            }
        }
        if problems.is_empty() {
            return None;
        }
        let mut alert = round.open(AlertRule::Redis, AlertEntity::node(node));
        alert.message = format!("{} {}", node.name, problems.join(" and "));
        let effect = "each node counts its rate limits by itself, and other plugins may fail";
        let servers: BTreeSet<&String> = missing.iter().chain(failing.keys()).collect();
        let plugins = Vec::from_iter(redis_plugins(&round.catalog, &servers));
        alert.detail = Some(match plugins.is_empty() {
            true => effect.to_owned(),
            false => format!("{effect}; check {}", plugins.join(", ")),
        });
        alert.extent.show("servers", servers);
        alert.extent.show("plugins", plugins);
        Some(alert)
    });
    alerts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::collect::report::NodeReport;
    use crate::alerts::testing::{node, round_with};

    #[test]
    fn a_redis_that_rejects_commands_is_an_alert() {
        let report = NodeReport {
            failing_redis: [("db:6379".to_owned(), "OOM".to_owned())].into(),
            ..NodeReport::default()
        };
        let reports = [(node("a"), report), (node("b"), NodeReport::default())];
        let alerts = alerts(&round_with(&reports));
        let messages = Vec::from_iter(alerts.iter().map(|alert| alert.message.as_str()));
        assert_eq!(messages, ["gw-a gets errors from Redis (db:6379: OOM)"]);
    }

    #[test]
    fn a_missing_redis_is_named_with_the_reason() {
        let report = NodeReport {
            missing_redis: vec!["db:1".to_owned()],
            failing_redis: [("db:1".to_owned(), "timeout".to_owned())].into(),
            ..NodeReport::default()
        };
        let alerts = alerts(&round_with(&[(node("a"), report)]));
        assert_eq!(
            alerts[0].message,
            "gw-a can't connect to Redis (db:1: timeout)"
        );
    }
}
