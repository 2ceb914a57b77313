//! The handlers and schemas of Troop's own plugins.

use mlua::{Lua, Table, Value};
use troop_plugin::registry;

use super::set;
use crate::current::{LuaEvent, LuaPhase, LuaWait, with};
use crate::custom_plugin::bundled;
use crate::custom_plugin::calls::BundledCall;
use crate::json::{self, Nulls};

pub fn add(lua: &Lua, native: &Table) -> mlua::Result<()> {
    set(lua, native, "describe", describe)?;
    set(lua, native, "call", call)
}

/// The description of the plugin that a module belongs to, or `nil` if it isn't a bundled one's.
fn describe(lua: &Lua, (module, paths): (String, String)) -> mlua::Result<Value> {
    match bundled::of_module(&module, &paths) {
        Some(plugin) => json::to_lua(lua, &bundled::describe(plugin), Nulls::Kept),
        None => Ok(Value::Nil),
    }
}

/// Prepares a call of a plugin's phase. Returns whether the code must now wait for the call, or
/// `nil` and an error.
fn call(
    _: &Lua,
    (name, phase_name, config): (String, String, Value),
) -> mlua::Result<Result<bool, String>> {
    let Some(plugin) = registry::included(&name) else {
        return Ok(Err(format!("there is no plugin {name}")));
    };
    let config = match json::of_lua(&config) {
        Ok(config) if config.is_object() => config,
        Ok(_) => return Ok(Err(format!("{name}:{phase_name} expects a configuration"))),
        Err(error) => return Ok(Err(error)),
    };

    with(|current| {
        let phase = current.phase;
        if phase.name() != phase_name {
            let error = format!("{name}:{phase_name} can't be called in {}", phase.name());
            return Ok(Err(error));
        }
        if matches!(phase, LuaPhase::Certificate | LuaPhase::Response) {
            let error = format!("calling {name}:{phase_name} is not available in Troop");
            return Ok(Err(error));
        }

        let prepared = BundledCall::prepare(current.x, current.owner.id, plugin, phase, config);
        Ok(prepared.map(|call| {
            *current.wait = call.map(|call| LuaWait::For(LuaEvent::Bundled(Box::new(call))));
            current.wait.is_some()
        }))
    })
}
