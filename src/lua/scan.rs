//! Finds the modules and functions that code uses, without running it.

use std::collections::HashMap;
use std::sync::LazyLock;

use regex::{Match, Regex};

use super::native::db_entity;
use super::worker::LuaWorker;

static REQUIRE: LazyLock<Regex> =
    LazyLock::new(|| outside_of_strings(r#"\brequire [\s(]* ["'] ([\w.-]+) ["']"#));
static FUNCTION: LazyLock<Regex> =
    LazyLock::new(|| outside_of_strings(r"\b((?:kong|ngx)(?:\.\w+)+)"));
static PDK_FIELDS: LazyLock<HashMap<String, Vec<String>>> =
    LazyLock::new(|| LuaWorker::pdk_fields().unwrap_or_default());

/// The names of the modules that the code requires.
pub fn required_modules(code: &str) -> Vec<Match<'_>> {
    captured(&REQUIRE, code)
}

/// The names of Kong and OpenResty in the code that Troop doesn't have, such as `ngx.exec`.
pub fn unavailable_names(code: &str) -> Vec<Match<'_>> {
    let mut names = captured(&FUNCTION, code);
    names.retain(|name| {
        let is_called = code[name.end()..].starts_with('(') && !code[..name.start()].ends_with('.');
        is_unavailable(name.as_str()) || is_called && is_unknown(name.as_str())
    });
    names
}

/// Whether a part of the name isn't in the PDK, for example because of a typo.
fn is_unknown(name: &str) -> bool {
    let mut parts = name.match_indices('.').zip(name.split('.').skip(1));
    parts.any(|((dot, _), part)| {
        let fields = PDK_FIELDS.get(&name[..dot]);
        fields.is_some_and(|fields| fields.iter().all(|field| field != part))
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_calls_are_found() {
        let code = "kong.respons.exit(1) kong.response.exit(1) kong.ctx.shared.own() \
            kong.log.err(1) kong.log.error(1) conf.kong.own() kong.service.request.set_path('/')";
        let found = Vec::from_iter(unavailable_names(code).iter().map(Match::as_str));
        assert_eq!(found, ["kong.respons.exit", "kong.log.error"]);
    }
}
