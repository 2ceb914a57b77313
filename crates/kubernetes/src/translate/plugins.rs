//! Applies plugins to routes, services, consumers and groups, or to all requests.
//!
//! As in Kong, a plugin that is named both by an Ingress, route or Service and by a consumer or
//! group of the same namespace only applies to their combinations.

use std::collections::BTreeSet;
use std::hash::Hash;
use std::rc::Rc;

use ahash::AHashMap;
use schema::{Value, json};
use troop_model::PluginRow;
use troop_plugin::listing::Listing;
use troop_plugin::registry;
use troop_snapshot::streams::PluginTraffic;
use uuid::Uuid;

use super::annotations::{self, PLUGINS};
use super::isolation::not_trusted;
use super::plugin_config::PluginConfig;
use super::rows::{Rejection, describe_owner, row_id};
use super::{CLASS_ANNOTATION, Pass};
use crate::objects::Body;
use crate::problem::{Checked, Fault, require_none};
use crate::{Kind, Object, ObjectRef, Reason};

/// Maximum number of rows that the combinations of one plugin make in one namespace.
const MAX_COMBINATIONS: usize = 100_000;

/// A foreign key of a plugin's row: the field and the ID.
pub type Scope = (&'static str, Uuid);

/// What is known about plugins during a translation.
#[derive(Default)]
pub struct PluginState<'a> {
    /// Why all Ingresses are refused, if a global plugin is the cause.
    pub global_fault: Option<Fault>,
    /// That global plugin.
    refused_global: Option<&'a ObjectRef>,
    configs: AHashMap<&'a ObjectRef, Checked<Rc<PluginConfig<'a>>>>,
    /// The plugins that consumers or groups name, by the namespace of these and the plugin.
    combinations: AHashMap<(&'a str, &'a ObjectRef), Combination>,
}

#[derive(Default)]
struct Combination {
    /// The number of consumers and groups that name the plugin.
    clients: usize,
    /// Whether an Ingress, route or Service names it too, even one that is refused.
    is_limited: bool,
    /// The routes and services of those.
    scopes: Vec<Scope>,
}

impl PluginState<'_> {
    /// Has plugins read again when they are next named, so that their inputs are noted.
    pub fn forget_configs(&mut self) {
        self.configs.clear();
    }

    /// The state that the plugins of routes depend on, apart from objects.
    pub fn shared_inputs(&self) -> impl Hash {
        let combined = BTreeSet::from_iter(self.combinations.keys());
        (
            combined,
            self.global_fault.as_ref().map(|fault| &fault.message),
        )
    }
}

impl<'a> Pass<'a> {
    /// The KongPlugin with this name, or else the KongClusterPlugin.
    pub(super) fn find_plugin(&self, namespace: &str, name: &str) -> Result<&'a Object, Fault> {
        let field = || annotations::field(PLUGINS);
        if name.contains(':') {
            let message = format!("'{name}' is in another namespace; use a KongClusterPlugin");
            return Err(Fault::new(field(), Reason::NotAllowed, message));
        }

