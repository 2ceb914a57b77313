//! Reads the files with the desired configuration.

use std::collections::HashMap;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::anyhow;
use schema::{EntitySchema, Object, ValidationContext};
use troop_base::text_file;
use troop_catalog::{Catalog, Row, Schemas, is_access_control};
use troop_declarative::deck::{DeckDocument, FileTemplate};
use troop_declarative::{
    DeclarativeError, Document, IdSalt, load_onto, load_part, missing_plugins, read_value,
};
use troop_lint::{Finding, lint_file};
use uuid::Uuid;

use crate::missing_plugins::LEAVE_OUT;
use crate::{fail, print_error};

/// Files with the desired configuration.
pub struct StateDocument {
    deck: DeckDocument,
    /// The names of the files, for errors.
    names: String,
    /// The text of a single file, for the lines in errors.
    text: Option<String>,
    pub findings: Vec<Finding>,
}

/// The desired configuration.
pub struct StateFile {
    pub rows: Vec<Arc<Row>>,
    /// Only entities with these tags belong to the files; empty for the whole configuration.
    pub tags: Vec<String>,
    /// As in [`Document::secrets`].
    pub secrets: HashMap<(&'static str, Uuid), Object>,
    /// Whether the files themselves only have the hashes, like a dump.
    pub has_hashes: bool,
    /// Warnings for the author of the files.
    pub warnings: Vec<String>,
}

impl StateDocument {
    /// Reads files and folders. `tags` replace those in the files.
    pub fn read(paths: &[PathBuf], tags: &[String]) -> anyhow::Result<Self> {
        Self::read_quietly(paths, tags).inspect(Self::print_findings)
    }

    pub fn print_findings(&self) {
        for Finding {
            entity, problem, ..
        } in &self.findings
        {
            print_error(&format!("{entity} {problem}"));
        }
    }

    /// Like [`StateDocument::read`], but doesn't print the findings.
    pub fn read_quietly(paths: &[PathBuf], tags: &[String]) -> anyhow::Result<Self> {
        let mut files = Vec::new();
        for path in paths {
            collect(path, &mut files)?;
        }
        if files.is_empty() {
            return fail("there is no .yml, .yaml or .json file in these folders");
        }
        let mut deck = DeckDocument::default();
        if !tags.is_empty() {
            deck.select_tags = tags.to_vec();
        }
        let (mut only_text, mut findings) = (None, Vec::new());
        for file in &files {
            let text = text(file)?;
            let named = file.display();
            let variable = |name: &str| {
                let value = std::env::var(name).ok()?;
                if value.is_empty() {
                    print_error(&format!("{named}: the variable {name} is empty"));
                }
                Some(value)
            };
            let template =
                FileTemplate::new(&text, &variable).map_err(|error| anyhow!("{named}: {error}"))?;
            let (value, warnings) = read_value(&template.text)
                .map_err(|error| anyhow!("{named}:\n{}", error.listing()))?;
            findings.extend(lint_file(&named.to_string(), &value, warnings));
            if value.get("_konnect").is_some() {
                print_error(&format!(
                    "{named}: _konnect is ignored: it is only for Kong Konnect"
                ));
            }
            deck.add(template.fill(value))
                .map_err(|error| anyhow!("{named}: {error}"))?;
            only_text = (files.len() == 1).then_some(template.text);
        }
        deck.apply().map_err(|error| anyhow!(error))?;
        let names: Vec<_> = files
            .iter()
            .map(|file| file.display().to_string())
            .collect();
        Ok(Self {
            deck,
            names: names.join(", "),
            text: only_text,
            findings,
        })
    }

    /// The rows of the files. Entities that are in `present` keep their IDs.
    pub fn load(
        &self,
        present: &Catalog,
        schemas: &Schemas,
        salt: IdSalt,
    ) -> anyhow::Result<StateFile> {
        self.load_with(schemas, |context| {
            let document = self.deck.document.clone().into();
            load_onto(document, self.text.as_deref(), present, salt, context)
        })
    }

