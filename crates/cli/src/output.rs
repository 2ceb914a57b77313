//! Prints text. Control characters are escaped, so that names and other text from entities or
//! servers can't add lines or change what a terminal shows.

use std::io::Write;

use serde_json::Value;
use troop_catalog::error::UNIQUE_VIOLATION;
use troop_catalog::{Catalog, Row, WriteError};
use troop_declarative::error::hide_duplicates;
use troop_declarative::match_existing;
use troop_runtime::services::printable::one_line;
use troop_runtime::services::redact::Redactor;
use troop_runtime::services::secret_fields::{HIDDEN, hide_any};

/// Prints exactly one line to standard output.
pub fn print_line(text: &str) {
    print_exact(&one_line(text));
}

/// Prints lines to standard output. Foreign text in them must have passed [`one_line`].
pub fn print_lines(text: &str) {
    print_exact(&escaped_lines(text));
}

/// Prints lines to standard error. Foreign text in them should have passed [`one_line`].
pub fn print_error(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{}", escaped_lines(text));
}

/// Prints to standard output without escaping, as for JSON, YAML and colors. Ignores closed pipes.
pub fn print_exact(text: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}

/// What a message calls a row.
pub fn label(row: &Row, catalog: &Catalog) -> String {
    one_line(&match_existing::label(row, catalog))
}

fn escaped_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(one_line).collect();
    lines.join("\n")
}

/// The message of an Admin API error, without the credentials that Kong's messages about duplicates
/// contain. The output of commands ends up in CI logs.
pub fn error_message(body: &Value) -> Option<String> {
    let (message, redactor) = (body["message"].as_str()?, Redactor::default());
    if body["code"] == UNIQUE_VIOLATION {
        let mut fields = body["fields"].clone();
        hide_any(false, &mut fields, &redactor);
        return Some(WriteError::unique_violation(fields.as_object()?.clone()).message);
    }
    Some(hide_duplicates(
        message,
        |field| redactor.is_secret(field),
        HIDDEN,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_about_duplicates_show_names_but_no_credentials() {
        for (field, shown) in [("key", HIDDEN), ("username", "hunter2")] {
            let fields = [(field.to_owned(), json!("hunter2"))].into_iter().collect();
            let declared = format!("'x' entity with {field} set to 'hunter2' already declared");
            for body in [
                WriteError::unique_violation(fields).body(),
                json!({"message": declared.repeat(2)}),
            ] {
                let message = body["message"].as_str().expect("a message");
                assert_eq!(
                    error_message(&body),
                    Some(message.replace("hunter2", shown))
                );
            }
        }
    }
}
