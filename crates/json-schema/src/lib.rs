//! JSON Schema and OpenAPI, without access to other servers.

mod budget;
mod metered;
mod nesting;
pub mod offers;
#[cfg(test)]
mod official_tests;
pub mod openapi;
mod other_case;
mod pattern;
mod sample;
mod short_booleans;

pub use jsonschema::Draft;
use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, ValidationError, Validator};
use schema::json_value;
use serde_json::Value;

pub use budget::ValidationBudget;
use metered::MeteredJson;
use other_case::PropertyNames;

/// Maximum length of a name in bytes, and number of backtracking steps for it, if the schema has
/// `patternProperties`. These patterns can't be stopped in the middle of a name.
const MAX_NAME: usize = 1024;
const MAX_STEPS: usize = 5000;
/// Maximum length of a string with the format `regex`, in bytes.
const MAX_REGEX: usize = 4096;
/// Maximum size of a compiled pattern, in bytes.
const MAX_PATTERN_SIZE: usize = 1024 * 1024;
/// Maximum of [`nesting::max_levels`].
const MAX_LEVELS: usize = 4_000;
/// The same with `unevaluatedProperties` or `unevaluatedItems`, which need far more stack.
const MAX_UNEVALUATED_LEVELS: usize = 400;
/// Bytes of stack for compiling a schema. Only what is used takes memory.
const COMPILER_STACK: usize = 64 << 20;
/// Bytes of stack for dropping a compiled schema, for each of its objects. Through references, all
/// of them can be nested in each other.
const STACK_PER_OBJECT: usize = 2 << 10;
/// Maximum length of an error message, in bytes.
const MAX_MESSAGE: usize = 500;

const NO_MATCH: &str = "value does not match the schema";
const UNKNOWN_TYPE: &str =
    "expected array, boolean, integer, null, number, object, string, or a list of them";
/// The message for a request that is rejected with [`JsonSchemaError::TooComplex`].
pub const TOO_COMPLEX: &str = "request is too complex to validate";

/// The draft with this name in configurations.
pub fn draft(version: &str) -> Option<Draft> {
    match version {
        "draft4" => Some(Draft::Draft4),
        "draft6" => Some(Draft::Draft6),
        "draft7" => Some(Draft::Draft7),
        "draft201909" => Some(Draft::Draft201909),
        "draft202012" => Some(Draft::Draft202012),
        _ => None,
    }
}

/// A compiled JSON Schema.
#[derive(Debug)]
pub struct JsonSchema {
    /// `None` while it is dropped.
    validator: Option<Validator<MeteredJson>>,
    drop_stack: usize,
    has_pattern_properties: bool,
    names: PropertyNames,
}

impl Drop for JsonSchema {
    fn drop(&mut self) {
        stacker::maybe_grow(self.drop_stack, self.drop_stack, || self.validator = None);
    }
}

/// Why a value is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonSchemaError {
    /// What is wrong, without the value itself.
    #[error("{0}")]
    Invalid(String),
    /// It is unknown whether the value is valid.
    #[error("too complex to validate")]
    TooComplex,
}

/// Parses and compiles a JSON Schema.
pub fn parse(draft: Draft, text: &str) -> Result<JsonSchema, String> {
    let schema: Value =
        json_value::parse(text).map_err(|error| format!("schema is not valid JSON: {error}"))?;
    compile(draft, &schema)
}

/// Compiles a JSON Schema.
pub fn compile(draft: Draft, schema: &Value) -> Result<JsonSchema, String> {
    // later drafts have `true` and `false`, which accept all values and none
    if !schema.is_object() && (!schema.is_boolean() || draft == Draft::Draft4) {
        return Err("expected a JSON Schema, which is an object".to_owned());
    }
    let levels = nesting::max_levels(schema);
    let max = match has_name(schema, |name| name.starts_with("unevaluated")) {
        true => MAX_UNEVALUATED_LEVELS,
        false => MAX_LEVELS,
    };
    if levels > max {
        return Err(format!(
            "the schema has too many references: they could nest {levels} levels deep, and the \
             maximum is {max}"
        ));
    }
    let drop_stack = nesting::objects(schema) * STACK_PER_OBJECT;
    let validator = stacker::grow(COMPILER_STACK + drop_stack, || build(draft, schema))?;
    Ok(JsonSchema {
        validator: Some(validator),
        drop_stack,
        has_pattern_properties: has_name(schema, |name| name == "patternProperties"),
        names: PropertyNames::of(schema),
    })
}

