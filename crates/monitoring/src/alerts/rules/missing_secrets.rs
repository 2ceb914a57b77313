//! Entities that are unusable, because the node's file has a placeholder instead of their secret.

use troop_declarative::match_existing::label;
use troop_declarative::secrets::MISSING_SECRET_TAG;

use super::{AlertRule, MAX_NAMED};
use crate::alerts::alert::{Alert, AlertEntity, AlertSeverity};
use crate::alerts::state::AlertRound;

pub fn alerts(round: &AlertRound) -> Vec<Alert> {
    let catalog = &round.catalog;
    let (tagged, _) = catalog.tagged(Some(MISSING_SECRET_TAG), None, MAX_NAMED);
    let rows = tagged.iter();
    let rows = rows.filter_map(|tagged| catalog.get(tagged.entity_name, &tagged.entity_id));

    let alerts = rows.map(|row| {
        let mut alert = round.open(AlertRule::Credential, AlertEntity::of(row));
        alert.severity = AlertSeverity::Failing;
        alert.message = format!("{} has no secret", label(row, catalog));
        let detail = "declarative_config has a placeholder for it, as a viewer's dump does; write \
            the secret into the file, and reload";
        alert.detail = Some(detail.to_owned());
        alert
    });
    alerts.collect()
}
