//! Reads objects from YAML and JSON, as `kubectl apply` does.

use std::collections::BTreeMap;
use std::fs::{DirEntry, File};
use std::io::{self, Read};
use std::path::Path;

use serde_json::Value;
use troop_base::yaml::{self, YamlAllowance};

use super::Finding;
use crate::{Kind, Object, ObjectRef, Objects, Reason};

/// Maximum size of a file, in bytes.
const MAX_FILE_SIZE: u64 = 256 << 20;
/// Maximum numbers of values and mappings in all files together. An Ingress and its Service have
/// about 80 values and 20 mappings, which take far more memory than their text.
const MAX_VALUES: usize = 2_000_000;
const MAX_MAPPINGS: usize = 500_000;
/// Maximum number of findings about files. An invalid document may have no value that would count.
const MAX_FINDINGS: usize = 100_000;

/// The objects of some files.
pub struct Manifests {
    pub objects: Objects,
    /// The file and line of each object.
    pub places: BTreeMap<ObjectRef, String>,
    /// What is wrong with the files, apart from their objects.
    pub findings: Vec<Finding>,
    /// For objects that have none.
    namespace: String,
    /// `None` once the files have exceeded a limit, after which nothing more is read.
    allowance: Option<YamlAllowance>,
}

impl Manifests {
    pub fn new(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            objects: Objects::default(),
            places: BTreeMap::new(),
            findings: Vec::new(),
            allowance: Some(YamlAllowance::new(MAX_MAPPINGS, MAX_VALUES)),
        }
    }

    /// Reads a file, the YAML and JSON files in a folder and below it, or standard input for `-`.
    pub fn read_path(&mut self, path: &Path) -> io::Result<()> {
        let with_path = |error: io::Error| {
            let message = format!("cannot read {}: {error}", path.display());
            io::Error::new(error.kind(), message)
        };

        if path == "-" {
            self.read_text("stdin", &limited_text(io::stdin()).map_err(with_path)?);
        } else if path.is_dir() {
            let entries = path.read_dir().and_then(Iterator::collect);
            let mut entries: Vec<DirEntry> = entries.map_err(with_path)?;
            entries.sort_by_key(DirEntry::file_name);
            for entry in entries {
                let child = entry.path();
                let extension = child.extension().and_then(|extension| extension.to_str());
                let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
                // Links to folders aren't followed, as they can form a cycle.
                let is_wanted = entry.file_type().map_err(with_path)?.is_dir()
                    || child.is_file() && matches!(extension, Some("yaml" | "yml" | "json"));
                if is_wanted && !is_hidden {
                    self.read_path(&child)?;
                }
            }
        } else {
            let text = File::open(path).and_then(limited_text).map_err(with_path)?;
            self.read_text(&path.display().to_string(), &text);
        }
        Ok(())
    }

    /// Reads all documents of a text. `file` is its name in findings.
    pub fn read_text(&mut self, file: &str, text: &str) {
        for (first_line, document) in documents(text) {
            let Some(allowance) = &mut self.allowance else {
                return;
            };
            if has_too_much_punctuation(document) {
                return self.stop_reading(&format!("{file}:{first_line}"));
            }

            let parsed = yaml::parse_within(document, allowance, yaml::scalar::plain);
            if allowance.is_spent() || self.findings.len() >= MAX_FINDINGS {
                return self.stop_reading(&format!("{file}:{first_line}"));
            }

            match parsed {
                Ok(loaded) => {
                    let place = format!("{file}:{first_line}");
                    self.add(&place, loaded.value);
                    if loaded.unread.is_some() {
                        self.note(
                            &place,
                            "",
                            Reason::Invalid,
                            "expected '---' between documents",
                        );
                    }
                }
                Err(error) => {
                    let place = format!("{file}:{}", first_line + error.found.saturating_sub(1));
                    let hint = match document.contains("{{") {
                        true => Some("if this is a template, check its output instead"),
                        false => error.hint(),
                    };
                    let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
                    let message = format!("invalid YAML: {}{hint}", error.problem);
                    self.note(&place, "", Reason::Invalid, &message);
                }
            }
        }
    }

    fn stop_reading(&mut self, place: &str) {
        let message = format!(
            "the manifests have too many values, aliases or mistakes, so the rest isn't read; \
             check fewer at a time, with at most {MAX_VALUES} values and {MAX_MAPPINGS} mappings"
        );
        self.note(place, "", Reason::Invalid, &message);
        self.allowance = None;
    }

    /// Adds an object, or the items of a list. Other kinds and other documents are left alone.
    fn add(&mut self, place: &str, mut manifest: Value) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (api_version, kind_name) = (text(&manifest["apiVersion"]), text(&manifest["kind"]));
        let name = text(&manifest["metadata"]["name"]);

        if kind_name.ends_with("List")
            && let Value::Array(items) = manifest["items"].take()
        {
            items.into_iter().for_each(|item| self.add(place, item));
            return;
        }

        let Some(kind) = Kind::of(&api_version, &kind_name) else {
            if let Some(message) = why_unsupported(&api_version, &kind_name) {
                let object = format!("{kind_name} {name}");
                self.note(place, &object, Reason::Unsupported, &message);
            }
            return;
        };
        if name.is_empty() {
            self.note(
                place,
                &kind_name,
                Reason::Invalid,
                "metadata.name is missing",
            );
            return;
        }

        if text(&manifest["metadata"]["namespace"]).is_empty() {
            manifest["metadata"]["namespace"] = self.namespace.as_str().into();
        }
        let object = Object::read(kind, &manifest);
        let id = object.id.clone();
        let has_changed = self.objects.insert(object);
        if let Some(earlier) = self.places.insert(id.clone(), place.to_owned())
            && has_changed
        {
            let message = format!("replaces the object of the same name in {earlier}");
            self.note(place, &id.to_string(), Reason::Ignored, &message);
        }
    }

    fn note(&mut self, place: &str, object: &str, reason: Reason, message: &str) {
        self.findings.push(Finding {
            place: place.to_owned(),
            object: object.to_owned(),
            field: String::new(),
            reason,
            message: message.to_owned(),
        });
    }
}

