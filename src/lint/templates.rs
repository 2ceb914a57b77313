//! Typos in the templates of transformers.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::Regex;
use schema::closest;

use super::{FindingLevel, Linter};
use crate::kit::transform::split_pair;
use crate::lua::template::Template;
use crate::model::PluginRow;

/// The tables that `lua/library/sandbox.lua` gives to templates.
const TABLES: &str = "headers, query_params, uri_captures, shared, math, os, string, table";

/// A name that is indexed at the start of an expression. Later ones may be local variables, or
/// never be evaluated.
static INDEXED: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^[\s(]*([A-Za-z_]\w*)(?:\.[A-Za-z_]|\[[^\[=])").expect("a valid pattern")
});

impl Linter<'_> {
    pub(super) fn unknown_variables(&mut self) {
        for (row, plugin) in self.enabled_plugins() {
            let texts = templates(&plugin).into_iter();
            let expressions = texts.flat_map(Template::expressions);
            let names: BTreeSet<_> = expressions.filter_map(unknown_table).collect();
            for name in names {
                let problem = format!("uses the unknown variable '{name}' in a template");
                let fix = match closest(name, TABLES.split(", ")) {
                    Some(meant) => format!("did you mean '{meant}'?"),
                    None => format!("use one of: {TABLES}"),
                };
                self.add(
                    (FindingLevel::Error, "unknown-variable"),
                    row,
                    [&problem, "requests that use it fail with 500", &fix],
                );
            }
        }
    }
}

/// The values that a transformer renders.
fn templates(plugin: &PluginRow) -> Vec<&str> {
    let config = &plugin.config;
    match &*plugin.name {
        "request-transformer" | "request-transformer-advanced" => ["replace", "add", "append"]
            .into_iter()
            .flat_map(|step| ["headers", "querystring", "body"].map(|part| &config[step][part]))
            .filter_map(|list| list.as_array())
            .flatten()
            .filter_map(|pair| Some(split_pair(pair.as_str()?).1))
            .chain(config["replace"]["uri"].as_str())
            .collect(),
        "route-transformer-advanced" => ["host", "port", "path"]
            .into_iter()
            .filter_map(|field| config[field].as_str())
            .collect(),
        _ => Vec::new(),
    }
}

fn unknown_table(expression: &str) -> Option<&str> {
    let name = INDEXED.captures(expression)?.get(1)?.as_str();
    let is_known = TABLES.split(", ").any(|table| table == name);
    (!is_known).then_some(name)
}
