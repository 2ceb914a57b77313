//! The configuration of a KongPlugin or KongClusterPlugin, with its values from Secrets.

use schema::{Reach, Value, json, json_value};
use troop_base::yaml;
use troop_plugin::registry;

use super::{Pass, annotations, isolation, redact};
use crate::objects::Body;
use crate::objects::spec::{PluginSpec, ValueSource};
use crate::problem::{Checked, Fault, require_none};
use crate::{Object, Reason};

/// Maximum number of values in the YAML of a Secret, and of segments in the path of a patch.
const MAX_VALUES: usize = 100_000;
const MAX_PATCH_DEPTH: usize = 32;

/// A plugin that is ready to be applied to something. It is validated then, as its scope matters.
pub struct PluginConfig<'a> {
    pub object: &'a Object,
    pub spec: &'a PluginSpec,
    /// The fields of its rows, without a scope. `None` if they depend on an assumed Secret.
    pub fields: Option<Value>,
    /// The texts that came from Secrets.
    secrets: Vec<String>,
}

impl PluginConfig<'_> {
    pub fn redact(&self, faults: &mut [Fault]) {
        redact(faults, self.secrets.iter().map(String::as_str));
    }
}

impl<'a> Pass<'a> {
    pub(super) fn read_plugin(&mut self, object: &'a Object) -> Checked<PluginConfig<'a>> {
        let faults = self.begin(object);
        let spec = match &object.body {
            Body::Plugin(spec) if faults.is_empty() => spec,
            _ => return Err(faults),
        };
        let mut plugin = PluginConfig {
            object,
            spec,
            fields: None,
            secrets: Vec::new(),
        };
        let Some(mut config) = self.config_with_secrets(&mut plugin)? else {
            return Ok(plugin);
        };

        let namespace = &object.id.namespace;
        if !spec.disabled {
            let mut addresses = Vec::new();
            isolation::find_addresses("config", &config, &mut addresses);
            let checked = addresses.iter().map(|to| self.check_address(namespace, to));
            require_none(checked.filter_map(Result::err).collect())?;
        }
        let tags = annotations::tags(object);
        if !self.options.trusts(namespace) {
            // A listener serves the tools of all configurations with its tag, in any namespace.
            if registry::properties(&spec.plugin).serves_mcp() && !tags.is_empty() {
                let field = annotations::field(annotations::TAGS);
                let objection = "can add tools to the MCP listener of another namespace";
                return Err(isolation::not_trusted(&field, objection, namespace).into());
            }
            separate_shared_names(&spec.plugin, namespace, &mut config);
        }

        let mut fields = json!({
            "name": spec.plugin,
            "config": config,
            "enabled": !spec.disabled,
            "tags": tags,
        });
        if !spec.protocols.is_empty() {
            fields["protocols"] = json!(spec.protocols);
        }
        if let Some(ordering) = &spec.ordering {
            fields["ordering"] = ordering.clone();
        }
        plugin.fields = Some(fields);
        Ok(plugin)
    }

    /// Applies `configFrom` and `configPatches`. `None` if a Secret is only assumed to exist.
    fn config_with_secrets(&mut self, plugin: &mut PluginConfig<'a>) -> Checked<Option<Value>> {
        let (object, spec) = (plugin.object, plugin.spec);
        let written = spec.config.clone().unwrap_or_default();

        if let Some(source) = &spec.config_from {
            if !written.is_empty() || !spec.config_patches.is_empty() {
                let message = "can't be combined with config or configPatches";
                return Err(Fault::invalid("configFrom", message).into());
            }
            let Some(text) = self.secret_value(object, "configFrom.secretKeyRef", source)? else {
                return Ok(None);
            };
            let parsed = json_value::parse(text).ok();
            let parsed =
                parsed.or_else(|| Some(yaml::parse(text, MAX_VALUES, MAX_VALUES).ok()?.value));
            let Some(config) = parsed.filter(Value::is_object) else {
                let message = "the Secret's value must be an object in JSON or YAML";
                return Err(Fault::invalid("configFrom.secretKeyRef", message).into());
            };
            collect_texts(&config, &mut plugin.secrets);
            return Ok(Some(config));
        }

        // All patches are read even if one fails, so that all their Secrets become known at once.
        let mut config = Value::Object(written);
        let (mut faults, mut is_complete) = (Vec::new(), true);
        for (index, patch) in spec.config_patches.iter().enumerate() {
            let field = format!("configPatches[{index}].valueFrom.secretKeyRef");
            match self.secret_value(object, &field, &patch.value_from) {
                Err(fault) => faults.push(fault),
                Ok(None) => is_complete = false,
                Ok(Some(text)) => {
                    let Ok(value) = json_value::parse(text) else {
                        let message =
                            "the Secret's value must be JSON; put a text in double quotes";
                        faults.push(Fault::invalid(field, message));
                        continue;
                    };
                    collect_texts(&value, &mut plugin.secrets);
                    if add_at(&mut config, &patch.path, value).is_none() {
                        let message = "must be a JSON pointer into config, such as /redis/password";
                        faults.push(Fault::invalid(
                            format!("configPatches[{index}].path"),
                            message,
                        ));
                    }
                }
            }
        }
        require_none(faults)?;
        Ok(is_complete.then_some(config))
    }

    fn secret_value(
        &mut self,
        plugin: &Object,
        field: &str,
        source: &ValueSource,
    ) -> Result<Option<&'a str>, Fault> {
        let reference = &source.secret_key_ref;
        let namespace = match (plugin.id.namespace.as_str(), reference.namespace.as_deref()) {
            ("", Some(named)) => named,
            ("", None) => return Err(Fault::invalid(field, "needs a namespace")),
            (own, Some(named)) if named != own => {
                let message = "a KongPlugin can only use the Secrets of its own namespace";
                return Err(Fault::new(field, Reason::NotAllowed, message));
            }
            (own, _) => own,
        };

        let secret = self.secret(plugin, field, namespace, &reference.name)?;
        let text = secret.map(|secret| secret.text(&reference.key, field));
        text.transpose()
    }
}

