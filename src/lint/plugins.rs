//! Plugins that can't run, and those that never do.

use std::collections::HashSet;
use std::sync::Arc;

use schema::Reach;
use uuid::Uuid;

use super::{FindingLevel, Linter};
use crate::catalog::vault::is_reference;
use crate::entities;
use crate::model::PluginRow;
use crate::plugin::{Descriptor, Purpose};
use crate::plugins;

impl Linter<'_> {
    pub(super) fn unusable_plugins(&mut self) {
        for problem in self.snapshot.plugin_problems().values() {
            let row = self.snapshot.catalog.get("plugins", &problem.id);
            // secrets that are only on the node are missing here
            let Some(row) = row.filter(|row| !row.text().contains("{vault://")) else {
                continue;
            };
            let text = format!("can't run: {}", problem.reason);
            let reason = match problem.rejects {
                true => format!("the response is 503 for {}", problem.applies_to()),
                false => "requests are handled without it".to_owned(),
            };
            let fix = "correct its configuration, or delete it";
            self.add(
                (FindingLevel::Error, "unusable-plugin"),
                row,
                [&text, &reason, fix],
            );
        }
    }

    /// Fields such as `anonymous` whose value is the ID or name of nothing.
    pub(super) fn missing_entities(&mut self) {
        for (row, plugin) in self.enabled_plugins() {
            let Some(kind) = plugins::plugin(&plugin.name) else {
                continue;
            };
            (kind.config)().walk(&plugin.config, "config.", &mut |field, path, value| {
                if let Some(Reach::Entity(entity)) = field.reach.of(value)
                    && let Some(name) = value.as_str()
                    && !is_reference(name)
                    && !self.has_entity(entity, name)
                {
                    let problem =
                        format!("has '{name}' in {path}, which is not one of the {entity}");
                    let fix = "correct the value, or create the entity";
                    self.add(
                        (FindingLevel::Error, "missing-entity"),
                        row,
                        [&problem, "requests that need it fail", fix],
                    );
                }
            });
        }
    }

    fn has_entity(&self, entity: &str, name: &str) -> bool {
        let catalog = &self.snapshot.catalog;
        let key = entities::entity(entity).and_then(|schema| schema.endpoint_key);
        Uuid::try_parse(name).is_ok_and(|id| catalog.get(entity, &id).is_some())
            || key.is_some_and(|key| catalog.find(entity, key, name).is_some())
    }

    /// `acl` on routes where no plugin identifies the client.
    pub(super) fn acls_without_authentication(&mut self) {
        let closed = self.routes_where(|_, plugins| {
            let mut running = plugins.descriptors().map(|(_, plugin)| plugin);
            plugins.descriptors().any(|(row, _)| row.name == "acl")
                && !running.any(may_authenticate)
        });
        for row in closed {
            self.add(
                (FindingLevel::Warning, "acl-without-authentication"),
                row,
                [
                    "has acl, but no authentication plugin",
                    "acl rejects all requests with 401, because they have no consumer",
                    "add an authentication plugin such as key-auth",
                ],
            );
        }
    }

    /// Lua code for the phases before routing, in plugins that depend on the route.
    pub(super) fn code_that_never_runs(&mut self) {
        for (row, plugin) in self.enabled_plugins() {
            let has_code = matches!(plugin.name.as_str(), "pre-function" | "post-function");
            if !has_code || plugin.route.is_none() && plugin.service.is_none() {
                continue;
            }
            for phase in ["certificate", "rewrite"] {
                if plugin.config[phase].get(0).is_some() {
                    let problem = format!("has code in config.{phase} that never runs");
                    let reason = "only global plugins run before a route is selected";
                    let fix = "move the code to config.access, or to a global plugin";
                    self.add(
                        (FindingLevel::Warning, "unused-code"),
                        row,
                        [&problem, reason, fix],
                    );
                }
            }
        }
    }

    pub(super) fn plugins_that_never_run(&mut self) {
        let snapshot = self.snapshot;
        let (mut plans, mut running) = (HashSet::new(), HashSet::<Uuid>::new());
        for entry in snapshot.served_routes() {
            // most routes share one plan
            if plans.insert(Arc::as_ptr(&entry.plan)) {
                let planned = entry.plan.plugins.iter();
                let instances = planned.flat_map(|planned| planned.instances());
                running.extend(instances.map(|instance| instance.id));
            }
        }
        if plans.is_empty() {
            return;
        }
        for row in snapshot.catalog.rows("plugins") {
            let Some(plugin) = row.typed::<PluginRow>() else {
                continue;
            };
            let is_broken = snapshot.plugin_problems().contains_key(&row.id);
            if !plugin.enabled || is_broken || running.contains(&row.id) {
                continue;
            }
            let catalog = &snapshot.catalog;
            let is_disabled = |id| {
                let service = catalog.get("services", &id);
                service.is_some_and(|row| row.is_disabled())
            };
            let has_routes = |id| catalog.children("routes", "service", id).next().is_some();
            let reason = match (plugin.route, plugin.service) {
                (Some(_), _) => "its route gets no requests, because the service is disabled",
                (None, Some(service)) if is_disabled(service.id) => "its service is disabled",
                (None, Some(service)) if !has_routes(service.id) => "its service has no routes",
                _ => "more specific plugins replace it on all routes",
            };
            self.add(
                (FindingLevel::Warning, "unused-plugin"),
                row,
                ["never runs", reason, "delete it, or give it another scope"],
            );
        }
    }
}

fn may_authenticate(plugin: &Descriptor) -> bool {
    plugin.may_identify || matches!(plugin.purpose, Purpose::Authentication(_))
}
