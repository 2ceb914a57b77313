//! Reads the indexed fields of a row from its text, without parsing the others.

use std::borrow::Cow;
use std::collections::BTreeMap;

use memchr::memchr;
use schema::{EntitySchema, Value};
use serde::Deserialize;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::text::FieldName;
use super::{Row, table};

/// Fields of a row, by name.
pub(super) struct IndexedFields<'a> {
    text: &'a str,
    by_name: BTreeMap<FieldName<'a>, &'a RawValue>,
}

/// Where the value of a field starts in a row's text.
#[derive(Clone, Copy, Default)]
pub(super) struct ValuePosition(u32);

/// Set in a position if the value must be decoded from JSON. Otherwise, it ends at the next quote.
const ENCODED: u32 = 1 << 31;

impl ValuePosition {
    /// Whether the row has this value here.
    pub fn has_value(self, row: &Row, value: &str) -> bool {
        let rest = &row.text().as_bytes()[(self.0 & !ENCODED) as usize..];
        if self.0 & ENCODED == 0 {
            memchr(b'"', rest).is_some_and(|end| rest[..end] == *value.as_bytes())
        } else {
            decoded(rest).as_deref() == Some(value)
        }
    }
}

impl<'a> IndexedFields<'a> {
    pub fn of(row: &'a Row) -> Self {
        let text = row.text();
        Self {
            text,
            by_name: serde_json::from_str(text).expect("a row's body was written by this program"),
        }
    }

    /// The value of a field as the key of an index, and its position; `None` if it is null.
    pub fn index_key(&self, field: &str) -> Option<(Cow<'a, str>, ValuePosition)> {
        let raw = self.by_name.get(field)?.get();
        let at = (raw.as_ptr() as usize - self.text.as_ptr() as usize) as u32;
        Some(match plain(raw) {
            Some(value) => (value.into(), ValuePosition(at + 1)),
            None => (decoded(raw.as_bytes())?.into(), ValuePosition(at | ENCODED)),
        })
    }

    /// The values of `cache_key` as one text; `None` if it has less than two fields.
    pub fn compound_key(&self, schema: &EntitySchema) -> Option<String> {
        if schema.cache_key.len() < 2 {
            return None;
        }
        let values = schema
            .cache_key
            .iter()
            .filter_map(|field| Some(((*field).to_owned(), self.value(field)?)));
        table::compound_key(schema, &values.collect())
    }

    /// The ID in a foreign key.
    pub fn parent(&self, field: &str) -> Option<Uuid> {
        self.value(field)?.get("id")?.as_str()?.parse().ok()
    }

    /// Empty if the row has no tags.
    pub fn tags(&self) -> Vec<String> {
        let tags = self
            .by_name
            .get("tags")
            .and_then(|raw| serde_json::from_str::<Option<_>>(raw.get()).ok());
        tags.flatten().unwrap_or_default()
    }

    fn value(&self, field: &str) -> Option<Value> {
        serde_json::from_str(self.by_name.get(field)?.get()).ok()
    }
}

/// The content of a JSON string without escapes.
fn plain(json: &str) -> Option<&str> {
    let value = json.strip_prefix('"')?.strip_suffix('"')?;
    (!value.contains('\\')).then_some(value)
}

/// The first value of a JSON text, as the key of an index.
fn decoded(json: &[u8]) -> Option<String> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    table::text(&Value::deserialize(&mut parser).ok()?)
}

#[cfg(test)]
mod tests {
    use schema::json;
    use troop_plugin::entities;

    use super::*;

    #[test]
    fn values_are_found_in_the_text_however_it_is_written() {
        let schema = entities::entity("consumers").expect("an entity");
        let text = concat!(
            r#"{"id":"x","user\u006eame":"a\u0062c","custom_id" : "a\"b\\" ,"#,
            r#""tags":["t","\u0075"],"n":[{"username":"no"}]}"#
        );
        let row = Row::from_text(schema, Uuid::nil(), text.into());
        let fields = IndexedFields::of(&row);
        let Some((key, at)) = fields.index_key("username") else {
            panic!("it has a name")
        };
        assert_eq!(key, "abc");
        assert!(
            at.has_value(&row, "abc")
                && !at.has_value(&row, r"a\u0062c")
                && !at.has_value(&row, "ab")
        );
        let Some((key, at)) = fields.index_key("custom_id") else {
            panic!("it has a custom_id")
        };
        assert_eq!(key, r#"a"b\"#);
        assert!(at.has_value(&row, r#"a"b\"#));
        assert_eq!(fields.tags(), ["t", "u"]);
        assert!(fields.index_key("other").is_none());
    }

    #[test]
    fn a_plain_value_is_compared_where_it_stands() {
        let schema = entities::entity("consumers").expect("an entity");
        let body = json!({"id": Uuid::nil().to_string(), "username": "grüße", "custom_id": null,
            "tags": null});
        let row = Row::new(schema, Uuid::nil(), body.as_object().expect("an object"));
        let fields = IndexedFields::of(&row);
        let Some((key, at)) = fields.index_key("username") else {
            panic!("it has a name")
        };
        assert_eq!((&*key, at.0 & ENCODED), ("grüße", 0));
        assert!(at.has_value(&row, "grüße") && !at.has_value(&row, "grüß"));
        let rest = &row.text()[at.0 as usize..];
        for (quote, _) in rest.match_indices('"').skip(1) {
            assert!(!at.has_value(&row, &rest[..quote]));
        }
        assert!(fields.index_key("custom_id").is_none() && fields.tags().is_empty());
    }
}
