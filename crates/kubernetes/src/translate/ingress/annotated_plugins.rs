//! The plugins that annotations add to a route, without a KongPlugin.
//!
//! Only one configuration of a plugin runs for a request. One that an annotation adds must not
//! silently replace that of a Service or a global one, as its author never named the plugin.

use ahash::{AHashMap, AHashSet};
use schema::{Value, json};
use troop_model::PluginRow;
use uuid::Uuid;

use super::Source;
use super::client_addresses::IP_RESTRICTION;
use crate::objects::Body;
use crate::problem::{Checked, Fault};
use crate::translate::plugins::duplicate_or;
use crate::translate::rows::{Rejection, row_id};
use crate::translate::{Pass, annotations};
use crate::{Kind, Object, Reason, owner_of};

/// The plugins that can replace a path with the same kind of template, in the order of preference.
const REWRITING_PLUGINS: [&str; 3] = [
    "request-transformer",
    "request-transformer-advanced",
    "route-transformer-advanced",
];

/// Which plugins are configured, apart from those of annotations.
#[derive(Default)]
pub struct PluginUses<'a> {
    /// Their names in each namespace. The empty namespace has those that can apply to any route.
    by_namespace: AHashMap<&'a str, AHashSet<String>>,
    global: AHashSet<String>,
    /// The configuration of the `ip-restriction` for all requests.
    pub global_ip_restriction: Option<Value>,
}

impl<'a> Pass<'a> {
    pub(super) fn plugin_uses(&self) -> &PluginUses<'a> {
        self.routes.plugin_uses.get_or_init(|| {
            let (objects, mut uses) = (self.objects, PluginUses::default());
            let mut note = |namespace: &'a str, name: &str, is_global: bool| {
                uses.by_namespace
                    .entry(namespace)
                    .or_default()
                    .insert(name.to_owned());
                uses.global.extend(is_global.then(|| name.to_owned()));
            };

            for kind in [Kind::KongPlugin, Kind::KongClusterPlugin] {
                for object in objects.of_kind(kind) {
                    if let Body::Plugin(spec) = &object.body {
                        note(&object.id.namespace, &spec.plugin, false);
                    }
                }
            }

            // Global plugins have their rows before any Ingress is translated.
            let global = self
                .rows
                .of_entity("plugins")
                .filter(|row| row.parents().is_empty());
            let of_admin_api = self
                .rows
                .present
                .rows("plugins")
                .filter(|row| owner_of(row).is_none());
            for row in global.chain(of_admin_api) {
                if let Some(plugin) = row.typed::<PluginRow>() {
                    let is_global = plugin.enabled && row.parents().is_empty();
                    note("", &plugin.name, is_global);
                    if is_global && plugin.name == IP_RESTRICTION {
                        uses.global_ip_restriction = row.object().get("config").cloned();
                    }
                }
            }
            uses
        })
    }

    /// Whether a plugin applies to all requests, or to those of a Service.
    pub(super) fn is_inherited(&self, plugin: &str, service: Option<&Object>) -> bool {
        let is_of_service = service.is_some_and(|service| {
            let names = annotations::list(service, annotations::PLUGINS).into_iter();
            let mut named =
                names.filter_map(|name| self.find_plugin(&service.id.namespace, name).ok());
            named.any(|object| match &object.body {
                Body::Plugin(spec) => spec.plugin == plugin && !spec.disabled,
                _ => false,
            })
        });
        is_of_service || self.plugin_uses().global.contains(plugin)
    }

    /// Applies `konghq.com/rewrite` with a plugin that nothing else could use for these requests.
    pub(super) fn add_rewrite(&mut self, source: &Source<'a>, route: Uuid) -> Checked<()> {
        let ingress = source.object;
        let Some(rewrite) = ingress.annotation(annotations::REWRITE) else {
            return Ok(());
        };
        let template = annotations::rewrite_template(rewrite)?;
        let field = annotations::field(annotations::REWRITE);

        let uses = &self.plugin_uses().by_namespace;
        let used = [uses.get(""), uses.get(ingress.id.namespace.as_str())];
        let is_free = |name: &&str| !used.iter().flatten().any(|names| names.contains(*name));
        let Some(name) = REWRITING_PLUGINS.into_iter().find(is_free) else {
            let message = format!(
                "needs one of {}, but all are configured already; set the path in one of them",
                REWRITING_PLUGINS.join(", ")
            );
            return Err(Fault::new(field, Reason::Conflict, message).into());
        };
        tracing::debug!(ingress = %ingress.id, plugin = name, "plugin chosen for a rewrite");

        let (purpose, config) = match name {
            "request-transformer" => ("rewrite", json!({"replace": {"uri": template}})),
            "request-transformer-advanced" => (name, json!({"replace": {"uri": template}})),
            _ => (name, json!({"path": template, "escape_path": true})),
        };
        let id = row_id(&ingress.id, &format!("{purpose}/{route}"));
        let plugin = json!({"name": name, "route": {"id": route}, "config": config});
        let added = self.rows.add(&ingress.id, "plugins", id, plugin);
        added
            .map(drop)
            .map_err(|rejection| duplicate_or(rejection, &field))
    }

    /// Adds a plugin, which reaches no further than a KongPlugin of the namespace could. `locate`
    /// finds the Ingress's field for one of the plugin.
    pub(super) fn add_annotated_plugin(
        &mut self,
        ingress: &Object,
        route: Uuid,
        (name, config): (&str, Value),
        locate: &dyn Fn(&str) -> String,
    ) -> Checked<()> {
        let id = row_id(&ingress.id, &format!("{name}/{route}"));
        let plugin = json!({"name": name, "route": {"id": route}, "config": config});
        let valid = match self.rows.add(&ingress.id, "plugins", id, plugin) {
            Ok(valid) => valid,
            Err(invalid @ Rejection::Invalid(_)) => return Err(invalid.faults(locate)),
            Err(taken) => return Err(duplicate_or(taken, &locate(""))),
        };

        for found in &valid.reaching {
            let checked = self.check_reach(&ingress.id.namespace, found);
            checked.map_err(|fault| Fault {
                field: locate(&fault.field),
                ..fault
            })?;
        }
        Ok(())
    }
}