/// Why a kind that isn't read has no effect, if its author probably expects one.
fn why_unsupported(api_version: &str, kind: &str) -> Option<String> {
    let group = api_version.split('/').next().unwrap_or_default();
    let known = Kind::ALL.iter().find(|known| known.name() == kind);
    match known {
        // Other groups have their own kinds with names such as `Service`.
        Some(known) if group == known.group() || group == "extensions" => Some(format!(
            "{api_version} is not supported; use {}",
            known.api_version()
        )),
        _ if group.starts_with("gateway.networking.") || group.ends_with("konghq.com") => {
            Some(format!("{kind} is not supported"))
        }
        _ => None,
    }
}

/// The parser keeps all tokens within brackets, and so those of a whole JSON text, before it
/// returns the first value. The allowance would come too late for them, so they are estimated.
fn has_too_much_punctuation(document: &str) -> bool {
    let mut marks = document.bytes().filter(|byte| b",:[{".contains(byte));
    marks.nth(MAX_VALUES).is_some()
}

fn limited_text(reader: impl Read) -> io::Result<String> {
    let mut text = String::new();
    reader.take(MAX_FILE_SIZE + 1).read_to_string(&mut text)?;
    if text.len() as u64 > MAX_FILE_SIZE {
        let message = format!("it has more than {} MiB", MAX_FILE_SIZE >> 20);
        return Err(io::Error::other(message));
    }
    Ok(text)
}

/// The documents of a YAML stream, each with the number of its first line. They are parsed one by
/// one, so that a mistake in one doesn't hide the others. YAML allows no other `---` at the start
/// of a line.
fn documents(mut text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_marker = |line: &str| {
        let after = line.strip_prefix("---");
        after.is_some_and(|rest| rest.chars().next().is_none_or(char::is_whitespace))
    };

    let mut next_line = 1;
    std::iter::from_fn(move || {
        let mut lines = text.split_inclusive('\n');
        let (first_line, mut length) = (next_line, lines.next()?.len());
        next_line += 1;
        for line in lines.take_while(|line| !is_marker(line)) {
            length += line.len();
            next_line += 1;
        }

        let (document, rest) = text.split_at(length);
        text = rest;
        Some((first_line, document))
    })
}