fn build(draft: Draft, schema: &Value) -> Result<Validator<MeteredJson>, String> {
    let mut renamed = schema.clone();
    pattern::rename(&mut renamed);
    let patterns = PatternOptions::fancy_regex()
        .backtrack_limit(MAX_STEPS)
        .size_limit(MAX_PATTERN_SIZE);
    jsonschema::options_for::<MeteredJson>()
        .with_draft(draft)
        .offline()
        .with_pattern_options(patterns)
        .with_format("regex", is_regex)
        .with_keyword("pattern", pattern::compile)
        .with_keyword(pattern::ALIAS, pattern::compile)
        .build(&renamed)
        .map_err(|error| {
            let is_type = error.instance_path().as_str().ends_with("/type");
            let text = match error.kind() {
                ValidationErrorKind::AnyOf { .. } if is_type => UNKNOWN_TYPE.to_owned(),
                _ => error.to_string(),
            };
            shortened(located(&error, text))
        })
}

/// The format `regex`. This check can take quadratic time, and can't be stopped.
fn is_regex(text: &str) -> bool {
    text.len() <= MAX_REGEX && jsonschema_regex::is_valid_ecma_regex(text)
}

/// Validates a value. All values of a request share one budget.
pub fn validate(
    schema: &JsonSchema,
    value: &Value,
    budget: &mut ValidationBudget,
) -> Result<(), JsonSchemaError> {
    if schema.has_pattern_properties && has_name(value, |name| name.len() > MAX_NAME) {
        return Err(JsonSchemaError::TooComplex);
    }
    let validator = schema.validator.as_ref().expect("it isn't being dropped");
    if budget.run(|| validator.is_valid(value))? {
        return Ok(());
    }
    // finding the reason collects the errors of all alternatives, each with a copy of its path
    if has_longer_path(value, MAX_MESSAGE) {
        return Err(JsonSchemaError::Invalid(NO_MATCH.to_owned()));
    }
    budget.reduce_to_base();
    let reason = match budget.run(|| validator.validate(value)) {
        Ok(Err(error)) => match error.kind() {
            ValidationErrorKind::BacktrackLimitExceeded { .. } => {
                return Err(JsonSchemaError::TooComplex);
            }
            // the validator's message counts the items of a copy, which errors don't have
            ValidationErrorKind::AdditionalItems { limit } => shortened(located(
                &error,
                format!("value has more than {limit} items"),
            )),
            _ => shortened(located(&error, error.masked().to_string())),
        },
        Ok(Ok(())) | Err(_) => NO_MATCH.to_owned(),
    };
    Err(JsonSchemaError::Invalid(reason))
}

/// Like [`validate`], for a value that a client sends to a service. Services in Go and .NET read
/// `Role` as `role`, so the value must also be valid if its names are read like that.
pub fn validate_request(
    schema: &JsonSchema,
    value: &Value,
    budget: &mut ValidationBudget,
) -> Result<(), JsonSchemaError> {
    validate(schema, value, budget)?;
    match schema.names.respelled(value)? {
        Some(respelled) => validate(schema, &respelled, budget),
        None => Ok(()),
    }
}

/// Whether a value that a client sends to a service matches, for schemas that select values instead
/// of requiring them. Fails if that depends on whether the service ignores the case of names.
pub fn matches_request(
    schema: &JsonSchema,
    value: &Value,
    budget: &mut ValidationBudget,
) -> Result<bool, JsonSchemaError> {
    let is_match = matches(schema, value, budget)?;
    if let Some(respelled) = schema.names.respelled(value)?
        && matches(schema, &respelled, budget)? != is_match
    {
        let problem = "the name of a property is in the wrong case".to_owned();
        return Err(JsonSchemaError::Invalid(problem));
    }
    Ok(is_match)
}

