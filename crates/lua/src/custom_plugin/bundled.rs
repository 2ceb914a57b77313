//! The handlers and schemas of Troop's own plugins, as custom plugins see them with
//! `require "kong.plugins.<name>.handler"` and `require "kong.plugins.<name>.schema"`.
//!
//! A custom plugin that only gives a bundled one another name and priority becomes a copy of that
//! plugin, and runs no Lua code for requests. All others use [`super::calls`].

use std::collections::BTreeSet;

use parking_lot::Mutex;
use schema::{Check, Field, FieldKind, RecordSchema, Value, json};
use troop_plugin::{Descriptor, registry};

use super::CustomPlugin;
use crate::current::LuaPhase;
use crate::native::{self, find_module};

/// The attribute with which a part of a Lua schema refers to the bundled schema that it is from.
/// Its value is the plugin's name, followed by the path of a field: `rate-limiting.redis.host`.
pub const ORIGIN: &str = "bundled";

/// The names of the bundled plugins whose modules custom plugins require.
static REQUIRED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// The bundled plugin whose handler or schema this module is. `paths` is `lua_package_path`.
pub fn of_module(module: &str, paths: &str) -> Option<&'static Descriptor> {
    let (name, file) = module.strip_prefix("kong.plugins.")?.rsplit_once('.')?;
    if !matches!(file, "handler" | "schema") {
        return None;
    }

    // Users can replace some plugins with their own files. Files with the names of Kong's
    // open-source plugins are usually those of Kong itself, which don't run here.
    if !registry::OPEN_SOURCE.contains(&name) && find_module(module, paths).is_ok() {
        return None;
    }

    let plugin = registry::included(name)?;
    REQUIRED.lock().insert(plugin.name);
    Some(plugin)
}

/// Whether a custom plugin uses the bundled plugin with this name. The node must then start it,
/// even if the setting `plugins` doesn't list it.
pub fn is_wrapped(name: &str) -> bool {
    REQUIRED.lock().contains(name)
}

/// Whether the files of a custom plugin, or the libraries beside them, name the module of a
/// handler. Other plugins don't pay for being able to call one.
pub fn may_be_called_by(plugin: &str) -> bool {
    let folder = format!("kong/plugins/{}/", plugin.replace('.', "/"));
    native::files().iter().any(|(path, source)| {
        let is_of_other_plugin = path.contains("kong/plugins/") && !path.contains(&folder);
        let has = |text: &str| memchr::memmem::find(source, text.as_bytes()).is_some();
        !is_of_other_plugin && (has(".handler\"") || has(".handler'"))
    })
}

/// A bundled plugin for use under another name. What exists once per node, such as endpoints and
/// background tasks, stays with the original.
pub fn copy_of(original: &Descriptor) -> Descriptor {
    let none = Descriptor::of::<CustomPlugin>();
    let mut copy = *original;
    copy.start = none.start;
    copy.endpoints = none.endpoints;
    copy.messages = none.messages;
    copy.receive = none.receive;
    copy.rolled_back = none.rolled_back;
    copy.inspection = none.inspection;
    copy.lint_routes = none.lint_routes;
    copy
}

/// What `library/internal/bundled.lua` builds the handler and the schema of a plugin from.
pub fn describe(plugin: &Descriptor) -> Value {
    let phases = LuaPhase::ALL.into_iter();
    let phases = phases.filter(|phase| plugin.phases.has(phase.of_plugin()));
    json!({
        "name": plugin.name,
        "priority": plugin.priority,
        "phases": Vec::from_iter(phases.map(LuaPhase::name)),
        "schema": lua_schema(plugin),
    })
}

/// The schema of a plugin as `schema.lua` would have it. Its rules stay in Rust: see [`ORIGIN`].
fn lua_schema(plugin: &Descriptor) -> Value {
    let mut fields = Vec::new();
    for (scope, is_allowed) in [
        ("consumer", plugin.scopes.consumer),
        ("consumer_group", plugin.scopes.consumer_group),
        ("route", plugin.scopes.route),
        ("service", plugin.scopes.service),
    ] {
        if !is_allowed {
            fields.push(json!({scope: {"typedef": format!("no_{scope}")}}));
        }
    }

    fields.push(json!({"protocols": {
        "type": "set",
        "default": plugin.protocols,
        "elements": {"type": "string", "one_of": plugin.allowed_protocols},
    }}));
    let config = Field::record((plugin.config)());
    fields.push(json!({"config": lua_field(&config, plugin.name)}));

    json!({"name": plugin.name, "fields": fields, "entity_checks": [{ORIGIN: plugin.name}]})
}

fn lua_field(field: &Field, origin: &str) -> Value {
    let kind = match field.kind {
        FieldKind::String => "string",
        FieldKind::Integer => "integer",
        FieldKind::Number => "number",
        FieldKind::Boolean => "boolean",
        FieldKind::Any => "json",
        FieldKind::Array(_) => "array",
        FieldKind::Set(_) => "set",
        FieldKind::Map { .. } => "map",
        FieldKind::Record(_) | FieldKind::Subschema => "record",
        FieldKind::Foreign { .. } => "foreign",
    };
    let mut attributes = json!({ORIGIN: origin, "type": kind, "required": field.required});
    if let Some(default) = &field.default {
        attributes["default"] = default.clone();
    }

    if let FieldKind::Record(record) = field.kind {
        let fields = record.fields.iter().map(|inner| {
            let origin = format!("{origin}.{}", inner.name);
            json!({inner.name: lua_field(inner, &origin)})
        });
        attributes["fields"] = fields.collect();
        attributes["entity_checks"] = json!([]);
    }
    attributes
}

/// The field that a value of [`ORIGIN`] refers to.
pub fn field(origin: &str) -> Option<Field> {
    let mut path = origin.split('.');
    let plugin = registry::included(path.next()?)?;
    path.try_fold(Field::record((plugin.config)()), |outer, name| {
        let FieldKind::Record(record) = outer.kind else {
            return None;
        };
        record.get(name).cloned()
    })
}

/// The checks of a bundled plugin that are about the whole row.
pub fn checks(plugin: &str) -> Option<Vec<Check>> {
    registry::included(plugin).map(|plugin| (plugin.checks)())
}

/// Gives a record that was read from Lua the rules of the bundled record that it is a copy of.
pub fn add_hidden_rules(copy: &mut RecordSchema, original: &RecordSchema) {
    copy.checks.extend(original.checks.iter().cloned());
    copy.shorthands.extend(original.shorthands.iter().cloned());
}
