//! Validates regular expressions. Uses PCRE's error messages where possible.

use regex::RegexBuilder;
use regex_syntax::ast::ErrorKind;
use regex_syntax::ast::parse::Parser;
use regex_syntax::hir::{Class, Hir, HirKind};

/// Maximum size of a compiled pattern, in bytes, as in Kong's router.
const SIZE_LIMIT: usize = 10 << 20;
/// Maximum total size of a field's compiled patterns, in bytes.
pub const FIELD_LIMIT: usize = 32 << 20;

/// Checks the total size of a field's patterns, which must be valid.
pub fn patterns_error<'a>(patterns: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut bytes = 0_usize;
    for pattern in patterns {
        bytes = bytes.saturating_add(compiled_size(pattern));
        if bytes > FIELD_LIMIT {
            return Some(format!(
                "the regular expressions take more than {} MiB when compiled",
                FIELD_LIMIT >> 20
            ));
        }
    }
    None
}

/// Size of the smallest pattern, in bytes.
const MIN_SIZE: usize = 2_000;

/// Approximate compiled size of a pattern in bytes, without compiling it.
fn compiled_size(pattern: &str) -> usize {
    let Ok(parsed) = regex_syntax::parse(pattern) else {
        return MIN_SIZE;
    };
    let program = program_size(&parsed);
    // captures need an additional table of at most 1 MiB
    let table = if parsed.properties().explicit_captures_len() > 0 {
        program.saturating_mul(8).min(1 << 20)
    } else {
        0
    };
    MIN_SIZE.saturating_add(program).saturating_add(table)
}

/// Compiled size in bytes without the tables for captures, which take little time to build.
pub fn program_bytes(pattern: &str) -> usize {
    regex_syntax::parse(pattern).map_or(0, |parsed| program_size(&parsed))
}

/// The numbers are from the regex crate, version 1.13.
fn program_size(part: &Hir) -> usize {
    match part.kind() {
        HirKind::Empty | HirKind::Look(_) => 40,
        HirKind::Literal(literal) => 50 * literal.0.len(),
        HirKind::Class(Class::Bytes(class)) => 50 * class.ranges().len(),
        HirKind::Class(Class::Unicode(class)) => class
            .ranges()
            .iter()
            .map(|range| {
                if range.end() as u32 - range.start() as u32 > 0x1000 {
                    1_000
                } else {
                    70
                }
            })
            .sum(),
        HirKind::Repetition(repeated) => {
            let times = repeated.max.unwrap_or(repeated.min).max(1);
            program_size(&repeated.sub).saturating_mul(times as usize)
        }
        HirKind::Capture(capture) => program_size(&capture.sub).saturating_add(100),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts
            .iter()
            .map(program_size)
            .fold(0, usize::saturating_add),
    }
}

/// The error for a pattern with a feature of PCRE that needs backtracking, if it has one.
pub fn unsupported_feature(pattern: &str) -> Option<String> {
    let feature = match Parser::new().parse(pattern).err()?.kind() {
        ErrorKind::UnsupportedLookAround => "look-around",
        ErrorKind::UnsupportedBackreference => "backreferences",
        _ => return None,
    };
    Some(format!(
        "invalid regex: '{pattern}' (routes only support {feature} with router_flavor = \
            traditional; otherwise, to exclude requests, add a route for them with a higher \
            regex_priority and the plugin request-termination)"
    ))
}

/// The error for a valid pattern of PCRE, if only the traditional router has its syntax.
pub(crate) fn needs_pcre(pattern: &str) -> Option<String> {
    let error = Parser::new().parse(pattern).err()?;
    unsupported_feature(pattern).or_else(|| {
        Some(format!(
            "invalid regex: '{pattern}' ({}; PCRE's syntax, in which braces can be text, needs \
                router_flavor = traditional)",
            error.kind()
        ))
    })
}

/// Why a pattern is invalid, if it is.
pub fn pattern_error(pattern: &str) -> Option<String> {
    let error = RegexBuilder::new(pattern)
        .size_limit(SIZE_LIMIT)
        .build()
        .err()?;
    if matches!(error, regex::Error::CompiledTooBig(_)) {
        return Some(format!(
            "the pattern takes more than {} MiB when compiled. Classes such as \\w and \\d include \
                all of Unicode: write [0-9A-Za-z_] or [0-9] instead, or replace a count such as \
                {{1,255}} with +",
            SIZE_LIMIT >> 20
        ));
    }

    let text = error.to_string();
    let reason = match text.rsplit_once("error: ").map(|(_, why)| why.trim()) {
        Some("unclosed group") => "missing closing parenthesis",
        Some("unopened group") => "unmatched closing parenthesis",
        Some("unclosed character class") => "missing terminating ] for character class",
        Some("repetition operator missing expression") => {
            "quantifier does not follow a repeatable item"
        }
        Some(why) => return Some(why.to_owned()),
        None => return Some(text),
    };
    Some(format!("pcre2_compile() failed: {reason} in \"{pattern}\""))
}

#[cfg(test)]
mod tests {
    use super::{pattern_error, patterns_error};

    #[test]
    #[ignore = "slow"]
    fn patterns_are_bounded_together() {
        let expensive: Vec<String> = (0..300).map(|n| format!(r"/{n}\w{{15}}")).collect();
        assert!(
            expensive
                .iter()
                .all(|pattern| pattern_error(pattern).is_none())
        );
        assert!(
            patterns_error(expensive.iter().map(String::as_str))
                .is_some_and(|error| error.contains("32 MiB"))
        );
        let usual: Vec<String> = (0..300)
            .map(|n| format!(r"/v\d+/{n}/[^/]+/(?<id>[0-9a-f-]+)$"))
            .collect();
        assert_eq!(patterns_error(usual.iter().map(String::as_str)), None);
    }

    #[test]
    fn errors_of_the_library_get_the_wording_of_pcre() {
        for (pattern, reason) in [
            ("a)", "unmatched closing parenthesis"),
            ("[a", "missing terminating ] for character class"),
            ("*a", "quantifier does not follow a repeatable item"),
        ] {
            let error = pattern_error(pattern).expect("an invalid pattern");
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn the_error_for_a_large_pattern_says_how_to_write_it() {
        let error = pattern_error(r"/u/\w{1,255}$").expect("too large");
        assert!(error.contains("write [0-9A-Za-z_]"), "{error}");
        for pattern in [r"/u/[0-9A-Za-z_]{1,255}$", r"/u/\w+$"] {
            assert_eq!(pattern_error(pattern), None);
        }
    }

    #[test]
    fn words() {
        assert_eq!(
            pattern_error("/foo(bar").as_deref(),
            Some(r#"pcre2_compile() failed: missing closing parenthesis in "/foo(bar""#)
        );
        assert_eq!(pattern_error(r"/users/\d+$"), None);
        assert!(pattern_error("(a{1000}){1000}").is_some());
    }
}
