//! Prints text. Control characters are escaped, so that names and other text from entities or
//! servers can't add lines or change what a terminal shows.

use std::io::Write;

use crate::catalog::{Catalog, Row};
use crate::declarative::present;
use crate::services::printable::one_line;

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
    one_line(&present::label(row, catalog))
}

fn escaped_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(one_line).collect();
    lines.join("\n")
}
