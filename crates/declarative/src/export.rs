//! Exports rows to YAML.

use std::sync::Arc;

use schema::record::ShorthandMeaning;
use schema::{EntitySchema, Object, Value};
use troop_base::yaml::scalar;
use troop_catalog::Row;
use troop_plugin::entities::ENTITIES;

use super::deck::VARIABLE_START;
use super::expiry;

/// YAML needs `?` before keys that are much longer than this, in bytes.
const MAX_IMPLICIT_KEY: usize = 1_000;

/// A document with the rows of all exported entities, parents before children, with foreign keys as
/// IDs. Passwords are already hashed, so it contains `_transform: false`.
pub fn export<'a>(rows: impl IntoIterator<Item = &'a Arc<Row>>) -> String {
    export_with_ttls(rows, |_| false)
}

/// Like [`export`], for a document that is loaded immediately. The rows that `has_ttl` selects get
/// their remaining `ttl` instead of `expires_at`, which Kong doesn't know.
pub fn export_with_ttls<'a>(
    rows: impl IntoIterator<Item = &'a Arc<Row>>,
    has_ttl: impl Fn(&Row) -> bool,
) -> String {
    let mut lists: Vec<(&EntitySchema, Vec<Object>)> = ENTITIES
        .iter()
        .filter(|entity| entity.exported)
        .map(|entity| (*entity, Vec::new()))
        .collect();
    for row in rows {
        if let Some((_, list)) = lists
            .iter_mut()
            .find(|(entity, _)| entity.name == row.schema.name)
        {
            list.push(flat(row, has_ttl(row)));
        }
    }
    let mut out = String::from("_format_version: '3.0'\n_transform: false\n");
    for (entity, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
        out.push_str(entity.name);
        out.push_str(":\n");
        for row in list {
            write_item(&Value::Object(row), 0, &mut out);
        }
    }
    out
}

/// The fields of a row from which it can be created again. Omits defaults that would change other
/// fields: `hash_on: none` sets the algorithm of an upstream to `round-robin`.
pub fn input(row: &Row) -> Object {
    let mut body = row.object();
    for shorthand in &row.schema.record.shorthands {
        let name = shorthand.field.name;
        let default = row.schema.record.get(name).and_then(|f| f.default.as_ref());
        if let ShorthandMeaning::Expand(meaning) = shorthand.meaning
            && let Some(value) = body.get(name).filter(|value| default == Some(value))
            && meaning(value)
                .iter()
                .any(|(other, new)| body.get(other) != Some(new))
        {
            body.remove(name);
        }
    }
    body
}

/// A row with foreign keys as IDs, and its expiry.
fn flat(row: &Row, has_ttl: bool) -> Object {
    let mut body = input(row);
    for (field, _) in row.schema.record.foreign_keys() {
        if let Some(Value::Object(key)) = body.get_mut(field.name) {
            let id = key.remove("id").unwrap_or_default();
            body.insert(field.name.to_owned(), id);
        }
    }
    if !has_ttl {
        expiry::write_time(row, &mut body);
    } else if let Some(ttl) = row.input_ttl() {
        body.insert("ttl".to_owned(), ttl.into());
    }
    body
}

fn indent(depth: usize, out: &mut String) {
    out.extend(std::iter::repeat_n("  ", depth));
}

/// An item of a list, with its dash at this depth.
fn write_item(value: &Value, depth: usize, out: &mut String) {
    indent(depth, out);
    out.push_str("- ");
    match value {
        Value::Object(table) if !table.is_empty() => {
            let mut fields = String::new();
            write_fields(table, depth + 1, &mut fields);
            out.push_str(fields.trim_start());
        }
        value => write_value(value, depth, out),
    }
}

/// Any document as YAML.
pub fn yaml(document: &Object) -> String {
    let mut out = String::new();
    write_fields(document, 0, &mut out);
    out
}