fn matches(
    schema: &JsonSchema,
    value: &Value,
    budget: &mut ValidationBudget,
) -> Result<bool, JsonSchemaError> {
    if !schema.has_pattern_properties {
        let validator = schema.validator.as_ref().expect("it isn't being dropped");
        return budget.run(|| validator.is_valid(value));
    }

    // Only the reason tells a mismatch from a pattern that has reached its limit.
    match validate(schema, value, budget) {
        Ok(()) => Ok(true),
        Err(JsonSchemaError::Invalid(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether an object at any level has such a name.
fn has_name(value: &Value, matches: fn(&str) -> bool) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| has_name(item, matches)),
        Value::Object(fields) => fields
            .iter()
            .any(|(name, field)| matches(name) || has_name(field, matches)),
        _ => false,
    }
}

/// Whether the names on the way to any value have more bytes than this.
fn has_longer_path(value: &Value, max: usize) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| has_longer_path(item, max)),
        Value::Object(fields) => fields.iter().any(|(name, field)| {
            max.checked_sub(name.len())
                .is_none_or(|left| has_longer_path(field, left))
        }),
        _ => false,
    }
}

fn located(error: &ValidationError, text: String) -> String {
    match error.instance_path().as_str() {
        "" => text,
        path => format!("{path}: {text}"),
    }
}

fn shortened(mut text: String) -> String {
    if text.len() > MAX_MESSAGE {
        text.truncate(text.floor_char_boundary(MAX_MESSAGE));
        text.push_str("...");
    }
    text
}

#[cfg(test)]
mod tests {
    use schema::json;

    use super::*;

    fn validate(schema: &JsonSchema, value: &Value) -> Result<(), JsonSchemaError> {
        super::validate(schema, value, &mut ValidationBudget::default())
    }

    #[test]
    fn nothing_is_fetched() {
        for reference in ["http://127.0.0.1:1/schema.json", "file:///etc/hostname"] {
            let schema = json!({"properties": {"a": {"$ref": reference}}});
            assert!(compile(Draft::Draft7, &schema).is_err(), "{reference}");
        }
        let local = r##"{"definitions":{"n":{"type":"integer"}},"$ref":"#/definitions/n"}"##;
        let schema = parse(Draft::Draft4, local).unwrap();
        assert_eq!(validate(&schema, &json!(1)), Ok(()));
        assert!(validate(&schema, &json!("x")).is_err());
    }

    #[test]
    fn patterns_of_pcre_work_in_all_drafts() {
        for draft in [Draft::Draft4, Draft::Draft7, Draft::Draft202012] {
            for (pattern, matching) in [("^{.*}$", "{a}"), (r"^[\w-.]+$", "a-b"), ("(?i)^a", "A")] {
                let schema = compile(draft, &json!({"items": {"pattern": pattern}})).unwrap();
                assert_eq!(validate(&schema, &json!([matching])), Ok(()), "{pattern}");
                assert!(validate(&schema, &json!(["b c"])).is_err(), "{pattern}");
            }
            assert!(compile(draft, &json!({"pattern": "("})).is_err());
            let data = json!({"pattern": "("});
            let schema = compile(draft, &json!({"enum": [data]})).unwrap();
            assert_eq!(validate(&schema, &data), Ok(()));
        }
    }

    #[test]
    fn errors_do_not_copy_the_body() {
        let schema = compile(Draft::Draft7, &json!({"type": "null"})).unwrap();
        let body = json!({"a": [1]});
        let error = schema.validator.as_ref().unwrap().validate(&body);
        assert!(error.unwrap_err().instance().is_null());
    }

    #[test]
    fn errors_do_not_copy_long_paths() {
        let schema = json!({"type": "object", "additionalProperties": {"$ref": "#"}});
        let schema = compile(Draft::Draft7, &schema).unwrap();
        let name = "k".repeat(300);
        let reason = |body| validate(&schema, &body).unwrap_err().to_string();
        assert!(reason(json!({&name: 1})).starts_with("/kk"));
        assert_eq!(reason(json!({&name: {&name: 1}})), NO_MATCH);
    }

    #[test]
    fn errors_have_a_place_but_no_values() {
        let schema = r#"{"properties":{"pin":{"type":"string","pattern":"^[0-9]+$"}}}"#;
        let schema = parse(Draft::Draft202012, schema).unwrap();
        let error = validate(&schema, &json!({"pin": "secret"})).unwrap_err();
        let error = error.to_string();
        assert!(
            error.starts_with("/pin: ") && !error.contains("secret"),
            "{error}"
        );
    }

