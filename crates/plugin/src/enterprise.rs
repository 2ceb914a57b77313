//! Fields that entities only have in Kong Enterprise. Its exports and clients contain them, mostly
//! without a value.

use schema::{EntitySchema, Object, Value, Violations};
use troop_model::UNSUPPORTED_OPTION;

use crate::registry;

/// A field that this gateway doesn't have.
struct EnterpriseField {
    /// `None` for all entities.
    entity: Option<&'static str>,
    name: &'static str,
    /// Why a value can't be accepted. `None` if it can be ignored, because it has no effect on
    /// requests.
    error: Option<&'static str>,
}

const FIELDS: &[EnterpriseField] = &[
    EnterpriseField {
        entity: None,
        name: "ws_id",
        error: None,
    },
    // a copy of the username, for searching
    EnterpriseField {
        entity: Some("consumers"),
        name: "username_lower",
        error: None,
    },
    EnterpriseField {
        entity: Some("consumers"),
        name: "type",
        error: Some(
            "not supported: this is a user of the developer portal or of Kong Manager, whose \
                credentials would be valid for all routes; remove the consumer",
        ),
    },
    EnterpriseField {
        entity: Some("plugins"),
        name: "ordering",
        error: Some("not supported: the order of plugins can't be changed"),
    },
    EnterpriseField {
        entity: Some("plugins"),
        name: "partials",
        error: Some("not supported: write these settings into 'config'"),
    },
    EnterpriseField {
        entity: Some("services"),
        name: "tls_sans",
        error: Some("not supported: the certificate must be valid for the service's host"),
    },
    EnterpriseField {
        entity: Some("targets"),
        name: "failover",
        error: Some("not supported: the target would get requests all the time"),
    },
    EnterpriseField {
        entity: Some("keys"),
        name: "x5t",
        error: None,
    },
];

/// The options that a plugin only has in Kong Enterprise. Paths start with `config`.
#[derive(Clone, Copy, Debug)]
pub struct EnterpriseOptions {
    /// Paths, each with the value that Kong Enterprise sets, as JSON without its unset parts. This
    /// value is ignored, because it turns nothing on. Others are errors. A path can have several
    /// entries.
    pub defaults: &'static [(&'static str, &'static str)],
    /// Options whose values all turn something on: the path of a record, and their paths in it.
    pub features: &'static [(&'static str, &'static [&'static str])],
    /// What to use instead of the options whose paths start like this.
    pub alternatives: &'static [(&'static str, &'static str)],
    /// Items of lists that are ignored, by the start of their `name`: `config.metrics.cache_*`.
    pub ignored_items: &'static [&'static str],
}

/// The default of `principals` in authentication plugins.
pub const PRINCIPALS: &str = r#"{"directory": "default", "error_on_miss": true,
    "match_consumer": true, "match_consumer_groups": true}"#;
/// The default of `cloud_authentication` in options for Redis.
pub const CLOUD_AUTHENTICATION: &str = r#"{"aws_is_serverless": true}"#;
/// The [`EnterpriseOptions::defaults`] of all plugins.
const COMMON_DEFAULTS: &[(&str, &str)] =
    &[("config.redis.cloud_authentication", CLOUD_AUTHENTICATION)];

impl EnterpriseOptions {
    pub const NONE: Self = Self {
        defaults: &[],
        features: &[],
        alternatives: &[],
        ignored_items: &[],
    };

    fn error(&self, path: &str) -> String {
        let mut alternatives = self.alternatives.iter();
        match alternatives.find(|(start, _)| path.starts_with(start)) {
            Some((_, alternative)) => format!("not supported; use {alternative}"),
            None => UNSUPPORTED_OPTION.to_owned(),
        }
    }
}

/// Removes the fields that an entity only has in Kong Enterprise. Returns the names of those whose
/// value was ignored, and errors for values that would have an effect.
pub fn remove_enterprise_fields(
    entity: &EntitySchema,
    input: &mut Object,
) -> (Vec<&'static str>, Violations) {
    let (mut ignored, mut errors) = (Vec::new(), Violations::default());
    for field in FIELDS {
        if field.entity.is_some_and(|name| name != entity.name)
            || entity.record.get(field.name).is_some()
        {
            continue;
        }
        if input.remove(field.name).as_ref().is_none_or(is_unset) {
            continue;
        }
        match field.error {
            Some(error) => errors.set(field.name, error.into()),
            None => ignored.push(field.name),
        }
    }
    if entity.name == "plugins" {
        remove_options(input, &mut ignored, &mut errors);
        remove_websocket(input);
    }
    (ignored, errors)
}

