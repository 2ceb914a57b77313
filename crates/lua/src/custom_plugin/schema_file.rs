//! Converts `schema.lua`, whose attributes are those of Kong, to the schema of a plugin.

use std::mem::discriminant;

use schema::check::Condition;
use schema::field::ValueCheck;
use schema::record::{Shorthand, ShorthandMeaning};
use schema::{Check, Field, FieldKind, Object, OnDelete, RecordSchema, Rule, Value};
use troop_plugin::{ALL_PROTOCOLS, HTTP_PROTOCOLS, Scopes};

use super::bundled::{self, ORIGIN};
use super::schema_rules::{
    ConfigValidator, InlineSchema, MustMatch, PatternRule, SchemaFunction, ShorthandFunction,
};
use super::{leak, typedefs};
use crate::regular_expression::LuaRegex;

/// Name of a custom plugin, and `lua_package_path`.
#[derive(Clone, Copy, Debug)]
pub struct PluginFiles {
    pub plugin: &'static str,
    pub paths: &'static str,
}

pub struct SchemaReader(pub PluginFiles);

/// What `schema.lua` says.
pub struct CustomSchema {
    pub config: &'static RecordSchema,
    pub checks: Vec<Check>,
    pub scopes: Scopes,
    pub protocols: &'static [&'static str],
    pub allowed_protocols: &'static [&'static str],
    /// The names of its parts that have no effect.
    pub without_effect: Vec<String>,
}

/// The fields of all plugins that a schema may repeat. Troop keeps its own rules for them.
const COMMON_FIELDS: &[&str] = &[
    "created_at",
    "enabled",
    "id",
    "instance_name",
    "name",
    "tags",
    "updated_at",
];

impl SchemaReader {
    /// Reads a schema in which functions are replaced by their place.
    pub fn read(&self, schema: &Value) -> Result<CustomSchema, String> {
        let mut read = CustomSchema {
            config: Box::leak(Box::default()),
            checks: self.checks(&schema["entity_checks"])?,
            scopes: Scopes::ALL,
            protocols: HTTP_PROTOCOLS,
            allowed_protocols: ALL_PROTOCOLS,
            without_effect: Vec::new(),
        };

        for (name, value) in schema.as_object().into_iter().flatten() {
            match name.as_str() {
                "name" | "fields" | "entity_checks" => {}
                "transformations" | "shorthand_fields" if is_empty(value) => {}
                // Kong accepts these in the schema of a plugin, but never uses them there.
                "check" | "shorthand_fields" => read.without_effect.push(name.clone()),
                _ => return Err(format!("schema.lua: '{name}' is not supported")),
            }
        }
        if schema["fields"].is_null() {
            return Err("schema.lua: 'fields' is missing".to_owned());
        }

        for field in self.fields(&schema["fields"])? {
            let is_null = field
                .rules
                .iter()
                .any(|rule| matches!(rule, Rule::Equals(Value::Null)));
            match (field.name, &field.kind) {
                ("config", FieldKind::Record(record)) => {
                    read.config = record;
                    for rule in &field.rules {
                        if let Rule::Dynamic(validator) = rule {
                            read.checks.push(Check::Dynamic {
                                fields: vec!["config"],
                                check: leak_check(ConfigValidator(*validator)),
                            });
                        }
                    }
                }
                ("config", _) => return Err("schema.lua: 'config' must be a record".to_owned()),
                ("consumer", _) => read.scopes.consumer = !is_null,
                ("consumer_group", _) => read.scopes.consumer_group = !is_null,
                ("route", _) => read.scopes.route = !is_null,
                ("service", _) => read.scopes.service = !is_null,
                ("protocols", FieldKind::Set(element)) => {
                    if let Some(default) = &field.default {
                        read.protocols = names(default)?.leak();
                    }
                    for rule in &element.rules {
                        if let Rule::OneOf(allowed) = rule {
                            read.allowed_protocols = names(&allowed.clone().into())?.leak();
                        }
                    }
                }
                (name, _) if COMMON_FIELDS.contains(&name) => {
                    read.without_effect.push(name.to_owned());
                }
                (name, _) => return Err(format!("schema.lua: unexpected field '{name}'")),
            }
        }
        Ok(read)
    }

    fn record(&self, attributes: &Object) -> Result<RecordSchema, String> {
        Ok(RecordSchema {
            fields: self.fields(attributes.get("fields").unwrap_or_default())?,
            checks: self.checks(attributes.get("entity_checks").unwrap_or_default())?,
            shorthands: self.shorthands(attributes.get("shorthand_fields").unwrap_or_default())?,
        })
    }

