//! Configured plugins and their scopes.

use schema::Entity;
use schema::types::{ForeignKey, Id, Set, Tags, UtfName};
use serde::Deserialize;
use serde_json::Value;

const NOT_ENABLED: &str = "plugin '%s' not enabled; add it to the 'plugins' configuration property";

/// The error for a plugin's unsupported option, if there is no alternative.
pub const UNSUPPORTED_OPTION: &str =
    "not supported; without this option, the plugin doesn't do what the option asks for";

/// Whether a violation is Kong's message for a plugin that the setting `plugins` lacks.
pub fn is_plugin_not_enabled(violation: &str) -> bool {
    let parts = NOT_ENABLED.split_once("%s");
    parts.is_some_and(|(start, end)| violation.starts_with(start) && violation.ends_with(end))
}

/// A configured plugin and its scope.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(
    name = "plugins",
    endpoint_key = "instance_name",
    cache_key = &["name", "route", "service", "consumer", "consumer_group"],
    installed("name", NOT_ENABLED),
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
    /// If set, the plugin only runs for this route.
    #[field(parent("routes"), cascade)]
    pub route: Option<ForeignKey>,
    /// If set, the plugin only runs for the routes of this service.
    #[field(parent("services"), cascade)]
    pub service: Option<ForeignKey>,
    /// If set, the plugin only runs for this consumer.
    #[field(parent("consumers"), cascade)]
    pub consumer: Option<ForeignKey>,
    /// If set, the plugin only runs for the members of this group.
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

/// Whether a plugin's ID was derived from names, as in a file without IDs. Anybody can compute such
/// an ID, whereas a random one is only known to the users of the Admin API.
pub fn is_derived_id(plugin: uuid::Uuid) -> bool {
    plugin.get_version() == Some(uuid::Version::Sha1)
}

/// The value that a plugin from a file gets for an omitted option with `#[field(derived)]`.
/// `pointer` is the option's JSON pointer within `config`.
pub fn derived_option(plugin: uuid::Uuid, pointer: &str) -> String {
    let derived = uuid::Uuid::new_v5(&plugin, pointer.as_bytes());
    derived.simple().to_string()
}
