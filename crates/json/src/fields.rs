//! Reads and changes the top-level fields of an object. Values stay JSON text, so this is cheap
//! even for a large object.

use std::borrow::Cow;
use std::fmt;

use serde::de::Error;

use super::reader::{JsonError, JsonReader, quoted, unquoted};

/// The fields in order. A name can occur more than once: some parsers use the first value, others
/// the last (RFC 8259, section 4). A change applies to all of them.
#[derive(Clone, Debug)]
pub struct JsonFields<'a> {
    /// The text up to and including the opening brace.
    head: &'a str,
    fields: Vec<JsonField<'a>>,
    /// The text after the last value.
    tail: &'a str,
}

#[derive(Clone, Debug)]
struct JsonField<'a> {
    name: Cow<'a, str>,
    /// The text between the previous value and this one. It is empty if the field was added.
    label: &'a str,
    value: Cow<'a, str>,
}

impl<'a> JsonFields<'a> {
    /// `None` if the text is valid JSON, but not an object.
    pub fn parse(text: &'a str) -> Result<Option<Self>, serde_json::Error> {
        Self::read(text).map_err(serde_json::Error::custom)
    }

    /// `None` for anything but a valid object.
    pub fn of_object(text: &'a [u8]) -> Option<Self> {
        Self::read(std::str::from_utf8(text).ok()?).ok()?
    }

    fn read(text: &'a str) -> Result<Option<Self>, JsonError> {
        let mut reader = JsonReader::new(text);
        if reader.peek() != Some(b'{') {
            reader.value()?;
            return reader.end().map(|()| None);
        }

        let brace = reader.at;
        let (mut fields, mut previous_end) = (Vec::new(), brace + 1);
        while reader.next_member(brace, b'}')? {
            let name = lossy_name(reader.raw_key()?);
            let value = reader.value()?;
            fields.push(JsonField {
                name,
                label: &text[previous_end..reader.at - value.len()],
                value: value.into(),
            });
            previous_end = reader.at;
        }
        reader.end()?;

        Ok(Some(Self {
            head: &text[..=brace],
            fields,
            tail: &text[previous_end..],
        }))
    }

    /// The values of this field as JSON.
    pub fn values<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'s str> {
        let named = self.fields.iter().filter(move |field| field.name == name);
        named.map(|field| &*field.value)
    }

    /// The last value of this field as JSON, unless it is null.
    pub fn get(&self, name: &str) -> Option<&str> {
        let field = self.fields.iter().rfind(|field| field.name == name)?;
        (field.value != "null").then_some(&*field.value)
    }

    /// Names and values.
    pub fn into_fields(self) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
        let fields = self.fields.into_iter();
        fields.map(|field| (field.name, field.value)).collect()
    }

    /// Removes all fields of this name and returns the last value.
    pub fn remove(&mut self, name: &str) -> Option<Cow<'a, str>> {
        let removed = self.fields.extract_if(.., |field| field.name == name);
        removed.last().map(|field| field.value)
    }

    /// Replaces all fields of this name with one, in the position of the first. `value` is JSON.
    pub fn set(&mut self, name: &str, value: Cow<'a, str>) {
        let Some(first) = self.fields.iter().position(|field| field.name == name) else {
            return self.fields.push(JsonField {
                name: name.to_owned().into(),
                label: "",
                value,
            });
        };
        self.fields[first].value = value;
        let repeats = self
            .fields
            .extract_if(first + 1.., |field| field.name == name);
        repeats.for_each(drop);
    }

    /// Like [`JsonFields::set`], for a value that displays as JSON.
    pub fn set_value(&mut self, name: &str, value: impl fmt::Display) {
        self.set(name, value.to_string().into());
    }

    /// Like [`JsonFields::set`], for a string.
    pub fn set_text(&mut self, name: &str, text: &str) {
        self.set(name, quoted(text).into());
    }

    /// Gives a field another name. A field that is null is only removed.
    pub fn rename(&mut self, old: &str, new: &str) {
        if let Some(value) = self.remove(old).filter(|value| value != "null") {
            self.set(new, value);
        }
    }

    /// The original text with the changes. All its other bytes stay.
    pub fn edited(&self) -> String {
        let mut text = self.head.to_owned();
        for (at, field) in self.fields.iter().enumerate() {
            // A field that has become the first one loses the comma before it.
            let without_comma = field.label.trim_ascii_start().strip_prefix(',');
            match without_comma {
                Some(label) if at == 0 => text.push_str(label),
                None if field.label.is_empty() => {
                    text.push_str(if at > 0 { "," } else { "" });
                    text.push_str(&quoted(&field.name));
                    text.push(':');
                }
                _ => text.push_str(field.label),
            }
            text.push_str(&field.value);
        }
        text + self.tail
    }
}

impl Default for JsonFields<'_> {
    fn default() -> Self {
        Self {
            head: "{",
            fields: Vec::new(),
            tail: "}",
        }
    }
}

