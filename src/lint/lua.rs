//! Modules that Lua code may not load.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use schema::{Field, FieldKind, Reach, Value};

use super::{FindingLevel, Linter};
use crate::plugins;

impl Linter<'_> {
    pub(super) fn forbidden_modules(&mut self, allowed: &[String]) {
        for (row, plugin) in self.enabled_plugins() {
            let Some(kind) = plugins::plugin(&plugin.name) else {
                continue;
            };
            let mut modules = BTreeSet::new();
            find_modules(
                &Field::record((kind.config)()),
                &plugin.config,
                &mut modules,
            );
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

/// Adds the modules that are required in a value. Fields with code reach all services.
fn find_modules(field: &Field, value: &Value, modules: &mut BTreeSet<String>) {
    if field.reach.of(value) == Some(Reach::AllServices) {
        return find_in_code(value, modules);
    }
    match (&field.kind, value) {
        (FieldKind::Record(record), Value::Object(_)) => {
            for field in &record.fields {
                find_modules(field, &value[field.name], modules);
            }
        }
        (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(list)) => {
            list.iter().for_each(|item| find_modules(of, item, modules));
        }
        (FieldKind::Map { values: of, .. }, Value::Object(map)) => {
            map.values()
                .for_each(|item| find_modules(of, item, modules));
        }
        _ => {}
    }
}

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