    /// Other ways to set fields. If a shorthand says which field it is the former name of, its
    /// `func` isn't needed.
    fn shorthands(&self, list: &Value) -> Result<Vec<Shorthand>, String> {
        let mut shorthands = Vec::new();
        for (name, attributes) in entries(list, "shorthand_fields")? {
            let path = match items(&attributes["deprecation"]["replaced_with"]) {
                [only] if only["reverse_mapping_function"].is_null() => names(&only["path"])?,
                _ => names(&attributes["translate_backwards"])?,
            };
            let meaning = if path.is_empty() {
                let function = self.function(&attributes["func"]);
                let function =
                    function.map_err(|_| format!("shorthand_fields: {name}: func is missing"))?;
                ShorthandMeaning::Dynamic(Box::leak(Box::new(ShorthandFunction {
                    function,
                    is_deprecated: !attributes["deprecation"].is_null(),
                })))
            } else {
                ShorthandMeaning::Alias(path.leak())
            };

            let mut rest = attributes.as_object().cloned().unwrap_or_default();
            rest.retain(|name, _| !matches!(name.as_str(), "func" | "translate_backwards"));
            shorthands.push(Shorthand {
                field: self.field(&Value::Object(rest))?.named(leak(name)),
                meaning,
            });
        }
        Ok(shorthands)
    }

    fn fields(&self, list: &Value) -> Result<Vec<Field>, String> {
        let mut fields = Vec::new();
        for (name, attributes) in entries(list, "fields")? {
            let field = self.field(attributes);
            let field = field.map_err(|error| format!("{name}: {error}"))?;
            fields.push(field.named(leak(name)));
        }
        Ok(fields)
    }

    fn field(&self, attributes: &Value) -> Result<Field, String> {
        let attributes = attributes.as_object().ok_or("expected a table")?;
        let mut field = match known_field(attributes)? {
            Some(mut field) => {
                self.replace_parts(&mut field.kind, attributes)?;
                field
            }
            None => Field::new(self.kind(attributes)?).required(),
        };
        // as in Kong, only records are required by default, unless their typedef is optional
        field.required &= matches!(field.kind, FieldKind::Record(_));
        for (name, value) in attributes {
            self.set_attribute(&mut field, name, value)
                .map_err(|error| format!("{name}: {error}"))?;
        }
        if let Some(default) = field.default.as_ref().filter(|value| !value.is_null())
            && attributes.contains_key("default")
            && !has_records(&field)
        {
            let checked = schema::validate::value(&field, default);
            checked.map_err(|error| format!("default: {error}"))?;
        }
        Ok(field)
    }

    /// The field in an attribute, such as `elements`.
    fn part(&self, attributes: &Object, name: &str) -> Result<Box<Field>, String> {
        let part = attributes.get(name).ok_or(format!("{name} is missing"))?;
        self.field(part).map(Box::new)
    }

