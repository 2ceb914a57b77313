//! Creates the instances of plugins, and replaces those that this node can't use.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use schema::Violations;
use serde_json::Value;
use troop_catalog::secret::check_code;
use troop_catalog::vault::{Vaults, process_variable};
use troop_catalog::{Catalog, Row};
use troop_model::PluginRow;
use troop_plugin::log_secrets::LogSecrets;
use troop_plugin::registry::plugin;
use troop_plugin::unusable::{PluginProblem, UNKNOWN};
use troop_plugin::{Descriptor, Env, Instance, Services};
use uuid::Uuid;

use crate::plan::ScopedInstance;
use crate::streams::PluginTraffic;

/// For example on a node of a cluster without the files of a custom plugin.
const NOT_INSTALLED: &str = "this node doesn't have the plugin; a custom plugin must be in the \
    setting plugins, and its files in lua_package_path";

/// The entities that a plugin can be limited to, in the order of [`Scope`].
const SCOPES: [&str; 4] = ["route", "service", "consumer", "consumer_group"];

type Scope = [Option<Uuid>; 4];

/// What becomes of a plugin's row.
#[derive(Default)]
pub struct BuiltPlugin {
    /// `None` if it doesn't run.
    pub scoped: Option<ScopedInstance>,
    /// Why this node can't use the plugin.
    pub problem: Option<PluginProblem>,
}

impl BuiltPlugin {
    pub fn of(row: &Row, catalog: &Catalog, services: &Arc<Services>) -> Self {
        let Some(typed) = row.typed::<PluginRow>() else {
            return unreadable(row);
        };
        if !typed.enabled {
            return Self::default();
        }
        let traffic = PluginTraffic::of(&typed);
        if let Some(unknown) = row.unknown_fields() {
            let error = Violations::entity(format!("it needs a later version ({unknown})"));
            return in_place_of(&typed.name, typed.id, scope(&typed), traffic, &error);
        }
        match create(&typed, catalog, services) {
            Ok(instance) => Self {
                scoped: Some(scoped(scope(&typed), traffic, instance)),
                problem: None,
            },
            Err(error) => in_place_of(&typed.name, typed.id, scope(&typed), traffic, &error),
        }
    }
}

/// Fails if a plugin applies to all requests and this node can't use it, so that it would reject
/// them all.
pub fn check_global(
    row: &Row,
    catalog: &Catalog,
    services: &Arc<Services>,
) -> Result<(), Violations> {
    let typed = match row.typed::<PluginRow>() {
        Some(typed) if guards_all_requests(&typed) => typed,
        _ => return Ok(()),
    };
    let Err(mut violations) = create(&typed, catalog, &Arc::new(services.for_checks())) else {
        return Ok(());
    };

    let (name, id) = (row.name().unwrap_or_default(), row.id);
    let hint = format!("{name} ({id}) applies to all requests; this node would reject them");
    violations.1.push(("plugins".to_owned(), hint));
    Err(violations)
}

/// Whether a node that can't use this plugin rejects all requests.
pub fn guards_all_requests(plugin: &PluginRow) -> bool {
    plugin.enabled && scope(plugin) == Scope::default() && can_reject(&plugin.name)
}

/// Whether the plugin may reject requests. This is assumed for unknown plugins.
pub fn can_reject(name: &str) -> bool {
    plugin(name).is_none_or(Descriptor::can_reject)
}

fn scope(row: &PluginRow) -> Scope {
    [
        row.route.map(|parent| parent.id),
        row.service.map(|parent| parent.id),
        row.consumer.map(|parent| parent.id),
        row.consumer_group.map(|parent| parent.id),
    ]
}

fn scoped(
    [route, service, consumer, group]: Scope,
    traffic: PluginTraffic,
    instance: Instance,
) -> ScopedInstance {
    ScopedInstance {
        route,
        service,
        consumer,
        group,
        traffic,
        instance,
    }
}

/// A plugin that panics must not let requests through.
fn create(
    row: &PluginRow,
    catalog: &Catalog,
    services: &Arc<Services>,
) -> Result<Instance, Violations> {
    let created = catch_unwind(AssertUnwindSafe(|| instance(row, catalog, services)));
    created.unwrap_or_else(|_| Err(Violations::entity("panic while creating it")))
}

/// Replaces a plugin that cannot be used: it rejects requests, unless the plugin could never have
/// rejected any.
fn in_place_of(
    name: &str,
    id: Uuid,
    scope: Scope,
    traffic: PluginTraffic,
    error: &Violations,
) -> BuiltPlugin {
    let replacement = plugin(name).unwrap_or(&UNKNOWN).unusable(name, id);
    let limits = SCOPES.into_iter().zip(scope);
    let problem = PluginProblem {
        id,
        name: name.into(),
        scope: limits.filter_map(|(to, id)| Some((to, id?))).collect(),
        rejects: replacement.is_some(),
        reason: error.texts().join("; "),
    };
    let applies_to = problem.applies_to();
    if problem.rejects {
        tracing::error!(plugin = name, %id, %error, applies_to, "cannot use a plugin; requests \
            that it applies to are rejected");
    } else {
        tracing::error!(plugin = name, %id, %error, applies_to, "cannot use a plugin; it is \
            skipped");
    }
    BuiltPlugin {
        scoped: replacement.map(|instance| scoped(scope, traffic, instance)),
        problem: Some(problem),
    }
}

/// A row with missing or invalid fields, for example from a later version. Its scope decides which
/// requests are rejected.
fn unreadable(row: &Row) -> BuiltPlugin {
    if row.is_disabled() {
        return BuiltPlugin::default();
    }
    let fields = row.object();
    let name = fields.get("name").and_then(Value::as_str);
    let scope = SCOPES.map(|field| fields.get(field)?.get("id")?.as_str()?.parse().ok());
    let error = Violations::entity("required fields are missing or invalid");
    in_place_of(
        name.unwrap_or_default(),
        row.id,
        scope,
        PluginTraffic::ALL,
        &error,
    )
}

fn instance(
    row: &PluginRow,
    catalog: &Catalog,
    services: &Arc<Services>,
) -> Result<Instance, Violations> {
    let descriptor = plugin(&row.name).ok_or_else(|| Violations::field("name", NOT_INSTALLED))?;
    let mut config = row.config.clone();
    descriptor.adjust(&mut config);
    if let Value::Object(table) = &mut config {
        schema::references::check_secrets((descriptor.config)(), table)?;
        let mut missing = Violations::default();
        let vaults = Vaults::of(catalog, &process_variable);
        for (field, value) in &*table {
            if let Err(error) = check_code(value, &vaults) {
                missing.push_entity(format!("config.{field}: {error}"));
            }
        }
        for (field, error) in vaults.resolve_row((descriptor.config)(), None, table) {
            missing.push_entity(format!("config.{field}: {error}"));
        }
        if !missing.is_empty() {
            return Err(missing);
        }
    }
    let [route, service, consumer, consumer_group] = scope(row);
    let env = Env {
        id: row.id,
        instance_name: row.instance_name.as_ref().map(|name| name.to_string()),
        route,
        service,
        consumer,
        consumer_group,
        services: Arc::clone(services),
    };

    let secrets = LogSecrets::of_plugin((descriptor.config)(), &row.config, &config);
    match descriptor.instance(config, &env) {
        Ok(instance) => Ok(instance.with_secrets(secrets)),
        Err(violations) => Err(secrets.hide_in_errors(violations)),
    }
}
