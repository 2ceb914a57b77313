//! Parses JSON that has data from clients, upstreams or administrators.
//!
//! Don't let `serde_json` parse it into a `Value`: that reads
//! `{"$serde_json::private::RawValue":"[1]"}` as `[1]`, and fails for other values of this name.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The name that `serde_json` treats specially. Rows can't have it, as `serde_json` parses them.
pub(crate) const RESERVED_NAME: &str = "$serde_json::private::RawValue";

/// A repeated name gets its last value. To check a request, use `kit::json` instead.
pub fn parse(text: impl AsRef<[u8]>) -> Result<Value, serde_json::Error> {
    serde_json::from_slice::<ParsedJson<false>>(text.as_ref()).map(|json| json.0)
}

/// For `#[serde(deserialize_with)]`.
pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Value, D::Error> {
    input.deserialize_any(JsonVisitor::<false>)
}

/// With `UNIQUE`, a repeated name is an error.
pub struct ParsedJson<const UNIQUE: bool>(pub Value);

impl<'de, const UNIQUE: bool> Deserialize<'de> for ParsedJson<UNIQUE> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(JsonVisitor::<UNIQUE>).map(Self)
    }
}

struct JsonVisitor<const UNIQUE: bool>;

impl<'de, const UNIQUE: bool> Visitor<'de> for JsonVisitor<UNIQUE> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(ParsedJson::<UNIQUE>(value)) = input.next_element()? {
            list.push(value);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some((name, ParsedJson::<UNIQUE>(value))) = input.next_entry::<String, _>()? {
            if object.insert(name, value).is_some() && UNIQUE {
                return Err(A::Error::custom("an object has the same name twice"));
            }
        }
        Ok(object.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn no_name_is_special() {
        let text = r#"[{"$serde_json::private::RawValue":"[1]"},{"a":1,"a":2}]"#;
        let expected = json!([{"$serde_json::private::RawValue": "[1]"}, {"a": 2}]);
        assert_eq!(super::parse(text).unwrap(), expected);
    }
}
