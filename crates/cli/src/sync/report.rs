//! Prints differences, with colors in a terminal. Secrets are hidden.

use std::collections::{BTreeMap, HashSet};
use std::io::IsTerminal;
use std::sync::Arc;

use schema::{Object, RecordSchema, Value, validate};
use troop_catalog::{Catalog, Edit, Row, Schemas};
use troop_declarative::diff::RowDifference;
use troop_declarative::dump::remove_defaults;
use troop_declarative::match_existing::label;
use troop_runtime::services::printable::one_line;
use troop_runtime::services::secret_fields;

use crate::{print_exact, print_line};

/// Maximum length of a value, in characters.
const MAX_VALUE: usize = 200;
const GREEN: &str = "\x1b[32m";
const RED: &str = "\x1b[31m";
const YELLOW: &str = "\x1b[33m";

pub fn print(found: &[RowDifference], catalog: &Catalog, schemas: &Schemas) {
    let is_colored = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    // new entities refer to each other
    let created = found.iter().filter_map(|difference| match difference {
        RowDifference::Created(row) => Some(Edit::Put(Arc::clone(row))),
        _ => None,
    });
    let names = catalog.edited(&created.collect::<Vec<_>>());
    let deleted = found.iter().filter_map(|difference| match difference {
        RowDifference::Deleted(row) => Some((row.schema.name, row.id)),
        _ => None,
    });
    let deleted: HashSet<_> = deleted.collect();
    let mut counts = BTreeMap::new();
    for difference in found {
        let (color, title, mut lines) = described(difference, schemas, &names);
        if let RowDifference::Created(row) = difference
            && !deleted.is_empty()
        {
            let mut replaced = catalog.all_conflicting(row).into_iter();
            if let Some(old) = replaced.find(|old| deleted.contains(&(old.schema.name, old.id))) {
                let (name, from, to) = (label(&old, catalog), old.id, row.id);
                let note = format!("    (replaces {name}, as the ID differs: {from} -> {to})");
                lines.insert(0, note);
            }
        }
        *counts.entry(title).or_insert(0) += 1;
        let name = label(difference.row(), &names);
        lines.insert(0, format!("{} {name}", mark(title)));
        let lines = lines.iter().map(|line| match is_colored {
            true => format!("{color}{}\x1b[0m", one_line(line)),
            false => one_line(line),
        });
        print_exact(&Vec::from_iter(lines).join("\n"));
    }
    let counts: Vec<String> = counts
        .iter()
        .map(|(title, count)| format!("{count} to {title}"))
        .collect();
    print_line(&match counts.is_empty() {
        true => "No differences.".to_owned(),
        false => format!("{}.", counts.join(", ")),
    });
}

fn mark(title: &str) -> char {
    match title {
        "create" => '+',
        "delete" => '-',
        _ => '~',
    }
}

/// Color, what to do, and the fields.
fn described(
    difference: &RowDifference,
    schemas: &Schemas,
    names: &Catalog,
) -> (&'static str, &'static str, Vec<String>) {
    match difference {
        RowDifference::Created(row) => {
            let mut body = super::body(row);
            body.remove("id");
            remove_defaults(
                row.schema.record,
                config_schema(row, &body, schemas),
                &mut body,
            );
            hide(row, &mut body, schemas);
            let fields = body.iter();
            let lines = fields.map(|(name, value)| {
                let value = referenced(row, name, names).unwrap_or_else(|| shown(value));
                format!("    {name}: {value}")
            });
            (GREEN, "create", lines.collect())
        }
        RowDifference::Deleted(_) => (RED, "delete", Vec::new()),
        RowDifference::Updated {
            before,
            after,
            fields,
        } => {
            let (mut old, mut new) = (before.shown(), after.shown());
            hide(before, &mut old, schemas);
            hide(after, &mut new, schemas);
            let lines = fields.iter().map(|field| {
                let path = &field.path;
                let [old, new] = [(before, &old), (after, &new)].map(|(row, body)| {
                    referenced(row, path, names)
                        .unwrap_or_else(|| shown(schema::check::at(body, path)))
                });
                match old == new {
                    true => format!("    {path}: {old} (changed)"),
                    false => format!("    {path}: {old} -> {new}"),
                }
            });
            (YELLOW, "update", lines.collect())
        }
    }
}

/// The name of the entity that a field refers to.
fn referenced(row: &Row, path: &str, names: &Catalog) -> Option<String> {
    let name = path.strip_suffix(".id").unwrap_or(path);
    let mut keys = row.schema.record.foreign_keys();
    let (_, entity) = keys.find(|(field, _)| field.name == name)?;
    let id = row.indexed().get(name)?["id"].as_str()?.parse().ok()?;
    names
        .get(entity, &id)?
        .name()
        .map(|name| Value::from(name).to_string())
}

fn hide(row: &Row, body: &mut Object, schemas: &Schemas) {
    secret_fields::hide(row.schema.record, config_schema(row, body, schemas), body);
}

fn config_schema(row: &Row, body: &Object, schemas: &Schemas) -> Option<&'static RecordSchema> {
    let subschema = validate::find_subschema(row.schema, body, &schemas.context());
    subschema.ok()??.config
}

fn shown(value: &Value) -> String {
    let text = match value {
        Value::Null => "(none)".to_owned(),
        value => value.to_string(),
    };
    match text.char_indices().nth(MAX_VALUE) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}
