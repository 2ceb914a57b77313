//! Settings, workers, their events, and traces.

use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use mlua::{BString, Function, Lua, Table, Value};

use super::set;
use crate::current::with;
use crate::json::{self, Nulls};
use crate::spans::{LuaSpan, LuaTrace};
use crate::{events, process};

pub fn add(lua: &Lua, native: &Table) -> mlua::Result<()> {
    set(lua, native, "settings", settings)?;
    set(lua, native, "prefix", |_, ()| {
        Ok(process::settings()["prefix"].as_str().unwrap_or("."))
    })?;
    set(lua, native, "worker_id", |_, ()| Ok(process::worker_id()))?;
    set(lua, native, "worker_count", |_, ()| {
        Ok(process::worker_count())
    })?;
    set(lua, native, "secret", secret)?;
    set(lua, native, "post", post)?;
    set(lua, native, "listen", listen)?;
    set(lua, native, "time", time)?;
    set(lua, native, "trace_ids", trace_ids)?;
    set(lua, native, "record_span", record_span)
}

fn settings(lua: &Lua, (): ()) -> mlua::Result<Value> {
    json::to_lua(lua, process::settings(), Nulls::Dropped)
}

/// Random bytes that are the same for all workers, until the process ends.
fn secret(_: &Lua, (): ()) -> mlua::Result<BString> {
    static SECRET: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
    Ok(SECRET.to_vec().into())
}

fn post(_: &Lua, event: String) -> mlua::Result<()> {
    events::post(vec![event]);
    Ok(())
}

fn listen(lua: &Lua, function: Function) -> mlua::Result<()> {
    let owner = with(|current| Ok(current.owner.clone()))?;
    events::listen(lua, owner, function);
    Ok(())
}

/// Seconds since the Unix epoch, more precise than `ngx.now`.
fn time(_: &Lua, (): ()) -> mlua::Result<f64> {
    Ok(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64())
}

/// The IDs of the trace and of the request's span, as bytes.
fn trace_ids(_: &Lua, (): ()) -> mlua::Result<(BString, BString)> {
    with(|current| {
        let trace = current.x.shared::<LuaTrace>();
        let (id, root) = (trace.id.to_be_bytes(), trace.root.to_be_bytes());
        Ok((id.to_vec().into(), root.to_vec().into()))
    })
}

/// Adds or replaces a span.
fn record_span(_: &Lua, (id, parent, fields): (BString, BString, Value)) -> mlua::Result<()> {
    let fields = json::of_lua(&fields).map_err(mlua::Error::runtime)?;
    let mut span: LuaSpan = serde_json::from_value(fields).map_err(mlua::Error::runtime)?;
    span.parent = span_id(&parent)?;
    with(|current| {
        current
            .x
            .shared::<LuaTrace>()
            .spans
            .insert(span_id(&id)?, span);
        Ok(())
    })
}

fn span_id(bytes: &[u8]) -> mlua::Result<u64> {
    let id = <[u8; 8]>::try_from(bytes).map(u64::from_be_bytes);
    id.map_err(|_| mlua::Error::runtime("the ID of a span must have 8 bytes"))
}
