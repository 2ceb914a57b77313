//! Reads a value as a service that ignores the case of names would: `Role` as the schema's `role`.
//!
//! A name only counts where the schema has it. So the keys of a free-form map stay as they are,
//! even if a property elsewhere has a similar name.

use std::collections::{BTreeSet, HashMap};

use ahash::AHashMap;
use serde_json::{Map, Value};
use troop_http::percent;
use troop_json::folded;

use crate::JsonSchemaError;

/// Maximum number of subschemas that are looked at for one value, with all that it contains.
const MAX_STEPS: usize = 2_000_000;

/// The keywords whose schemas apply to the same value as the schema that has them.
const IN_PLACE: [&str; 7] = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else"];
/// The same for those that have a map of schemas.
const IN_PLACE_MAPS: [&str; 2] = ["dependencies", "dependentSchemas"];
const FOR_ITEMS: [&str; 5] = [
    "items",
    "prefixItems",
    "additionalItems",
    "unevaluatedItems",
    "contains",
];

/// Where a schema has which properties.
#[derive(Debug, Default)]
pub(crate) struct PropertyNames {
    /// The first is the whole schema. They refer to each other by their positions.
    subschemas: Vec<Subschema>,
    /// The spellings of all names, by their folded form.
    spellings: AHashMap<String, BTreeSet<String>>,
}

#[derive(Debug, Default)]
struct Subschema {
    /// The names of `properties` and `required`, and the subschemas of the former.
    properties: HashMap<String, Option<usize>>,
    other_properties: Vec<usize>,
    items: Vec<usize>,
    in_place: Vec<usize>,
}

/// Each name of each checked value is folded. Unicode's tables would cost more than its validation.
fn folded_name(name: &str) -> String {
    if name.is_ascii() {
        name.to_ascii_uppercase()
    } else {
        folded(name).collect()
    }
}

impl PropertyNames {
    pub(crate) fn of(root: &Value) -> Self {
        let mut names = Self::default();
        let mut found = FoundSchemas::default();
        found.position(root);

        while let Some(&schema) = found.all.get(names.subschemas.len()) {
            let subschema = found.read(schema, root);
            for name in subschema.properties.keys() {
                let spellings = names.spellings.entry(folded_name(name));
                spellings.or_default().insert(name.clone());
            }
            names.subschemas.push(subschema);
        }
        names
    }

    /// The value with the schema's spelling of its names. `None` if it has no other. Fails if an
    /// object has a name in two spellings, as services differ in which one they use.
    pub(crate) fn respelled(&self, value: &Value) -> Result<Option<Value>, JsonSchemaError> {
        if !self.may_have_other_case(value) {
            return Ok(None);
        }

        let (mut respelled, mut steps) = (value.clone(), 0);
        self.respell(&mut respelled, vec![0], &mut steps)?;
        Ok((respelled != *value).then_some(respelled))
    }

    /// A quick check that ignores where the names are.
    fn may_have_other_case(&self, value: &Value) -> bool {
        match value {
            Value::Array(items) => items.iter().any(|item| self.may_have_other_case(item)),
            Value::Object(fields) => fields.iter().any(|(name, field)| {
                self.other_spellings(name).next().is_some() || self.may_have_other_case(field)
            }),
            _ => false,
        }
    }

    fn other_spellings<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a String> {
        let spellings = self.spellings.get(&folded_name(name));
        let spellings = spellings.into_iter().flatten();
        spellings.filter(move |spelling| *spelling != name)
    }

