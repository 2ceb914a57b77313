//! Converts texts, such as query arguments and fields of forms, to the JSON that a schema expects.

use serde_json::{Number, Value};

/// How many references of a schema are followed to find the types of its values.
const MAX_REFERENCES: usize = 32;

/// The JSON that a text stands for. An integer is only one if the schema expects it.
#[derive(Clone, Debug, PartialEq)]
pub enum ValueShape {
    Single(ScalarTypes),
    List(ScalarTypes),
    /// Types of its fields by name, and those of all others.
    Object(Vec<(String, ScalarTypes)>, ScalarTypes),
}

/// Types other than strings.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ScalarTypes {
    number: bool,
    boolean: bool,
    /// Whether it can be a list or an object.
    pub allows_collections: bool,
}

impl ValueShape {
    pub fn of(schema: &Value) -> Self {
        Self::of_part(schema, schema)
    }

    /// The shape of a schema inside `root`, which its references start from.
    fn of_part(schema: &Value, root: &Value) -> Self {
        let parts = parts(schema, root);
        if has_type(&parts, "object") {
            let fields = properties(&parts).map(|(name, field)| {
                let types = ScalarTypes::of(&self::parts(field, root));
                (name.clone(), types)
            });
            Self::Object(
                fields.collect(),
                inner_types(&parts, "additionalProperties", root),
            )
        } else if has_type(&parts, "array") {
            Self::List(inner_types(&parts, "items", root))
        } else {
            Self::Single(ScalarTypes::of(&parts))
        }
    }

    /// The shapes of an object's fields, by name.
    pub fn of_fields(schema: &Value) -> Vec<(String, Self)> {
        let parts = parts(schema, schema);
        let fields = properties(&parts);
        fields
            .map(|(name, field)| (name.clone(), Self::of_part(field, schema)))
            .collect()
    }
}

impl ScalarTypes {
    fn of(parts: &[&Value]) -> Self {
        Self {
            number: has_type(parts, "number") || has_type(parts, "integer"),
            boolean: has_type(parts, "boolean"),
            allows_collections: has_type(parts, "array") || has_type(parts, "object"),
        }
    }

    pub fn read(self, text: &str) -> Value {
        let number = (self.number && text.trim() == text)
            .then(|| serde_json::from_str::<Number>(text).ok())
            .flatten();
        match text {
            "true" | "false" if self.boolean => Value::Bool(text == "true"),
            _ => number.map_or_else(|| text.into(), Value::Number),
        }
    }
}

/// The schema with those that it refers to and combines.
fn parts<'s>(schema: &'s Value, root: &'s Value) -> Vec<&'s Value> {
    let mut parts = vec![schema];
    let mut at = 0;
    while let Some(part) = parts.get(at).copied().filter(|_| at < MAX_REFERENCES) {
        at += 1;
        let reference = part["$ref"]
            .as_str()
            .and_then(|text| text.strip_prefix('#'));
        parts.extend(reference.and_then(|pointer| root.pointer(pointer)));
        for combined in ["allOf", "anyOf", "oneOf"] {
            parts.extend(part[combined].as_array().into_iter().flatten());
        }
    }
    parts
}

fn properties<'s>(parts: &[&'s Value]) -> impl Iterator<Item = (&'s String, &'s Value)> {
    parts
        .iter()
        .filter_map(|part| part["properties"].as_object())
        .flatten()
}

/// The types of the values that `keyword` describes, such as the elements of a list.
fn inner_types(parts: &[&Value], keyword: &str, root: &Value) -> ScalarTypes {
    let mut inner = parts.iter().map(|part| &part[keyword]);
    let inner = inner.find(|inner| inner.is_object());
    inner.map_or_else(ScalarTypes::default, |inner| {
        ScalarTypes::of(&self::parts(inner, root))
    })
}

/// Whether `type` contains this one.
fn has_type(parts: &[&Value], name: &str) -> bool {
    parts.iter().any(|part| match &part["type"] {
        Value::String(found) => found == name,
        Value::Array(list) => list.iter().any(|found| found == name),
        _ => false,
    })
}