        let local = ObjectRef::new(Kind::KongPlugin, namespace, name);
        if let Some(plugin) = self.objects.get(&local) {
            return Ok(plugin);
        }
        let shared = ObjectRef::new(Kind::KongClusterPlugin, "", name);
        match self.objects.get(&shared) {
            Some(plugin) if self.has_our_class(plugin) => Ok(plugin),
            Some(_) => {
                let class = &self.options.class;
                let message = format!("{shared} lacks the annotation {CLASS_ANNOTATION}: {class}");
                Err(Fault::new(field(), Reason::NotFound, message))
            }
            None => Err(Fault::not_found(field(), &local)),
        }
    }

    /// The configuration of a plugin that has been read, with the values from its Secrets. It is
    /// null for one that is invalid.
    pub(super) fn config_in_effect(&self, plugin: &Object) -> Value {
        let known = self.plugins.configs.get(&plugin.id);
        let fields = known.and_then(|known| known.as_ref().ok()?.fields.as_ref());
        fields.map_or(Value::Null, |fields| fields["config"].clone())
    }

    /// Reads a plugin once, and reports its faults.
    fn config_of(&mut self, plugin: &'a Object) -> Checked<Rc<PluginConfig<'a>>> {
        if let Some(known) = self.plugins.configs.get(&plugin.id) {
            return known.clone();
        }
        let config = self.read_plugin(plugin).map(Rc::new);
        if let Err(faults) = &config {
            self.report(plugin, faults.clone());
        }
        self.plugins.configs.insert(&plugin.id, config.clone());
        config
    }

    /// Notes the plugins of a consumer or group, before any Ingress is translated.
    pub(super) fn survey_plugins_of(&mut self, client: &'a Object) {
        let namespace = client.id.namespace.as_str();
        for name in annotations::list(client, PLUGINS) {
            // A plugin such as `key-auth` stays on its routes if a consumer names it by mistake.
            if let Ok(plugin) = self.find_plugin(namespace, name)
                && can_apply_to(plugin, client.id.kind)
            {
                let combination = self.plugins.combinations.entry((namespace, &plugin.id));
                combination.or_default().clients += 1;
            }
        }
    }

    /// The plugins that an object names. Those that are missing or refused add to `faults`.
    pub(super) fn plugins_of(
        &mut self,
        user: &'a Object,
        faults: &mut Vec<Fault>,
    ) -> Vec<Rc<PluginConfig<'a>>> {
        let mut configs = Vec::new();
        for name in annotations::list(user, PLUGINS) {
            match self.plugin_named(user, name) {
                Ok(config) => configs.push(config),
                Err(fault) => faults.push(fault),
            }
        }
        configs
    }

    /// A plugin that an object names. A fault has the field of the annotation.
    pub(super) fn plugin_named(
        &mut self,
        user: &'a Object,
        name: &str,
    ) -> Result<Rc<PluginConfig<'a>>, Fault> {
        let (kind, namespace) = (user.id.kind, user.id.namespace.as_str());
        let plugin = self.find_plugin(namespace, name)?;

        if (matches!(kind, Kind::Ingress | Kind::Service) || kind.is_route())
            && let Some(combination) = self.plugins.combinations.get_mut(&(namespace, &plugin.id))
        {
            combination.is_limited = true;
            self.objects.note_other_input();
        }

        let field = annotations::field(PLUGINS);
        match self.config_of(plugin) {
            Ok(config) if can_apply_to(plugin, kind) => Ok(config),
            Ok(_) => {
                let message = format!("{} can't be applied to this kind", plugin.id);
                Err(Fault::invalid(field, message))
            }
            Err(causes) => Err(Fault::depends_on(field, &plugin.id, &causes)),
        }
    }

    /// Applies plugins to a route or service, except those that wait for their consumers.
    pub(super) fn attach_to_traffic(
        &mut self,
        user: &'a Object,
        plugins: &[Rc<PluginConfig<'a>>],
        scope: Scope,
    ) -> Checked<()> {
        let mut faults = Vec::new();
        for plugin in plugins {
            let key = (user.id.namespace.as_str(), &plugin.object.id);
            match self.plugins.combinations.get_mut(&key) {
                Some(combination) => {
                    self.objects.note_other_input();
                    // Each route of a Gateway adds the services that it shares with others.
                    if scope.0 != "service" || !combination.scopes.contains(&scope) {
                        combination.scopes.push(scope);
                    }
                }
                None => faults.extend(self.attach(plugin, &[scope]).err()),
            }
        }
        require_none(faults)
    }

    /// Fails if a route would replace a plugin of another namespace's Service. Of two plugins with
    /// the same name only one runs, and that of a route or consumer comes before a service's.
    pub(super) fn require_no_override(
        &self,
        route: &Object,
        plugins: &[Rc<PluginConfig<'a>>],
        field: &str,
        service: &Object,
    ) -> Result<(), Fault> {
        let namespace = route.id.namespace.as_str();
        if namespace == service.id.namespace || self.options.trusts(namespace) {
            return Ok(());
        }

        // The route can identify any consumer of its namespace, so their plugins count too.
        let of_clients = self.plugins.combinations.keys();
        let of_clients = of_clients.filter(|(home, _)| *home == namespace);
        let mut rivals = Vec::from_iter(of_clients.filter_map(|(_, id)| self.objects.get(id)));
        rivals.extend(plugins.iter().map(|plugin| plugin.object));
        rivals.sort_by(|one, other| one.id.cmp(&other.id));

        for name in annotations::list(service, PLUGINS) {
            // A plugin that is missing makes the Service itself fail.
            let Ok(guard) = self.find_plugin(&service.id.namespace, name) else {
                continue;
            };
            let Some(kind) = enabled_plugin_name(guard) else {
                continue;
            };
            let mut others = rivals.iter().filter(|rival| rival.id != guard.id);
            if let Some(rival) = others.find(|rival| enabled_plugin_name(rival) == Some(kind)) {
                let objection = format!("{} would replace the {kind} of {}", rival.id, service.id);
                return Err(not_trusted(field, &objection, namespace));
            }
        }
        Ok(())
    }

    /// Applies plugins to the route or service of a stream. Fails for those that would close all
    /// its connections, and warns about those that don't run there.
    pub(super) fn attach_to_stream(
        &mut self,
        user: &'a Object,
        plugins: &[Rc<PluginConfig<'a>>],
        scope: Scope,
    ) -> Checked<()> {
        self.attach_to_traffic(user, plugins, scope)?;

        let field = annotations::field(PLUGINS);
        let mut faults = Vec::new();
        for plugin in plugins.iter().filter(|plugin| !plugin.spec.disabled) {
            let (id, name) = (&plugin.object.id, &plugin.spec.plugin);
            let row = self.rows.get("plugins", plugin_id(id, &[scope]));
            let row = row.and_then(|row| row.typed::<PluginRow>());
            let Some(applies) = row.map(|row| PluginTraffic::of(&row).streams) else {
                continue;
            };

            if !applies {
                self.warn(
                    user,
                    &field,
                    format!("{id} doesn't run for TLS, TCP and UDP"),
                );
            } else if registry::plugin(name).is_none_or(|kind| !kind.handles_streams) {
                let message = format!("{id} can't check TLS, TCP or UDP, so all connections close");
                faults.push(Fault::new(field.as_str(), Reason::Unsupported, message));
            }
        }
        require_none(faults)
    }

    /// Applies plugins to a consumer or group, on the routes and services that name them too.
    pub(super) fn attach_to_client(
        &mut self,
        user: &'a Object,
        plugins: &[Rc<PluginConfig<'a>>],
        client: Scope,
    ) -> Checked<()> {
        for plugin in plugins {
            let key = (user.id.namespace.as_str(), &plugin.object.id);
            let combination = self.plugins.combinations.get(&key);
            let Some(combination) = combination.filter(|combination| combination.is_limited) else {
                self.attach(plugin, &[client])?;
                continue;
            };
            if combination.clients * combination.scopes.len() > MAX_COMBINATIONS {
                let id = &plugin.object.id;
                let message =
                    format!("{id} has more than {MAX_COMBINATIONS} combinations; use a group");
                return Err(Fault::invalid(annotations::field(PLUGINS), message).into());
            }

            for (field, id) in combination.scopes.clone() {
                // A route or service may have been refused after it was noted.
                let entity = if field == "route" {
                    "routes"
                } else {
                    "services"
                };
                if self.rows.get(entity, id).is_some() {
                    self.attach(plugin, &[(field, id), client])?;
                }
            }
        }
        Ok(())
    }

    /// Adds a row of a plugin, or returns the fault of the object that names the plugin.
    fn attach(&mut self, plugin: &PluginConfig<'a>, scopes: &[Scope]) -> Result<(), Fault> {
        self.add_plugin_row(plugin, scopes).map_err(|faults| {
            let field = annotations::field(PLUGINS);
            let fault = Fault::depends_on(field, &plugin.object.id, &faults);
            // A conflict is a matter of the object that names both plugins.
            if fault.reason != Reason::Conflict {
                self.report(plugin.object, faults);
            }
            fault
        })
    }

    fn add_plugin_row(&mut self, plugin: &PluginConfig<'a>, scopes: &[Scope]) -> Checked<()> {
        let Some(mut fields) = plugin.fields.clone() else {
            return Ok(());
        };
        let owner = &plugin.object.id;
        let id = plugin_id(owner, scopes);
        for (field, parent) in scopes {
            fields[*field] = json!({"id": parent});
        }
        match plugin.spec.instance_name.as_str() {
            "" => {}
            name if scopes.is_empty() => fields["instance_name"] = name.into(),
            // The name is unique, but the plugin can have many rows.
            name => fields["instance_name"] = format!("{name}-{:08x}", id.as_fields().0).into(),
        }

        let checkpoint = self.rows.checkpoint();
        let added = self.rows.add(owner, "plugins", id, fields);
        let added = added.and_then(|valid| match scopes {
            [] => self.rows.check_usable(&valid.row).map(|()| valid),
            _ => Ok(valid),
        });
        let faults = match added {
            Ok(valid) => {
                for option in &valid.ignored {
                    self.warn(plugin.object, option, "has no effect in Troop");
                }
                let reaching = valid.reaching.iter().filter(|_| !plugin.spec.disabled);
                let checked = reaching.map(|found| self.check_reach(&owner.namespace, found));
                checked.filter_map(Result::err).collect()
            }
            Err(rejection) => {
                let mut faults = match rejection {
                    Rejection::Taken {
                        field: "cache_key", ..
                    } => duplicate_or(rejection, "plugin"),
                    _ => rejection.faults(|field| match field {
                        "name" => "plugin".to_owned(),
                        field => field.to_owned(),
                    }),
                };
                plugin.redact(&mut faults);
                faults
            }
        };

        if !faults.is_empty() {
            self.rows.roll_back(checkpoint);
        }
        require_none(faults)
    }

    pub(super) fn add_global_plugins(&mut self) {
        let objects = self.objects;
        for plugin in objects.of_kind(Kind::KongPlugin) {
            if is_labelled_global(plugin) && self.has_no_other_class(plugin) {
                let message = "only a KongClusterPlugin can be global";
                let fault = Fault::new("metadata.labels[global]", Reason::Unsupported, message);
                self.result.ours.insert(plugin.id.clone());
                self.report(plugin, [fault]);
            }
        }

        for plugin in objects.of_kind(Kind::KongClusterPlugin) {
            let has_class = plugin
                .annotation(CLASS_ANNOTATION)
                .is_some_and(|class| !class.is_empty());
            if is_labelled_global(plugin) && !has_class && !self.is_default_class {
                let class = &self.options.class;
                let message = format!("is missing, so the plugin has no effect; set it to {class}");
                let field = annotations::field(CLASS_ANNOTATION);
                self.report(plugin, [Fault::invalid(field, message)]);
            }
        }

        for plugin in self.of_our_class(Kind::KongClusterPlugin) {
            if !is_labelled_global(plugin) {
                continue;
            }
            let config = self.config_of(plugin);
            if let Err(faults) = config.and_then(|config| self.add_plugin_row(&config, &[])) {
                self.replace_global_plugin(plugin, &faults);
                self.report(plugin, faults);
            }
        }

        // This also covers the routes that no object owns.
        if let Some(refused) = self.plugins.refused_global {
            self.reject_requests(refused, None);
        }
    }

    /// Makes sure that no request is served without a global guard that is refused.
    fn replace_global_plugin(&mut self, plugin: &'a Object, faults: &[Fault]) {
        // Another configuration of the same plugin is in effect.
        if faults
            .iter()
            .all(|fault| fault.reason == Reason::Conflict && fault.field == "plugin")
        {
            return;
        }

        let present = self.rows.present;
        let last_valid = present.get("plugins", &plugin_id(&plugin.id, &[]));
        if let Some(row) = last_valid.filter(|row| !row.is_disabled())
            && self.rows.keep(row).is_ok()
        {
            self.warn(plugin, "", "its last valid version stays in effect");
            return;
        }

        if guards_nothing(plugin) {
            self.warn(
                plugin,
                "",
                "it guards nothing, so requests are served without it",
            );
        } else if self.plugins.refused_global.is_none() {
            let mut fault = Fault::depends_on("", &plugin.id, faults);
            fault.message = format!("the global {}", fault.message);
            self.plugins.global_fault = Some(fault);
            self.plugins.refused_global = Some(&plugin.id);
        }
    }

    /// Responds with 503 to the requests in a scope, or to all, because an object is refused.
    pub(super) fn reject_requests(&mut self, refused: &ObjectRef, scope: Option<Scope>) {
        let kind = refused.kind.name();
        let message = format!("the {kind} for this request is misconfigured; see its Events");
        let mut plugin = json!({
            "name": "request-termination",
            "config": {"status_code": 503, "message": message},
        });
        let mut part = "rejection".to_owned();
        if let Some((field, id)) = scope {
            plugin[field] = json!({"id": id});
            part = format!("{part}/{id}");
        }

        // Requests fail even if this plugin isn't enabled: a refused route has no service, and a
        // refused consumer has no credentials.
        let _ = self
            .rows
            .add(refused, "plugins", row_id(refused, &part), plugin);
    }
}

fn plugin_id(plugin: &ObjectRef, scopes: &[Scope]) -> Uuid {
    let parents = scopes.iter().map(|(field, id)| format!("/{field}/{id}"));
    row_id(plugin, &format!("plugin{}", String::from_iter(parents)))
}

/// The name, such as `key-auth`, of the plugin that an object configures, unless it is disabled.
fn enabled_plugin_name(plugin: &Object) -> Option<&str> {
    match &plugin.body {
        Body::Plugin(spec) if !spec.disabled => Some(&spec.plugin),
        _ => None,
    }
}

/// Whether it is certain that a plugin keeps no client out, and withholds nothing from anyone.
fn guards_nothing(plugin: &Object) -> bool {
    /// These only allow or add something, however they are configured.
    const HARMLESS: [&str; 4] = ["correlation-id", "cors", "grpc-gateway", "grpc-web"];
    const ADDING_OPTIONS: [&str; 2] = ["add", "append"];

    let Body::Plugin(spec) = &plugin.body else {
        return false;
    };
    if spec.disabled || HARMLESS.contains(&spec.plugin.as_str()) {
        return true;
    }

    match registry::plugin(&spec.plugin).map(|plugin| plugin.listing) {
        Some(Listing::Observability(_) | Listing::Caching(_)) => true,
        // With other options, it may remove a forged header or a confidential field.
        Some(Listing::Transformation(_)) if spec.config_from.is_none() => {
            let written = spec.config.iter().flat_map(|config| config.keys());
            let patches = spec.config_patches.iter();
            let patched = patches.map(|patch| patch.path.split('/').nth(1).unwrap_or_default());
            let options = Vec::from_iter(written.map(String::as_str).chain(patched));
            !options.is_empty() && options.iter().all(|option| ADDING_OPTIONS.contains(option))
        }
        _ => false,
    }
}

fn is_labelled_global(plugin: &Object) -> bool {
    plugin.label("global") == Some("true")
}

/// Whether objects of a kind can name a plugin. This is assumed for unknown plugins.
fn can_apply_to(plugin: &Object, kind: Kind) -> bool {
    let Body::Plugin(spec) = &plugin.body else {
        return true;
    };
    registry::plugin(&spec.plugin).is_none_or(|plugin| match kind {
        Kind::KongConsumer => plugin.scopes.consumer,
        Kind::KongConsumerGroup => plugin.scopes.consumer_group,
        Kind::Service => plugin.scopes.service,
        _ => plugin.scopes.route,
    })
}

/// The faults of a field whose plugin row was rejected, perhaps as the second one of its scope.
pub fn duplicate_or(rejection: Rejection, field: &str) -> Vec<Fault> {
    let Rejection::Taken { holder, .. } = &rejection else {
        return rejection.faults(|_| field.to_owned());
    };
    let (name, owner) = (holder.name().unwrap_or_default(), describe_owner(holder));
    let message = format!("{owner} already applies {name} to the same requests");
    Fault::new(field, Reason::Conflict, message).into()
}
