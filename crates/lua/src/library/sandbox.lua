-- Runs the code of plugins, and creates the environments in which it runs.

local native, state, raw_yield, WAIT, ngx, kong, modules, requirer, use = ...
local globals = _G
local concat, create = table.concat, coroutine.create
local raw_resume, running = coroutine.resume, coroutine.running
local raw_load, raw_loadfile = load, loadfile
local error, getmetatable, ipairs, pairs = error, getmetatable, ipairs, pairs
local rawget, rawset = rawget, rawset
local setmetatable, tostring, type = setmetatable, tostring, type
local REQUEST = false

-- Runs the functions of a phase. If code returns a function the first time that it runs to its end,
-- that function is used from then on. Most phases have one function, which then becomes `only`.
local function run(code)
  local functions, started = code.functions, code.started
  for i = 1, #functions do
    state.running = i
    if started[i] then
      functions[i]()
    else
      -- it can fail, or wait while other requests arrive
      local result = functions[i]()
      started[i] = true
      if type(result) == "function" then
        functions[i] = result
        result()
      end
    end
  end
  code.only = #functions == 1 and functions[1]
end

-- The coroutines in which `serve` runs.
local servers = setmetatable({}, { __mode = "k" })

-- Runs one phase after the other, as creating a coroutine takes longer than most code. Rust resumes
-- it with the arguments for the next phase.
local function serve(code, request)
  servers[running()] = true
  -- local variables are faster
  local done, state, rawget, yield = native.done, state, rawget, raw_yield
  while true do
    state.phase = code.phase
    state.plugin = code.plugin
    state.request = request
    if request then
      -- what earlier code has printed was sent, or replaced by another response
      request.output = nil
    end
    local only = code.only
    if only then
      state.running = 1
      only()
    else
      run(code)
    end
    if rawget(state, "request") then
      state.finish_output()
      state.share_groups()
      state.record_spans()
    end
    -- An idle coroutine must not keep the tables of its last request alive.
    request = nil -- luacheck: ignore 311
    code, request = yield(done)
  end
end

-- What a template shows for a value.
local function rendered(value)
  if not value then
    return ""
  elseif type(value) == "function" or type(value) == "table" and value[1] == nil then
    error("a " .. type(value) .. " has no text", 0)
  elseif type(value) == "table" then
    local parts = {}
    for i, one in ipairs(value) do
      parts[i] = rendered(one)
    end
    return concat(parts, ", ")
  end
  return tostring(value)
end

-- The values of functions, as text if they are in a template.
local function evaluate(code, is_template)
  local values = {}
  for i, value in ipairs(code.functions) do
    value = value()
    if is_template then
      value = rendered(value)
    end
    values[i] = value
  end
  return values
end

-- Calls `change` with each table that a path leads to and the last key. `true` in a path stands for
-- all elements of an array.
local function visit(data, path, at, change)
  if type(data) ~= "table" then
    return
  end
  local keys = { path[at] }
  if path[at] == true then
    keys = {}
    for i = 1, #data do
      keys[i] = i
    end
  end
  for _, key in ipairs(keys) do
    if at == #path then
      change(data, key)
    else
      visit(data[key], path, at + 1, change)
    end
  end
end

-- The function that a chunk returns. The chunk only runs once.
local function returned_function(code, i)
  if not code.started[i] then
    local result = code.functions[i]()
    if type(result) ~= "function" then
      error("the code must return a function", 0)
    end
    code.functions[i], code.started[i] = result, true
  end
  return code.functions[i]
end

-- Passes a JSON body through the functions that the code returns. With `fields`, they are only
-- called for these, with the table that has the field.
local function transform(code, body, fields)
  for i = 1, #code.functions do
    local change = returned_function(code, i)
    if #fields == 0 then
      body = change(body)
      if body == nil then
        ngx.log(ngx.WARN, "functions[", i, "] returned nothing, so the body becomes null; ",
          "end the function with `return data`")
      end
    end
    for _, field in ipairs(fields) do
      visit(body, field.path, 1, function(data, key)
        change(data, key, field.value)
      end)
    end
  end
  return body
end

