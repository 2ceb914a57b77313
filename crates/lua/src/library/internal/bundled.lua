-- The modules `kong.plugins.<name>.handler` and `.schema` of Troop's own plugins. See
-- crates/lua/src/custom_plugin/bundled.rs.

local native, state, wait = ...
local plugins = native.group("bundled")

local FUNCTIONS = {
  "init_worker", "configure", "certificate", "rewrite", "access", "response", "header_filter",
  "body_filter", "log",
}
-- A plugin's work for a request begins in these phases, if it has any of them.
local EARLY = { certificate = true, rewrite = true, access = true }

local bundled = {}

-- Stands for the phases in which a plugin has nothing to do. Kong's plugin may have them, so code
-- may call them.
function bundled.nothing() end

-- The plugin and the phase of each function in a handler.
local origins = {}

local function phase_function(plugin, phase)
  local function run(_, config)
    -- `opentelemetry` must see what the code has changed in its spans.
    state.record_spans()

    local must_wait, problem = plugins.call(plugin.name, phase, config)
    if problem then
      error(problem, 2)
    elseif must_wait then
      wait()
    end
  end
  origins[run] = { plugin = plugin, phase = phase }
  return run
end

-- Changes to handlers
--
-- In Kong, code that changes a handler changes the plugin itself. Troop's plugins don't run through
-- these tables, so such a change would be ignored, together with any protection that it adds.

-- The fields of a handler that decide what its plugin does.
local IS_FIXED = { PRIORITY = true, preread = true }
for _, name in ipairs(FUNCTIONS) do
  IS_FIXED[name] = true
end

-- The name of the module of each handler that `load` has returned.
local module_names = {}

local function refusal(change)
  return change .. " is not available in Troop, as the bundled plugin would ignore it; change a "
    .. "copy from kong.table.merge(handler, {}), and configure your plugin in place of the bundled one"
end

-- A table with these fields, of which code can't set the fixed ones.
local function unchangeable(name, fields)
  local handler, meta = {}, {}

  -- Some functions give a copy the metatable of its original. Such a copy must be an ordinary table.
  function meta.__index(self, key)
    return self == handler and fields[key] or nil
  end

  function meta.__newindex(self, key, value)
    if self == handler and IS_FIXED[key] then
      error(refusal("changing '" .. key .. "' of " .. name), 2)
    end
    rawset(self, key, value)
  end

  function meta.__pairs(self)
    local all = self == handler and kong.table.merge(fields, {}) or {}
    for key, value in next, self do
      all[key] = value
    end
    return next, all
  end

  module_names[handler] = name
  return setmetatable(handler, meta)
end

-- Fails if code has put a handler of its own into `package.loaded`, or changed one with `rawset`.
-- The change is undone, so that the plugins that load later aren't blamed for it.
function bundled.reject_replacements(package)
  for name, module in pairs(package.loaded) do
    if module_names[module] == name then
      for key in pairs(IS_FIXED) do
        if rawget(module, key) ~= nil then
          package.loaded[name] = nil
          error(refusal("changing '" .. key .. "' of " .. name), 0)
        end
      end
    elseif tostring(name):find("%.handler$") and plugins.describe(name, package.path) then
      package.loaded[name] = nil
      error(refusal("replacing " .. name), 0)
    end
  end
end

-- Modules

-- The module with this name, or nil if it doesn't belong to a bundled plugin. `paths` is
-- `lua_package_path`.
function bundled.load(name, paths)
  local plugin = plugins.describe(name, paths)
  if not plugin then
    return nil
  elseif name:find("%.schema$") then
    return plugin.schema
  end

  local handler = { PRIORITY = plugin.priority, VERSION = kong.version }
  for _, phase in ipairs(FUNCTIONS) do
    handler[phase] = bundled.nothing
  end
  for _, phase in ipairs(plugin.phases) do
    handler[phase] = phase_function(plugin, phase)
  end
  return unchangeable(name, handler)
end

-- If a handler does the same for requests as that of a bundled plugin, returns the unchanged schema
-- of this plugin.
function bundled.original_schema(handler)
  local plugin
  for _, phase in ipairs(FUNCTIONS) do
    local found = handler[phase]
    if found ~= nil and found ~= bundled.nothing and phase ~= "init_worker" then
      local origin = origins[found]
      if not origin or origin.phase ~= phase or plugin and plugin ~= origin.plugin then
        return nil
      end
      plugin = origin.plugin
    end
  end
  if not plugin then
    return nil
  end

  -- The handler may leave out phases that follow an early one, as those run anyway.
  local has_begun = false
  for _, phase in ipairs(plugin.phases) do
    if not origins[handler[phase]] and (EARLY[phase] or not has_begun) then
      return nil
    end
    has_begun = has_begun or EARLY[phase]
  end
  return plugin.schema
end

return bundled
