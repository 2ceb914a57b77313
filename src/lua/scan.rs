//! Finds the modules and functions that code uses, without running it.

use std::sync::LazyLock;

use regex::{Match, Regex};

use super::native::db_entity;

static REQUIRE: LazyLock<Regex> =
    LazyLock::new(|| outside_of_strings(r#"\brequire [\s(]* ["'] ([\w.-]+) ["']"#));
static FUNCTION: LazyLock<Regex> =
    LazyLock::new(|| outside_of_strings(r"\b((?:kong|ngx)(?:\.\w+)+)"));

/// The names of the modules that the code requires.
pub fn required_modules(code: &str) -> Vec<Match<'_>> {
    captured(&REQUIRE, code)
}

/// The names of Kong and OpenResty in the code that Troop doesn't have, such as `ngx.exec`.
pub fn unavailable_names(code: &str) -> Vec<Match<'_>> {
    let mut names = captured(&FUNCTION, code);
    names.retain(|name| is_unavailable(name.as_str()));
    names
}

fn is_unavailable(name: &str) -> bool {
    let mut missing = include_str!("library/unavailable.lua").split_whitespace();
    match name.split('.').collect::<Vec<_>>()[..] {
        ["ngx", "shared", ..] | ["kong", "configuration", ..] => true,
        ["kong", "db", entity, ..] if db_entity(entity.as_bytes()).is_none() => true,
        _ => missing.any(|missing| missing == name),
    }
}

fn captured<'c>(pattern: &Regex, code: &'c str) -> Vec<Match<'c>> {
    let found = pattern.captures_iter(code);
    found.filter_map(|found| found.get(1)).collect()
}

/// Comments, strings and the hosts of URLs match too, so that what is in them is skipped.
fn outside_of_strings(pattern: &str) -> Regex {
    let skipped = r#"(?x) --\[\[(?s:.*?)\]\] | --.* | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*'"#;
    Regex::new(&format!(r"{skipped} | ://[\w.-]+ | {pattern}")).expect("a valid pattern")
}
