//! JSON that is only parsed as far as it is read or changed. All other text stays as it was
//! written, so that changing a field of a large document is cheap and numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::Error;

use super::fields::{JsonFields, write_object};
use super::keys::is_alike;
use super::reader::{JsonReader, elements};

/// The fields of an object in order. A name can occur more than once.
pub type TreeFields<'a> = Vec<(Cow<'a, str>, JsonTree<'a>)>;

#[derive(Clone, Debug, PartialEq)]
pub enum JsonTree<'a> {
    /// JSON that was not parsed yet. If it is owned, it is a new string, number or boolean.
    Text(Cow<'a, str>),
    Object(TreeFields<'a>),
    Array(Vec<Self>),
}

/// A step from a value to one inside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathStep {
    /// A field of an object.
    Field(String),
    /// An element of an array, starting at 0.
    Element(usize),
    /// All elements of an array.
    Elements,
}

/// What the name of a field in a path leads to, besides the field of an object with this name.
#[derive(Clone, Copy, Debug, Default)]
pub struct PathMatching {
    /// The fields whose names only differ from it in case.
    pub any_case: bool,
    /// In an array, the field of each object.
    pub in_arrays: bool,
}

impl<'a> JsonTree<'a> {
    /// Checks that the text is valid JSON.
    pub fn parse(text: &'a str) -> Result<Self, serde_json::Error> {
        let mut reader = JsonReader::new(text);
        let value = reader
            .value()
            .and_then(|value| reader.end().map(|()| value));
        Ok(Self::Text(value.map_err(serde_json::Error::custom)?.into()))
    }

    /// Parses one level of an object or array.
    pub fn open(&mut self) -> &mut Self {
        if let Self::Text(Cow::Borrowed(text)) = *self {
            match text.as_bytes().first() {
                Some(b'{') => {
                    if let Ok(Some(fields)) = JsonFields::parse(text) {
                        let fields = fields.into_fields().into_iter();
                        *self = Self::Object(fields.map(|(n, v)| (n, Self::Text(v))).collect());
                    }
                }
                Some(b'[') => {
                    if let Ok(list) = elements(text, usize::MAX) {
                        *self =
                            Self::Array(list.into_iter().map(|v| Self::Text(v.into())).collect());
                    }
                }
                _ => {}
            }
        }
        self
    }

    /// Calls `change` for each object or array that the last step of a path starts from. Returns
    /// whether any call has changed something.
    pub fn change_at(
        &mut self,
        path: &[PathStep],
        change: &mut dyn FnMut(&mut Self, &PathStep) -> bool,
    ) -> bool {
        self.change_matching(path, PathMatching::default(), change)
    }

    /// Like [`JsonTree::change_at`], with other rules for the names in the path.
    pub fn change_matching(
        &mut self,
        path: &[PathStep],
        matching: PathMatching,
        change: &mut dyn FnMut(&mut Self, &PathStep) -> bool,
    ) -> bool {
        let [step, rest @ ..] = path else {
            return false;
        };

        let mut changed = false;
        match (self.open(), step) {
            (Self::Array(list), PathStep::Field(_)) if matching.in_arrays => {
                for value in list {
                    // Arrays in arrays are left out, so that the path limits the recursion.
                    if matches!(value.open(), Self::Object(_)) {
                        changed |= value.change_matching(path, matching, change);
                    }
                }
            }
            (parent, last) if rest.is_empty() => changed = change(parent, last),
            (Self::Object(fields), PathStep::Field(name)) => {
                for (found, value) in fields {
                    if **found == **name || matching.any_case && is_alike(found, name) {
                        changed |= value.change_matching(rest, matching, change);
                    }
                }
            }
            (Self::Array(list), PathStep::Element(at)) => {
                if let Some(value) = list.get_mut(*at) {
                    changed = value.change_matching(rest, matching, change);
                }
            }
            (Self::Array(list), PathStep::Elements) => {
                for value in list {
                    changed |= value.change_matching(rest, matching, change);
                }
            }
            _ => {}
        }
        changed
    }
}

impl fmt::Display for JsonTree<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Object(fields) => {
                write_object(f, fields.iter().map(|(name, value)| (&**name, value)))
            }
            Self::Array(list) => {
                f.write_str("[")?;
                for (at, value) in list.iter().enumerate() {
                    let comma = if at > 0 { "," } else { "" };
                    write!(f, "{comma}{value}")?;
                }
                f.write_str("]")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{JsonTree, PathStep};

    fn field(name: &str) -> PathStep {
        PathStep::Field(name.to_owned())
    }

    /// Replaces each value that a path leads to with 0.
    fn zeroed(text: &str, path: &[PathStep]) -> String {
        let mut tree = JsonTree::parse(text).expect("valid JSON");
        tree.change_at(path, &mut |parent, step| {
            match (parent, step) {
                (JsonTree::Object(fields), PathStep::Field(name)) => {
                    for (_, value) in fields.iter_mut().filter(|(found, _)| found == name) {
                        *value = JsonTree::Text("0".into());
                    }
                }
                (JsonTree::Array(list), PathStep::Element(at)) => {
                    list[*at] = JsonTree::Text("0".into());
                }
                _ => {}
            }
            true
        });
        tree.to_string()
    }

    #[test]
    fn only_what_a_path_leads_to_changes() {
        let text = r#" {"a": [{"b": 1.10, "c":[1, 2]},{"b":2},3], "b": 12345678901234567890.50} "#;
        assert_eq!(
            zeroed(text, &[field("a"), PathStep::Elements, field("b")]),
            r#"{"a":[{"b":0,"c":[1, 2]},{"b":0},3],"b":12345678901234567890.50}"#
        );
        assert_eq!(
            zeroed(
                text,
                &[
                    field("a"),
                    PathStep::Element(0),
                    field("c"),
                    PathStep::Element(1)
                ]
            ),
            r#"{"a":[{"b":1.10,"c":[1,0]},{"b":2},3],"b":12345678901234567890.50}"#
        );
        assert_eq!(
            zeroed(
                r#"{"\u0061":{"b":1},"a":{"b":2}}"#,
                &[field("a"), field("b")]
            ),
            r#"{"a":{"b":0},"a":{"b":0}}"#
        );
    }

    #[test]
    fn no_name_is_special() {
        let text = r#"{"l":[{"$serde_json::private::RawValue":"x","a":1}, 2 ,{ },[]]}"#;
        assert_eq!(
            zeroed(text, &[field("l"), PathStep::Elements, field("a")]),
            r#"{"l":[{"$serde_json::private::RawValue":"x","a":0},2,{},[]]}"#
        );
    }

    #[test]
    fn invalid_json_is_rejected() {
        for text in ["", "{", "[1,]", "{\"a\":1}x", &"[".repeat(200)] {
            assert!(JsonTree::parse(text).is_err(), "{text}");
        }
    }
}
