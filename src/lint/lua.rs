//! Modules and functions that Lua code can't use.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use schema::{Reach, Value};

use super::{FindingLevel, Linter};
use crate::lua;
use crate::model::PluginRow;
use crate::plugins;

static REQUIRE: LazyLock<Regex> =
    LazyLock::new(|| outside_of_strings(r#"\brequire [\s(]* ["'] ([\w.-]+) ["']"#));
static FUNCTION: LazyLock<Regex> =
    LazyLock::new(|| outside_of_strings(r"\b((?:kong|ngx)(?:\.\w+)+)"));

impl Linter<'_> {
    pub(super) fn forbidden_modules(&mut self, allowed: &[String]) {
        for (row, plugin) in self.enabled_plugins() {
            let mut modules = find_in_plugin(&plugin, &REQUIRE);
            modules.retain(|module| !allowed.contains(module));
            for module in modules {
                let problem = format!("requires '{module}', which the sandbox doesn't allow");
                let fix = "add it to the setting untrusted_lua_sandbox_requires";
                self.add(
                    (FindingLevel::Warning, "forbidden-module"),
                    row,
                    [&problem, "the Lua code fails", fix],
                );
            }
        }
    }

    pub(super) fn unavailable_functions(&mut self) {
        for (row, plugin) in self.enabled_plugins() {
            let names = find_in_plugin(&plugin, &FUNCTION).into_iter();
            for name in names.filter(|name| lua::is_unavailable(name)) {
                let problem = format!("uses {name}, which Troop doesn't have");
                let fix = "see the page of pre-function for what Lua code can use";
                self.add(
                    (FindingLevel::Warning, "unavailable-function"),
                    row,
                    [&problem, "the Lua code fails there", fix],
                );
            }
        }
    }
}

/// Comments, strings and the hosts of URLs match too, so that what is in them is skipped.
fn outside_of_strings(pattern: &str) -> Regex {
    let skipped = r#"(?x) --\[\[(?s:.*?)\]\] | --.* | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*'"#;
    Regex::new(&format!(r"{skipped} | ://[\w.-]+ | {pattern}")).expect("a valid pattern")
}

/// What the pattern captures in the code of a plugin.
fn find_in_plugin(plugin: &PluginRow, pattern: &Regex) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if let Some(kind) = plugins::plugin(&plugin.name) {
        (kind.config)().walk(&plugin.config, "", &mut |field, _, value| {
            // fields with code reach all services
            if field.reach.of(value) == Some(Reach::AllServices) {
                find_in_code(value, pattern, &mut names);
            }
        });
    }
    names
}

fn find_in_code(code: &Value, pattern: &Regex, names: &mut BTreeSet<String>) {
    match code {
        Value::String(code) => {
            let found = pattern.captures_iter(code).filter_map(|found| found.get(1));
            names.extend(found.map(|name| name.as_str().to_owned()));
        }
        Value::Array(list) => list
            .iter()
            .for_each(|code| find_in_code(code, pattern, names)),
        Value::Object(map) => map
            .values()
            .for_each(|code| find_in_code(code, pattern, names)),
        _ => {}
    }
}