-- Coroutines of plugins pass on what Troop's functions wait for.
local function passed_on(co, ok, first, ...)
  if ok and first == WAIT then
    raw_yield(WAIT)
    return passed_on(co, raw_resume(co))
  end
  return ok, first, ...
end

-- How deep coroutines are nested. Each level needs memory of the thread's stack, which can't grow.
local levels, MAX_LEVEL = setmetatable({}, { __mode = "k" }), 100

local function resume(co, ...)
  if servers[co] then
    return false, "cannot resume the coroutine of a request"
  elseif type(co) == "thread" then
    local outer = running()
    levels[co] = (outer and levels[outer] or 0) + 1
    if levels[co] > MAX_LEVEL then
      return false, "too many nested coroutines"
    end
  end
  return passed_on(co, raw_resume(co, ...))
end

local function unwrapped(ok, first, ...)
  if not ok then
    error(first, 0)
  end
  return first, ...
end

coroutine.resume = resume
function coroutine.wrap(f)
  local co = create(f)
  return function(...)
    return unwrapped(resume(co, ...))
  end
end

-- Only text: compiled code could crash the process.
function load(chunk, name, _, env)
  if env ~= nil then
    return raw_load(chunk, name, "t", env)
  end
  return raw_load(chunk, name, "t")
end
loadstring = load
function loadfile(path, _, env)
  if env ~= nil then
    return raw_loadfile(path, "t", env)
  end
  return raw_loadfile(path, "t")
end
function dofile(path)
  return assert(raw_loadfile(path, "t"))()
end
os.exit, string.dump, newproxy = nil, nil, nil

function print(...)
  ngx.log(ngx.NOTICE, ...)
end

globals.kong, globals.ngx = kong, ngx
-- Penlight reads the directory separator from `_G`.
globals.package = { config = "/\n;\n?\n!\n-\n" }

-- A table with the same fields, which the code can change without affecting other plugins. Fields
-- are copied when they are used: there may be thousands of plugins.
local function view(original)
  local meta = getmetatable(original) or {}
  return setmetatable({}, {
    __index = function(self, name)
      if rawget(original, name) == nil and type(meta.__index) == "function" then
        return meta.__index(self, name)
      end
      local value = original[name]
      if value == nil then
        return nil
      elseif value == native.array then
        value = { __array = true }
      elseif value == native.empty_array then
        value = { __empty_array = true }
      elseif getmetatable(value) == native.array then
        value = setmetatable({}, native.array)
      elseif type(value) == "table" then
        value = view(value)
      end
      rawset(self, name, value)
      return value
    end,
    __newindex = meta.__newindex,
    __call = meta.__call,
  })
end

local PRIVILEGED = {}
for _, path in ipairs(native.privileged) do
  PRIVILEGED[path] = true
end

-- Gives `kong` and `ngx` of an environment the parts in the set `allowed`. `load` returns one.
local function grant(env, allowed, load)
  for _, root in ipairs({ "kong", "ngx" }) do
    local base, original = env[root], globals[root]
    env[root] = setmetatable({}, {
      __index = function(self, name)
        -- fields that depend on the request can't be kept
        if rawget(original, name) == nil then
          return base[name]
        end
        local path = root .. "." .. name
        rawset(self, name, allowed[path] and load(path) or base[name])
        return rawget(self, name)
      end,
      __newindex = base,
      __pairs = function() return next, base end,
    })
  end
end

local SANDBOX = {
  "_VERSION", "assert", "error", "ipairs", "next", "pairs", "pcall", "print", "rawequal", "rawget",
  "rawlen", "rawset", "select", "setmetatable", "tonumber", "tostring", "type", "unpack", "xpcall",
  "bit", "coroutine", "kong", "math", "ngx", "string", "table",
  "os.clock", "os.date", "os.difftime", "os.time",
}

-- Makes the global variable `name`, which may contain dots, available in `env`.
local function add(env, name)
  local from, to, last = globals, env, nil
  for part in name:gmatch("[^%.]+") do
    if last then
      to[last] = to[last] or {}
      to, from = to[last], from[last]
      if type(from) ~= "table" or type(to) ~= "table" then
        return
      end
    end
    last = part
  end
  if last then
    to[last] = from[last]
  end
end

