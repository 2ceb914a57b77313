//! The rules of `schema.lua` that the crate `schema` can't check by itself.
//!
//! Functions in the schema stay in Lua. Their place in the schema identifies them.

use schema::field::ValueCheck;
use schema::record::Expansion;
use schema::{Object, Value};
use troop_json_schema::{Draft, JsonSchema, ValidationBudget};

use super::schema_file::PluginFiles;
use crate::message;
use crate::pattern::LuaPattern;
use crate::worker::LuaWorker;

/// A function in a schema, such as a `custom_validator`.
#[derive(Debug)]
pub struct SchemaFunction {
    pub files: PluginFiles,
    /// Its place in the schema.
    pub path: String,
}

impl SchemaFunction {
    /// Passes the function and a value to `caller` in `library/custom_plugins.lua`.
    fn call(&self, caller: &str, value: &Value) -> Result<Option<Value>, String> {
        let PluginFiles { plugin, paths } = self.files;
        let worker = LuaWorker::current().map_err(|error| message(&error))?;
        let arguments = [
            plugin.into(),
            paths.into(),
            self.path.as_str().into(),
            value.clone(),
        ];
        worker.call_library(caller, &arguments)
    }
}

impl ValueCheck for SchemaFunction {
    fn check(&self, value: &Value) -> Result<(), String> {
        match self.call("validate", value)? {
            None => Ok(()),
            Some(error) => Err(error.as_str().unwrap_or_default().to_owned()),
        }
    }
}

/// The `custom_validator` of the record `config`, as a check of the whole plugin.
#[derive(Debug)]
pub struct ConfigValidator(pub &'static dyn ValueCheck);

impl ValueCheck for ConfigValidator {
    fn check(&self, plugin: &Value) -> Result<(), String> {
        self.0.check(&plugin["config"])
    }
}

/// The `func` of an entry in `shorthand_fields`, which returns the fields that a value stands for.
#[derive(Debug)]
pub struct ShorthandFunction {
    pub function: SchemaFunction,
    /// As in Kong, a deprecated field loses to the fields that replace it. Other shorthands win.
    pub is_deprecated: bool,
}

impl ShorthandFunction {
    fn set(&self, record: &mut Object, name: String, value: Value) {
        let known = record.entry(name).or_insert(Value::Null);
        if !self.is_deprecated || known.is_null() {
            *known = value;
        }
    }
}

impl Expansion for ShorthandFunction {
    fn expand(&self, value: &Value, record: &mut Object) -> Result<(), String> {
        let Some(Value::Object(fields)) = self.function.call("expand", value)? else {
            return Ok(());
        };
        for (name, value) in fields {
            match (record.get_mut(&name), value) {
                (Some(Value::Object(known)), Value::Object(inner)) => {
                    for (name, value) in inner {
                        self.set(known, name, value);
                    }
                }
                (_, value) => self.set(record, name, value),
            }
        }
        Ok(())
    }
}

/// How many of the patterns of a [`PatternRule`] a text must match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MustMatch {
    All,
    Any,
    None,
}

/// Lua patterns with all their features, such as `%b` and `%f`.
#[derive(Debug)]
pub struct PatternRule {
    pub must_match: MustMatch,
    /// The patterns, each with its error message if it has one.
    pub patterns: Vec<(&'static str, Option<&'static str>)>,
}

impl ValueCheck for PatternRule {
    fn check(&self, value: &Value) -> Result<(), String> {
        let text = value.as_str().unwrap_or_default();
        let rejected = |error: Option<&str>| {
            Err(error.map_or_else(|| format!("invalid value: {text}"), str::to_owned))
        };

        for (pattern, error) in &self.patterns {
            let found = LuaPattern::new(pattern.as_bytes())
                .and_then(|pattern| pattern.find(text.as_bytes(), 0))
                .map_err(|error| error.to_string())?;
            match (self.must_match, found.is_some()) {
                (MustMatch::All, false) | (MustMatch::None, true) => return rejected(*error),
                (MustMatch::Any, true) => return Ok(()),
                _ => {}
            }
        }

        match self.must_match {
            MustMatch::Any => rejected(self.patterns.first().and_then(|(_, error)| *error)),
            MustMatch::All | MustMatch::None => Ok(()),
        }
    }
}

/// The `json_schema` of a field with the type `json`.
pub struct InlineSchema(JsonSchema);

impl InlineSchema {
    pub fn new(attribute: &Value) -> Result<Self, String> {
        let inline = attribute.get("inline");
        let inline = inline.ok_or("only a schema in 'inline' is supported")?;
        troop_json_schema::compile(Draft::Draft4, inline).map(Self)
    }
}

impl std::fmt::Debug for InlineSchema {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InlineSchema")
    }
}

impl ValueCheck for InlineSchema {
    fn check(&self, value: &Value) -> Result<(), String> {
        troop_json_schema::validate(&self.0, value, &mut ValidationBudget::default())
            .map_err(|error| error.to_string())
    }
}
