//! What authentication plugins can find out about a client, judging by their configuration.

use troop_catalog::Catalog;
use troop_model::PluginRow;
use troop_plugin::identity::{GroupRules, Identification};
use troop_plugin::{ConfigView, Descriptor, Phases, Purpose, registry};

use crate::{RouteEntry, Snapshot};

/// Whether a plugin also checks `OPTIONS` requests.
pub(super) fn checks_preflights(row: &PluginRow) -> bool {
    row.config["run_on_preflight"] != false
}

/// The anonymous consumer. Plugins that have one are alternatives to each other.
pub fn anonymous_consumer(row: &PluginRow) -> Option<&str> {
    let name = row.config["anonymous"].as_str();
    name.filter(|name| !name.is_empty())
}

/// See [`Plugin::identification`](troop_plugin::Plugin::identification).
pub fn identification(row: &PluginRow) -> Identification {
    let found = registry::plugin(&row.name).map(|kind| (kind.identification)(&row.config));
    found.unwrap_or_default()
}

/// `None` unless the plugin admits clients by their groups.
pub fn group_rules(row: &PluginRow) -> Option<GroupRules<'_>> {
    let rules = registry::plugin(&row.name)?.group_rules?;
    Some(rules(&row.config))
}

/// The groups that a plugin allows or denies.
pub fn acl_groups(row: &PluginRow) -> impl Iterator<Item = &str> {
    group_rules(row).unwrap_or_default().into_names()
}

/// Whether a plugin can provide a consumer or groups. `acl` needs one of them, also with `deny`.
pub(super) fn may_satisfy_acl(row: &PluginRow, plugin: &Descriptor, catalog: &Catalog) -> bool {
    let has_anonymous = anonymous_consumer(row).is_some();
    let found = (plugin.identification)(&row.config);
    let has_rows = |entity: &str| catalog.rows(entity).next().is_some();
    // the entities of authentication plugins are credentials, which belong to consumers
    let identifies = !plugin.entities.is_empty() && !plugin.properties.has_own_users(&row.config)
        || found.maps_consumers
        || found.provides_groups
        || found.accepts_tokens_of.is_some_and(has_rows);
    let authenticates = matches!(plugin.purpose, Purpose::Authentication(_));
    plugin.may_identify || authenticates && (has_anonymous || identifies)
}

impl Snapshot {
    /// Whether a plugin of a route may check groups that another plugin provides, instead of
    /// those of a known consumer.
    pub fn checks_external_groups(
        &self,
        entry: &RouteEntry,
        plugin: &Descriptor,
        has_consumer: bool,
    ) -> bool {
        let configuration: &dyn ConfigView = self;
        let running = || {
            let planned = entry.plan.plugins.iter();
            planned.filter_map(move |each| configuration.get::<PluginRow>(each.pick(None, &[])?.id))
        };
        // without an authentication plugin, the consumer is only an assumption
        let planned = entry.plan.plugins.iter();
        let authenticates = planned
            .filter_map(|each| each.pick(None, &[]))
            .any(|each| matches!(each.descriptor.purpose, Purpose::Authentication(_)));
        plugin.group_rules.is_some()
            && (running().any(|row| identification(&row).provides_groups)
                || self.may_identify_before(entry, plugin))
            && (!has_consumer
                || !authenticates
                || running().any(|row| {
                    group_rules(&row).is_some_and(|rules| rules.prefers_provided_groups)
                }))
    }

    /// Whether a plugin of a route may deny a known consumer for a group that another plugin
    /// provides. It can then only be said in advance whom it rejects, and not whom it admits.
    pub fn denies_external_groups(&self, entry: &RouteEntry, plugin: &Descriptor) -> bool {
        if plugin.group_rules.is_none() {
            return false;
        }

        let configuration: &dyn ConfigView = self;
        let running = entry.plan.running(None, &[]).into_iter();
        let mut rows = running.filter_map(|each| configuration.get::<PluginRow>(each.id));
        let denies = rows.any(|row| group_rules(&row).is_some_and(|own| !own.denied.is_empty()));
        denies && self.checks_external_groups(entry, plugin, false)
    }

    /// Whether Lua code or a session can set the consumer or groups before a plugin runs.
    fn may_identify_before(&self, entry: &RouteEntry, plugin: &Descriptor) -> bool {
        let planned = entry.plan.plugins.iter();
        planned
            .filter_map(|each| each.pick(None, &[]))
            .take_while(|each| each.descriptor.name != plugin.name)
            .filter(|each| each.phases.has(Phases::ACCESS))
            .chain(self.rewriters())
            .any(|each| each.descriptor.may_identify)
    }
}