    /// Replaces the parts of a typedef that have an attribute, such as `keys`.
    fn replace_parts(&self, kind: &mut FieldKind, attributes: &Object) -> Result<(), String> {
        let replace = |name: &str, part: &mut Box<Field>| -> Result<(), String> {
            if attributes.contains_key(name) {
                *part = self.part(attributes, name)?;
            }
            Ok(())
        };
        match kind {
            FieldKind::Array(elements) | FieldKind::Set(elements) => replace("elements", elements)?,
            FieldKind::Map { keys, values } => {
                replace("keys", keys)?;
                replace("values", values)?;
            }
            FieldKind::Record(record) if attributes.contains_key("fields") => {
                let mut changed = self.record(attributes)?;
                if attributes.contains_key(ORIGIN) {
                    bundled::add_hidden_rules(&mut changed, record);
                }
                *record = Box::leak(Box::new(changed));
            }
            FieldKind::Record(record) => {
                if let Some(checks) = attributes.get("entity_checks") {
                    let mut changed = RecordSchema::clone(record);
                    changed.checks = self.checks(checks)?;
                    *record = Box::leak(Box::new(changed));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn kind(&self, attributes: &Object) -> Result<FieldKind, String> {
        Ok(match text(attributes, "type").ok_or("type is missing")? {
            "string" => FieldKind::String,
            "integer" => FieldKind::Integer,
            "number" => FieldKind::Number,
            "boolean" => FieldKind::Boolean,
            "array" => FieldKind::Array(self.part(attributes, "elements")?),
            "set" => FieldKind::Set(self.part(attributes, "elements")?),
            "map" => FieldKind::Map {
                keys: self.part(attributes, "keys")?,
                values: self.part(attributes, "values")?,
            },
            "record" => FieldKind::Record(Box::leak(Box::new(self.record(attributes)?))),
            // `GET /schemas` calls it `any`
            "json" | "any" => FieldKind::Any,
            "foreign" => FieldKind::Foreign {
                to: leak(text(attributes, "reference").ok_or("reference is missing")?),
                on_delete: OnDelete::Restrict,
            },
            other => return Err(format!("the type '{other}' is not supported")),
        })
    }

    fn set_attribute(&self, field: &mut Field, name: &str, value: &Value) -> Result<(), String> {
        let is_set = value == true;
        match name {
            // read with the field's kind, or only documentation
            "type" | "typedef" | "fields" | "entity_checks" | "elements" | "keys" | "values"
            | "reference" | "deprecation" | "examples" | "on_delete" | "shorthand_fields"
            | ORIGIN => {}
            // In Kong, these only affect the fields of entities, not those in a configuration.
            "unique" | "unique_across_ws" | "indexed" | "transient" | "abstract"
            | "generate_admin_api" => {}
            "default" => {
                let default = field.default.insert(value.clone());
                mend_empty_tables(&field.kind, default);
            }
            "description" => field.doc = leak(value.as_str().unwrap_or_default()),
            "err" => field.error = value.as_str().map(leak),
            "required" => field.required = is_set,
            "referenceable" => field.referenceable = is_set,
            "encrypted" => field.encrypted = is_set,
            "immutable" => field.immutable = is_set,
            "auto" => field.auto = is_set,
            "timestamp" => field.timestamp = is_set,
            _ => {
                if let Some(rule) = self.rule(name, value)? {
                    // an attribute replaces that of the field's typedef
                    let kind = discriminant(&rule);
                    field.rules.retain(|known| match known {
                        Rule::Dynamic(_) => true,
                        Rule::Custom { .. } => name != "custom_validator",
                        known => discriminant(known) != kind,
                    });
                    field.rules.push(rule);
                }
            }
        }
        Ok(())
    }

    /// The rule for an attribute. `None` if it is turned off.
    fn rule(&self, name: &str, value: &Value) -> Result<Option<Rule>, String> {
        let is_comparison = matches!(name, "eq" | "ne" | "contains");
        if *value == false && !is_comparison {
            return Ok(None);
        }
        Ok(Some(match name {
            "eq" => Rule::Equals(value.clone()),
            "ne" => Rule::NotEquals(value.clone()),
            "gt" => Rule::GreaterThan(number(value)?),
            "between" => match items(value) {
                [low, high] => Rule::Between(number(low)?, number(high)?),
                _ => return Err("expected two numbers".to_owned()),
            },
            "one_of" => Rule::OneOf(items(value).to_vec()),
            "not_one_of" => Rule::NotOneOf(items(value).to_vec()),
            "len_eq" => Rule::LenEq(number(value)? as usize),
            "len_min" => Rule::LenMin(number(value)? as usize),
            "len_max" => Rule::LenMax(number(value)? as usize),
            "starts_with" => Rule::StartsWith(string(value)?),
            "contains" => Rule::Contains(value.clone()),
            "uuid" => Rule::Uuid,
            "match" | "not_match" | "match_all" | "match_none" | "match_any" => {
                pattern_rule(name, value)?
            }
            "is_regex" => Rule::Custom {
                name: "is_regex",
                check: is_regex,
            },
            "mutually_exclusive_subsets" => {
                let sets = items(value).iter().map(names);
                Rule::MutuallyExclusiveSubsets(sets.collect::<Result<_, _>>()?)
            }
            "custom_validator" => Rule::Dynamic(leak_check(self.function(value)?)),
            "json_schema" => Rule::Dynamic(leak_check(InlineSchema::new(value)?)),
            _ => return Err("this attribute is not supported".to_owned()),
        }))
    }

    fn function(&self, place: &Value) -> Result<SchemaFunction, String> {
        Ok(SchemaFunction {
            files: self.0,
            path: string(place)?.to_owned(),
        })
    }

    fn checks(&self, list: &Value) -> Result<Vec<Check>, String> {
        let mut checks = Vec::new();
        for (name, value) in entries(list, "entity_checks")? {
            if name == ORIGIN {
                let of_plugin = value.as_str().and_then(bundled::checks);
                checks.extend(of_plugin.ok_or_else(|| format!("there is no plugin {value}"))?);
                continue;
            }
            let check = self.check(name, value);
            checks.push(check.map_err(|error| format!("{name}: {error}"))?);
        }
        Ok(checks)
    }

    fn check(&self, name: &str, value: &Value) -> Result<Check, String> {
        Ok(match name {
            "at_least_one_of" => Check::AtLeastOneOf(names(value)?),
            "only_one_of" => Check::OnlyOneOf(names(value)?),
            "distinct" => Check::Distinct(names(value)?),
            "mutually_required" => Check::MutuallyRequired(names(value)?),
            "mutually_exclusive" => Check::MutuallyExclusive(names(value)?),
            "mutually_exclusive_sets" => {
                Check::MutuallyExclusiveSets([names(&value["set1"])?, names(&value["set2"])?])
            }
            "conditional" => {
                let when = string(&value["if_field"])?;
                let error = value["then_err"].as_str();
                Check::Conditional {
                    when,
                    is: self.condition(&value["if_match"])?,
                    then: string(&value["then_field"])?,
                    must: self.condition(&value["then_match"])?,
                    error: error.map(|error| leak(&error.replacen("%s", when, 1))),
                }
            }
            "conditional_at_least_one_of" => Check::ConditionalAtLeastOneOf {
                when: string(&value["if_field"])?,
                is: self.condition(&value["if_match"])?,
                then: names(&value["then_at_least_one_of"])?,
                error: at_least_one(&value["then_err"]),
                or: match &value["else_match"] {
                    Value::Null => None,
                    condition => Some((
                        self.condition(condition)?,
                        names(&value["else_then_at_least_one_of"])?,
                        at_least_one(&value["else_then_err"]),
                    )),
                },
            },
            "custom_entity_check" => Check::Dynamic {
                fields: names(&value["field_sources"])?,
                check: leak_check(self.function(&value["fn"])?),
            },
            _ => return Err("this check is not supported".to_owned()),
        })
    }

    /// The attributes that a value must match.
    fn condition(&self, attributes: &Value) -> Result<Condition, String> {
        let mut all = Vec::new();
        for (name, value) in attributes.as_object().into_iter().flatten() {
            match (name.as_str(), value) {
                ("type" | "typedef", _) | ("required", Value::Bool(false)) => {}
                ("required", _) | ("ne", Value::Null) => all.push(Condition::Required),
                ("eq", Value::Null) => all.push(Condition::Null),
                ("elements", of) => {
                    for (name, value) in of.as_object().into_iter().flatten() {
                        if name != "type" {
                            all.extend(self.rule(name, value)?.map(Condition::Elements));
                        }
                    }
                }
                (name, value) => all.extend(self.rule(name, value)?.map(Condition::Rule)),
            }
        }
        Ok(match all.len() {
            1 => all.remove(0),
            _ => Condition::All(all),
        })
    }
}

/// Reduces fields from `GET /schemas` to the attributes that decide how values are stored. Others
/// can depend on functions, which the response doesn't have.
pub fn keep_structure(fields: &mut Value) {
    let entries = fields.as_array_mut().into_iter().flatten();
    for entry in entries.filter_map(Value::as_object_mut) {
        entry.values_mut().for_each(keep_structure_of_field);
    }
}

fn keep_structure_of_field(field: &mut Value) {
    let Value::Object(attributes) = field else {
        return;
    };
    // unlike in `schema.lua`, a record is optional without this
    attributes.entry("required").or_insert(Value::Bool(false));
    attributes.retain(|name, value| match name.as_str() {
        "fields" => {
            keep_structure(value);
            true
        }
        "elements" | "keys" | "values" => {
            keep_structure_of_field(value);
            true
        }
        "type" | "required" | "default" | "auto" | "reference" | "referenceable" | "encrypted"
        | "len_min" | "eq" | "one_of" | "timestamp" => true,
        _ => false,
    });
}

/// The elements of a list. In Lua, an empty list and an empty record are the same.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn is_empty(table: &Value) -> bool {
    table.is_null() || table.as_object().is_some_and(Object::is_empty)
}

/// The typedef or the field of a bundled plugin that these attributes start from, if any.
fn known_field(attributes: &Object) -> Result<Option<Field>, String> {
    if let Some(origin) = text(attributes, ORIGIN) {
        let field = bundled::field(origin);
        return field
            .map(Some)
            .ok_or_else(|| format!("there is no field {origin}"));
    }
    let Some(name) = text(attributes, "typedef") else {
        return Ok(None);
    };
    let known = typedefs::TYPEDEFS.iter().find(|(known, _)| *known == name);
    let (_, typedef) = known.ok_or_else(|| format!("unknown type {name}"))?;
    Ok(Some(typedef()))
}

fn leak_check(check: impl ValueCheck + 'static) -> &'static dyn ValueCheck {
    Box::leak(Box::new(check))
}

/// The names and values in a list such as `{ { a = ... }, { b = ... } }`.
fn entries<'a>(list: &'a Value, name: &str) -> Result<Vec<(&'a String, &'a Value)>, String> {
    if !(is_empty(list) || list.is_array() && items(list).iter().all(Value::is_object)) {
        return Err(format!(
            "{name}: each entry needs its own braces, as in {{ {{ a = ... }}, {{ b = ... }} }}"
        ));
    }
    let tables = items(list).iter().filter_map(Value::as_object);
    Ok(tables.flatten().collect())
}

/// The default of such a field can be incomplete: the fields of records have their own defaults.
fn has_records(field: &Field) -> bool {
    match &field.kind {
        FieldKind::Record(_) => true,
        FieldKind::Array(of) | FieldKind::Set(of) | FieldKind::Map { values: of, .. } => {
            has_records(of)
        }
        _ => false,
    }
}

fn text<'a>(attributes: &'a Object, name: &str) -> Option<&'a str> {
    attributes.get(name)?.as_str()
}

fn string(value: &Value) -> Result<&'static str, String> {
    let text = value.as_str().ok_or("expected a string")?;
    Ok(leak(text))
}

