//! Treats the names that a program mentions alike in any case, as services in Go and .NET do.

use std::collections::BTreeSet;

use jaq_core::load::lex::StrPart;
use jaq_core::load::parse::Term;
use troop_json::is_alike;

use super::limits::step;
use super::value::{JqObject, JqValue};

/// The constant strings of a program, among which are the names of the fields that it guards.
#[derive(Default)]
pub struct KnownNames(BTreeSet<String>);

impl KnownNames {
    pub fn add(&mut self, term: &Term<&str>) {
        if let Term::Str(None, parts) = term
            && let [StrPart::Str(name)] = parts[..]
        {
            self.0.insert(name.to_owned());
        }
    }

    /// Whether a value has a field whose name only differs in case from a known one.
    pub fn are_misspelled_in(&self, value: &JqValue) -> bool {
        step();
        match value {
            JqValue::List(list) => list.items().iter().any(|it| self.are_misspelled_in(it)),
            JqValue::Object(object) => object.iter().any(|(name, value)| {
                self.known_spelling(name).is_some() || self.are_misspelled_in(value)
            }),
            _ => false,
        }
    }

    /// A value as a service reads it that ignores case. Of two spellings, the last one counts.
    pub fn respell(&self, value: &JqValue) -> JqValue {
        step();
        match value {
            JqValue::List(list) => list.items().iter().map(|it| self.respell(it)).collect(),
            JqValue::Object(object) => {
                let mut respelled = JqObject::default();
                for (name, value) in object.iter() {
                    let name = self.known_spelling(name).unwrap_or(name);
                    respelled.set(name, self.respell(value));
                }
                respelled.into()
            }
            other => other.clone(),
        }
    }

    /// `None` if the program has exactly this name, or none like it.
    fn known_spelling(&self, name: &str) -> Option<&str> {
        let alike = self.0.iter().find(|known| is_alike(name, known))?;
        (!self.0.contains(name)).then_some(alike.as_str())
    }
}
