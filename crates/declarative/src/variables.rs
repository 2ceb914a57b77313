//! Finds out where files for decK have variables, so that their values can be kept out of reports.
//!
//! The files are read a second time, with the name of each variable between two [`MARK`]s in place
//! of its value. The marks then end up wherever the values do, also through decK's defaults and
//! shared configurations.

use std::collections::HashMap;

use schema::{Object, Value};

use crate::deck::{DeckDocument, FileTemplate};
use crate::read_value;
use crate::tree::Tree;

/// Stands before and after the name of a variable. Unicode reserves it for such internal use.
pub const MARK: char = '\u{10FFFF}';

/// The entities of some files, with marks in place of the values of variables.
#[derive(Debug, Default)]
pub struct MarkedEntities {
    /// The fields of the entities of each kind, in the order of the rows that the files give. The
    /// members of groups are missing, as they have no values of their own.
    pub entities: HashMap<&'static str, Vec<Object>>,
    /// The values of the variables, by name.
    values: HashMap<String, String>,
}

impl MarkedEntities {
    /// The entity that [`MarkedEntities::entities`] leaves out.
    pub const LEFT_OUT: &str = "consumer_group_consumers";

    /// Reads files that are known to be valid. Returns `None` if they have no variables.
    pub fn read(files: &[FileTemplate], select_tags: &[String]) -> Result<Option<Self>, String> {
        let variables = files.iter().flat_map(FileTemplate::variables);
        let mut marked = Self {
            entities: HashMap::new(),
            values: variables.collect(),
        };
        if marked.values.is_empty() {
            return Ok(None);
        }

        let mut deck = DeckDocument::default();
        deck.select_tags = select_tags.to_vec();
        for file in files {
            let (parsed, _) = read_value(&file.text).map_err(|error| error.listing())?;
            let mut document = file.marked().fill(parsed);
            remove_what_is_compared(&mut document);
            marked.fill_names_of_configs(&mut document);
            deck.add(document)?;
        }
        deck.apply()?;

        for item in Tree::read(deck.document).items {
            if item.entity.name != Self::LEFT_OUT {
                let same_kind = marked.entities.entry(item.entity.name).or_default();
                same_kind.push(item.input);
            }
        }
        Ok(Some(marked))
    }

    /// A marked text with the values of its variables.
    pub fn filled(&self, marked: &str) -> String {
        replace_marks(marked, |name| {
            self.values.get(name).cloned().unwrap_or_default()
        })
    }

    /// Fills in the variables of each `_config`, as it chooses what else a plugin has.
    fn fill_names_of_configs(&self, value: &mut Value) {
        match value {
            Value::Array(list) => {
                for item in list {
                    self.fill_names_of_configs(item);
                }
            }
            Value::Object(fields) => {
                for (field, value) in fields {
                    match value {
                        Value::String(name) if field == "_config" => *name = self.filled(name),
                        value => self.fill_names_of_configs(value),
                    }
                }
            }
            _ => {}
        }
    }
}

/// A marked text in which each variable is replaced by what `replacement` returns for its name.
pub fn replace_marks(marked: &str, replacement: impl Fn(&str) -> String) -> String {
    let mut text = String::new();
    for (at, part) in marked.split(MARK).enumerate() {
        match at % 2 {
            0 => text.push_str(part),
            _ => text.push_str(&replacement(part)),
        }
    }
    text
}

/// Removes the fields that must be equal to other values, which a mark never is.
fn remove_what_is_compared(document: &mut Value) {
    let Some(document) = document.as_object_mut() else {
        return;
    };

    document.remove("_workspace");
    document.remove("_transform");
    let version = document.get("_format_version").and_then(Value::as_str);
    if version.is_some_and(|version| version.contains(MARK)) {
        document.remove("_format_version");
    }
    if let Some(Value::Object(info)) = document.get_mut("_info") {
        info.remove("select_tags");
    }

    if let Some(Value::Array(groups)) = document.get_mut("consumer_groups") {
        for group in groups.iter_mut().filter_map(Value::as_object_mut) {
            group.remove("consumers");
        }
    }
}
