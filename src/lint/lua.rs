//! Modules that Lua code may not load.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use schema::{Reach, Value};

use super::{FindingLevel, Linter};
use crate::plugins;

impl Linter<'_> {
    pub(super) fn forbidden_modules(&mut self, allowed: &[String]) {
        for (row, plugin) in self.enabled_plugins() {
            let Some(kind) = plugins::plugin(&plugin.name) else {
                continue;
            };
            let mut modules = BTreeSet::new();
            (kind.config)().walk(&plugin.config, "", &mut |field, _, value| {
                // fields with code reach all services
                if field.reach.of(value) == Some(Reach::AllServices) {
                    find_in_code(value, &mut modules);
                }
            });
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
}

/// Adds the modules that code requires.
fn find_in_code(code: &Value, modules: &mut BTreeSet<String>) {
    // comments and strings match too, so that what is in them is skipped
    static REQUIRE: LazyLock<Regex> = LazyLock::new(|| {
        let regex = r#"(?x) --\[\[(?s:.*?)\]\] | --.* | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*'
            | \brequire [\s(]* ["'] ([\w.-]+) ["']"#;
        Regex::new(regex).expect("a valid pattern")
    });
    match code {
        Value::String(code) => {
            let found = REQUIRE.captures_iter(code).filter_map(|found| found.get(1));
            modules.extend(found.map(|name| name.as_str().to_owned()));
        }
        Value::Array(list) => list.iter().for_each(|code| find_in_code(code, modules)),
        Value::Object(map) => map.values().for_each(|code| find_in_code(code, modules)),
        _ => {}
    }
}
