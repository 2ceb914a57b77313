//! Keeps `y` and `n` booleans where an OpenAPI specification expects one.
//!
//! Kong reads these letters as strings, as in `enum: [Y, N]`. But a stored specification may have
//! `required: y`, and would stop requiring anything if that became a string too.

use serde_json::Value;
use troop_base::yaml::scalar::short_boolean;

/// The keywords of OpenAPI and JSON Schema whose value can be a boolean.
#[rustfmt::skip]
const BOOLEAN_KEYWORDS: &[&str] = &[
    "additionalItems", "additionalProperties", "allowEmptyValue", "allowReserved", "deprecated",
    "exclusiveMaximum", "exclusiveMinimum", "explode", "items", "nullable", "readOnly", "required",
    "unevaluatedItems", "unevaluatedProperties", "uniqueItems", "writeOnly", "x-nullable",
];
/// The keywords whose values have the type of their schema.
const VALUE_KEYWORDS: &[&str] = &["const", "default", "enum", "example", "examples"];

/// Whether any string in the document could be such a boolean.
pub fn may_have_any(document: &Value) -> bool {
    match document {
        Value::String(text) => short_boolean(text).is_some(),
        Value::Array(list) => list.iter().any(may_have_any),
        Value::Object(fields) => fields.values().any(may_have_any),
        _ => false,
    }
}

/// Takes the booleans that the document expects from `strict`, which is the same text read as YAML
/// 1.1. Letters in quotes are strings there too.
pub fn restore(document: &mut Value, strict: &Value) {
    match document {
        Value::Array(list) => {
            for (position, item) in list.iter_mut().enumerate() {
                restore(item, &strict[position]);
            }
        }
        Value::Object(fields) => {
            let is_boolean_schema = strict["type"] == "boolean";
            for (name, value) in fields {
                let (name, strict) = (name.as_str(), &strict[name.as_str()]);
                let expects_booleans = strict.is_boolean() && BOOLEAN_KEYWORDS.contains(&name)
                    || is_boolean_schema && VALUE_KEYWORDS.contains(&name);
                match expects_booleans {
                    true => value.clone_from(strict),
                    false => restore(value, strict),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::openapi::Specification;

    #[test]
    fn letters_are_strings_unless_a_boolean_is_expected() {
        let text = "openapi: 3.0.0\npaths: {}\nparts:
          - {type: string, enum: [Y, N], default: n, nullable: y}
          - {required: [n, y], additionalProperties: N, example: {required: 'Y'}}
          - {type: boolean, enum: [y], default: n}";
        let specification = Specification::parse(text).expect("valid");
        let expected = json!([
            {"type": "string", "enum": ["Y", "N"], "default": "n", "nullable": true},
            {"required": ["n", "y"], "additionalProperties": false, "example": {"required": "Y"}},
            {"type": "boolean", "enum": [true], "default": false},
        ]);
        assert_eq!(specification.document()["parts"], expected);
    }
}