    /// The same without a node. With tags, the rows may refer to entities of other files.
    pub fn load_alone(&self, present: &Catalog, schemas: &Schemas) -> anyhow::Result<StateFile> {
        if self.deck.select_tags.is_empty() {
            return self.load(present, schemas, IdSalt::default());
        }
        self.load_with(schemas, |context| {
            let document = self.deck.document.clone().into();
            load_part(document, self.text.as_deref(), present, context)
        })
    }

    fn load_with(
        &self,
        schemas: &Schemas,
        load: impl Fn(&ValidationContext) -> Result<Document, DeclarativeError>,
    ) -> anyhow::Result<StateFile> {
        // decK's additions can move entities, so that the lines of warnings could be wrong
        let document = missing_plugins::load_without(schemas, None, &load).map_err(|error| {
            let advice = missing_plugins::advice(schemas, LEAVE_OUT, &load);
            anyhow!("{}:\n{}{advice}", self.names, error.listing())
        })?;
        Ok(StateFile {
            rows: document.rows,
            tags: self.deck.select_tags.clone(),
            secrets: document.secrets,
            has_hashes: document.has_stored_values,
            warnings: document.warnings,
        })
    }
}

impl StateFile {
    pub fn print_warnings(&self) {
        self.warnings
            .iter()
            .for_each(|warning| print_error(warning));
    }

    /// Leaves out the rows that a sync never changes.
    pub fn ignore_unmanaged(&mut self) {
        let issued = "tokens and sessions, as only plugins create them";
        self.ignore(|entity| !entity.is_configuration(), issued);
        // nobody gains rights by a backup, and nobody is locked out by a file without users
        let users = "users, roles and permissions of the Admin API, which 'troop admin' manages";
        self.ignore(is_access_control, users);
    }

    /// Leaves out the rows of some entities. `what` says which these are, and why.
    fn ignore(&mut self, is_ignored: impl Fn(&EntitySchema) -> bool, what: &str) {
        let all = self.rows.len();
        self.rows.retain(|row| !is_ignored(row.schema));
        let ignored = all - self.rows.len();
        if ignored > 0 {
            self.warnings
                .push(format!("ignored in the file: {ignored} {what}"));
        }
    }
}

/// The files of a path. Folders are read with everything below, in alphabetical order.
fn collect(path: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let entries = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| anyhow!("cannot read {}: {error}", path.display()))?;
    let mut entries: Vec<PathBuf> = entries.iter().map(std::fs::DirEntry::path).collect();
    entries.sort();
    for entry in entries {
        if entry.is_dir() || text_file::is_yaml_or_json(&entry) {
            collect(&entry, files)?;
        }
    }
    Ok(())
}

fn text(file: &Path) -> anyhow::Result<String> {
    let mut text = String::new();
    let read = match file.as_os_str() == "-" {
        true => std::io::stdin().read_to_string(&mut text).map(drop),
        false => text_file::read(file).map(|read| text = read),
    };
    match read {
        Ok(()) => Ok(text),
        Err(error) => {
            let meant = similar_file(file).filter(|_| error.kind() == ErrorKind::NotFound);
            let hint = meant.map_or_else(String::new, |meant| format!("; did you mean '{meant}'?"));
            fail(format!("cannot read {}: {error}{hint}", file.display()))
        }
    }
}

/// A file in the same folder whose name is similar.
fn similar_file(file: &Path) -> Option<String> {
    let folder = match file.parent() {
        Some(folder) if folder != Path::new("") => folder,
        _ => Path::new("."),
    };
    let entries = std::fs::read_dir(folder).ok()?.flatten();
    let names: Vec<_> = entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    let name = file.file_name()?.to_str()?;
    let meant = schema::closest(name, names.iter().map(String::as_str))?;
    Some(file.with_file_name(meant).display().to_string())
}
