//! The path types of Ingresses, as paths of routes.
//!
//! The router tries regular expressions first, and then the longest plain prefix. That gives
//! Kubernetes' precedence if the type `Prefix` becomes a plain path for everything below it and a
//! regular expression for the path itself, and if `Exact` has a higher `regex_priority`.

use troop_http::path::normalize;

use crate::objects::spec::{IngressPath, PathType};

/// What a regular expression starts with in an Ingress, whose paths must start with a slash.
pub const DEFAULT_REGEX_PREFIX: &str = "/~";

/// The characters that have a meaning in regular expressions.
const SPECIAL: &str = r"\.+*?()|[]{}^$";

/// The paths of a route that match the same requests as a path of an Ingress.
pub fn route_paths(written: &IngressPath, regex_prefix: &str) -> Vec<String> {
    if let Some(pattern) = pattern(written, regex_prefix) {
        return match written.path_type {
            PathType::Prefix => {
                let pattern = pattern.trim_end_matches('/');
                // The first that matches provides the captures, and `(.*)/` would lose a segment.
                vec![format!("~{pattern}$"), format!("~{pattern}/")]
            }
            _ => vec![format!("~{pattern}")],
        };
    }
    plain_paths(written)
}

fn plain_paths(written: &IngressPath) -> Vec<String> {
    let path = normalized(&written.path);
    match (written.path_type, path.trim_end_matches('/')) {
        (PathType::Exact, _) => vec![exactly(&path)],
        (PathType::Prefix, base) if !base.is_empty() => vec![format!("{base}/"), exactly(base)],
        _ => vec![path],
    }
}

/// The regular expression, if the path is one.
pub fn pattern<'p>(written: &'p IngressPath, regex_prefix: &str) -> Option<&'p str> {
    let pattern = written.path.strip_prefix(regex_prefix)?;
    match written.path_type {
        PathType::Exact => None,
        // `/~anna` is an ordinary prefix.
        PathType::Prefix => pattern.starts_with('/').then_some(pattern),
        PathType::ImplementationSpecific => Some(pattern),
    }
}

/// The path as the router sees it in requests. One without a leading slash stays invalid.
fn normalized(path: &str) -> String {
    match path {
        "" => "/".to_owned(),
        path if path.starts_with('/') => normalize(path).into_owned(),
        path => path.to_owned(),
    }
}

/// A regular expression that only matches this path.
pub fn exactly(path: &str) -> String {
    format!("~{}$", escaped(path))
}

/// A text as a part of a regular expression.
pub fn escaped(path: &str) -> String {
    let mut pattern = String::with_capacity(path.len());
    for character in path.chars() {
        if SPECIAL.contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}

/// The route's path for a regular expression of ingress-nginx. It must start with `~/`, so the flag
/// comes after that slash. If the slash has a quantifier, as in `/?(.*)`, an unused one is added.
pub fn ignoring_case(pattern: &str) -> String {
    let pattern = if pattern.is_empty() { "/" } else { pattern };
    match pattern.strip_prefix('/') {
        Some(rest) if !rest.starts_with(['?', '*', '+', '{']) => format!("~/(?i){rest}"),
        _ => format!("~/{{0}}(?i){pattern}"),
    }
}

/// Regular expressions for exactly the requests of a plain path, which can then have a priority.
/// Their flag has no effect, but tells claims that they stand for a plain path.
pub fn as_patterns(written: &IngressPath) -> Vec<String> {
    let patterns = plain_paths(written)
        .into_iter()
        .map(|path| match path.strip_prefix('/') {
            Some(rest) => format!("~/(?-i){}", escaped(rest)),
            None => path,
        });
    patterns.collect()
}

/// A route's regular expression that also accepts `%2F` for each slash after the first. `None` for
/// a plain path, and if there is no such slash.
pub fn with_encoded_slashes(route_path: &str) -> Option<String> {
    const ANY_SLASH: &str = "(?:(?:/|%2F)+)";

    let mut rest = route_path.strip_prefix("~/")?.chars();
    let mut widened = String::from("~/");
    let mut is_in_class = false;
    while let Some(character) = rest.next() {
        let escaped = if character == '\\' { rest.next() } else { None };
        is_in_class = character == '[' || is_in_class && character != ']';

        if escaped.unwrap_or(character) == '/' && !is_in_class {
            widened.push_str(ANY_SLASH);
        } else {
            widened.push(character);
            widened.extend(escaped);
        }
    }
    (widened != route_path).then_some(widened)
}

/// Removes groups such as `(?!public)`, which most routers reject. The rest matches no less.
pub fn without_lookaround(pattern: &str) -> String {
    const STARTS: [&str; 4] = ["(?=", "(?!", "(?<=", "(?<!"];

    let mut kept = String::new();
    let (mut depth, mut is_escaped) = (0_usize, false);
    for (at, character) in pattern.char_indices() {
        let starts_group = || STARTS.iter().any(|start| pattern[at..].starts_with(start));
        match character {
            '(' if !is_escaped && (depth > 0 || starts_group()) => depth += 1,
            ')' if !is_escaped && depth > 0 => depth -= 1,
            _ if depth == 0 => kept.push(character),
            _ => {}
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    if depth == 0 { kept } else { pattern.to_owned() }
}

/// Whether a path is matched literally, although its author probably meant a pattern.
pub fn is_mistaken_for_pattern(written: &IngressPath, regex_prefix: &str) -> bool {
    pattern(written, regex_prefix).is_none() && written.path.contains(['*', '(', '[', '|'])
}

/// A valid plain path that covers what an invalid path or pattern was probably meant to match.
pub fn literal_start(written: &IngressPath, regex_prefix: &str) -> String {
    let path = pattern(written, regex_prefix).unwrap_or(&written.path);
    let path = path.trim_start_matches('^');
    let end = path.find(|c| c == '%' || c != '.' && SPECIAL.contains(c));
    let start = match end {
        Some(end) => path[..end].trim_end_matches('.'),
        None => path,
    };
    normalized(&format!("/{start}"))
}
