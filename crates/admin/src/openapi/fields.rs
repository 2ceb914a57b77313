//! Fields and records as JSON Schema (draft 2020-12, which OpenAPI 3.1 uses).

use schema::{Field, FieldKind, Object, RecordSchema, Rule, Subschema, Value};
use serde_json::json;

/// Whether a schema is for a request or a response. Requests have no unknown fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    Request,
    Response,
}

/// The schema of a record.
pub fn record(record: &RecordSchema, kind: MessageKind) -> Value {
    of_fields(record, None, kind)
}

/// The schema of a record whose fields are partly replaced, such as a plugin with its `config`.
pub fn with_subschema(record: &RecordSchema, subschema: &Subschema, kind: MessageKind) -> Value {
    of_fields(record, Some(subschema), kind)
}

fn of_fields(record: &RecordSchema, subschema: Option<&Subschema>, kind: MessageKind) -> Value {
    let (mut properties, mut required) = (Object::new(), Vec::new());
    for own in &record.fields {
        let replaced = subschema.and_then(|part| part.fields.iter().find(|f| f.name == own.name));
        let field = replaced.unwrap_or(own);
        if kind == MessageKind::Response && field.transient {
            continue;
        }
        let mut schema = match (&field.kind, subschema.and_then(|part| part.config)) {
            (FieldKind::Subschema, Some(config)) => self::record(config, kind),
            _ => of_field(field, kind),
        };
        let doc = if field.doc.is_empty() {
            own.doc
        } else {
            field.doc
        };
        if !doc.is_empty() {
            schema["description"] = doc.into();
        }
        if let Some(default) = field
            .default
            .as_ref()
            .filter(|_| kind == MessageKind::Request)
        {
            schema["default"] = default.clone();
        }
        if kind == MessageKind::Request && field.timestamp && field.name == "updated_at" {
            schema = json!({"description": "As in Kong, the current time replaces any value."});
        }
        properties.insert(field.name.to_owned(), schema);
        let is_set = field.default.is_some() || field.auto || field.null_is_default;
        if kind == MessageKind::Request && field.required && !is_set && !is_optional(field) {
            required.push(field.name);
        }
    }
    if kind == MessageKind::Request {
        for shorthand in &record.shorthands {
            let mut schema = of_field(&shorthand.field, kind);
            schema["deprecated"] = true.into();
            properties.insert(shorthand.field.name.to_owned(), schema);
        }
    }
    let mut schema = json!({"type": "object", "properties": properties});
    if kind == MessageKind::Request {
        schema["additionalProperties"] = false.into();
        // a shorthand can stand for required fields
        if !required.is_empty() && record.shorthands.is_empty() {
            schema["required"] = json!(required);
        }
    }
    schema
}

/// Whether a record can be missing, because all of its fields can.
fn is_optional(field: &Field) -> bool {
    match &field.kind {
        FieldKind::Record(record) => record
            .fields
            .iter()
            .all(|field| !field.required || field.default.is_some() || is_optional(field)),
        FieldKind::Subschema => true,
        _ => false,
    }
}

/// The schema of one field, without its description and default.
pub fn of_field(field: &Field, kind: MessageKind) -> Value {
    let mut schema = match &field.kind {
        FieldKind::String => json!({"type": "string"}),
        FieldKind::Integer => json!({"type": "integer"}),
        FieldKind::Number => json!({"type": "number"}),
        FieldKind::Boolean => json!({"type": "boolean"}),
        FieldKind::Any => return json!({}),
        FieldKind::Array(of) | FieldKind::Set(of) => {
            json!({"type": "array", "items": of_element(of, kind)})
        }
        FieldKind::Map { values, .. } => {
            json!({"type": "object", "additionalProperties": of_element(values, kind)})
        }
        FieldKind::Record(inside) => record(inside, kind),
        FieldKind::Foreign { .. } => {
            json!({"type": "object", "properties": {"id": {"type": "string", "format": "uuid"}}})
        }
        FieldKind::Subschema => json!({"type": "object"}),
    };
    for rule in &field.rules {
        apply(rule, &field.kind, &mut schema);
    }
    let allows_empty = field
        .rules
        .iter()
        .any(|rule| matches!(rule, Rule::LenMin(0)));
    if kind == MessageKind::Request
        && matches!(field.kind, FieldKind::String)
        && !allows_empty
        && schema.get("minLength").is_none()
    {
        schema["minLength"] = 1.into();
    }
    if !field.required {
        allow_null(&mut schema);
    }
    schema
}

/// Elements of lists and maps are never null.
fn of_element(field: &Field, kind: MessageKind) -> Value {
    let field = Field {
        required: true,
        ..field.clone()
    };
    of_field(&field, kind)
}

fn allow_null(schema: &mut Value) {
    if let Some(Value::Array(values)) = schema.get_mut("enum") {
        values.push(Value::Null);
    }
    if let Some(kind) = schema
        .get("type")
        .filter(|kind| kind.is_string() && **kind != "null")
        .cloned()
    {
        schema["type"] = json!([kind, "null"]);
    }
}

/// Adds a rule, if JSON Schema has it. Lua patterns and checks in code have no equivalent.
fn apply(rule: &Rule, kind: &FieldKind, schema: &mut Value) {
    let (min, max) = match kind {
        FieldKind::Array(_) | FieldKind::Set(_) => ("minItems", "maxItems"),
        FieldKind::Map { .. } => ("minProperties", "maxProperties"),
        _ => ("minLength", "maxLength"),
    };
    match rule {
        Rule::Between(low, high) => {
            schema["minimum"] = number(*low);
            schema["maximum"] = number(*high);
        }
        Rule::GreaterThan(low) => schema["exclusiveMinimum"] = number(*low),
        Rule::OneOf(values) => schema["enum"] = json!(values),
        Rule::NotOneOf(values) => schema["not"] = json!({"enum": values}),
        Rule::LenMin(length) => schema[min] = json!(length),
        Rule::LenMax(length) => schema[max] = json!(length),
        Rule::LenEq(length) => {
            schema[min] = json!(length);
            schema[max] = json!(length);
        }
        Rule::StartsWith(prefix) => {
            schema["pattern"] = format!("^{}", regex::escape(prefix)).into();
        }
        Rule::Equals(Value::Null) => *schema = json!({"type": "null"}),
        Rule::Equals(value) => schema["const"] = value.clone(),
        Rule::Uuid => schema["format"] = "uuid".into(),
        _ => {}
    }
}

fn number(value: f64) -> Value {
    match value.fract() == 0.0 {
        true => json!(value as i64),
        false => json!(value),
    }
}

#[cfg(test)]
mod tests {
    use schema::{EntityType, RecordType};
    use troop_model::{Service, Target};

    use super::*;

    #[test]
    fn fields_keep_their_rules() {
        let target = record(Target::record(), MessageKind::Request);
        let weight = &target["properties"]["weight"];
        assert_eq!(weight["type"], json!(["integer", "null"]));
        assert_eq!(
            (&weight["minimum"], &weight["maximum"]),
            (&json!(0), &json!(65535))
        );
        assert_eq!(weight["default"], 100);
        assert_eq!(target["additionalProperties"], false);
        assert_eq!(target["required"], json!(["upstream", "target"]));
        let service = record(Service::entity().record, MessageKind::Response);
        let protocol = &service["properties"]["protocol"]["enum"];
        assert!(
            protocol
                .as_array()
                .is_some_and(|words| words.contains(&json!("https")))
        );
        assert_eq!(
            service["properties"].get("url"),
            None,
            "a shorthand is never returned"
        );
    }
}
