//! Finds the parts of a rule's schema that don't restrict what they seem to.

use schema::Value;
use troop_json_schema::{Draft, JsonSchema, compile};

/// The keywords of JSON Schema 2020-12 whose value is a schema, or a list of schemas.
#[rustfmt::skip]
const WITH_SCHEMAS: &[&str] = &[
    "additionalProperties", "allOf", "anyOf", "contains", "else", "if", "items", "not", "oneOf",
    "prefixItems", "propertyNames", "then", "unevaluatedItems", "unevaluatedProperties",
];
/// The keywords whose value is a map of schemas.
const WITH_MAPS: &[&str] = &[
    "$defs",
    "dependentSchemas",
    "patternProperties",
    "properties",
];
/// The other keywords that restrict values or explain the schema. `format` does neither.
#[rustfmt::skip]
const OTHERS: &[&str] = &[
    "$comment", "$ref", "const", "dependentRequired", "description", "enum", "exclusiveMaximum",
    "exclusiveMinimum", "maxContains", "maxItems", "maxLength", "maxProperties", "maximum",
    "minContains", "minItems", "minLength", "minProperties", "minimum", "multipleOf", "pattern",
    "required", "title", "type", "uniqueItems",
];

/// Compiles a schema. JSON Schema ignores unknown keywords, so a typo would match every call.
pub fn compile_strictly(schema: &Value) -> Result<JsonSchema, String> {
    let known = [WITH_SCHEMAS, WITH_MAPS, OTHERS].concat();
    let objects = subschemas(schema).into_iter().filter_map(Value::as_object);
    let mut keywords = objects.flat_map(|object| object.keys());

    match keywords.find(|keyword| !known.contains(&keyword.as_str())) {
        None => compile(Draft::Draft202012, schema),
        Some(unknown) => {
            let advice = match schema::closest(unknown, known.iter().copied()) {
                Some(similar) => format!("did you mean '{similar}'?"),
                None => "remove it, or put an argument's name into 'properties'".to_owned(),
            };
            Err(format!("the keyword '{unknown}' checks nothing; {advice}"))
        }
    }
}

/// The properties whose conditions also hold if they are missing, or have another type.
pub fn loose_properties(schema: &Value) -> Vec<&str> {
    let mut loose = Vec::new();
    for object in subschemas(schema) {
        let required = object["required"].as_array().map_or(&[][..], Vec::as_slice);
        for (name, property) in object["properties"].as_object().into_iter().flatten() {
            // `true`, `false` and `{}` only say whether the property may be there.
            let has_conditions = property.as_object().is_some_and(|own| !own.is_empty());
            let mut typing = ["type", "const", "enum", "$ref"].into_iter();
            let has_type = typing.any(|keyword| property.get(keyword).is_some());
            if has_conditions && !(has_type && required.iter().any(|own| own == name)) {
                loose.push(name.as_str());
            }
        }
    }
    loose
}

/// A schema, and all schemas in it.
fn subschemas(root: &Value) -> Vec<&Value> {
    let (mut found, mut visited) = (vec![root], 0);
    while let Some(&schema) = found.get(visited) {
        visited += 1;
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            let keyword = keyword.as_str();
            match value {
                Value::Object(map) if WITH_MAPS.contains(&keyword) => found.extend(map.values()),
                Value::Array(list) if WITH_SCHEMAS.contains(&keyword) => found.extend(list),
                _ if WITH_SCHEMAS.contains(&keyword) => found.push(value),
                _ => {}
            }
        }
    }
    found
}
