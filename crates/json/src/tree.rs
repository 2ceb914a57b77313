//! Parses a whole text into a tree, with `serde_json`.

use std::ops::Deref;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::memory::{MemoryError, ParsingMemory};
use schema::json_value::ParsedJson;

/// A tree, and the memory that is reserved for it.
#[derive(Debug, Default)]
pub struct Parsed<T = Value> {
    /// If the tree is moved out of a variable, the memory stays reserved until its scope ends.
    pub tree: T,
    memory: ParsingMemory,
}

impl<T> Parsed<T> {
    pub fn new(tree: T, memory: ParsingMemory) -> Self {
        Self { tree, memory }
    }

    /// Changes the tree into one of about the same size.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Parsed<U> {
        Parsed::new(change(self.tree), self.memory)
    }
}

impl<T> Deref for Parsed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.tree
    }
}

/// Why a text has no tree.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    #[error(transparent)]
    Invalid(#[from] serde_json::Error),
    #[error(transparent)]
    Memory(#[from] MemoryError),
}

/// Parses JSON in which no object has a name twice. This fails instead of waiting for memory.
pub fn parse(text: impl AsRef<[u8]>) -> Result<Parsed, TreeError> {
    let parsed = parse_as::<ParsedJson<true>>(text.as_ref())?;
    Ok(parsed.map(|json| json.0))
}

/// Like [`parse`], for another type of tree. That type decides about repeated names.
pub fn parse_as<T: DeserializeOwned>(text: &[u8]) -> Result<Parsed<T>, TreeError> {
    let memory = ParsingMemory::try_reserve_tree(text)?;
    Ok(Parsed::new(serde_json::from_slice(text)?, memory))
}

/// Like [`parse`], for a text that is small, or whose memory the caller has reserved.
pub fn uncounted(text: &[u8]) -> Result<Value, serde_json::Error> {
    serde_json::from_slice::<ParsedJson<true>>(text).map(|json| json.0)
}

/// Like [`uncounted`], for an object. `None` for other values and invalid JSON.
pub fn uncounted_object(text: &[u8]) -> Option<Map<String, Value>> {
    match uncounted(text) {
        Ok(Value::Object(fields)) => Some(fields),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use schema::json;

    use super::*;

    #[test]
    fn names_are_unique() {
        let text = r#"{"a":[1,-1,1.5,null,true,"x\n"],"b":{"a":1}}"#;
        let expected = json!({"a": [1, -1, 1.5, null, true, "x\n"], "b": {"a": 1}});
        assert_eq!(*parse(text.as_bytes()).unwrap(), expected);
        for text in [
            r#"{"a":1,"a":2}"#,
            r#"[{"b":{"a":1,"\u0061":2}}]"#,
            "{} {}",
            "{",
            "\u{feff}{}",
        ] {
            assert!(parse(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn other_values_are_no_objects() {
        assert_eq!(
            uncounted_object(b"{\"a\":1}").map(|fields| fields.len()),
            Some(1)
        );
        for text in ["[{}]", "null", "{", r#"{"a":{"b":1,"b":2}}"#] {
            assert_eq!(uncounted_object(text.as_bytes()), None, "{text}");
        }
    }
}
