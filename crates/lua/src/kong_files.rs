//! Finds files that replace Kong's own Lua modules. Troop has none of these modules, so it can't
//! run with a changed one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use md5::{Digest, Md5};
use troop_plugin::registry;

use crate::native::{absolute, files, search_paths};

/// Maximum depth of folders below `kong/`. It also ends a loop of links.
const MAX_DEPTH: usize = 8;

/// Kong's own files and folders in `kong/`, apart from `plugins`, `templates` and `tools`. Any
/// others are the user's modules.
#[rustfmt::skip]
const CORE: &[&str] = &[
    "admin_gui", "api", "cache", "cluster_events", "clustering", "cmd", "concurrency.lua",
    "conf_loader", "constants.lua", "db", "dns", "dynamic_hook", "enterprise_edition",
    "error_handlers.lua", "global.lua", "globalpatches.lua", "hooks.lua", "init.lua", "llm",
    "observability", "pdk", "rbac", "resty", "router", "router.lua", "runloop", "status", "timing",
    "tracing", "vaults", "workspaces",
];

/// The part of Kong that a file replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KongPart {
    /// A file of the bundled plugin with this name.
    Plugin(&'static str),
    /// A file in `kong/templates/`.
    Template,
    Core,
    /// The folder of a whole Kong, without checksums that tell which files were changed.
    Installation,
}

/// The files in all places where Kong searches for modules, apart from the unchanged ones of an
/// installed Kong. `paths` is `lua_package_path`, and `plugins` are the bundled ones in use.
pub fn changed(paths: &str, plugins: &[&'static str]) -> Vec<(PathBuf, KongPart)> {
    let (mut found, mut visited) = (Vec::new(), BTreeSet::new());
    for template in search_paths(&absolute(paths)) {
        let Some((start, _)) = template.split_once('?') else {
            continue;
        };
        let folder = PathBuf::from(format!("{start}kong"));
        if folder.is_dir() && folder.canonicalize().is_ok_and(|real| visited.insert(real)) {
            found.extend(changed_in(&folder, plugins));
        }
    }
    found
}

fn changed_in(folder: &Path, plugins: &[&'static str]) -> Vec<(PathBuf, KongPart)> {
    let checksums = installed_checksums(folder);
    let is_changed = |path: &Path| match std::fs::read(path) {
        Ok(source) => !checksums.contains(&u128::from_be_bytes(Md5::digest(source).into())),
        Err(_) => true,
    };

    // Nobody patches the file with Kong's version, so it came with all the others.
    let (version, main) = (folder.join("meta.lua"), folder.join("init.lua"));
    if version.is_file() && main.is_file() && is_changed(&version) && is_changed(&main) {
        return vec![(folder.to_owned(), KongPart::Installation)];
    }

    let mut parts = Vec::from_iter(CORE.iter().map(|name| (folder.join(name), KongPart::Core)));
    parts.push((folder.join("tools"), KongPart::Core));
    parts.push((folder.join("templates"), KongPart::Template));
    for name in plugins.iter().filter(|name| !registry::is_replaced(name)) {
        parts.push((folder.join("plugins").join(name), KongPart::Plugin(name)));
    }

    // Users add tools of Kong that Troop lacks, and Troop runs them when a plugin requires them.
    let loaded = files();
    let is_loaded_tool = |path: &Path| {
        path.starts_with(folder.join("tools")) && loaded.contains_key(&*path.to_string_lossy())
    };

    let mut found = Vec::new();
    for (path, part) in parts {
        let mut modules = Vec::new();
        add_modules(&path, 0, &mut modules);
        modules.retain(|module| is_changed(module) && !is_loaded_tool(module));
        modules.sort();
        found.extend(modules.into_iter().map(|module| (module, part)));
    }
    found
}

/// Adds the Lua files at or below `path`. A folder that can't be read is added itself.
fn add_modules(path: &Path, depth: usize, modules: &mut Vec<PathBuf>) {
    if path.is_file() {
        if path.extension().is_some_and(|extension| extension == "lua") {
            modules.push(path.to_owned());
        }
        return;
    }
    if !path.is_dir() || depth > MAX_DEPTH {
        return;
    }

    let Ok(entries) = path.read_dir() else {
        return modules.push(path.to_owned());
    };
    for entry in entries.flatten() {
        // Kubernetes keeps second copies of mounted files in folders such as `..data`.
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            add_modules(&entry.path(), depth + 1, modules);
        }
    }
}

/// The MD5 checksums that LuaRocks recorded when it installed Kong into `TREE/share/lua/5.1/kong`.
fn installed_checksums(folder: &Path) -> BTreeSet<u128> {
    let tree = folder.ancestors().nth(4).unwrap_or(folder);
    let versions = tree.join("lib/luarocks/rocks-5.1/kong").read_dir();

    let mut checksums = BTreeSet::new();
    for version in versions.into_iter().flatten().flatten() {
        let manifest = std::fs::read_to_string(version.path().join("rock_manifest"));
        let manifest = manifest.unwrap_or_default();
        let texts = manifest.split('"').filter(|text| text.len() == 32);
        checksums.extend(texts.filter_map(|text| u128::from_str_radix(text, 16).ok()));
    }
    checksums
}
