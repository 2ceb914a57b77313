-- Custom plugins: `kong/plugins/<name>/handler.lua` and `schema.lua`. Unlike code in
-- configurations, these files are as trusted as Troop itself.

local native, state, kong, modules, use, library, unavailable = ...
local globals = _G
local error, ipairs, pairs, setmetatable, tostring, type =
  error, ipairs, pairs, setmetatable, tostring, type

-- Schemas

-- A type that can be used as it is, or called with additional attributes.
local function define(attributes)
  return setmetatable(attributes, {
    __call = function(_, changed)
      local copy = {}
      for _, from in ipairs({ attributes, changed or {} }) do
        for name, value in pairs(from) do
          copy[name] = value
        end
      end
      return copy
    end,
  })
end

-- As in Kong, an unknown typedef is nil, so that plugins can test for it. If their schema is broken
-- afterwards, this message says why.
local missing_typedef

local typedefs = setmetatable({}, {
  __index = function(_, name)
    local meant = native.closest_typedef(tostring(name))
    local advice = meant and "did you mean '" .. meant .. "'?" or "write out the field's attributes"
    -- This adds the file and the line of the plugin's code.
    missing_typedef = select(2, pcall(error,
      "typedefs." .. tostring(name) .. " is not available in Troop; " .. advice, 3))
  end,
})
for _, name in ipairs(native.typedefs) do
  typedefs[name] = define({ typedef = name })
end
modules["kong.db.schema.typedefs"] = typedefs
modules["kong.db.schema"] = unavailable("kong.db.schema", { define = define })

local MAX_DEPTH = 50
-- JSON has no infinity, which schemas use as in `between = { 0, math.huge }`.
local LARGEST = 1.7976931348623157e308

-- A copy of a schema in which functions are replaced by their path. They are added to `functions`.
local function plain(value, path, functions, depth)
  if type(value) == "function" then
    functions[path] = value
    return path
  elseif type(value) == "number" then
    return math.max(-LARGEST, math.min(value, LARGEST))
  elseif type(value) ~= "table" then
    return value
  elseif depth > MAX_DEPTH then
    error("the schema has more than " .. MAX_DEPTH .. " levels", 0)
  end
  local copy = {}
  for key, field in pairs(value) do
    copy[key] = plain(field, path .. "." .. tostring(key), functions, depth + 1)
  end
  return copy
end

-- The code of all custom plugins shares global variables, as in Kong, but not with other code.
local environments = {}

local function environment(paths)
  local env = environments[paths]
  if not env then
    env = library.trusted(paths, library.view(kong), library.view(globals.ngx))
    env._G, env.debug, env.ngx.var = env, use("debug"), use("variables")
    -- In Kong, LuaSocket sets it, and plugins use it without `require`.
    env.ltn12 = setmetatable({}, { __index = function(_, name) return use("ltn12")[name] end })
    environments[paths] = env
  end
  return env
end

local function load_file(plugin, file, paths)
  local env = environment(paths)
  local loaded = env.require("kong.plugins." .. plugin .. "." .. file)
  use("bundled").reject_replacements(env.package)
  if type(loaded) ~= "table" then
    error(file .. ".lua must return a table", 0)
  end
  return loaded
end

-- Whether a list of fields, at any level, has an entry such as `{ name = nil }`.
local function has_empty_entry(schema)
  for _, entry in ipairs(type(schema.fields) == "table" and schema.fields or {}) do
    if type(entry) == "table" and next(entry) == nil then
      return true
    end
  end
  for _, part in pairs(schema) do
    if type(part) == "table" and has_empty_entry(part) then
      return true
    end
  end
  return false
end

local function read_schema(plugin, paths)
  missing_typedef = nil
  local ok, schema = pcall(load_file, plugin, "schema", paths)
  if not ok then
    error(missing_typedef and missing_typedef .. " (" .. tostring(schema) .. ")" or schema, 0)
  end

  schema = plain(schema, "schema", {}, 0)
  if missing_typedef and has_empty_entry(schema) then
    error(missing_typedef, 0)
  end
  return schema
end

-- Describes a plugin for crates/lua/src/custom_plugin/.
function library.describe(plugin, paths, phases)
  local handler = load_file(plugin, "handler", paths)
  local bundled, implemented = use("bundled"), {}
  for _, phase in ipairs(phases) do
    implemented[phase] = type(handler[phase]) == "function" and handler[phase] ~= bundled.nothing
  end
  local functions = {}
  for name, value in pairs(handler) do
    if type(name) == "string" and type(value) == "function" then
      functions[#functions + 1] = name
    end
  end
  table.sort(functions)
  return {
    schema = read_schema(plugin, paths),
    original_schema = plain(bundled.original_schema(handler), "schema", {}, 0),
    priority = handler.PRIORITY, version = handler.VERSION, phases = implemented,
    functions = functions,
  }
end

function library.has_module(name) return name == "ngx" or state.has_module(name) end

function library.missing(paths, name, is_called)
  return use("lookup").missing(environment(paths), name, is_called)
end

-- Only knows Troop's own modules.
function library.module_lacks(module, field)
  return state.has_module(module) and use("lookup").lacks(use(module), field)
end

-- The functions in the schemas of plugins, by their path.
local schema_functions = {}

local function schema_function(plugin, paths, path)
  if not schema_functions[plugin] then
    local functions = {}
    plain(load_file(plugin, "schema", paths), "schema", functions, 0)
    schema_functions[plugin] = functions
  end
  return schema_functions[plugin][path]
end

-- Calls the function of a shorthand. Returns the fields that the value stands for.
function library.expand(plugin, paths, path, value)
  return (schema_function(plugin, paths, path)(value))
end

-- Calls a validator in a schema. Returns the error in the value.
function library.validate(plugin, paths, path, value)
  local ok, problem = schema_function(plugin, paths, path)(value)
  if ok then
    return nil
  elseif type(problem) == "table" then
    return native.encode_json(problem)
  end
  return tostring(problem or "failed validating: " .. tostring(value))
end

-- Handlers

local handlers = {}

-- The handler of a plugin, after its `init_worker`.
function library.start(plugin, paths)
  local found = handlers[plugin]
  if not found then
    found = load_file(plugin, "handler", paths)
    if type(found.init_worker) == "function" then
      found:init_worker()
      use("bundled").reject_replacements(environment(paths).package)
    end
    handlers[plugin] = found
  end
  return found
end

-- The functions of each phase for a configuration.
function library.handler(plugin, paths, config, phases)
  local found = library.start(plugin, paths)
  if type(found.configure) == "function" then
    found:configure({ config })
  end
  local groups = {}
  for i, phase in ipairs(phases) do
    local functions = {}
    if type(found[phase]) == "function" then
      functions[1] = function()
        found[phase](found, config)
      end
    end
    groups[i] = { functions = functions, started = { true } }
  end
  return groups
end
