//! Declarative configuration in YAML and JSON, for all entities.

pub mod deck;
pub mod diff;
pub mod dump;
pub mod error;
pub mod expired;
pub mod expiry;
mod export;
mod flatten;
mod generated;
mod ids;
pub mod import;
mod import_ids;
pub mod limits;
mod load;
pub mod match_existing;
pub mod missing_plugins;
pub mod problem;
pub mod secrets;
mod service_url;
pub mod shell_variables;
mod short_booleans;
mod source_lines;
mod tree;
pub mod variables;

#[cfg(test)]
use troop_bundled as _;

use std::collections::HashMap;
use std::sync::Arc;

use md5::{Digest, Md5};
use schema::{Object, ValidationContext, json_value};
use serde_json::Value;
use troop_base::yaml::{self, LoadedYaml, YamlError};
use troop_catalog::{Catalog, Row};
use uuid::Uuid;

pub use crate::match_existing::{load_onto, load_part};
pub use error::DeclarativeError;
pub use export::{escape_variables, export, export_with_ttls, input, yaml};
pub use generated::derive_options;
pub use ids::IdSalt;
pub use load::load;
use problem::DocumentError;
use tree::Tree;
pub use tree::{FORMATS, children, convert_paths};

/// A valid document.
pub struct Document {
    /// Complete rows, parents before children.
    pub rows: Vec<Arc<Row>>,
    /// Warnings for the author of the document.
    pub warnings: Vec<String>,
    /// Whether it has `_transform: false`, as backups do: passwords are already hashed.
    pub has_stored_values: bool,
    /// The passwords and the like of rows that only have their hashes, by entity and ID. Null if
    /// the document has the stored hash. Only from [`load_onto`].
    pub secrets: HashMap<(&'static str, Uuid), Object>,
}

/// Parses a document from JSON or YAML. Whether values are transformed depends on the document, not
/// on `context`.
pub fn parse(text: &str, context: &ValidationContext) -> Result<Document, DeclarativeError> {
    read(text, false, |value| load(value, context))
}

/// Like [`parse`], for the document that a node starts with. That must start despite hidden
/// secrets, so these are replaced with values that nobody knows.
pub fn parse_at_start(
    text: &str,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    read(text, false, |value| {
        let mut tree = Tree::read(load::document_of(value)?);
        let mut warnings = Vec::new();
        for item in &mut tree.items {
            let variables = shell_variables::secret_errors(item.entity, &item.input, context);
            item.problems.extend(variables.0);
            warnings.extend(secrets::disable_placeholders(
                item.entity,
                &mut item.input,
                context,
            ));
        }

        let mut document = load::load_tree(tree, context)?;
        document.warnings.extend(warnings);
        Ok(document)
    })
}

/// Like [`parse`], for a document that is imported to a present configuration.
pub fn parse_import(
    text: &str,
    present: &Catalog,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    read(text, false, |value| {
        let mut tree = Tree::read(load::document_of(value)?);
        load::reject_placeholders(&mut tree, context);
        import_ids::assign(&mut tree, present, context);
        load::load_tree(tree, context)
    })
}

/// Like [`parse`], for documents sent to the Admin API, which have [limits].
pub fn parse_limited(
    text: &str,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    read(text, true, |value| load(value, context))
}

/// Like [`parse_limited`], for JSON that is already parsed.
pub fn load_sent(
    document: Value,
    context: &ValidationContext,
) -> Result<Document, DeclarativeError> {
    if let Some(what) = limits::exceeded(&document) {
        return Err(DeclarativeError::too_large(&what));
    }
    reject_variables(&document)?;
    load(document, context)
}

fn read(
    text: &str,
    sent: bool,
    load_value: impl FnOnce(Value) -> Result<Document, DeclarativeError>,
) -> Result<Document, DeclarativeError> {
    let (most, values) = if sent {
        (limits::MAX_OBJECTS, limits::MAX_VALUES)
    } else {
        (usize::MAX, usize::MAX)
    };
    if sent && text.bytes().filter(|byte| *byte == b'{').count() > most {
        return Err(DeclarativeError::too_large(&format!(
            "it has more than {most} objects"
        )));
    }
    if text.trim_start().starts_with(['{', '[']) && limits::has_more_values(text.as_bytes(), values)
    {
        return Err(DeclarativeError::too_large(&format!(
            "it has more than {values} values"
        )));
    }
    let (value, mut warnings, json) = parse_whole(text, most, values)?;
    if let Some(what) = limits::exceeded(&value).filter(|_| sent) {
        return Err(DeclarativeError::too_large(&what));
    }
    warnings.extend(shell_variables::warnings(&value));
    if text.contains(deck::VARIABLE_START) {
        reject_variables(&value)?;
    }
    let mut document = load_value(value)
        .map_err(|error| error.with_lines(&source_lines::SourceLine::of(text, json)))?;
    document.warnings.splice(0..0, warnings);
    Ok(document)
}

/// Returns the value of a text, its warnings, and whether it is JSON. Fails if a part of the text
/// would be lost, as that part may be the plugin that guards a route.
fn parse_whole(
    text: &str,
    mappings: usize,
    values: usize,
) -> Result<(Value, Vec<String>, bool), DeclarativeError> {
    // JSON is also YAML, so JSON with a repeated name gets the same rules as YAML.
    if let Ok(json_value::ParsedJson::<true>(value)) = serde_json::from_str(text) {
        return Ok((value, Vec::new(), true));
    }

    let loaded = parse_yaml(text, mappings, values);
    let loaded = loaded.map_err(|error| DeclarativeError::not_yaml(&error))?;
    match loaded.overwritten.or(loaded.unread) {
        Some(loss) => Err(DeclarativeError::not_yaml(&loss)),
        None => Ok((loaded.value, loaded.warnings, false)),
    }
}

fn parse_yaml(text: &str, mappings: usize, values: usize) -> Result<LoadedYaml, YamlError> {
    yaml::parse_with(text, mappings, values, yaml::scalar::plain_as_in_kong)
}

/// Rejects decK variables. Unfilled, they would become keys that every reader of the file knows.
fn reject_variables(document: &Value) -> Result<(), DeclarativeError> {
    match deck::find_variable(document) {
        None => Ok(()),
        Some(name) => Err(DeclarativeError::unreadable(&format!(
            "the variable {name} is only filled in by decK and 'troop config sync'; use one of \
             them, or write the value itself"
        ))),
    }
}

/// The value of JSON or YAML text, with warnings for its author.
pub fn read_value(text: &str) -> Result<(Value, Vec<String>), DeclarativeError> {
    let (value, warnings, _) = parse_whole(text, usize::MAX, usize::MAX)?;
    Ok((value, warnings))
}

/// Adds lines and names to messages about rows of a document that is valid by itself. A row is
/// given by its entity and its place among the rows of that entity, from 0.
pub fn located(text: &str, messages: Vec<(&str, usize, String)>) -> Vec<String> {
    let Ok((Value::Object(document), _, json)) = parse_whole(text, usize::MAX, usize::MAX) else {
        return Vec::new();
    };
    let (items, source_lines) = (
        Tree::read(document).items,
        source_lines::SourceLine::of(text, json),
    );
    let mut located = Vec::new();
    for (entity, nth, message) in messages {
        let Some((at, _)) = items
            .iter()
            .enumerate()
            .filter(|(_, item)| item.entity.name == entity)
            .nth(nth)
        else {
            continue;
        };
        let mut problem = DocumentError::of(&items, at, "", message);
        problem.find_line(&source_lines);
        located.push(problem);
    }
    located.sort_by_key(|problem| problem.line);
    located.iter().map(DocumentError::to_string).collect()
}

/// The hash of a configuration's text: 32 hexadecimal digits.
pub fn hash(text: &str) -> String {
    troop_model::hex(&Md5::digest(text))
}

/// The hash of an empty configuration.
pub const EMPTY_HASH: &str = "00000000000000000000000000000000";

#[cfg(test)]
mod tests;
