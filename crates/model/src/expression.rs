//! Validates expressions of routes.

use std::sync::LazyLock;

use atc_router::ast::Type;
use atc_router::router::Router;
use atc_router::schema::Schema;
use uuid::Uuid;

use super::regex::{self, patterns_error};

/// The fields of HTTP and gRPC requests.
pub fn http() -> &'static Schema {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
        let mut schema = connection();
        for field in [
            "http.method",
            "http.host",
            "http.path",
            "http.path.segments.*",
            "http.headers.*",
            "http.queries.*",
            "http.query_pairs",
        ] {
            schema.add_field(field, Type::String);
        }
        schema.add_field("http.path.segments.len", Type::Int);
        schema
    });
    &SCHEMA
}

/// The fields of TCP, TLS and UDP streams.
pub fn stream() -> &'static Schema {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(connection);
    &SCHEMA
}

fn connection() -> Schema {
    let mut schema = Schema::default();
    for (field, kind) in [
        ("net.protocol", Type::String),
        ("tls.sni", Type::String),
        ("net.src.port", Type::Int),
        ("net.dst.port", Type::Int),
        ("net.src.ip", Type::IpAddr),
        ("net.dst.ip", Type::IpAddr),
    ] {
        schema.add_field(field, kind);
    }
    schema
}

/// Checks whether an expression with these fields compiles. The error is the compiler's.
pub fn check(expression: &str, fields: &'static Schema) -> Result<(), String> {
    bounded(expression)?;
    let mut router = Router::new(fields);
    router.add_matcher(0, Uuid::nil(), expression)?;
    let mut segments = router
        .fields
        .keys()
        .filter_map(|field| field.strip_prefix("http.path.segments."));
    if !segments.all(is_segment) {
        return Err("illformed http.path.segments.* field".to_owned());
    }
    Ok(())
}

/// Maximum length of an expression in bytes. The engine uses recursion for each operator.
const MAX_LENGTH: usize = 32 * 1024;
/// Maximum nesting depth of parentheses.
const MAX_DEPTH: usize = 64;

/// Compiled size of the expression's regular expressions, in bytes.
pub fn program_bytes(expression: &str) -> usize {
    let texts = texts(expression).unwrap_or_default();
    texts
        .iter()
        .map(|text| regex::program_bytes(text))
        .fold(0, usize::saturating_add)
}

/// Rejects expressions that would need too much stack or memory.
fn bounded(expression: &str) -> Result<(), String> {
    // strings that are compared instead of matched cost little as patterns
    patterns_error(texts(expression)?.iter().map(String::as_str)).map_or(Ok(()), Err)
}

/// The string literals of an expression, unless it is too long or nested too deeply.
fn texts(expression: &str) -> Result<Vec<String>, String> {
    if expression.len() > MAX_LENGTH {
        return Err(format!("it is longer than {} KiB", MAX_LENGTH >> 10));
    }
    let (mut depth, mut rest) = (0_usize, expression);
    let mut texts = Vec::new();
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        match c {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            'r' if rest.starts_with("#\"") => {
                let (text, after) = rest[2..].split_once("\"#").unwrap_or((rest, ""));
                texts.push(text.to_owned());
                rest = after;
            }
            '"' => {
                let mut escaped = false;
                let end = rest.find(|c: char| {
                    let ends = c == '"' && !escaped;
                    escaped = c == '\\' && !escaped;
                    ends
                });
                let (text, after) = rest.split_at(end.unwrap_or(rest.len()));
                texts.push(text.replace("\\\\", "\\"));
                rest = after.strip_prefix('"').unwrap_or_default();
            }
            _ => {}
        }
        if depth > MAX_DEPTH {
            return Err(format!(
                "parentheses are nested more than {MAX_DEPTH} levels deep"
            ));
        }
    }
    Ok(texts)
}

/// `len`, the number of a segment, or two numbers joined by an underscore.
fn is_segment(segment: &str) -> bool {
    match segment.split_once('_') {
        Some((from, to)) => is_number(from) && is_number(to),
        None => segment == "len" || is_number(segment),
    }
}

fn is_number(text: &str) -> bool {
    let digits = !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
    digits && (text == "0" || !text.starts_with('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str, fields: &'static Schema) -> String {
        check(text, fields).expect_err("refused")
    }

    #[test]
    fn costs_are_bounded() {
        let deep = format!(
            "{}http.path == \"/\"{}",
            "(".repeat(100_000),
            ")".repeat(100_000)
        );
        assert_eq!(refused(&deep, http()), "it is longer than 32 KiB");
        assert!(refused(&deep[99_900..100_100], http()).contains("nested"));
        let long = vec!["net.dst.port == 1"; 1_500].join(" || ");
        assert_eq!(
            check(&long, http()),
            Ok(()),
            "the longest expressions fit on the stack"
        );
        let expensive: Vec<String> = (0..300)
            .map(|n| format!(r#"http.path ~ "/{n}\\w{{15}}""#))
            .collect();
        assert!(refused(&expensive.join(" || "), http()).contains("MiB when compiled"));
        assert!(
            refused(
                &expensive
                    .join(" || ")
                    .replace("\\\\", "\\")
                    .replace(" \"", " r#\"")
                    .replace("}\"", "}\"#"),
                http()
            )
            .contains("MiB")
        );
    }

    #[test]
    fn texts() {
        assert_eq!(
            check("http.path == \"/a\" && net.dst.port == 80", http()),
            Ok(())
        );
        assert_eq!(refused("http.nope == \"a\"", http()), "Unknown LHS field");
        assert_eq!(
            refused("http.path == \"/a\"", stream()),
            "Unknown LHS field"
        );
        assert_eq!(
            refused("http.path.segments.01 == \"a\"", http()),
            "illformed http.path.segments.* field"
        );
        assert_eq!(check("http.path.segments.0_1 == \"a/b\"", http()), Ok(()));
    }
}