fn number(value: &Value) -> Result<f64, String> {
    value.as_f64().ok_or_else(|| "expected a number".to_owned())
}

fn names(list: &Value) -> Result<Vec<&'static str>, String> {
    items(list).iter().map(string).collect()
}

/// The rule for an attribute with Lua patterns.
fn pattern_rule(name: &str, value: &Value) -> Result<Rule, String> {
    let mut patterns = Vec::new();
    match name {
        "match" | "not_match" => patterns.push((string(value)?, None)),
        "match_any" => {
            let error = string(&value["err"]).ok();
            patterns.extend(
                names(&value["patterns"])?
                    .into_iter()
                    .map(|pattern| (pattern, error)),
            );
        }
        _ => {
            for entry in items(value) {
                patterns.push((string(&entry["pattern"])?, string(&entry["err"]).ok()));
            }
        }
    }

    // `GET /schemas` can only show the rules of the crate `schema`, but they lack some features.
    let is_simple = patterns
        .iter()
        .all(|(pattern, _)| schema::lua::compile(pattern).is_ok());
    let with_errors = || {
        let patterns = patterns.iter();
        Vec::from_iter(
            patterns.map(|(pattern, error)| (*pattern, error.unwrap_or("invalid value"))),
        )
    };
    let must_match = match name {
        "match" if is_simple => return Ok(Rule::Matches(patterns[0].0)),
        "match_all" if is_simple => return Ok(Rule::MatchAll(with_errors().leak())),
        "match_none" if is_simple => return Ok(Rule::MatchNone(with_errors().leak())),
        "match_any" if is_simple => {
            let error = string(&value["err"]).unwrap_or("invalid value");
            return Ok(Rule::MatchAny(names(&value["patterns"])?.leak(), error));
        }
        "match" | "match_all" => MustMatch::All,
        "match_any" => MustMatch::Any,
        _ => MustMatch::None,
    };
    Ok(Rule::Dynamic(leak_check(PatternRule {
        must_match,
        patterns,
    })))
}

