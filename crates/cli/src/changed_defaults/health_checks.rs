//! Changed defaults about when a target gets requests.

use troop_model::{Healthchecks, Upstream};

use super::{ChangedDefault, Gateway};

pub(super) const DEFAULTS: &[ChangedDefault] = &[ChangedDefault {
    name: "passive-recovery",
    behavior: "Targets that passive checks have marked as unhealthy are checked, and can recover.",
    step: "To recover them only by hand, set passive_recovery_interval = 0.",
    affected: upstreams_that_recover,
}];

fn upstreams_that_recover(gateway: &Gateway<'_>) -> Vec<String> {
    let has_only_passive_checks = |checks: &Healthchecks| {
        let active = &checks.active;
        let probes_recover = active.unhealthy.interval > 0.0 && active.healthy.successes > 0;
        checks.passive_tcp_failures() > 0 && !probes_recover
    };

    gateway.entities_where("upstreams", |row| {
        let upstream = row.typed::<Upstream>();
        gateway.settings.passive_recovery_interval > 0.0
            && upstream.is_some_and(|upstream| has_only_passive_checks(&upstream.healthchecks))
    })
}
