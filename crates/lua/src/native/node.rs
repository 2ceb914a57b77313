//! Settings, workers, their events, and traces.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::SystemTime;

use mlua::{BString, Function, Lua, Table, Value};
use troop_plugin::local_unix_time;

use super::set;
use crate::current::with;
use crate::json::{self, Nulls};
use crate::spans::{self, LuaSpan, LuaTrace};
use crate::{events, process};

/// Maximum size of all spans of a request, as JSON.
const MAX_SPAN_BYTES: usize = 1 << 20;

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
    set(lua, native, "plugin_span_id", plugin_span_id)?;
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
    Ok(local_unix_time(SystemTime::now()).as_secs_f64())
}

/// The IDs of the trace and of the request's span, as bytes.
fn trace_ids(_: &Lua, (): ()) -> mlua::Result<(BString, BString)> {
    with(|current| {
        let trace = current.x.shared::<LuaTrace>();
        let (id, root) = (trace.id.to_be_bytes(), trace.root.to_be_bytes());
        Ok((id.to_vec().into(), root.to_vec().into()))
    })
}

/// The ID of the span of the running plugin's phase, as bytes.
fn plugin_span_id(_: &Lua, (): ()) -> mlua::Result<BString> {
    with(|current| {
        let root = current.x.shared::<LuaTrace>().root;
        let id = spans::plugin_span_id(root, current.phase.name(), current.owner.plugin);
        Ok(id.to_be_bytes().to_vec().into())
    })
}

/// The sizes of a request's spans as JSON. Spans are kept outside of Lua's limited memory.
#[derive(Default)]
struct SpanSizes {
    by_id: HashMap<u64, usize>,
    total: usize,
}

impl SpanSizes {
    /// Sets the size of a span, unless the request's spans would become too large.
    fn reserve(&mut self, id: u64, size: usize) -> mlua::Result<()> {
        let total = self.total - self.by_id.get(&id).copied().unwrap_or_default() + size;
        if total > MAX_SPAN_BYTES {
            return Err(mlua::Error::runtime(
                "the spans of the request have more than 1 MiB",
            ));
        }
        self.by_id.insert(id, size);
        self.total = total;
        Ok(())
    }
}

/// Adds or replaces a span.
fn record_span(_: &Lua, (id, parent, fields): (BString, BString, Value)) -> mlua::Result<()> {
    let fields = json::of_lua(&fields).map_err(mlua::Error::runtime)?;
    let (id, size) = (span_id(&id)?, fields.to_string().len());
    let mut span: LuaSpan = serde_json::from_value(fields).map_err(mlua::Error::runtime)?;
    span.parent = span_id(&parent)?;
    with(|current| {
        current.x.shared::<SpanSizes>().reserve(id, size)?;
        current.x.shared::<LuaTrace>().spans.insert(id, span);
        Ok(())
    })
}

fn span_id(bytes: &[u8]) -> mlua::Result<u64> {
    let id = <[u8; 8]>::try_from(bytes).map(u64::from_be_bytes);
    id.map_err(|_| mlua::Error::runtime("the ID of a span must have 8 bytes"))
}
