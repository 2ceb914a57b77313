//! Configured plugins and their scopes.

use schema::check::at;
use schema::types::{ForeignKey, Id, Set, Tags, UtfName};
use schema::{Entity, Object};
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

/// A configured plugin and its scope.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "plugins",
    endpoint_key = "instance_name",
    cache_key = &["name", "route", "service", "consumer", "consumer_group"],
    installed("name", "plugin '%s' not enabled; add it to the 'plugins' configuration property"),
)]
#[record(important(&["route", "service", "consumer", "consumer_group", "enabled", "instance_name",
    "tags"]))]
pub struct PluginRow {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    /// Name of the plugin.
    pub name: String,
    /// A name for this configuration.
    #[field(unique)]
    pub instance_name: Option<UtfName>,
    #[field(parent("routes"), cascade)]
    pub route: Option<ForeignKey>,
    #[field(parent("services"), cascade)]
    pub service: Option<ForeignKey>,
    #[field(parent("consumers"), cascade)]
    pub consumer: Option<ForeignKey>,
    #[field(parent("consumer_groups"), cascade, extension)]
    pub consumer_group: Option<ForeignKey>,
    /// Configuration of the plugin; its schema is the plugin's.
    #[field(subschema)]
    pub config: Value,
    /// As in Kong, this doesn't tell HTTP from HTTPS: the plugin runs for both.
    #[field(comma_separated)]
    pub protocols: Set<String>,
    /// A disabled plugin does not run.
    #[field(default = true)]
    pub enabled: bool,
    pub tags: Option<Tags>,
}

impl PluginRow {
    /// Whether a `canary` configuration changes requests itself, instead of selecting a route.
    pub fn has_canary_upstream(config: &Value) -> bool {
        ["upstream_uri", "upstream_host", "upstream_port"]
            .iter()
            .any(|field| !config[field].is_null())
    }

    /// The route of the new version, if this is a disabled `canary` that would select it.
    pub fn route_of_disabled_canary(&self) -> Option<Uuid> {
        let route = self.route.filter(|_| self.service.is_none())?;
        let is_disabled = !self.enabled && self.name == "canary";
        (is_disabled && !Self::has_canary_upstream(&self.config)).then_some(route.id)
    }

    /// Whether a row is a `canary` release whose share grows from its `created_at`.
    pub fn grows_since_creation(row: &Object) -> bool {
        let start = at(row, "config.start").as_f64();
        at(row, "name") == "canary"
            && at(row, "config.percentage").is_null()
            && !matches!(at(row, "config.hash").as_str(), Some("allow" | "deny"))
            && start.is_none_or(|start| start <= 1.0)
    }

    /// Sets `created_at` of such a release when it replaces another version of the row. A release
    /// that was already growing continues. Any other starts with this change.
    pub fn set_release_start(row: &mut Object, before: &Object) {
        if Self::grows_since_creation(row) {
            let start = match Self::grows_since_creation(before) {
                true => at(before, "created_at").clone(),
                false => at(row, "updated_at").clone(),
            };
            row.insert("created_at".to_owned(), start);
        }
    }
}
