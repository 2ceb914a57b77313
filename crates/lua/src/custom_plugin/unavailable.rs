//! Finds what a plugin uses although Troop doesn't have it. Follows `require` to other files, also
//! to those that only a request would load.

use std::collections::BTreeSet;

use regex::Match;
use serde_json::Value;

use super::bundled;
use super::schema_file::PluginFiles;
use crate::native::{self, find_module};
use crate::scan;
use crate::worker::LuaWorker;

/// Each name with its file and line: `ngx.exec at /opt/kong/plugins/mine/handler.lua:3`.
pub fn uses(worker: &LuaWorker, files: PluginFiles) -> Vec<String> {
    let PluginFiles { plugin, paths } = files;
    let folder = format!("kong/plugins/{}/", plugin.replace('.', "/"));
    let mut pending = native::files();
    pending.retain(|path, _| path.contains(&folder));
    let mut seen = BTreeSet::from_iter(pending.keys().cloned());
    let mut uses = Vec::new();
    while let Some((path, source)) = pending.pop_first() {
        let code = String::from_utf8_lossy(&source);
        let mut missing = missing_names(worker, &code, paths);
        for module in scan::required_modules(&code) {
            let name = module.as_str();
            if worker.has_module(name) || bundled::of_module(name, paths).is_some() {
                continue;
            }
            match find_module(name, paths) {
                // it has branches for other systems and versions of Lua
                Ok(_) if native::is_penlight(name) => {}
                Ok(file) => {
                    if seen.insert(file.0.clone()) {
                        pending.insert(file.0, file.1);
                    }
                }
                Err(_) => missing.push((module, format!("the module '{name}'"))),
            }
        }
        for (place, what) in missing {
            let line = code[..place.start()].split('\n').count();
            uses.push(format!("{what} at {path}:{line}"));
        }
    }
    uses
}

/// The files of a plugin that Kong would load, but Troop doesn't, each with what it is for.
pub fn files(PluginFiles { plugin, paths }: PluginFiles) -> Vec<String> {
    let mut uses = Vec::new();
    for (file, what) in [("daos", "own entities"), ("api", "own Admin API endpoints")] {
        if let Ok((path, _)) = find_module(&format!("kong.plugins.{plugin}.{file}"), paths) {
            uses.push(format!("{what} at {path}"));
        }
    }
    uses
}

/// The missing fields of `kong`, `ngx` and Troop's modules.
fn missing_names<'c>(worker: &LuaWorker, code: &'c str, paths: &str) -> Vec<(Match<'c>, String)> {
    let mut missing = Vec::new();
    for found in scan::pdk_names(code) {
        let name = found.as_str();
        let arguments = [
            paths.into(),
            name.into(),
            scan::is_called(code, &found).into(),
        ];
        if let Ok(Some(Value::String(what))) = worker.call_library("missing", &arguments) {
            missing.push((found, what));
        }
    }
    for (module, field) in scan::module_fields(code) {
        let arguments = [module.into(), field.as_str().into()];
        if worker.call_library("module_lacks", &arguments) == Ok(Some(Value::Bool(true))) {
            missing.push((field, format!("'{}' of {module}", field.as_str())));
        }
    }
    missing
}
