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
                vec![format!("~{pattern}/"), format!("~{pattern}$")]
            }
            _ => vec![format!("~{pattern}")],
        };
    }

    let path = normalized(&written.path);
    match (written.path_type, path.trim_end_matches('/')) {
        (PathType::Exact, _) => vec![exactly(&path)],
        (PathType::Prefix, base) if !base.is_empty() => vec![format!("{base}/"), exactly(base)],
        _ => vec![path],
    }
}

/// The regular expression, if the path is one.
fn pattern<'p>(written: &'p IngressPath, regex_prefix: &str) -> Option<&'p str> {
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
    let mut pattern = String::from("~");
    for character in path.chars() {
        if SPECIAL.contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern.push('$');
    pattern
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
