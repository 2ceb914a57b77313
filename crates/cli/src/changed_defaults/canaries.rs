//! Changed defaults about who gets the new version of a canary release.

use troop_model::PluginRow;

use super::{ChangedDefault, Gateway};

pub(super) const DEFAULTS: &[ChangedDefault] = &[ChangedDefault {
    name: "canary-consumer-groups",
    behavior: "The groups of a canary cover consumer groups as well as ACL groups.",
    step: "If groups of both kinds share a name by accident, rename one.",
    affected: canaries_with_consumer_groups,
}];

fn canaries_with_consumer_groups(gateway: &Gateway<'_>) -> Vec<String> {
    let catalog = &gateway.snapshot.catalog;
    gateway.plugins_where(&["canary"], |plugin: &PluginRow| {
        let groups = plugin.config["groups"].as_array().into_iter().flatten();
        let mut names = groups.filter_map(|group| group.as_str());
        matches!(plugin.config["hash"].as_str(), Some("allow" | "deny"))
            && names.any(|name| catalog.find("consumer_groups", "name", name).is_some())
    })
}
