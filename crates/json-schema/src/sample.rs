//! Creates a value that matches a schema.

use serde_json::{Map, Value, json};

use crate::openapi::Specification;

/// Maximum nesting depth. Schemas can contain themselves.
const MAX_DEPTH: usize = 20;
/// Maximum nesting depth of values that the schema doesn't require.
const MAX_OPTIONAL_DEPTH: usize = 10;
/// Maximum number of values in a sample.
const MAX_VALUES: usize = 1000;
/// Maximum number of characters or elements that `minLength` and `minItems` can ask for.
const MAX_LENGTH: u64 = 100;

pub struct Sampler<'a> {
    specification: &'a Specification,
    /// Remaining number of values.
    left: usize,
    /// Deeper values are left out unless they are required.
    optional_depth: usize,
}

impl<'a> Sampler<'a> {
    pub fn new(specification: &'a Specification) -> Self {
        Self {
            specification,
            left: MAX_VALUES,
            optional_depth: MAX_OPTIONAL_DEPTH,
        }
    }

    /// A sample that is too large is made again with fewer levels of optional values.
    pub fn sample(mut self, schema: &Value) -> Value {
        loop {
            let sample = self.value(schema, 0, &[]);
            if self.left > 0 || self.optional_depth == 0 {
                return sample.unwrap_or_default();
            }
            self.left = MAX_VALUES;
            self.optional_depth -= 1;
        }
    }

    /// `None` if the sample would be too large. `required` are the names of properties that the
    /// schemas around this one require, with `allOf` for example.
    fn value(&mut self, schema: &Value, depth: usize, required: &[&Value]) -> Option<Value> {
        self.left = self.left.checked_sub(1)?;
        if depth > MAX_DEPTH {
            return None;
        }
        let schema = self.specification.resolve(schema);
        for name in ["const", "example", "default"] {
            if let Some(value) = schema.get(name) {
                return Some(value.clone());
            }
        }
        for name in ["examples", "enum"] {
            if let Some(value) = schema[name].as_array().and_then(|list| list.first()) {
                return Some(value.clone());
            }
        }
        if depth > self.optional_depth && is_nullable(schema) {
            return Some(Value::Null);
        }
        let mut required = required.to_vec();
        required.extend(required_names(schema));
        for name in ["oneOf", "anyOf"] {
            if let Some(schema) = schema[name].as_array().and_then(|list| list.first()) {
                return self.value(schema, depth + 1, &required);
            }
        }
        if let Some(parts) = schema["allOf"].as_array() {
            for part in parts {
                required.extend(required_names(self.specification.resolve(part)));
            }
            return self.merged(schema, parts, depth, &required);
        }
        let types = &schema["type"];
        let mut types = types.as_array().into_iter().flatten().chain([types]);
        let kind = types.find_map(|kind| kind.as_str().filter(|kind| *kind != "null"));
        Some(match kind {
            Some("string") => string(schema).into(),
            Some("integer" | "number") => number(schema),
            Some("boolean") => true.into(),
            Some("array") => self.array(schema, depth),
            Some("object") => self.object(schema, depth, &required),
            _ if schema.get("properties").is_some() => self.object(schema, depth, &required),
            _ if schema.get("items").is_some() => self.array(schema, depth),
            _ => Value::Null,
        })
    }

    /// A value for all parts of `allOf`, and the schema's own properties.
    fn merged(
        &mut self,
        schema: &Value,
        parts: &[Value],
        depth: usize,
        required: &[&Value],
    ) -> Option<Value> {
        let mut merged = Map::new();
        let mut other = None;
        for part in parts {
            match self.value(part, depth + 1, required)? {
                Value::Object(fields) => merged.extend(fields),
                value => other = other.or(Some(value)),
            }
        }
        if let Value::Object(own) = self.object(schema, depth, required) {
            merged.extend(own);
        }
        match other {
            Some(value) if merged.is_empty() => Some(value),
            _ => Some(Value::Object(merged)),
        }
    }

    fn object(&mut self, schema: &Value, depth: usize, required: &[&Value]) -> Value {
        let mut fields = Map::new();
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            if depth >= self.optional_depth && !required.iter().any(|found| **found == *name) {
                continue;
            }
            let is_for_requests = self.specification.resolve(property)["writeOnly"] == true;
            if !is_for_requests && let Some(value) = self.value(property, depth + 1, &[]) {
                fields.insert(name.clone(), value);
            }
        }
        Value::Object(fields)
    }

    fn array(&mut self, schema: &Value, depth: usize) -> Value {
        let least = schema["minItems"].as_u64().unwrap_or_default();
        let least = least.max(u64::from(depth < self.optional_depth));
        let most = schema["maxItems"].as_u64().unwrap_or(MAX_LENGTH);
        let items = (0..least.min(most).min(MAX_LENGTH))
            .map_while(|_| self.value(&schema["items"], depth + 1, &[]));
        Value::Array(items.collect())
    }
}

fn required_names(schema: &Value) -> &[Value] {
    schema["required"].as_array().map_or(&[], Vec::as_slice)
}

fn is_nullable(schema: &Value) -> bool {
    let mut types = schema["type"].as_array().into_iter().flatten();
    schema["nullable"] == true || types.any(|kind| kind == "null")
}

fn string(schema: &Value) -> String {
    let text = match schema["format"].as_str() {
        Some("date-time") => "2024-01-31T12:00:00Z",
        Some("date") => "2024-01-31",
        Some("time") => "12:00:00Z",
        Some("uuid") => "3fa85f64-5717-4562-b3fc-2c963f66afa6",
        Some("email") => "user@example.com",
        Some("uri" | "url") => "https://example.com/",
        Some("hostname") => "example.com",
        Some("ipv4") => "192.0.2.1",
        Some("ipv6") => "2001:db8::1",
        Some("byte") => "c3RyaW5n",
        _ => {
            let least = schema["minLength"]
                .as_u64()
                .unwrap_or_default()
                .min(MAX_LENGTH);
            let most = schema["maxLength"].as_u64().unwrap_or(MAX_LENGTH);
            let text = "string".chars().cycle();
            let length = least.max(6).min(most.max(least));
            return text.take(length as usize).collect();
        }
    };
    text.to_owned()
}

/// Zero, or the closest number that is allowed.
fn number(schema: &Value) -> Value {
    let step = schema["multipleOf"].as_f64().filter(|step| *step > 0.0);
    let step = step.unwrap_or(1.0);
    let mut value = 0.0;
    if let Some((low, is_exclusive)) = limit(schema, "minimum", "exclusiveMinimum")
        && low >= value
    {
        value = (low / step).ceil() * step;
        if is_exclusive && value <= low {
            value += step;
        }
    }
    if let Some((high, is_exclusive)) = limit(schema, "maximum", "exclusiveMaximum")
        && high <= value
    {
        value = (high / step).floor() * step;
        if is_exclusive && value >= high {
            value -= step;
        }
    }
    if value.fract() == 0.0 {
        json!(value as i64)
    } else {
        json!(value)
    }
}

/// A limit, and whether it is excluded. That is a boolean in OpenAPI 2 and 3.0, and a limit of its
/// own in 3.1.
fn limit(schema: &Value, inclusive: &str, exclusive: &str) -> Option<(f64, bool)> {
    match &schema[exclusive] {
        Value::Number(limit) => Some((limit.as_f64()?, true)),
        is_exclusive => Some((schema[inclusive].as_f64()?, *is_exclusive == true)),
    }
}