/// What comes first in an entity: its name, then its fields, then nested entities.
fn rank(name: &str, value: &Value) -> usize {
    const FIRST: &[&str] = &[
        "_format_version",
        "_transform",
        "_info",
        "name",
        "username",
        "id",
    ];
    let is_nested = value
        .as_array()
        .is_some_and(|list| list.iter().any(Value::is_object));
    match FIRST.iter().position(|first| *first == name) {
        Some(position) => position,
        None => FIRST.len() + usize::from(is_nested),
    }
}

fn write_fields(table: &Object, depth: usize, out: &mut String) {
    let mut fields: Vec<_> = table.iter().collect();
    fields.sort_by_key(|(name, value)| rank(name, value));
    for (name, value) in fields {
        indent(depth, out);
        let start = out.len();
        write_line(name, out);
        if out.len() - start > MAX_IMPLICIT_KEY {
            out.insert_str(start, "? ");
            out.push('\n');
            indent(depth, out);
        }
        out.push(':');
        match value {
            Value::Object(inner) if !inner.is_empty() => {
                out.push('\n');
                write_fields(inner, depth + 1, out);
            }
            Value::Array(list) if !list.is_empty() => {
                out.push('\n');
                list.iter().for_each(|item| write_item(item, depth, out));
            }
            value => {
                out.push(' ');
                write_value(value, depth, out);
            }
        }
    }
}

/// A value after a key or dash.
fn write_value(value: &Value, depth: usize, out: &mut String) {
    match value {
        Value::Null => out.push('~'),
        Value::String(text) => write_text(text, depth, out),
        // nested lists are written as JSON, which is valid YAML
        value => out.push_str(&escape_variables(&value.to_string())),
    }
    if !out.ends_with('\n') {
        out.push('\n');
    }
}

fn write_text(text: &str, depth: usize, out: &mut String) {
    if is_block(text) {
        out.push_str(if text.ends_with('\n') { "|\n" } else { "|-\n" });
        for line in text.lines() {
            if !line.is_empty() {
                indent(depth + 1, out);
            }
            out.push_str(line);
            out.push('\n');
        }
    } else {
        write_line(text, out);
    }
}

/// A text on one line.
fn write_line(text: &str, out: &mut String) {
    if is_plain(text) {
        out.push_str(text);
    } else if text.contains(is_special) || text.contains(VARIABLE_START) {
        // JSON's escapes are valid in YAML, which needs some more
        for c in escape_variables(&Value::from(text).to_string()).chars() {
            if is_special(c) {
                out.push_str(&format!("\\u{:04X}", u32::from(c)))
            } else {
                out.push(c)
            }
        }
    } else {
        out.push_str(&format!("'{}'", text.replace('\'', "''")));
    }
}

/// Keeps a sync from reading the strings of a JSON text as variables. Otherwise, whoever can store
/// a value could get the secrets of the next person who syncs a dump.
pub fn escape_variables(json: &str) -> String {
    json.replace(VARIABLE_START, "\\u0024{{")
}

/// Whether the text needs no quotes.
fn is_plain(text: &str) -> bool {
    let first = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/' || c == '_');
    let rest = text
        .bytes()
        .all(|c| c.is_ascii_alphanumeric() || b"/_.-+@".contains(&c));
    first
        && rest
        && matches!(scalar::plain(text), Value::String(_))
        && !text.starts_with(|c: char| c.is_ascii_digit())
}

/// Whether the text can be written as a block, such as a certificate.
fn is_block(text: &str) -> bool {
    text.contains('\n')
        && !text.contains(VARIABLE_START)
        && !text.starts_with([' ', '\n'])
        && !text.ends_with("\n\n")
        // not `lines`, which also splits at CRLF
        && text.split('\n').all(|line| line == line.trim_end() && !line.contains(is_special))
}

/// Whether a character must be escaped in YAML, or is a line break.
fn is_special(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
}