-- An environment with all global variables, and `require`. Modules from files run in one.
local function unrestricted(paths)
  local env = {}
  env.require, env.package = requirer(paths, env)
  -- Code that is loaded has the same global variables.
  function env.load(chunk, name, _, own) return raw_load(chunk, name, "t", own or env) end
  function env.loadfile(path, _, own) return raw_loadfile(path, "t", own or env) end
  function env.dofile(path) return assert(raw_loadfile(path, "t", env))() end
  env.loadstring = env.load
  return setmetatable(env, { __index = globals })
end

-- The same with all parts of `kong` and `ngx`, for code that is as trusted as Troop itself.
local function trusted(paths, own_kong, own_ngx)
  local env = unrestricted(paths)
  env.kong, env.ngx = own_kong, own_ngx
  grant(env, PRIVILEGED, use)
  return env
end

-- What code in the sandbox can use, by options.
local sandboxes = {}

local function sandbox(options)
  local key = concat(options.environment, ",") .. ";" .. concat(options.requires, ",")
  if sandboxes[key] then
    return sandboxes[key]
  end
  local env, allowed = {}, {}
  for _, name in ipairs(SANDBOX) do
    add(env, name)
  end
  for _, name in ipairs(options.environment) do
    add(env, name)
  end
  for _, name in ipairs(options.requires) do
    allowed[name] = true
  end
  -- by value, as a module in a file can return one of them
  local built_in = state.built_in
  for _, module in pairs(modules) do
    built_in[module] = type(module) == "table"
  end
  local require = unrestricted(options.paths).require
  function env.require(name)
    if not allowed[name] then
      error("require '" .. tostring(name) .. "' not allowed within sandbox; "
        .. "the setting untrusted_lua_sandbox_requires allows modules", 2)
    end
    local module = require(name)
    if name == "io" or name == "os" then
      -- only the part that the sandbox has
      return env[name] and view(env[name])
        or error("require '" .. name .. "' not allowed within sandbox; "
          .. "the setting untrusted_lua_sandbox_environment allows it", 2)
    elseif state.sandbox_versions[module] then
      return state.sandbox_versions[module](options.environment)
    end
    -- Modules in files are shared, as in Kong: to `pairs` and `#`, a view would look empty.
    return built_in[module] and view(module) or module
  end
  env._G = nil
  sandboxes[key] = env
  return env
end

-- An environment for the code of a plugin.
local function environment(options)
  if options.unrestricted then
    return trusted(options.paths)
  end
  local env = view(sandbox(options))
  env._G = env
  local allowed = {}
  for _, name in ipairs(options.environment) do
    allowed[name] = PRIVILEGED[name]
  end
  if next(allowed) then
    grant(env, allowed, function(path) return view(use(path)) end)
  end
  return env
end
state.environment = environment

-- What templates can use. It is the same for all of them, so they cannot change it.

local function locked(index)
  return setmetatable({}, {
    __index = index,
    __newindex = function() error("templates cannot set variables", 2) end,
  })
end

local templates = {
  headers = locked(function(_, name) return native.header_values(REQUEST, name) end),
  query_params = locked(function(_, name) return native.argument(name) end),
  uri_captures = locked(function(_, name) return native.capture(name) end),
  os = locked({ clock = os.clock, date = os.date, difftime = os.difftime, time = os.time }),
  math = locked(math), string = locked(string), table = locked(table),
  ipairs = ipairs, next = next, pairs = pairs, select = select, tonumber = tonumber,
  tostring = tostring, type = type, unpack = unpack,
}

-- An environment for templates that can also use the plugin development kit, and `callouts`.
local function expressions(options)
  local env = environment(options)
  return locked(function(_, name)
    if name == "shared" then
      return state.shared()
    elseif name == "callouts" then
      return state.shared().callouts
    end
    local value = env[name]
    if value == nil then
      return templates[name]
    end
    return value
  end)
end

math.randomseed(native.random())
return {
  serve = serve, evaluate = evaluate, transform = transform, environment = environment,
  trusted = trusted,
  view = view, expressions = expressions, returned_function = returned_function,
  templates = locked(function(_, name)
    if name == "shared" then
      return state.shared()
    end
    return templates[name]
  end),
}
