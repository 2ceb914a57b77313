//! Canary releases that nodes have rolled back.

use std::collections::BTreeMap;

use troop_declarative::match_existing::label;
use uuid::Uuid;

use super::AlertRule;
use crate::alerts::alert::{Alert, AlertEntity};
use crate::alerts::state::AlertRound;

pub fn alerts(round: &AlertRound) -> Vec<Alert> {
    let mut plugins = BTreeMap::<Uuid, Vec<&str>>::new();
    for (node, report) in round.reports.iter() {
        for id in &report.rolled_back {
            plugins.entry(*id).or_default().push(&node.name);
        }
    }
    let alerts = plugins.into_iter().filter_map(|(id, nodes)| {
        let row = round.catalog.get("plugins", &id)?;
        let mut alert = round.open(AlertRule::Canary, AlertEntity::of(row));
        alert.message = format!("{} was rolled back", label(row, &round.catalog));
        alert.detail = Some(
            "too many requests of the new version failed, so the old one gets all requests; to \
             continue the release, change the plugin's configuration; to end it, disable the plugin"
                .to_owned(),
        );
        alert.extent.show("nodes", nodes);
        Some(alert)
    });
    alerts.collect()
}
