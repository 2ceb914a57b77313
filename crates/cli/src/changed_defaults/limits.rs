//! Changed defaults about where rate limits are counted.

use super::{ChangedDefault, Gateway};

const PLUGINS: [&str; 5] = [
    "ai-rate-limiting-advanced",
    "rate-limiting",
    "rate-limiting-advanced",
    "response-ratelimiting",
    "service-protection",
];

pub(super) const DEFAULTS: &[ChangedDefault] = &[ChangedDefault {
    name: "shared-limits",
    behavior: "In a cluster, a limit without a policy or strategy is shared after its next sync.",
    step: "To keep it separate on each node, write local into your file.",
    affected: local_limits_in_a_cluster,
}];

fn local_limits_in_a_cluster(gateway: &Gateway<'_>) -> Vec<String> {
    gateway.plugins_where(&PLUGINS, |plugin| {
        let is_local = plugin.config["policy"] == "local" || plugin.config["strategy"] == "local";
        is_local && gateway.settings.shares_limits()
    })
}