    /// Definitions that each refer to the next. The last one applies all of them to `a`.
    fn chain(length: usize) -> Value {
        let to = |at: usize| json!({"$ref": format!("#/$defs/{at}")});
        let mut schema = to(0);
        for at in 0..length {
            schema["$defs"][at.to_string()] = json!({"allOf": [to(at + 1)]});
        }
        schema["$defs"][length.to_string()] = json!({"type": "object", "properties": {"a": to(0)}});
        schema
    }

    #[test]
    fn long_chains_of_references_do_not_overflow_the_stack() {
        let deep = (0..120).fold(json!(1), |inner, _| json!({"a": inner}));
        for (levels, keyword) in [
            (MAX_UNEVALUATED_LEVELS, "unevaluatedProperties"),
            (MAX_LEVELS, "uniqueItems"),
        ] {
            let [schema, longer] = [levels / 2 - 1, levels / 2].map(|length| {
                let mut schema = chain(length);
                schema[keyword] = false.into();
                compile(Draft::Draft202012, &schema)
            });
            assert!(longer.is_err_and(|error| error.contains("too many references")));
            let schema = schema.unwrap();
            assert!(validate(&schema, &json!(1)).is_err());
            assert_eq!(validate(&schema, &deep), Err(JsonSchemaError::TooComplex));
        }
    }

    #[test]
    fn items_that_only_differ_in_their_nesting_are_compared_in_time() {
        let schema = compile(Draft::Draft4, &json!({"uniqueItems": true})).unwrap();
        let bit = |is_set| if is_set { json!([[]]) } else { json!([]) };
        let item = |n: u32| Value::from_iter((0..15).map(|at| bit(n >> at & 1 == 1)));
        let mut items = Vec::from_iter((0..20_000).map(item));
        let check = |items: &[Value]| {
            let mut budget = ValidationBudget::default().with_body(4 << 20);
            super::validate(&schema, &items.into(), &mut budget)
        };
        assert_eq!(check(&items), Ok(()));
        items.extend([json!({"a": [0]}), json!({"a": [-0.0]})]);
        assert!(matches!(check(&items), Err(JsonSchemaError::Invalid(_))));
    }

    #[test]
    fn references_in_deeply_nested_schemas_do_not_overflow_the_stack() {
        let to = |at: usize| json!({"$ref": format!("#/definitions/{at}")});
        // in reverse, each definition is compiled before the one that refers to it
        for all in [vec![to(0)], (0..300).rev().map(to).collect()] {
            let mut schema = json!({"allOf": all, "definitions": {"300": {"type": "null"}}});
            for at in 0..300 {
                let nest = |inner, _| Value::from_iter([("items", inner)]);
                schema["definitions"][at.to_string()] = (0..110).fold(to(at + 1), nest);
            }
            let schema = compile(Draft::Draft4, &schema).unwrap();
            assert_eq!(validate(&schema, &json!([])), Ok(()));
        }
    }

    #[test]
    fn regular_expressions_of_clients_are_short() {
        let schema = compile(Draft::Draft7, &json!({"format": "regex"})).unwrap();
        assert_eq!(validate(&schema, &json!("a+")), Ok(()));
        assert!(validate(&schema, &json!("(")).is_err());
        assert!(validate(&schema, &json!("a".repeat(MAX_REGEX + 1))).is_err());
    }

    #[test]
    fn international_formats_are_checked() {
        for (format, valid) in [
            ("idn-email", "jörg@bücher.test"),
            ("idn-hostname", "bücher.test"),
        ] {
            let schema = compile(Draft::Draft7, &json!({"format": format})).unwrap();
            assert_eq!(validate(&schema, &json!(valid)), Ok(()));
            assert!(validate(&schema, &json!("a b/<")).is_err());
        }
    }

    #[test]
    fn an_unknown_type_is_explained() {
        for draft in [Draft::Draft4, Draft::Draft202012] {
            let error = compile(draft, &json!({"type": "objct"})).unwrap_err();
            assert_eq!(error, format!("/type: {UNKNOWN_TYPE}"));
        }
    }
}