    /// `positions` are those of the subschemas that may apply to the value.
    fn respell(
        &self,
        value: &mut Value,
        positions: Vec<usize>,
        steps: &mut usize,
    ) -> Result<(), JsonSchemaError> {
        match value {
            Value::Array(items) => {
                let subschemas = self.with_those_in_place(positions, steps)?;
                let inside = subschemas.iter().flat_map(|schema| &schema.items);
                let inside: Vec<usize> = inside.copied().collect();
                for item in items {
                    count(steps, inside.len())?;
                    self.respell(item, inside.clone(), steps)?;
                }
            }
            Value::Object(fields) => {
                let subschemas = self.with_those_in_place(positions, steps)?;
                *fields = self.respell_fields(std::mem::take(fields), &subschemas, steps)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn respell_fields(
        &self,
        fields: Map<String, Value>,
        subschemas: &[&Subschema],
        steps: &mut usize,
    ) -> Result<Map<String, Value>, JsonSchemaError> {
        let is_known = |name: &str| subschemas.iter().any(|it| it.properties.contains_key(name));

        let mut respelled = Map::new();
        for (sent, mut field) in fields {
            count(steps, subschemas.len())?;
            let known = self.other_spellings(&sent).find(|name| is_known(name));
            let known = known.filter(|_| !is_known(&sent)).cloned();
            let name = known.unwrap_or(sent);
            if respelled.contains_key(&name) {
                let problem = format!("the property \"{name}\" is also there in another case");
                return Err(JsonSchemaError::Invalid(problem));
            }

            let mut inside = Vec::new();
            for subschema in subschemas {
                match subschema.properties.get(&name) {
                    Some(Some(position)) => inside.push(*position),
                    _ => inside.extend(&subschema.other_properties),
                }
            }
            self.respell(&mut field, inside, steps)?;
            respelled.insert(name, field);
        }
        Ok(respelled)
    }

    /// These subschemas, and all that they include for the same value.
    fn with_those_in_place(
        &self,
        mut pending: Vec<usize>,
        steps: &mut usize,
    ) -> Result<Vec<&Subschema>, JsonSchemaError> {
        let mut all = BTreeSet::new();
        while let Some(position) = pending.pop() {
            count(steps, 1)?;
            if all.insert(position) {
                pending.extend(&self.subschemas[position].in_place);
            }
        }
        Ok(all.into_iter().map(|at| &self.subschemas[at]).collect())
    }
}

fn count(steps: &mut usize, more: usize) -> Result<(), JsonSchemaError> {
    *steps += more;
    if *steps > MAX_STEPS {
        return Err(JsonSchemaError::TooComplex);
    }
    Ok(())
}

/// The subschemas that were found so far. References can lead to each of them many times.
#[derive(Default)]
struct FoundSchemas<'a> {
    all: Vec<&'a Value>,
    by_address: HashMap<*const Value, usize>,
}

impl<'a> FoundSchemas<'a> {
    fn position(&mut self, schema: &'a Value) -> usize {
        let entry = self.by_address.entry(std::ptr::from_ref(schema));
        *entry.or_insert_with(|| {
            self.all.push(schema);
            self.all.len() - 1
        })
    }

    /// The positions of values that are each a schema, a list of schemas, or something else.
    fn positions(&mut self, values: impl IntoIterator<Item = &'a Value>) -> Vec<usize> {
        let schemas = values.into_iter().flat_map(|value| match value {
            Value::Array(list) => list.as_slice(),
            one => std::slice::from_ref(one),
        });
        let schemas = schemas.filter(|schema| schema.is_object());
        schemas.map(|schema| self.position(schema)).collect()
    }

    fn read(&mut self, schema: &'a Value, root: &'a Value) -> Subschema {
        let map = |keyword: &str| schema[keyword].as_object().into_iter().flatten();
        let values = |keyword: &str| map(keyword).map(|(_, value)| value);

        let mut properties = HashMap::new();
        for name in schema["required"].as_array().into_iter().flatten() {
            properties.extend(name.as_str().map(|name| (name.to_owned(), None)));
        }
        for (name, property) in map("properties") {
            properties.insert(name.clone(), Some(self.position(property)));
        }

        let pointer = schema["$ref"].as_str().and_then(|it| it.strip_prefix('#'));
        let pointer = pointer.map(|pointer| percent::decode(pointer.as_bytes()));
        let referenced = pointer.and_then(|it| root.pointer(str::from_utf8(&it).ok()?));
        let in_place = IN_PLACE.map(|keyword| &schema[keyword]).into_iter();
        let in_place = in_place.chain(IN_PLACE_MAPS.into_iter().flat_map(values));

        let others = ["additionalProperties", "unevaluatedProperties"].map(|it| &schema[it]);
        Subschema {
            properties,
            other_properties: self.positions(values("patternProperties").chain(others)),
            items: self.positions(FOR_ITEMS.map(|keyword| &schema[keyword])),
            in_place: self.positions(in_place.chain(referenced)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{Draft, ValidationBudget, compile, validate_request};

    #[test]
    fn a_name_in_another_case_has_the_schema_of_its_property() {
        let schema = json!({
            "definitions": {"user": {"properties": {"role": {"enum": ["guest"]},
                "friends": {"items": {"$ref": "#/definitions/user"}}}}},
            "allOf": [{"$ref": "#/definitions/user"}],
            "properties": {"id": {"type": "integer"}, "ID": {"type": "string"},
                "labels": {"propertyNames": {"pattern": "^[A-Z]+$"}}},
        });
        let schema = compile(Draft::Draft7, &schema).expect("a schema");

        for (value, is_valid) in [
            (json!({"Role": "guest"}), true),
            (json!({"Role": "admin"}), false),
            (json!({"role": "guest", "ROLE": "guest"}), false),
            (
                json!({"Friendſ": [{"friends": [{"rOle": "admin"}]}]}),
                false,
            ),
            (json!({"id": 1, "ID": "a"}), true),
            (json!({"labels": {"ROLE": 1, "ID": 2}}), true),
            (json!({"other": {"Role": "admin", "role": 1}}), true),
        ] {
            let result = validate_request(&schema, &value, &mut ValidationBudget::default());
            assert_eq!(result.is_ok(), is_valid, "{value}");
        }
    }
}
