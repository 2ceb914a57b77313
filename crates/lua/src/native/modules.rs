//! The files of Lua modules.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use mlua::{Lua, LuaString, Table};
use parking_lot::Mutex;

use super::set;

/// Where LuaRocks installs modules.
const ROCKS: &str = "/usr/local/share/lua/5.1";

/// Where modules are searched after `lua_package_path`, as in Kong: in the variable `LUA_PATH`, and
/// then in the default folders of OpenResty and LuaRocks.
static DEFAULT_PATHS: LazyLock<String> = LazyLock::new(|| {
    let folders = [
        std::env::current_dir().ok(),
        Some("/usr/local/openresty/site/lualib".into()),
        Some("/usr/local/openresty/lualib".into()),
        Some(ROCKS.into()),
        Some("/usr/local/openresty/luajit/share/lua/5.1".into()),
        std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".luarocks/share/lua/5.1")),
    ];
    let mut paths = vec![absolute(&std::env::var("LUA_PATH").unwrap_or_default())];
    for folder in folders.into_iter().flatten() {
        paths.extend(["?.lua", "?/init.lua"].map(|file| folder.join(file).display().to_string()));
    }
    paths.join(";")
});
/// Where distributions install Penlight. Its files are the same for all versions of Lua.
const PENLIGHT_PATHS: &str = "/usr/share/lua/5.1/?.lua;/usr/share/lua/5.1/?/init.lua;\
    /usr/share/lua/5.4/?.lua;/usr/share/lua/5.3/?.lua";

/// Files that were read, by path. All workers run the same code, even if a file changes later.
static FILES: Mutex<BTreeMap<String, Arc<[u8]>>> = Mutex::new(BTreeMap::new());

pub fn add(lua: &Lua, native: &Table) -> mlua::Result<()> {
    set(lua, native, "module", module)
}

/// The source of a module and the path of its file, or `nil` and the paths where it wasn't found.
fn module(lua: &Lua, (name, paths): (String, String)) -> mlua::Result<(Option<LuaString>, String)> {
    match find(&name, &paths) {
        Ok((path, source)) => Ok((Some(lua.create_string(source)?), path)),
        Err(tried) => Ok((None, tried)),
    }
}

/// Whether this is true for the source of any file that was read so far.
pub fn any_file(check: fn(&[u8]) -> bool) -> bool {
    FILES.lock().values().any(|source| check(source))
}

/// The files that were read so far, by path.
pub fn files() -> BTreeMap<String, Arc<[u8]>> {
    FILES.lock().clone()
}

/// The paths of the files that have changed since they were read.
pub fn changed_files() -> Vec<String> {
    let mut files = files();
    files.retain(|path, source| std::fs::read(path).is_ok_and(|now| now[..] != source[..]));
    files.into_keys().collect()
}

/// The same paths, even if the process changes its directory.
pub fn absolute(paths: &str) -> String {
    let paths = templates(paths).map(|path| {
        let absolute = std::path::absolute(path);
        absolute.map_or_else(|_| path.to_owned(), |path| path.display().to_string())
    });
    paths.collect::<Vec<_>>().join(";")
}

/// All places where modules are searched, with `?` for the name. `paths` is `lua_package_path`.
pub fn search_paths(paths: &str) -> impl Iterator<Item = &str> {
    templates(paths).chain(templates(DEFAULT_PATHS.as_str()))
}

fn templates(paths: &str) -> impl Iterator<Item = &str> {
    paths
        .split(';')
        .map(str::trim)
        .filter(|path| !path.is_empty())
}

pub fn is_penlight(module: &str) -> bool {
    module.split('.').next() == Some("pl")
}

/// The file of a module, such as `kong.plugins.mine.handler`. `paths` is `lua_package_path`. Fails
/// with the paths where there is none. Of the default paths, it only names those of LuaRocks.
pub fn find(name: &str, paths: &str) -> Result<(String, Arc<[u8]>), String> {
    let packaged = if is_penlight(name) {
        PENLIGHT_PATHS
    } else {
        ""
    };
    let name = name.replace('.', "/");
    let mut tried = Vec::new();
    for template in search_paths(paths).chain(templates(packaged)) {
        let path = template.replace('?', &name);
        let known = FILES.lock().get(&path).cloned();
        if let Some(source) = known {
            return Ok((path, source));
        }
        if let Ok(source) = std::fs::read(&path) {
            let source: Arc<[u8]> = source.into();
            FILES.lock().insert(path.clone(), Arc::clone(&source));
            return Ok((path, source));
        }

        let is_named = template.starts_with(ROCKS)
            || [paths, packaged]
                .into_iter()
                .flat_map(templates)
                .any(|named| named == template);
        if is_named && !tried.contains(&path) {
            tried.push(path);
        }
    }
    Err(tried.join(", "))
}