/// Compares names and values, and ignores the whitespace between them.
impl PartialEq for JsonFields<'_> {
    fn eq(&self, other: &Self) -> bool {
        let mut pairs = self.fields.iter().zip(&other.fields);
        self.fields.len() == other.fields.len()
            && pairs.all(|(a, b)| a.name == b.name && a.value == b.value)
    }
}

/// The object as JSON, without whitespace between its fields.
impl fmt::Display for JsonFields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = self.fields.iter();
        write_object(f, fields.map(|field| (&*field.name, &field.value)))
    }
}

pub(super) fn write_object<'a>(
    f: &mut fmt::Formatter<'_>,
    fields: impl Iterator<Item = (&'a str, impl fmt::Display)>,
) -> fmt::Result {
    f.write_str("{")?;
    for (at, (name, value)) in fields.enumerate() {
        let comma = if at > 0 { "," } else { "" };
        write!(f, "{comma}{}:{value}", quoted(name))?;
    }
    f.write_str("}")
}

/// The fields of an object. Anything else has no fields.
pub fn fields(text: &str) -> JsonFields<'_> {
    JsonFields::read(text).ok().flatten().unwrap_or_default()
}

/// The JSON of an object's field. It is empty if there is no such field.
pub fn field<'a>(object: &'a str, name: &str) -> Cow<'a, str> {
    fields(object).remove(name).unwrap_or_default()
}

/// Decodes a valid key. Half of a surrogate pair (`\ud800`) is no text, but many parsers accept it,
/// so an object that has one must not stay unread.
fn lossy_name(key: &str) -> Cow<'_, str> {
    #[derive(serde::Deserialize)]
    #[serde(transparent)]
    struct KeyBytes<'a>(#[serde(borrow)] Cow<'a, [u8]>);

    unquoted(key).unwrap_or_else(|| {
        let bytes = serde_json::from_str::<KeyBytes>(key).map(|key| key.0);
        let bytes = bytes.unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned().into()
    })
}

#[cfg(test)]
mod tests {
    use troop_plugin::testing::mutations;

    use super::JsonFields;

    const TEXT: &str = r#" { "z,": 1.50 , "\u0061" : {"y":1, "b":2},"m":null } "#;

    #[test]
    fn only_the_edited_fields_change() {
        let mut fields = JsonFields::of_object(TEXT.as_bytes()).expect("an object");
        fields.rename("z,", "n");
        fields.set_text("m", "\"");
        let expected = r#" { "\u0061" : {"y":1, "b":2},"m":"\"","n":1.50 } "#;
        assert_eq!(fields.edited(), expected);
        assert_eq!(JsonFields::default().edited(), "{}");
    }

    #[test]
    fn any_object_keeps_its_bytes() {
        for text in mutations(&[TEXT, "{}"], 2000) {
            if let Some(fields) = JsonFields::of_object(&text) {
                assert_eq!(fields.edited().as_bytes(), text);
            }
        }
    }

    #[test]
    fn deep_values_do_not_hide_other_fields() {
        let text = format!(r#"{{"a":{}{},"b":1}}"#, "[".repeat(9999), "]".repeat(9999));
        assert_eq!(super::field(&text, "b"), "1");
    }

    #[test]
    fn fields_are_found_replaced_and_removed_under_their_decoded_name() {
        let mut fields = JsonFields::parse(" {\"a\": [1, 2], \"\\u0062\":\"x\", \"b\" :1.50}")
            .unwrap()
            .unwrap();
        assert_eq!(fields.values("b").collect::<Vec<_>>(), ["\"x\"", "1.50"]);
        assert_eq!(fields.to_string(), r#"{"a":[1, 2],"b":"x","b":1.50}"#);
        fields.set("b", "2".into());
        assert_eq!(fields.to_string(), r#"{"a":[1, 2],"b":2}"#);
        assert_eq!(fields.remove("a").as_deref(), Some("[1, 2]"));
        assert_eq!(fields.remove("a"), None);
        assert_eq!(fields.to_string(), r#"{"b":2}"#);
    }

    #[test]
    fn names_that_are_no_text_do_not_hide_others() {
        let text = r#"{"\ud800":1,"a":2,"\udc00b":3}"#;
        let mut fields = JsonFields::parse(text).unwrap().unwrap();
        assert_eq!(fields.remove("a").as_deref(), Some("2"));
        assert_eq!(fields.into_fields().len(), 2);
    }

    #[test]
    fn other_json_has_no_fields() {
        for text in ["[{\"a\":1}]", "1", " null"] {
            assert_eq!(JsonFields::parse(text).unwrap(), None, "{text}");
        }
        for text in ["", "{", "{\"a\":1,}", "{} {}", "[1", "{a:1}", "{\"a\":01}"] {
            assert!(JsonFields::parse(text).is_err(), "{text}");
        }
    }
}