/// Removes the field at a dotted path, in all records of lists on the way. Returns the values that
/// are set.
fn take(record: &mut Object, path: &str) -> Vec<Value> {
    let Some((first, rest)) = path.split_once('.') else {
        return Vec::from_iter(record.remove(path).filter(|value| !is_unset(value)));
    };
    match record.get_mut(first) {
        Some(Value::Object(inner)) => take(inner, rest),
        Some(Value::Array(items)) => {
            let records = items.iter_mut().filter_map(Value::as_object_mut);
            records.flat_map(|inner| take(inner, rest)).collect()
        }
        _ => Vec::new(),
    }
}

/// Removes what the configuration of a plugin only has in Kong Enterprise.
fn remove_options(plugin: &mut Object, ignored: &mut Vec<&'static str>, errors: &mut Violations) {
    let name = plugin.get("name").and_then(Value::as_str);
    let kind = name.and_then(registry::plugin);
    let options = kind.map_or(EnterpriseOptions::NONE, |kind| kind.enterprise);
    let defaults = options.defaults.iter().chain(COMMON_DEFAULTS);
    for &(path, _) in defaults.clone() {
        let values = take(plugin, path);
        let are_defaults = values.iter().all(|value| {
            let mut known = defaults.clone().filter(|entry| entry.0 == path);
            known.any(|entry| is_default(value, &serde_json::from_str(entry.1).unwrap_or_default()))
        });
        if !are_defaults {
            errors.set(path, options.error(path).into());
        } else if !values.is_empty() {
            ignored.push(path);
        }
    }
    for (record, paths) in options.features {
        for path in paths.iter().map(|path| format!("{record}.{path}")) {
            if !take(plugin, &path).is_empty() {
                errors.set(&path, options.error(&path).into());
            }
        }
    }
    for &pattern in options.ignored_items {
        if remove_items(plugin, pattern) {
            ignored.push(pattern);
        }
    }
}

/// Applies a pattern of [`EnterpriseOptions::ignored_items`]. Returns whether it matched any.
fn remove_items(record: &mut Object, pattern: &str) -> bool {
    let (first, rest) = pattern.split_once('.').unwrap_or_default();
    match record.get_mut(first) {
        Some(Value::Object(inner)) => remove_items(inner, rest),
        Some(Value::Array(items)) if !rest.contains('.') => {
            let (start, before) = (rest.trim_end_matches('*'), items.len());
            items.retain(|item| {
                let name = item["name"].as_str();
                !name.is_some_and(|name| name.starts_with(start))
            });
            items.len() < before
        }
        _ => false,
    }
}

/// Removes the protocols `ws` and `wss` if there are others. Plugins also run for WebSocket
/// connections with `http` and `https`.
fn remove_websocket(plugin: &mut Object) {
    if let Some(Value::Array(protocols)) = plugin.get_mut("protocols")
        && !protocols.iter().all(is_websocket)
    {
        protocols.retain(|protocol| !is_websocket(protocol));
    }
}

fn is_websocket(protocol: &Value) -> bool {
    matches!(protocol.as_str(), Some("ws" | "wss"))
}

/// Whether a value is the default. Parts without a value can be missing.
fn is_default(value: &Value, default: &Value) -> bool {
    match (value, default) {
        (Value::Object(fields), Value::Object(defaults)) => {
            fields.iter().all(|(name, value)| match defaults.get(name) {
                Some(default) => is_default(value, default),
                None => is_unset(value),
            })
        }
        (Value::Array(list), Value::Array(defaults)) => {
            let mut pairs = list.iter().zip(defaults);
            list.len() == defaults.len() && pairs.all(|(value, default)| is_default(value, default))
        }
        _ => value == default,
    }
}

/// Whether a value means the same as a missing one: null, `false`, 0, or only such values.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.iter().all(is_unset),
        Value::Object(fields) => fields.values().all(is_unset),
    }
}
