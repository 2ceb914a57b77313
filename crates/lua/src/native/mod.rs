//! The functions in Rust on which Lua's libraries in `crates/lua/src/library/` are built.
//!
//! They report expected errors as return values: the libraries raise them with the line of the
//! user's code.
//!
//! | module | contents |
//! |---|---|
//! | [`client`] | the client, its consumer, and other entities |
//! | [`context`] | what Kong keeps in `ngx.ctx` |
//! | [`headers`] | request and response headers |
//! | [`jwt`] | JSON Web Tokens |
//! | [`messages`] | the request for the upstream, bodies, responses |
//! | [`modules`] | the files of modules |
//! | [`text`] | patterns, regular expressions, encodings, digests, JSON |
//! | [`variables`] | `ngx.var` |
//!
//! A state only gets these groups when it needs them:
//!
//! | module | contents |
//! |---|---|
//! | [`bundled`] | the handlers and schemas of Troop's own plugins |
//! | [`certificates`] | X.509 |
//! | [`ciphers`] | AES and PBKDF2 |
//! | [`compression`] | gzip and zlib |
//! | [`dictionaries`] | `ngx.shared` |
//! | [`node`] | settings, workers, events, traces |
//! | [`signatures`] | RSA, ECDSA and Ed25519 |
//! | [`sockets`] | `ngx.socket` |
//! | [`system`] | files, addresses, the call stack |

mod bundled;
mod certificates;
mod ciphers;
mod client;
mod compression;
mod context;
mod dictionaries;
mod headers;
mod jwt;
mod messages;
mod modules;
mod node;
mod signatures;
mod sockets;
mod system;
mod text;
mod variables;

use mlua::{FromLuaMulti, IntoLuaMulti, Lua, Table, Value};

use super::custom_plugin::typedefs::TYPEDEFS;
use super::json::{ARRAY, ARRAY_FIELD, EMPTY_ARRAY};
use super::{library, limits};
pub use client::db_entity;
pub use headers::apply_early;
pub use modules::{
    absolute, any_file, changed_files, files, find as find_module, is_penlight, search_paths,
};

/// All functions in a table.
pub fn table(lua: &Lua) -> mlua::Result<Table> {
    let array = lua.create_table_from([(ARRAY_FIELD, true)])?;
    lua.set_named_registry_value(ARRAY, &array)?;
    let empty_array = lua.create_table_from([(EMPTY_ARRAY, true)])?;
    lua.set_named_registry_value(EMPTY_ARRAY, &empty_array)?;
    let native = lua.create_table()?;
    native.set("null", Value::NULL)?;
    native.set("array", array)?;
    native.set("empty_array", empty_array)?;
    let typedefs = TYPEDEFS.iter().map(|(name, _)| *name);
    native.set("typedefs", lua.create_sequence_from(typedefs)?)?;
    set(lua, &native, "closest_typedef", closest_typedef)?;
    set(lua, &native, "check_time", |_, ()| Ok(()))?;
    native.set("privileged", Vec::from_iter(library::privileged_names()))?;
    set(lua, &native, "has_module", |_, name: String| {
        Ok(library::has_module(&name))
    })?;
    set(lua, &native, "compile", library::compile)?;
    set(lua, &native, "create_group", group)?;
    client::add(lua, &native)?;
    context::add(lua, &native)?;
    headers::add(lua, &native)?;
    jwt::add(lua, &native)?;
    messages::add(lua, &native)?;
    modules::add(lua, &native)?;
    text::add(lua, &native)?;
    variables::add(lua, &native)?;
    Ok(native)
}

/// The functions of a group in a table.
fn group(lua: &Lua, name: String) -> mlua::Result<Table> {
    let group = lua.create_table()?;
    match name.as_str() {
        "bundled" => bundled::add(lua, &group)?,
        "certificates" => certificates::add(lua, &group)?,
        "ciphers" => ciphers::add(lua, &group)?,
        "compression" => compression::add(lua, &group)?,
        "dictionaries" => dictionaries::add(lua, &group)?,
        "node" => node::add(lua, &group)?,
        "signatures" => signatures::add(lua, &group)?,
        "sockets" => sockets::add(lua, &group)?,
        "system" => system::add(lua, &group)?,
        _ => return Err(mlua::Error::runtime(format!("there is no group {name}"))),
    }
    Ok(group)
}

/// The typedef that a name is probably a misspelling of.
fn closest_typedef(_: &Lua, name: String) -> mlua::Result<Option<&'static str>> {
    let names = TYPEDEFS.iter().map(|(known, _)| *known);
    Ok(schema::closest(&name, names))
}

/// Adds a function. After each call, the time is checked: it can take long with large texts.
fn set<A: FromLuaMulti + 'static, R: IntoLuaMulti + 'static>(
    lua: &Lua,
    native: &Table,
    name: &str,
    function: fn(&Lua, A) -> mlua::Result<R>,
) -> mlua::Result<()> {
    let timed = lua.create_function(move |lua, arguments| {
        let result = function(lua, arguments)?;
        limits::check(lua)?;
        Ok(result)
    });
    native.set(name, timed?)
}
