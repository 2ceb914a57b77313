-- Puts the library together from the chunks of the other files.

local native, files = ...
local yield = coroutine.yield

-- What the library and Rust share: the current phase, its request, plugin and chunk of the body.
-- The tables of a request are created when code first needs them.
local state = setmetatable({}, {
  __index = function(state, name)
    if name == "request" then
      local request = { shared = {}, plugins = {}, ngx = {} }
      native.keep_tables(request)
      state.request = request
      return request
    end
  end,
})
-- Yielded while Rust does what the code waits for. See `LuaWait` in crates/lua/src/current.rs.
local WAIT = {}

local function wait()
  yield(WAIT)
end

local groups = {}

-- More functions in Rust, which most states never need.
function native.group(name)
  groups[name] = groups[name] or native.create_group(name)
  return groups[name]
end

files.limits(native)
files.strings(native)
local ngx = files.ngx(native, state, wait)
local kong, common = files.kong(native, state, wait, ngx)
files.service(native, state, wait, ngx, kong, common)
files.entities(native, state, kong)
files.context(native, state, kong, common)
local modules, requirer, use = files.modules(native, state, wait, ngx, kong)
-- Most code has no spans, so their functions are only loaded when they are needed.
kong.tracing = setmetatable({}, {
  __index = function(_, name) return use("tracing")[name] end,
  __call = function(tracer) return tracer end,
})
files.jwt(native, ngx, modules)
local unavailable = files.unavailable(native, state, ngx, kong)
local library = files.sandbox(native, state, yield, WAIT, ngx, kong, modules, requirer, use)
library.state, library.exit = state, files.exits(native, state, library.returned_function)
local callouts = files.callouts(state)
library.set_callout, library.callout = callouts.set_callout, callouts.callout
files.custom_plugins(native, state, kong, modules, use, library, unavailable)

-- The fields of each table of the PDK, except those with dynamic fields, such as `kong.ctx`.
function library.pdk_fields()
  local all = {}
  local function add(path, fields)
    local meta = getmetatable(fields)
    if type(fields) ~= "table" or meta and meta.__index then
      return
    end
    all[path] = {}
    for name, value in pairs(fields) do
      table.insert(all[path], name)
      add(path .. "." .. name, value)
    end
  end
  add("kong", kong)
  return all
end

return library
