//! The configuration of a node without a database: `declarative_config`,
//! `declarative_config_string`, or the last one from `POST /config`.

use std::path::Path;

use schema::ValidationContext;
use troop_authority::{ChangeOrigin, ChangeSource};
use troop_base::text_file;
use troop_catalog::{Catalog, Change, Schemas, WriteError};
use troop_declarative::{Document, missing_plugins};
use troop_plugin::entities::ENTITIES;
use troop_settings::Settings;
use troop_store::{Store, load};

use crate::StartError;
use troop_actors::catalog::change_stored;

/// Directory in the prefix for the last configuration from `POST /config`. Separate from the store
/// of a node with a database, so that changing the mode does not mix their rows.
pub const DIRECTORY: &str = "declared";

/// The catalog of a document, and the hash of its text.
pub struct DeclaredConfig {
    pub catalog: Catalog,
    pub hash: String,
}

/// A parsed and validated document.
pub struct ParsedDocument {
    /// The file, or the name of the setting that contains the text.
    pub path: String,
    pub document: Document,
    pub hash: String,
}

impl ParsedDocument {
    /// The change that puts it into effect.
    pub fn change(&self) -> Change {
        Change::Replace(self.document.rows.clone())
    }

    /// The error if that change is rejected.
    pub fn rejected(&self, error: WriteError) -> StartError {
        StartError::Declarative {
            path: self.path.clone(),
            errors: error.message,
        }
    }
}

/// Reads the configured document, if there is one.
pub fn read(settings: &Settings, schemas: &Schemas) -> Result<Option<ParsedDocument>, StartError> {
    let (path, text) = match (
        &settings.declarative_config,
        &settings.declarative_config_string,
    ) {
        (Some(path), _) => (path.display().to_string(), read_text(path)?),
        (None, Some(text)) => ("declarative_config_string".to_owned(), text.clone()),
        (None, None) => return Ok(None),
    };
    let parse = |context: &ValidationContext| troop_declarative::parse(&text, context);
    let document = match missing_plugins::load_without(schemas, Some(&text), parse) {
        Ok(document) => document,
        Err(error) => {
            let how = "start with TROOP_WITHOUT_PLUGINS=";
            let errors = error.listing() + &missing_plugins::advice(schemas, how, parse);
            return Err(StartError::Declarative { path, errors });
        }
    };
    for warning in &document.warnings {
        tracing::warn!(path, warning, "declarative configuration");
    }
    tracing::info!(
        path,
        rows = document.rows.len(),
        "declarative configuration read"
    );
    let hash = if document.rows.is_empty() {
        troop_declarative::EMPTY_HASH.to_owned()
    } else {
        troop_declarative::hash(&text)
    };
    Ok(Some(ParsedDocument {
        path,
        document,
        hash,
    }))
}

/// Stores the configured document. Without one, the stored configuration is kept.
pub fn store_declared(
    settings: &Settings,
    schemas: &Schemas,
    store: &dyn Store,
) -> Result<DeclaredConfig, StartError> {
    let stored = load(store)?;
    let Some(ParsedDocument {
        path,
        document,
        hash,
    }) = read(settings, schemas)?
    else {
        let rows: Vec<_> = ENTITIES
            .iter()
            .flat_map(|entity| stored.rows(entity.name))
            .collect();
        let text = troop_declarative::export(rows);
        let hash = if stored.is_empty() {
            troop_declarative::EMPTY_HASH.to_owned()
        } else {
            troop_declarative::hash(&text)
        };
        return Ok(DeclaredConfig {
            catalog: stored,
            hash,
        });
    };
    let change = Change::Replace(document.rows);
    let origin = ChangeOrigin::new(ChangeSource::DeclarativeConfig, None);
    match change_stored(store, &stored, schemas, change, &origin)? {
        Ok(catalog) => Ok(DeclaredConfig { catalog, hash }),
        Err(WriteError { message, .. }) => Err(StartError::Declarative {
            path,
            errors: message,
        }),
    }
}

fn read_text(path: &Path) -> Result<String, StartError> {
    let text = if text_file::is_yaml_or_json(path) {
        text_file::read(path).map_err(|error| format!("cannot read the file: {error}"))
    } else {
        Err("unknown file type: its name must end with .yml, .yaml or .json".to_owned())
    };
    text.map_err(|errors| StartError::Declarative {
        path: path.display().to_string(),
        errors,
    })
}

#[cfg(test)]
mod tests {
    use troop_store::{EmbeddedStore, MemoryStore};

    use super::*;

    fn start(text: &str, name: &str) -> Result<DeclaredConfig, String> {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(name);
        std::fs::write(&path, text).expect("written");
        let path = path.to_str().expect("a readable path");
        let settings = Settings::from_pairs(&[("database", "off"), ("declarative_config", path)])
            .expect("good settings");
        let schemas = Schemas::bare();
        store_declared(&settings, &schemas, &MemoryStore).map_err(|error| error.to_string())
    }

    /// Starts with these settings. Returns the number of services and the configuration's hash.
    fn start_in(folder: &Path, settings: &[(&str, &str)]) -> (usize, String) {
        let settings = Settings::from_pairs(settings).expect("good settings");
        let store = EmbeddedStore::open(folder).expect("a store");
        let declared = store_declared(&settings, &Schemas::bare(), &store).expect("starts");
        (declared.catalog.len("services"), declared.hash)
    }

    #[test]
    fn what_was_declared_is_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let text = r#"{"_format_version": "3.0", "services": [{"name": "s", "host": "h"}]}"#;
        assert_eq!(
            start_in(folder.path(), &[("database", "off")]),
            (0, troop_declarative::EMPTY_HASH.to_owned())
        );
        assert_eq!(
            start_in(
                folder.path(),
                &[("database", "off"), ("declarative_config_string", text)]
            ),
            (1, troop_declarative::hash(text))
        );
        assert_eq!(start_in(folder.path(), &[("database", "off")]).0, 1);
        let empty = r#"{"_format_version": "3.0"}"#;
        assert_eq!(
            start_in(
                folder.path(),
                &[("database", "off"), ("declarative_config_string", empty)]
            )
            .0,
            0
        );
        assert_eq!(start_in(folder.path(), &[("database", "off")]).0, 0);
    }

    #[test]
    fn files() {
        let text = "_format_version: '3.0'\nservices:\n- name: s\n  host: h.test\n";
        let declared = start(text, "kong.yml").expect("a good file");
        assert_eq!(declared.catalog.len("services"), 1);
        assert_eq!(declared.hash, troop_declarative::hash(text));
        let wrong = start(
            "_format_version: '3.0'\nservices: [{name: s}]\n",
            "kong.yml",
        )
        .err()
        .expect("a bad file");
        assert!(
            wrong.ends_with("line 2: service 's': host: required field missing"),
            "{wrong}"
        );
        assert!(
            wrong.starts_with("error parsing declarative config file "),
            "{wrong}"
        );
        assert!(start(text, "kong.txt").is_err_and(|error| error.contains("unknown file type")));
    }
}