fn at_least_one(error: &Value) -> &'static str {
    string(error).unwrap_or("at least one of these fields must be non-empty: %s")
}

/// Turns the empty tables in a value from Lua into empty lists where the schema expects lists.
pub fn mend_empty_tables(kind: &FieldKind, value: &mut Value) {
    let is_empty_table = value.as_object().is_some_and(Object::is_empty);
    if is_empty_table && matches!(kind, FieldKind::Array(_) | FieldKind::Set(_)) {
        *value = Value::Array(Vec::new());
    }

    match (kind, value) {
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(elements)) => {
            for element in elements {
                mend_empty_tables(&of.kind, element);
            }
        }
        (FieldKind::Map { values, .. }, Value::Object(table)) => {
            for inner in table.values_mut() {
                mend_empty_tables(&values.kind, inner);
            }
        }
        (FieldKind::Record(record), Value::Object(table)) => {
            for (name, inner) in table {
                if let Some(field) = record.get(name) {
                    mend_empty_tables(&field.kind, inner);
                }
            }
        }
        _ => {}
    }
}

fn is_regex(value: &Value) -> Result<(), String> {
    let text = value.as_str().unwrap_or_default();
    match LuaRegex::new(text, b"") {
        Ok(_) => Ok(()),
        Err(_) => Err(format!("not a valid regex: {text}")),
    }
}