/// Puts the namespace before the names by which plugins share counters or caches, so that other
/// namespaces can't use them up.
fn separate_shared_names(plugin: &str, namespace: &str, config: &mut Value) {
    let Some(descriptor) = registry::plugin(plugin) else {
        return;
    };
    for field in &(descriptor.config)().fields {
        if let Some(value) = config.get_mut(field.name)
            && field.reach.of(value) == Some(Reach::SharedName)
            && let Value::String(name) = value
        {
            *name = format!("{namespace}.{name}");
        }
    }
}

fn collect_texts(value: &Value, texts: &mut Vec<String>) {
    match value {
        Value::String(text) => texts.push(text.clone()),
        Value::Array(items) => items.iter().for_each(|item| collect_texts(item, texts)),
        Value::Object(fields) => fields.values().for_each(|item| collect_texts(item, texts)),
        _ => {}
    }
}

/// The operation `add` of JSON Patch (RFC 6902). As in Kong, it creates missing parents.
fn add_at(config: &mut Value, pointer: &str, value: Value) -> Option<()> {
    if pointer.is_empty() {
        *config = value;
        return Some(());
    }
    let segments = Vec::from_iter(pointer.strip_prefix('/')?.split('/'));
    if segments.len() > MAX_PATCH_DEPTH {
        return None;
    }

    let mut place = config;
    for (depth, segment) in segments.iter().enumerate() {
        let is_index = *segment == "-" || segment.parse::<usize>().is_ok();
        if place.is_null() {
            *place = if is_index { json!([]) } else { json!({}) };
        }
        place = match place {
            Value::Object(fields) => {
                let name = segment.replace("~1", "/").replace("~0", "~");
                fields.entry(name).or_insert(Value::Null)
            }
            Value::Array(items) => {
                let index = match *segment {
                    "-" => items.len(),
                    number => number.parse().ok().filter(|index| *index <= items.len())?,
                };
                if index == items.len() || depth + 1 == segments.len() {
                    items.insert(index, Value::Null);
                }
                &mut items[index]
            }
            _ => return None,
        };
    }
    *place = value;
    Some(())
}
